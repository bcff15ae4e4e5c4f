"""Tests of the prober's producer against scripted brokers, without a real clock or sockets."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from brokerdemo.cluster.prober.producer import Crash, Schedule, ScheduledProducer, Waits
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.api.metadata import (
    LeaderIdAndEpoch,
    MetadataResponse,
    MetadataResponsePartition,
    MetadataResponseTopic,
)
from brokerdemo.kafka.api.produce import PartitionProduceResponse
from brokerdemo.kafka.client.partitions import Leader
from brokerdemo.kafka.client.producer import AskMetadata, AskProducerId, Report, Send
from brokerdemo.kafka.errors import ErrorCode

MS = 1_000_000
TOPIC = "__prober"


def leaders(*found: tuple[int, int]) -> MetadataResponse:
    partitions = [
        MetadataResponsePartition(
            partition_index=n, leader_id=broker, leader_epoch=epoch, replica_nodes=[], isr_nodes=[]
        )
        for n, (broker, epoch) in enumerate(found)
    ]
    return MetadataResponse(brokers=[], topics=[MetadataResponseTopic(name=TOPIC, partitions=partitions)])


def answer(offset: int = -1, error: ErrorCode = ErrorCode.NONE, hint: Leader | None = None) -> PartitionProduceResponse:
    current = None if hint is None else LeaderIdAndEpoch(leader_id=hint.broker, leader_epoch=hint.epoch)
    return PartitionProduceResponse(index=0, base_offset=offset, error_code=error, current_leader=current)


class Script:
    """A producer that writes every 100 ms, and the fake clock that drives it."""

    def __init__(self, partitions: int = 1) -> None:
        self.producer = ScheduledProducer(TOPIC, partitions, Schedule(10, 0), wall_clock_ns=0)
        self.now_ns = 0
        self.reports: list[Report] = []
        assert self.take() == [AskProducerId(), AskMetadata()]
        self.producer.producer_id((7, 0), self.now_ns)

    def take(self) -> list[Any]:
        actions = self.producer.take(self.now_ns)
        self.reports += [action for action in actions if isinstance(action, Report)]
        return [action for action in actions if not isinstance(action, Report)]

    def sent(self) -> Send:
        (action,) = self.take()
        assert isinstance(action, Send)
        return action

    def sent_later(self) -> Send:
        """Advance the clock until the producer retries, and return that attempt."""
        while True:
            self.now_ns = self.producer.next_ns
            for action in self.take():
                if isinstance(action, Send):
                    return action

    def answer(self, attempt: Send, response: PartitionProduceResponse | None, after_ms: int = 2) -> None:
        self.now_ns += after_ms * MS
        self.producer.produced(attempt, response, self.now_ns)

    def told(self) -> list[tuple[str, int, Any]]:
        self.take()
        events = [report.event for report in self.reports]
        return [(event["event"], event["broker"], event.get("waited_ms", event.get("error"))) for event in events]


def sequence_of(attempt: Send) -> tuple[int, int, int]:
    header = record_batch.read_header(attempt.batch.data)
    return header.producer_id, header.base_sequence, header.record_count


def test_writes_that_become_due_during_a_request_form_the_next_batch() -> None:
    script = Script()
    script.producer.metadata(leaders((1, 0)))
    first = script.sent()
    script.answer(first, answer(offset=0), after_ms=350)
    second = script.sent()
    assert [sequence_of(first), sequence_of(second)] == [(7, 0, 1), (7, 1, 3)]
    assert second.batch.due_ns == 100 * MS
    script.answer(second, answer(offset=1))
    assert script.producer.histories[0].end_offset == 4
    assert script.told() == [("first_ack", 1, 350.0)]


def test_only_the_writes_that_retention_has_kept_are_remembered() -> None:
    script = Script()
    script.producer.metadata(leaders((1, 0)))
    for offset in range(50):
        response = PartitionProduceResponse(index=0, base_offset=offset, log_start_offset=offset // 20 * 20)
        script.answer(script.sent_later(), response)
    assert len(script.producer.histories[0].acks(0)) == 10


def test_a_lost_connection_leads_to_the_new_leader_with_the_same_batch() -> None:
    script = Script()
    script.producer.metadata(leaders((1, 0)))
    first = script.sent()
    script.answer(first, answer(offset=0))
    script.now_ns = 100 * MS
    cut = script.sent()
    script.answer(cut, None)
    assert script.take() == [AskMetadata()]
    script.producer.metadata(leaders((1, 0)))  # this broker's metadata is stale
    assert script.take() == []
    script.producer.metadata(leaders((-1, 0)))
    assert script.take() == []
    script.producer.metadata(leaders((2, 1)))
    again = script.sent()
    assert again.batch is cut.batch
    assert again.leader == Leader(2, 1)
    script.answer(again, answer(offset=1), after_ms=40)
    assert script.told() == [("first_ack", 1, 2.0), ("first_ack", 2, 42.0)]


def test_a_leader_hint_avoids_a_metadata_request() -> None:
    script = Script()
    script.producer.metadata(leaders((1, 0)))
    script.answer(script.sent(), answer(error=ErrorCode.NOT_LEADER_OR_FOLLOWER, hint=Leader(3, 1)))
    assert script.sent().leader == Leader(3, 1)


def test_a_hung_leader_is_abandoned_once_a_new_one_is_known() -> None:
    script = Script()
    script.producer.metadata(leaders((1, 0)))
    hanging = script.sent()
    assert script.producer.next_ns == 30 * MS
    script.now_ns = 30 * MS
    assert script.take() == [AskMetadata()]
    script.producer.metadata(leaders((1, 0)))
    assert script.take() == []
    script.now_ns = 60 * MS
    script.producer.metadata(leaders((2, 1)))
    actions = script.take()
    (again,) = (action for action in actions if isinstance(action, Send))
    script.answer(again, answer(offset=0))
    # The old leader resumes and responds to the old request, which must change nothing.
    script.answer(hanging, answer(error=ErrorCode.NOT_LEADER_OR_FOLLOWER))
    assert script.told() == [("first_ack", 2, 62.0)]
    assert script.producer.histories[0].end_offset == 1


def test_rejected_writes_are_reported_once_and_tried_again() -> None:
    script = Script()
    script.producer.metadata(leaders((1, 0)))
    attempt = script.sent()
    for _ in range(3):
        script.answer(attempt, answer(error=ErrorCode.NOT_ENOUGH_REPLICAS))
        attempt = script.sent_later()
    script.answer(attempt, answer(offset=0))
    assert [event for event, _, _ in script.told()] == ["writes_refused", "first_ack"]


def test_retry_backoff_grows_with_the_outage() -> None:
    script = Script()
    pauses_ms = []
    while script.now_ns < 20_000 * MS:
        before_ns = script.now_ns
        while AskMetadata() not in script.take():
            script.now_ns = script.producer.next_ns
        pauses_ms.append((script.now_ns - before_ns) // MS)
    assert pauses_ms[:3] == [5, 5, 5]
    assert max(pauses_ms) == pauses_ms[-1] == 250


def test_records_of_a_permanently_failed_batch_are_queued_again() -> None:
    """After a loss of data the leader does not know the producer, so a new sequence must begin."""
    script = Script()
    script.producer.metadata(leaders((1, 0)))
    script.answer(script.sent(), answer(error=ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER))
    script.now_ns = 100 * MS
    assert script.take() == [AskProducerId()]
    script.producer.producer_id((8, 0), script.now_ns)
    again = script.sent()
    assert sequence_of(again) == (8, 0, 2)
    script.answer(again, answer(offset=0))
    assert script.producer.waits.longest_ns(0) == 102 * MS
    assert script.told() == [("write_failed", 1, "OUT_OF_ORDER_SEQUENCE_NUMBER"), ("first_ack", 1, 102.0)]


def test_a_batch_that_is_too_large_is_split() -> None:
    script = Script()
    script.now_ns = 900 * MS  # ten writes are due
    script.producer.metadata(leaders((1, 0)))
    values = []
    while len(values) < 10:
        attempt = script.sent()
        if sequence_of(attempt)[2] > 3:
            script.answer(attempt, answer(error=ErrorCode.MESSAGE_TOO_LARGE), after_ms=0)
            continue
        assert sequence_of(attempt)[1] == len(values)
        script.answer(attempt, answer(offset=len(values)), after_ms=0)
        values += [record.value for record in record_batch.records(attempt.batch.data)]
    assert values == [b"%d" % number for number in range(1, 11)]
    assert [event for event, _, _ in script.told()] == ["first_ack"]


def test_a_write_to_every_partition_at_once() -> None:
    script = Script(partitions=3)
    script.producer.metadata(leaders((1, 0), (2, 0), (3, 0)))
    script.answer(script.sent(), answer(offset=0))
    script.producer.write_everywhere(script.now_ns)
    assert [action.leader.broker for action in script.take()] == [1, 2, 3]


def test_a_topic_that_grows_is_written_to_everywhere() -> None:
    script = Script(partitions=1)
    script.producer.grow(2)
    script.producer.metadata(leaders((1, 0), (2, 0)))
    script.producer.producer_id((7, 0), script.now_ns)
    script.producer.write_everywhere(script.now_ns)
    assert [action.leader.broker for action in script.take()] == [1, 2]
    assert len(script.producer.histories) == 2


def test_the_write_rate_rises_during_a_fault() -> None:
    script = Script()
    script.producer.metadata(leaders((1, 0)))
    script.answer(script.sent(), answer(offset=0))
    script.now_ns = 10 * MS
    script.producer.watch("f1", 9 * MS, script.now_ns)
    first = script.sent()
    assert first.batch.due_ns == 9 * MS, "it counts from the fault"
    script.answer(first, answer(offset=1))
    assert script.producer.next_ns - script.now_ns <= 4 * MS
    script.producer.unwatch("f1")
    script.answer(script.sent_later(), answer(offset=2))
    script.take()
    assert script.producer.next_ns - script.now_ns > 50 * MS


@pytest.mark.parametrize("is_acknowledged", [True, False])
def test_after_a_crash_the_rate_rises_only_once_the_failover_should_be_over(is_acknowledged: bool) -> None:
    script = Script()
    script.producer.metadata(leaders((1, 0)))
    script.answer(script.sent(), answer(offset=0))
    script.now_ns = 10 * MS
    script.producer.watch("f1", 9 * MS, script.now_ns, Crash(1, [0]))
    first = script.sent()
    script.now_ns = 60 * MS
    script.take()
    assert (first.batch.due_ns, script.producer.waiting) == (9 * MS, [1])
    if is_acknowledged:
        script.answer(first, answer(offset=1))
    else:
        script.now_ns = 110 * MS
    script.take()
    script.now_ns += 20 * MS
    script.take()
    assert script.producer.waiting[0] >= 4


def test_the_rate_rises_later_after_the_crash_of_a_broker_with_many_replicas() -> None:
    script = Script()
    script.producer.metadata(leaders((1, 0)))
    script.answer(script.sent(), answer(offset=0))
    script.producer.watch("f1", script.now_ns, script.now_ns, Crash(1, [0], replicas=200))
    script.answer(script.sent(), answer(offset=1))
    waiting = []
    for _ in range(4):
        script.take()
        waiting += script.producer.waiting
        script.now_ns += 20 * MS
    assert waiting == [0, 0, 0, 5]


def after_a_crash_of_broker_1() -> tuple[Script, Send]:
    """Return a producer whose write to partition 0 has just lost its connection. Partition 1 is not affected."""
    script = Script(partitions=2)
    script.producer.metadata(leaders((1, 0), (2, 0)))
    script.answer(script.sent(), answer(offset=0))
    script.now_ns = 10 * MS
    script.producer.watch("f1", script.now_ns, script.now_ns, Crash(1, [0, 2]))  # the topic is being grown
    script.answer(first := script.sent(), None)
    assert script.take() == [AskMetadata()]
    return script, first


def test_a_write_to_a_crashed_broker_is_retried_as_soon_as_there_is_a_new_leader() -> None:
    script, first = after_a_crash_of_broker_1()
    script.now_ns += 19 * MS
    assert script.take() == []
    script.producer.metadata(leaders((3, 1), (2, 0)))
    retry = script.sent()
    assert (retry.batch, retry.leader) == (first.batch, Leader(3, 1))


def test_a_crashed_broker_that_is_not_replaced_is_tried_again_after_the_time_of_a_failover() -> None:
    script, first = after_a_crash_of_broker_1()
    while (attempt := script.sent_later()).batch is not first.batch:
        script.answer(attempt, answer(offset=0))
    assert script.now_ns == 110 * MS


@pytest.mark.parametrize(("is_held", "pause_ms"), [(True, 20), (False, 5)])
def test_after_a_crash_metadata_is_requested_less_often_while_a_broker_holds_it(is_held: bool, pause_ms: int) -> None:
    script, _ = after_a_crash_of_broker_1()
    if not is_held:
        script.producer.metadata(leaders((1, 0), (2, 0)))
    assert script.producer.next_ns - script.now_ns == pause_ms * MS


# --- the schedule does not depend on responses


def test_due_times_are_evenly_spaced_however_late_they_are_polled() -> None:
    schedule = Schedule(200, start_ns=7 * MS)
    assert schedule.due(6 * MS) == []
    assert schedule.due(7 * MS) == [7 * MS]
    assert schedule.next_ns == 12 * MS
    assert schedule.due(25 * MS) == [12 * MS, 17 * MS, 22 * MS]


def test_a_rate_that_does_not_divide_a_second_does_not_drift() -> None:
    schedule = Schedule(3, start_ns=0)
    assert len(schedule.due(999_999_999)) == 3
    assert schedule.due(1_000_000_000) == [1_000_000_000]


def test_a_rate_of_zero_is_rejected() -> None:
    with pytest.raises(ValueError, match="not above 0"):
        Schedule(0, start_ns=0)


TIMES = st.lists(st.tuples(st.integers(0, 50), st.integers(0, 50)), max_size=30)


@given(TIMES, st.integers(0, 120))
def test_the_longest_wait_since_any_moment(waits: list[tuple[int, int]], since_ns: int) -> None:
    """Each write is generated as the gap since the previous acknowledgement and the time for which it waited."""
    kept, all_of_them, now_ns = Waits(), [], 0
    for later_ns, waited_ns in waits:
        now_ns += later_ns
        kept.add(now_ns - waited_ns, now_ns)
        all_of_them.append((now_ns - waited_ns, now_ns))
    longest = max((acked - max(due, since_ns) for due, acked in all_of_them), default=0)
    assert kept.longest_ns(since_ns) == max(0, longest)


def test_the_backlog_is_bounded_and_the_wait_is_still_measured(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("brokerdemo.cluster.prober.producer.BACKLOG_MAX", 100)
    producer = ScheduledProducer(TOPIC, 2, Schedule(1000, 0), wall_clock_ns=0)
    for now_ms in (70, 140, 3_600_000):  # the last jump simulates a suspended process
        producer.take(now_ms * MS)
    assert producer.waiting == [50, 50]
    assert producer.skipped == 3_600_001 - 100
    assert producer.waiting_ns(0, 3_600_000 * MS) == 3_600_000 * MS


def test_a_write_that_waits_for_more_than_a_second_is_reported_as_a_stall() -> None:
    script = Script()
    script.producer.metadata(leaders((1, 0)))
    attempt = script.sent()
    assert script.producer.stall_reports(1_000 * MS) == []
    (stalled,) = script.producer.stall_reports(1_001 * MS)
    assert stalled.event == {"event": "writes_stalled", "topic": TOPIC, "partition": 0, "since_ns": 0}
    assert script.producer.stall_reports(1_002 * MS) == []
    script.answer(attempt, answer(offset=0), after_ms=1_050)
    script.take()
    assert [report.event["event"] for report in script.reports] == ["writes_resumed", "first_ack"]


@pytest.mark.parametrize(("round_trip_ms", "longest_ms"), [(800, []), (1_600, [1_600])])
def test_the_time_in_our_own_queue_is_no_part_of_a_stall(round_trip_ms: int, longest_ms: list[int]) -> None:
    script = Script()
    script.producer.metadata(leaders((1, 0)))
    for number, after_ms in enumerate([round_trip_ms] * 5 + [5]):
        attempt = script.sent()
        script.producer.write_everywhere(attempt.sent_ns)
        script.answer(attempt, answer(offset=10_000 * number), after_ms=after_ms)
    script.take()
    stalls = [report.event for report in script.reports if report.event["event"] != "first_ack"]
    assert [event.get("longest_ms") for event in stalls] == [None] * len(longest_ms) + longest_ms
    assert script.producer.longest_gap_ns(0, attempt.sent_ns) == round_trip_ms * MS
