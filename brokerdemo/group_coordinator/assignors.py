"""Who shall read which partition in a group of the consumer protocol.

Kafka counterparts: UniformAssignor, RangeAssignor.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field

from brokerdemo.group_coordinator.members import NO_PARTITIONS, Partitions, TopicPartition


@dataclass(frozen=True, slots=True)
class Subscriber:
    """A member, the ids of its topics, and the partitions that the last assignment gave it."""

    member_id: str
    instance_id: str | None
    topics: frozenset[bytes]
    before: Partitions = field(default=NO_PARTITIONS)


def assign_range(members: Iterable[Subscriber], partition_counts: Mapping[bytes, int]) -> dict[str, Partitions]:
    """Each topic is cut into ranges of neighbours. Members get the ranges of all topics in the same order.

    So partitions of the same number go to the same member, which can join their records.
    """
    # An instance id outlives its member ids, so a static member that starts again keeps its place.
    order = sorted(members, key=lambda one: (one.instance_id is None, one.instance_id or one.member_id))
    assigned: dict[str, set[TopicPartition]] = {one.member_id: set() for one in order}
    for topic, count in partition_counts.items():
        readers = [one for one in order if topic in one.topics]
        begin = 0
        for place, reader in enumerate(readers):
            end = begin + count // len(readers) + (place < count % len(readers))
            assigned[reader.member_id].update((topic, number) for number in range(begin, end))
            begin = end
    return {member_id: frozenset(partitions) for member_id, partitions in assigned.items()}


def assign_uniform(members: Iterable[Subscriber], partition_counts: Mapping[bytes, int]) -> dict[str, Partitions]:
    """Members get equally many partitions, as far as their subscriptions allow it, and keep what they had."""
    order = sorted(members, key=lambda one: one.member_id)
    free = {(topic, number) for topic, count in partition_counts.items() for number in range(count)}
    assigned: dict[str, set[TopicPartition]] = {}
    for one in order:
        assigned[one.member_id] = kept = {part for part in one.before if part in free and part[0] in one.topics}
        free -= kept
    readers = {topic: [one.member_id for one in order if topic in one.topics] for topic in partition_counts}
    # Topics with few readers first: the others can still make up for them.
    for part in sorted(free, key=lambda part: (len(readers[part[0]]), part)):
        if readers[part[0]]:
            assigned[min(readers[part[0]], key=lambda member_id: len(assigned[member_id]))].add(part)
    while _move_one(order, assigned):
        pass
    return {member_id: frozenset(partitions) for member_id, partitions in assigned.items()}


def _move_one(members: list[Subscriber], assigned: dict[str, set[TopicPartition]]) -> bool:
    """Give one partition of a member that has many to one that has few; False if that makes nothing more even."""
    by_size = sorted(members, key=lambda one: len(assigned[one.member_id]))
    for giver in reversed(by_size):
        has = assigned[giver.member_id]
        for taker in by_size:
            if len(assigned[taker.member_id]) > len(has) - 2:
                break
            movable = [part for part in has if part[0] in taker.topics]
            if movable:
                has.remove(max(movable))
                assigned[taker.member_id].add(max(movable))
                return True
    return False


ASSIGNORS: dict[str, Callable[[Iterable[Subscriber], Mapping[bytes, int]], dict[str, Partitions]]] = {
    "uniform": assign_uniform,
    "range": assign_range,
}
DEFAULT_ASSIGNOR = "uniform"
