"""The work of a dead broker spreads over all survivors: its leaderships, and the copies that replace its replicas."""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping

import pytest
from hypothesis import given
from hypothesis import strategies as st

from brokerdemo.broker.core.controller.placement import Loads, assign_new_topic, rebalance, replace_brokers
from tests.brokerdemo.histories import examples
from tests.work import calls_in

from .fewest_copies import fewest_copies

Partitions = Collection[tuple[int, ...]]
Racks = Mapping[int, str]


def racks_of(brokers: int, racks: int = 1) -> dict[int, str]:
    return {broker: f"r{broker % racks}" for broker in range(1, brokers + 1)}


def spread(items: Iterable[int], brokers: Iterable[int]) -> int:
    counted = Counter(items)
    counts = [counted[broker] for broker in brokers]
    return max(counts) - min(counts)


def leaders_without(dead: int, partitions: Partitions) -> list[int]:
    return [next(broker for broker in replicas if broker != dead) for replicas in partitions]


def successor_spread(partitions: Partitions, racks: Racks) -> int:
    """Return the largest difference between the numbers of partitions that two brokers take over from a third.

    Brokers in the dead one's rack do not count, because they share few partitions with it or none.
    """
    has_racks = len(set(racks.values())) > 1
    return max(
        spread(
            (replicas[1] for replicas in partitions if replicas[0] == dead),
            (broker for broker in racks if broker != dead and not (has_racks and racks[broker] == racks[dead])),
        )
        for dead in racks
    )


def bound_after_a_plan(partitions: int, brokers: int) -> float:
    """A plan reorders only what it changes anyway, so it may leave the share of one leader and successor uneven."""
    return 4 + partitions / (brokers * (brokers - 1))


def topic(partitions: int, factor: int, racks: Racks) -> dict[tuple[str, int], tuple[int, ...]]:
    return {("t", number): replicas for number, replicas in assign_new_topic(partitions, factor, racks).items()}


def small_topics(sizes: list[int], factor: int, racks: Racks) -> Partitions:
    loads, placed = Loads(), []
    for size in sizes:
        partitions = assign_new_topic(size, factor, racks, loads).values()
        loads.add(partitions)
        placed.extend(partitions)
    return placed


BROKERS = st.integers(3, 12)
FACTORS = st.integers(2, 5)
PARTITIONS = st.integers(1, 300)


@pytest.mark.parametrize("factor", [2, 3, 4])
@pytest.mark.parametrize("dead", range(1, 6))
def test_four_survivors_lead_15_of_60_partitions_each(factor: int, dead: int) -> None:
    placed = topic(60, factor, racks_of(5)).values()
    assert Counter(leaders_without(dead, placed)) == dict.fromkeys({1, 2, 3, 4, 5} - {dead}, 15)


@examples(100)
@given(BROKERS, FACTORS, PARTITIONS)
def test_a_topic_has_even_successors_and_sources_of_copies(brokers: int, factor: int, partitions: int) -> None:
    racks = racks_of(brokers)
    placed = topic(partitions, min(factor, brokers), racks).values()
    assert successor_spread(placed, racks) <= 1
    for dead in racks:
        survivors = racks.keys() - {dead}
        assert spread(leaders_without(dead, placed), survivors) <= 2  # one for the leaders, one for the successors
        assert spread(leaders_without(dead, [replicas for replicas in placed if dead in replicas]), survivors) <= 3


@examples(50)
@given(st.sampled_from([(n, k) for n in range(4, 13) for k in (2, 3, 4) if n % k == 0]), FACTORS, PARTITIONS)
def test_successors_are_even_over_the_other_equal_racks(cluster: tuple[int, int], factor: int, partitions: int) -> None:
    racks = racks_of(*cluster)
    placed = topic(partitions, min(factor, *cluster), racks).values()
    assert successor_spread(placed, racks) <= 2


@examples(50)
@given(st.lists(st.integers(1, 4), min_size=2, max_size=3).filter(lambda sizes: sum(sizes) > 2), FACTORS, PARTITIONS)
def test_successors_are_even_within_each_unequal_rack(sizes: list[int], factor: int, partitions: int) -> None:
    """Rack spread and balance decide how much each rack takes over. Its brokers share that evenly."""
    racks = dict(enumerate((f"r{rack}" for rack, size in enumerate(sizes) for _ in range(size)), 1))
    placed = topic(partitions, min(factor, len(racks)), racks).values()
    for dead in racks:
        successors = [replicas[1] for replicas in placed if replicas[0] == dead]
        for rack in set(racks.values()) - {racks[dead]}:
            assert spread(successors, (broker for broker in racks if racks[broker] == rack)) <= 2


