"""Turns a part of the model's history into a list of observed changes, in the order of their times."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from operator import attrgetter
from typing import Final, Literal, NamedTuple, cast

from brokerdemo.broker import znodes
from brokerdemo.common import event_types as ev
from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.common.event_types import BaseEvent, is_a
from brokerdemo.common.events import JSON, is_internal, partition_of
from brokerdemo.common.internal_topics import OWN_TOPICS
from brokerdemo.observe.model import entities
from brokerdemo.observe.model.entities import BrokerChange, ControllerChange, PartitionChange, Process, ServerChange
from brokerdemo.observe.model.failover import vacant_ns
from brokerdemo.observe.model.history import Entry, Occurrence, time_of
from brokerdemo.observe.model.outages import BRIEF_NS, Cause, OutageChange, Stall
from brokerdemo.observe.model.settings import TOPIC_CONFIGS
from brokerdemo.observe.model.state import State
from brokerdemo.observe.statements import types as t
from brokerdemo.observe.statements.types import ProcessStep, ReplicaStep, WritesStep
lazy from brokerdemo.faults.kinds import kind_of

BURST_NS: Final = 250 * NS_PER_MS
"""Similar changes of partitions are merged if they happen within this time, and others within `TOGETHER_NS`."""
TOGETHER_NS: Final = 50 * NS_PER_MS
SLOW_GAP_NS: Final = 2 * NS_PER_S
"""Slow writes belong to one period unless they are further apart than this."""

_PROCESS_STEPS: Final = {
    "broker_continued": ProcessStep.RESUMED,
    "controller_resigned": ProcessStep.RESIGNED,
    "coordination_resumed": ProcessStep.CONNECTED,
    "coordination_suspended": ProcessStep.DISCONNECTED,
    "disk_failed": ProcessStep.DISK_FAILED,
    "session_expired": ProcessStep.FOUND_SESSION_ENDED,
    "session_given_up": ProcessStep.GAVE_UP_SESSION,
}
_OPPOSITES: Final = {ReplicaStep.LEFT_ISR: ReplicaStep.JOINED_ISR, ReplicaStep.REMOVED: ReplicaStep.ADDED}
_OF_PARTITIONS: Final = (t.LeaderChanged, t.ReplicaChanged, t.Truncated, t.WritesChanged)

type Listed = t.Change | t.Rebalanced | t.SlowWrites


class Observed(NamedTuple):
    """A statement with its time. If several changes were merged, the time and the evidence are those of the last."""

    t_ns: int
    statement: Listed
    evidence: BaseEvent


def observed_in(history: Sequence[Entry], state: State) -> list[Observed]:
    """Return the changes in these entries. Those of internal topics are left out where a user's topic has the same."""
    return merged_in(without_internal(dated_in(history, state)), history, state)


def dated_in(history: Sequence[Entry], state: State) -> list[Observed]:
    """Return the changes in these entries in the order of their times, each with a single subject."""
    entries = _without_corrections([*_without_brief_outages(history)])
    return sorted(_dated(entries, state), key=attrgetter("t_ns"))


def merged_in(selected: Iterable[Observed], history: Sequence[Entry], state: State) -> list[Observed]:
    """Merge similar ones among some changes from `dated_in`, and add the slow writes and the votes of the history."""
    changes = _merged(sorted(selected, key=attrgetter("t_ns")))
    return sorted([*changes, *_slow_writes(history), *_votes(history, len(state.voters()))], key=attrgetter("t_ns"))


# --- the statements for one entry


