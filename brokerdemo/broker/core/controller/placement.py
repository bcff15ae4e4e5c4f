"""Replica placement: spreads replicas evenly over brokers and racks, with as few moves as possible.

Placement is deterministic. The first replica of a partition is its preferred leader. The goals, by priority:

    task                first           second                      third                       fourth
    new topic           rack spread     balance within the topic    balance over the cluster    even successors
    replace brokers     fewest moves    rack spread, balance        even successors
    rebalance           rack spread     balance                     fewest moves                even successors

* A partition never has two replicas on one broker, and keeps its replication factor.
* Replacing brokers that held k replicas takes k moves, provided there are enough brokers to move to.
* Replicas, and then leaders, are as balanced as these rules allow: the sum of the squared broker loads is minimal, so
  loads differ by at most one where that is possible. Rack spread takes priority over balance.
* A partition's second replica is its successor. Each leader has every other broker as a successor about equally often,
  so that its partitions spread over all survivors when it dies. A plan pursues this only in the partitions that get a
  copy or another leader. All others keep their order.

Each task chooses the replicas and then the leaders among them with `balancing.py`, and the successors with
`successors.py`. A new topic starts from the draft of `dealing.py`.

Kafka counterpart: StripedReplicaPlacer and ReplicaAssignor.
"""

from collections.abc import Callable, Container, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field, replace

from brokerdemo.broker.core.controller.balancing import Demand, balance
from brokerdemo.broker.core.controller.dealing import Dealer
from brokerdemo.broker.core.controller.model import Targets
from brokerdemo.broker.core.controller.successors import Layout, spread_followers, spread_leaders
from brokerdemo.broker.core.controller.successors import Loads as Loads
from brokerdemo.common.internal_topics import OWN_TOPICS
from brokerdemo.common.topic_partition import PartitionKey

type Assignments = Mapping[PartitionKey, Sequence[int]]


class Vacancy:
    """A position in a partition's list of replicas that needs a broker."""


type Positions = tuple[int | Vacancy, ...]


@dataclass(frozen=True, slots=True)
class MovePlan:
    """A proposed reassignment: the new replica list of each partition that changes.

    `moves` is the number of replicas to copy. `lower_bound` is the fewest copies that could reach the same result.
    """

    assignments: Targets = field(default_factory=dict)
    moves: int = 0
    lower_bound: int = 0

    def __add__(self, later: MovePlan) -> MovePlan:
        assignments = {**self.assignments, **later.assignments}
        return MovePlan(assignments, self.moves + later.moves, self.lower_bound + later.lower_bound)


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
    return dict(enumerate(_place_new(partitions, replication_factor, racks, loads)))


def _place_new(count: int, factor: int, racks: Mapping[int, str], others: Loads) -> list[tuple[int, ...]]:
    """Draft the replicas of `count` new partitions, and then improve their brokers, leaders and followers in turn."""
    live = frozenset(racks)
    drafts = _draft_new(count, factor, racks, others)[::-1]  # `balance` prefers to change what it is given first
    members = balance([Demand(factor, live, current=set(draft)) for draft in drafts], racks, others.replicas)
    placed = [_filled_with(brokers, draft) for draft, brokers in zip(drafts, members, strict=True)]
    demands = [Demand(1, set(replicas), current={replicas[0]}) for replicas in placed]
    leaders = balance(demands, dict.fromkeys(racks, ""), others.leaders)
    first, *rest = [_led_by(leader, replicas) for replicas, (leader,) in zip(placed, leaders, strict=True)][::-1]
    # The first partition stays as it is, so that it is on brokers 1, 2 and 3 in a new cluster, as the manual says.
    layouts = [Layout(first, kept=frozenset(first), keeps_order=True), *map(Layout, rest)]
    return spread_followers(layouts, racks, others=others)


