"""Each topic is as even as the totals after a join, a loss, a drain and a rebalance, with the fewest copies."""

import itertools
from collections import Counter
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from brokerdemo.broker import znodes
from brokerdemo.broker.core.controller import replica_moves
from brokerdemo.broker.core.controller.model import ControllerSettings, Delete, Multi
from brokerdemo.broker.core.controller.moves.joins import JOIN_DELAY_MS
from brokerdemo.broker.core.controller.placement import assign_new_topic, rebalance, replace_brokers
from brokerdemo.broker.znodes import UNTHROTTLED, ReassignRequest, ReplicaAssignment, Topic
from tests.brokerdemo.histories import examples
from tests.work import calls_in

from .fewest_copies import fewest_copies
from .model_tree import ModelTree, facts, run_until_idle

AT_ONCE = ControllerSettings(reassign_delay_ms=0)
TOPICS = st.lists(st.tuples(st.sampled_from([1, 2, 3, 5, 8, 14]), st.integers(1, 3)), min_size=1, max_size=5)


def no_racks(brokers):
    return dict.fromkeys(brokers, "")


def created(topics, racks):
    placed = {}
    for index, (partitions, factor) in enumerate(topics):
        new = assign_new_topic(partitions, factor, racks, placed)
        placed |= {(f"t{index:03}", number): replicas for number, replicas in new.items()}
    return placed


def spreads(placed, brokers, positions=slice(None)):
    """Return the largest difference between two brokers within a topic, and that between their totals."""
    held = Counter((topic, broker) for (topic, _), replicas in placed.items() for broker in replicas[positions])
    rows = [[held[topic, broker] for broker in brokers] for topic in {topic for topic, _ in placed}]
    totals = [*map(sum, zip(*rows, strict=True))]
    return max(max(row) - min(row) for row in rows), max(totals) - min(totals)


def copies(before, after):
    return sum(len(set(after[key]) - set(before[key])) for key in before)


def check(before, after, brokers):
    assert all(len(set(after[key]) & set(brokers)) == len(after[key]) == len(before[key]) for key in before)
    assert max(spreads(after, brokers)) <= 1
    of_topics, of_totals = spreads(after, brokers, slice(1))
    factors = {len(replicas) for replicas in before.values()}
    # With mixed factors, the brokers that hold the replicas may leave the leaders too little choice.
    assert (of_topics, of_totals) in itertools.product((0, 1), (0, 1) if len(factors) == 1 else (0, 1, 2))
    # A partition's only replica may also move for the sake of the leaders.
    sole = sum(len(replicas) == 1 for replicas in before.values()) if len(factors) > 1 else 0
    assert 0 <= copies(before, after) - fewest_copies(before, brokers) <= 2 * sole


class Cluster:
    """A model cluster with these partitions, whose controller acts at once."""

    def __init__(self, brokers, placed):
        self.tree = ModelTree()
        for broker in range(1, brokers + 1):
            self.tree.start(broker)
        self._controller, self._version = self.tree.elect(1)
        run_until_idle(self.tree, self._controller, self._version)
        self._names, self._now_ms = sorted({topic for topic, _ in placed}), 0
        for name in self._names:
            partitions = {n: ReplicaAssignment(replicas) for (topic, n), replicas in placed.items() if topic == name}
            self.tree.create_topic(name, Topic(name, partitions))
        self.settle()

    def settle(self):
        plans = []
        for _ in range(3):
            self._now_ms += JOIN_DELAY_MS
            plans += run_until_idle(self.tree, self._controller, self._version, self._now_ms, AT_ONCE)
            self.tree.catch_up()
        return facts(plans, "assignment_planned")

    def restart(self):
        for broker in list(self.tree.workers):
            self.tree.start(broker)
        self.elect()

    def elect(self):
        self._controller, self._version = self.tree.elect(1)

    def move_by_hand(self, name, targets):
        """Begin moves as a broker does for a Kafka client."""
        topic = self.tree.topic(name)
        begun = {n: replica_moves.begin(topic.partitions[n], to, is_by_hand=True) for n, to in targets.items()}
        unthrottled = {number: replace(move, throttle=UNTHROTTLED) for number, move in begun.items()}
        self.tree.put(znodes.topic_path(name), Topic(name, topic.partitions | unthrottled).encode())

    def request_move(self, name, targets):
        request = ReassignRequest({(name, number): to for number, to in targets.items()})
        self.tree.put(znodes.REASSIGN_PARTITIONS, request.encode())

    @property
    def placed(self):
        return {(t, n): each.target for t in self._names for n, each in self.tree.topic(t).partitions.items()}


