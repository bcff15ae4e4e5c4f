"""The rules of replication, one at a time: each test feeds events to a `Partition` and checks its decisions."""

from dataclasses import replace

import pytest

from brokerdemo.broker.core.replication.leader_epochs import EpochEnd, LeaderEpochs, diverging, truncation_offset
from brokerdemo.broker.core.replication.partition import Partition, ReplicationSettings, Role
from brokerdemo.broker.znodes import LogEnd, PartitionState, ReplicaAssignment
from brokerdemo.kafka.errors import ErrorCode

REPLICAS = (1, 2, 3)
ASSIGNED = ReplicaAssignment(REPLICAS)
EPOCHS = {1: 11, 2: 12, 3: 13}


def state(leader: int = 1, epoch: int = 5, isr: tuple[int, ...] = REPLICAS) -> PartitionState:
    return PartitionState(leader, epoch, isr, 1, {b: EPOCHS[b] for b in isr})


def leader(isr: tuple[int, ...] = REPLICAS, log_end_offset: int = 10, high_watermark: int = 10) -> Partition:
    """Return broker 1's replica as the leader of epoch 5, with followers that have fetched everything."""
    partition = Partition(1, ReplicationSettings(2, 1000), high_watermark, log_end_offset, live=EPOCHS)
    assert partition.apply_state(state(isr=isr), 7, ASSIGNED, 11, 0)
    for follower in isr[1:]:
        fetched(partition, follower, log_end_offset)
    return partition


def fetched(partition: Partition, follower: int, offset: int, now_ms: int = 0) -> None:
    partition.follower_fetched(follower, EPOCHS[follower], offset, now_ms, state_version=partition.version)


def test_a_leader_epoch_never_goes_back() -> None:
    partition = leader()
    assert not partition.apply_state(state(2, 4), 6, ASSIGNED, 11, 0)
    assert (partition.role, partition.leader_epoch) == (Role.LEADER, 5)


def test_acks_all_needs_enough_in_sync_replicas_before_the_append() -> None:
    assert leader((1, 2)).produce_error(-1) is ErrorCode.NONE
    assert leader((1,)).produce_error(-1) is ErrorCode.NOT_ENOUGH_REPLICAS
    assert leader((1,)).produce_error(1) is ErrorCode.NONE


def test_a_topic_of_one_replica_can_be_written() -> None:
    partition = Partition(1, ReplicationSettings(2, 1000))
    partition.apply_state(state(isr=(1,)), 0, ReplicaAssignment((1,)), 11, 0)
    assert partition.produce_error(-1) is ErrorCode.NONE


def test_acks_all_is_finished_when_every_in_sync_replica_has_the_record() -> None:
    partition = leader()
    partition.appended(11)
    partition.wait_for(11, "request")
    fetched(partition, 2, 11)
    assert partition.acknowledgements == []
    fetched(partition, 3, 11)
    assert partition.acknowledgements == [("request", ErrorCode.NONE)]


def test_nothing_is_committed_with_too_few_replicas_in_sync() -> None:
    partition = leader((1,))
    partition.appended(11)
    assert partition.high_watermark == 10
    partition.apply_settings(ReplicationSettings(1, 1000))
    assert partition.high_watermark == 11


def test_acks_all_fails_when_the_isr_shrank_after_the_append() -> None:
    partition = leader((1, 2))
    partition.appended(11)
    partition.wait_for(11, "request")
    change = partition.isr_change(2000)
    assert change is not None
    assert change.state.isr == (1,)
    assert partition.acknowledgements == [], "a removal counts after its write"
    partition.isr_written(change)
    assert partition.acknowledgements == [("request", ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND)]


def test_a_write_can_outlast_a_small_isr() -> None:
    partition = leader((1, 2))
    partition.appended(11)
    partition.wait_for(11, "like Kafka", outlasts_small_isr=True)
    partition.wait_for(11, "ours")
    partition.isr_written(partition.isr_change(2000))
    assert partition.acknowledgements == [("ours", ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND)]
    fetched(partition, 2, 11, 2000)
    partition.isr_written(partition.isr_change(2000))
    assert partition.acknowledgements[1:] == [("like Kafka", ErrorCode.NONE)]


def test_nothing_is_committed_until_an_eligible_replica_is_no_longer_stored_as_one() -> None:
    partition = leader((1, 2))
    partition.apply_state(replace(state(isr=(1, 2)), elr=()), 8, ASSIGNED, 11, 0)
    partition.appended(11)
    partition.isr_written(partition.isr_change(2000))
    assert (partition.isr, partition.state.elr) == ((1,), (2,))
    partition.apply_settings(ReplicationSettings(1, 1000))
    change = partition.isr_change(2000)
    assert (change.state.elr, partition.high_watermark) == ((), 10)
    partition.isr_written(change)
    assert partition.high_watermark == 11


