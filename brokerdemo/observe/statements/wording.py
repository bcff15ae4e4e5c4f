"""The sentence for each statement, and the fixed sentences with which a caption explains a term."""

import re
from collections.abc import Collection, Mapping
from typing import Final

from brokerdemo.common import copy_progress
from brokerdemo.common.durations import readable_ms
from brokerdemo.common.events import (
    describe_given_up,
    describe_rejection,
    in_display_order,
    is_internal,
)
from brokerdemo.common.moments import REPLICATED
from brokerdemo.common.plurals import describe_offsets, listed, noun_for, plural, some
from brokerdemo.common.process_names import processes_name
from brokerdemo.common.samples import NAMED_PARTITIONS_MAX
from brokerdemo.common.suggestions import suggest
from brokerdemo.observe.model.entities import NO_LEADER
from brokerdemo.observe.model.outages import Cause
from brokerdemo.observe.statements import types as t
from brokerdemo.observe.statements.types import (
    Method,
    Missing,
    NoLoss,
    ProcessStep,
    RecoveryVerdict,
    ReplicaStep,
    WritesStep,
)
lazy from brokerdemo.faults.active import lasting_fault
lazy from brokerdemo.faults.kinds import kind_of

NEEDS_LOAD: Final = "only writes can show the effect of a slow link or a disk fault, and there was no load"
REPLICAS_MOVE: Final = "replicas move"
_NO_CLIENTS: Final = {
    "refused": "no broker has refused a client because of {fault}",
    "connected": "no open connection depends on the old credential",
    "unknown": "the open connections of {brokers} are unknown: there was no answer",
}
_NO_PROGRESS: Final = "the reassignment of {partitions} makes no progress: "

