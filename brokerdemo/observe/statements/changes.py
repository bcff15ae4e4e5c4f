"""Turns a part of the model's history into a list of observed changes, in the order of their times."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Final, Literal, NamedTuple, TypeAlias

from brokerdemo import znodes
from brokerdemo.durations import NS_PER_MS, NS_PER_S
from brokerdemo.internal_topics import OWN_TOPICS
from brokerdemo.observe.event_types import CoordinationVoted, Event, LogTruncated
from brokerdemo.observe.events import is_internal, partition_of
from brokerdemo.observe.model import entities
from brokerdemo.observe.model.entities import BrokerChange, ControllerChange, PartitionChange, Process, ServerChange
from brokerdemo.observe.model.failover import vacant_ns
from brokerdemo.observe.model.history import Entry, Occurrence, time_of
from brokerdemo.observe.model.outages import BRIEF_NS, Cause, OutageChange, Stall
from brokerdemo.observe.model.state import TOPIC_CONFIGS, State
from brokerdemo.observe.statements import types as t
from brokerdemo.observe.statements.types import ProcessStep, ReplicaStep, WritesStep

BURST_NS: Final = 250 * NS_PER_MS
"""Similar changes of partitions are merged if they happen within this time, and others within `TOGETHER_NS`."""
TOGETHER_NS: Final = 50 * NS_PER_MS
SLOW_GAP_NS: Final = 2 * NS_PER_S
"""Slow writes belong to one period unless they are further apart than this."""

_BROKER_STEPS: Final = {
    "controller_resigned": ProcessStep.RESIGNED,
    "disk_failed": ProcessStep.DISK_FAILED,
    "session_expired": ProcessStep.FOUND_SESSION_ENDED,
    "session_given_up": ProcessStep.GAVE_UP_SESSION,
}
_OPPOSITES: Final = {ReplicaStep.LEFT_ISR: ReplicaStep.JOINED_ISR, ReplicaStep.REMOVED: ReplicaStep.ADDED}
_OF_PARTITIONS: Final = (t.LeaderChanged, t.ReplicaChanged, t.Truncated, t.WritesChanged)

Listed: TypeAlias = t.Change | t.Rebalanced | t.SlowWrites


class Observed(NamedTuple):
    """A statement with its time. If several changes were merged, the time and the evidence are those of the last."""

    t_ns: int
    statement: Listed
    evidence: Event


def observed_in(history: Sequence[Entry], state: State) -> list[Observed]:
    """Return the changes in these entries. Those of internal topics are left out where a user's topic has the same."""
    return merged_in(without_internal(dated_in(history, state)), history, state)


def dated_in(history: Sequence[Entry], state: State) -> list[Observed]:
    """Return the changes in these entries in the order of their times, each with a single subject."""
    entries = _without_corrections([*_without_brief_outages(history)])
    return sorted(_dated(entries, state), key=lambda one: one.t_ns)


def merged_in(selected: Iterable[Observed], history: Sequence[Entry], state: State) -> list[Observed]:
    """Merge similar ones among some changes from `dated_in`, and add the slow writes and the votes of the history."""
    changes = _merged(sorted(selected, key=lambda one: one.t_ns))
    return sorted([*changes, *_slow_writes(history), *_votes(history, len(state.voters()))], key=lambda one: one.t_ns)


# --- the statements for one entry


