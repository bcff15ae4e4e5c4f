"""Examples of the controller's plans: what it writes and reports after each change to a model cluster."""

from collections import Counter
from dataclasses import replace
from unittest import mock

import pytest

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.core.controller import elections, replica_moves
from brokerdemo.broker.core.controller.agenda import agenda
from brokerdemo.broker.core.controller.controller import Controller
from brokerdemo.broker.core.controller.model import (
    MULTI_BYTES_MAX,
    MULTI_OPERATIONS_MAX,
    Check,
    ControllerSettings,
    Create,
    Set,
)
from brokerdemo.broker.core.controller.moves.joins import JOIN_DELAY_MS
from brokerdemo.broker.znodes import (
    Config,
    ElectionRequest,
    PartitionState,
    ReassignRequest,
    ReplicaAssignment,
    Topic,
    TopicRequest,
)
from brokerdemo.common.internal_topics import OFFSETS_TOPIC

from .model_tree import ModelTree, facts, run_until_idle


def cluster(brokers: int = 3, topic: Topic | None = None) -> tuple[ModelTree, Controller, int]:
    tree = ModelTree()
    for broker_id in range(1, brokers + 1):
        tree.start(broker_id)
    controller, version = tree.elect(1)
    run_until_idle(tree, controller, version)
    if topic is not None:
        tree.create_topic("t", topic)
        run_until_idle(tree, controller, version)
    return tree, controller, version


HOME = Topic("id", {0: ReplicaAssignment((1, 2, 3)), 1: ReplicaAssignment((2, 3, 1))})


def test_a_new_topic_gets_states_led_by_the_first_replica() -> None:
    tree, _, _ = cluster(3, HOME)
    assert tree.states("t") == {
        0: PartitionState(1, 0, (1, 2, 3), 1, {1: 101, 2: 102, 3: 103}, "id"),
        1: PartitionState(2, 0, (2, 3, 1), 1, {1: 101, 2: 102, 3: 103}, "id"),
    }


def test_the_controller_places_a_requested_topic() -> None:
    tree, controller, version = cluster(2, Topic("id", {}, TopicRequest(6, 3), extra={"by": "hand"}))
    assert tree.topic("t").partitions == {}, "it waits for a third broker"
    tree.start(3)
    run_until_idle(tree, controller, version)
    topic = tree.topic("t")
    assert sorted(topic.partitions) == list(range(6))
    assert (topic.request, topic.extra) == (None, {"by": "hand"})
    assert all(state.leader_epoch == 0 and len(state.isr) == 3 for state in tree.states("t").values())


def test_a_broker_death_is_handled_in_one_multi() -> None:
    tree, controller, version = cluster(3, HOME)
    tree.stop(1)
    (plan,) = run_until_idle(tree, controller, version)
    (multi,) = plan.multis
    assert multi.operations[0] == Check(znodes.MASTER_EPOCH, version)
    assert {p: (s.leader, s.isr) for p, s in tree.states("t").items()} == {0: (2, (2, 3)), 1: (2, (2, 3))}


@pytest.mark.parametrize(("returning", "unclean"), [(2, [(2, [1])]), (1, [])])
def test_only_the_election_of_a_replica_outside_the_isr_is_reported_as_unclean(returning: int, unclean: list) -> None:
    tree, controller, version = cluster(3, Topic("id", {0: ReplicaAssignment((1, 2))}))
    for broker in (2, 1):
        tree.stop(broker)
        run_until_idle(tree, controller, version)
    tree.start(returning)
    tree.put(znodes.PREFERRED_REPLICA_ELECTION, ElectionRequest(frozenset({("t", 0)}), unclean=True).encode())
    plans = run_until_idle(tree, controller, version)
    assert tree.states("t")[0].leader == returning
    assert [(fact["leader"], fact["isr"]) for fact in facts(plans, "unclean_election")] == unclean


def test_the_same_view_gives_the_same_plan() -> None:
    def plans() -> object:
        tree, controller, version = cluster(5, Topic("id", {}, TopicRequest(12, 3)))
        tree.stop(3)
        return run_until_idle(tree, controller, version, 0, ControllerSettings(reassign_delay_ms=0))

    assert plans() == plans()