# In these templates, `[is|are]` stands for the singular and the plural.
_WORDS: Final[Mapping[object, str]] = {
    ProcessStep.STARTED: "start[s|]",
    ProcessStep.STOPPING: "begin[s|] a controlled shutdown",
    ProcessStep.EXITED: "exit[s|]",
    ProcessStep.RESUMED: "resume[s|]",
    ProcessStep.REMOVED: "[is|are] removed",
    ProcessStep.FENCED: "[fences itself|fence themselves]",
    ProcessStep.SERVES_IN_DOUBT: "[doubts its|doubt their] registration, but [keeps|keep] serving clients",
    ProcessStep.UNFENCED: "[has confirmed its|have confirmed their] registration",
    ProcessStep.RESIGNED: "resign[s|] as the controller",
    ProcessStep.DISK_FAILED: "report[s|] a disk failure",
    ProcessStep.GAVE_UP_SESSION: "[gives up its session|give up their sessions]",
    ProcessStep.FOUND_SESSION_ENDED: "[learns that its session has|learn that their sessions have] ended",
    ProcessStep.LISTED: "[is|are] listed in the metadata",
    ProcessStep.UNLISTED: "[is|are] no longer listed in the metadata",
    ProcessStep.ACCEPTS_CLIENTS: "accept[s|] clients",
    ProcessStep.DISCONNECTED: "loses its connection to the coordination service",
    ProcessStep.CONNECTED: "is connected to the coordination service again",
    ReplicaStep.LEADS: "broker {broker} leads {partitions}",
    ReplicaStep.LEFT_ISR: "broker {broker} leaves the ISR of {partitions}",
    ReplicaStep.JOINED_ISR: "broker {broker} joins the ISR of {partitions}",
    ReplicaStep.ADDED: "reassignment: broker {broker} gets a replica of {partitions}",
    ReplicaStep.REMOVED: "reassignment: broker {broker} loses its replica of {partitions}",
    ReplicaStep.DISCARDED: "broker {broker} discards its log of {partitions}",
    ReplicaStep.ELECTED_UNCLEANLY: "unclean election of broker {broker} for {partitions}",
    ReplicaStep.FOUND_DAMAGE: "broker {broker} finds damage in its log of {partitions}",
    ReplicaStep.REPAIRED: "broker {broker} has repaired its log of {partitions}",
    ReplicaStep.GAVE_UP: "broker {broker} gives up the damaged records of {partitions}",
    WritesStep.STOPPED: "{partitions} take[s|] no writes with acks=all",
    WritesStep.TOO_FEW_IN_SYNC: "{partitions} reject[s|] writes with acks=all: ISR too small",
    WritesStep.RESUMED: "{partitions} take[s|] writes again",
    WritesStep.ALL_RESUMED: "all partitions take writes",
    RecoveryVerdict.RECOVERED: "writable after {time}",
    RecoveryVerdict.RECOVERED_AT_LAST: "writable again: the last outage ended at +{time}",
    RecoveryVerdict.WAS_SLOW: "all partitions acknowledged writes within 1 s again at +{time}",
    RecoveryVerdict.NO_OUTAGE: "no outage was seen",
    RecoveryVerdict.NO_OUTAGE_SO_FAR: "no outage was seen so far",
    RecoveryVerdict.NO_FAILOVER: "no failover was seen",
    RecoveryVerdict.NOT_RECOVERED: "not writable yet",
    RecoveryVerdict.IS_SLOW: "writes are delayed",
    RecoveryVerdict.NOT_CHECKED: "not judged yet: the final check of the partitions is pending",
    RecoveryVerdict.NEEDS_LOAD: f"not judged: {NEEDS_LOAD}",
    NoLoss.FINAL: "your topics lost no acknowledged record",
    NoLoss.SO_FAR: "your topics have lost no acknowledged record so far",
    NoLoss.ONLY_LATER: "your topics lost no acknowledged record until they were writable",
    NoLoss.NOT_JUDGED: "losses in your topics are not judged: acknowledgements were not counted",
    Method.CERTIFICATE: "the supervisor ends a dead broker's session at once, because the kernel proves the death",
    Method.TIMEOUT: "a session expires one session timeout after its last heartbeat",
    Method.SIMULATED_POWER_CUT: "the death certificate is simulated: a real power cut costs the session timeout",
    Method.EXIT_SEEN: "the process ended without a command: times count from when that was seen",
    Method.DELETION_SEEN: "a client deleted the znode: times count from when that was seen",
    Missing.CONTROLLER: "there is no controller",
    Missing.ELECTION: "/master belongs to no registered broker",
    Missing.ENSEMBLE_LEADER: "no coordination server leads the others",
    Missing.COORDINATION: "the coordination service does not answer, so this is the last known state",
    t.PartitionState.UNDER_REPLICATED: "{partitions} [is|are] under-replicated: {brokers} {are} not in sync",
    t.PartitionState.PROBER_WAITS: "the prober's writes to {count} of its partitions wait for more than 1 s",
    t.PartitionState.WATERMARK_WAITS: "the high watermark of {partitions} waits for {brokers}",
    t.PartitionState.TRANSACTION_OPEN: "a transaction is open on {partitions}",
    t.PartitionState.MOVING: "moving replicas: {partitions} to {brokers}",
    t.PartitionState.MOVE_LACKS_LEADER: _NO_PROGRESS + "there is no leader to copy from",
    t.PartitionState.MOVE_LACKS_BROKER: _NO_PROGRESS + "{brokers} is not live",
    t.PartitionState.MOVE_COPIES_NOTHING: _NO_PROGRESS
    + f"{{brokers}} has copied nothing for more than {t.NO_PROGRESS_S} s",
    t.PartitionState.MOVE_AWAITS_ISR: _NO_PROGRESS + "{brokers} is not in sync",
    t.PartitionState.MOVE_AWAITS_REPAIR: _NO_PROGRESS + "it waits for the repair of the damaged log on {brokers}",
    t.PartitionState.MOVE_AWAITS_CHECK: "the reassignment of {partitions} removes replicas only once one that stays "
    "has checked its log",
    t.PartitionState.ON_REMOVED_BROKER: "{partitions} still [has a replica|have replicas] on the removed {brokers}",
    Cause.NO_LEADER: "there is no leader",
    Cause.LEADER_GONE: "the leader does not serve",
    Cause.LEADER_PAUSED: "the leader does not respond",
    Cause.TAKING_OVER: "the leader epoch has just changed",
    Cause.CUT_FROM_CLIENTS: "the leader is cut from its clients",
    Cause.TOO_FEW_IN_SYNC: "fewer replicas than min.insync.replicas={min_isr} are in sync",
    Cause.FOLLOWER_CUT: "the leader waits for an in-sync replica that cannot fetch from it",
    Cause.FOLLOWER_SILENT: "the leader waits for an in-sync replica that is silent",
    Cause.STALLED: "a write of the prober has waited for more than 1 s",
}
_ACTIONS: Final = {
    "restart": "{who} shut[s|] down for a restart",
    "remove": "{who} shut[s|] down to be removed",
    "pause": "{who} [is|are] paused by another program",
    "drain": "a drain of {who} begins",
    "reassign": "a reassignment begins",
    "elect": "leaders return to their preferred replicas",
}
_ROLES: Final = {
    "looking": "{who} look[s|] for a leader",
    "leader": "{who} leads the ensemble, epoch {epoch}",
    "follower": "{who} follow[s|] {leader}",
    "observer": "{who} observe[s|] {leader}",
}
_VOTE_ORDER: Final = {
    "epoch": "The candidate has seen a later epoch.",
    "zxid": "The candidate's history is longer.",
    "id": "The candidate's history is as long, and its number is higher.",
}
_REPAIRS: Final = {
    "undetected": "the broker has not found the damage yet",
    "gone": "the damage is gone, without a repair",
    "pending": "its repair is pending",
    "unavailable": "no live replica has those records",
    "given_up": "those records are being given up",
}
_STATES: Final = {"unregistered": "not registered", "draining": "being drained, and receive[s|] no replicas"}
_EFFECTS: Final = {
    "offline": "[is|are] offline",
    "rejecting": "reject[s|] writes with acks=all",
    "waiting": "take[s|] no writes with acks=all",
}