@examples(40)
@given(
    st.integers(3, 12),
    TOPICS,
    st.lists(st.sampled_from(["join", "loss", "drain"]), min_size=1, max_size=3),
    st.randoms(),
)
def test_each_topic_stays_even_with_the_fewest_copies(count, topics, changes, random):
    brokers = list(range(1, count + 1))
    running = Cluster(count, created(topics, no_racks(brokers)))
    for new, change in enumerate(changes, count + 1):
        before = running.placed
        if change == "join" or len(brokers) == 3:
            brokers.append(new)
            running.tree.start(new)
        else:
            gone = brokers.pop(random.randrange(len(brokers)))
            if change == "loss":
                running.tree.stop(gone)
            else:
                running.tree.put(znodes.draining_path(gone), b"")
        running.settle()
        if running.placed != before:
            check(before, running.placed, brokers)
        assert max(spreads(running.placed, brokers)) <= 1


@examples(40)
@given(st.integers(3, 12), TOPICS, st.randoms())
def test_a_rebalance_evens_out_any_placement_with_the_fewest_copies(count, topics, random):
    brokers, crowded = range(1, count + 1), range(1, random.randint(3, count) + 1)
    before = {key: tuple(random.sample(crowded, len(r))) for key, r in created(topics, no_racks(brokers)).items()}
    plan = rebalance(before, no_racks(brokers))
    after = before | plan.assignments
    check(before, after, brokers)
    assert plan.moves == copies(before, after)
    if max(spreads(after, brokers, slice(1))) <= 1:
        assert not rebalance(after, no_racks(brokers)).assignments


@examples(40)
@given(st.lists(st.sampled_from("abc"), min_size=3, max_size=12), TOPICS, st.randoms())
def test_a_rebalance_spreads_over_racks_and_evenly_within_each(names, topics, random):
    racks = dict(enumerate(names, 1))
    before = {key: tuple(random.sample([*racks], len(r))) for key, r in created(topics, racks).items()}
    after = before | rebalance(before, racks).assignments
    assert all(len({racks[b] for b in r}) == min(len(r), len(set(names))) for r in after.values())
    for rack in set(names):
        assert max(spreads(after, [broker for broker in racks if racks[broker] == rack])) <= 1


def test_a_new_broker_gets_a_share_of_each_topic():
    running = Cluster(3, created([(8, 3)] * 3, no_racks([1, 2, 3])))
    running.tree.start(4)
    assert sum(planned["moves"] for planned in running.settle()) == 18
    assert spreads(running.placed, range(1, 5)) == spreads(running.placed, range(1, 5), slice(1)) == (0, 0)


def test_a_new_broker_does_not_lead_more_because_it_gets_the_unreplicated_partitions():
    before = created([(1, 1)] * 60 + [(1, 3)] * 20, no_racks([1, 2, 3]))
    after = before | rebalance(before, no_racks(range(1, 5))).assignments
    assert spreads(after, range(1, 5)) == spreads(after, range(1, 5), slice(1)) == (1, 0)


def test_a_loss_moves_another_replica_if_evenness_needs_that():
    before = created([(4, 3)], no_racks(range(1, 6)))
    plan = replace_brokers(before, no_racks(range(2, 6)), {1})
    assert plan.moves == 1 + sum(1 in replicas for replicas in before.values())
    assert spreads(before | plan.assignments, range(2, 6)) == (0, 0)


SKEWED = {(t, n): (first + n % 2, first + 1 - n % 2) for t, first in (("a", 1), ("b", 3)) for n in range(4)}
"""A placement in which all brokers have as many replicas, but each topic is on only two of them."""


def test_a_restart_leaves_uneven_topics_alone_until_a_rebalance_is_requested():
    running = Cluster(4, SKEWED)
    running.restart()
    running.settle()
    assert running.placed == SKEWED
    running.tree.put(znodes.REASSIGN_PARTITIONS, ReassignRequest(rebalance=True).encode())
    running.settle()
    check(SKEWED, running.placed, range(1, 5))


def test_a_rebalance_keeps_the_replicas_that_the_same_request_has_chosen():
    running, chosen = Cluster(4, SKEWED), {("a", number): (2, 1) for number in range(4)}
    running.tree.put(znodes.REASSIGN_PARTITIONS, ReassignRequest(chosen, rebalance=True).encode())
    running.settle()
    assert chosen.items() <= running.placed.items()
    assert any(1 in running.placed["b", number] for number in range(4))


@pytest.mark.parametrize(
    ("brokers", "stays"),
    [(5, (4, 2)), (5, (1, 2)), (4, (4, 2))],
    ids=["it is being emptied", "it keeps another partition", "it is emptier than the others"],
)
def test_the_dead_target_of_an_operators_move_is_not_replaced_by_its_source(brokers, stays):
    ballast = {("u", number): (3,) for number in range(3)}
    running = Cluster(brokers, {("t", 0): (1, 2), ("t", 1): stays} | ballast)
    running.tree.stop(4)
    running.move_by_hand("t", {0: (4, 2)})
    running.settle()
    assert 1 not in running.placed["t", 0]
    assert (1 in running.placed["t", 1]) == (1 in stays)
    assert not any(4 in replicas for replicas in running.placed.values())