def _statements(entry: Entry, state: State) -> Iterator[Listed]:
    is_external = state.is_external
    match entry:
        case BrokerChange():
            yield from _of_broker(entry, is_external=is_external)
        case PartitionChange():
            yield from _of_partition(entry)
        case ControllerChange(before, after):
            if before is not None and not is_external:
                yield t.ZnodeChanged((znodes.MASTER,), exists=False)
            if after is not None:
                yield t.ControllerElected((after.broker,), None if is_external else after.epoch)
        case ServerChange(name, old, new):
            if entry.evidence["event"] == "process_started":
                yield t.ProcessChanged((name,), ProcessStep.STARTED)
            elif old and old.process is Process.STARTING and new.process is Process.RUNNING and not new.role:
                yield t.ProcessChanged((name,), ProcessStep.ACCEPTS_CLIENTS)
            if new.role and (old is None or (old.role, old.leader) != (new.role, new.leader)):
                yield t.RoleChanged((name,), new.role, new.leader, new.epoch if new.leader else None)
        case OutageChange(key, after=None):
            yield t.WritesChanged((str(key),), WritesStep.ALL_RESUMED if entry.was_last else WritesStep.RESUMED)
        case OutageChange(key, after=Cause.TOO_FEW_IN_SYNC):
            yield t.WritesChanged((str(key),), WritesStep.TOO_FEW_IN_SYNC)
        case OutageChange(key, before=None):
            yield t.WritesChanged((str(key),), WritesStep.STOPPED)
        case Occurrence(event) if event["event"] == "log_truncated":
            yield _of_truncation(event, state)
        case entities.ConditionChange() | Occurrence():
            if statement := _of_event(entry.evidence, is_external=is_external):
                yield statement


def _of_broker(change: BrokerChange, *, is_external: bool) -> Iterator[Listed]:
    who, before, after, event = (change.broker,), change.before, change.after, change.evidence["event"]
    old_epoch, new_epoch = (None if broker is None else broker.epoch for broker in (before, after))
    has_new_epoch = new_epoch not in (None, old_epoch) and entities.UNKNOWN_EPOCH not in (old_epoch, new_epoch)
    if is_external and (change.is_loss or event == "broker_registered"):
        yield t.ProcessChanged(who, ProcessStep.UNLISTED if change.is_loss else ProcessStep.LISTED)
    elif change.is_loss or has_new_epoch:
        yield t.ZnodeChanged((f"{znodes.WORKERS}/{change.broker}",), exists=has_new_epoch)
    if after is None:
        yield t.ProcessChanged(who, ProcessStep.REMOVED)
    elif event == "process_started":
        yield t.ProcessChanged(who, ProcessStep.STARTED)
    elif event == "broker_stopping":
        yield t.ProcessChanged(who, ProcessStep.STOPPING)
    elif event in ("broker_fenced", "broker_unfenced") and after.is_fenced != bool(before and before.is_fenced):
        yield t.ProcessChanged(who, ProcessStep.FENCED if after.is_fenced else ProcessStep.UNFENCED)


def _of_partition(change: PartitionChange) -> Iterator[Listed]:
    key, before, after = change.key, change.before, change.after
    if before is None or after is None or before.leader_epoch == entities.UNKNOWN_EPOCH:
        is_created = before is None and after is not None and after.leader_epoch <= 0
        if key.partition == 0 and key.topic not in OWN_TOPICS and (is_created or after is None):
            yield t.TopicChanged((key.topic,), exists=is_created)
        return
    names = (str(key),)
    if after.leader != before.leader:
        yield t.LeaderChanged(names, before.leader, after.leader, after.leader_epoch)
    if change.is_takeover:
        yield t.ReplicaChanged(names, after.leader, ReplicaStep.LEADS)
    unclean_leader = {after.leader} if after.isr == (after.leader,) else set()
    differences = {
        ReplicaStep.ADDED: set(after.replicas) - set(before.replicas),
        # A leader that was not in the ISR is elected uncleanly. It has not caught up with anybody.
        ReplicaStep.JOINED_ISR: set(after.isr) - set(before.isr) - unclean_leader,
        ReplicaStep.LEFT_ISR: set(before.isr) - set(after.isr),
        ReplicaStep.REMOVED: set(before.replicas) - set(after.replicas),
    }
    for step, brokers in differences.items() if before.is_assigned else ():
        yield from (t.ReplicaChanged(names, broker, step) for broker in sorted(brokers))