def test_leadership_returns_only_after_the_replica_is_in_the_isr() -> None:
    tree, controller, version = cluster(3, HOME)
    tree.stop(1)
    run_until_idle(tree, controller, version)
    tree.start(1)
    assert facts([controller.step(tree.view(version), 0)], "assignment_written") == [], "it has to catch up first"
    assert tree.catch_up()
    plans = run_until_idle(tree, controller, version, 9_999)
    assert facts(plans, "assignment_written") == [], "its clients may not be able to connect yet"
    assert controller.next_deadline() == 10_000
    request, election = run_until_idle(tree, controller, version, 10_000)
    assert [request.facts, *(multi.facts for multi in request.multis)] == [(), ()], "only the election is reported"
    assert facts([election], "assignment_written")[0]["changes"] == [["t", 0, 1, 2]]


def test_a_bounced_broker_is_reported_and_does_not_lead() -> None:
    tree, controller, version = cluster(3, HOME)
    tree.start(1)  # a new czxid, with no view in which the broker was absent
    plans = run_until_idle(tree, controller, version)
    assert facts(plans, "broker_lost") == [{"broker": 1, "controller_epoch": 1, "by": "bounced"}]
    assert facts(plans, "assignment_written")[0]["changes"][0] == ["t", 0, 2, 1]  # type: ignore[index]


def test_a_bounce_between_two_controllers_is_seen_by_the_second() -> None:
    tree, _, _ = cluster(3, HOME)
    tree.start(1)
    controller, version = tree.elect(2)
    plans = run_until_idle(tree, controller, version)
    assert facts(plans, "broker_lost") == [{"broker": 1, "controller_epoch": 2, "by": "bounced"}]
    assert tree.states("t")[0].leader_epoch > 0


def test_offline_and_back() -> None:
    tree, controller, version = cluster(3, HOME)
    for broker_id in (1, 2, 3):
        tree.stop(broker_id)
        plans = run_until_idle(tree, controller, version)
    assert {f["partition"] for f in facts(plans, "partition_offline")} == {0, 1}
    assert {(s.leader, s.isr) for s in tree.states("t").values()} == {(-1, (3,))}
    tree.start(1)
    run_until_idle(tree, controller, version)
    assert {s.leader for s in tree.states("t").values()} == {-1}, "1 is not in the last ISR"
    tree.start(3)
    plans = run_until_idle(tree, controller, version)
    assert [c[2] for c in facts(plans, "assignment_written")[0]["changes"]] == [3, 3]  # type: ignore[attr-defined]
    assert {frozenset(s.isr) for s in tree.states("t").values()} == {frozenset({1, 3})}


def test_replicas_move_after_the_delay_and_not_before() -> None:
    tree, controller, version = cluster(4, HOME)
    settings = ControllerSettings(reassign_delay_ms=10_000)
    tree.stop(1)
    run_until_idle(tree, controller, version, 1_000, settings)
    assert controller.next_deadline() == 11_000
    assert run_until_idle(tree, controller, version, 10_999, settings) == []
    plans = run_until_idle(tree, controller, version, 11_000, settings)
    assert facts(plans, "assignment_planned")[0]["moves"] == facts(plans, "assignment_planned")[0]["lower_bound"] == 2
    assert facts(plans, "assignment_written")[0]["partitions"] == ["t/0", "t/1"]
    assert tree.topic("t").partitions == {0: ReplicaAssignment((4, 2, 3)), 1: ReplicaAssignment((2, 3, 4))}
    assert {p: (s.leader, set(s.isr)) for p, s in tree.states("t").items()} == {0: (4, {2, 3, 4}), 1: (2, {2, 3, 4})}
    assert controller.next_deadline() is None


def test_replicas_stay_with_a_negative_delay() -> None:
    tree, controller, version = cluster(4, HOME)
    tree.stop(1)
    plans = run_until_idle(tree, controller, version, 1_000, ControllerSettings(reassign_delay_ms=-1))
    assert {a.replicas for a in tree.topic("t").partitions.values()} == {(1, 2, 3), (2, 3, 1)}
    assert facts(plans, "replica_moves_scheduled") == []
    assert controller.next_deadline() is None


def test_a_delay_of_zero_moves_at_once_and_a_topic_may_differ() -> None:
    tree, controller, version = cluster(4, HOME)
    tree.create_topic("u", HOME)
    run_until_idle(tree, controller, version)
    settings = ControllerSettings(reassign_delay_ms=10_000, topic_reassign_delay_ms={"u": 0})
    tree.stop(1)
    run_until_idle(tree, controller, version, 0, settings)
    assert {a.replicas for a in tree.topic("t").partitions.values()} == {(1, 2, 3), (2, 3, 1)}
    assert all(1 not in a.replicas for a in tree.topic("u").partitions.values())