def _statements(entry: Entry, state: State) -> Iterable[Listed]:
    """Return the statements for one entry of the history, each with a single subject. Many entries have none."""
    match entry:
        case PartitionChange():
            return _of_partition(entry)
        case OutageChange():
            return _of_outage(entry)
        case BrokerChange():
            registration = _of_listing(entry) if state.is_external else _of_registration(entry)
            return [*registration, *_of_process(entry)]
        case ControllerChange() if state.is_external:  # its API shows neither `/master` nor the epoch
            return [] if entry.after is None else [t.ControllerElected((entry.after.broker,), None)]
        case ControllerChange():
            return _of_controller(entry)
        case ServerChange():
            return _of_server(entry)
        case entities.ConditionChange() | Occurrence():
            statement = _of_event(entry.evidence, state)
            return [] if statement is None else [statement]
    return []  # a `Stall`, which `_slow_writes` handles


def _of_controller(change: ControllerChange) -> Iterator[Listed]:
    if change.before is not None:
        yield t.ZnodeChanged((znodes.MASTER,), exists=False)
    if change.after is not None:
        yield t.ControllerElected((change.after.broker,), change.after.epoch)


def _of_server(change: ServerChange) -> Iterator[Listed]:
    """Yield the start of a coordination server, and its new role in an ensemble."""
    who, before, after = (change.server,), change.before, change.after
    has_started_up = before is not None and before.process is Process.STARTING and after.process is Process.RUNNING
    if is_a(change.evidence, ev.ProcessStarted):
        yield t.ProcessChanged(who, ProcessStep.STARTED)
    elif has_started_up and after.role is None:  # for a member of an ensemble, its role says more
        yield t.ProcessChanged(who, ProcessStep.ACCEPTS_CLIENTS)
    if after.role is not None and (before is None or (before.role, before.leader) != (after.role, after.leader)):
        # A server that is `looking` has no leader, and its `epoch` is still that of its previous one.
        yield t.RoleChanged(who, after.role, after.leader, after.epoch if after.leader else None)


def _of_outage(change: OutageChange) -> Iterator[Listed]:
    """Yield the beginning or the end of an outage. A new cause is news only if writes are now rejected."""
    names = (str(change.key),)
    if change.after is None:
        yield t.WritesChanged(names, WritesStep.ALL_RESUMED if change.was_last else WritesStep.RESUMED)
    elif change.after is Cause.TOO_FEW_IN_SYNC:
        yield t.WritesChanged(names, WritesStep.TOO_FEW_IN_SYNC)
    elif change.before is None:
        yield t.WritesChanged(names, WritesStep.STOPPED)


def _of_registration(change: BrokerChange) -> Iterator[Listed]:
    """Yield the deletion or the creation of `/workers/<id>`."""
    old_epoch, new_epoch = (None if broker is None else broker.epoch for broker in (change.before, change.after))
    # An epoch that merely becomes known belongs to a znode that existed before.
    is_created = new_epoch not in (None, old_epoch) and entities.UNKNOWN_EPOCH not in (old_epoch, new_epoch)
    if change.is_loss or is_created:
        yield t.ZnodeChanged((f"{znodes.WORKERS}/{change.broker}",), exists=is_created)


def _of_listing(change: BrokerChange) -> Iterator[Listed]:
    """Yield the change of a registration in an external cluster, whose metadata only lists the live brokers."""
    if change.is_loss:
        yield t.ProcessChanged((change.broker,), ProcessStep.UNLISTED)
    elif is_a(change.evidence, ev.BrokerRegistered):
        yield t.ProcessChanged((change.broker,), ProcessStep.LISTED)
    else:
        yield from _of_registration(change)


def _of_process(change: BrokerChange) -> Iterator[Listed]:
    """Yield what a broker's process has done. Its exit is an `Occurrence`."""
    who, before, after, event = (change.broker,), change.before, change.after, change.evidence["event"]
    was_fenced = before is not None and before.is_fenced
    if after is None:
        yield t.ProcessChanged(who, ProcessStep.REMOVED)
    elif event == "process_started":
        yield t.ProcessChanged(who, ProcessStep.STARTED)
    elif event == "broker_stopping":
        yield t.ProcessChanged(who, ProcessStep.STOPPING)
    # Either event may leave the fence as it was. Example: `broker_fenced` arrives after the broker was killed.
    elif event in ("broker_fenced", "broker_unfenced") and after.is_fenced != was_fenced:
        fenced = ProcessStep.SERVES_IN_DOUBT if change.evidence.get("keeps_serving") else ProcessStep.FENCED
        yield t.ProcessChanged(who, fenced if after.is_fenced else ProcessStep.UNFENCED)