_TERMS: Final[Mapping[object, str]] = {
    ProcessStep.STOPPING: "In a controlled shutdown, a broker asks for other leaders before it exits.",
    ProcessStep.RESUMED: "A paused process does not know what has happened meanwhile.",
    ProcessStep.FENCED: "By default, a broker that is unsure of its registration rejects requests.",
    ProcessStep.SERVES_IN_DOUBT: "As in Kafka, it takes writes until it learns that it was replaced.",
    ProcessStep.FOUND_SESSION_ENDED: "The coordination service rejects every request of a session that has ended.",
    ProcessStep.GAVE_UP_SESSION: "A broker that cannot act stops its heartbeats, so that others can take over.",
    ReplicaStep.LEADS: "A new leader serves once it has learned of its election.",
    ReplicaStep.LEFT_ISR: "The high watermark waits for the in-sync replicas (ISR), and for no others.",
    ReplicaStep.JOINED_ISR: "A replica joins the ISR once it has every committed record.",
    ReplicaStep.ADDED: "A new replica first copies the leader's log, and then joins the ISR.",
    ReplicaStep.REMOVED: "A broker deletes the log of a replica that is no longer assigned to it.",
    ReplicaStep.ELECTED_UNCLEANLY: "Such a leader may lack acknowledged records.",
    ReplicaStep.FOUND_DAMAGE: "A broker verifies the checksums of what it reads.",
    ReplicaStep.REPAIRED: "A broker rebuilds an index by itself, and copies records from other replicas.",
    WritesStep.STOPPED: "Such a write needs the leader and every in-sync replica.",
    WritesStep.TOO_FEW_IN_SYNC: "A write with acks=all needs at least min.insync.replicas in-sync replicas.",
    "looking": "Each first votes for itself, and tells the others.",
    "leader": "A leader needs a quorum of followers.",
    t.ZnodeChanged: "An ephemeral znode exists at most as long as the session of its broker.",
    t.ControllerElected: "The controller chooses the leaders of the partitions.",
    t.ConfigChanged: "Each broker watches its settings under /config.",
    t.LeaderChanged: "The controller elects the leader, and raises the leader epoch.",
    t.Truncated: "A follower removes records that the leader lacks.",
    t.AckedOnlyOn: "With acks=1, the leader acknowledges a record before its followers have it.",
    t.AwaitingAck: "With acks=all, the leader acknowledges a record once all in-sync replicas have it.",
    t.MovesDue: "The controller waits for reassign.delay.ms, because most brokers come back.",
    t.FirstAck: "The prober is a built-in client that writes continuously, with acks=all.",
    t.PartitionState.WATERMARK_WAITS: "Consumers read up to the high watermark, which all in-sync replicas have.",
    t.PartitionState.TRANSACTION_OPEN: "With read_committed, consumers read only up to the last stable offset (LSO).",
    t.MemberSilent: "A member keeps its partitions until its session ends.",
    t.MemberExpired: "No heartbeat has come for session.timeout.ms.",
    t.OwnerChanged: "Rebalance: a new owner starts at the committed offset.",
    t.ProducerGap: "A record waits until its acknowledgement leaves the broker.",
    t.ProducerSilent: "Brokers cannot tell whether a silent producer has anything to write.",
    t.TwoLeaders: "Without fencing, a broker that believes that it leads keeps taking writes.",
}


def say(statement: t.Statement, most: int = 3, written: Collection[str] = ()) -> str:
    """Word a statement, without a capital or a full stop. A long list names only `most` partitions.

    In a change, such a list begins with the partitions that are `written` to.
    """
    if isinstance(statement, t.Change):
        return _change(statement, most, written)
    if isinstance(statement, t.Measurement):
        return _measurement(statement, most)
    return _condition(statement, most)


def explain(statement: t.Statement) -> str:
    """Return the fixed sentence that explains a statement's term, or an empty string if none applies to it."""
    match statement:
        case t.Voted(by=by):
            return _VOTE_ORDER[by]
        case t.RoleChanged(role=role):
            return _TERMS.get(role, "")
        # A target that is a string is a coordination server. Brokers are numbers.
        case t.FaultBegan((str(), *_), injected) if kind_of(injected).pauses:
            return "A paused server keeps its connections, and answers nobody."
        case t.FaultBegan(_, injected):
            return kind_of(injected).explanation
        case t.ProducerGap(counts_from="estimate"):
            return "A gap is the time in which a producer waited, and a partition acknowledged none of its writes."
        case t.SessionLasts(brokers):
            znodes = some([f"/workers/{broker}" for broker in brokers], 2)
            return _inflect(f"The cluster reacts when the session[ ends|s end] and {znodes} [is|are] deleted.", brokers)
        case t.ZnodeChanged(exists=True):
            return "A broker registers by creating an ephemeral znode."
        case t.LeaderChanged(new=new) if new == NO_LEADER:
            return "The controller elects only a live replica that is known to have every committed record."
        # acks=1 is named as the cause only if every lost record is known to have been written with it.
        case t.RecordsLost(acks=acks):
            return _TERMS[t.AckedOnlyOn] if acks == ("1",) else "Their producers will not send them again."
        # If nobody has counted the acknowledged records, the field is None, and only the general sentence applies.
        case t.Truncated(acknowledged=int(acknowledged)):
            outcome = "The acknowledged ones are lost." if acknowledged else "Their producers can send them again."
            return f"{_TERMS[t.Truncated]} {outcome}"
    return _TERMS.get(t.variant_of(statement), "")