def test_a_broker_back_in_time_moves_nothing() -> None:
    tree, controller, version = cluster(4, HOME)
    tree.stop(1)
    run_until_idle(tree, controller, version, 0)
    tree.start(1)
    run_until_idle(tree, controller, version, 9_999)
    assert controller.next_deadline() == 19_999, "its leaderships return, its replicas never left"
    run_until_idle(tree, controller, version, 20_000)
    assert controller.next_deadline() is None
    assert tree.topic("t") == HOME


def test_a_requested_move_grows_waits_and_shrinks() -> None:
    tree, controller, version = cluster(4, HOME)
    tree.put(znodes.REASSIGN_PARTITIONS, ReassignRequest({("t", 0): (4, 2, 3)}).encode())
    plans = run_until_idle(tree, controller, version)
    assert znodes.REASSIGN_PARTITIONS not in tree.nodes
    assert tree.topic("t").partitions[0] == ReplicaAssignment((4, 2, 3))
    assert tree.states("t")[0].leader == 4
    assert set(tree.states("t")[0].isr) == {2, 3, 4}
    assert facts(plans, "assignment_planned")[0]["moves"] == 1


def test_a_cancelled_move_returns_to_the_same_replicas_in_the_same_order() -> None:
    tree, controller, version = cluster(5, HOME)
    moving = replica_moves.begin(replica_moves.begin(HOME.partitions[0], (3, 4)), (5, 2))
    assert moving == ReplicaAssignment((5, 2, 3, 1, 4), (5,), (3, 1, 4), before=(1, 2, 3))
    tree.change_partition("t", 0, replica_moves.cancel(moving))
    run_until_idle(tree, controller, version)
    assert tree.topic("t") == HOME


def test_a_replica_that_is_added_dropped_and_added_again_must_still_catch_up() -> None:
    moving = ReplicaAssignment((1,))
    for target in ((1, 2), (1, 3), (1, 2)):
        moving = replica_moves.begin(moving, target)
    assert moving == ReplicaAssignment((1, 2, 3), adding=(2,), removing=(3,), before=(1,))


def test_a_move_does_not_finish_if_the_replica_to_remove_has_just_joined_the_isr() -> None:
    tree, controller, version = cluster(4, HOME)
    moving = replica_moves.begin(HOME.partitions[0], (1, 2, 4))
    tree.change_partition("t", 0, replica_moves.cancel(moving))
    (finishing,) = controller.step(tree.view(version), 0).multis
    state = tree.states("t")[0]
    tree.put(znodes.state_path("t", 0), replace(state, isr=(*state.isr, 4)).encode())  # it was read too early
    with pytest.raises(coordination.MultiError):
        tree.write(finishing)


def test_preferred_leaders_are_elected_on_request() -> None:
    settings = ControllerSettings(auto_leader_rebalance=False)
    tree, controller, version = cluster(3, HOME)
    tree.stop(1)
    run_until_idle(tree, controller, version, settings=settings)
    tree.start(1)
    run_until_idle(tree, controller, version, settings=settings)
    assert [state.leader for state in tree.states("t").values()] == [2, 2]
    request = ElectionRequest(frozenset({("t", 0), ("nowhere", 0)}))
    tree.put(znodes.PREFERRED_REPLICA_ELECTION, request.encode())
    run_until_idle(tree, controller, version, settings=settings)
    assert [state.leader for state in tree.states("t").values()] == [1, 2]
    assert znodes.PREFERRED_REPLICA_ELECTION not in tree.nodes


@pytest.mark.parametrize(
    "value",
    [
        ReassignRequest({("t", 0): (9, 2, 3)}).encode(),
        ReassignRequest({("nowhere", 0): (1,)}).encode(),
        ReassignRequest({("t", 0): (4, 2, 3)}, extra={"throttle": 1000}).encode(),
        b'{"partitions":[{"topic":"t","partition":0,"replicas":[4],"log_dirs":["/disk2"]}]}',
        b"{not json",
        b'{"version":2,"partitions":[]}',
    ],
)
def test_an_invalid_request_is_reported_and_deleted(value: bytes) -> None:
    tree, controller, version = cluster(4, HOME)
    tree.put(znodes.REASSIGN_PARTITIONS, value)
    plans = run_until_idle(tree, controller, version)
    (rejection,) = facts(plans, "config_rejected")
    assert rejection["znode"] == znodes.REASSIGN_PARTITIONS
    assert rejection["reason"]
    assert tree.topic("t") == HOME
    assert znodes.REASSIGN_PARTITIONS not in tree.nodes


