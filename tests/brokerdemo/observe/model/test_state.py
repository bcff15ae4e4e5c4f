"""The state does not depend on the order in which events arrive, and a read of the znodes corrects it."""

from itertools import permutations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from brokerdemo.broker import znodes
from brokerdemo.broker.settings.definitions import MIN_INSYNC_REPLICAS
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.model import settings
from brokerdemo.observe.model.cluster_model import ClusterModel
from brokerdemo.observe.model.entities import Broker, Leadership, Partition
from brokerdemo.observe.model.remedies import moves_due
from brokerdemo.observe.model.updates.dispatch import apply_event
from brokerdemo.observe.model.updates.znodes import compare
from tests.brokerdemo.observe.recorded import Log, t_ns

T0 = TopicPartition("t", 0)


def test_the_repeated_constants_agree_with_their_sources() -> None:
    assert (znodes.CONFIG_CLUSTER, znodes.topic_config_path("")) == (settings.CLUSTER_CONFIG, "/config/topics/")
    assert (MIN_INSYNC_REPLICAS.name, MIN_INSYNC_REPLICAS.default) == (
        settings.MIN_ISR,
        settings.DEFAULT_MIN_ISR,
    )


@given(st.data())
def test_any_order_that_keeps_each_processs_own_gives_the_same_state_and_the_same_moment(data) -> None:
    log = Log()
    log.inject(0, "kill", 1)
    begun = len(log.events)
    log.add(5, "session_closed", broker=1, outcome="closed", certainty="proven")
    log.lose(10, 1)
    log.elect(20, 2, [2, 3])
    log.elect(40, 3, [2, 3])
    by_source = {}
    for event in log.events[begun:]:
        by_source.setdefault(event["source"], []).append(event)
    sources = data.draw(st.permutations([event["source"] for event in log.events[begun:]]))
    model = ClusterModel([*log.events[:begun], *(by_source[source].pop(0) for source in sources)])
    shown, expected = model.state.partitions[T0], log.model.state.partitions[T0]
    assert (shown.to_json(0), shown.is_served) == (expected.to_json(0), True)
    assert model.state.broker(1).state == "dead"
    assert model.outages.is_writable
    assert t_ns(30) <= model.outages.spans[-1].ended_ns <= t_ns(50)


def test_a_new_partition_has_a_full_isr_whichever_process_reports_first() -> None:
    where = {"topic": "t", "partition": 0, "leader_epoch": 0, "t_ns": 5}
    unwritten = Partition(replicas=(4, 5, 1)).to_json(0)
    events = [
        {"event": "assignment_written", "t_ns": 4, "changes": [["t", 0, 4, 0]], "partitions": []},
        {"event": "znodes_read", "t_ns": 1, "partitions": {"t/0": unwritten}},
        {"event": "leader_started", "broker": 4, **where},
        {"event": "follower_started", "broker": 5, **where},
        {"event": "follower_started", "broker": 1, **where},
    ]
    for order in [*permutations(events[:1] + events[2:]), *((events[1], *rest) for rest in permutations(events[2:]))]:
        partition = ClusterModel(order).state.partitions[T0]
        assert (partition.leader, sorted(partition.isr), partition.is_served) == (4, [1, 4, 5], True), order


@pytest.mark.parametrize(("event", "broker"), [("leader_started", 2), ("follower_started", 3)])
def test_a_new_leader_is_not_shown_with_the_previous_isr_if_a_replica_reports_before_the_controller(
    event: str, broker: int
) -> None:
    log = Log()
    log.add(10, event, broker, broker=broker, topic="t", partition=0, leader_epoch=1, leader=2, isr=[2, 3])
    partition = log.model.state.partitions[T0]
    assert (partition.leader, partition.isr) == (2, (2, 3))