def _of_partition(change: PartitionChange) -> Iterator[Listed]:
    """Yield the changes of a partition's leader, ISR and replicas, or the creation or deletion of its topic."""
    key, before, after = change.key, change.before, change.after
    # The partition is new, is deleted, or had no state written yet. There are no two states to compare.
    if before is None or after is None or before.leader_epoch == entities.UNKNOWN_EPOCH:
        is_created = before is None and after is not None and after.leader_epoch <= 0
        # Partition 0 stands for its topic. One that is first seen at a later epoch is older than the recording.
        if key.partition == 0 and key.topic not in OWN_TOPICS and (is_created or after is None):
            yield t.TopicChanged((key.topic,), exists=is_created)
        return
    names = (str(key),)
    of_replicas = list(_of_replicas(names, before, after))
    # One read of the znodes may find several changes. A replica is added and joins the ISR before it is elected.
    yield from (step for step in of_replicas if step.broker == after.leader)
    if after.leader != before.leader:
        yield t.LeaderChanged(names, before.leader, after.leader, after.leader_epoch)
    if change.is_takeover:
        yield t.ReplicaChanged(names, after.leader, ReplicaStep.LEADS)
    yield from (step for step in of_replicas if step.broker != after.leader)


def _of_replicas(
    names: tuple[str, ...], before: entities.Partition, after: entities.Partition
) -> Iterator[t.ReplicaChanged]:
    """Yield the changes of a partition's replicas and ISR."""
    if not before.is_assigned:
        return  # its replicas were only inferred, so a difference need not be a change
    # Until an event reports the ISR of a new partition, all replicas stand in for it, even those on dead brokers.
    is_first_isr = before.isr_stamp.leader_epoch == entities.UNKNOWN_EPOCH and after.leader_epoch == before.leader_epoch
    unclean_leader = {after.leader} if after.isr == (after.leader,) else set()
    differences = {
        ReplicaStep.ADDED: set(after.replicas) - set(before.replicas),
        # A leader that was not in the ISR is elected uncleanly. It has not caught up with anybody.
        ReplicaStep.JOINED_ISR: set(after.isr) - set(before.isr) - unclean_leader,
        ReplicaStep.LEFT_ISR: set() if is_first_isr else set(before.isr) - set(after.isr),
        ReplicaStep.REMOVED: set(before.replicas) - set(after.replicas),
    }
    for step, brokers in differences.items():
        yield from (t.ReplicaChanged(names, broker, step) for broker in sorted(brokers))


def _of_truncation(event: ev.LogTruncated, state: State) -> t.Truncated:
    """Describe a truncation, with the number of acknowledged records among the removed ones if that is known."""
    name, begin, end = partition_of(event), event["from_offset"], event["to_offset"]
    # Acknowledged records are tracked only for users' partitions.
    is_counted = state.losses.are_counted and not is_internal(name)
    acknowledged = state.losses.count_among(name, begin, end) if is_counted else None
    return t.Truncated((name,), event["broker"], end - begin, acknowledged)