def sentence(text: str) -> str:
    """Add a full stop and a capital. A leading name such as `demo/0` keeps its case."""
    return f"{text[0].upper() if re.match('[a-z]+:? ', text) else text[0]}{text[1:]}."


def as_sentence(statement: t.Statement, most: int = 3, written: Collection[str] = ()) -> str:
    """Word a statement as a `sentence`. A leading client id keeps its case."""
    text = say(statement, most, written)
    begins_with_id = isinstance(statement, t.ProducerSilent) and statement.state in ("cut_off", "disconnected")
    return f"{text}." if begins_with_id else sentence(text)


def why(cause: Cause, min_isr: int, *, has_one_replica: bool = False) -> str:
    """Word the cause of an outage. `min_isr` is used only by `Cause.TOO_FEW_IN_SYNC`."""
    is_down = has_one_replica and cause is Cause.NO_LEADER
    return _WORDS[cause].format(min_isr=min_isr) + (", because the only replica is down" if is_down else "")


def partitions(names: Collection[str], most: int = 3, first: Collection[str] = ()) -> str:
    """Name some partitions. Internal ones are only counted, unless there are no others.

    A list that has to be shortened begins with those among `first`.
    """
    users = [name for name in in_display_order(names) if not is_internal(name)]
    if not users:
        return some(in_display_order(names), 1)
    internal = len(names) - len(users)
    if len(users) > most + 1:  # "and 1 more" would be no shorter than the name
        users.sort(key=lambda name: name not in first)
        return some(users, most) + (f" (plus {internal} internal)" if internal else "")
    return ", ".join(users) + (f" and {plural(internal, 'internal partition')}" if internal else "")


def _sampled(named: str, names: Collection[str]) -> str:
    """Say in the text for the partitions of a sample that there may be more, if it has as many as it may name."""
    return re.sub(r" and (?=\d+ more)", " and at least ", named) if len(names) >= NAMED_PARTITIONS_MAX else named


def _records_of(records: str, names: Collection[str], most: int, first: Collection[str] = ()) -> str:
    """Name the partitions of some records, so that `and 3 more` cannot be taken for a number of records."""
    named = partitions(names, most, first)
    return re.sub(r" and (\d+) more", r" and \1 more partitions", f"{records} of {named}", count=1)


def _inflect(template: str, subjects: Collection[object]) -> str:
    """Resolve each `[singular|plural]` in a template: `take[s|]` is `takes` for one subject, and else `take`."""
    return re.sub(r"\[(.*?)\|(.*?)]", r"\1" if len(subjects) == 1 else r"\2", template)


def _change(change: t.Change, most: int, written: Collection[str]) -> str:
    """Word an observed change. Each case is the sentence of one type of statement."""
    match change:
        case t.FaultBegan():
            return _fault(change)
        case t.StopBegan(brokers, _, action):
            return _inflect(_ACTIONS[action], brokers).format(who=processes_name(brokers))
        case t.FaultHealed():
            return _healing(change)
        case t.ProcessChanged(processes, step):
            return f"{processes_name(processes)} {_inflect(_WORDS[step], processes)}"
        case t.ZnodeChanged(paths, exists):
            return f"{some(sorted(paths), 2 * most)} {_inflect('[is|are]', paths)} {'created' if exists else 'deleted'}"
        case t.ControllerElected(nodes, None):
            return f"node {nodes[0]} is the controller"
        case t.ControllerElected(brokers, epoch):
            return f"broker {brokers[0]} creates /master, controller epoch {epoch}"
        case t.ConfigChanged(paths, settings):
            pairs = (f"{name} is unset" if value is None else f"{name}={value}" for name, value in settings.items())
            return f"{some(paths, most)}: {', '.join(pairs)}"
        case t.AlertChanged(alerts, state):
            return f"{noun_for(len(alerts), 'alert')} {some(alerts, most)} {_inflect('[is|are]', alerts)} {state}"
        case t.TopicChanged(topics, exists):
            verb = _inflect("[is|are] created" if exists else "[is|are] deleted", topics)
            return f"{noun_for(len(topics), 'topic')} {some(topics, most)} {verb}"
        case t.RoleChanged(servers, role, leader, epoch):
            return _inflect(_ROLES[role], servers).format(who=processes_name(servers), leader=leader, epoch=epoch)
        case t.Voted(servers, candidate, _, votes, voters):
            # `coordination:2` is shortened to `2`.
            voter, chosen = (str(name).partition(":")[2] for name in (servers[0], candidate))
            return f"server {voter} votes for {chosen}, which has {votes} of {voters} votes"
        case t.LeaderChanged(names):
            return f"{partitions(names, most, written)}: {_new_leader(change)}"
        case t.ReplicaChanged(names, broker, replica_step):
            return _WORDS[replica_step].format(broker=broker, partitions=partitions(names, most, written))
        case t.Reassigned():
            return f"{partitions(change.subjects, most, written)}: {_moves(change)}{_new_leaders(change, most)}"
        case t.CoordinatorChanged(groups, old, new):
            return f"{noun_for(len(groups), 'group')} {some(groups, most)}: coordinator {_succession(old, new)}"
        case t.Truncated(names, broker, records, acknowledged):
            kind = "unacknowledged record" if acknowledged == 0 else "record"
            return f"broker {broker} truncates {_records_of(plural(records, kind), names, most, written)}"
        case t.RecordsGivenUp(given_up):
            return "; ".join(describe_given_up(given_up))
        case t.WritesChanged(names, writes_step):
            return _inflect(_WORDS[writes_step], names).format(partitions=partitions(names, most, written))
        case t.MemberExpired(members, group, timeout_ms):
            return f"the session of consumer {members[0]} of {group} has expired after {timeout_ms / 1000:g} s"
        case t.OwnerChanged(names, member, group):
            taken = partitions(names, most, written) if len(names) <= most else plural(len(names), "partition")
            return f"consumer {member} of {group} takes over {taken}"


