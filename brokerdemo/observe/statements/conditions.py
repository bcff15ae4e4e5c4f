"""Derives the present conditions of a cluster from the model's state."""

from collections.abc import Container, Hashable, Iterable, Iterator, Sequence

from brokerdemo.common.event_types import Outage
from brokerdemo.common.events import is_internal
from brokerdemo.common.internal_topics import PROBER_TOPIC
from brokerdemo.observe.model.entities import NO_LEADER, Broker, Partition, Process
from brokerdemo.observe.model.outages import Cause, cause_of
from brokerdemo.observe.model.state import State
from brokerdemo.observe.statements import types as t
from brokerdemo.observe.statements.wording import why


def grouped[V, K: Hashable](pairs: Iterable[tuple[K | None, V]]) -> list[tuple[K, tuple[V, ...]]]:
    """Group values by their keys, in the order of their first appearance. Values with an empty key are left out."""
    groups: dict[K, list[V]] = {}
    for key, value in pairs:
        if key:
            groups.setdefault(key, []).append(value)
    return [(key, tuple(values)) for key, values in groups.items()]


def of_processes(state: State) -> Iterator[t.Condition]:
    """Yield the brokers and coordination servers that are not live, and the roles that are vacant."""
    for word, brokers in grouped((_trouble(broker), number) for number, broker in sorted(state.brokers.items())):
        yield t.ProcessesAre(brokers, word)
    for name, server in sorted(state.servers.items()):
        if server.process in (Process.DEAD, Process.PAUSED):
            yield t.ProcessesAre((name,), "dead" if server.process is Process.DEAD else "paused")
    roles = {server.role for server in state.servers.values()}
    if any(roles) and "leader" not in roles:  # a standalone server has no role, and needs no leader
        yield t.Missing.ENSEMBLE_LEADER
    if not state.is_connected:
        yield t.Missing.COORDINATION
    if state.controller is None:
        yield t.Missing.CONTROLLER


def _trouble(broker: Broker) -> str | None:
    """Return the word for a broker that is not live, or None.

    A broker is `suspect` while it is fenced, or its process and its registration disagree. Say which, if possible.
    """
    if broker.state != "suspect":
        return None if broker.state == "live" else broker.state
    if broker.is_fenced:
        return "fenced"
    if broker.process is Process.DEAD:
        return "dead but registered"
    # Registered: its process is starting or shutting down. Unregistered: it runs without a `/workers/<id>`.
    return "suspect" if broker.is_registered else "unregistered"


def offline(state: State) -> list[t.Offline]:
    """Return the partitions that wait for a broker that is not live, unless they are only the prober's."""
    conditions = []
    waits = (
        ((awaited, len(partition.replicas) == 1, partition.last_leader), key)
        for key, partition in sorted(state.partitions.items())
        if (awaited := _awaited(state, partition))
    )
    for (brokers, is_single, last_leader), keys in grouped(waits):
        replicas = {str(key): state.partitions[key].replicas for key in keys if key.topic != PROBER_TOPIC}
        if not replicas:
            continue
        # An unclean election needs a live replica.
        electable = tuple(name for name in replicas if any(state.broker(b).state == "live" for b in replicas[name]))
        candidates = tuple(tuple(b for b in replicas[name] if state.broker(b).is_registered) for name in electable)
        condition = t.Offline(tuple(map(str, keys)), brokers, electable, None if is_single else last_leader, candidates)
        conditions.append(condition._replace(has_one_replica=is_single, is_removed=state.removed.issuperset(brokers)))
    return conditions


def _awaited(state: State, partition: Partition) -> tuple[int, ...]:
    """Return the brokers whose return an offline partition still waits for."""
    return tuple(sorted(broker for broker in partition.waiting_for if state.broker(broker).state != "live"))


def unwritable(state: State) -> list[t.Unwritable]:
    """Return the user partitions that take no writes with `acks=all`, except those that `offline` returns."""
    reasons = (
        ((cause.effect, why(cause, state.settings.min_isr(key, partition))), str(key))
        for key, partition in state.user_partitions().items()
        if (cause := cause_of(state, key, partition)) and not _awaited(state, partition)
    )
    return [t.Unwritable(names, effect, reason) for (effect, reason), names in grouped(reasons)]


def would_block(
    state: State, brokers: Sequence[int], known: Container[str] = (), *, is_removal: bool = False
) -> t.WouldBlock | None:
    """Return the partitions of users and their groups that take writes now, but not without one of these brokers.

    A restart stops one broker at a time, and a removal all of them.
    Leave out the partitions that are `known`. Return None if there is no other.
    """
    needed: dict[str, set[int]] = {}
    for key in [*state.user_partitions(), *state.groups_by_partition()]:
        partition = state.partitions[key]
        is_writable = cause_of(state, key, partition) in (None, Cause.TAKING_OVER)
        members = set(partition.isr).intersection(brokers)
        left = len(partition.isr) - (len(members) if is_removal else 1)
        if is_writable and members and left < state.settings.min_isr(key, partition) and str(key) not in known:
            needed[str(key)] = members
    blocking = tuple(sorted(set[int]().union(*needed.values())))
    return t.WouldBlock(tuple(needed), blocking, is_removal) if needed else None


def of_outages(outages: Iterable[Outage]) -> list[t.Unwritable | t.PartitionsAre]:
    """Return the conditions for the outages of a report or a check. Those of users' partitions come first."""
    reasons = (
        ((outage.get("cause") == Cause.STALLED.name.lower(), outage["effect"], outage["why"]), name)
        for outage in outages
        for name in outage["partitions"]
    )
    conditions = [
        t.PartitionsAre(names, t.PartitionState.PROBER_WAITS) if is_stall else t.Unwritable(names, effect, reason)
        for (is_stall, effect, reason), names in grouped(reasons)
    ]
    return sorted(conditions, key=lambda condition: all(map(is_internal, condition.subjects)))


def under_replicated(state: State) -> list[t.PartitionsAre]:
    """Return the user partitions that have a leader, but lack an in-sync replica."""
    missing = ((row.lagging, str(key)) for key, row in state.user_partitions().items() if row.leader != NO_LEADER)
    return [t.PartitionsAre(names, t.PartitionState.UNDER_REPLICATED, brokers) for brokers, names in grouped(missing)]


def moving(state: State) -> list[t.PartitionsAre]:
    """Return the user partitions that are being reassigned, grouped by the brokers that get a new replica."""
    adding = ((tuple(sorted(partition.adding)), str(key)) for key, partition in state.user_partitions().items())
    return [t.PartitionsAre(names, t.PartitionState.MOVING, to) for to, names in grouped(adding)]