def _of_event(event: BaseEvent, state: State) -> Listed | None:
    """Return the statement that an event makes by itself, whatever it has changed in the state."""
    if is_a(event, ev.FaultInjected) and event.get("part_of", event["fault"]) != event["fault"]:
        return None  # the first part of a client's fault stands for all
    if is_a(event, ev.FaultInjected):
        return t.FaultBegan((event["target"],), event)
    if is_a(event, ev.StopBegan):
        return t.StopBegan(tuple(event["brokers"]), event["stop"], event["action"])
    if is_a(event, ev.FaultHealed) and kind_of(event).pauses:
        return t.ProcessChanged((event["target"],), ProcessStep.RESUMED)
    # A request fault is healed at the instant at which it is triggered, so its end gets no row.
    if is_a(event, ev.FaultHealed) and not kind_of(event).is_instant:
        return t.FaultHealed((event["fault"],), part_of=event.get("part_of", ""))
    # The exit of the prober gets no row: it is no part of the cluster that clients use.
    if is_a(event, ev.ProcessExited) and ("broker" in event or event["process"].startswith("coordination")):
        return t.ProcessChanged((event.get("broker", event["process"]),), ProcessStep.EXITED)
    if step := _PROCESS_STEPS.get(event["event"]):
        return t.ProcessChanged((cast("JSON", event).get("broker", "the supervisor"),), step)
    # For an external cluster, this event only tells the model the `min.insync.replicas` that was read from a topic.
    if is_a(event, ev.ConfigApplied) and not state.is_external:
        is_internal_topic = event["znode"].removeprefix(TOPIC_CONFIGS) in OWN_TOPICS
        return None if is_internal_topic else t.ConfigChanged((event["znode"],), event["changed"])
    if is_a(event, ev.LogTruncated):
        return _of_truncation(event, state)
    if is_a(event, ev.LogDiscarded):
        return t.ReplicaChanged((partition_of(event),), event["broker"], ReplicaStep.DISCARDED)
    if is_a(event, ev.LogDamaged):
        return t.ReplicaChanged((partition_of(event),), event["broker"], ReplicaStep.FOUND_DAMAGE)
    if is_a(event, ev.LogRepaired):
        of_log = ReplicaStep.GAVE_UP if event["given_up"] else ReplicaStep.REPAIRED
        return t.ReplicaChanged((partition_of(event),), event["broker"], of_log)
    if is_a(event, ev.UncleanElection):
        return t.ReplicaChanged((partition_of(event),), event["leader"], ReplicaStep.ELECTED_UNCLEANLY)
    if is_a(event, ev.RecordsGivenUp) and event["records"]:
        return t.RecordsGivenUp(tuple(event["records"]))
    if is_a(event, ev.AlertChanged):
        return t.AlertChanged((event["alert"],), event["state"])
    if is_a(event, ev.GroupStoodStill):
        return t.Rebalanced((event["group"],), event["ms"])
    return None


# --- their times


def _dated(history: Sequence[Entry], state: State) -> Iterator[Observed]:
    """Yield each statement with the time of its evidence, corrected for events that have arrived out of order."""
    missed_ns = _times_missed(history)
    latest_ns: dict[object, int] = {}  # the time of each partition's latest statement
    for entry in history:
        for statement in _statements(entry, state):
            t_ns = time_of(entry)
            if isinstance(entry, OutageChange) and entry.was_last:
                # "All partitions take writes" must follow the changes of every partition.
                t_ns = latest_ns[entry.key] = max([t_ns, *latest_ns.values()])
            elif isinstance(entry, PartitionChange | OutageChange):
                # The changes of one partition keep the order in which the state has applied them.
                t_ns = latest_ns[entry.key] = max(t_ns, latest_ns.get(entry.key, 0))
            elif isinstance(statement, t.ZnodeChanged) and not statement.exists:
                # Several processes report a deletion, and the report that arrives first need not be the earliest. A
                # much earlier report is about an earlier registration.
                t_ns = min([t_ns, *(seen_ns for seen_ns in missed_ns[_owner(entry)] if t_ns - seen_ns < BURST_NS)])
            yield Observed(t_ns, statement, entry.evidence)