def test_the_reports_of_one_leader_epoch_are_ordered_by_the_version_of_the_state() -> None:
    """The controller removes broker 3, the leader adds it again, and the controller removes broker 2."""
    where = {"topic": "t", "partition": 0, "leader_epoch": 0, "leader": 1}
    reports = [
        ("isr_changed", 4, {"isr": [1, 2], "state_version": 1, "controller_epoch": 1}),
        ("isr_changed", 1, {"isr": [1, 2, 3], "state_version": 2}),
        ("isr_changed", 4, {"isr": [1, 3], "state_version": 3, "controller_epoch": 1}),
        ("isr_applied", 1, {"isr": [1, 3], "state_version": 3}),
    ]
    for order in permutations(reports):
        log = Log()
        for ms, (name, source, fields) in enumerate(order, 10):
            log.add(ms, name, source, **where, **fields)
        partition = log.model.state.partitions[T0]
        assert (partition.isr, partition.still_awaited) == ((1, 3), ()), order


def test_writes_wait_for_a_dead_follower_until_the_leader_has_read_its_removal() -> None:
    log = Log()
    log.inject(0, "kill", 3)
    removal = {"topic": "t", "partition": 0, "leader_epoch": 0, "isr": [1, 2], "state_version": 1}
    log.add(10, "isr_changed", 4, leader=1, controller_epoch=1, **removal)
    assert T0 in log.model.outages.causes()
    log.add(20, "isr_applied", 1, broker=1, **removal)
    assert T0 not in log.model.outages.causes()


def test_a_followers_late_report_does_not_undo_the_leaders_change_of_the_isr() -> None:
    log = Log()
    log.set_isr(10, [1, 2])
    log.add(20, "follower_started", 3, broker=3, topic="t", partition=0, leader_epoch=0, leader=1, isr=[1, 2, 3])
    assert log.model.state.partitions[T0].isr == (1, 2)


def test_a_late_report_of_the_controller_does_not_undo_the_leaders_change_of_the_isr() -> None:
    log = Log()
    log.set_isr(10, [1, 2])
    log.add(20, "isr_changed", 4, topic="t", partition=0, leader_epoch=0, controller_epoch=1, isr=[1, 2, 3], leader=1)
    assert log.model.state.partitions[T0].isr == (1, 2)


def test_a_stale_follower_started_does_not_add_a_replica() -> None:
    log = Log()
    log.add(0, "follower_started", 4, topic="t", partition=0, leader_epoch=0, leader=1)
    assert log.model.state.partitions[T0].replicas == (1, 2, 3)


def test_a_move_from_one_replica_does_not_raise_the_minimum_of_the_isr() -> None:
    log = Log()
    for replicas in ([1], [4, 1]):
        log.add(0, "assignment_written", 4, controller_epoch=1, partitions=["t/0"], replicas=[["t", 0, replicas]])
        log.set_isr(1, [1])
    assert (log.model.outages.is_writable, log.model.outages.is_replicated) == (True, False)


@pytest.mark.parametrize(("znode", "is_writable"), [("/config/cluster", False), ("/config/topics/other", True)])
def test_min_insync_replicas_is_what_the_brokers_have_applied(znode: str, is_writable: bool) -> None:
    log = Log()
    log.set_isr(0, [1, 2])
    log.add(1, "config_applied", 1, znode=znode, version=1, changed={"min.insync.replicas": 3})
    assert log.model.outages.is_writable == is_writable
    log.add(2, "config_applied", 1, znode=znode, version=2, changed={"min.insync.replicas": None})
    assert log.model.outages.is_writable


def test_the_loss_of_a_previous_registration_does_not_end_the_new_one() -> None:
    log = Log()
    log.inject(0, "kill", 1)
    log.start(100, 1)
    log.add(110, "registration_ended", broker=1, by="certificate")
    assert log.model.state.broker(1).state == "live"


def test_a_restart_ends_the_pause_of_a_broker() -> None:
    log = Log()
    log.inject(0, "pause", 1)
    log.add(100, "broker_stopping", 1)
    assert (log.model.state.faults, log.model.state.broker(1).state) == ({}, "suspect")


