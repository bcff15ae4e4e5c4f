"""Counts the responses to each producer, for the dashboard. The supervisor collects the counts with each sample."""

import time
from typing import TYPE_CHECKING

from brokerdemo.kafka.client_ids import is_internal_client
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.topic_partition import TopicPartition

if TYPE_CHECKING:
    from brokerdemo.observe.samples import Writes

ENTRIES_MAX = 10_000
"""Nobody may ever collect the counts, so the oldest pair of client id and partition gives way to a new one."""


class ProducerActivity:
    """The acknowledgements and errors that this broker has sent to users' producers since the last `collect`."""

    def __init__(self) -> None:
        self._writes: dict[tuple[str, str, int], Writes] = {}

    def note(self, client_id: str, topic: str, partition: int, error_code: int, records: int) -> None:
        """Count the response for one partition of a Produce request."""
        writes, now_ns = self._writes.get((client_id, topic, partition)), time.monotonic_ns()
        if writes is None:
            if is_internal_client(client_id):
                return
            if len(self._writes) >= ENTRIES_MAX:
                del self._writes[next(iter(self._writes))]
            writes = self._writes[client_id, topic, partition] = {
                "client_id": client_id,
                "partition": str(TopicPartition(topic, partition)),
                "answered_ns": now_ns,
                "records": 0,
                "errors": {},
                "acks_ns": [],
                "gap_ns": [],
            }
        writes["answered_ns"] = now_ns
        if error_code:
            name = ErrorCode(error_code).name  # type: ignore[call-arg]
            writes["errors"][name] = writes["errors"].get(name, 0) + 1
            return
        writes["records"] += records
        acks_ns, gap_ns = writes["acks_ns"], writes["gap_ns"]
        if acks_ns and (not gap_ns or now_ns - acks_ns[1] > gap_ns[1] - gap_ns[0]):
            gap_ns[:] = acks_ns[1], now_ns
        acks_ns[:] = acks_ns[0] if acks_ns else now_ns, now_ns

    def collect(self) -> list["Writes"]:
        """Return the counts, and start new ones."""
        writes, self._writes = self._writes, {}
        return list(writes.values())