def test_a_deposed_leader_acknowledges_what_its_successor_has_committed() -> None:
    partition = leader()
    for end_offset in (11, 12):
        partition.appended(end_offset)
        partition.wait_for(end_offset, end_offset)
    assert partition.apply_state(state(2, 6), 8, ASSIGNED, 11, 0)
    assert partition.produce_error(1) is ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert partition.acknowledgements == []
    partition.copied(11, 10)  # truncated: the successor lacks the second record
    assert partition.acknowledgements == [(12, ErrorCode.NOT_LEADER_OR_FOLLOWER)]
    partition.copied(13, 11)
    assert partition.acknowledgements[1:] == [(11, ErrorCode.NONE)]


def test_a_leader_without_a_successor_fails_its_pending_appends() -> None:
    partition = leader()
    partition.appended(11)
    partition.wait_for(11, "request")
    assert partition.apply_state(state(-1, 6), 8, ASSIGNED, 11, 0)
    assert partition.acknowledgements == [("request", ErrorCode.NOT_LEADER_OR_FOLLOWER)]


def test_a_member_that_may_have_joined_holds_the_high_watermark() -> None:
    partition = leader((1, 2))
    fetched(partition, 3, 10)
    change = partition.isr_change(0)
    assert change is not None
    assert (change.state.isr, change.version) == (REPLICAS, 7)
    assert change.state.broker_epochs == EPOCHS
    partition.appended(11)
    fetched(partition, 2, 11)
    assert partition.high_watermark == 10, "the write may have succeeded already"
    partition.isr_written(change)
    fetched(partition, 3, 11)
    assert partition.high_watermark == 11


def test_a_new_leader_forgets_how_far_the_others_are() -> None:
    partition = leader()
    partition.appended(11)
    partition.apply_state(state(epoch=6), 8, ASSIGNED, 11, 0)
    fetched(partition, 2, 11)
    assert partition.high_watermark == 10
    fetched(partition, 3, 11)
    assert partition.high_watermark == 11


@pytest.mark.parametrize(
    ("named", "error"),
    [
        (-1, ErrorCode.NONE),
        (5, ErrorCode.NONE),
        (4, ErrorCode.FENCED_LEADER_EPOCH),
        (6, ErrorCode.UNKNOWN_LEADER_EPOCH),
    ],
)
def test_a_request_of_another_leader_epoch_is_fenced(named: int, error: ErrorCode) -> None:
    assert leader().leader_error(named) is error


@pytest.mark.parametrize(
    ("offset", "broker_epoch", "why"),
    [(9, 13, "it lacks a committed record"), (10, 99, "that start of the broker is not registered")],
)
def test_a_follower_that_may_not_join(offset: int, broker_epoch: int, why: str) -> None:
    partition = leader((1, 2))
    partition.follower_fetched(3, broker_epoch, offset, 0, state_version=partition.version)
    assert partition.isr_change(0) is None, why


def test_a_follower_joins_once_it_reaches_the_epoch_start_offset() -> None:
    """KAFKA-7128: the high watermark of a new leader may lag behind what was acknowledged."""
    partition = leader((1, 2), log_end_offset=10, high_watermark=4)
    assert partition.high_watermark == 10
    partition = Partition(1, ReplicationSettings(2, 1000), 4, 10, live=EPOCHS)
    partition.apply_state(state(isr=(1, 2)), 7, ASSIGNED, 11, 0)
    fetched(partition, 3, 6)
    assert partition.isr_change(0) is None


def test_an_earlier_incarnation_of_a_follower_does_not_count() -> None:
    partition = leader((1, 3))
    partition.appended(11)
    partition.follower_fetched(3, EPOCHS[3] - 1, 11, 0, state_version=partition.version)
    assert partition.high_watermark == 10


def test_a_slow_follower_leaves_and_a_steady_one_stays() -> None:
    partition = leader()
    for now_ms in range(100, 3000, 100):
        partition.tick(now_ms)
        fetched(partition, 2, partition.log_end_offset, now_ms)
        partition.appended(partition.log_end_offset + 1)
    change = partition.isr_change(2900)
    assert change is not None
    assert change.state.isr == (1, 2)