def test_replicas_of_a_broker_that_has_returned_do_not_move() -> None:
    """A new controller may plan with a stale view, and report its schedule after the broker has registered."""
    log = Log()
    log.lose(0, 2)
    for broker, reason in ((1, "broker_lost"), (2, "broker_lost"), (3, "broker_joined")):
        log.add(1, "replica_moves_scheduled", 4, broker=broker, in_ms=10_000, reason=reason)
    assert list(moves_due(log.model.state)) == [2, 3]


def read_of(log: Log, ms: float, controller: Leadership | None, partition: Partition, gone: int = 0):
    brokers = {b: Broker(epoch=known.epoch) for b, known in log.model.state.brokers.items() if b != gone}
    return compare(log.model.state, t_ns(ms), controller, brokers, {T0: partition})


def test_a_read_corrects_what_no_event_has_reported() -> None:
    log = Log()
    stored = Partition((1, 2, 3), leader=1, leader_epoch=0, isr=(1, 2, 3))
    assert read_of(log, 0, Leadership(4, 1), stored) is None
    log.model.apply(read_of(log, 0, None, stored._replace(isr=(1,)), gone=4))
    state = log.model.state
    assert (state.controller, state.broker(4).is_registered, state.partitions[T0].isr) == (None, False, (1,))
    assert log.model.outages.spans[-1].began_ns == t_ns(0)


def test_a_read_does_not_undo_a_change_that_happened_after_it_began() -> None:
    log = Log()
    stored = log.model.state.partitions[T0]
    log.set_isr(10, [1, 2])
    log.add(10, "controller_elected", 3, controller_epoch=2)
    assert read_of(log, 5, Leadership(4, 1), stored) is None


def test_the_history_gives_the_state_at_an_earlier_time() -> None:
    log = Log()
    log.fail_over(0, 1, leader=2, isr=[2, 3])
    before = log.model.state_before(t_ns(0))
    assert (before.partitions[T0].leader, before.broker(1).state) == (1, "live")
    assert log.model.state.partitions[T0].leader == 2
    (loss,) = (change for change in log.model.changes_since(t_ns(0)) if getattr(change, "is_loss", False))
    assert (loss.broker, loss.evidence["event"], loss.evidence["t_ns"]) == (1, "broker_lost", t_ns(10))


def test_a_fenced_controller_that_resigns_holds_master_until_its_session_ends() -> None:
    log = Log()
    log.add(0, "broker_fenced", 4, reason="blocked")
    log.add(1, "controller_resigned", 4, controller_epoch=1, reason="blocked")
    assert log.model.state.controller == Leadership(4, 1)
    log.add(2_000, "registration_ended", broker=4, by="session_timeout")
    assert log.model.state.controller is None


def test_a_stopping_controller_that_resigns_holds_master_until_its_session_ends() -> None:
    log = Log()
    log.add(0, "broker_stopping", 4)
    log.inject(100, "pause", "coordination")
    log.add(300, "controller_resigned", 4, controller_epoch=1, reason="stopping")
    assert log.model.state.controller == Leadership(4, 1)
    assert "/master" not in log.text("f1")
    log.add(9_000, "registration_ended", broker=4, by="goodbye")
    assert log.model.state.controller is None


@pytest.mark.parametrize(
    ("znode", "setting", "affected"),
    [
        ("/config/cluster", "min.insync.replicas", [T0]),
        ("/config/topics/t", "min.insync.replicas", [T0]),
        ("/config/topics/t", "retention.ms", []),
        ("/config/topics/other", "min.insync.replicas", []),
    ],
)
def test_a_setting_concerns_only_its_partitions(znode, setting, affected) -> None:
    """Otherwise the creation of a thousand topics with a setting each would take quadratic time."""
    state = Log().model.state
    (change,) = apply_event(state, {"event": "config_applied", "t_ns": 0, "znode": znode, "changed": {setting: 1}})
    assert list(state.affected_by(change)) == affected


def test_a_late_report_of_its_loss_does_not_bring_back_a_removed_broker() -> None:
    log = Log()
    log.add(0, "broker_removed", broker=3)
    log.inject(1_000, "kill", 1)
    log.lose(1_010, 1)
    log.lose(1_010, 3, by="unknown")
    assert (3 in log.model.state.brokers, log.report()["lost_brokers"]) == (False, [1])


