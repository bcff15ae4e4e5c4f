"""The balancing algorithm: chooses brokers for each partition so that their loads are even, with the fewest copies.

It begins with the current brokers, and gives each missing replica to the least loaded broker of the emptiest rack. That
can leave an imbalance which only a chain of moves repairs. Example: broker 1 has two replicas more than broker 3, which
already holds every partition that broker 1 could give up. Broker 1 then passes one partition to broker 2, and broker 2
passes another to broker 3.

Finding such chains is a minimum-cost flow problem, which is solved by cancelling negative cycles. Nodes are brokers,
and an arc from one to another is a partition that could move its replica that way. The cost is the sum of the squared
loads first, and the number of copies second. The placement is optimal when no negative cycle is left. Racks restrict
the arcs, so with racks the result is a good local optimum.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from heapq import heappop, heappush
from itertools import chain

SMALL_GRAPH_NODES = 16  # in a larger graph, Bellman-Ford stops at the first cycle that has formed


@dataclass(slots=True)
class Demand:
    """One partition's need for `count` distinct brokers out of `allowed`.

    Attributes:
        kept: Further brokers that the partition keeps in any case. They count for the load and the rack spread.
        current: The brokers that meet the demand now, at most `count`. Choosing any other costs a copy.
    """

    count: int
    allowed: AbstractSet[int]
    kept: AbstractSet[int] = frozenset()
    current: AbstractSet[int] = frozenset()


def balance(
    demands: Collection[Demand], racks: Mapping[int, str], other_loads: Mapping[int, int] | None = None
) -> list[set[int]]:
    """Return the brokers for each demand, including the kept ones. The result depends on the order of the demands.

    `racks` has the rack of every allowed broker. `other_loads` is for a new topic: among equally even placements, the
    brokers with the lowest load from other topics are preferred.
    """
    return _Search(demands, racks, other_loads).run()


def keeps_rack_spread(brokers: Collection[int], source: int, target: int, racks: Mapping[int, str]) -> bool:
    """Return True if a partition on `brokers` is spread over the racks no worse with `target` in place of `source`."""
    if racks[source] == racks[target]:
        return True
    used = [racks.get(broker) for broker in brokers]
    return used.count(racks[target]) < used.count(racks[source])


@dataclass(slots=True)
class _Partition:
    """A demand and the brokers that the search has given it so far, including the kept ones."""

    index: int
    demand: Demand
    brokers: set[int]


@dataclass(slots=True)
class _Arc:
    """The move of one replica of `partition` from the broker `source` to the broker `target`.

    The extra node None closes a chain of moves into a cycle. Its arcs have no partition, and carry the cost of the
    loads: the arc from None takes a replica off the chain's first broker, and the arc to None adds one to its last.
    """

    source: int | None
    target: int | None
    cost: int
    partition: _Partition | None = None


class _Search:
    def __init__(
        self, demands: Collection[Demand], racks: Mapping[int, str], other_loads: Mapping[int, int] | None
    ) -> None:
        self._partitions = [_Partition(index, demand, set(demand.kept)) for index, demand in enumerate(demands)]
        self._racks = racks
        self._has_racks = len(set(racks.values())) > 1
        self._loads = dict.fromkeys(sorted(racks), 0)
        for demand in demands:
            for broker in demand.kept:
                if broker in racks:
                    self._loads[broker] += 1
        # The weights rank the goals: even loads, then even loads from other topics, then few copies.
        more_than_copies = 2 * sum(demand.count for demand in demands) + 1
        self._other_loads = {broker: more_than_copies * (other_loads or {}).get(broker, 0) for broker in racks}
        self._weight = more_than_copies + 2 * max(self._other_loads.values(), default=0)
        # For each source and target, a heap of (copies, index of a partition). Stale entries are dropped lazily.
        self._offers: dict[int, dict[int, list[tuple[int, int]]]] = {}

    def run(self) -> list[set[int]]:
        for partition in self._partitions:
            self._place_greedily(partition)
        if not self._is_plainly_optimal():
            self._cancel_cycles()
        return [partition.brokers for partition in self._partitions]

    def _is_plainly_optimal(self) -> bool:
        """Return True if no move can save a copy or improve the loads. That spares most new topics the search."""
        if any(not partition.demand.current <= partition.brokers for partition in self._partitions):
            return False
        cheapest = min(map(self._cost_of_adding, self._loads), default=0)
        return all(cheapest + self._cost_of_removing(broker) >= 0 for broker in self._loads)

    # --- the first placement

    def _place_greedily(self, partition: _Partition) -> None:
        demand = partition.demand
        for broker in demand.current:
            self._add(partition, broker)
        for _ in range(demand.count - len(demand.current)):
            _crowding, _cost, broker = min(
                (self._in_rack_of(partition, broker) if self._has_racks else 0, self._cost_of_adding(broker), broker)
                for broker in demand.allowed - partition.brokers
            )
            self._add(partition, broker)
        if demand.current and self._has_racks and self._shares_a_rack(partition):
            self._spread_over_racks(partition)

    def _spread_over_racks(self, partition: _Partition) -> None:
        """Move the partition's replicas out of crowded racks for as long as that improves its rack spread."""
        while improvements := [
            (-surplus, self._cost_of_adding(target) + self._cost_of_removing(source), source, target)
            for source in partition.brokers - partition.demand.kept
            for target in partition.demand.allowed - partition.brokers
            if (surplus := self._in_rack_of(partition, source) - self._in_rack_of(partition, target)) > 1
        ]:
            _surplus, _cost, source, target = min(improvements)
            self._move(partition, source, target)

    # --- chains of moves

    def _cancel_cycles(self) -> None:
        self._offers = {source: {target: [] for target in self._loads} for source in self._loads}
        for partition in self._partitions:
            self._offer_moves(partition)
        moves = {source: self._cheapest_moves(source) for source in self._loads}
        while cycle := _negative_cycle([*self._loads, None], [*self._load_arcs(), *chain(*moves.values())]):
            if not self._apply(cycle):
                break
            # Only a broker that holds or has held one of these partitions has other moves now.
            touched = {broker for arc in cycle if arc.partition for broker in (arc.source, *arc.partition.brokers)}
            moves |= {source: self._cheapest_moves(source) for source in moves if source in touched}

    def _offer_moves(self, partition: _Partition) -> None:
        """Offer each move of a partition, even one that its racks forbid. `_cheapest_moves` drops those."""
        demand = partition.demand
        targets = demand.allowed - partition.brokers
        for source in partition.brokers - demand.kept:
            offers, saved = self._offers[source], source not in demand.current
            to_current, to_other = (0 - saved, partition.index), (1 - saved, partition.index)
            for target in targets:
                heappush(offers[target], to_current if target in demand.current else to_other)

    def _may_move(self, partition: _Partition, source: int, target: int) -> bool:
        """Return True if the partition is on `source` and not on `target`, and the move keeps its rack spread."""
        if source not in partition.brokers or target in partition.brokers:
            return False
        return not self._has_racks or keeps_rack_spread(partition.brokers, source, target, self._racks)

    def _load_arcs(self) -> Iterator[_Arc]:
        for broker, load in self._loads.items():
            yield _Arc(broker, None, self._cost_of_adding(broker))
            if load:
                yield _Arc(None, broker, self._cost_of_removing(broker))

    def _cheapest_moves(self, source: int) -> list[_Arc]:
        """Return the cheapest move from a broker to each other one."""
        arcs = []
        for target, offers in self._offers[source].items():
            while offers:
                copies, index = offers[0]
                if self._may_move(partition := self._partitions[index], source, target):
                    arcs.append(_Arc(source, target, copies, partition))
                    break
                heappop(offers)
        return arcs

    def _apply(self, cycle: list[_Arc]) -> bool:
        """Make all moves of the cycle and return True, or make none."""
        moved: list[tuple[_Partition, int, int]] = []
        for arc in cycle:
            if arc.partition is None or arc.source is None or arc.target is None:
                continue
            if not self._may_move(arc.partition, arc.source, arc.target):
                # With racks, the first of two moves of a partition can make the second invalid.
                for partition, source, target in reversed(moved):
                    self._move(partition, target, source)
                return False
            self._move(arc.partition, arc.source, arc.target)
            moved.append((arc.partition, arc.source, arc.target))
        for partition, _source, _target in moved:
            self._offer_moves(partition)
        return True

    # --- loads and racks

    def _add(self, partition: _Partition, broker: int) -> None:
        assert broker not in partition.brokers, "two replicas of a partition on one broker"
        partition.brokers.add(broker)
        self._loads[broker] += 1

    def _move(self, partition: _Partition, source: int, target: int) -> None:
        partition.brokers.remove(source)
        self._loads[source] -= 1
        self._add(partition, target)

    def _cost_of_adding(self, broker: int) -> int:
        """Return the cost of one more replica on the broker: the square of its load grows by 2 * load + 1."""
        return self._weight * (2 * self._loads[broker] + 1) + self._other_loads[broker]

    def _cost_of_removing(self, broker: int) -> int:
        return -self._weight * (2 * self._loads[broker] - 1) - self._other_loads[broker]

    def _shares_a_rack(self, partition: _Partition) -> bool:
        return len({self._racks.get(broker) for broker in partition.brokers}) < len(partition.brokers)

    def _in_rack_of(self, partition: _Partition, broker: int) -> int:
        """Count the partition's replicas in the rack of `broker`."""
        rack = self._racks[broker]
        return sum(1 for holder in partition.brokers if self._racks.get(holder) == rack)