def test_a_requested_rebalance_evens_out_with_the_fewest_moves() -> None:
    tree, controller, version = cluster(3, Topic("id", {}, TopicRequest(8, 2)))
    tree.start(4)
    tree.put(znodes.REASSIGN_PARTITIONS, ReassignRequest({}, rebalance=True).encode())
    plans = run_until_idle(tree, controller, version)
    planned = facts(plans, "assignment_planned")[0]
    assert planned["moves"] == planned["lower_bound"] == 4
    assert held(tree) == {1: 4, 2: 4, 3: 4, 4: 4}


def test_brokers_that_join_together_get_their_shares_in_one_plan() -> None:
    tree, controller, version = cluster(3, Topic("id", {}, TopicRequest(10, 3)))
    tree.start(4)
    (scheduled,) = facts(run_until_idle(tree, controller, version, 0), "replica_moves_scheduled")
    assert scheduled == {"broker": 4, "in_ms": 1_000, "reason": "broker_joined"}
    assert controller.next_deadline() == 1_000
    tree.start(5)
    assert facts(run_until_idle(tree, controller, version, 900), "assignment_planned") == []
    plans = run_until_idle(tree, controller, version, 1_900)
    (planned, *rest) = [f for f in facts(plans, "assignment_planned") if f["moves"]]
    assert (planned["moves"], planned["lower_bound"], planned["reason"], planned["brokers"]) == (
        12,
        12,
        "broker_joined",
        [4, 5],
    )
    assert rest == []


def test_a_broker_that_is_drained_onto_a_new_one_stays_empty() -> None:
    tree, controller, version = cluster(3, HOME)
    tree.start(4)
    run_until_idle(tree, controller, version, 0)
    tree.put(znodes.REASSIGN_PARTITIONS, ReassignRequest({("t", 0): (4, 2, 3), ("t", 1): (2, 3, 4)}).encode())
    run_until_idle(tree, controller, version, 500)
    run_until_idle(tree, controller, version, 2_000)
    assert [sorted(assignment.replicas) for assignment in tree.topic("t").partitions.values()] == [[2, 3, 4]] * 2


@pytest.mark.parametrize(("placed_without", "receivers"), [((), [2, 3]), ((1,), [1, 2, 3])])
def test_an_operator_has_not_emptied_a_broker_that_a_later_move_has_left_out(placed_without, receivers) -> None:
    tree, _, version = cluster(3, HOME)
    moving = ReplicaAssignment((2, 3, 1), adding=(3,), removing=(1,), before=(2, 1), leaving=(1,))
    tree.put(znodes.topic_path("t"), Topic("id", {0: moving}).leaving_out(placed_without).encode())
    assert list(tree.view(version).receivers) == receivers


def held(tree: ModelTree) -> Counter[int]:
    """Count each broker's replicas of the topic t."""
    return Counter(broker for assignment in tree.topic("t").partitions.values() for broker in assignment.replicas)


def hand_over(tree: ModelTree) -> None:
    """Elect a controller that remembers nothing, and run it until its delay for joining brokers has passed."""
    controller, version = tree.elect(2)
    for now_ms in (0, JOIN_DELAY_MS):
        run_until_idle(tree, controller, version, now_ms)


@pytest.mark.parametrize("while_it_is_down", ["its replicas move", "partitions are added"])
def test_a_new_controller_gives_a_broker_that_has_already_returned_its_share(while_it_is_down: str) -> None:
    tree, controller, version = cluster(4, Topic("id", {}, TopicRequest(4, 2)))
    tree.stop(1)
    if while_it_is_down == "partitions are added":
        for partition in range(4, 10):
            tree.change_partition("t", partition, ReplicaAssignment((2 + partition % 3, 2 + (partition + 1) % 3)))
        tree.put(znodes.topic_path("t"), tree.topic("t").leaving_out([1]).encode())
    for now_ms in (0, 10_000 if while_it_is_down == "its replicas move" else 0):
        run_until_idle(tree, controller, version, now_ms)
    tree.start(1)
    hand_over(tree)
    assert len({held(tree)[broker] for broker in (1, 2, 3, 4)}) == 1


def test_an_operators_placement_survives_a_restart_and_a_new_controller() -> None:
    tree, _, _ = cluster(4, HOME)
    tree.start(3)
    hand_over(tree)
    assert tree.topic("t") == HOME


LOPSIDED = Topic("id", {p: ReplicaAssignment((1, 2) if p else (1, 3)) for p in range(4)})


