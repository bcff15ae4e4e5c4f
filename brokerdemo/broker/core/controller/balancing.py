"""The balancing algorithm: chooses brokers for each partition so that their loads are even, with the fewest copies.

It begins with the current brokers, and gives each missing replica to the least loaded broker of the emptiest rack. That
can leave an imbalance which only a chain of moves repairs. Example: broker 1 has two replicas more than broker 3, which
already holds every partition that broker 1 could give up. Broker 1 then passes one partition to broker 2, and broker 2
passes another to broker 3.

Finding such chains is a minimum-cost flow problem, which is solved by cancelling negative cycles. A node is a load:
that of one topic on a broker, or the broker's total. An arc between two loads of a topic is a partition that could move
its replica that way, and a chain continues in another topic by way of a broker's total:

    total of 1 -> orders on 1 -> orders on 2 -> total of 2 -> clicks on 2 -> clicks on 3 -> total of 3

The cost is the sum of the squared loads of each topic first, that of the squared totals second, and the number of
copies third. The placement is optimal, among those with the best rack spread, when no negative cycle is left.

Bellman-Ford finds the cycles. It relaxes the arcs of one topic after the other, stops at the first cycle, and starts
again at that topic. So a cycle costs about as much in a cluster of many topics as in a cluster of one. Most topics
offer no chain that is cheap enough to reach a total, and are passed over.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from functools import partial
from itertools import permutations, zip_longest
from math import inf
from operator import attrgetter

GOLDEN_RATIO = 0.618034


@dataclass(slots=True)
class Demand:
    """One partition's need for `count` distinct brokers out of `allowed`, of which the first wins a tie.

    Attributes:
        kept: Further brokers that the partition keeps in any case. They count for the load and the rack spread.
        current: The brokers that meet the demand now, at most `count`. Choosing any other costs a copy.
    """

    count: int
    allowed: Sequence[int]
    kept: AbstractSet[int] = frozenset()
    current: AbstractSet[int] = frozenset()
    topic: str = ""


def balance(
    demands: Sequence[Demand], racks: Mapping[int, str], other_loads: Mapping[int, int] = frozendict()
) -> list[set[int]]:
    """Return the brokers for each demand, including the kept ones. The result depends on the order of the demands.

    `racks` has the rack of every allowed broker. `other_loads` count for the brokers' totals.
    """
    partitions = [_Partition(demand, {*demand.kept, *demand.current}) for demand in demands]
    _Search(partitions, racks, other_loads).run()
    return [partition.brokers for partition in partitions]


@dataclass(slots=True)
class _Partition:
    """A demand and the brokers that the search has given it so far, including the kept ones."""

    demand: Demand
    brokers: set[int]


@dataclass(slots=True, eq=False)
class _Load:
    """A node of the graph: the replicas of one topic on a broker, or of all. Its cost is `weight * count**2`.

    A set of partitions is a bit mask over `_Topic.partitions`, so that one operation finds all that can take an arc.

    Attributes:
        adding: The cost of one more replica. Removing one costs `2 * weight - adding`.
        held: The partitions that are on the broker.
        movable: The partitions that can leave the broker.
        vacant: The partitions that can move to the broker.
        current: The partitions that the broker can have without a copy.
        distance: The cost of the cheapest chain so far that brings a replica here.
        previous: The node before this one in that chain.
        via: The partitions of which one takes the arc from `previous`. None do to or from a total.
    """

    broker: int
    rack: str
    weight: int
    adding: int
    topic: _Topic | None = None
    held: int = 0
    movable: int = 0
    vacant: int = 0
    current: int = 0
    distance: int = 0
    previous: _Load | None = None
    via: int = 0


type _Arcs = dict[_Load, tuple[int, int]]
"""The nodes to which one node offers a cheaper chain, each with its new `distance` and `via`."""


class _Topic:
    """The partitions of a topic that have a choice of brokers, and the topic's load on each broker."""

    def __init__(self, partitions: list[_Partition], totals: Mapping[int, _Load], weight: int) -> None:
        self.partitions = [partition for partition in partitions if partition.demand.count]
        self.loads = {broker: _Load(broker, total.rack, weight, weight, self) for broker, total in totals.items()}
        self.nodes = [*zip(self.loads.values(), totals.values(), strict=True)]
        """Each load, with the total of its broker."""
        self.weight, self._totals = weight, totals
        self._has_racks = len({total.rack for total in totals.values()}) > 1
        self.savings = 0
        """The replicas that have left their current broker. Only their return makes a chain cheaper on its way."""
        self.is_searched = False
        """True if the topic is known to have no negative cycle of its own."""
        self._may_cross: dict[tuple[str, str], int] = {}
        """For two racks, the partitions that have more replicas in the first than in the second."""
        for broker, count in Counter([broker for partition in partitions for broker in partition.brokers]).items():
            if broker in totals:
                self._count(broker, count)

    # --- the first placement

    def fill(self) -> None:
        """Give each partition its missing replicas, and the best rack spread that it can have."""
        for partition in self.partitions:
            demand = partition.demand
            for _ in range(demand.count - len(demand.current)):
                self._add(partition, self._best_target(partition))
            while self._has_racks and demand.current and self._spread_over_racks(partition):
                pass

    def _spread_over_racks(self, partition: _Partition) -> bool:
        """Move a replica out of the partition's most crowded rack, if that improves its rack spread."""
        used = self._racks_of(partition)
        if len(set(used)) == len(used) or partition.brokers.issuperset(partition.demand.allowed):
            return False
        source = max(sorted(partition.brokers - partition.demand.kept), key=partial(self._rank, used))
        target = self._best_target(partition)
        if used.count(self.loads[source].rack) - used.count(self.loads[target].rack) <= 1:
            return False
        self._move(partition, source, target)
        return True

    def _best_target(self, partition: _Partition) -> int:
        candidates = [broker for broker in partition.demand.allowed if broker not in partition.brokers]
        return min(candidates, key=partial(self._rank, self._racks_of(partition)))

    def _rank(self, used_racks: list[str], broker: int) -> tuple[int, int, int]:
        load = self.loads[broker]
        return used_racks.count(load.rack), load.adding, self._totals[broker].adding

    def _racks_of(self, partition: _Partition) -> list[str]:
        return [self.loads[b].rack for b in partition.brokers if b in self.loads] if self._has_racks else []

    # --- the arcs

    def index(self) -> None:
        """Fill the bit masks, which only the search for chains needs."""
        loads, unrestricted = self.loads, 0
        for number, partition in enumerate(self.partitions):
            demand, bit = partition.demand, 1 << number
            for broker in demand.current:
                loads[broker].current |= bit
            for broker in partition.brokers:
                if broker not in demand.kept:
                    loads[broker].movable |= bit
                elif broker in loads:
                    loads[broker].held |= bit
            if len(demand.allowed) == len(loads):
                unrestricted |= bit
            else:
                for broker in demand.allowed:
                    loads[broker].vacant |= bit
        for load in loads.values():
            load.held |= load.movable
            load.vacant = (load.vacant | unrestricted) & ~load.held
        self._index_racks()

    def _index_racks(self) -> None:
        crowded: dict[str, list[int]] = {}  # the partitions with more than 0 replicas in a rack, more than 1, and so on
        for load in self.loads.values() if self._has_racks else ():
            levels, carry = crowded.setdefault(load.rack, []), load.held
            for index, level in enumerate(levels):
                levels[index], carry = level | carry, level & carry
            levels += [carry] * bool(carry)
        self._may_cross = dict.fromkeys(permutations(crowded, 2), 0)
        for source, target in self._may_cross:
            for in_source, in_target in zip_longest(crowded[source], crowded[target], fillvalue=0):
                self._may_cross[source, target] |= in_source & ~in_target

    def even_out(self) -> None:
        """Move replicas straight to the emptiest broker while that evens out the topic. Few chains then remain."""
        while self.weight:
            ranks = {load: (load.adding, total.adding) for load, total in self.nodes}
            target = min(ranks, key=ranks.__getitem__)
            for source in sorted(ranks, key=ranks.__getitem__, reverse=True):
                if source.adding - target.adding <= 2 * self.weight:
                    return  # at the latest when the source is the target
                if able := source.movable & target.vacant & self._may_cross.get((source.rack, target.rack), -1):
                    self.take_arc(source, target, able & ~source.current or able)
                    break

    def ceiling(self) -> float:
        """Return the distance from which no chain through this topic can shorten that to a total."""
        if self.savings and not self.is_searched:
            return inf  # there may be a cycle within the topic
        return max([total.distance - load.adding for load, total in self.nodes]) + self.savings

    def arcs_from(self, source: _Load) -> _Arcs:
        """Return the moves that shorten a chain. A move costs 1 if it adds a copy, and -1 if it saves one."""
        arcs = {}
        copied = source.movable & ~source.current
        lowest = source.distance - bool(copied)
        for target in self.loads.values():
            if target.distance <= lowest or not (able := source.movable & target.vacant):
                continue
            if source.rack != target.rack and not (able := able & self._may_cross[source.rack, target.rack]):
                continue
            saving, returning = able & copied, able & target.current
            if via := saving & returning:
                arcs[target] = source.distance - 1, via
            elif via := saving | returning:
                if source.distance < target.distance:
                    arcs[target] = source.distance, via
            elif source.distance + 1 < target.distance:
                arcs[target] = source.distance + 1, able
        return arcs

    def take_arc(self, source: _Load, target: _Load, via: int) -> None:
        """Move the first of the partitions `via`."""
        bit = via & -via
        partition = self.partitions[bit.bit_length() - 1]
        self._move(partition, source.broker, target.broker)
        for load in source, target:
            load.movable ^= bit
            load.vacant ^= bit
            load.held ^= bit
        if source.rack != target.rack:
            self._index_racks()

    # --- the loads

    def _move(self, partition: _Partition, source: int, target: int) -> None:
        partition.brokers.remove(source)
        self.savings += (source in partition.demand.current) - (target in partition.demand.current)
        self.is_searched = False
        self._count(source, -1)
        self._add(partition, target)

    def _add(self, partition: _Partition, broker: int) -> None:
        assert broker not in partition.brokers, "two replicas of a partition on one broker"
        partition.brokers.add(broker)
        self._count(broker, 1)

    def _count(self, broker: int, replicas: int) -> None:
        for load in self.loads[broker], self._totals[broker]:
            load.adding += 2 * replicas * load.weight