def _healing(healed: t.FaultHealed) -> str:
    faults, reports, whole = healed
    if reports:
        broken = kind_of(reports[0]).name
        return f"the {broken} of {processes_name([report['target'] for report in reports])} is healed"
    if whole:
        return f"{whole} is healed"
    return f"{listed(faults)} {_inflect('[is|are]', faults)} healed"


def _new_leader(changed: t.LeaderChanged) -> str:
    text = f"leader {_succession(changed.old, changed.new)}"
    if changed.new == NO_LEADER:
        return f"{text} (offline)"
    return text if changed.epoch is None else f"{text}, epoch {changed.epoch}"


def _succession(old: int, new: int) -> str:
    """Word a change of leader, as in `2 -> 3` or `none -> 2`."""
    return " -> ".join("none" if broker == NO_LEADER else str(broker) for broker in (old, new))


def _moves(reassigned: t.Reassigned) -> str:
    """Word equal moves as in `replicas 1,2,3 -> 4,2,3`, and others by the brokers that lose and gain replicas."""
    moves = set(reassigned.replicas)
    if len(moves) == 1:
        old, new = (",".join(map(str, replicas)) for replicas in reassigned.replicas[0])
        return f"replicas {old} -> {new}"
    left = processes_name(sorted({broker for old, new in moves for broker in old if broker not in new}))
    joined = processes_name(sorted({broker for old, new in moves for broker in new if broker not in old}))
    if left and joined:
        return f"replicas move from {left} to {joined}"
    return f"replicas are added on {joined}" if joined else f"replicas are removed from {left}"


def _new_leaders(reassigned: t.Reassigned, most: int) -> str:
    """Word the changes of leaders that belong to some moves, as an addition to their row."""
    if not (leaders := reassigned.leaders):
        return ""
    if len(leaders) == len(reassigned.subjects) and len({leader[1:] for leader in leaders}) == 1:
        return f", leader {_succession(*leaders[0][1:])}"
    return "; " + some((f"{name}: leader {_succession(old, new)}" for name, old, new in sorted(leaders)), most)


def _fault(began: t.FaultBegan) -> str:
    """Word the beginning of a fault, as in `broker 2 is killed`."""
    targets, injected = began
    kind = kind_of(injected)
    # A sentence names only the one target in `injected`, so several targets get the general one below.
    if len(targets) == 1 and kind.describe(targets[0]):  # as in `broker 2 is cut from clients`
        return lasting_fault(injected) if kind.affects_link_or_disk else kind.describe(targets[0])
    happens = "[is|are] asked to stop" if kind.is_asked_to_stop else kind.happens
    return f"{processes_name(targets)} {_inflect(happens, targets)}"


def _offset(ms: float) -> str:
    return ("-" if ms < 0 else "+") + readable_ms(abs(ms))


