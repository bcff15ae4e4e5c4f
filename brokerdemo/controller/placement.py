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

Each task chooses the replicas first and then the leaders among them, both with `balancing.py`.

Kafka counterpart: StripedReplicaPlacer and ReplicaAssignor.
"""

from collections import Counter
from collections.abc import Container, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field, replace

from brokerdemo.controller.balancing import Demand, balance
from brokerdemo.controller.model import Targets
from brokerdemo.internal_topics import OWN_TOPICS
from brokerdemo.topic_partition import PartitionKey

Assignments = Mapping[PartitionKey, Sequence[int]]


class Vacancy:
    """A position in a partition's list of replicas that needs a broker."""


Positions = tuple[int | Vacancy, ...]


@dataclass(frozen=True, slots=True)
class MovePlan:
    """A proposed reassignment: the new replica list of each partition that changes.

    `moves` is the number of replicas to copy. `lower_bound` is the fewest copies that could reach the same result.
    """

    assignments: Targets = field(default_factory=dict)
    moves: int = 0
    lower_bound: int = 0

    def __add__(self, later: "MovePlan") -> "MovePlan":
        assignments = {**self.assignments, **later.assignments}
        return MovePlan(assignments, self.moves + later.moves, self.lower_bound + later.lower_bound)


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


# --- new topics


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
    loads = existing if isinstance(existing, Loads) else Loads((existing or {}).values())
    members = balance([Demand(replication_factor, frozenset(racks))] * partitions, racks, loads.replicas)
    leaders = balance([Demand(1, brokers) for brokers in members], dict.fromkeys(racks, ""), loads.leaders)

    # The second replica takes over when the leader dies. Spread those too, so that no broker inherits all leaderships.
    successions = Counter[tuple[int, int]]()
    ring_size = max(racks) + 1
    placed: dict[int, tuple[int, ...]] = {}
    for partition, (brokers, (leader,)) in enumerate(zip(members, leaders, strict=True)):
        ranked = sorted((successions[leader, b], (b - leader) % ring_size, b) for b in brokers - {leader})
        followers = [broker for _successions, _distance, broker in ranked]
        if followers:
            successions[leader, followers[0]] += 1
        placed[partition] = (leader, *followers)
    return placed


# --- moves


@dataclass(slots=True)
class _Draft:
    """What a plan may change in one partition, besides filling its vacancies.

    `movable` are the live brokers whose replicas may move for the sake of balance.
    """

    positions: Positions
    movable: frozenset[int] = frozenset()
    keeps_leader: bool = False

    def demand(self, live: frozenset[int]) -> Demand:
        kept = {broker for broker in self.positions if not isinstance(broker, Vacancy)} - self.movable
        return Demand(len(self.positions) - len(kept), live, kept, current=self.movable)

    def filled_with(self, brokers: set[int]) -> tuple[int, ...]:
        """Return `brokers` as a list of replicas, in which those that stay keep their positions."""
        newcomers = iter(sorted(brokers.difference(self.positions)))
        return tuple(next(newcomers) if isinstance(b, Vacancy) or b not in brokers else b for b in self.positions)


def replace_brokers(assignments: Assignments, racks: Mapping[int, str], gone: AbstractSet[int]) -> MovePlan:
    """Plan the moves that take all replicas off the `gone` brokers and onto the live brokers in `racks`.

    No other replica moves. A replica stays on a gone broker if no live broker can take it, and its partition then keeps
    its preferred leader.
    """
    drafts = {
        key: _Draft(positions, keeps_leader=not gone.isdisjoint(positions))
        for key, positions in _vacate_brokers(assignments, racks, gone).items()
    }
    return _plan(drafts, racks)


def fill_vacancies(partitions: Mapping[PartitionKey, Positions], racks: Mapping[int, str]) -> MovePlan:
    """Plan a replica for each vacancy. `racks` must have enough brokers that do not hold the partition yet."""
    return _plan({key: _Draft(positions) for key, positions in partitions.items()}, racks)


