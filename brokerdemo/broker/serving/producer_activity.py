"""Counts the responses to each producer. The supervisor collects the counts with each sample."""

import time
from typing import TYPE_CHECKING, NamedTuple, Protocol
from weakref import WeakValueDictionary

from brokerdemo.durations import NS_PER_MS
from brokerdemo.kafka.api.produce import ACKS_ALL
from brokerdemo.kafka.client_ids import is_internal_client
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.topic_partition import PartitionKey, TopicPartition

if TYPE_CHECKING:
    from brokerdemo.observe.samples import Writes

ENTRIES_MAX = 10_000
"""Nobody may ever collect the counts, so the oldest pair of client id and partition gives way to a new one."""


class Connection(Protocol):
    is_open: bool


class Producer(NamedTuple):
    """The sender of a Produce request."""

    client_id: str
    acks: int
    connection: Connection


class ProducerActivity:
    """The acknowledgements and errors that this broker has sent to users' producers since the last `collect`."""

    def __init__(self) -> None:
        self._writes: dict[tuple[str, PartitionKey], Writes] = {}
        self._connections = WeakValueDictionary[str, Connection]()

    def note_error(self, producer: Producer, key: PartitionKey, error_code: int) -> None:
        """Count the rejection of a batch."""
        if (writes := self._answered(producer, key)) is not None:
            name = ErrorCode(error_code).name  # type: ignore[call-arg]
            writes["errors"][name] = writes["errors"].get(name, 0) + 1

    def note_ack(self, producer: Producer, key: PartitionKey, records: int, timestamp_ms: int) -> None:
        """Count the acknowledgement of a batch. `timestamp_ms` is the timestamp of its first record."""
        if (writes := self._answered(producer, key)) is None:
            return
        writes["records"] += records
        writes["batches"] += 1
        now_ns, acks_ns, gap_ns = writes["answered_ns"], writes["acks_ns"], writes["gap_ns"]
        if not acks_ns:
            acks_ns[:] = now_ns, now_ns
            writes["first_age_ns"] = _age_ns(timestamp_ms)
        elif not gap_ns or now_ns - acks_ns[1] > gap_ns[1] - gap_ns[0]:
            gap_ns[:] = acks_ns[1], now_ns
            writes["gap_age_ns"] = _age_ns(timestamp_ms)
        acks_ns[1] = now_ns

    def _answered(self, producer: Producer, key: PartitionKey) -> "Writes | None":
        """Note the time of a response, and return the counts to which it belongs; None for an internal client."""
        client_id = producer.client_id
        writes = self._writes.get((client_id, key))
        if writes is None:
            if is_internal_client(client_id):
                return None
            if len(self._writes) >= ENTRIES_MAX:
                del self._writes[next(iter(self._writes))]
            writes = self._writes[client_id, key] = {
                "client_id": client_id, "partition": str(TopicPartition(*key)), "acks": "", "answered_ns": 0,
                "records": 0, "batches": 0, "errors": {}, "acks_ns": [], "first_age_ns": 0, "gap_ns": [],
                "gap_age_ns": 0,
            }  # fmt: skip
        if self._connections.get(client_id) is not producer.connection:
            self._connections[client_id] = producer.connection
        writes["acks"] = "all" if producer.acks == ACKS_ALL else str(producer.acks)
        writes["answered_ns"] = time.monotonic_ns()
        return writes

    def collect(self) -> list["Writes"]:
        """Return the counts, and start new ones."""
        writes, self._writes = self._writes, {}
        return list(writes.values())

    def connected(self) -> list[str]:
        """Return the client ids of the producers whose latest connection is still open."""
        return [client_id for client_id, connection in self._connections.items() if connection.is_open]


def _age_ns(timestamp_ms: int) -> int:
    return max(0, time.time_ns() - timestamp_ms * NS_PER_MS)