def _measurement(measurement: t.Measurement, most: int) -> str:
    """Word a measurement. Each case is the sentence of one type of statement."""
    match measurement:
        case t.Rebalanced(groups, ms):
            held_up = f"the rebalance itself held up some partitions for {readable_ms(ms)}"
            return f"group {some(groups, most)} has rebalanced: {held_up}"
        case t.SlowWrites(names, longest_ms, lasted_ms):
            # A period that is hardly longer than its longest wait is that wait, and needs no second figure.
            period = f", during the next {readable_ms(lasted_ms)}" if lasted_ms > 1.5 * longest_ms else ""
            return f"the prober waits up to {readable_ms(longest_ms)} for an ack from {partitions(names, most)}{period}"
        case t.RecordsLost(is_after_fault=True) | t.PartitionsOut(is_after_fault=True):
            return f"later, {say(measurement._replace(is_after_fault=False), most)}"
        case t.RecordsLost():
            return _loss(measurement, most)
        case t.OffsetsLost(()):
            return "consumer groups may have lost committed offsets"
        case t.OffsetsLost(names):
            whose = f"{_inflect('group[|s]', names)} {some(names, most)}"
            return f"{whose} {_inflect('[has|have]', names)} lost committed offsets, and may repeat or skip records"
        case t.TransactionLost(at_least):
            transactions = plural(at_least, "committed transaction")
            return f"at least {transactions} {noun_for(at_least, 'is', 'are')} aborted, because the commit is lost"
        case t.PartitionsOut():
            return _partitions_out(measurement, most)
        case t.ProducerGap():
            return _gap(measurement, most)
        case t.ProducerSilent():
            return _silence(measurement, most)
        case t.MoreProducers():
            return _not_shown(measurement)
        case t.GroupsOut():
            return _groups_out(measurement, most)
        case t.GroupStalled():
            return _group_stalled(measurement, most)
        case t.OutageLasted(names, began_ms, ms, is_slow):
            effect = "kept writes waiting over 1 s during" if is_slow else "took no writes for"
            length = f"{_inflect('[|up to ]', names)}{readable_ms(ms)}"
            return f"{partitions(names, most)} {effect} {length}, from +{readable_ms(began_ms)}"
        case t.Recovery(verdict, recovered_ms, overlapping):
            # The time is None only for verdicts whose words have no `{time}`.
            text = _WORDS[verdict].format(time=readable_ms(recovered_ms or 0))
            return text + (f" (overlapping faults: {some(overlapping, 6)})" if overlapping else "")
        case t.Replicated(None):
            return f"{REPLICATED}: not yet"
        case t.Replicated(replicated_ms, later):
            meanwhile = f" ({some(later)} began before that)" if later else ""
            return f"{REPLICATED}: after {readable_ms(replicated_ms or 0)}{meanwhile}"
        case t.Repaired(names, broker, state, repaired_ms):
            log = f"the log of {names[0]} on broker {broker}"
            if repaired_ms is None:
                return f"{log} is not repaired: {'see `status`' if state == 'pending' else _REPAIRS[state]}"
            outcome = "repaired and in sync" if state == "repaired" else "in sync, without its damaged records,"
            return f"{log} is {outcome} after {readable_ms(repaired_ms)}"
        case t.ClientRefused(client_id, principal, cause, ms, candidates):
            who = f"client {client_id!r} ({principal})" if client_id is not None else principal or "a TLS handshake"
            guess = f" (client unknown; it may be {some(map(repr, candidates))})" if candidates else ""
            return f"{who} was refused at {_offset(ms)}: {cause.replace('_', ' ')}{guess}"
        case t.StillConnected(client_id, brokers, ends_ms, is_healed):
            until = "the next reconnect" if ends_ms is None else f"its session ends at {_offset(ends_ms)}"
            depends = "still depended" if is_healed else "still depends"
            end = "when the fault was healed" if is_healed else f"until {until}"
            return f"client {client_id!r} {depends} on the old credential at {processes_name(brokers)} {end}"
        case t.NoClients(state, fault, brokers):
            return _NO_CLIENTS[state].format(fault=fault, brokers=processes_name(brokers) or "the brokers")
        case t.FirstAck(ms):
            return f"the prober's write is acknowledged after {readable_ms(ms)}"
        case t.LongestWait(_, until_ms):
            return f"longest wait of the prober: {_waited(measurement)} (measured until +{readable_ms(until_ms)})"
        case t.RecordsChecked(acks=acks):
            whose = f"acks={acks} client" if acks else "the prober's"
            return f"{_checked(measurement)} ({whose})"
        case t.Probed(check, longest, since) if longest is not None:
            period = f" since {since}" if since else ""
            return f"the prober: {_checked(check)}, longest wait {_waited(longest)}{period}"
        case t.Probed(check):
            return f"the prober: {_checked(check)}"
        case t.MachineBusy(load, cpus):
            return f"the machine was busy, with a load of {load:.1f} on {cpus} CPUs"
        case Method() | NoLoss():
            return _WORDS[measurement]


def _loss(lost: t.RecordsLost, most: int) -> str:
    records = _records_of(plural(lost.records, "acknowledged record"), lost.subjects, most)
    written = f" (acks={' and '.join(lost.acks)})" if lost.acks else ""
    aborted = ": a committed transaction is aborted" if lost.has_aborted else ""
    return f"{'' if lost.is_exact else 'up to '}{records} {noun_for(lost.records, 'is', 'are')} lost{written}{aborted}"


def _not_shown(more: t.MoreProducers) -> str:
    counts = {"more wait": more.waits, "more silence": more.silences, "more group": more.groups}
    omitted = listed([plural(count, noun) for noun, count in counts.items() if count])
    return f"not shown: {omitted}; --json has all {'clients' if more.groups else 'producers'}"


def _partitions_out(out: t.PartitionsOut, most: int) -> str:
    """Word the answer to "which of my partitions were out, and for how long?"."""
    names = out.subjects
    if not names:
        return "none of your partitions was out"
    # A user's only partition is named instead, as in "demo/0 has taken no writes".
    if out.is_ongoing and out.are_all and len(names) > 1:
        return f"no partition of yours takes writes with acks=all, for up to {readable_ms(out.ms)} so far"
    # A shortened list keeps the order of the subjects, of which the first matter most.
    named = some(names, most) if len(names) > most + 1 else partitions(names, most)
    length = f"{_inflect('[|up to ]', names)}{readable_ms(out.ms)}"
    if out.is_ongoing:
        text = f"{named} {_inflect('[has|have]', names)} taken no writes with acks=all for {length} so far"
    else:
        text = f"{named} took no writes with acks=all for {length}"
    return f"{text}, not counting slow writes" if out.omits_slow_writes else text