def _of_truncation(event: LogTruncated, state: State) -> t.Truncated:
    name, begin, end = partition_of(event), event["from_offset"], event["to_offset"]
    is_counted = state.counts_acks and not is_internal(name)
    return t.Truncated(
        (name,), event["broker"], end - begin, state.lost_among(name, begin, end) if is_counted else None
    )


def _of_event(event: Event, *, is_external: bool) -> Listed | None:
    match event["event"]:
        case "fault_injected":
            return t.FaultBegan((event["target"],), event)
        case "fault_healed" if event.get("kind", "pause") == "pause":
            return t.ProcessChanged((event["target"],), ProcessStep.RESUMED)
        case "fault_healed" if event["kind"] != "request":
            return t.FaultHealed((event["fault"],))
        case "process_exited" if "broker" in event or event["process"].startswith("coordination"):
            return t.ProcessChanged((event.get("broker", event["process"]),), ProcessStep.EXITED)
        case "controller_resigned" | "disk_failed" | "session_expired" | "session_given_up":
            return t.ProcessChanged((event["broker"],), _BROKER_STEPS[event["event"]])
        case "coordination_suspended":
            return t.ProcessChanged(("the supervisor",), ProcessStep.DISCONNECTED)
        case "coordination_resumed":
            return t.ProcessChanged(("the supervisor",), ProcessStep.CONNECTED)
        case "config_applied" if not is_external and event["znode"].removeprefix(TOPIC_CONFIGS) not in OWN_TOPICS:
            return t.ConfigChanged((event["znode"],), event["changed"])
        case "log_discarded":
            return t.ReplicaChanged((partition_of(event),), event["broker"], ReplicaStep.DISCARDED)
        case "unclean_election":
            return t.ReplicaChanged((partition_of(event),), event["leader"], ReplicaStep.ELECTED_UNCLEANLY)
        case "records_given_up" if event["records"]:
            return t.RecordsGivenUp(tuple(event["records"]))
        case "group_stood_still":
            return t.Rebalanced((event["group"],), event["ms"])
    return None


# --- their times


def _dated(history: Sequence[Entry], state: State) -> Iterator[Observed]:
    """Yield each statement with the time of its evidence, but keep the order of each partition's changes.

    Several processes report the end of a registration, and the report that arrives first need not be the earliest.
    """
    missed_ns = defaultdict[int | None, list[int]](list)
    for entry in history:
        event = entry.evidence
        if event["event"] == "broker_lost" or event["event"] == "registration_ended":
            missed_ns[event["broker"]].append(event["t_ns"])
        elif event["event"] == "controller_elected" and isinstance(entry, ControllerChange) and entry.before:
            missed_ns[entry.before.broker].append(vacant_ns(event))
    latest_ns: dict[object, int] = {}
    for entry in history:
        for statement in _statements(entry, state):
            t_ns = time_of(entry)
            if isinstance(entry, PartitionChange | OutageChange):
                is_last = isinstance(entry, OutageChange) and entry.was_last
                earlier_ns = latest_ns.values() if is_last else [latest_ns.get(entry.key, 0)]
                t_ns = latest_ns[entry.key] = max([t_ns, *earlier_ns])
            elif isinstance(statement, t.ZnodeChanged) and not statement.exists:
                t_ns = min([t_ns, *(seen_ns for seen_ns in missed_ns[_owner(entry)] if t_ns - seen_ns < BURST_NS)])
            yield Observed(t_ns, statement, entry.evidence)


def _owner(entry: Entry) -> int | None:
    if isinstance(entry, BrokerChange):
        return entry.broker
    return entry.before.broker if isinstance(entry, ControllerChange) and entry.before else None


# --- selecting and merging


