"""Replica placement: spreads replicas evenly over brokers and racks, with as few moves as possible.

Placement is deterministic. The first replica of a partition is its preferred leader. The goals, by priority:

    task                first           second                  third                   fourth
    new topic           rack spread     balance of the topic    balance of the totals   even successors
    any plan of moves   rack spread     balance of each topic   balance of the totals   fewest moves, even successors

* A partition never has two replicas on one broker, and keeps its replication factor.
* Replicas, and then leaders, are as balanced as these rules allow: the sum of the squared broker loads is minimal, so
  loads differ by at most one where that is possible. That holds for each topic, because one may have all the traffic.
* Replacing brokers that held k replicas takes k moves, provided there are enough brokers to move to. Replicas of
  intact partitions move too only if the live brokers were even, their racks are of one size, and no choice of those k
  moves leaves them even.
* A partition's second replica is its successor. Each leader has every other broker as a successor about equally often,
  so that its partitions spread over all survivors when it dies. A plan pursues this only in the partitions that get a
  copy or another leader. All others keep their order.

Each task chooses the replicas and then the leaders among them with `balancing.py`, and the successors with
`successors.py`. A new topic starts from the draft of `dealing.py`.

Kafka counterpart: StripedReplicaPlacer and ReplicaAssignor.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Container, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from typing import Final

from brokerdemo.broker.core.controller.balancing import Demand, balance
from brokerdemo.broker.core.controller.dealing import Dealer
from brokerdemo.broker.core.controller.model import Targets
from brokerdemo.broker.core.controller.successors import Layout, spread_followers
from brokerdemo.broker.core.controller.successors import Loads as Loads
from brokerdemo.common.internal_topics import OWN_TOPICS
from brokerdemo.common.topic_partition import PartitionKey

type Assignments = Mapping[PartitionKey, Sequence[int]]

VACANT: Final = -1
"""A position in a partition's list of replicas that needs a broker."""
LEADER: Final = slice(0, 1)


