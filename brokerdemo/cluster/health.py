"""Derives a cluster's problems from its status. `status`, `restart` and the dashboard all show these sentences.

A cluster started by the first release omits `members`, `faults` and `prober` from its status, so these fields are read
with `get`.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, cast

from brokerdemo.durations import NS_PER_MS
from brokerdemo.observe.events import JSON, partition_name, some
from brokerdemo.observe.fault_kinds import are_cut, lasting_fault
from brokerdemo.observe.model.entities import Broker, Partition, Process, ScheduledMoves, Server
from brokerdemo.observe.model.outage_ends import describe
from brokerdemo.observe.model.outages import cause_of
from brokerdemo.observe.model.state import MIN_ISR, TOPIC_CONFIGS, State
from brokerdemo.observe.moments import end_of
from brokerdemo.plurals import noun_for
from brokerdemo.topic_partition import TopicPartition

if TYPE_CHECKING:
    from brokerdemo.cluster.replies import BrokerStatus, Status, TopicStatus
    from brokerdemo.observe.event_types import FaultInjected, Outage, PartitionStatus

NAMED_MAX = 6
"""The maximum number of partitions listed in a suggested command. Above it, their topics are listed instead."""


def partitions_of(topics: Iterable["TopicStatus"]) -> dict[str, "PartitionStatus"]:
    """Return the partitions of these topics, keyed by `topic/partition`."""
    return {partition_name(topic["name"], one["partition"]): one for topic in topics for one in topic["partitions"]}


def degraded(partitions: Collection["PartitionStatus"]) -> tuple[int, int]:
    """Return the number of under-replicated partitions and the number of offline partitions."""
    under = sum(1 for one in partitions if set(one["replicas"]) - set(one["isr"]))
    return under, sum(1 for one in partitions if one["leader"] < 0)


def problems(status: "Status") -> list[str]:
    """Return the reasons why the cluster is not healthy, one line each. `under_replicated` has the remaining ones."""
    return [
        *(f"{lasting_fault(fault)} ({fault['fault']})" for fault in status.get("faults", ())),
        *_of_processes(status),
        *waits(status),
        *_offline(status),
        *blocked_writes(status),
        *status.get("stalls", ()),
        *_rejected_settings(status),
    ]


def under_replicated(status: "Status") -> list[str]:
    """Describe the partitions that have a leader but lack an in-sync replica."""
    by_missing = defaultdict(list)
    for name, partition in partitions_of(status["topics"]).items():
        if partition["leader"] >= 0 and (missing := set(partition["replicas"]) - set(partition["isr"])):
            by_missing[brokers_are(missing)].append(name)
    return [f"{_are(names)} under-replicated: {missing} not in sync" for missing, names in by_missing.items()]


def unwritable(status: "Status") -> list["Outage"]:
    """Return the outages of the user partitions that have a leader, but acknowledge no write with acks=all."""
    state = _as_model(status)
    causes = {key: cause for key, one in state.partitions.items() if (cause := cause_of(state, key, one))}
    return describe(state, {key: cause for key, cause in causes.items() if cause.effect != "offline"}, now_ns=0)


def blocked_writes(status: "Status") -> list[str]:
    """Describe the outages of `unwritable`."""
    return [
        f"clients cannot write to {some(outage['partitions'])}{end_of(outage)}: {outage['why']}"
        for outage in unwritable(status)
    ]


def _as_model(status: "Status") -> State:
    """Return the model's state that a status shows, so that the model's rules apply. Its time is 0."""
    state = State()
    state.is_connected = status["coordination"]["state"] == "connected"
    processes = {"live": Process.RUNNING, "paused": Process.PAUSED, "dead": Process.DEAD}
    state.servers = {} if status["coordination"].get("members") else {"coordination": Server()}
    for name, member in status["coordination"].get("members", {}).items():
        state.servers[name] = Server(processes[member["state"]], observes=member.get("role") == "observer")
    faults: list[JSON] = [fault for fault in status.get("faults", ()) if fault["kind"] != "request"]
    for broker in status["brokers"]:
        is_fenced = broker.get("fenced", False)
        suspect = Process.DEAD if broker["pid"] is None else Process.RUNNING if is_fenced else Process.STARTING
        process = processes.get(broker["state"], suspect)
        state.brokers[broker["id"]] = Broker(process, epoch=broker["epoch"], is_fenced=is_fenced)
        if process is Process.PAUSED:
            timer = {"left_ms": broker["resumes_in_ms"]} if "resumes_in_ms" in broker else {}
            faults.append({"fault": f"pause {broker['id']}", "kind": "pause", "target": broker["id"], **timer})
    for fault in faults:
        timer = {"for_ms": fault["left_ms"]} if "left_ms" in fault else {}
        state.faults[fault["fault"]] = cast("FaultInjected", {**fault, **timer, "t_ns": 0})
    for due in status.get("replica_moves_due", ()):
        state.scheduled_moves[due["broker"]] = ScheduledMoves(due["in_ms"] * NS_PER_MS, due["reason"])
    for topic in status["topics"]:
        state.applied[TOPIC_CONFIGS + topic["name"]] = {
            MIN_ISR: max((stored.get("min_isr", 1) for stored in topic["partitions"]), default=1)
        }
        for stored in topic["partitions"]:
            started = dict.fromkeys(stored["isr"], stored["leader_epoch"])
            partition = Partition(started=started).with_json(stored)
            state.partitions[TopicPartition(topic["name"], stored["partition"])] = partition
    state.removed = frozenset(b for one in state.partitions.values() for b in one.replicas if b not in state.brokers)
    return state


def stalled_writes(status: "Status") -> str:
    """Describe the prober's writes that are stuck, if there are any. The cause is among the `problems`.

    This is no problem of its own, because the prober may still be backing off just after a repair.
    """
    prober = status.get("prober")
    if not prober or not prober.get("stalled"):
        return ""
    return f"the prober cannot write to {len(prober['stalled'])} of its partitions"


def replica_moves(status: "Status") -> list[str]:
    """Describe the replica moves that are scheduled or in progress. They are no problems."""
    lines = []
    for due in status.get("replica_moves_due", ()):
        broker, when = due["broker"], f"in {due['in_ms'] / 1000:.0f} s"
        if due["reason"] == "broker_joined":
            lines.append(f"broker {broker} gets its share of the replicas {when}")
        else:
            lines.append(f"replicas of broker {broker} move to other brokers {when}, unless it returns")
    draining = [one["id"] for one in status["brokers"] if one.get("draining")]
    lines += [f"broker {broker} is being drained, and receives no replicas" for broker in draining]
    partitions = partitions_of(status["topics"])
    if moving := [f"{name} to {_ids(one['adding'])}" for name, one in partitions.items() if one.get("adding")]:
        lines.append(f"moving replicas: {some(moving)}")
    return lines


def state_of(broker: "BrokerStatus") -> str:
    """Return the word for a broker's state. In JSON, the state of a fenced broker is `suspect`."""
    return "fenced" if broker.get("fenced") else broker["state"]


