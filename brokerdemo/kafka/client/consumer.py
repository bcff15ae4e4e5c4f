"""A sans-IO consumer of one topic: decides which requests to send to which broker, and follows leader changes.

Its inputs are the time, responses and lost connections. Its outputs are requests (`take`) and records (`fetched`). It
has at most one request in flight per broker, because a broker responds in order and a fetch may wait for new records.

A topic that is deleted and recreated has a new id, and is read from its first record. So is a partition that is
added. If a new leader lacks records that were read already, reading continues where the two logs diverge (KIP-320).
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple

from brokerdemo.common.durations import NEVER_NS, NS_PER_S
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.api.fetch import (
    READ_COMMITTED,
    EpochEndOffset,
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
    PartitionData,
)
from brokerdemo.kafka.api.list_offsets import (
    EARLIEST,
    LATEST,
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from brokerdemo.kafka.api.metadata import MetadataResponse, MetadataResponseTopic
from brokerdemo.kafka.client.partitions import AskMetadata, Leader, leaders_of, topic_in
from brokerdemo.kafka.client.timings import QUICK, Timings
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.record_batch import NO_LEADER_EPOCH, BatchHeader, Buffer, Record
from brokerdemo.kafka.schema import NO_UUID

FETCH_WAIT_MS = 500
FETCH_BYTES_MAX = 16 << 20
PARTITION_BYTES_MAX = 1 << 20


class DamagedRecordsError(record_batch.CorruptBatchError):
    """A partition cannot be read at `offset`. `next_offset` is that of the next batch, if it is known."""

    def __init__(self, partition: int, offset: int, why: str, next_offset: int | None = None) -> None:
        super().__init__(f"partition {partition} is damaged at offset {offset}: {why}")
        self.partition, self.offset, self.why, self.next_offset = partition, offset, why, next_offset


class Place(Enum):
    """How a `Begin` specifies the starting position."""

    START = auto()
    END = auto()
    OFFSET = auto()
    TIMESTAMP = auto()


@dataclass(frozen=True, slots=True)
class Begin:
    """Where to start reading. Depending on `place`, `number` is an offset, a distance from the end, or a time in ms."""

    place: Place
    number: int = 0
    leader_epoch: int = NO_LEADER_EPOCH
    """For an offset, the leader epoch of the record before it, if known."""


class Position(NamedTuple):
    """The next offset to read in a partition, and the leader epoch of the last record read."""

    offset: int
    leader_epoch: int


@dataclass(slots=True, eq=False)
class AskOffsets:
    """An action: send this ListOffsets request to `broker`, and pass the response to `Consumer.offsets`."""

    broker: int
    request: ListOffsetsRequest
    topic_id: bytes


@dataclass(slots=True, eq=False)
class Fetch:
    """An action: send this Fetch request to `broker`, and pass the response to `Consumer.fetched`."""

    broker: int
    request: FetchRequest


class Reset(NamedTuple):
    """A report that reading continues at another offset, because the log was truncated or its start was deleted."""

    partition: int
    old_offset: int
    new_offset: int


type Action = AskMetadata | AskOffsets | Fetch | Reset


@dataclass(slots=True, eq=False)
class _Partition:
    number: int
    begin: Begin
    leader: Leader | None = None
    next_offset: int | None = None
    """The next offset to fetch, or None until the starting position has been looked up."""
    last_epoch: int = NO_LEADER_EPOCH
    stop_offset: int | None = None
    """The offset at which reading stops, if the consumer was created with `to_end`."""
    asks: list[int] = field(default_factory=list)
    """The timestamps to look up before the first fetch. Each needs a ListOffsets request of its own."""
    listed_offsets: dict[int, int] = field(default_factory=dict)
    old_offset: int | None = None
    """The position that reading had reached before the current offset lookup."""
    served_ns: int | None = None
    """When a leader last responded without an error, or else when reading began."""

    def locate(self, begin: Begin) -> None:
        """Reset the position to `begin`, and queue the offset lookups that resolve it."""
        self.begin = begin
        self.next_offset, self.last_epoch = None, begin.leader_epoch
        self.asks = [EARLIEST, LATEST] + ([begin.number] if begin.place is Place.TIMESTAMP else [])

    @property
    def complete(self) -> bool:
        return self.stop_offset is not None and self.next_offset is not None and self.next_offset >= self.stop_offset


class Consumer:
    """Reads partitions of one topic with read_committed isolation.

    Args:
        begins: The starting position of each partition to read.
        to_end: Stop at the end offsets that the partitions have when reading starts.
        whole: `begins` covers all partitions, so also read those that are added, and all of a recreated topic.
        topic_id: The id of the topic that the positions refer to, if known.
        timings: When to retry, and when to refresh the metadata.
    """

    def __init__(
        self,
        topic: str,
        begins: Mapping[int, Begin],
        *,
        to_end: bool = False,
        whole: bool = False,
        topic_id: bytes = NO_UUID,
        timings: Timings = QUICK,
    ) -> None:
        self.topic = topic
        self._backoff_ns = round(timings.retry_s * NS_PER_S)
        self._hang_ns = round(timings.hang_s * NS_PER_S)
        self._metadata_age_ns = round(timings.metadata_age_s * NS_PER_S)
        self._topic_ids = [topic_id]  # the ids of the successive topics with this name
        self._to_end = to_end
        self._whole = whole
        self._partitions: dict[int, _Partition] = {}
        for number, begin in begins.items():
            self._add(number, begin)
        self._resets: list[Reset] = []
        self._asked_ns: dict[int, int] = {}  # brokers with a request in flight, and its send time
        self._retry_ns: dict[int, int] = {}  # by broker
        self._metadata_ns = 0
        self._asking_metadata = False
        self._stale = True  # a leader may have changed

    def _add(self, number: int, begin: Begin) -> None:
        old_offset = None if begin.leader_epoch == NO_LEADER_EPOCH else begin.number
        self._partitions[number] = _Partition(number, begin, old_offset=old_offset)
        self._partitions[number].locate(begin)

    @property
    def complete(self) -> bool:
        """True if `to_end` was given and every partition has been read to its end."""
        return self._to_end and all(partition.complete for partition in self._partitions.values())

    @property
    def topic_id(self) -> bytes:
        """The id of the topic being read, or `NO_UUID` until a broker has reported it."""
        return self._topic_ids[-1]

    @property
    def began_again(self) -> bool:
        """True if the topic was deleted and recreated while it was being read."""
        return len(self._topic_ids) > 1

    @property
    def positions(self) -> dict[int, Position]:
        """The current position in each partition whose position is known."""
        partitions = self._partitions.values()
        return {p.number: Position(p.next_offset, p.last_epoch) for p in partitions if p.next_offset is not None}

    def stalled(self, since_ns: int) -> list[int]:
        """Return the unfinished partitions that no leader has served since `since_ns`."""
        unfinished = (partition for partition in self._partitions.values() if not partition.complete)
        return sorted(p.number for p in unfinished if p.served_ns is not None and p.served_ns < since_ns)

    # --- events

    def metadata(self, response: MetadataResponse | None, now_ns: int) -> None:
        """Update the leaders from a Metadata response. Pass None if the request failed."""
        self._asking_metadata = False
        self._metadata_ns = now_ns + self._backoff_ns
        if response is None:
            return
        topic = topic_in(response, self.topic)
        if self.topic_id == NO_UUID:
            self._topic_ids = [topic.topic_id]
        elif topic.partitions and topic.topic_id not in self._topic_ids:
            self._begin_again(topic)
        if topic.topic_id != self.topic_id:
            return  # the topic does not exist now, or this broker's metadata is stale
        if self._whole and not self._to_end:
            for number in range(len(self._partitions), len(topic.partitions)):
                self._add(number, Begin(Place.START))
        for number, leader in leaders_of(topic):
            if number in self._partitions:
                self._learn(self._partitions[number], leader)
        self._stale = any(partition.leader is None for partition in self._partitions.values())

    def _begin_again(self, topic: MetadataResponseTopic) -> None:
        """Restart from the beginning, because the topic was deleted and recreated."""
        self._topic_ids.append(topic.topic_id)
        numbers = [p.partition_index for p in topic.partitions] if self._whole else list(self._partitions)
        self._partitions = {}
        for number in numbers:
            self._add(number, Begin(Place.START))

    def _learn(self, partition: _Partition, leader: Leader) -> None:
        if leader.replaces(partition.leader):
            partition.leader = leader
            self._retry_ns.pop(leader.broker, None)

    def offsets(self, asked: AskOffsets, response: ListOffsetsResponse | None, now_ns: int) -> None:
        """Process the ListOffsets response to `asked`. Pass None if the connection was lost."""
        answers = [] if response is None else response.topics[0].partitions
        self._answered(asked.broker, None if response is None else {answer.error_code for answer in answers}, now_ns)
        timestamps = {
            partition.partition_index: partition.timestamp for partition in asked.request.topics[0].partitions
        }
        for answer in answers if asked.topic_id == self.topic_id else ():
            partition = self._partitions[answer.partition_index]
            is_late = partition.asks[:1] != [timestamps[partition.number]]  # a newer leader has responded first
            if answer.error_code or is_late:
                self._raise_if_lasting(answer.error_code)
                continue
            partition.served_ns = now_ns
            partition.listed_offsets[partition.asks.pop(0)] = answer.offset
            if not partition.asks:
                partition.next_offset = _first_offset(partition.begin, partition.listed_offsets)
                if partition.next_offset == partition.listed_offsets[EARLIEST]:
                    partition.last_epoch = NO_LEADER_EPOCH  # the leader has no earlier record to compare
                if partition.old_offset is not None and partition.old_offset != partition.next_offset:
                    self._resets.append(Reset(partition.number, partition.old_offset, partition.next_offset))
                if self._to_end:
                    partition.stop_offset = partition.listed_offsets[LATEST]

    def fetched(self, asked: Fetch, response: FetchResponse | None, now_ns: int) -> Iterator[tuple[int, Record]]:
        """Process a Fetch response and yield (partition, record) for each new record. Pass None if it was lost.

        Raise `DamagedRecordsError` for corrupt data, and `KafkaError` for an error that is not retriable.
        """
        answers = [] if response is None else [answer for topic in response.responses for answer in topic.partitions]
        self._answered(asked.broker, None if response is None else {answer.error_code for answer in answers}, now_ns)
        offsets = {partition.partition: partition.fetch_offset for partition in asked.request.topics[0].partitions}
        for answer in answers if asked.request.topics[0].topic_id == self.topic_id else ():
            # Move the partition to the end of the fetch order, so that a busy one cannot starve the others.
            partition = self._partitions[answer.partition_index] = self._partitions.pop(answer.partition_index)
            if answer.current_leader is not None:
                self._learn(partition, Leader(answer.current_leader.leader_id, answer.current_leader.leader_epoch))
            offset = offsets[partition.number]
            if offset != partition.next_offset:
                continue  # a newer leader has responded first
            if answer.error_code == ErrorCode.OFFSET_OUT_OF_RANGE and partition.last_epoch != NO_LEADER_EPOCH:
                partition.last_epoch = NO_LEADER_EPOCH  # Apache Kafka also sends this error for an unknown epoch
            elif answer.error_code == ErrorCode.OFFSET_OUT_OF_RANGE:
                # The offset was deleted by retention, or the topic was recreated: continue at the log start.
                partition.old_offset = offset
                partition.locate(Begin(Place.START))
            elif answer.error_code == ErrorCode.CORRUPT_MESSAGE:
                raise DamagedRecordsError(partition.number, offset, "the broker answers CORRUPT_MESSAGE")
            elif answer.error_code:
                self._raise_if_lasting(answer.error_code)
            elif answer.diverging_epoch is not None:
                self._rewind(partition, offset, answer.diverging_epoch)
            elif not partition.complete:
                partition.served_ns = now_ns
                yield from self._records(partition, answer)

    def _rewind(self, partition: _Partition, offset: int, common: EpochEndOffset) -> None:
        """Continue at the end of the last leader epoch that the leader's log shares with the records read so far."""
        partition.last_epoch = common.epoch
        if 0 <= common.end_offset < offset:
            partition.old_offset = offset
            partition.locate(Begin(Place.OFFSET, common.end_offset, common.epoch))

    def _records(self, partition: _Partition, answer: PartitionData) -> Iterator[tuple[int, Record]]:
        data = answer.records
        if data is None or partition.next_offset is None:
            return
        assert isinstance(data, (bytes, bytearray, memoryview))
        aborted = sorted(answer.aborted_transactions or (), key=lambda transaction: transaction.first_offset)
        aborting: set[int] = set()  # producers currently inside an aborted transaction
        for header, batch in _checked_batches(partition, data):
            while aborted and aborted[0].first_offset <= header.last_offset:
                aborting.add(aborted.pop(0).producer_id)
            if header.is_control:
                aborting.discard(header.producer_id)
            elif not (header.is_transactional and header.producer_id in aborting):
                for record in record_batch.records(batch):
                    if partition.complete:
                        return
                    if record.offset >= partition.next_offset:
                        partition.next_offset, partition.last_epoch = record.offset + 1, header.partition_leader_epoch
                        yield partition.number, record
            if header.last_offset >= partition.next_offset:
                partition.next_offset, partition.last_epoch = header.last_offset + 1, header.partition_leader_epoch

    def _answered(self, broker: int, errors: set[int] | None, now_ns: int) -> None:
        self._asked_ns.pop(broker, None)
        if errors is None or errors - {ErrorCode.NONE, ErrorCode.OFFSET_OUT_OF_RANGE}:
            self._retry_ns[broker] = now_ns + self._backoff_ns
            self._stale = True

    def _raise_if_lasting(self, code: int) -> None:
        error = ErrorCode(code)  # type: ignore[call-arg]
        if code and not error.retriable:
            raise KafkaError(error)

    # --- actions

    def take(self, now_ns: int) -> list[Action]:
        """Return the requests to send and the reports to deliver now."""
        actions: list[Action] = [*self._resets]
        self._resets.clear()
        if now_ns >= self._suspect_ns():
            self._stale = True
        if self._stale and not self._asking_metadata and now_ns >= self._metadata_ns:
            self._asking_metadata = True
            actions.append(AskMetadata())
        by_broker: dict[int, list[_Partition]] = {}
        for partition in self._partitions.values():
            if partition.served_ns is None:
                partition.served_ns = now_ns
            if partition.leader is not None and not partition.complete:
                by_broker.setdefault(partition.leader.broker, []).append(partition)
        for broker, partitions in by_broker.items():
            if broker not in self._asked_ns and now_ns >= self._retry_ns.get(broker, 0):
                self._asked_ns[broker] = now_ns
                unlocated = [partition for partition in partitions if partition.asks]
                actions.append(self._ask(broker, unlocated) if unlocated else self._fetch(broker, partitions))
        return actions

    @property
    def next_ns(self) -> int:
        """When `take` must be called again if no response arrives first."""
        retries = [
            self._retry_ns.get(partition.leader.broker, 0)
            for partition in self._partitions.values()
            if partition.leader is not None and partition.leader.broker not in self._asked_ns and not partition.complete
        ]
        if not self._asking_metadata:
            retries.append(self._metadata_ns if self._stale else self._suspect_ns())
        return min(retries, default=NEVER_NS)

    def _suspect_ns(self) -> int:
        """Return the time at which the metadata should be refreshed, because it is old or a request is overdue."""
        leaders = {partition.leader.broker for partition in self._partitions.values() if partition.leader is not None}
        overdue_ns = [self._asked_ns[broker] + self._hang_ns for broker in leaders & self._asked_ns.keys()]
        return min([self._metadata_ns + self._metadata_age_ns, *overdue_ns])

    def _ask(self, broker: int, partitions: list[_Partition]) -> AskOffsets:
        asked = [ListOffsetsPartition(partition_index=p.number, timestamp=p.asks[0]) for p in partitions]
        topics = [ListOffsetsTopic(name=self.topic, partitions=asked)]
        return AskOffsets(broker, ListOffsetsRequest(isolation_level=READ_COMMITTED, topics=topics), self.topic_id)

    def _fetch(self, broker: int, partitions: list[_Partition]) -> Fetch:
        asked = [
            FetchPartition(
                partition=p.number,
                # Without this epoch, a former leader on Apache Kafka responds as a follower, with no error.
                current_leader_epoch=p.leader.epoch if p.leader else NO_LEADER_EPOCH,
                fetch_offset=p.next_offset or 0,
                last_fetched_epoch=p.last_epoch,
                partition_max_bytes=PARTITION_BYTES_MAX,
            )
            for p in partitions
        ]
        request = FetchRequest(
            max_wait_ms=FETCH_WAIT_MS,
            min_bytes=1,
            max_bytes=FETCH_BYTES_MAX,
            isolation_level=READ_COMMITTED,
            topics=[FetchTopic(topic=self.topic, topic_id=self.topic_id, partitions=asked)],
        )
        return Fetch(broker, request)


def _checked_batches(partition: _Partition, data: Buffer) -> Iterator[tuple[BatchHeader, memoryview]]:
    """Yield the batches of a response up to the first damaged one, and then raise `DamagedRecordsError`."""
    next_offset = None
    try:
        for header, batch in record_batch.batches(data):
            next_offset = header.last_offset + 1
            record_batch.check(header, batch)
            next_offset = None
            yield header, batch
    except record_batch.CorruptBatchError as error:
        raise DamagedRecordsError(partition.number, partition.next_offset or 0, str(error), next_offset) from None


def _first_offset(begin: Begin, listed_offsets: dict[int, int]) -> int:
    first, end = listed_offsets[EARLIEST], listed_offsets[LATEST]
    match begin.place:
        case Place.START:
            return first
        case Place.END:
            return max(end - begin.number, first)
        case Place.TIMESTAMP:
            return listed_offsets[begin.number] if listed_offsets[begin.number] >= 0 else end
        case Place.OFFSET:
            return min(max(begin.number, first), end)