@dataclass(frozen=True, slots=True)
class MovePlan:
    """A proposed reassignment: the new replica list of each partition that changes.

    `moves` is the number of replicas to copy. `lower_bound` is the fewest copies that could reach the same balance.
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
    live = sorted(racks)
    drafts = _draft_new(count, factor, racks, others)[::-1]  # `balance` prefers to change what it is given first
    members = balance([Demand(factor, live, current=set(draft)) for draft in drafts], racks, others.replicas)
    placed = [_filled_with(brokers, draft) for draft, brokers in zip(drafts, members, strict=True)]
    demands = [Demand(1, replicas, current={replicas[0]}) for replicas in placed]
    leaders = balance(demands, dict.fromkeys(racks, ""), others.leaders)
    first, *rest = [_led_by(leader, replicas) for replicas, (leader,) in zip(placed, leaders, strict=True)][::-1]
    # The first partition stays as it is, so that it is on brokers 1, 2 and 3 in a new cluster, as the manual says.
    layouts = [Layout(first, kept=frozenset(first), keeps_order=True), *map(Layout, rest)]
    return spread_followers(layouts, racks, others=others) if rest else [first]


def _draft_new(count: int, factor: int, racks: Mapping[int, str], others: Loads) -> list[tuple[int, ...]]:
    """Deal out the partitions. A large topic repeats a pattern that can pair each leader with each successor once."""
    period = max(1, len(racks) * (len(racks) - 1))
    repeats = count // period if count > period else 0
    repeated = _place_new(period, factor, racks, others) * repeats if repeats else []
    dealer = Dealer(factor, racks, others)
    return repeated + [dealer.deal() for _ in range(count - len(repeated))]


# --- moves


def spread_of(partitions: Assignments, brokers: Collection[int], positions: slice = slice(None)) -> int:
    """Return the largest difference between the loads of two `brokers`, in one topic or in all together.

    The load is the number of times that a broker has one of the `positions` in a list of replicas.
    """
    by_topic: dict[str, list[int]] = defaultdict(list)
    for (topic, _), replicas in partitions.items():
        by_topic[topic] += replicas[positions]
    loads = [[held.count(broker) for broker in brokers] for held in by_topic.values()]
    totals = [sum(of_broker) for of_broker in zip(*loads, strict=True)]
    return max(max(each, default=0) - min(each, default=0) for each in (totals, *loads))


def replace_brokers(
    assignments: Targets,
    racks: Mapping[int, str],
    gone: AbstractSet[int],
    barred: Mapping[PartitionKey, Collection[int]] = frozendict(),
) -> MovePlan:
    """Plan the moves that take all replicas off the `gone` brokers and onto the live brokers in `racks`.

    A replica stays on a gone broker if no live broker can take it, and its partition then keeps its preferred leader.
    No partition gets a broker that is `barred` for it. User topics and internal topics are balanced separately.
    """
    plan = MovePlan()
    for group in balancing_groups(assignments):
        vacated = _vacate_brokers(group, racks, gone, barred)
        if vacated != group:
            # An uneven placement may be an operator's choice, which the loss of a broker is no reason to undo.
            # Unequal racks can rule out evenness. The survivors of a damaged partition stay, as its copies need them.
            can_stay_even = len(set(Counter(racks.values()).values())) == 1 and spread_of(group, racks) <= 1
            movable = {key for key, replicas in group.items() if gone.isdisjoint(replicas)} if can_stay_even else ()
            fixed = {key for key, replicas in vacated.items() if not gone.isdisjoint(replicas)}
            plan += _plan(vacated, racks, movable, fixed, barred)
    return plan


def fill_vacancies(partitions: Targets, racks: Mapping[int, str]) -> MovePlan:
    """Plan a replica for each vacancy. `racks` must have enough brokers that do not hold the partition yet."""
    return _plan(partitions, racks)


def rebalance(
    assignments: Targets,
    racks: Mapping[int, str],
    gone: AbstractSet[int] = frozenset(),
    pinned: AbstractSet[str] = frozenset(),
) -> MovePlan:
    """Plan the fewest moves that replace the `gone` brokers and balance the replicas over the live brokers in `racks`.

    Brokers that are neither live nor gone keep their replicas. The live replicas of the `pinned` topics count as load,
    and keep their brokers and their order.
    """
    fixed = {key for key in assignments if key[0] in pinned}
    return _plan(_vacate_brokers(assignments, racks, gone), racks, assignments.keys() - fixed, fixed)


def spread_evenly(
    targets: Targets,
    racks: Mapping[int, str],
    gone: AbstractSet[int] = frozenset(),
    pinned: AbstractSet[str] = frozenset(),
) -> MovePlan:
    """Plan a `rebalance` of the user topics, and a separate one of the internal topics."""
    return sum((rebalance(group, racks, gone, pinned) for group in balancing_groups(targets) if group), MovePlan())


def balancing_groups(targets: Targets) -> list[Targets]:
    """Split the partitions into those of user topics and those of internal topics.

    The two are balanced separately: a broker with only internal partitions would look idle.
    """
    return [{(t, p): r for (t, p), r in targets.items() if (t in OWN_TOPICS) == own} for own in (False, True)]


def vacate(replicas: Sequence[int], leaving: Container[int], *, at_most: int) -> tuple[int, ...]:
    """Return `replicas` with vacancies in place of the `leaving` brokers. The preferred leader is the last to leave."""
    vacated = [broker for broker in reversed(replicas) if broker in leaving][:at_most]
    return tuple([VACANT if broker in vacated else broker for broker in replicas])


def _vacate_brokers(
    assignments: Targets,
    racks: Mapping[int, str],
    gone: AbstractSet[int],
    barred: Mapping[PartitionKey, Collection[int]] = frozendict(),
) -> Targets:
    """Return all partitions, with a vacancy for each replica on a `gone` broker that a live broker can take."""
    assert gone.isdisjoint(racks), "a broker that is gone is not live"
    vacated = dict(assignments)
    for key, replicas in assignments.items():
        if not gone.isdisjoint(replicas):
            vacated[key] = vacate(replicas, gone, at_most=len(racks.keys() - {*replicas, *barred.get(key, ())}))
    return vacated


def _plan(
    before: Targets,
    racks: Mapping[int, str],
    movable: Container[PartitionKey] = (),
    fixed: Container[PartitionKey] = (),
    barred: Mapping[PartitionKey, Collection[int]] = frozendict(),
) -> MovePlan:
    """Choose the brokers of each partition, its preferred leader, and the order of its followers.

    The vacancies are filled. The live replicas of the `movable` partitions may move too, and the `fixed` ones keep
    their order.
    """
    live, demands = sorted(racks), {}
    for key in sorted(before):
        held = frozenset(before[key]) - {VACANT}
        current = held.intersection(live) if key in movable else frozenset()
        allowed = [broker for broker in live if broker not in barred[key]] if key in barred else live
        kept = held - current
        demands[key] = Demand(len(before[key]) - len(kept), allowed, kept, current, key[0])
    changed = _balanced(before, demands, racks, fixed)

    # A partition's only replica is its leader too. If such replicas keep the leaders uneven, they are spread first.
    sole = {key: demand for key, demand in demands.items() if demand.count == len(before[key]) == 1}
    if sole and spread_of({**before, **changed}, live, LEADER) > 1:
        chosen = zip(sole, balance([*sole.values()], racks), strict=True)
        settled = {key: Demand(0, (), brokers, topic=key[0]) for key, brokers in chosen}
        other = _balanced(before, demands | settled, racks, fixed)
        changed = min(changed, other, key=lambda plan: spread_of({**before, **plan}, live, LEADER))

    # A plan that copies nothing leaves the followers alone, so that a balanced cluster needs no change.
    needed = _copies(before, changed)
    if needed:
        layouts = [
            Layout(each, frozenset(before[key]), frozenset(kept), keeps_order=key in fixed, topic=key[0])
            for key, each in changed.items()
            for kept in [{*demands[key].kept, *barred.get(key, ())}]
        ]
        unchanged = {key: replicas for key, replicas in before.items() if key not in changed}
        changed = dict(zip(changed, spread_followers(layouts, racks, settled=unchanged), strict=True))
    # That search may have taken a copy back. Another order of the followers alone is not worth a move.
    changed = {key: changed[key] for key in sorted(changed) if _essence(changed[key]) != _essence(before[key])}
    return MovePlan(changed, moves=_copies(before, changed), lower_bound=needed)


def _copies(before: Targets, changed: Targets) -> int:
    return sum([broker not in before[key] for key, replicas in changed.items() for broker in replicas])


def _essence(replicas: Sequence[int]) -> tuple[int, set[int]]:
    """Return the preferred leader and the brokers."""
    return replicas[0], set(replicas)


def _balanced(
    before: Targets, demands: Mapping[PartitionKey, Demand], racks: Mapping[int, str], fixed: Container[PartitionKey]
) -> Targets:
    """Balance the replicas, and then the leaders among them. Return the partitions that this changes."""
    changed, elections = {}, {}
    for key, brokers in zip(demands, balance([*demands.values()], racks), strict=True):
        replicas = before[key]
        if not brokers.issuperset(replicas):
            replicas = changed[key] = _filled_with(brokers, replicas)
        if candidates := [broker for broker in replicas if broker in racks]:
            # A broker that is down but keeps its replica stays the preferred leader, so that it leads when it returns.
            if key in fixed or replicas[0] not in racks:
                elections[key] = Demand(0, (), {candidates[0]}, topic=key[0])
            else:
                elections[key] = Demand(1, candidates, current=brokers & {before[key][0]}, topic=key[0])
    leaders = balance([*elections.values()], dict.fromkeys(racks, ""))
    for (key, election), (leader,) in zip(elections.items(), leaders, strict=True):
        if election.count and leader != election.allowed[0]:
            changed[key] = _led_by(leader, changed.get(key, before[key]))
    return changed


def _filled_with(brokers: set[int], positions: Sequence[int]) -> tuple[int, ...]:
    """Return `brokers` as a list of replicas, in which those that stay keep their `positions`."""
    newcomers = iter(sorted(brokers.difference(positions)))
    return tuple([broker if broker in brokers else next(newcomers) for broker in positions])


def _led_by(leader: int, replicas: Sequence[int]) -> tuple[int, ...]:
    return (leader, *[broker for broker in replicas if broker != leader])