@pytest.mark.parametrize("other", ["u", OFFSETS_TOPIC])
def test_a_returning_broker_gets_a_share_only_of_the_topics_that_were_placed_without_it(other: str) -> None:
    tree, controller, version = cluster(3, LOPSIDED)
    tree.stop(3)
    tree.create_topic(other, Topic("other", {}, TopicRequest(6, 1)))
    run_until_idle(tree, controller, version)
    tree.start(3)
    hand_over(tree)
    assert tree.topic("t") == LOPSIDED
    assert any(3 in assignment.replicas for assignment in tree.topic(other).partitions.values())
    assert tree.topic(other).placed_without == ()


@pytest.mark.parametrize("how", ["created", "reassigned"])
def test_a_topic_that_is_placed_by_hand_while_a_broker_is_down_stays_there(how: str) -> None:
    tree, controller, version = cluster(3, HOME)
    by_hand = {p: ReplicaAssignment((1,)) for p in range(4)}
    tree.stop(3)
    tree.create_topic("u", Topic("u", by_hand) if how == "created" else Topic("u", {}, TopicRequest(4, 1)))
    run_until_idle(tree, controller, version)
    if how == "reassigned":
        tree.put(znodes.REASSIGN_PARTITIONS, ReassignRequest({("u", p): (1,) for p in by_hand}).encode())
        run_until_idle(tree, controller, version)
    tree.start(3)
    hand_over(tree)
    assert tree.topic("u").partitions == by_hand


def test_a_broker_whose_replicas_were_replaced_gets_no_share_of_other_topics() -> None:
    tree, controller, version = cluster(4, Topic("id", {p: ReplicaAssignment((4, 3)) for p in range(2)}))
    tree.create_topic("u", LOPSIDED)
    tree.stop(4)
    for now_ms in (0, 10_000):
        run_until_idle(tree, controller, version, now_ms)
    assert not held(tree)[4]
    untouched = tree.topic("u")
    tree.start(4)
    hand_over(tree)
    assert held(tree)[4]
    assert tree.topic("u") == untouched


def test_a_broker_gets_its_share_although_it_returns_before_the_holders() -> None:
    tree, controller, version = cluster(3)
    tree.stop(3)
    tree.create_topic("t", Topic("id", {}, TopicRequest(6, 2)))
    run_until_idle(tree, controller, version)
    for broker in (1, 2):
        tree.stop(broker)
    tree.start(3)
    controller, version = tree.elect(3)
    run_until_idle(tree, controller, version)
    for broker in (1, 2):
        tree.start(broker)
    hand_over(tree)
    assert held(tree) == {1: 4, 2: 4, 3: 4}


def test_a_handover_outlives_its_request_and_its_controller_and_is_on_the_agenda() -> None:
    settings = ControllerSettings(auto_leader_rebalance=False)
    tree, controller, version = cluster(3, HOME)
    tree.change_partition("t", 0, ReplicaAssignment((3, 1, 2)))
    tree.lagging.add(3)
    tree.put(znodes.PREFERRED_REPLICA_ELECTION, ElectionRequest(frozenset({("t", 0)})).encode())
    run_until_idle(tree, controller, version, settings=settings)
    assert znodes.PREFERRED_REPLICA_ELECTION not in tree.nodes
    assert tree.states("t")[0].leader == 1
    assert agenda(tree.view(version, settings)) == ["the next leaders of t/0 to take over"]
    tree.lagging.clear()
    controller, version = tree.elect(2)
    run_until_idle(tree, controller, version, settings=settings)
    assert tree.states("t")[0].leader == 3
    assert agenda(tree.view(version, settings)) == []


def test_a_leader_that_resigns_keeps_its_place_and_returns_after_the_delay() -> None:
    tree, controller, version = cluster(3, HOME)
    tree.put(znodes.PREFERRED_REPLICA_ELECTION, ElectionRequest(frozenset({("t", 0)}), resigning=1).encode())
    leaders = []
    for now_ms in (60_000, 69_999, 70_000):
        run_until_idle(tree, controller, version, now_ms)
        leaders.append([state.leader for state in tree.states("t").values()])
        assert tree.topic("t") == HOME
    assert leaders == [[2, 2], [2, 2], [1, 2]]


def test_the_placement_of_an_earlier_release_is_not_rebalanced() -> None:
    tree, _, _ = cluster(3, Topic("id", {p: ReplicaAssignment((1, 2) if p else (3, 2)) for p in range(6)}))
    del tree.nodes[znodes.BALANCED_BROKERS]
    hand_over(tree)
    assert held(tree) == {1: 5, 2: 6, 3: 1}