class _Search:
    def __init__(self, partitions: list[_Partition], racks: Mapping[int, str], other_loads: Mapping[int, int]) -> None:
        # The weights rank the goals: each is more than all later goals together can gain from a cycle.
        of_totals = 2 * len(partitions) * len(racks) + 1
        of_topics = of_totals * (2 * (len(partitions) + max(other_loads.values(), default=0)) + 3)
        self._totals = {
            b: _Load(b, racks[b], of_totals, of_totals * (2 * other_loads.get(b, 0) + 1)) for b in sorted(racks)
        }
        by_topic = defaultdict(list)
        for partition in partitions:
            by_topic[partition.demand.topic].append(partition)
        self._topics = [_Topic(each, self._totals, of_topics) for each in by_topic.values() if len(each) > 1]
        # A topic of one partition is even wherever it is, so these are searched together, and only for the totals.
        if singles := [each[0] for each in by_topic.values() if len(each) == 1]:
            self._topics.append(_Topic(singles, self._totals, weight=0))
        self._topics = [topic for topic in self._topics if topic.partitions]
        self._reached: set[_Topic] = set()
        """The topics whose distances are those of the search for the next cycle."""
        self._is_settled = False
        """False if the distance of a total has changed in this round, so that the topics need another."""

    def run(self) -> None:
        for topic in self._topics:
            topic.fill()
        if self._is_plainly_optimal():
            return
        for topic in self._topics:
            topic.index()
            topic.even_out()
        self._restart()
        while not self._is_settled:
            self._is_settled = True
            for topic in self._topics:
                while end := self._relax_topic(topic):
                    _cancel_cycle(end)
                    self._restart()
            # The cycles that remain undo the choices of early topics with those of late ones. Unless the two are mixed,
            # a round finds only one of them.
            scattered = sorted(enumerate(self._topics), key=lambda numbered: numbered[0] * GOLDEN_RATIO % 1)
            self._topics = [topic for _number, topic in scattered]

    def _is_plainly_optimal(self) -> bool:
        """Return True if no move can save a copy or improve the loads. That spares most new topics the search."""
        if any(topic.savings for topic in self._topics):
            return False
        return all(_is_even(loads.values()) for loads in (self._totals, *(topic.loads for topic in self._topics)))

    def _restart(self) -> None:
        """Forget all chains. A new one can begin by taking a replica off any broker."""
        self._reached.clear()
        self._is_settled = False
        for total in self._totals.values():
            total.distance, total.previous = 2 * total.weight - total.adding, None

    def _relax_topic(self, topic: _Topic) -> _Load | None:
        """Extend the chains through a topic. Return the last node of a negative cycle, if they form one."""
        sources, twice = [], 2 * topic.weight
        if topic in self._reached:
            for load, total in topic.nodes:
                if (distance := total.distance + twice - load.adding) < load.distance:
                    if end := _extend(total, {load: (distance, 0)}):
                        return end
                    sources.append(load)
        else:
            self._reached.add(topic)
            for load, total in topic.nodes:
                load.distance, load.previous, load.via = total.distance + twice - load.adding, total, 0
            sources = [load for load, _total in topic.nodes if load.movable]

        arrivals: _Arcs = {}
        ceiling = topic.ceiling() if sources else inf
        pending = dict.fromkeys(sorted([s for s in sources if s.distance < ceiling], key=attrgetter("distance")))
        while pending:
            source = next(iter(pending))
            del pending[source]
            is_promising = source.distance + (not source.movable & ~source.current) < ceiling
            if is_promising and source.movable and (arcs := topic.arcs_from(source)):
                if end := _extend(source, arcs):
                    return end
                arrivals |= arcs
                pending |= dict.fromkeys(arcs)
        topic.is_searched = True

        last, lowest = None, 0
        for load in arrivals:
            total = self._totals[load.broker]
            if (distance := load.distance + load.adding) < total.distance:
                self._is_settled = False
                if end := _extend(load, {total: (distance, 0)}):
                    return end
                # A chain that leaves its replica on this broker is a cycle too, through the costs of the two totals.
                if distance + total.adding < lowest:
                    last, lowest = total, distance + total.adding
        return last


def _is_even(loads: Collection[_Load]) -> bool:
    lowest = min([load.adding for load in loads], default=0)
    return all(load.adding <= lowest + 2 * load.weight for load in loads)


def _extend(source: _Load, arcs: _Arcs) -> _Load | None:
    """Extend the chain to `source` by the `arcs`. Return the node at which one of them closes a cycle, if any.

    Of several cycles it is the shortest. That never has two moves of one partition which together spoil its rack
    spread, because the source of the second could then have moved it to the target of the first.
    """
    end: _Load | None = source
    while end is not None and end not in arcs:
        end = end.previous
    for target, (distance, via) in arcs.items():
        target.distance, target.previous, target.via = distance, source, via
    return end


def _cancel_cycle(end: _Load) -> None:
    """Make the moves of the chain that leads to `end`, from its first node or from `end` itself."""
    target = end
    while (source := target.previous) is not None:
        if target.topic and target.via:
            target.topic.take_arc(source, target, target.via)
        if source is end:
            return
        target = source