def _gap(gap: t.ProducerGap, most: int) -> str:
    length = readable_ms(gap.ms)
    if gap.is_ongoing:
        length = f"at least {length}" if gap.is_after_incident else f"{length} so far"
    text = (
        f"longest {'gap' if gap.counts_from == 'estimate' else 'wait'} of {gap.producer}: {length}, on {gap.partition}"
    )
    text += ", from its arrival at the leader" if gap.counts_from == "arrival" else ""
    text += f"; over 1 s also on {_sampled(partitions(gap.others, most), gap.others)}" if gap.others else ""
    return text + ("; a dead or paused broker may hide a longer one" if gap.may_be_hidden else "")


def _silence(silent: t.ProducerSilent, most: int) -> str:
    if silent.state == "disconnected":
        return f"{silent.producer} has disconnected"
    nothing = "no acknowledged write" if silent.has_tried else "no write"
    length = f"{'up to ' if len(silent.partitions) > 1 else ''}{readable_ms(silent.ms)}"
    if silent.is_ongoing:
        length = f"the last {readable_ms(silent.ms)}" if silent.is_after_incident else f"{length} so far"
    if silent.state == "cut_off":
        return f"{silent.producer} is cut off: {nothing} for {length}"
    where = f" to {_sampled(partitions(silent.partitions, most), silent.partitions)}" if silent.partitions else ""
    return f"{nothing} from {silent.producer}{where} for {length}"


def _group_stalled(stalled: t.GroupStalled, most: int) -> str:
    who, again = f"group {some(stalled.subjects, most)}", plural(stalled.read_again or 0, "record")
    if stalled.client_id is not None:
        whose = f"of one of the groups {some(stalled.subjects, most)}" if stalled.subjects[1:] else f"perhaps of {who}"
        who = f"a consumer with the shared client id {stalled.client_id} ({whose})"
    left = f"was left with no members and a lag of {stalled.left_lag}"
    if not stalled.ms:
        facts = [f"read {again} again"] * bool(stalled.read_again) + [left] * bool(stalled.left_lag)
        return f"{who} {', and '.join(facts)}"
    length = f"{_inflect('[|up to ]', stalled.partitions)}{readable_ms(stalled.ms)}"
    nothing = f"nothing of {_sampled(some(stalled.partitions, most), stalled.partitions)} for {length}"
    parts = [f"{who} has read {nothing} so far" if stalled.is_stalled else f"{who} read {nothing}"]
    if stalled.peak_lag:
        gone = (
            "is not gone yet" if stalled.caught_up_ms is None else f"was gone after {readable_ms(stalled.caught_up_ms)}"
        )
        parts.append(f"its lag rose to {stalled.peak_lag}, and {gone}")
    if stalled.read_again:
        parts.append(f"{again} read again")
    if stalled.outage:
        parts.append(f"it {_outage_of_groups(stalled.outage)}")
    if stalled.is_gone and stalled.is_ongoing:
        parts.append("it has no members")
    elif stalled.left_lag:
        parts.append(f"then the group {left}")
    return "; ".join(parts)


def _outage_of_groups(out: t.GroupsOut) -> str:
    times = {"had no coordinator": out.no_coordinator_ms, "could commit no offsets": out.no_commits_ms}
    facts = ", and ".join(f"{fact} for [|up to ]{readable_ms(ms)}" for fact, ms in times.items() if ms is not None)
    return _inflect(facts, out.subjects) + (" so far" if out.is_ongoing else "")


def _groups_out(out: t.GroupsOut, most: int) -> str:
    text = f"{noun_for(len(out.subjects), 'group')} {some(out.subjects, most)} {_outage_of_groups(out)}"
    if out.is_ongoing or out.resumed_ms is None:
        return text
    return f"{text}; its first heartbeat reached the new one after {readable_ms(out.resumed_ms)}"


def _checked(check: t.RecordsChecked) -> str:
    """Word the counts of a check. While records cannot be read back, it says nothing about losses."""
    records = plural(check.acked, "acknowledged record")
    if check.unreadable:
        return f"{check.unreadable} of {records} not read back by +{readable_ms(check.at_ms)}"
    return f"{check.lost} of {records} lost" + (f", {check.duplicates} stored twice" if check.duplicates else "")


def _waited(wait: t.LongestWait) -> str:
    return f"{'at least ' if wait.is_waiting else ''}{readable_ms(wait.ms)}"


def _awaited(offline: t.Offline) -> str:
    """Word the brokers that offline partitions wait for, and what their return brings about."""
    brokers = processes_name(offline.waiting_for)
    if offline.is_removed:
        return f"{brokers}, which {_inflect('[was|were]', offline.waiting_for)} removed"
    if offline.has_one_replica:
        return f"{brokers}, which has {_inflect('[its|their]', offline.subjects)} only replica"
    if offline.last_leader is None:
        return f"{brokers}, which may have records that no live broker has"
    if offline.waiting_for == (offline.last_leader.broker,):
        return f"{brokers}, the last leader, which is elected whatever it has lost"
    last_resort = f"the last leader, broker {offline.last_leader.broker}, is elected whatever it has lost"
    if len(offline.waiting_for) == 1:
        return f"{brokers}; if it returns from a kill or crash, {last_resort}"
    return f"{brokers}; one is enough unless it was killed or crashed; otherwise all must return, and {last_resort}"


