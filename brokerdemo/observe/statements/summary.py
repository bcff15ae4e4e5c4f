"""Shortens a list of changes to what a reader of `timeline` needs. `timeline --verbose` lists the others too."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import Final, NamedTuple

from brokerdemo.broker import znodes
from brokerdemo.common.durations import NS_PER_S
from brokerdemo.common.event_types import BaseEvent
from brokerdemo.common.events import is_internal
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.model.entities import NO_LEADER, PartitionChange
from brokerdemo.observe.model.history import Entry
from brokerdemo.observe.model.state import State
from brokerdemo.observe.statements import types as t
from brokerdemo.observe.statements.changes import BURST_NS, Listed, Observed, dated_in, merged_in, without_internal
from brokerdemo.observe.statements.conditions import grouped
from brokerdemo.observe.statements.types import ProcessStep, ReplicaStep, WritesStep

ONE_PLAN_NS: Final = 2 * NS_PER_S
"""Reassignments that begin and end within this time of each other may share a row."""
REGISTERS_WITHIN_NS: Final = 2 * NS_PER_S
"""A registration within this time of the broker's start is routine."""


class _Move(NamedTuple):
    """The finished reassignment of one partition."""

    partition: str
    old: tuple[int, ...]
    new: tuple[int, ...]
    began_ns: int
    ended_ns: int
    evidence: BaseEvent
    elections: list[t.LeaderChanged]
    """The changes of its leader that get no row of their own. `_without_steps_of` adds them."""


def summary_of(history: Sequence[Entry], state: State) -> list[Observed]:
    """Return the changes in these entries, with one statement for similar reassignments, and without routine steps."""
    dated, moves = dated_in(history, state), list(_finished_moves(history))
    # Without a user's topic, the internal partitions are all that there is to show.
    if state.has_user_topics:
        moves = [move for move in moves if not is_internal(move.partition)]
    steps = _without_registrations_after_start(_without_steps_of(moves, [*without_internal(dated)]))
    needed = [observed for observed in steps if not _is_routine(observed.statement, state)]
    # `new_coordinators` needs the unfiltered `dated`, because the filters drop changes of `__consumer_offsets`.
    rows = [*merged_in([*needed, *new_coordinators(dated, state)], history, state), *_reassignments(moves)]
    return sorted(rows, key=lambda observed: observed.t_ns)


def new_coordinators(dated: Sequence[Observed], state: State) -> Iterator[Observed]:
    """Yield a statement for each group whose partition of `__consumer_offsets` has got another leader."""
    groups = {str(key): names for key, names in state.groups_by_partition().items()}
    for t_ns, change, evidence in dated:
        if isinstance(change, t.LeaderChanged):
            for group in groups.get(change.subjects[0], ()):
                yield Observed(t_ns, t.CoordinatorChanged((group,), change.old, change.new), evidence)


def _is_routine(change: Listed, state: State) -> bool:
    """Return True for a change that explains nothing that has happened to a user's partitions or groups."""
    match change:
        case t.ProcessChanged(step=ProcessStep.DISCONNECTED | ProcessStep.CONNECTED):
            # The supervisor has lost or regained its connection. Coordination servers on this host have their own
            # rows, but for an external coordination service, nothing else shows the outage.
            return bool(state.servers)
        case t.Truncated(acknowledged=0):
            return True  # the producers send those records again
        case t.LeaderChanged(names, old, new) if NO_LEADER in (old, new):
            return False  # an offline partition delays the recovery, even if it is an internal one
        # An unclean election can lose acknowledged records, such as the committed offsets of a user's group.
        # So can damage.
        case t.ReplicaChanged(
            step=ReplicaStep.ELECTED_UNCLEANLY | ReplicaStep.FOUND_DAMAGE | ReplicaStep.REPAIRED | ReplicaStep.GAVE_UP
        ):
            return False
        case t.LeaderChanged(names) | t.ReplicaChanged(names) | t.Truncated(names):
            return is_internal(names[0]) and state.has_user_topics
    return False


def _without_registrations_after_start(dated: Iterator[Observed]) -> Iterator[Observed]:
    """Leave out `/workers/2 is created` just after `broker 2 starts`. A registration that comes late is news."""
    started_ns: dict[str, int] = {}
    for observed in dated:
        match observed.statement:
            case t.ProcessChanged((broker,), ProcessStep.STARTED):
                started_ns[f"{znodes.WORKERS}/{broker}"] = observed.t_ns
            case t.ZnodeChanged((path,), exists=True) if path in started_ns:
                if observed.t_ns - started_ns.pop(path) < REGISTERS_WITHIN_NS:
                    continue
        yield observed


# --- reassignments


