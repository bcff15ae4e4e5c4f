"""The server-side partition assignors for groups that use the consumer protocol (KIP-848).

Kafka counterparts: UniformAssignor, RangeAssignor.
"""

import heapq
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from operator import attrgetter

from brokerdemo.broker.core.coordinator.group.members import NO_PARTITIONS, Partitions, TopicIdPartition


@dataclass(frozen=True, slots=True)
class Subscriber:
    """An assignor's input for one member: the ids of its subscribed topics, and its previous target assignment."""

    member_id: str
    instance_id: str | None
    topics: frozenset[bytes]
    before: Partitions = field(default=NO_PARTITIONS)


def assign_range(members: Iterable[Subscriber], partition_counts: Mapping[bytes, int]) -> dict[str, Partitions]:
    """Split each topic into ranges of consecutive partitions, and give them to the members in a fixed order.

    Partitions with the same number therefore go to the same member, which can join their records.
    """
    # Sort by instance id where there is one, so that a restarted static member keeps its position.
    order = sorted(members, key=lambda member: (member.instance_id is None, member.instance_id or member.member_id))
    assigned: dict[str, set[TopicIdPartition]] = {member.member_id: set() for member in order}
    for topic, count in partition_counts.items():
        readers = [member for member in order if topic in member.topics]
        begin = 0
        for place, reader in enumerate(readers):
            size, remainder = divmod(count, len(readers))
            end = begin + (size + 1 if place < remainder else size)
            assigned[reader.member_id].update((topic, number) for number in range(begin, end))
            begin = end
    return {member_id: frozenset(partitions) for member_id, partitions in assigned.items()}


def assign_uniform(members: Iterable[Subscriber], partition_counts: Mapping[bytes, int]) -> dict[str, Partitions]:
    """Give members equal numbers of partitions, as far as subscriptions allow, while moving as few as possible."""
    order = sorted(members, key=lambda member: member.member_id)
    free = {topic: set(range(count)) for topic, count in partition_counts.items()}
    shares = [_Share(member) for member in order]
    for share in shares:
        for topic, number in sorted(share.member.before):
            if topic in share.member.topics and number in free.get(topic, ()):
                free[topic].remove(number)
                share.add(topic, number)
    readers = {topic: [share for share in shares if topic in share.member.topics] for topic in free if free[topic]}
    # Assign topics with few subscribers first, so that the others can even out the result.
    for topic in sorted(filter(readers.get, readers), key=lambda topic: (len(readers[topic]), topic)):
        by_size = [(share.size, place) for place, share in enumerate(readers[topic])]
        heapq.heapify(by_size)
        for number in sorted(free[topic]):
            size, place = by_size[0]
            readers[topic][place].add(topic, number)
            heapq.heapreplace(by_size, (size + 1, place))
    while _move_one(shares):
        pass
    return {
        share.member.member_id: frozenset((topic, n) for topic, numbers in share.numbers.items() for n in numbers)
        for share in shares
    }


@dataclass(slots=True)
class _Share:
    """The partitions of one member while an assignment is computed."""

    member: Subscriber
    numbers: dict[bytes, list[int]] = field(default_factory=dict)
    size: int = 0

    def add(self, topic: bytes, number: int) -> None:
        self.numbers.setdefault(topic, []).append(number)
        self.size += 1

    def pop(self, topic: bytes) -> int:
        """Remove the partition of `topic` that was added last, and return its number."""
        number = self.numbers[topic].pop()
        if not self.numbers[topic]:
            del self.numbers[topic]
        self.size -= 1
        return number


def _move_one(shares: list[_Share]) -> bool:
    """Move one partition from a large share to a small one. Return False if no move makes them more even."""
    shares.sort(key=attrgetter("size"))  # nearly sorted after the first call
    for giver in reversed(shares):
        for taker in shares:
            if taker.size > giver.size - 2:
                break
            topic = next(filter(taker.member.topics.__contains__, reversed(giver.numbers)), None)
            if topic is not None:
                taker.add(topic, giver.pop(topic))
                return True
    return False


ASSIGNORS: dict[str, Callable[[Iterable[Subscriber], Mapping[bytes, int]], dict[str, Partitions]]] = {
    "uniform": assign_uniform,
    "range": assign_range,
}