def test_no_share_is_announced_while_the_replicas_are_balanced() -> None:
    tree, controller, version = cluster(1, Topic("id", {0: ReplicaAssignment((1,))}))
    tree.start(2)
    assert facts(run_until_idle(tree, controller, version), "replica_moves_scheduled") == []


def test_a_broker_that_is_being_drained_loses_its_replicas_and_receives_none() -> None:
    tree, controller, version = cluster(3, Topic("id", {}, TopicRequest(8, 2)))
    for broker in (4, 5):
        tree.start(broker)
    tree.drain(1)
    tree.put(znodes.REASSIGN_PARTITIONS, ReassignRequest({}, rebalance=True).encode())
    run_until_idle(tree, controller, version)
    hand_over(tree)
    assert held(tree) == {2: 4, 3: 4, 4: 4, 5: 4}
    controller, version = tree.elect(2)
    tree.put(znodes.REASSIGN_PARTITIONS, ReassignRequest({("t", 0): (1, 2)}).encode())
    (rejection,) = facts(run_until_idle(tree, controller, version), "config_rejected")
    assert rejection["reason"] == "broker 1 is being drained: use another broker"


def test_moves_that_were_planned_before_a_drain_are_rejected() -> None:
    tree, controller, version = cluster(4, HOME)
    tree.put(znodes.REASSIGN_PARTITIONS, ReassignRequest({("t", 0): (4, 2, 3)}).encode())
    (multi,) = controller.step(tree.view(version), 0).multis
    tree.drain(4)
    with pytest.raises(coordination.MultiError):
        tree.write(multi)


@pytest.mark.parametrize(
    ("name", "is_removed", "replicas"), [("u", False, 3), (OFFSETS_TOPIC, False, 3), (OFFSETS_TOPIC, True, 2)]
)
def test_a_topic_is_placed_although_a_broker_died_after_the_request(name: str, is_removed: bool, replicas: int) -> None:
    tree, _, _ = cluster(3)
    tree.create_topic(name, Topic("id", {}, TopicRequest(4, 3)))
    tree.stop(1)
    if is_removed:
        del tree.nodes[znodes.data_directory_path(1)]
    hand_over(tree)
    assert [len(assignment.replicas) for assignment in tree.topic(name).partitions.values()] == [replicas] * 4
    assert [sorted(state.isr) for state in tree.states(name).values()] == [[2, 3]] * 4


def test_a_move_ends_although_another_replica_is_away() -> None:
    tree, controller, version = cluster(5, HOME)
    tree.stop(1)
    run_until_idle(tree, controller, version, 0)
    tree.stop(2)
    run_until_idle(tree, controller, version, 9_000)
    plans = run_until_idle(tree, controller, version, 10_000)
    assert facts(plans, "replica_moves_finished") == [{"partitions": ["t/1"]}, {"partitions": ["t/0"]}]
    assert all(1 not in a.replicas and not a.moving for a in tree.topic("t").partitions.values())


def test_a_new_controller_continues_the_reassignment_delay() -> None:
    tree, controller, version = cluster(4, HOME)
    tree.stop(1)
    plans = run_until_idle(tree, controller, version, 1_000)
    assert facts(plans, "replica_moves_scheduled") == [{"broker": 1, "in_ms": 10_000, "reason": "broker_lost"}]
    successor, version = tree.elect(2)
    run_until_idle(tree, successor, version, 8_000)
    successor.replacement.remember_lost(controller.replacement.lost_since_ms)
    assert facts(run_until_idle(tree, successor, version, 8_000), "replica_moves_scheduled") == [
        {"broker": 1, "in_ms": 3_000, "reason": "broker_lost"}
    ]
    assert successor.next_deadline() == 11_000


def test_deletion_removes_all_znodes_of_the_topic() -> None:
    tree, controller, version = cluster(3, HOME)
    tree.put(znodes.topic_config_path("t"), Config({}).encode())
    tree.put(znodes.delete_topic_path("t"), b"")
    tree.put(znodes.delete_topic_path("never-was"), b"")
    plans = run_until_idle(tree, controller, version)
    assert facts(plans, "topic_deleted") == [{"topic": "t"}]
    assert set(tree.nodes) == set(cluster(3)[0].nodes)