@pytest.mark.parametrize("move", [Cluster.move_by_hand, Cluster.request_move])
def test_an_operators_move_never_returns_to_its_source_however_many_targets_and_controllers_die(move):
    running = Cluster(5, {("t", 0): (1, 2), ("u", 0): (1, 2)} | {("v", n): (3,) for n in range(3)})
    running.tree.lagging = {3, 4, 5}
    move(running, "t", {0: (4, 2)})
    running.settle()
    for _ in range(2):
        (target,) = set(running.placed["t", 0]) - {2}
        running.tree.stop(target)
        running.elect()
        running.settle()
        assert {1, target}.isdisjoint(running.placed["t", 0])


def test_a_broker_that_was_only_replaced_during_an_operators_move_may_replace_its_target():
    running = Cluster(5, {("t", 0): (1, 2, 3)})
    running.tree.lagging = {4, 5}
    running.request_move("t", {0: (4, 2, 3)})
    running.settle()
    running.tree.stop(3)
    running.settle()
    running.tree.start(3)
    running.tree.stop(4)
    running.settle()
    assert set(running.placed["t", 0]) == {2, 3, 5}


def test_a_move_that_an_earlier_release_has_stored_continues_unchanged():
    running = Cluster(4, {("t", 0): (1, 2)})
    move = b'{"replicas":[4,2,1],"adding":[4],"removing":[1],"before":[1,2],"throttle":-1}'
    running.tree.put(znodes.topic_path("t"), b'{"topic_id":"t","partitions":{"0":%b}}' % move)
    running.elect()
    assert not any(planned["moves"] for planned in running.settle())
    assert running.tree.topic("t").partitions[0] == ReplicaAssignment((4, 2))


def test_an_operators_move_waits_for_its_target_if_only_its_source_could_replace_that():
    running = Cluster(4, {("t", 0): (1, 2, 3), ("t", 1): (1, 2, 3)})
    running.tree.stop(4)
    running.move_by_hand("t", {0: (4, 2, 3)})
    assert running.settle() == []
    assert running.tree.states("t")[0].isr == (1, 2, 3)
    running.tree.start(4)
    running.settle()
    assert running.tree.topic("t").partitions[0] == ReplicaAssignment((4, 2, 3))


@pytest.mark.parametrize(("brokers", "replicas"), [(5, (5, 2, 3)), (4, (1, 2, 3))])
def test_the_drain_of_the_target_undoes_an_operators_move_only_if_it_must(brokers, replicas):
    running = Cluster(brokers, {("t", 0): (1, 2, 3)})
    running.tree.stop(4)
    running.move_by_hand("t", {0: (4, 2, 3)})
    running.tree.put(znodes.draining_path(4), b"")
    running.settle()
    assert running.placed["t", 0] == replicas


def test_a_stalled_move_does_not_keep_another_partition_from_its_only_replacement():
    running = Cluster(3, {("a", 0): (1, 3), ("b", 0): (1, 2)})
    running.tree.stop(2)
    running.move_by_hand("a", {0: (1, 2)})
    running.settle()
    assert set(running.placed["b", 0]) == {1, 3}
    assert running.placed["a", 0] == (1, 2)


def test_an_operators_move_ends_when_its_only_possible_target_is_removed():
    running = Cluster(4, {("t", 0): (1, 2, 3)})
    running.tree.stop(4)
    running.move_by_hand("t", {0: (1, 2, 4)})
    running.settle()
    running.tree.write(Multi((Delete(znodes.data_directory_path(4)),)))
    running.settle()
    assert running.tree.topic("t").partitions[0] == ReplicaAssignment((1, 2, 3))


def test_a_loss_that_leaves_unequal_racks_copies_only_the_lost_replicas():
    racks = {broker: str(broker % 3) for broker in range(1, 13)}
    before = created([(3, 2), (12, 3), (1, 1)] * 12, racks)
    del racks[1]
    assert replace_brokers(before, racks, {1}).moves == sum(1 in replicas for replicas in before.values())


@examples(40)
@given(st.integers(4, 9), st.integers(1, 3), TOPICS, st.randoms())
def test_a_loss_moves_no_survivor_of_a_damaged_partition(count, rack_count, topics, random):
    racks = {broker: str(broker % rack_count) for broker in range(count)}
    before, gone = created(topics, racks), random.randrange(count)
    del racks[gone]
    after = before | replace_brokers(before, racks, {gone}).assignments
    assert all(set(replicas) - set(after[key]) == {gone} for key, replicas in before.items() if gone in replicas)


def test_the_work_for_a_plan_grows_about_as_fast_as_the_number_of_topics():
    def calls_with(topics):
        before = created([(5, 3)] * topics, no_racks(range(1, 8)))
        return calls_in(rebalance, before, no_racks(range(1, 9))) + calls_in(
            replace_brokers, before, no_racks(range(1, 7)), {7}
        )

    assert calls_with(120) < 6 * calls_with(30)