def _times_missed(history: Sequence[Entry]) -> defaultdict[int | None, list[int]]:
    """Return for each broker the times at which some process saw that one of its ephemeral znodes was gone."""
    missed_ns = defaultdict[int | None, list[int]](list)
    for entry in history:
        event = entry.evidence
        if is_a(event, ev.BrokerLost | ev.RegistrationEnded):
            missed_ns[event["broker"]].append(event["t_ns"])
        elif is_a(event, ev.ControllerElected) and isinstance(entry, ControllerChange) and entry.before:
            missed_ns[entry.before.broker].append(vacant_ns(event))
    return missed_ns


def _owner(entry: Entry) -> int | None:
    """Return the broker whose ephemeral znode an entry deletes: `/workers/<id>`, or `/master`."""
    if isinstance(entry, BrokerChange):
        return entry.broker
    return entry.before.broker if isinstance(entry, ControllerChange) and entry.before else None


# --- selecting and merging


def _without_brief_outages(history: Sequence[Entry]) -> Iterator[Entry]:
    """Leave out the outages that are not worth listing, such as the few milliseconds of a handover."""
    notable = _notable_outage_changes([entry for entry in history if isinstance(entry, OutageChange)])
    is_any_listed = False
    for entry in history:
        if not isinstance(entry, OutageChange):
            yield entry
        # If a brief outage is the last to end, its "all partitions take writes" also ends those that are listed.
        elif id(entry) in notable or (entry.was_last and is_any_listed):
            is_any_listed = not entry.was_last
            yield entry


def _notable_outage_changes(changes: Sequence[OutageChange]) -> set[int]:
    """Return the `id` of each change of an outage that is worth listing.

    The outages that began with the same event are listed all or not at all. They are listed if that event was a fault,
    or if one of them was not brief, began before these changes, or has not ended.
    """
    ongoing: dict[object, BaseEvent] = {}  # by partition: the event with which its outage began
    beginning_of: dict[int, int] = {}  # by the `id` of a change: the `id` of that event
    notable: set[int] = set()  # the `id` of each event whose outages are listed
    for change in changes:
        began_earlier = change.key not in ongoing and change.before is not None
        beginning = ongoing.setdefault(change.key, change.evidence)
        beginning_of[id(change)] = id(beginning)
        is_long = change.evidence["t_ns"] - beginning["t_ns"] >= BRIEF_NS
        if began_earlier or is_long or is_a(beginning, ev.FaultInjected):
            notable.add(id(beginning))
        if change.after is None:
            del ongoing[change.key]
    notable.update(map(id, ongoing.values()))
    return {change_id for change_id, beginning_id in beginning_of.items() if beginning_id in notable}


def _without_corrections(history: Sequence[Entry]) -> list[Entry]:
    """Leave out the end of a controller's term if a read has then found the same `/master`, and that finding too.

    Example: a client deletes the controller's `/workers/4`, from which the model infers that `/master` is gone too. A
    read 80 ms later still finds it. That was no election.
    """
    pairs = pairwise(entry for entry in history if isinstance(entry, ControllerChange))
    void = {id(observed) for end, read in pairs if end.before and end.before == read.after for observed in (end, read)}
    return [entry for entry in history if id(entry) not in void]


