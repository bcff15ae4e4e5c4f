"""Derives the stages of reassignments, and each broker's load before and after, from the history."""

from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import pairwise
from math import inf

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.events import JSON
from brokerdemo.common.internal_topics import OWN_TOPICS
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.fault_report import BrokerLoad, Reassignment
from brokerdemo.observe.model.cluster_model import ClusterModel
from brokerdemo.observe.model.entities import PartitionChange
from brokerdemo.observe.model.history import time_of
from brokerdemo.observe.model.state import State


def reassignments_of(model: ClusterModel, begin_ns: int, end_ns: float = inf) -> list[Reassignment]:
    """Return the reassignments that have begun in a period. Moves that overlap in time are one reassignment."""
    rounds: list[list[PartitionChange]] = []
    moving: set[TopicPartition] = set()
    for change in model.history_between(begin_ns, end_ns):
        if not isinstance(change, PartitionChange):
            continue
        if _added(change) and not moving:
            rounds.append([])
        if rounds:
            rounds[-1].append(change)
        if _added(change):
            moving.add(change.key)
        elif change.after is None or not change.after.moving:
            moving.discard(change.key)
    moves_ns = [stop.t0_ns for stop in model.stops.values() if stop.began["action"] == "reassign"]
    # The first one starts from the state before the period, in which a lost broker still has its leaderships.
    bounds_ns: list[float] = [begin_ns]
    for earlier_ns, first_ns in pairwise(time_of(changes[0]) for changes in rounds):
        # A client's move may begin with an election, just before its new replicas are known.
        bounds_ns.append(max((t_ns for t_ns in moves_ns if earlier_ns < t_ns <= first_ns), default=first_ns))
    bounds_ns.append(end_ns)
    states = (model.state if t_ns == inf else model.state_before(int(t_ns)) for t_ns in bounds_ns)
    periods = zip(rounds, pairwise(states), bounds_ns[1:], strict=False)
    return [_reassignment(changes, before, after, until_ns) for changes, (before, after), until_ns in periods]


def _reassignment(changes: Sequence[PartitionChange], before: State, after: State, until_ns: float) -> Reassignment:
    """Describe one round of moves, given the states before it and at `until_ns`, when the next one begins."""
    new = {(change.key, broker) for change in changes for broker in _added(change)}
    kept = {(key, broker) for key, broker in new if broker in after.partition(key).replicas}
    cancelled = new - kept
    joins = _joins(changes, kept)
    sizes = [join.get("size_bytes") for join in joins]
    removals_ns = {(change.key, broker): time_of(change) for change in changes for broker in _removed(change)}
    of_users = (change for change in changes if change.key.topic not in OWN_TOPICS)
    takeovers_ns = [time_of(change) for change in of_users if change.is_takeover and time_of(change) < until_ns]

    # The time of each stage is that of its latest step so far. It is reported only once no step remains.
    began_ns = time_of(changes[0])
    # A replica had caught up when its leader decided to add it to the ISR, `write_ms` before the event.
    caught_up_ns = [join["t_ns"] - round(join.get("write_ms", 0) * NS_PER_MS) for join in joins]
    copied_ns = max([began_ns, *caught_up_ns])
    in_sync_ns = max([began_ns, *(join["t_ns"] for join in joins)])
    removed_ns = max([began_ns, *removals_ns.values()])
    leaders_ns = max([removed_ns, *takeovers_ns])
    is_copying = any(set(partition.adding) - set(partition.isr) for partition in after.partitions.values())
    is_moving = any(partition.moving for partition in after.partitions.values())
    unpreferred = sum(partition.replicas[:1] != (partition.leader,) for partition in after.user_partitions().values())
    return {
        "began_ns": began_ns,
        "copied_ns": None if is_copying else copied_ns,
        "in_sync_ns": None if is_copying else in_sync_ns,
        "removed_ns": None if is_moving else removed_ns,
        "leaders_ns": None if is_moving or unpreferred else leaders_ns,
        "replicas": sum(key.topic not in OWN_TOPICS for key, _broker in new),
        "internal_replicas": sum(key.topic in OWN_TOPICS for key, _broker in new),
        "copied": len(joins),
        "copied_bytes": None if None in sizes else sum(filter(None, sizes)),
        "cancelled": len(cancelled),
        "destinations": sorted({broker for _key, broker in kept}),
        "removed_from": sorted({broker for _key, broker in removals_ns.keys() - cancelled}),
        "unpreferred": unpreferred,
        "brokers": _loads(before, after),
    }


def _added(change: PartitionChange) -> set[int]:
    return set(change.after.adding) - set(change.before.replicas) if change.before and change.after else set()


def _removed(change: PartitionChange) -> set[int]:
    return set(change.before.replicas) - set(change.after.replicas) if change.before and change.after else set()


def _joins(changes: Iterable[PartitionChange], new: set[tuple[TopicPartition, int]]) -> list[JSON]:
    """Return the event that shows each of the `new` replicas in its ISR. The leader's own is the most detailed."""
    joins: dict[tuple[TopicPartition, int], JSON] = {}
    for key, _, after, evidence in sorted(changes, key=lambda change: "size_bytes" not in change.evidence):
        for broker in after.isr if after else ():
            joins.setdefault((key, broker), evidence)
    return [joins[replica] for replica in new & joins.keys()]


def _loads(before: State, after: State) -> list[BrokerLoad]:
    """Count each broker's replicas and leaderships of users' partitions."""
    users = [state.user_partitions().values() for state in (before, after)]
    held = [Counter(broker for row in rows for broker in row.replicas) for rows in users]
    led = [Counter(row.leader for row in rows) for rows in users]
    brokers = sorted({*held[0], *held[1], *after.brokers.keys() - after.removed})
    return [{"broker": b, "replicas": (held[0][b], held[1][b]), "leaders": (led[0][b], led[1][b])} for b in brokers]
