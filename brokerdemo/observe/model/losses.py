"""The acknowledged records that a cluster has lost."""

from collections import deque
from typing import Final, NamedTuple

from brokerdemo.common import event_types as ev

LOSSES_MAX: Final = 20_000


class Loss(NamedTuple):
    found_ns: int
    records: ev.Lost


class Losses:
    """The latest losses of acknowledged records, oldest first."""

    def __init__(self) -> None:
        self.latest: deque[Loss] = deque(maxlen=LOSSES_MAX)
        self.commits: deque[ev.CommitsLost] = deque(maxlen=LOSSES_MAX)
        self.are_counted = False
        """True if the supervisor reports the loss of acknowledged records, as of the latest fault."""

    def add(self, event: ev.RecordsLost) -> None:
        self.latest.extend(Loss(event["t_ns"], records) for records in event["records"])

    def count_among(self, partition: str, from_offset: int, to_offset: int) -> int:
        """Count the offsets from `from_offset` up to `to_offset` that were reported as acknowledged and lost."""
        ranges = (loss.records for loss in self.latest if loss.records["partition"] == partition)
        lost = sum(len(range(max(from_offset, lost["first"]), min(to_offset, lost["last"] + 1))) for lost in ranges)
        return min(lost, to_offset - from_offset)