def returning_brokers(status: "Status") -> set[int]:
    """Return the brokers that will be live without a command: they are starting, or their faults have a timer."""
    servers = status["coordination"].get("members") or ["coordination"]
    lasting = [fault for fault in status.get("faults", ()) if "left_ms" not in fault]
    return {
        broker["id"]
        for broker in status["brokers"]
        if broker["pid"] is not None
        and (broker["state"] != "paused" or "resumes_in_ms" in broker)
        and not all(are_cut(lasting, broker["id"], server) for server in servers)
    }


def waits(status: "Status") -> list[str]:
    """Describe which offline partitions are waiting for which brokers, and suggest how to stop waiting."""
    live, prober = _live(status), status.get("prober")
    probed = prober["topic"] if prober else None
    internal = [topic for topic in status.get("internal_topics", ()) if topic["name"] != probed]
    partitions = partitions_of([*status["topics"], *internal])
    waiting = defaultdict(list)
    for name, partition in partitions.items():
        if brokers := _awaited(partition, live):
            waiting[brokers].append(name)
    lines = []
    for brokers, names in waiting.items():
        lines.append(
            f"{_are(names)} offline, waiting for {_brokers(brokers)}, which may have records that no live broker has"
        )
        if electable := [name for name in names if live & set(partitions[name]["replicas"])]:
            chosen = electable if len(electable) <= NAMED_MAX else sorted({name.split("/")[0] for name in electable})
            lines.append(f"  to continue without those records: brokerdemo elect --unclean {' '.join(chosen)}")
    return lines