def rebalance(
    assignments: Assignments,
    racks: Mapping[int, str],
    gone: AbstractSet[int] = frozenset(),
    pinned: AbstractSet[str] = frozenset(),
) -> MovePlan:
    """Plan the fewest moves that replace the `gone` brokers and balance the replicas over the live brokers in `racks`.

    Brokers that are neither live nor gone keep their replicas. The live replicas of the `pinned` topics count as load,
    and keep their brokers and their order.
    """
    live, drafts = frozenset(racks), {}
    for (topic, partition), positions in _vacate_brokers(assignments, racks, gone).items():
        if topic in pinned:
            drafts[topic, partition] = _Draft(positions, keeps_leader=True)
        else:
            drafts[topic, partition] = _Draft(positions, movable=live.intersection(positions))
    plan = _plan(drafts, racks)
    before, after = Loads(assignments.values()), Loads({**assignments, **plan.assignments}.values())
    bound = _rebalance_bound({b: before.replicas[b] for b in live}, {b: after.replicas[b] for b in live})
    return replace(plan, lower_bound=max(plan.lower_bound, bound))


def spread_evenly(
    targets: Targets,
    racks: Mapping[int, str],
    gone: AbstractSet[int] = frozenset(),
    pinned: AbstractSet[str] = frozenset(),
) -> MovePlan:
    """Plan a `rebalance` of the user topics, and a separate one of the internal topics."""
    return sum((rebalance(group, racks, gone, pinned) for group in balancing_groups(targets)), MovePlan())


def balancing_groups(targets: Targets) -> list[Targets]:
    """Split the partitions into those of user topics and those of internal topics.

    The two are balanced separately: a broker with only internal partitions would look idle.
    """
    return [{(t, p): r for (t, p), r in targets.items() if (t in OWN_TOPICS) == own} for own in (False, True)]


def vacate(replicas: Sequence[int], leaving: Container[int], *, at_most: int) -> Positions:
    """Return `replicas` with vacancies in place of the `leaving` brokers. The preferred leader is the last to leave."""
    vacated = [broker for broker in reversed(replicas) if broker in leaving][:at_most]
    return tuple(Vacancy() if broker in vacated else broker for broker in replicas)


def _vacate_brokers(
    assignments: Assignments, racks: Mapping[int, str], gone: AbstractSet[int]
) -> dict[PartitionKey, Positions]:
    """Return all partitions, with a vacancy for each replica on a `gone` broker that a live broker can take."""
    assert gone.isdisjoint(racks), "a broker that is gone is not live"
    return {key: vacate(replicas, gone, at_most=len(racks.keys() - replicas)) for key, replicas in assignments.items()}


def _plan(drafts: Mapping[PartitionKey, _Draft], racks: Mapping[int, str]) -> MovePlan:
    """Choose the brokers of each partition, and then its preferred leader."""
    keys, live = sorted(drafts), frozenset(racks)
    members = balance([drafts[key].demand(live) for key in keys], racks)
    placed = {key: drafts[key].filled_with(brokers) for key, brokers in zip(keys, members, strict=True)}
    placed |= _balance_leaders(placed, live, fixed={key for key in keys if drafts[key].keeps_leader})
    changed = {key: replicas for key, replicas in placed.items() if replicas != drafts[key].positions}
    copies = sum(broker not in drafts[key].positions for key, replicas in changed.items() for broker in replicas)
    vacancies = sum(isinstance(position, Vacancy) for key in changed for position in drafts[key].positions)
    return MovePlan(changed, moves=copies, lower_bound=vacancies)


def _balance_leaders(placed: Targets, live: frozenset[int], fixed: AbstractSet[PartitionKey]) -> Targets:
    """Return the reordered replicas of the fewest partitions that even out the leaders, except the `fixed` ones."""
    demands = {}
    for key, replicas in placed.items():
        if candidates := [broker for broker in replicas if broker in live]:
            current = {candidates[0]}
            demands[key] = Demand(1, current if key in fixed else set(candidates), current=current)
    reordered = {}
    for key, (leader,) in zip(demands, balance(demands.values(), dict.fromkeys(live, "")), strict=True):
        preferred = placed[key][0]
        # A broker that is down but keeps its replica stays the preferred leader, so that it leads when it returns.
        if leader != preferred and preferred in live:
            reordered[key] = (leader, *(broker for broker in placed[key] if broker != leader))
    return reordered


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