@examples(30)
@given(BROKERS, FACTORS, st.booleans(), st.lists(st.integers(1, 6), min_size=1, max_size=3))
def test_successors_are_even_over_many_small_topics(brokers: int, factor: int, racked: bool, sizes: list[int]) -> None:
    racks = racks_of(brokers, 3 if racked and brokers % 3 == 0 else 1)
    placed = small_topics(sizes * (300 // sum(sizes)), min(factor, brokers, 3 if racked else 5), racks)
    assert successor_spread(placed, racks) <= 4
    assert spread((broker for replicas in placed for broker in replicas), racks) <= (2 if racked else 1)
    assert spread((replicas[0] for replicas in placed), racks) <= 2


@examples(50)
@given(st.integers(4, 12), FACTORS, PARTITIONS, st.data())
def test_replacing_a_broker_keeps_successors_even(
    brokers: int, factor: int, partitions: int, data: st.DataObject
) -> None:
    racks = racks_of(brokers)
    before = topic(partitions, min(factor, brokers - 1), racks)
    dead = data.draw(st.integers(1, brokers))
    del racks[dead]
    plan = replace_brokers(before, racks, {dead})
    lost = sum(dead in replicas for replicas in before.values())
    assert plan.moves == lost or plan.moves == fewest_copies(before, racks)
    assert spread((b for key, after in plan.assignments.items() for b in after if b not in before[key]), racks) <= 2
    assert successor_spread((before | plan.assignments).values(), racks) <= bound_after_a_plan(partitions, brokers)


@examples(50)
@given(st.integers(3, 11), FACTORS, PARTITIONS)
def test_a_share_for_a_new_broker_keeps_successors_even(brokers: int, factor: int, partitions: int) -> None:
    before = topic(partitions, min(factor, brokers), racks_of(brokers))
    racks = racks_of(brokers + 1)
    plan = rebalance(before, racks)
    after = before | plan.assignments
    assert plan.moves == sum(brokers + 1 in replicas for replicas in after.values())
    assert successor_spread(after.values(), racks) <= bound_after_a_plan(partitions, brokers)
    assert not rebalance(after, racks).assignments


@examples(50)
@given(st.lists(st.permutations(range(1, 6)), min_size=1, max_size=30))
def test_a_partition_that_gets_no_copy_and_no_other_leader_keeps_its_order(orders: list[list[int]]) -> None:
    before = {("t", number): tuple(order[:3]) for number, order in enumerate(orders)}
    for plan in (replace_brokers(before, racks_of(4), {5}), rebalance(before, racks_of(6))):
        for key, after in plan.assignments.items():
            assert set(after) != set(before[key]) or after[0] != before[key][0]


def test_replacing_a_broker_leaves_a_topic_alone_that_was_placed_by_hand_on_others() -> None:
    by_hand = {("own", p): tuple((p + turn) % 4 + 1 for turn in range(3)) for p in range(12)}
    plan = replace_brokers(by_hand | {("other", 0): (1, 2, 5)}, racks_of(4), {5})
    assert plan.assignments.keys() == {("other", 0)}


def test_a_large_cluster_is_balanced_after_each_kind_of_plan() -> None:
    before = topic(120, 3, racks_of(40))
    replaced = before | replace_brokers(before, racks_of(39), {40}).assignments
    joined = before | rebalance(before, racks_of(41)).assignments
    for placed, brokers in ((before, 40), (replaced, 39), (joined, 41)):
        assert spread((broker for replicas in placed.values() for broker in replicas), racks_of(brokers)) <= 1
        assert spread((replicas[0] for replicas in placed.values()), racks_of(brokers)) <= 1


def test_the_work_for_a_plan_grows_no_faster_than_the_number_of_brokers() -> None:
    def calls_with(brokers: int) -> list[int]:
        before = topic(150, 3, racks_of(brokers))
        return [
            calls_in(topic, 150, 3, racks_of(brokers)),
            calls_in(replace_brokers, before, racks_of(brokers - 1), {brokers}),
            calls_in(rebalance, before, racks_of(brokers + 1)),
        ]

    assert max(large / small for small, large in zip(calls_with(20), calls_with(60), strict=True)) < 3


def test_a_balanced_cluster_with_uneven_successors_is_left_alone() -> None:
    before = {("t", p): tuple((p + turn) % 5 + 1 for turn in range(3)) for p in range(60)}
    assert not rebalance(before, racks_of(5)).assignments
    assert not replace_brokers(before, racks_of(5), set()).assignments


@given(BROKERS, st.integers(1, 40))
def test_the_first_partition_of_a_cluster_is_on_the_first_brokers(brokers: int, partitions: int) -> None:
    assert assign_new_topic(partitions, 3, racks_of(brokers))[0] == (1, 2, 3)


def test_internal_topics_do_not_decide_where_the_replicas_of_user_topics_go() -> None:
    user, survivors = topic(6, 3, racks_of(5)), racks_of(4)
    internal = {("__consumer_offsets", number): (2, 3, 5) for number in range(10)}
    planned = replace_brokers(user | internal, survivors, {5}).assignments
    assert replace_brokers(user, survivors, {5}).assignments.items() <= planned.items()