def repairs(targets: Collection[int | str], states: Mapping[int | str, str], faults: Sequence[JSON]) -> list[str]:
    """Return the commands that bring `targets` back, given the processes' states and the active faults."""
    commands = []
    if healable := [fault["fault"] for fault in faults if fault["target"] in targets]:
        commands.append("brokerdemo heal" if len(healable) == len(faults) else f"brokerdemo heal {' '.join(healable)}")
    for state, verb in (("paused", "resume"), ("dead", "restart")):
        if names := [str(process) for process in states if states[process] == state]:
            commands.append(f"brokerdemo {verb} {','.join(names)}")
    return commands


def _of_processes(status: "Status") -> Iterator[str]:
    by_state = defaultdict(list)
    for broker in status["brokers"]:
        if broker["state"] != "live":
            by_state[state_of(broker)].append(broker["id"])
    for state, ids in by_state.items():
        yield f"{brokers_are(ids)} {state}"
    members = status["coordination"].get("members", {})
    yield from (f"{name} is {member['state']}" for name, member in members.items() if member["state"] != "live")
    roles = [member.get("role") for member in members.values()]
    if any(roles) and "leader" not in roles:
        yield "no coordination server leads the others"
    if status["coordination"]["state"] != "connected":
        yield "the coordination service does not answer, so this is the last known state"
    if status["controller"]["id"] is None:
        yield "there is no controller"


def _offline(status: "Status") -> Iterator[str]:
    """Describe the offline partitions that `waits` does not."""
    live, by_reason = _live(status), defaultdict(list)
    fenced = {broker["id"] for broker in status["brokers"] if broker.get("fenced")}
    for name, partition in partitions_of(status["topics"]).items():
        if partition["leader"] >= 0 or _awaited(partition, live):
            continue
        if partition.get("elected_leader") in fenced:
            why = "the leader is fenced"
        elif live & set(partition["isr"]):
            why = "no other leader was chosen yet"
        else:
            why = "no live replica in sync"
        by_reason[why].append(name)
    return (f"{_are(names)} offline: {why}" for why, names in by_reason.items())


def _rejected_settings(status: "Status") -> Iterator[str]:
    rejected = defaultdict(list)
    for one in status["config_rejected"]:
        rejected[f"{one['key']}={one['value']!r} in {one['znode']}: {one['reason']}"].append(one["broker"])
    return (f"rejected by {_brokers(ids)}: {what}" for what, ids in rejected.items())


def _awaited(partition: "PartitionStatus", live: set[int]) -> frozenset[int]:
    """Return the ids of the non-live brokers that an offline partition is waiting for.

    Live brokers are left out, because the wait for them ends as soon as they respond.
    """
    return frozenset(partition.get("waiting_for", ())) - live


def _live(status: "Status") -> set[int]:
    return {broker["id"] for broker in status["brokers"] if broker["state"] == "live"}


def brokers_are(ids: Collection[int]) -> str:
    """Return the subject and verb of a sentence about these brokers, such as `brokers 1,2 are`."""
    return f"{_brokers(ids)} {noun_for(len(ids), 'is', 'are')}"


def _ids(brokers: Iterable[int]) -> str:
    return ",".join(map(str, sorted(brokers)))


def _brokers(ids: Collection[int]) -> str:
    return f"{noun_for(len(ids), 'broker')} {_ids(ids)}"


def _are(partitions: Sequence[str]) -> str:
    return f"{some(partitions)} {noun_for(len(partitions), 'is', 'are')}"