def without_internal(changes: Sequence[Observed]) -> Iterator[Observed]:
    """Leave out a change of an internal partition if a user's partition has a similar one at about the same time.

    "All partitions take writes" always stays, even if the last outage to end was that of an internal partition. It also
    counts as similar to "takes writes again".
    """

    def is_of_internal(change: Listed) -> bool:
        return isinstance(change, _OF_PARTITIONS) and is_internal(change.subjects[0]) and not _is_barrier(change)

    def kind(change: Listed) -> object:
        return WritesStep.RESUMED if t.variant_of(change) is WritesStep.ALL_RESUMED else t.variant_of(change)

    # Time is divided into slots of `BURST_NS`. "About the same time" is the same slot or an adjacent one.
    of_users = {
        (kind(observed.statement), observed.t_ns // BURST_NS)
        for observed in changes
        if not is_of_internal(observed.statement)
    }
    for observed in changes:
        nearby = ((kind(observed.statement), observed.t_ns // BURST_NS + offset) for offset in (-1, 0, 1))
        if not is_of_internal(observed.statement) or of_users.isdisjoint(nearby):
            yield observed


def _merged(changes: Iterable[Observed]) -> Iterator[Observed]:
    """Merge changes that differ only in their subjects, and happen at about the same time.

    Example: broker 2 leaves the ISR of demo/0, and then that of demo/3. That is one row, at the time of the second.
    A row thus moves down as it grows. It is closed as soon as that could reverse two changes of one subject.
    """
    groups: dict[int, list[Observed]] = {}  # by the number of the first member, in the order of the last
    open_groups: dict[object, int] = {}  # by merge key: the number of the group that can still grow
    latest: dict[object, tuple[object, int]] = {}  # by subject: the merge key and the group of its latest change
    for number, observed in enumerate(changes):
        statement, key, subject = observed.statement, _merge_key(observed.statement), _subject(observed.statement)
        # Close the groups that must stay above this change.
        for previous_key, previous in (latest[s] for s in (subject, _precondition(statement)) if s in latest):
            if open_groups.get(previous_key) == previous:
                del open_groups[previous_key]
        # Begin a group unless a recent one is open.
        if key not in open_groups or observed.t_ns - groups[open_groups[key]][0].t_ns > _window_ns(statement):
            open_groups[key] = number
        first = open_groups[key]
        groups[first] = groups.pop(first, [])  # this moves it to the end
        groups[first].append(observed)
        latest[subject] = key, first
        if _is_barrier(statement):
            open_groups.clear()
    return map(_combined, groups.values())


def _subject(statement: Listed) -> object:
    """Return what a statement says has changed, such as one broker's membership in one ISR."""
    if isinstance(statement, t.ReplicaChanged):
        # Leaving and joining an ISR have the same subject, so `_merged` keeps their order. So do removing and adding.
        return _OPPOSITES.get(statement.step, statement.step), statement.subjects[0], statement.broker
    return type(statement), str(statement.subjects[:1]), getattr(statement, "broker", None)


def _precondition(statement: Listed) -> object:
    """Return the subject that must be listed first: a replica is added, then joins the ISR, and only then leads."""
    match statement:
        case t.LeaderChanged(names, _, new):
            return ReplicaStep.JOINED_ISR, names[0], new
        case t.ReplicaChanged(names, broker, ReplicaStep.JOINED_ISR):
            return ReplicaStep.ADDED, names[0], broker
    return None


def _window_ns(statement: Listed) -> int:
    """Return for how long after its first change a group accepts others.

    The beginning of an outage gets the short window, because a merged row has the time of its last change.
    """
    begins_outage = t.variant_of(statement) is WritesStep.STOPPED
    return BURST_NS if isinstance(statement, _OF_PARTITIONS) and not begins_outage else TOGETHER_NS


def _is_barrier(statement: Listed) -> bool:
    """Return True if no earlier change may be merged with a later one: a command begins, or the last outage ends."""
    if isinstance(statement, t.FaultBegan):
        # `kill 1,3` injects two faults, and only the first begins the command.
        return statement.injected["fault"] not in statement.injected.get("injected_with", ())[1:]
    return t.variant_of(statement) is WritesStep.ALL_RESUMED


def _merge_key(statement: Listed) -> object:
    """Return a value that is equal for the statements that can share a row. By default, only `subjects` may differ."""
    match statement:
        case t.LeaderChanged(_, old, new):
            return t.LeaderChanged, old, new  # the leader epochs may differ
        case t.Truncated(_, broker, _, acknowledged):
            return t.Truncated, broker, acknowledged is None  # counts are added up, so all or none must be known
        case t.WritesChanged(_, WritesStep.RESUMED | WritesStep.ALL_RESUMED):
            return WritesStep.RESUMED  # "all partitions take writes" replaces the resumptions just before it
        case t.FaultBegan() | t.StopBegan() | t.ControllerElected() | t.Rebalanced():
            return object()  # it equals no other key
    return type(statement), repr(statement[1:])  # `repr`, because the settings of a `ConfigChanged` are not hashable


def _combined(group: Sequence[Observed]) -> Observed:
    """Return the last change of a group, with the subjects of all. Counts add up, and differing epochs are dropped."""
    statements, last = [observed.statement for observed in group], group[-1]
    subjects = tuple(subject for statement in statements for subject in statement.subjects)
    combined = last.statement._replace(subjects=subjects)  # type: ignore[arg-type]  # they all have the same type
    if isinstance(combined, t.LeaderChanged) and any(statement[1:] != combined[1:] for statement in statements):
        combined = combined._replace(epoch=None)
    if isinstance(combined, t.Truncated):
        parts = [statement for statement in statements if isinstance(statement, t.Truncated)]
        combined = combined._replace(records=sum(truncation.records for truncation in parts))
        # By `_merge_key`, all counts are known if one is. `or 0` is only for the type checker.
        if combined.acknowledged is not None:
            combined = combined._replace(acknowledged=sum(truncation.acknowledged or 0 for truncation in parts))
    return last._replace(statement=combined)


def _slow_writes(history: Iterable[Entry]) -> Iterator[Observed]:
    """Yield one statement for each period of slow writes, whichever of the prober's partitions they concern."""
    periods: list[list[Stall]] = []
    for stall in (entry for entry in history if isinstance(entry, Stall)):  # in the order of their ends
        period = [stall]
        # A long stall can reach back over several earlier periods, and joins them.
        while periods and stall.began_ns - periods[-1][-1].evidence["t_ns"] < SLOW_GAP_NS:
            period = periods.pop() + period
        periods.append(period)
    for period in periods:
        began_ns, longest_ns = min(wait.began_ns for wait in period), max(wait.longest_ns for wait in period)
        names, ended = tuple({str(wait.key): None for wait in period}), period[-1].evidence
        lasted_ms = (ended["t_ns"] - began_ns) / NS_PER_MS
        yield Observed(began_ns, t.SlowWrites(names, longest_ns / NS_PER_MS, lasted_ms), ended)


def _votes(history: Iterable[Entry], voters: int) -> Iterator[Observed]:
    """Yield each changed vote. As in ZooKeeper's FastLeaderElection, votes compare by epoch, zxid and server id."""
    votes: dict[str, ev.CoordinationVoted] = {}
    for change in history:
        if not isinstance(change, ServerChange) or change.after.observes:
            continue
        vote = change.evidence
        if not is_a(vote, ev.CoordinationVoted):
            continue
        before, votes[change.server] = votes.get(change.server), vote
        # Every election begins with a vote for oneself, which is no news. A restart begins again at a lower round.
        if before is None or vote["leader"] == change.server or vote["round"] < before["round"]:
            continue
        # The candidate's own vote may be reported later than this one.
        choices = {vote["leader"]: vote["leader"]}
        choices |= {name: ballot["leader"] for name, ballot in votes.items() if ballot["round"] == vote["round"]}
        count = list(choices.values()).count(vote["leader"])
        voted = t.Voted((change.server,), vote["leader"], _deciding_field(vote, before), count, voters)
        yield Observed(vote["t_ns"], voted, vote)


def _deciding_field(vote: ev.CoordinationVoted, before: ev.CoordinationVoted) -> Literal["epoch", "zxid", "id"]:
    """Return the first field in which a server's new candidate beats its previous one."""
    if vote["epoch"] > before["epoch"]:
        return "epoch"
    return "zxid" if vote["zxid"] > before["zxid"] else "id"
