"""Server-side assignors: each partition has one owner, ranges are consecutive, and uniform assignments are even."""

from collections.abc import Mapping

import pytest
from hypothesis import given
from hypothesis import strategies as st

from brokerdemo.broker.core.coordinator.group.assignors import ASSIGNORS, Subscriber, assign_range, assign_uniform
from brokerdemo.broker.core.coordinator.group.members import NO_PARTITIONS
from tests.brokerdemo.histories import examples

T, U = b"t" * 16, b"u" * 16


def members(topics: Mapping[str, bytes | tuple[bytes, ...]]) -> list[Subscriber]:
    return [
        Subscriber(name, None, frozenset([wanted] if isinstance(wanted, bytes) else wanted))
        for name, wanted in topics.items()
    ]


def test_range_assigns_consecutive_partitions_with_the_same_numbers_in_each_topic() -> None:
    found = assign_range(members({"a": (T, U), "b": (T, U)}), {T: 3, U: 3})
    assert found == {"a": {(T, 0), (T, 1), (U, 0), (U, 1)}, "b": {(T, 2), (U, 2)}}


def test_range_knows_a_static_member_by_its_instance() -> None:
    two = [Subscriber("z", "1", frozenset([T])), Subscriber("a", "2", frozenset([T])), *members({"b": T})]
    assert assign_range(two, {T: 3}) == {"z": {(T, 0)}, "a": {(T, 1)}, "b": {(T, 2)}}


def test_uniform_moves_no_more_than_it_has_to() -> None:
    first = assign_uniform(members({"a": T, "b": T}), {T: 6})
    three = [Subscriber(name, None, frozenset([T]), first.get(name, NO_PARTITIONS)) for name in "abc"]
    second = assign_uniform(three, {T: 6})
    assert [len(second[name]) for name in "abc"] == [2, 2, 2]
    assert second["a"] < first["a"]
    assert second["b"] < first["b"]


def test_uniform_makes_up_for_a_topic_with_one_reader() -> None:
    found = assign_uniform(members({"a": (T, U), "b": T}), {T: 4, U: 2})
    assert found == {"a": {(U, 0), (U, 1), *(found["a"] & {(T, n) for n in range(4)})}, "b": found["b"]}
    assert len(found["a"]) == len(found["b"]) == 3


TOPICS = [bytes([number]) * 16 for number in range(3)]
WISHES = st.dictionaries(st.sampled_from("abcde"), st.frozensets(st.sampled_from(TOPICS)), min_size=1)


@pytest.mark.parametrize("name", ASSIGNORS)
@examples(30)
@given(first=WISHES, second=WISHES, counts=st.dictionaries(st.sampled_from(TOPICS), st.integers(1, 7)))
def test_each_partition_goes_to_one_subscriber(
    name: str, first: dict[str, frozenset[bytes]], second: dict[str, frozenset[bytes]], counts: dict[bytes, int]
) -> None:
    assign = ASSIGNORS[name]
    before = assign([Subscriber(one, None, topics) for one, topics in first.items()], counts)
    after = assign([Subscriber(one, None, t, before.get(one, NO_PARTITIONS)) for one, t in second.items()], counts)
    assert after.keys() == second.keys()
    read = [part for partitions in after.values() for part in partitions]
    assert sorted(read) == sorted(
        (topic, number)
        for topic, count in counts.items()
        if any(topic in wanted for wanted in second.values())
        for number in range(count)
    )
    assert all(topic in second[one] for one, partitions in after.items() for topic, _ in partitions)
    if name == "uniform" and len(set(second.values())) == 1:
        sizes = [len(partitions) for partitions in after.values()]
        assert max(sizes) - min(sizes) <= 1


def test_uniform_splits_a_very_large_topic() -> None:
    """An assignor that searches a member's partitions for each move exceeds the timeout of this test."""
    before = assign_uniform(members({"a": T}), {T: 100_000})["a"]
    after = assign_uniform([Subscriber("a", None, frozenset([T]), before), *members({"b": T})], {T: 100_000})
    assert len(after["a"]) == len(after["b"]) == 50_000