def _without_brief_outages(history: Sequence[Entry]) -> Iterator[Entry]:
    """Leave out the outages that began with one event, if all of them were brief and that event was no fault."""
    began: dict[object, Event] = {}
    beginning_of: dict[int, int] = {}  # by the `id` of a change: the `id` of the event with which its outage began
    notable: set[int] = set()
    for change in (entry for entry in history if isinstance(entry, OutageChange)):
        is_older = change.key not in began and change.before is not None
        event = began.setdefault(change.key, change.evidence)
        beginning_of[id(change)] = id(event)
        if is_older or event["event"] == "fault_injected" or change.evidence["t_ns"] - event["t_ns"] >= BRIEF_NS:
            notable.add(id(event))
        if change.after is None:
            del began[change.key]
    notable.update(map(id, began.values()))
    is_any_listed = False
    for entry in history:
        if not isinstance(entry, OutageChange):
            yield entry
        elif beginning_of[id(entry)] in notable or (entry.was_last and is_any_listed):
            is_any_listed = not entry.was_last
            yield entry


def _without_corrections(history: Sequence[Entry]) -> list[Entry]:
    """Leave out the end of a controller's term if a read has then found the same `/master`, and that finding too."""
    pairs = pairwise(entry for entry in history if isinstance(entry, ControllerChange))
    void = {id(one) for end, read in pairs if end.before and end.before == read.after for one in (end, read)}
    return [entry for entry in history if id(entry) not in void]


