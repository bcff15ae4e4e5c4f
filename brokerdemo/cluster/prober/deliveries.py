"""Compares the records that the prober has written with those that its readers have read.

A record's key has its number in its partition, and the time at which it was due. Times count from then and not from
the acknowledgement, so a write that had to wait is late for its reader too. For the same reason, the *lag* is the
number of records that are due and have not been read.
"""

import math
from array import array
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import batched
from typing import Final, TypedDict

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.moments import STALL_NS
from brokerdemo.kafka.record_batch import Record

LAG_POINTS_MAX: Final = 200


class Delivered(TypedDict):
    """What the readers have read in some period."""

    delivery_ms: list[tuple[int, int]]
    """Each time from being due to being read, rounded up to three digits, with its number of records."""
    lags: list[tuple[int, int]]
    """The peaks of the lag, each after its time in nanoseconds."""
    read_again: int
    never_read: int


@dataclass(slots=True)
class _Partition:
    written: int = 0
    highest_read: int = 0
    skipped: set[int] = field(default_factory=set)
    """The numbers below `highest_read` that have not been read."""


class Deliveries:
    """The accounts of one group of readers. `name` tells its records from all others in the topic."""

    def __init__(self, name: bytes) -> None:
        self._prefix = name + b" "
        self._partitions: dict[int, _Partition] = {}
        self._begin_period()

    def _begin_period(self) -> None:
        self._delivery_ms = Counter[int]()
        self._read_again = 0
        # For each response with new records: when the oldest was due, when they were read, and the lag until then.
        self._due_ns, self._read_ns, self._lags = array("q"), array("q"), array("q")

    def key_for(self, partition: int, due_ns: int) -> bytes:
        """Count a record that is due, and return its key."""
        account = self._partitions.setdefault(partition, _Partition())
        account.written += 1
        return b"%b%d %d" % (self._prefix, account.written, due_ns)

    def read(self, records: Iterable[tuple[int, Record]], now_ns: int) -> None:
        """Count the (partition, record) pairs that a reader has received."""
        lag, due = self.unread(self.written), []
        for partition, record in records:
            if record.key is None or not record.key.startswith(self._prefix):
                continue
            number, due_ns = map(int, record.key.removeprefix(self._prefix).split())
            account = self._partitions[partition]
            if number <= account.highest_read and number not in account.skipped:
                self._read_again += 1
                continue
            account.skipped.discard(number)
            account.skipped.update(range(account.highest_read + 1, number))
            account.highest_read = max(account.highest_read, number)
            self._delivery_ms[_rounded_up_ms(now_ns - due_ns)] += 1
            due.append(due_ns)
        if due:
            self._due_ns.append(min(due))
            self._read_ns.append(now_ns)
            self._lags.append(lag)

    @property
    def written(self) -> dict[int, int]:
        """The number of records that have been due so far, by partition."""
        return {number: account.written for number, account in self._partitions.items()}

    def unread(self, written: dict[int, int]) -> int:
        """Return how many of these first records of each partition the readers have yet to reach."""
        return sum(max(0, count - self._partitions[number].highest_read) for number, count in written.items())

    def caught_up_ms(self, began_ns: int, writable_ns: int, next_ns: int | None) -> float:
        """Return the time from a fault until the readers had caught up. Call this once nothing is `unread`.

        That is when they have read all records that were due until clients could write again, and all those that had
        waited for `STALL_NS` before the next fault. So a second stall, as in a later rebalance, counts too.
        """
        behind = (
            read_ns
            for due_ns, read_ns in zip(self._due_ns, self._read_ns, strict=True)
            if due_ns <= writable_ns or min(read_ns, next_ns or math.inf) - due_ns > STALL_NS
        )
        return round(max(0, max(behind, default=0) - began_ns) / NS_PER_MS, 3)

    def longest_wait_ms(self, began_ns: int, ended_ns: int) -> float:
        """Return the longest time within this period for which a record waited. Only those that were read count."""
        times = zip(self._due_ns, self._read_ns, strict=True)
        return max([0, *(min(read, ended_ns) - max(due, began_ns) for due, read in times)]) / NS_PER_MS

    def end_period(self, written: dict[int, int], now_ns: int) -> Delivered:
        """Return the figures since the last call, and forget them. The records of `written` should have been read."""
        lags: Sequence[tuple[int, int]] = [*zip(self._lags, self._read_ns, strict=True), (self.unread(written), now_ns)]
        peaks = map(max, batched(lags, math.ceil(len(lags) / LAG_POINTS_MAX), strict=False))
        delivered = Delivered(
            delivery_ms=sorted(self._delivery_ms.items()),
            lags=[(read_ns, lag) for lag, read_ns in peaks],
            read_again=self._read_again,
            never_read=self.unread(written) + sum(len(account.skipped) for account in self._partitions.values()),
        )
        for account in self._partitions.values():
            account.skipped.clear()
        self._begin_period()
        return delivered


def _rounded_up_ms(ns: int) -> int:
    ms = max(1, math.ceil(ns / NS_PER_MS))
    step: int = 10 ** max(0, len(str(ms)) - 3)
    return math.ceil(ms / step) * step
