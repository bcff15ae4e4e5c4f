"""The sans-IO consumer against scripted brokers: which requests it sends, and which records it delivers."""

from typing import Any

import pytest

from brokerdemo.kafka import record_batch
from brokerdemo.kafka.api.fetch import (
    AbortedTransaction,
    EpochEndOffset,
    FetchableTopicResponse,
    FetchResponse,
    PartitionData,
)
from brokerdemo.kafka.api.list_offsets import (
    EARLIEST,
    LATEST,
    ListOffsetsPartitionResponse,
    ListOffsetsResponse,
    ListOffsetsTopicResponse,
)
from brokerdemo.kafka.api.metadata import (
    LeaderIdAndEpoch,
    MetadataResponse,
    MetadataResponsePartition,
    MetadataResponseTopic,
)
from brokerdemo.kafka.client.consumer import AskMetadata, AskOffsets, Begin, Consumer, Fetch, Place, Position, Reset
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.record_batch import Record
from brokerdemo.kafka.schema import NO_UUID

MS = 1_000_000
TOPIC = "orders"
START = Begin(Place.START)
OFFSETS = {EARLIEST: 10, LATEST: 50, 1234: 30, 9999: -1}  # by timestamp


def leaders(*found: tuple[int, int], topic_id: bytes = NO_UUID) -> MetadataResponse:
    partitions = [
        MetadataResponsePartition(
            partition_index=n, leader_id=broker, leader_epoch=epoch, replica_nodes=[], isr_nodes=[]
        )
        for n, (broker, epoch) in enumerate(found)
    ]
    topic = MetadataResponseTopic(name=TOPIC, topic_id=topic_id, partitions=partitions)
    return MetadataResponse(brokers=[], topics=[topic])


def batch(offset: int, *values: bytes, **fields: Any) -> bytes:
    return record_batch.build([Record(value) for value in values], base_offset=offset, **fields)


class Script:
    """A consumer of one partition, which broker 1 leads."""

    def __init__(self, begin: Begin = START, *, to_end: bool = False, topic_id: bytes = NO_UUID) -> None:
        self.consumer = Consumer(TOPIC, {0: begin}, to_end=to_end, whole=True)
        self.now_ns = 0
        self.resets: list[Reset] = []
        assert self.consumer.take(0) == [AskMetadata()]
        self.consumer.metadata(leaders((1, 0), topic_id=topic_id), 0)

    def take(self) -> Any:
        actions = self.consumer.take(self.now_ns)
        self.resets += [action for action in actions if isinstance(action, Reset)]
        (action,) = [action for action in actions if not isinstance(action, Reset)]
        return action

    def located(self) -> Fetch:
        """Respond to the consumer's ListOffsets requests, and return its first fetch."""
        while isinstance(action := self.take(), AskOffsets):
            (asked,) = action.request.topics[0].partitions
            answer = ListOffsetsPartitionResponse(partition_index=0, offset=OFFSETS[asked.timestamp])
            topics = [ListOffsetsTopicResponse(name=TOPIC, partitions=[answer])]
            self.consumer.offsets(action, ListOffsetsResponse(topics=topics), self.now_ns)
        assert isinstance(action, Fetch)
        return action

    def answer(self, asked: Fetch, *batches: bytes, **fields: Any) -> list[tuple[int, bytes | None]]:
        data = PartitionData(partition_index=0, high_watermark=50, records=b"".join(batches), **fields)
        response = FetchResponse(responses=[FetchableTopicResponse(topic=TOPIC, partitions=[data])])
        return [(record.offset, record.value) for _, record in self.consumer.fetched(asked, response, self.now_ns)]


def offset_of(asked: Fetch) -> int:
    return asked.request.topics[0].partitions[0].fetch_offset


@pytest.mark.parametrize(
    ("begin", "offset"),
    [
        (START, 10),
        (Begin(Place.END), 50),
        (Begin(Place.END, 5), 45),
        (Begin(Place.END, 500), 10),
        (Begin(Place.OFFSET, 20), 20),
        (Begin(Place.OFFSET, 1), 10),
        (Begin(Place.OFFSET, 70), 50),
        (Begin(Place.TIMESTAMP, 1234), 30),
        (Begin(Place.TIMESTAMP, 9999), 50),
    ],
)
def test_starting_positions(begin: Begin, offset: int) -> None:
    assert offset_of(Script(begin).located()) == offset


def test_a_batch_that_begins_earlier_gives_its_later_records_only() -> None:
    script = Script()
    asked = script.located()
    assert script.answer(asked, batch(8, b"a", b"b", b"c"), batch(11, b"d")) == [(10, b"c"), (11, b"d")]
    assert offset_of(script.take()) == 12


def test_to_end_stops_at_the_initial_end_offset() -> None:
    script = Script(Begin(Place.END, 2), to_end=True)
    assert script.answer(script.located(), batch(48, b"a", b"b", b"too late")) == [(48, b"a"), (49, b"b")]
    assert script.consumer.complete
    assert script.consumer.take(script.now_ns) == []


def test_the_new_leader_is_asked_for_the_next_record() -> None:
    script = Script()
    script.answer(script.located(), batch(10, b"a"))
    hint = LeaderIdAndEpoch(leader_id=2, leader_epoch=1)
    script.answer(script.take(), error_code=ErrorCode.NOT_LEADER_OR_FOLLOWER, current_leader=hint)
    again = script.take()
    assert (again.broker, offset_of(again)) == (2, 11)