def _moves_due(due: t.MovesDue) -> str:
    # A timer with less than half a second left is still ahead, so it must not read "in 0 s".
    when = f"in {max(1, round(due.in_ms / 1000))} s"
    if not due.is_lost:
        return f"broker {due.broker} gets its share of the replicas {when}"
    unless = "" if due.is_removed else ", unless it returns"
    return f"replicas of broker {due.broker} move to other brokers {when}{unless}"


def _availability(availability: t.Availability) -> str:
    state, count, total = availability
    if total == 0:
        return "the cluster has no topic yet"
    if state == "served":
        return "every partition is served"
    if state == "led":
        return "every partition has a leader"
    words = state if state == "offline" else "not writable with acks=all"
    return f"{count} of {plural(total, 'partition')} {noun_for(count, 'is', 'are')} {words}"


def _condition(condition: t.Condition, most: int) -> str:
    """Word a present condition. Each case is the sentence of one type of statement."""
    match condition:
        case t.FaultActive(fault):
            return f"{lasting_fault(fault)} ({fault['fault']})"
        case t.ProcessesAre(processes, state, reason):
            are = _inflect(f"[is|are] {_STATES.get(state, state)}", processes)
            return f"{processes_name(processes)} {are}" + (f": {reason}" if reason else "")
        case Missing.ELECTION:
            return f"{_WORDS[condition]}; to allow an election: {suggest('zk', 'delete', '/master')}"
        case Missing():
            return _WORDS[condition]
        case t.Offline(names):
            return f"{partitions(names, most)} {_inflect('[is|are]', names)} offline, waiting for {_awaited(condition)}"
        case t.Unwritable(names, effect, reason):
            return f"{partitions(names, most)} {_inflect(_EFFECTS[effect], names)}: {reason}"
        case t.PartitionsAre(names, partition_state, brokers):
            # `brokers` is empty if the high watermark waits, but no sample shows which in-sync replica is behind.
            who, are = processes_name(brokers) or "the ISR", _inflect("[is|are]", brokers)
            template = _inflect(_WORDS[partition_state], names)
            return template.format(partitions=partitions(names, most), count=len(names), brokers=who, are=are)
        case t.LogDamaged(names, broker, offsets, repair):
            where = f" at {describe_offsets(offsets)}" if offsets else ""
            return f"the log of {names[0]} on broker {broker} is damaged{where}: {_REPAIRS[repair]}"
        case t.TopicUnplaced(topic, needed, available) if needed > available:
            return f"topic {topic} has no partitions: it needs {needed} brokers, and {available} can take replicas"
        case t.TopicUnplaced(topic):
            return f"topic {topic} has no partitions: the controller has not placed it yet"
        case t.KeepsFencing(broker, reason):
            return f"broker {broker} keeps fencing itself: {reason}"
        case t.TwoLeaders(names, leader, stale):
            return f"{partitions(names, most)} {_inflect('[has|have]', names)} two leaders, {leader} and {stale}"
        case t.SessionLasts(brokers, state, left_ms):
            lasts = "[is|are] still open" if left_ms is None else f"last[s|] up to {left_ms / 1000:.1f} s more"
            template = f"[is|are] {state}, but [its session|their sessions] {lasts}"
            return f"{processes_name(brokers)} {_inflect(template, brokers)}"
        case t.CopyProgress(progress):
            return copy_progress.describe(progress)
        case t.MovesDue():
            return _moves_due(condition)
        case t.SettingRejected(brokers, rejection):
            return f"rejected by {processes_name(brokers)}: {describe_rejection(rejection)}"
        case t.Availability():
            return _availability(condition)
        case t.Copying(names, broker, offset, leader_end):
            return f"broker {broker} fills its new replica of {names[0]}: offset {offset} of {leader_end}"
        case t.AckedOnlyOn(names, broker, records):
            acked = f"{_records_of(plural(records, 'record'), names, most)} {noun_for(records, 'is', 'are')}"
            return f"{acked} acknowledged, but only on broker {broker}"
        case t.WouldBlock(names, brokers, is_removal):
            blocks = f"will block writes with acks=all to {partitions(names, most)}"
            action = "removing" if is_removal else "restarting"
            return f"{action} {processes_name(brokers)} {blocks}: too few other replicas are in sync"
        case t.AwaitingAck(names, records, includes_unsent):
            wait = noun_for(records, "waits", "wait") + ("" if includes_unsent else " at the leader")
            return f"{_records_of(plural(records, 'record'), names, most)} {wait} for an acknowledgement"
        case t.MemberSilent(member, group, member_state, lag):
            return f"consumer {member} of {group} is {member_state}" + (f", with a lag of {lag}" if lag else "")
