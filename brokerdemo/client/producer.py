"""Idempotent producer: decides which batch goes to which broker, and when to ask for metadata.

It takes the time, responses and ended connections, and returns what to send (`take`). Each partition has at most one
batch under way; records that are added meanwhile form the next one. A batch is sent again, byte for byte, until a
leader has acknowledged it, so its producer id and sequence number let the brokers store it once.

While a record waits, the producer tries again after a twentieth of the time waited so far: an outage is measured to
about 5 %, and a long one costs the brokers little. Stock clients wait longer; `bench/failover.py` measures them.
"""

from collections import deque
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from brokerdemo.client.partitions import AskMetadata, Leader, leaders_of, topic_in
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.api.metadata import MetadataResponse
from brokerdemo.kafka.api.produce import PartitionProduceResponse
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.record_batch import Record
from brokerdemo.kafka.schema import NO_UUID

NS_PER_MS = 1_000_000
RETRY_SHARE = 20
RETRY_MIN_NS = 5 * NS_PER_MS
RETRY_MAX_NS = 250 * NS_PER_MS
# A healthy write takes a few milliseconds. One that takes longer may be with a leader that hangs or was replaced.
SUSPECT_AFTER_NS = 30 * NS_PER_MS
BATCH_RECORDS_MAX = 5000
BATCH_BYTES_MAX = 500_000  # brokers take 1 MiB by default; where it is less, batches are split
RECORD_OVERHEAD_BYTES = 50  # lengths, timestamp and offset, at most
NEVER_NS = 1 << 63


class Due(NamedTuple):
    """A record, and since when it waits."""

    since_ns: int
    record: Record


@dataclass(slots=True, eq=False)
class Batch:
    """Records of one partition, ready to be sent any number of times."""

    partition: int
    data: bytes
    checksum: int
    count: int
    due_ns: int
    """Since when the first of its records waits."""
    acked: bool = False


@dataclass(slots=True, eq=False)
class Send:
    """Send this batch to this leader with acks=all, and tell `produced` what came of it."""

    batch: Batch
    leader: Leader
    sent_ns: int


@dataclass(slots=True)
class AskProducerId:
    """Ask any broker for a producer id, and tell `producer_id`."""


@dataclass(slots=True)
class Report:
    """Something that the user wants to know: `first_ack` of a leader or after a failure, `writes_refused` for lack of
    replicas, `write_failed` for records that no broker will ever take.
    """

    event: str
    t_ns: int
    fields: dict[str, Any]


Action = Send | AskMetadata | AskProducerId | Report


@dataclass(slots=True, eq=False)
class _Partition:
    number: int
    leader: Leader | None = None
    due: deque[Due] = field(default_factory=deque)
    """The records that no batch holds yet."""
    batch: Batch | None = None
    attempt: Send | None = None
    """The batch's last attempt, unless that has failed."""
    retry_ns: int = 0
    bytes_max: int = BATCH_BYTES_MAX
    producer: tuple[int, int] | None = None
    """Producer id and epoch."""
    sequence: int = 0
    acked_by: Leader | None = None
    failed: bool = False
    """An attempt has failed since the last acknowledgement."""
    rejected: bool = False

    @property
    def waiting_since_ns(self) -> int | None:
        return self.batch.due_ns if self.batch else self.due[0].since_ns if self.due else None

    @property
    def waiting(self) -> int:
        return len(self.due) + (self.batch.count if self.batch else 0)