@pytest.mark.parametrize(
    ("heard_ms", "appended_ms", "now_ms", "isr"),
    [
        (59_500, None, 60_000, REPLICAS),
        (3_000, None, 60_000, (1, 3)),  # it hangs, or its link is cut
        (59_500, 59_600, 60_400, REPLICAS),  # it had everything half a second before the append
        (59_500, 59_600, 60_600, (1, 3)),
    ],
)
def test_a_follower_of_an_idle_partition_is_caught_up_with_each_of_its_requests(
    heard_ms: int, appended_ms: int | None, now_ms: int, isr: tuple[int, ...]
) -> None:
    """Broker 2's fetches never list this partition, neither while it is idle nor after a record is appended.

    The allowed lag is one second, and broker 3 keeps up.
    """
    partition = leader()
    heard = {2: heard_ms, 3: now_ms}
    partition.heard_ms = heard
    for tick_ms in range(0, now_ms, 500):
        partition.tick(tick_ms)
    if appended_ms is not None:
        partition.appended(11)
        heard[2] = now_ms
        fetched(partition, 3, 11, now_ms)
    change = partition.isr_change(now_ms)
    assert (change.state.isr if change is not None else REPLICAS) == isr


def test_a_paused_leader_does_not_shrink_its_isr() -> None:
    partition = leader()
    partition.appended(11)
    partition.tick(10)
    partition.tick(60_000)
    assert partition.isr_change(60_000) is None


def test_an_isr_write_without_a_reply_is_retried_after_a_read() -> None:
    partition = leader((1, 2))
    fetched(partition, 3, 10)
    change = partition.isr_change(0)
    assert partition.isr_change(0) is None, "one at a time"
    partition.isr_not_written(change)
    assert partition.isr_change(0) is None
    assert not partition.apply_state(state(isr=(1, 2)), 7, ASSIGNED, 11, 0)
    assert partition.isr_change(0) == change


def test_a_late_rejection_of_an_earlier_write_starts_no_second_write() -> None:
    partition = leader((1, 2))
    fetched(partition, 3, 10)
    rejected = partition.isr_change(0)
    partition.apply_state(state(isr=(1,)), 8, ASSIGNED, 11, 0)  # the controller wrote first
    fetched(partition, 3, 10)
    assert partition.isr_change(0) is not None
    partition.isr_not_written(rejected)
    partition.apply_state(state(isr=(1,)), 8, ASSIGNED, 11, 0)
    assert partition.isr_change(0) is None


def test_a_leader_adopts_the_isr_of_the_write_that_succeeded() -> None:
    partition = leader((1, 2))
    fetched(partition, 3, 10)
    first = partition.isr_change(0)
    partition.isr_not_written(first)
    partition.apply_state(state(isr=(1, 2)), 7, ASSIGNED, 11, 0)
    fetched(partition, 2, 10, 2000)
    assert partition.isr_change(2000).state.isr == (1, 2)
    partition.isr_written(first)
    assert (partition.isr, partition.version) == (REPLICAS, 8)


def test_a_log_end_report_of_an_expired_session_is_sent_again() -> None:
    partition = Partition(1, ReplicationSettings(2, 1000), 10, 10)
    asking = replace(state(leader=-1), log_ends={})
    partition.apply_state(asking, 7, ASSIGNED, 11, 0)
    assert partition.log_end_report(LeaderEpochs([(4, 0)])) is not None
    partition.apply_state(asking, 7, ASSIGNED, 21, 0)
    assert partition.log_end_report(LeaderEpochs([(4, 0)])).state.log_ends[1][:3] == (21, 4, 10)


def test_the_latest_offset_is_unknown_until_a_new_leader_has_committed_what_it_began_with() -> None:
    partition = Partition(1, ReplicationSettings(2, 1000), 4, 10)
    partition.apply_state(state(), 7, ASSIGNED, 11, 0)
    assert partition.latest_offset() is None
    fetched(partition, 2, 10)
    fetched(partition, 3, 10)
    assert partition.latest_offset() == 10


def test_a_state_from_before_a_restart_makes_no_leader() -> None:
    partition = Partition(1, ReplicationSettings(2, 1000))
    partition.apply_state(state(), 7, ASSIGNED, 99, 0)
    assert partition.role is Role.NONE


def test_a_followers_high_watermark_is_capped_at_its_log_end() -> None:
    partition = Partition(1, ReplicationSettings(2, 1000), 4, 10)
    partition.apply_state(state(2), 7, ASSIGNED, 11, 0)
    partition.copied(12, 20)
    assert partition.high_watermark == 12


@pytest.mark.parametrize(
    ("last_epoch", "offset", "own", "answer"),
    [
        (-1, 0, EpochEnd(-1, -1), None),
        (3, 8, EpochEnd(3, 8), None),
        (3, 9, EpochEnd(3, 8), EpochEnd(3, 8)),
        (3, 8, EpochEnd(2, 5), EpochEnd(2, 5)),
    ],
)
def test_a_leader_reports_the_diverging_epoch(
    last_epoch: int, offset: int, own: EpochEnd, answer: EpochEnd | None
) -> None:
    assert diverging(last_epoch, offset, own) == answer