def _negative_cycle(nodes: Sequence[int | None], arcs: Sequence[_Arc]) -> list[_Arc]:
    """Return a cycle of arcs whose total cost is negative, or [] if there is none. This is Bellman-Ford."""
    distance = dict.fromkeys(nodes, 0)
    arc_to: dict[int | None, _Arc] = {}
    for passes in range(1, len(nodes) + 1):
        last_relaxed = None
        for arc in arcs:
            if distance[arc.source] + arc.cost < distance[arc.target]:
                distance[arc.target] = distance[arc.source] + arc.cost
                arc_to[arc.target] = last_relaxed = arc
        if last_relaxed is None:
            return []
        may_stop = passes == len(nodes) or len(nodes) > SMALL_GRAPH_NODES
        if may_stop and (cycle := _cycle_behind(last_relaxed.target, arc_to)):
            return cycle
    raise AssertionError("an arc that is relaxed in the last pass lies behind a cycle")


def _cycle_behind(end: int | None, arc_to: Mapping[int | None, _Arc]) -> list[_Arc]:
    """Return the cycle that following `arc_to` backwards from `end` runs into, or []. Its cost is negative."""
    visited = set()
    while end not in visited:
        if end not in arc_to:
            return []
        visited.add(end)
        end = arc_to[end].source
    cycle = [arc_to[end]]
    while cycle[-1].source != end:
        cycle.append(arc_to[cycle[-1].source])
    return cycle[::-1]