def without_internal(changes: Sequence[Observed]) -> Iterator[Observed]:
    """Leave out a change of an internal partition if a user's partition has a similar one at about the same time."""

    def is_of_internal(change: Listed) -> bool:
        return isinstance(change, _OF_PARTITIONS) and is_internal(change.subjects[0]) and not _is_barrier(change)

    def kind(change: Listed) -> object:
        return WritesStep.RESUMED if t.variant_of(change) is WritesStep.ALL_RESUMED else t.variant_of(change)

    of_users = {(kind(one.statement), one.t_ns // BURST_NS) for one in changes if not is_of_internal(one.statement)}
    for one in changes:
        nearby = ((kind(one.statement), one.t_ns // BURST_NS + offset) for offset in (-1, 0, 1))
        if not is_of_internal(one.statement) or of_users.isdisjoint(nearby):
            yield one


def _merged(changes: Iterable[Observed]) -> Iterator[Observed]:
    """Merge similar changes. A group is closed when one of its subjects changes again, so their order is kept."""
    groups: dict[int, list[Observed]] = {}  # by the number of the first member, in the order of the last
    open_groups: dict[object, int] = {}
    latest: dict[object, tuple[object, int]] = {}
    for number, one in enumerate(changes):
        statement, key, subject = one.statement, _merge_key(one.statement), _subject(one.statement)
        for previous_key, previous in (latest[s] for s in (subject, _precondition(statement)) if s in latest):
            if open_groups.get(previous_key) == previous:
                del open_groups[previous_key]
        if key not in open_groups or one.t_ns - groups[open_groups[key]][0].t_ns > _window_ns(statement):
            open_groups[key] = number
        first = open_groups[key]
        groups[first] = groups.pop(first, [])
        groups[first].append(one)
        latest[subject] = key, first
        if _is_barrier(statement):
            open_groups.clear()
    return map(_combined, groups.values())


def _subject(statement: Listed) -> object:
    """Return what a statement says has changed, such as one broker's membership in one ISR."""
    if isinstance(statement, t.ReplicaChanged):
        return _OPPOSITES.get(statement.step, statement.step), statement.subjects[0], statement.broker
    return type(statement), str(statement.subjects[0]), getattr(statement, "broker", None)


def _precondition(statement: Listed) -> object:
    """Return the subject that must be listed first: a replica is added, then joins the ISR, and only then leads."""
    match statement:
        case t.LeaderChanged(names, _, new):
            return ReplicaStep.JOINED_ISR, names[0], new
        case t.ReplicaChanged(names, broker, ReplicaStep.JOINED_ISR):
            return ReplicaStep.ADDED, names[0], broker
    return None


def _window_ns(statement: Listed) -> int:
    begins_outage = t.variant_of(statement) is WritesStep.STOPPED
    return BURST_NS if isinstance(statement, _OF_PARTITIONS) and not begins_outage else TOGETHER_NS


def _is_barrier(statement: Listed) -> bool:
    """Return True if no earlier change may be merged with a later one: a command begins, or the last outage ends."""
    if isinstance(statement, t.FaultBegan):
        return statement.injected["fault"] not in statement.injected.get("injected_with", ())[1:]
    return t.variant_of(statement) is WritesStep.ALL_RESUMED


def _merge_key(statement: Listed) -> object:
    match statement:
        case t.LeaderChanged(_, old, new):
            return t.LeaderChanged, old, new
        case t.Truncated(_, broker, _, acknowledged):
            return t.Truncated, broker, acknowledged is None
        case t.WritesChanged(_, WritesStep.RESUMED | WritesStep.ALL_RESUMED):
            return WritesStep.RESUMED
        case t.FaultBegan() | t.ControllerElected() | t.Rebalanced():
            return object()
    return type(statement), repr(statement[1:])


def _combined(group: Sequence[Observed]) -> Observed:
    statements, last = [one.statement for one in group], group[-1]
    subjects = tuple(subject for statement in statements for subject in statement.subjects)
    combined = last.statement._replace(subjects=subjects)  # type: ignore[arg-type]  # they all have the same type
    if isinstance(combined, t.LeaderChanged) and any(statement[1:] != combined[1:] for statement in statements):
        combined = combined._replace(epoch=None)
    if isinstance(combined, t.Truncated):
        parts = [one for one in statements if isinstance(one, t.Truncated)]
        acknowledged = None if combined.acknowledged is None else sum(one.acknowledged or 0 for one in parts)
        combined = combined._replace(records=sum(one.records for one in parts), acknowledged=acknowledged)
    return last._replace(statement=combined)


def _slow_writes(history: Iterable[Entry]) -> Iterator[Observed]:
    periods: list[list[Stall]] = []
    for stall in (entry for entry in history if isinstance(entry, Stall)):  # in the order of their ends
        period = [stall]
        while periods and stall.began_ns - periods[-1][-1].evidence["t_ns"] < SLOW_GAP_NS:
            period = periods.pop() + period
        periods.append(period)
    for period in periods:
        began_ns, longest_ns = min(one.began_ns for one in period), max(one.longest_ns for one in period)
        names, ended = tuple({str(one.key): None for one in period}), period[-1].evidence
        lasted_ms = (ended["t_ns"] - began_ns) / NS_PER_MS
        yield Observed(began_ns, t.SlowWrites(names, longest_ns / NS_PER_MS, lasted_ms), ended)


def _votes(history: Iterable[Entry], voters: int) -> Iterator[Observed]:
    """Yield each changed vote. As in ZooKeeper's FastLeaderElection, votes compare by epoch, zxid and server id."""
    votes: dict[str, CoordinationVoted] = {}
    for change in history:
        if not isinstance(change, ServerChange) or change.after.observes:
            continue
        vote = change.evidence
        if vote["event"] != "coordination_voted":
            continue
        before, votes[change.server] = votes.get(change.server), vote
        if before is not None and vote["leader"] != change.server and before["round"] <= vote["round"]:
            by: Literal["epoch", "zxid", "id"] = "zxid" if vote["zxid"] > before["zxid"] else "id"
            by = "epoch" if vote["epoch"] > before["epoch"] else by
            # The candidate's own vote may be reported later than this one.
            choices = {vote["leader"]: vote["leader"]}
            choices |= {name: one["leader"] for name, one in votes.items() if one["round"] == vote["round"]}
            count = list(choices.values()).count(vote["leader"])
            yield Observed(vote["t_ns"], t.Voted((change.server,), vote["leader"], by, count, voters), vote)