def test_many_topics_are_placed_evenly_and_deleted_with_few_multis() -> None:
    """Each plan looks at every partition, and every broker lists all topics after each deletion."""
    tree, controller, version = cluster(4)
    names = [f"t{number}" for number in range(60)]
    for name in names:
        tree.create_topic(name, Topic(name, {}, TopicRequest(1, 2)))
    assert sum(len(plan.multis) for plan in run_until_idle(tree, controller, version)) == 2
    assert set(Counter(broker for name in names for broker in tree.topic(name).partitions[0].replicas).values()) == {30}
    for name in names:
        tree.put(znodes.delete_topic_path(name), b"")
    assert sum(len(plan.multis) for plan in run_until_idle(tree, controller, version)) == 4
    assert set(tree.nodes) == set(cluster(4)[0].nodes)


@pytest.mark.parametrize(
    "again", [HOME, Topic("another", {}, TopicRequest(2, 3))], ids=["placed by its client", "placed by the controller"]
)
def test_a_recreated_topic_starts_above_the_old_leader_epochs(again: Topic) -> None:
    tree, controller, version = cluster(3, HOME)
    tree.stop(1)
    run_until_idle(tree, controller, version)
    last = max(state.leader_epoch for state in tree.states("t").values())
    tree.start(1)
    tree.put(znodes.delete_topic_path("t"), b"")
    run_until_idle(tree, controller, version)
    controller, version = tree.elect(2)
    tree.create_topic("t", again)
    run_until_idle(tree, controller, version)
    assert {state.leader_epoch for state in tree.states("t").values()} == {last + 1}
    assert {state.topic_id for state in tree.states("t").values()} == {again.topic_id}
    assert tree.topic("t").first_leader_epoch == last + 1
    tree.create_topic("never-used", again)
    run_until_idle(tree, controller, version)
    assert {state.leader_epoch for state in tree.states("never-used").values()} == {0}


def test_large_plans_are_split_and_every_multi_is_fenced() -> None:
    tree, controller, version = cluster(5, Topic("id", {}, TopicRequest(1500, 3)))
    tree.stop(2)
    of_leaders, of_isrs = run_until_idle(tree, controller, version)
    assert len(of_isrs.multis) > 1
    for multi in (*of_leaders.multis, *of_isrs.multis):
        assert len(multi.operations) <= MULTI_OPERATIONS_MAX
        assert sum(len(o.value) for o in multi.operations if isinstance(o, Create | Set)) <= MULTI_BYTES_MAX
        assert multi.operations[0] == Check(znodes.MASTER_EPOCH, version)


def test_an_internal_topic_grows_to_its_replication_factor() -> None:
    tree, controller, version = cluster(1, Topic("id", {0: ReplicaAssignment((1,))}))
    tree.create_topic(OFFSETS_TOPIC, Topic("offsets", {}, TopicRequest(4, 1)))
    for broker, replicas in ((2, 2), (3, 3), (4, 3)):
        tree.start(broker)
        run_until_idle(tree, controller, version)
        assert {len(assignment.replicas) for assignment in tree.topic(OFFSETS_TOPIC).partitions.values()} == {replicas}
        assert {len(state.isr) for state in tree.states(OFFSETS_TOPIC).values()} == {replicas}
    assert len(tree.topic("t").partitions[0].replicas) == 1, "a user's topic keeps what was asked for"


def test_a_request_may_keep_the_replica_of_a_dead_broker() -> None:
    tree, controller, version = cluster(4, HOME)
    tree.stop(3)
    tree.put(znodes.REASSIGN_PARTITIONS, ReassignRequest({("t", 0): (1, 4, 3)}).encode())
    run_until_idle(tree, controller, version)
    assert tree.topic("t").partitions[0] == ReplicaAssignment((1, 4, 3))


def test_many_new_topics_are_placed_over_several_plans(monkeypatch: pytest.MonkeyPatch) -> None:
    """One plan for all of them would stall the controller until its session expires."""
    monkeypatch.setattr("brokerdemo.broker.core.controller.controller.PLACEMENTS_MAX", 10)
    tree, controller, version = cluster(3, HOME)
    names = [f"new-{number}" for number in range(25)]
    for name in names:
        tree.create_topic(name, Topic(name, {}, TopicRequest(1, 1)))
    first, *_ = facts(run_until_idle(tree, controller, version), "assignment_planned")
    assert len(first["partitions"]) == 10
    leaders = [tree.states(name)[0].leader for name in names]
    assert sorted(leaders.count(broker) for broker in (1, 2, 3)) == [8, 8, 9]