def _finished_moves(history: Sequence[Entry]) -> Iterator[_Move]:
    """Yield the reassignments that have changed a partition's replicas. A cancelled one keeps its separate steps."""
    began: dict[TopicPartition, tuple[tuple[int, ...], int]] = {}  # the old replicas, and the time
    for entry in history:
        if not isinstance(entry, PartitionChange):
            continue
        key, before, after, event = entry
        # The partition is new or deleted, or its replicas were only inferred. There are no old and new ones to compare.
        if before is None or after is None or not before.is_assigned:
            began.pop(key, None)
        elif after.moving:
            # `original` is set only if the partition was already moving. `replicas` then includes the added ones.
            began.setdefault(key, (before.original or before.replicas, event["t_ns"]))
        else:
            # If the move began before this history, its last change stands for its beginning.
            old, began_ns = began.pop(key, (before.original or before.replicas, event["t_ns"]))
            # The sets are equal after a cancellation, a mere reordering, or a change of only the leader or the ISR.
            if set(old) != set(after.replicas):
                yield _Move(str(key), old, after.replicas, began_ns, event["t_ns"], event, [])


def _without_steps_of(moves: Sequence[_Move], dated: Sequence[Observed]) -> Iterator[Observed]:
    """Leave out the changes of leaders and replicas that the single row of a finished reassignment implies."""
    by_partition = defaultdict[str, list[_Move]](list)
    for move in moves:
        by_partition[move.partition].append(move)
    out: set[str] = set()  # the partitions that take no writes at this point of the list
    for observed in dated:
        match change := observed.statement:
            case t.WritesChanged(names, WritesStep.STOPPED | WritesStep.TOO_FEW_IN_SYNC):
                out.update(names)
            case t.WritesChanged(names):
                out.difference_update(names)
            case t.LeaderChanged((name,)) | t.ReplicaChanged((name,)):
                during = (
                    m for m in by_partition[name] if m.began_ns - BURST_NS <= observed.t_ns <= m.ended_ns + BURST_NS
                )
                if own := next((move for move in during if _is_step_of(move, change, is_out=name in out)), None):
                    if isinstance(change, t.LeaderChanged):
                        own.elections.append(change)
                    continue
        yield observed


def _is_step_of(move: _Move, change: t.LeaderChanged | t.ReplicaChanged, *, is_out: bool) -> bool:
    """Return True if a reassignment implies a change that has happened during it.

    Example: broker 4 joins the ISR and takes over from broker 1, which leaves it. If the partition `is_out` at that
    time, broker 1 has failed instead, and the list must show that.
    """
    match change:
        case t.LeaderChanged():
            return not is_out
        # An old replica that joins the ISR had fallen out of it, which the reassignment does not explain.
        case t.ReplicaChanged(_, broker, ReplicaStep.JOINED_ISR):
            return broker not in move.old
        case t.ReplicaChanged(_, broker, ReplicaStep.LEFT_ISR):
            return broker not in move.new and not is_out
    return change.step in (ReplicaStep.ADDED, ReplicaStep.REMOVED)


def _reassignments(moves: Sequence[_Move]) -> Iterator[Observed]:
    """Yield one statement for a plan that moves replicas from some brokers to others, or else for equal moves.

    Example: "replicas move from broker 2 to brokers 1,3,4,5". If a broker both lost and gained replicas, that sentence
    would name it on both sides. Only moves with the same old and new replicas then share a statement.
    """
    for plan in chain.from_iterable(map(_split_by_end, _plans(moves))):
        left = {broker for move in plan for broker in move.old if broker not in move.new}
        is_one_way = left.isdisjoint(broker for move in plan for broker in move.new if broker not in move.old)
        rows = [plan] if is_one_way else [same for _, same in grouped(((move.old, move.new), move) for move in plan)]
        for row in rows:
            last = max(row, key=lambda move: move.ended_ns)
            leaders = tuple(
                t.MovedLeader(move.partition, change.old, change.new) for move in row for change in move.elections
            )
            replicas = tuple(t.MovedReplicas(move.old, move.new) for move in row)
            statement = t.Reassigned(tuple(move.partition for move in row), replicas, leaders)
            yield Observed(last.ended_ns, statement, last.evidence)


def _plans(moves: Sequence[_Move]) -> list[tuple[_Move, ...]]:
    """Group the moves that began together. A pause, or a second move of the same partition, begins the next plan."""
    plans: list[dict[str, _Move]] = []
    previous_ns = 0
    for move in sorted(moves, key=lambda move: move.began_ns):
        if not plans or move.began_ns - previous_ns > ONE_PLAN_NS or move.partition in plans[-1]:
            plans.append({})
        plans[-1][move.partition], previous_ns = move, move.began_ns
    return [tuple(plan.values()) for plan in plans]


def _split_by_end(plan: Sequence[_Move]) -> list[tuple[_Move, ...]]:
    """Group the moves of a plan that ended together, because a row has the time of its last move.

    Example: demo/0 moves within 200 ms, but demo/2 waits 12 s for a broker that is cut off. These are two rows.
    """
    parts: list[list[_Move]] = []
    for move in sorted(plan, key=lambda move: move.ended_ns):
        if not parts or move.ended_ns - parts[-1][-1].ended_ns > ONE_PLAN_NS:
            parts.append([])
        parts[-1].append(move)
    return [tuple(sorted(part, key=lambda move: move.began_ns)) for part in parts]