def test_a_removed_broker_is_not_expected_to_catch_up_or_to_return() -> None:
    log = Log()
    log.set_isr(0, [1, 2])
    log.add(10, "broker_removed", broker=3)
    log.inject(1_000, "kill", 2, 4)
    log.set_isr(1_020, [1])
    log.check(1_030)
    (outage,) = log.report()["moments"]["outages"]
    assert (outage["until"], outage["waits_for"]) == ("", [2])


@pytest.mark.parametrize("started_ms", [5, 15])
def test_a_late_event_does_not_bring_a_deleted_topic_back(started_ms: int) -> None:
    log, where = Log(), {"topic": "t", "partition": 0, "isr": [1]}
    log.add(10, "topic_deleted", 4, topic="t")
    log.add(started_ms, "leader_started", 1, leader_epoch=0, **where)
    assert not log.model.state.partitions
    log.add(30, "leader_started", 1, leader_epoch=1, **where)
    assert list(log.model.state.partitions) == [("t", 0)]


@pytest.mark.parametrize(("is_new_epoch", "state"), [(True, "live"), (False, "suspect")])
def test_another_process_can_register_with_the_id_of_a_dead_broker(is_new_epoch: bool, state: str) -> None:
    log = Log()
    epoch = log.model.state.broker(3).epoch
    log.inject(0, "kill", 3)
    log.lose(10, 3)
    log.add(500, "znodes_read", brokers=[[3, epoch + is_new_epoch, "h", 3]])
    assert log.model.state.broker(3).state == state


def test_the_transaction_log_has_its_own_minimum_of_in_sync_replicas() -> None:
    log, topic = Log(), "__transaction_state"
    log.add(0, "assignment_written", 4, controller_epoch=1, partitions=[], replicas=[[topic, 0, [1, 2, 3]]])
    log.add(10, "leader_started", 1, topic=topic, partition=0, leader_epoch=0, isr=[1])
    assert not log.model.outages.is_writable
    log.add(20, "config_applied", 1, znode="/config/cluster", version=1, changed={"transaction.state.log.min.isr": 1})
    assert log.model.outages.is_writable


def test_the_options_of_up_can_choose_both_minimums() -> None:
    log, chosen = Log(), {"min_insync_replicas": 1, "transactions_min_isr": 2}
    log.add(0, "cluster_starting", cluster="c", wall_time="", connect="", session_timeout_ms=1, **chosen)
    state, partition = log.model.state, log.model.state.partitions["t", 0]
    assert [state.settings.min_isr(TopicPartition(topic, 0), partition) for topic in ("t", "__transaction_state")] == [
        1,
        2,
    ]


@pytest.mark.parametrize("like_kafka", [False, True])
def test_a_fenced_leader_takes_writes_only_with_like_kafka(like_kafka: bool) -> None:
    log = Log()
    log.add(0, "cluster_starting", cluster="c", wall_time="", connect="", session_timeout_ms=1, like_kafka=like_kafka)
    log.add(1, "broker_fenced", broker=log.model.state.partitions["t", 0].leader, reason="not heard")
    assert log.model.outages.is_writable is like_kafka


def test_later_events_do_not_change_a_copy_of_the_state() -> None:
    log = Log()
    copied = log.model.state.copy()
    changed = {"unclean.leader.election.enable": True}
    log.inject(0, "pause", 1)
    log.add(1, "config_written", znode="/config/cluster", settings=changed)
    log.add(2, "config_applied", 2, znode="/config/cluster", version=1, changed=changed)
    log.add(3, "records_lost", records=[{"partition": "t/0", "first": 0, "last": 1, "is_exact": True, "acks": ["1"]}])
    log.add(4, "topic_deleted", 4, topic="t")
    assert not any([copied.faults, copied.losses.latest, copied.deleted_topics])
    assert not any([copied.settings.written, copied.settings.applied, copied.settings.warnings])
