"""Replica placement: spreads replicas evenly over brokers and racks, with as few moves as possible.

Placement is deterministic. The first replica of a partition is its preferred leader. The goals, by priority:

    task                first           second                      third
    new topic           rack spread     balance within the topic    balance over the cluster
    replace brokers     fewest moves    rack spread, balance        fewest leader changes
    rebalance           rack spread     balance                     fewest moves

* A partition never has two replicas on one broker, and keeps its replication factor.
* Replacing brokers that held k replicas takes k moves, provided there are enough brokers to move to.
* Replicas, and then leaders, are as balanced as these rules allow: the sum of the squared broker loads is minimal, so
  loads differ by at most one where that is possible. Rack spread takes priority over balance.

The search (`_even_out`) solves a minimum-cost flow problem by cancelling negative cycles. Nodes are brokers, and an
arc a -> b is a partition that could move its replica from a to b. The placement is optimal when no negative cycle is
left. Racks restrict the arcs, so with racks the result is a good local optimum.

Kafka counterpart: StripedReplicaPlacer and ReplicaAssignor.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from heapq import heappop, heappush

Assignments = Mapping[tuple[str, int], Sequence[int]]


@dataclass(frozen=True, slots=True)
class MovePlan:
    """A proposed reassignment: the new replica list of each partition that changes.

    `moves` is the number of replicas to copy. `lower_bound` is the fewest copies that could reach the same result.
    """

    assignments: Mapping[tuple[str, int], tuple[int, ...]]
    moves: int
    lower_bound: int


class Loads:
    """How many replicas, and how many preferred leaderships, each broker has."""

    def __init__(self, partitions: Iterable[Sequence[int]] = ()) -> None:
        self.replicas = Counter[int]()
        self.leaders = Counter[int]()
        self.add(partitions)

    def add(self, partitions: Iterable[Sequence[int]]) -> None:
        """Count further partitions, each given as its list of replicas."""
        for replicas, count in Counter(map(tuple, partitions)).items():
            self.replicas.update(dict.fromkeys(replicas, count))
            self.leaders.update(dict.fromkeys(replicas[:1], count))


def assign_new_topic(
    partitions: int,
    replication_factor: int,
    racks: Mapping[int, str],
    existing: Assignments | Loads | None = None,
    absent: Sequence[int] = (),
) -> dict[int, tuple[int, ...]]:
    """Return the replicas of each partition of a new topic.

    `racks` maps each live broker to its rack ("" for none). The brokers' shares of the topic's replicas and leaders
    differ by at most one, racks permitting; the remainder goes to the brokers with the fewest `existing` replicas. If
    there are too few live brokers, the `absent` ones fill the remaining places round-robin, as in KRaft.

    Raises:
        ValueError: A count is below 1, no broker is live, or there are fewer brokers than the replication factor.
    """
    if partitions < 1:
        raise ValueError(f"a topic of {partitions} partitions: ask for at least 1")
    if replication_factor < 1:
        raise ValueError(f"replication factor {replication_factor}: ask for at least 1")
    if (lacking := replication_factor - len(racks)) > 0:
        if lacking > len(absent) or not racks:
            raise ValueError(
                f"replication factor {replication_factor} needs {replication_factor} brokers, one of them live, and "
                f"there are {len(racks)} live and {len(absent)} dead ones: start brokers or ask for fewer replicas"
            )
        return {
            partition: (*live, *(absent[(partition + turn) % len(absent)] for turn in range(lacking)))
            for partition, live in assign_new_topic(partitions, len(racks), racks, existing).items()
        }
    brokers = sorted(racks)
    loads = existing if isinstance(existing, Loads) else Loads((existing or {}).values())
    held_elsewhere = {broker: loads.replicas[broker] for broker in brokers}
    led_elsewhere = {broker: loads.leaders[broker] for broker in brokers}

    keys = list(range(partitions))
    everywhere = frozenset(brokers)
    sets = _Spread(
        allowed=[everywhere] * partitions,
        free=[everywhere] * partitions,
        kept=[set() for _ in keys],
        slots=[replication_factor] * partitions,
        racks=racks,
        marginal=_even_here_then_there(held_elsewhere),
    ).solve()
    leaders = _Spread(
        allowed=[frozenset(s) for s in sets],
        free=[frozenset(s) for s in sets],
        kept=[set() for _ in keys],
        slots=[1] * partitions,
        racks=dict.fromkeys(brokers, ""),
        marginal=_even_here_then_there(led_elsewhere),
    ).solve()
    # The second replica takes over when the leader dies. Spread those too, so that no broker inherits all leaderships.
    heirs: dict[tuple[int, int], int] = {}
    placed: dict[int, tuple[int, ...]] = {}
    for partition in keys:
        (leader,) = leaders[partition]
        followers = sets[partition] - {leader}
        order = sorted((heirs.get((leader, b), 0), (b - leader) % (max(brokers) + 1), b) for b in followers)
        rest = [b for _, _, b in order]
        if rest:
            heirs[leader, rest[0]] = heirs.get((leader, rest[0]), 0) + 1
        placed[partition] = (leader, *rest)
    return placed


def plan_moves(
    assignments: Assignments,
    racks: Mapping[int, str],
    *,
    gone: frozenset[int] = frozenset(),
    rebalance: bool = False,
    pinned: AbstractSet[str] = frozenset(),
) -> MovePlan:
    """Plan the moves that take all replicas off the `gone` brokers and onto the live brokers in `racks`.

    Brokers that are neither live nor gone keep their replicas. With `rebalance`, the replicas on live brokers are
    spread evenly as well, except those of the `pinned` topics, which also keep their order. A replica stays on a gone
    broker if no live broker can take it, and that broker stays the preferred leader if it was.
    """
    assert not gone & racks.keys(), "a broker that is gone is not live"
    keys = sorted(assignments)
    live = frozenset(racks)
    original = [tuple(assignments[key]) for key in keys]
    kept: list[set[int]] = []
    slots: list[int] = []
    stuck: list[list[int]] = []
    is_pinned = [topic in pinned for topic, _ in keys]
    for i, replicas in enumerate(original):
        staying = {b for b in replicas if b not in gone}
        leaving = [b for b in replicas if b in gone]
        movable = min(len(leaving), len(live - staying))
        stuck.append(leaving[: len(leaving) - movable])
        fixed = {b for b in staying if b not in live} if rebalance and not is_pinned[i] else staying
        kept.append(fixed)
        slots.append(movable + len(staying) - len(fixed))
    spread = _Spread(
        allowed=[live] * len(keys),
        free=[frozenset(r) & live for r in original] if rebalance else [live] * len(keys),
        kept=kept,
        slots=slots,
        racks=racks,
        marginal=_even(sum(slots)),
    )
    sets = spread.solve(start=[set(r) & live for r in original] if rebalance else None)

    reordered = [_in_place(original[i], sets[i] | set(stuck[i])) for i in range(len(keys))]
    led = [i for i in range(len(keys)) if sets[i] & live]
    first = [next(b for b in reordered[i] if b in live) for i in led]
    keeps_leader = [is_pinned[i] or (bool(stuck[i]) and not rebalance) for i in range(len(keys))]
    leaders = _Spread(
        allowed=[frozenset({b} if keeps_leader[i] else sets[i] & live) for i, b in zip(led, first, strict=True)],
        free=[frozenset({b}) for b in first],
        kept=[set() for _ in led],
        slots=[1] * len(led),
        racks=dict.fromkeys(racks, ""),
        marginal=_even(len(led)),
    ).solve(start=[{b} for b in first])
    for i, chosen in zip(led, leaders, strict=True):
        (leader,) = chosen
        # A broker that is down but keeps its replica stays the preferred leader, so that it leads when it returns.
        if reordered[i][0] in live:
            reordered[i] = (leader, *(b for b in reordered[i] if b != leader))

    changed = {key: reordered[i] for i, key in enumerate(keys) if reordered[i] != original[i]}
    moves = sum(len(set(reordered[i]) - set(original[i])) for i in range(len(keys)))
    before, after = _loads(original, live), _loads(reordered, live)
    displaced = sum(len(set(r) & gone) for r in original) - sum(map(len, stuck))
    bound = max(displaced, _rebalance_bound(before, after)) if rebalance else displaced
    return MovePlan(changed, moves, bound)


def _in_place(original: tuple[int, ...], members: set[int]) -> tuple[int, ...]:
    """Return `members` in the order of `original`, with new replicas in the positions of the removed ones."""
    newcomers = iter(sorted(members - set(original)))
    return tuple(b if b in members else next(newcomers) for b in original)


def _loads(replica_lists: Sequence[Sequence[int]], live: frozenset[int]) -> dict[int, int]:
    loads = dict.fromkeys(sorted(live), 0)
    for replicas in replica_lists:
        for broker in replicas:
            if broker in loads:
                loads[broker] += 1
    return loads


def _rebalance_bound(before: Mapping[int, int], after: Mapping[int, int]) -> int:
    """Return the minimum number of replica copies needed to get from the broker loads `before` to those `after`.

    If the result is balanced, any balanced result counts, and the cheapest one leaves the extra replicas on the fullest
    brokers. If racks prevent balance, the bound applies to exactly the loads in `after`.
    """
    if after and max(after.values()) - min(after.values()) <= 1:
        base, extra = divmod(sum(after.values()), len(after))
        fullest = sorted(before, key=lambda b: (-before[b], b))
        after = {b: base + (i < extra) for i, b in enumerate(fullest)}
    return sum(max(0, after[b] - before[b]) for b in after)


def _even(slots: int) -> Callable[[int, int], int]:
    """Return a cost function for adding a replica to a broker, weighted so that balance outweighs any moves."""
    weight = 2 * slots + 1
    return lambda _broker, load: weight * (2 * load + 1)


def _even_here_then_there(elsewhere: Mapping[int, int]) -> Callable[[int, int], int]:
    """Return a cost function that balances the new topic first, and breaks ties by the load from other topics."""
    weight = 2 * (max(elsewhere.values(), default=0) + 1) * (len(elsewhere) + 1)

    def marginal(broker: int, load: int) -> int:
        return weight * (2 * load + 1) + elsewhere[broker]

    return marginal


class _Spread:
    """Solver that places `slots[i]` replicas of each partition i on distinct brokers from `allowed[i]`.

    The replicas in `kept[i]` stay where they are. Placing a replica on a broker outside `free[i]` costs 1, because it
    must be copied. `marginal(broker, load)` is the cost of one more replica on a broker, and grows with the load.
    """

    def __init__(
        self,
        *,
        allowed: Sequence[frozenset[int]],
        free: Sequence[frozenset[int]],
        kept: Sequence[set[int]],
        slots: Sequence[int],
        racks: Mapping[int, str],
        marginal: Callable[[int, int], int],
    ) -> None:
        self._allowed, self._free, self._kept, self._slots = allowed, free, kept, slots
        self._brokers = sorted(racks)
        self._racks = racks
        self._racked = len(set(racks.values())) > 1
        self._marginal = marginal
        self._held: list[set[int]] = [set() for _ in slots]
        self._load = dict.fromkeys(self._brokers, 0)
        # For each (a, b), a heap of partitions that could move a replica from a to b. Stale entries are dropped lazily.
        self._arcs: dict[tuple[int, int], list[tuple[int, int]]] = {
            (a, b): [] for a in self._brokers for b in self._brokers if a != b
        }
        for staying in kept:
            for broker in staying:
                if broker in self._load:
                    self._load[broker] += 1

    def solve(self, start: Sequence[set[int]] | None = None) -> list[set[int]]:
        """Return the brokers of each partition. The search starts from `start`, or else from a greedy placement."""
        for i in range(len(self._slots)):
            if start is not None:
                for broker in sorted(start[i] - self._kept[i])[: self._slots[i]]:
                    self._place(i, broker)
            while len(self._held[i]) < self._slots[i]:
                self._place(i, self._cheapest(i))
            if start is not None and self._racked:
                self._spread_over_racks(i)
        for i in range(len(self._slots)):
            self._offer(i)
        self._even_out()
        return [held | kept for held, kept in zip(self._held, self._kept, strict=True)]

    # --- one partition

    def _place(self, i: int, broker: int) -> None:
        assert broker not in self._held[i] | self._kept[i], "two replicas of a partition on one broker"
        self._held[i].add(broker)
        self._load[broker] += 1

    def _unplace(self, i: int, broker: int) -> None:
        self._held[i].remove(broker)
        self._load[broker] -= 1

    def _in_rack(self, i: int, rack: str) -> int:
        return sum(1 for b in self._held[i] | self._kept[i] if self._racks.get(b) == rack)

    def _cheapest(self, i: int) -> int:
        options = self._allowed[i] - self._held[i] - self._kept[i]
        return min(
            options,
            key=lambda b: (
                self._in_rack(i, self._racks[b]) if self._racked else 0,
                self._marginal(b, self._load[b]) + (b not in self._free[i]),
                b,
            ),
        )

    def _spread_over_racks(self, i: int) -> None:
        """Move partition i's replicas out of crowded racks for as long as that improves its rack spread."""
        while True:
            better = [
                (
                    self._in_rack(i, self._racks[b]) - self._in_rack(i, self._racks[a]),
                    self._marginal(b, self._load[b]) - self._marginal(a, self._load[a] - 1),
                    a,
                    b,
                )
                for a in self._held[i]
                for b in self._allowed[i] - self._held[i] - self._kept[i]
                if self._in_rack(i, self._racks[b]) + 1 < self._in_rack(i, self._racks[a])
            ]
            if not better:
                return
            _crowding, _cost, a, b = min(better)
            self._unplace(i, a)
            self._place(i, b)

    # --- arcs between brokers

    def _possible(self, i: int, a: int, b: int) -> bool:
        held = self._held[i]
        if a not in held or b in held or b in self._kept[i] or b not in self._allowed[i]:
            return False
        rack_a, rack_b = self._racks[a], self._racks[b]
        return rack_a == rack_b or not self._racked or self._in_rack(i, rack_b) + 1 <= self._in_rack(i, rack_a)

    def _cost(self, i: int, a: int, b: int) -> int:
        return (b not in self._free[i]) - (a not in self._free[i])

    def _offer(self, i: int) -> None:
        for a in self._held[i]:
            for b in self._allowed[i]:
                if a != b and self._possible(i, a, b):
                    heappush(self._arcs[a, b], (self._cost(i, a, b), i))

    def _best(self, a: int, b: int) -> tuple[int, int] | None:
        heap = self._arcs[a, b]
        while heap:
            cost, i = heap[0]
            if self._possible(i, a, b):
                return cost, i
            heappop(heap)
        return None

    # --- the search

    def _even_out(self) -> None:
        while cycle := self._negative_cycle():
            moved: list[tuple[int, int, int]] = []
            for a, b, i in cycle:
                if not self._possible(i, a, b):
                    # With racks, the second of two moves of a partition may have become invalid. Undo them all.
                    for back_a, back_b, back_i in reversed(moved):
                        self._unplace(back_i, back_b)
                        self._place(back_i, back_a)
                    return
                self._unplace(i, a)
                self._place(i, b)
                moved.append((a, b, i))
            for i in {i for _, _, i in moved}:
                self._offer(i)

    def _negative_cycle(self) -> list[tuple[int, int, int]]:
        """Return moves (from, to, partition) that together lower the cost, or [] if the placement is optimal.

        Runs Bellman-Ford over the brokers and one extra node that represents load: an edge from a broker to that node
        adds a replica to the broker, and the reverse edge removes one.
        """
        loads = -1
        edges: list[tuple[int, int, int, int]] = []
        for broker in self._brokers:
            load = self._load[broker]
            edges.append((broker, loads, self._marginal(broker, load), -1))
            if load:
                edges.append((loads, broker, -self._marginal(broker, load - 1), -1))
        for a, b in self._arcs:
            if (best := self._best(a, b)) is not None:
                edges.append((a, b, *best))
        distance = dict.fromkeys([*self._brokers, loads], 0)
        via: dict[int, tuple[int, int]] = {}
        last = None
        for _ in range(len(distance)):
            last = None
            for a, b, cost, i in edges:
                if distance[a] + cost < distance[b]:
                    distance[b] = distance[a] + cost
                    via[b] = (a, i)
                    last = b
            if last is None:
                return []
        assert last is not None
        for _ in range(len(distance)):  # this many steps back are guaranteed to end on the cycle
            last = via[last][0]
        cycle: list[tuple[int, int, int]] = []
        node = last
        while True:
            before, i = via[node]
            if i >= 0:
                cycle.append((before, node, i))
            node = before
            if node == last:
                return cycle[::-1]
