"""The entries of a broker's request log (`requests.ndjson`), as `broker/serving/request_log.py` writes them.

A request has up to four entries: its arrival (only Produce and JoinGroup), the fault that it triggered, its effect
(only if a fault then withheld the response), and its response.
"""

import sys
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple, Self

from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.kafka.errors import ErrorCode


class ProducerEpoch(NamedTuple):
    producer_id: int
    epoch: int


class ConnectionId(NamedTuple):
    broker: int
    client_address: str


class RequestId(NamedTuple):
    broker: int
    client_address: str
    correlation_id: int


class Misspelling(NamedTuple):
    setting: str
    value: str
    kafka_spelling: str


class Batch(NamedTuple):
    """A record batch in a Produce request."""

    topic: str
    partition: int
    crc: int
    attributes: int
    records: int
    first_timestamp_ms: int
    max_timestamp_ms: int
    producer_id: int
    producer_epoch: int
    sequence: int
    transactional: bool
    ids: list[int]
    """A hash of each record with its timestamp. A client may put a record into another batch when it retries."""
    contents: list[int]
    """A hash of each record's key and value."""
    keys: list[str | None]
    """The first bytes of each key, decoded as Latin-1."""

    @property
    def topic_partition(self) -> TopicPartition:
        return TopicPartition(self.topic, self.partition)


class PartitionResult(NamedTuple):
    """The offset at which one partition was written, fetched or committed, or the error that it got."""

    topic: str
    partition: int
    offset: int
    error: int = 0
    next_offset: int = 0
    """The offset after the fetched records, or 0 if there were none."""
    first_timestamp_ms: int = 0
    markers: tuple[int, ...] = ()
    """The offsets of the fetched transaction markers."""
    read_replica: int | None = None
    """The follower to which a leader has sent the consumer, instead of returning records."""
    is_from_follower: bool = False
    """True if a consumer with a rack has fetched from a replica that does not lead the partition."""
    group: str = ""
    """The group whose offset an OffsetFetch returned."""

    @property
    def topic_partition(self) -> TopicPartition:
        return TopicPartition(self.topic, self.partition)


@dataclass(frozen=True, slots=True, kw_only=True)
class LogEntry:
    """One line of a request log. Times are on the monotonic clock, which all processes share."""

    t_ns: int
    broker: int
    client: str
    """The `host:port` of the client's connection."""
    client_id: str = ""
    software: str = ""
    """The name and version of the client library, if it reported them (KIP-511)."""
    api: str
    version: int = -1
    correlation_id: int
    asked_ns: int = 0
    """When the request arrived. Set only in the entry of an effect or a response."""
    withheld: bool = False
    """True if the request took effect, but the client did not get this response."""
    struck: str = ""
    """The fault point that the request triggered."""
    error: int = 0

    acks: int | None = None
    batches: tuple[Batch, ...] = ()
    produced: tuple[PartitionResult, ...] = ()
    fetched: tuple[PartitionResult, ...] = ()
    committed: tuple[PartitionResult, ...] = ()
    positions: tuple[PartitionResult, ...] = ()
    """The committed offsets that an OffsetFetch returned; -1 for none."""
    latest: tuple[TopicPartition, ...] = ()
    """The partitions whose end offset a ListOffsets request asked for."""

    group: str = ""
    step: str = ""
    """For a request of either group protocol: join, revoked, assigned, heartbeat or leave."""
    member: str = ""
    instance: str = ""
    session_timeout_ms: int = 0
    locked_groups: tuple[str, ...] = ()
    """The groups whose offsets were not returned because an open transaction has changed them."""

    transactional_id: str = ""
    transaction_timeout_ms: int = 0
    producer: ProducerEpoch | None = None
    commits: bool | None = None
    """Whether an EndTxn request commits or aborts."""

    misspelled: tuple[Misspelling, ...] = ()
    """The values in an admin request that only Kafka would reject."""
    repeats_nonce: bool = False
    """True if the final SCRAM message of a SaslAuthenticate request had the client's nonce twice."""

    @classmethod
    def parse(cls, fields: Mapping[str, Any]) -> Self:
        """Convert the JSON object of one line. Fields that a later version has added are ignored."""
        return cls(
            **{name: _parse(name, field) for name, field in fields.items() if name in _NAMES and field is not None}
        )

    @property
    def connection(self) -> ConnectionId:
        return ConnectionId(self.broker, self.client)

    @property
    def request(self) -> RequestId:
        """The identity of the request, which all of its entries share."""
        return RequestId(self.broker, self.client, self.correlation_id)

    @property
    def arrived_ns(self) -> int:
        return self.asked_ns or self.t_ns

    @property
    def is_response(self) -> bool:
        return bool(self.asked_ns) and not self.withheld

    @property
    def results(self) -> tuple[PartitionResult, ...]:
        return self.produced + self.fetched + self.committed


_NAMES = frozenset(LogEntry.__annotations__)


def _parse(name: str, value: Any) -> Any:
    if name == "batches":
        return tuple(Batch(**item) for item in value)
    if name in ("produced", "fetched", "committed", "positions"):
        return tuple(PartitionResult(**{key: _parse(key, field) for key, field in item.items()}) for item in value)
    if name == "producer":
        return ProducerEpoch(*value)
    if name == "latest":
        return tuple(TopicPartition(*item) for item in value)
    if name == "misspelled":
        return tuple(Misspelling(*item) for item in value)
    if isinstance(value, list | tuple):
        return tuple(_parse("", item) for item in value)
    return sys.intern(value) if isinstance(value, str) else value  # the same names recur in every entry


def error_name(code: int) -> str:
    return ErrorCode(code).name  # type: ignore[call-arg]