def test_a_fetch_has_the_leader_epoch_so_that_a_former_leader_rejects_it() -> None:
    script = Script()
    asked = script.located()
    hint = LeaderIdAndEpoch(leader_id=2, leader_epoch=7)
    script.answer(asked, error_code=ErrorCode.FENCED_LEADER_EPOCH, current_leader=hint)
    sent = [(it.broker, it.request.topics[0].partitions[0].current_leader_epoch) for it in (asked, script.take())]
    assert sent == [(1, 0), (2, 7)]


def test_a_lost_connection_leads_to_the_new_leader() -> None:
    script = Script()
    assert list(script.consumer.fetched(script.located(), None, 0)) == []
    script.now_ns = 50 * MS
    assert script.consumer.next_ns <= script.now_ns
    assert AskMetadata() in script.consumer.take(script.now_ns)
    script.consumer.metadata(leaders((3, 1)), script.now_ns)
    assert script.take().broker == 3


def test_a_hanging_leader_is_abandoned_for_a_new_one() -> None:
    script = Script()
    hanging = script.located()
    script.now_ns = script.consumer.next_ns
    assert script.now_ns == 750 * MS
    assert script.take() == AskMetadata()
    script.consumer.metadata(leaders((2, 1)), script.now_ns)
    again = script.take()
    assert (again.broker, offset_of(again)) == (2, 10)
    assert script.answer(again, batch(10, b"a")) == [(10, b"a")]
    assert script.answer(hanging, batch(10, b"a")) == [], "the old leader's late answer has nothing new"


def test_a_log_that_was_deleted_meanwhile_is_read_from_its_start() -> None:
    script = Script(Begin(Place.OFFSET, 40))
    script.answer(script.located(), error_code=ErrorCode.OFFSET_OUT_OF_RANGE)
    assert offset_of(script.located()) == 10
    assert script.resets == [Reset(0, 40, 10)]


def test_a_truncated_log_is_read_from_where_it_diverges() -> None:
    script = Script(Begin(Place.OFFSET, 40, leader_epoch=3))
    asked = script.located()
    assert asked.request.topics[0].partitions[0].last_fetched_epoch == 3
    script.answer(asked, diverging_epoch=EpochEndOffset(epoch=3, end_offset=35))
    assert (offset_of(script.located()), script.resets) == (35, [Reset(0, 40, 35)])
    assert script.answer(asked, batch(40, b"late, from the old leader")) == []


@pytest.mark.parametrize(
    "fields", [{"diverging_epoch": EpochEndOffset()}, {"error_code": ErrorCode.OFFSET_OUT_OF_RANGE}]
)
def test_an_offset_with_an_unknown_leader_epoch_is_kept(fields) -> None:
    script = Script(Begin(Place.OFFSET, 40, leader_epoch=99))
    script.answer(script.located(), **fields)
    (asked,) = script.take().request.topics[0].partitions
    assert (asked.fetch_offset, asked.last_fetched_epoch) == (40, -1)


def test_a_late_offset_is_not_taken_for_the_response_to_the_next_lookup() -> None:
    script = Script(to_end=True)
    hanging = script.take()
    script.consumer.metadata(leaders((2, 1)), 0)
    start = ListOffsetsTopicResponse(
        name=TOPIC, partitions=[ListOffsetsPartitionResponse(partition_index=0, offset=10)]
    )
    for asked in (script.take(), hanging):
        script.consumer.offsets(asked, ListOffsetsResponse(topics=[start]), 0)
    assert not script.consumer.complete


def test_a_recreated_topic_is_read_from_its_first_record() -> None:
    old, new = b"o" * 16, b"n" * 16
    script = Script(Begin(Place.END), topic_id=old)
    script.answer(script.located(), batch(50, b"a"))
    late = script.take()
    assert (offset_of(late), late.request.topics[0].topic_id) == (51, old)
    script.answer(late, error_code=ErrorCode.UNKNOWN_TOPIC_ID)
    script.now_ns = 50 * MS
    assert AskMetadata() in script.consumer.take(script.now_ns)
    script.consumer.metadata(leaders((2, 0), topic_id=new), script.now_ns)
    first = script.located()
    assert (first.broker, offset_of(first), first.request.topics[0].topic_id) == (2, 10, new)
    assert script.answer(late, batch(51, b"of the old topic")) == []
    assert script.answer(first, batch(10, b"b")) == [(10, b"b")]
    assert script.consumer.positions == {0: Position(11, -1)}
    script.consumer.metadata(leaders((1, 9), topic_id=old), script.now_ns)
    assert script.take().broker == 2, "a broker that lags behind says nothing new"


def test_a_recreated_topic_may_have_different_partitions() -> None:
    consumer = Consumer(TOPIC, {0: START, 1: START, 2: START}, whole=True, topic_id=b"o" * 16)
    consumer.metadata(leaders(topic_id=b"n" * 16), 0)
    assert not consumer.began_again, "it has no partitions yet"
    consumer.metadata(leaders((1, 0), (2, 0), topic_id=b"n" * 16), 0)
    assert consumer.began_again
    assert {asked.broker for asked in consumer.take(0) if isinstance(asked, AskOffsets)} == {1, 2}


def test_aborted_transactions_are_left_out() -> None:
    script = Script()
    mine = {"producer_id": 7, "producer_epoch": 0, "is_transactional": True}
    other = {"producer_id": 8, "producer_epoch": 0, "is_transactional": True}
    found = script.answer(
        script.located(),
        batch(10, b"committed", **mine),
        batch(11, b"", is_control=True, **mine),
        batch(12, b"aborted", **mine),
        batch(13, b"of another", **other),
        batch(14, b"", is_control=True, **mine),
        batch(15, b"again", **mine),
        aborted_transactions=[AbortedTransaction(producer_id=7, first_offset=12)],
    )
    assert found == [(10, b"committed"), (13, b"of another"), (15, b"again")]