def test_small_topics_and_leaders_do_not_wait_behind_a_large_topic(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("brokerdemo.broker.core.controller.controller.STEPS_MAX", 4)
    tree, controller, version = cluster(3, HOME)
    large = {p: ReplicaAssignment((1, 2, 3) if p < 8 else (2, 3, 1)) for p in range(10)}
    tree.create_topic("large", Topic("large", large))
    run_until_idle(tree, controller, version)
    tree.stop(2)
    first, *later = facts(run_until_idle(tree, controller, version), "assignment_planned")
    assert first["partitions"] == ["large/8", "large/9", "t/0", "t/1"]
    assert len(later) == 2
    assert all(2 not in state.isr for state in tree.states("large").values())


def test_partitions_without_a_leader_get_the_first_multi_and_equal_ones_one_decision() -> None:
    tree, controller, version = cluster(3, HOME)
    large = {p: ReplicaAssignment((2, 3, 1) if p % 3 == 2 else (1, 2, 3)) for p in range(150)}
    tree.create_topic("large", Topic("large", large))
    run_until_idle(tree, controller, version)
    tree.stop(2)
    with mock.patch.object(elections, "next_state", wraps=elections.next_state) as next_state:
        first, second = facts(run_until_idle(tree, controller, version), "assignment_written")
    assert {name for name in first["partitions"] if "large" in name} == {f"large/{p}" for p in range(2, 150, 3)}
    assert len(second["partitions"]) == 100
    assert next_state.call_count < 20
    assert {(state.leader, frozenset(state.isr)) for state in tree.states("large").values()} == {
        (1, frozenset({1, 3})),
        (3, frozenset({1, 3})),
    }


def settle(tree: ModelTree, controller: Controller, version: int, settings: ControllerSettings) -> None:
    """Let the delay of a rebalance pass, and let every move finish."""
    for now_ms in (0, JOIN_DELAY_MS):
        run_until_idle(tree, controller, version, now_ms, settings)


@pytest.mark.parametrize(("min_insync_replicas", "added", "live"), [(2, [5], 2), (1, [5], 2), (3, [5, 6], 3)])
@pytest.mark.parametrize("partitions", [1, 8])
def test_a_new_broker_makes_partitions_writable_before_it_balances(
    partitions, min_insync_replicas, added, live
) -> None:
    tree, controller, version = cluster(4, Topic("id", request=TopicRequest(partitions, 3)))
    settings = ControllerSettings(reassign_delay_ms=300_000, min_insync_replicas=min_insync_replicas)
    for broker in (1, 2):
        tree.stop(broker)
    run_until_idle(tree, controller, version, settings=settings)
    for broker in added:
        tree.start(broker)
    settle(tree, controller, version, settings)
    assert min(len(state.isr) for state in tree.states("t").values()) == live
    assert {len(assignment.replicas) for assignment in tree.topic("t").partitions.values()} == {3}


@pytest.mark.parametrize(("is_reassigned", "factor"), [(False, 3), (True, 1)])
def test_a_topic_that_was_created_during_an_outage_grows_as_brokers_return(is_reassigned: bool, factor: int) -> None:
    tree, controller, version = cluster(3)
    for broker in (2, 3):
        tree.stop(broker)
    tree.create_topic("t", Topic("id", request=TopicRequest(2, 1), grows_to=3))
    settle(tree, controller, version, ControllerSettings())
    assert [assignment.replicas for assignment in tree.topic("t").partitions.values()] == [(1,), (1,)]
    if is_reassigned:
        tree.put(znodes.REASSIGN_PARTITIONS, ReassignRequest({("t", 0): (1,)}).encode())
    for broker in (2, 3):
        settle(tree, controller, version, ControllerSettings())
        tree.start(broker)
    settle(tree, controller, version, ControllerSettings())
    assert [len(state.isr) for state in tree.states("t").values()] == [factor, factor]
    assert tree.topic("t").grows_to == 0


def test_a_plan_announces_as_moving_only_the_partitions_that_will_finish_a_move() -> None:
    lists = [(1, 2, 3), (1, 2, 3), (1, 2, 4)]
    tree, controller, version = cluster(4, Topic("id", dict(enumerate(map(ReplicaAssignment, lists)))))
    tree.stop(4)
    plans = run_until_idle(tree, controller, version, 0, ControllerSettings(reassign_delay_ms=0))
    assert {assignment.target[0] for assignment in tree.topic("t").partitions.values()} == {1, 2, 3}
    assert [planned["moving"] for planned in facts(plans, "assignment_planned") if "moving" in planned] == [["t/2"]]