@pytest.mark.parametrize(
    ("leader_end", "own", "offset"),
    [
        (EpochEnd(3, 8), EpochEnd(3, 9), 8),
        (EpochEnd(3, 20), EpochEnd(3, 9), 9),
        (EpochEnd(3, 20), EpochEnd(1, 5), 5),  # KIP-279: the follower never saw epoch 3, and what came later is foreign
        (EpochEnd(0, 2), EpochEnd(-1, -1), 2),
    ],
)
def test_a_follower_truncates_by_epoch(leader_end: EpochEnd, own: EpochEnd, offset: int) -> None:
    assert truncation_offset(leader_end, own, 10) == offset


def test_a_follower_joins_only_after_it_has_read_the_current_assignment() -> None:
    """Version 4 removed broker 3, and version 5 added it back. If it reads version 4 late, it deletes its log."""
    partition = leader((1, 2))
    partition.topic_version = 5
    partition.follower_fetched(3, EPOCHS[3], 10, 0, topic_version=3, state_version=partition.version)
    assert partition.isr_change(0) is None
    partition.follower_fetched(3, EPOCHS[3], 10, 0, topic_version=5, state_version=partition.version)
    assert partition.isr_change(0).state.isr == REPLICAS


def test_a_removed_follower_rejoins_only_after_it_has_read_its_removal() -> None:
    """The leader has not heard that broker 3 is dead, and the leader epoch is the same as in its last fetch."""
    partition = leader((1, 2, 3))
    old = partition.version
    partition.follower_fetched(3, EPOCHS[3], 10, 0, state_version=old)
    removed = partition.state.with_isr((1, 2), {1: EPOCHS[1], 2: EPOCHS[2]}, REPLICAS)
    assert not partition.apply_state(removed, old + 1, partition.assignment, EPOCHS[1], 0)
    assert partition.isr_change(0) is None
    partition.follower_fetched(3, EPOCHS[3], 10, 0, state_version=old)
    assert partition.isr_change(0) is None
    partition.follower_fetched(3, EPOCHS[3], 10, 0, state_version=old + 1)
    assert partition.isr_change(0).state.isr == REPLICAS


def test_a_replica_being_reassigned_does_not_join_on_stale_progress() -> None:
    """A replica being removed stays out of the ISR. One that is added back may have deleted its log meanwhile."""
    for assignment in (ReplicaAssignment(REPLICAS, removing=(3,)), ReplicaAssignment(REPLICAS, adding=(3,))):
        partition = leader((1, 2))
        fetched(partition, 3, 10)
        partition.apply_state(state(isr=(1, 2)), 7, assignment, 11, 0)
        assert partition.isr_change(0) is None
    fetched(partition, 3, 10)
    change = partition.isr_change(0)
    assert change is not None
    assert change.state.isr == REPLICAS


def test_an_isr_write_without_a_reply_is_retried_for_the_current_assignment() -> None:
    partition = leader((1, 2))
    fetched(partition, 3, 10)
    partition.isr_not_written(partition.isr_change(0))
    partition.apply_state(state(isr=(1, 2)), 7, ReplicaAssignment((1, 2)), 11, 0)
    change = partition.isr_change(0)
    assert change is not None
    assert (change.state.isr, change.version) == ((1, 2), 7)
    partition.appended(11)
    fetched(partition, 2, 11)
    assert partition.high_watermark == 10, "the first write may still arrive"
    partition.isr_written(change)
    assert partition.high_watermark == 11


def test_growing_a_topic_of_one_replica_does_not_stop_its_writes() -> None:
    partition = Partition(1, ReplicationSettings(2, 1000))
    partition.apply_state(state(isr=(1,)), 0, ReplicaAssignment((1, 2, 3), adding=(2, 3)), 11, 0)
    assert partition.produce_error(-1) is ErrorCode.NONE


@pytest.mark.parametrize(("high_watermark", "uncommitted"), [(4, ((2, 4), (5, 8))), (8, ((5, 8),)), (10, ())])
def test_a_log_end_report_has_the_epochs_of_the_uncommitted_records(high_watermark: int, uncommitted: tuple) -> None:
    partition = Partition(1, ReplicationSettings(2, 100), high_watermark, 10, broker_epoch=21)
    assert partition.log_end(LeaderEpochs([(1, 0), (2, 3), (5, 8)])) == LogEnd(21, 5, 10, uncommitted)


def test_a_replica_that_a_superseded_reassignment_added_does_not_raise_the_minimum_isr() -> None:
    partition = Partition(1, ReplicationSettings(2, 1000), 0, 0, live=EPOCHS)
    assert partition.apply_state(state(isr=(1,)), 7, ReplicaAssignment((1, 3, 2), (3,), (2,), before=(1,)), 11, 0)
    assert partition.produce_error(-1) is ErrorCode.NONE