def _draft_new(count: int, factor: int, racks: Mapping[int, str], others: Loads) -> list[tuple[int, ...]]:
    """Deal out the partitions. A large topic repeats a pattern that can pair each leader with each successor once."""
    period = max(1, len(racks) * (len(racks) - 1))
    repeats = count // period if count > period else 0
    repeated = _place_new(period, factor, racks, others) * repeats if repeats else []
    dealer = Dealer(factor, racks, others)
    return repeated + [dealer.deal() for _ in range(count - len(repeated))]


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

    def needs_copy(self, replicas: tuple[int, ...]) -> bool:
        return replicas != self.positions and any(broker not in self.positions for broker in replicas)

    def is_changed_by(self, replicas: tuple[int, ...]) -> bool:
        """Return whether `replicas` has a new broker or leader. Another order of the followers is not worth a move."""
        return self.needs_copy(replicas) or replicas[:1] != self.positions[:1]

    def layout(self, replicas: tuple[int, ...]) -> Layout:
        before = frozenset(broker for broker in self.positions if not isinstance(broker, Vacancy))
        return Layout(replicas, before, kept=before - self.movable, keeps_order=self.keeps_leader)


def replace_brokers(assignments: Targets, racks: Mapping[int, str], gone: AbstractSet[int]) -> MovePlan:
    """Plan the moves that take all replicas off the `gone` brokers and onto the live brokers in `racks`.

    No other replica moves. A replica stays on a gone broker if no live broker can take it, and its partition then keeps
    its preferred leader. User topics and internal topics are balanced separately.
    """
    plan = MovePlan()
    for group in balancing_groups(assignments):
        vacated = _vacate_brokers(group, racks, gone)
        drafts = {key: _Draft(each, keeps_leader=not gone.isdisjoint(each)) for key, each in vacated.items()}
        plan += _plan(drafts, racks)
    return plan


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
    vacated: dict[PartitionKey, Positions] = {key: tuple(replicas) for key, replicas in assignments.items()}
    for key, replicas in assignments.items():
        if not gone.isdisjoint(replicas):
            vacated[key] = vacate(replicas, gone, at_most=len(racks.keys() - replicas))
    return vacated


def _plan(drafts: Mapping[PartitionKey, _Draft], racks: Mapping[int, str]) -> MovePlan:
    """Choose the brokers of each partition, its preferred leader, and the order of its followers."""
    keys, live = sorted(drafts), frozenset(racks)
    members = balance([drafts[key].demand(live) for key in keys], racks)
    placed = {key: _filled_with(brokers, drafts[key].positions) for key, brokers in zip(keys, members, strict=True)}
    fixed = {key for key in keys if drafts[key].keeps_leader}
    placed |= _balance_leaders(placed, live, fixed)
    # A plan that copies nothing leaves the followers alone, so that a balanced cluster needs no change.
    if any(drafts[key].needs_copy(placed[key]) for key in keys):
        placed |= _spread_changed(spread_followers, drafts, placed, racks)
        placed |= _spread_changed(spread_leaders, drafts, placed, racks)
        placed |= _balance_leaders(placed, live, fixed)
        placed |= _spread_changed(spread_followers, drafts, placed, racks)
    changed = {key: replicas for key, replicas in placed.items() if drafts[key].is_changed_by(replicas)}
    copies = sum(broker not in drafts[key].positions for key, replicas in changed.items() for broker in replicas)
    vacancies = sum(isinstance(position, Vacancy) for key in changed for position in drafts[key].positions)
    return MovePlan(changed, moves=copies, lower_bound=vacancies)


def _spread_changed(
    spread: Callable[..., list[tuple[int, ...]]],
    drafts: Mapping[PartitionKey, _Draft],
    placed: Targets,
    racks: Mapping[int, str],
) -> Targets:
    """Run a successor search on the partitions that the plan changes anyway. The others only count as load."""
    layouts = {key: drafts[key].layout(each) for key, each in placed.items() if drafts[key].is_changed_by(each)}
    settled = [each for key, each in placed.items() if key not in layouts]
    return dict(zip(layouts, spread(list(layouts.values()), racks, settled=settled), strict=True))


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
            reordered[key] = _led_by(leader, placed[key])
    return reordered


def _filled_with(brokers: set[int], positions: Positions) -> tuple[int, ...]:
    """Return `brokers` as a list of replicas, in which those that stay keep their `positions`."""
    newcomers = iter(sorted(brokers.difference(positions)))
    return tuple([next(newcomers) if isinstance(b, Vacancy) or b not in brokers else b for b in positions])


def _led_by(leader: int, replicas: Sequence[int]) -> tuple[int, ...]:
    return (leader, *(broker for broker in replicas if broker != leader))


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
