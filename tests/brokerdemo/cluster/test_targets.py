"""Tests for parsing and resolving target expressions."""

import random
from dataclasses import replace

import pytest

from brokerdemo.cluster.targets import Candidates, UnknownTargetError, VacantRoleError, find, parse
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.topic_partition import TopicPartition

VIEW = Candidates(
    brokers=(1, 2, 3, 4),
    live=frozenset({1, 2, 4}),
    controller=2,
    leaders={
        TopicPartition("demo", 0): 1,
        TopicPartition("demo", 1): 2,
        TopicPartition("demo", 2): 1,
        TopicPartition("demo", 3): -1,
        TopicPartition("far", 0): 9,
    },
    coordinators={"shop": 4, "a:b/0": 2},
    followers={
        TopicPartition("demo", 0): (2, 3),
        TopicPartition("demo", 1): (9, 4),
        TopicPartition("demo", 2): (),
        TopicPartition("far", 0): (1,),
    },
)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("3", [3]),
        (3, [3]),
        ("1,3", [1, 3]),
        ("1-3", [1, 2, 3]),
        ("3,1-3", [3, 1, 2]),
        (" 2 , 1", [2, 1]),
        ("controller", [2]),
        ("master", [2]),
        ("worker", [1]),
        ("worker,worker", [1, 4]),
        ("worker,!1", [4]),
        ("leader", [1]),
        ("leader:demo/1", [2]),
        ("follower:demo/0", [2]),
        ("follower:demo/1", [4]),
        ("follower:far/0", [1]),
        ("coordinator:shop", [4]),
        ("coordinator:a:b/0,3", [2, 3]),
        ("all", [1, 2, 3, 4]),
        ("coordination", ["coordination"]),
        ("coordination-leader", ["coordination"]),
        ("controller,coordination,2", [2, "coordination"]),
        (["controller", 3], [2, 3]),
        ("all,!controller", [1, 3, 4]),
        ("!2,1-3", [1, 3]),
        ("leader:demo/0,!controller", [1]),
        ("leader,!1", [2]),
        ("follower:demo/0,!controller", [3]),
    ],
)
def test_resolves(text: str | int | list[str | int], expected: list[object]) -> None:
    assert find(text, VIEW, random.Random(1)) == expected


def test_the_word_broker_is_not_taken_for_worker() -> None:
    with pytest.raises(UnknownTargetError, match="write only the broker's id"):
        find(["broker", "3"], VIEW, random.Random(1))


def test_worker_is_never_the_controller_nor_a_dead_broker() -> None:
    assert find("worker", replace(VIEW, controller=1), random.Random(1)) == [2]
    with pytest.raises(UnknownTargetError, match="no live broker is left that is not the controller"):
        find("worker", replace(VIEW, live=frozenset({2})), random.Random(1))


@pytest.mark.parametrize("election", [{"controller": None}, {"dead": frozenset({2})}])
def test_worker_waits_for_the_next_controller(election) -> None:
    with pytest.raises(VacantRoleError):
        find("worker", replace(VIEW, **election), random.Random(1))


UNREADABLE = "| x | 3-1 | 1,,2 | leader: | leader:demo | leader:demo/x | -1 | zk:x | 1-99999999 | !controller | 1,!"


@pytest.mark.parametrize("text", UNREADABLE.split("|"))
def test_invalid_expressions(text: str) -> None:
    with pytest.raises(ClusterError) as caught:
        parse(text)
    assert caught.value.code == Code.NOT_FOUND


UNKNOWN = """7 1-9 leader:demo/9 leader:nope/0 leader:demo/3 leader:far/0 follower:demo/2 leader:demo/1,!controller
random,random,random,random"""


@pytest.mark.parametrize("text", UNKNOWN.split())
def test_targets_that_do_not_exist_in_this_cluster(text: str) -> None:
    with pytest.raises(ClusterError) as caught:
        find(text, VIEW, random.Random(1))
    assert caught.value.code == Code.NOT_FOUND
    assert "valid targets: 1, 2, 3, 4, controller" in caught.value.why


def test_random_is_seeded_live_and_without_repeats() -> None:
    chosen = find("random,random,random", VIEW, random.Random(5))
    assert set(chosen) == {1, 2, 4}
    assert set(find("random,random,!controller", VIEW, random.Random(5))) == {1, 4}
    assert chosen == find("random,random,random", VIEW, random.Random(5))


def test_vacant_roles() -> None:
    empty = Candidates(brokers=(1,), live=frozenset(), coordination=())
    for text in ("controller", "leader", "random", "coordination"):
        with pytest.raises(ClusterError) as caught:
            find(text, empty, random.Random(1))
        assert caught.value.code == Code.NOT_FOUND
    assert empty.valid() == ["1", "all"]


def test_a_controller_on_another_host_is_not_a_valid_target() -> None:
    view = Candidates(brokers=(1,), live=frozenset({1}), controller=9)
    with pytest.raises(ClusterError, match="another host"):
        find("controller", view, random.Random(1))


def test_a_role_never_selects_a_dead_broker() -> None:
    view = replace(VIEW, dead=frozenset({2, 4}))
    for text in ("controller", "leader:demo/1", "coordinator:shop"):
        with pytest.raises(VacantRoleError):
            find(text, view, random.Random(1))
    assert find("leader,2", view, random.Random(1)) == [1, 2]


def test_members_of_a_coordination_ensemble_are_targets() -> None:
    members = ("coordination:1", "coordination:2", "coordination:3")
    view = Candidates(brokers=(1,), live=frozenset((1,)), coordination=members, coordination_leader="coordination:2")
    chance = random.Random(1)
    assert find("coordination", view, chance) == list(members)
    assert find("coordination:3,coordination:1", view, chance) == ["coordination:3", "coordination:1"]
    assert find("coordination-leader", view, chance) == ["coordination:2"]
    assert find("coordination-follower", view, chance) == ["coordination:1"]
    with pytest.raises(UnknownTargetError, match="coordination:4 does not exist"):
        find("coordination:4", view, chance)


def test_dead_selects_the_brokers_without_a_process() -> None:
    rng = random.Random(0)
    assert find("dead", replace(VIEW, stopped=frozenset({3})), rng) == [3]
    assert find("1,dead", VIEW, rng) == find("1,!dead", VIEW, rng) == [1]
    with pytest.raises(UnknownTargetError, match="no broker is dead"):
        find("dead", VIEW, rng)