class Producer:
    """Writes to the partitions of one topic."""

    def __init__(self, topic: str, partitions: int) -> None:
        self.topic = topic
        self.acked = 0
        """Records that were acknowledged so far."""
        self._topic_id = NO_UUID
        self._partitions = [_Partition(number) for number in range(partitions)]
        self._metadata_ns = 0
        self._producer_id_ns = 0  # when to ask for one, if a partition needs it
        self._actions: list[Action] = []

    def grow(self, partitions: int) -> None:
        """The topic has so many partitions now."""
        self._partitions += [_Partition(number) for number in range(len(self._partitions), partitions)]

    def leader(self, partition: int) -> Leader | None:
        return self._partitions[partition].leader

    @property
    def waiting(self) -> list[int]:
        """How many records of each partition are not acknowledged."""
        return [partition.waiting for partition in self._partitions]

    def waiting_ns(self, since_ns: int, now_ns: int) -> int:
        """How long the oldest unacknowledged record has waited; a wait before `since_ns` does not count."""
        waits = [since for partition in self._partitions if (since := partition.waiting_since_ns) is not None]
        return now_ns - max(min(waits), since_ns) if waits else 0

    # --- events

    def add(self, partition: int, record: Record, now_ns: int) -> None:
        """Take a record to be written."""
        self._partitions[partition].due.append(Due(now_ns, record))

    def producer_id(self, producer: tuple[int, int] | None, now_ns: int) -> None:
        """Take a producer id and its epoch; None when no broker gave one."""
        self._producer_id_ns = now_ns + RETRY_MIN_NS
        for partition in self._partitions:
            if partition.producer is None:
                partition.producer = producer

    def metadata(self, response: MetadataResponse) -> None:
        """Take the leaders that a broker knows."""
        topic = topic_in(response, self.topic)
        if topic.partitions and topic.topic_id != self._topic_id:
            self._topic_id = topic.topic_id
            for partition in self._partitions:
                partition.leader = None  # a topic that is made again may count its leader epochs from 0
        for number, leader in leaders_of(topic):
            if number < len(self._partitions):
                self._learn(self._partitions[number], leader)

    def _learn(self, partition: _Partition, leader: Leader) -> None:
        if leader.replaces(partition.leader):
            partition.leader = leader
            partition.retry_ns = 0

    def produced(self, attempt: Send, response: PartitionProduceResponse | None, now_ns: int) -> None:
        """Take a leader's answer to an attempt, also to one that was given up; None when the connection ended."""
        batch, partition = attempt.batch, self._partitions[attempt.batch.partition]
        error = ErrorCode.NETWORK_EXCEPTION if response is None else ErrorCode(response.error_code)  # type: ignore[call-arg]
        if error is ErrorCode.NONE:
            if not batch.acked:
                batch.acked = True
                self._acknowledged(partition, attempt, now_ns)
            return
        if response is not None and response.current_leader is not None:
            hint = response.current_leader
            self._learn(partition, Leader(hint.leader_id, hint.leader_epoch))
        if attempt is not partition.attempt:
            return
        partition.attempt = None
        partition.failed = True
        if partition.leader == attempt.leader:
            partition.retry_ns = now_ns + _pause_ns(now_ns - batch.due_ns)
        if error in (ErrorCode.NOT_ENOUGH_REPLICAS, ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND):
            if not partition.rejected:
                partition.rejected = True
                self._report("writes_refused", partition, attempt.leader, now_ns, error=error.name)
        elif error in (ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.RECORD_LIST_TOO_LARGE) and batch.count > 1:
            self._split(partition, batch)
        elif not error.retriable:
            # The broker will never take this batch. The next ones need a sequence of their own.
            self._report("write_failed", partition, attempt.leader, now_ns, error=error.name, records=batch.count)
            partition.batch = None
            partition.producer = None
            partition.sequence = 0

    def _split(self, partition: _Partition, batch: Batch) -> None:
        """The topic takes smaller batches only. Nothing was written, so the sequence numbers are free."""
        partition.bytes_max = len(batch.data) // 2
        partition.due.extendleft(Due(batch.due_ns, one) for one in reversed([*record_batch.records(batch.data)]))
        partition.sequence = (partition.sequence - batch.count) & 0x7FFFFFFF
        partition.batch = None
        partition.failed = False
        partition.retry_ns = 0

    def _acknowledged(self, partition: _Partition, attempt: Send, now_ns: int) -> None:
        self.acked += attempt.batch.count
        if partition.acked_by != attempt.leader or partition.failed:
            self._report(
                "first_ack",
                partition,
                attempt.leader,
                now_ns,
                waited_ms=round((now_ns - attempt.batch.due_ns) / NS_PER_MS, 3),
            )
        partition.acked_by = attempt.leader
        partition.batch = partition.attempt = None
        partition.failed = partition.rejected = False

    def _report(self, event: str, partition: _Partition, leader: Leader, now_ns: int, **fields: Any) -> None:
        where = {"topic": self.topic, "partition": partition.number}
        self._actions.append(
            Report(event, now_ns, {**where, "broker": leader.broker, "leader_epoch": leader.epoch, **fields})
        )

    # --- actions

    def take(self, now_ns: int) -> list[Action]:
        """What to do now."""
        for partition in self._partitions:
            self._send(partition, now_ns)
        if self._needs_producer_id and now_ns >= self._producer_id_ns:
            self._producer_id_ns = NEVER_NS  # until there is an answer
            self._actions.append(AskProducerId())
        if self._suspect_ns() <= now_ns and now_ns >= self._metadata_ns:
            self._metadata_ns = now_ns + _pause_ns(self.waiting_ns(0, now_ns))
            self._actions.append(AskMetadata())
        actions, self._actions = self._actions, []
        return actions

    @property
    def next_ns(self) -> int:
        """When to call `take` again, unless an event comes first."""
        retries = [p.retry_ns for p in self._partitions if p.batch and p.attempt is None and p.leader is not None]
        if self._needs_producer_id:
            retries.append(self._producer_id_ns)
        return min(NEVER_NS, max(self._suspect_ns(), self._metadata_ns), *retries)

    @property
    def _needs_producer_id(self) -> bool:
        return any(partition.producer is None for partition in self._partitions)

    def _suspect_ns(self) -> int:
        """The time from which on the leaders that are known may be the wrong ones."""
        times = [NEVER_NS]
        for partition in self._partitions:
            if partition.waiting_since_ns is not None and (partition.leader is None or partition.producer is not None):
                attempt = partition.attempt
                times.append(0 if attempt is None else attempt.sent_ns + SUSPECT_AFTER_NS)
        return min(times)

    def _send(self, partition: _Partition, now_ns: int) -> None:
        if partition.batch is None and partition.due and partition.producer is not None:
            partition.batch = self._build(partition, partition.producer)
        batch, leader = partition.batch, partition.leader
        if batch is None or leader is None or now_ns < partition.retry_ns:
            return
        if partition.attempt is None or partition.attempt.leader != leader:
            partition.attempt = Send(batch, leader, now_ns)
            self._actions.append(partition.attempt)

    def _build(self, partition: _Partition, producer: tuple[int, int]) -> Batch:
        due = partition.due
        since_ns = due[0].since_ns
        records: list[Record] = []
        size = 0
        while due and len(records) < BATCH_RECORDS_MAX:
            size += _bytes_of(due[0].record)
            if records and size > partition.bytes_max:
                break
            records.append(due.popleft().record)
        data = record_batch.build(
            records, producer_id=producer[0], producer_epoch=producer[1], base_sequence=partition.sequence
        )
        partition.sequence = (partition.sequence + len(records)) & 0x7FFFFFFF
        return Batch(partition.number, data, record_batch.read_header(data).crc, len(records), since_ns)


def _bytes_of(record: Record) -> int:
    headers = sum(len(name) + len(value or b"") + RECORD_OVERHEAD_BYTES for name, value in record.headers)
    return len(record.key or b"") + len(record.value or b"") + headers + RECORD_OVERHEAD_BYTES


def _pause_ns(waited_ns: int) -> int:
    """The time until the next try of something that has been waited for so long."""
    return min(max(waited_ns // RETRY_SHARE, RETRY_MIN_NS), RETRY_MAX_NS)
