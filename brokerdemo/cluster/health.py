"""Selects the conditions that a cluster's status shows, for `status`, `restart` and the dashboard."""

from collections.abc import Collection, Iterable, Iterator, Sequence

from brokerdemo.cluster.status_model import as_model, removed_brokers, topics_as_model
from brokerdemo.common.events import JSON, in_display_order, partition_name
from brokerdemo.common.plurals import some
from brokerdemo.common.process_names import processes_name
from brokerdemo.common.suggestions import suggest
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.model.entities import (
    LastLeader,
    lagging_among,
)
from brokerdemo.observe.model.outages import Cause, cause_of
from brokerdemo.observe.model.state import State
from brokerdemo.observe.statements import conditions
from brokerdemo.observe.statements import types as t
from brokerdemo.observe.statements.wording import say
lazy from brokerdemo.cluster.replies import BrokerStatus, Status, TopicStatus
lazy from brokerdemo.common.event_types import PartitionStatus
lazy from brokerdemo.faults.active import are_cut, without_further_parts
lazy from brokerdemo.faults.kinds import LoseDisk

CHANGING = {"restart": "restarting", "remove": "leaving", "add": "starting"}
"""The state of a broker that one of these commands is stopping or starting."""
NAMED_MAX = 6
"""The maximum number of partitions listed in a suggested command. Above it, their topics are listed instead."""


def partitions_of(topics: Iterable[TopicStatus]) -> dict[str, PartitionStatus]:
    """Return the partitions of these topics, keyed by `topic/partition`."""
    return {
        partition_name(topic["name"], partition["partition"]): partition
        for topic in topics
        for partition in topic["partitions"]
    }


def degraded(partitions: Collection[PartitionStatus]) -> tuple[int, int]:
    """Return the number of under-replicated partitions and the number of offline partitions."""
    under = sum(1 for row in partitions if lagging_among(row["replicas"], row["isr"], row["adding"]))
    return under, sum(1 for partition in partitions if partition["leader"] < 0)


def outages(status: Status) -> dict[TopicPartition, Cause]:
    """Return why partitions take no writes with `acks=all`. The status of an external cluster shows fewer causes."""
    state = as_model(status)
    return {
        key: cause for key, partition in sorted(state.partitions.items()) if (cause := cause_of(state, key, partition))
    }


def unhealthy(status: Status, state: State) -> Iterator[t.Condition]:
    """Yield the reasons why a cluster is not healthy, apart from under-replication. `state` is from `as_model`."""
    yield from map(t.FaultActive, without_further_parts(status.get("faults", ())))
    yield from _of_processes(status, state)
    yield from conditions.offline(state)
    yield from conditions.unwritable(state)
    yield from damaged(status, state)
    rejected = (((entry["znode"], entry["key"], repr(entry["value"])), entry) for entry in status["config_rejected"])
    for _, same in conditions.grouped(rejected):
        yield t.SettingRejected(tuple(rejected["broker"] for rejected in same), same[0])


def damaged(status: Status, state: State) -> Iterator[t.LogDamaged]:
    """Yield the damaged replicas. Of each partition, only the leader's condition can name the way out."""
    for replica in status.get("damaged", ()):
        partition = state.partition(TopicPartition.parse(replica["partition"]))
        holders = set(partition.replicas) - state.removed
        absent = tuple(sorted(broker for broker in holders if state.broker(broker).state != "live"))
        offsets, is_leader = tuple(replica["offsets"]), replica["broker"] == partition.leader
        yield t.LogDamaged((replica["partition"],), replica["broker"], offsets, replica["repair"], absent, is_leader)


def not_repaired(status: Status) -> list[str]:
    """Describe the damaged replicas of live brokers, each to follow the words "waiting for"."""
    live = {broker["id"] for broker in status.get("brokers", ()) if broker["state"] == "live"}
    replicas = (replica for replica in status.get("damaged", ()) if replica["broker"] in live)
    names = [f"{replica['partition']} on broker {replica['broker']}" for replica in replicas]
    return [f"the repair of the damaged log of {some(names)}"] if names else []


def way_out_of_damage(partition: str) -> str:
    """Return what is left to do if all replicas of a partition are live, and none has some of its records."""
    return f"restore the damaged .log from a backup, or give those records up: {_elect_command([partition])}"


def _of_processes(status: Status, state: State) -> Iterator[t.Condition]:
    """Yield the conditions of the processes, with what only the supervisor knows: why one is not running."""
    listed = {broker["id"]: broker for broker in status["brokers"]}

    def explained(process: int | str, word: str) -> tuple[str, str]:
        if process in status.get("coordination", {}).get("damaged", ()):
            return word, "it cannot start, because its data is damaged"
        broker: JSON = listed.get(process, {}) if isinstance(process, int) else {}
        return CHANGING.get(broker.get("changed_by", ""), word), broker["exit"]["why"] if "exit" in broker else ""

    for condition in conditions.of_processes(state):
        if isinstance(condition, t.ProcessesAre):
            alike = conditions.grouped((explained(process, condition.state), process) for process in condition.subjects)
            yield from (t.ProcessesAre(processes, word, why) for (word, why), processes in alike)
        else:
            yield condition


def planned(status: Status, state: State) -> Iterator[t.Condition]:
    """Yield the replica moves that are scheduled or in progress, the scheduled ones first. They are no problems."""
    for due in status.get("replica_moves_due", ()):
        yield t.MovesDue(due["broker"], due["in_ms"], due["reason"] != "broker_joined", due["broker"] in state.removed)
    if draining := tuple(broker["id"] for broker in status["brokers"] if broker.get("draining")):
        yield t.ProcessesAre(draining, "draining")
    if "copying" in status:
        yield t.CopyProgress(status["copying"])
    else:
        yield from conditions.moving(state)


def on_removed_brokers(state: State, brokers: Collection[int]) -> list[t.PartitionsAre]:
    """Return the partitions that are assigned to some of these removed brokers, and are not moving away from them."""
    keys = [key for key, partition in state.partitions.items() if not set(partition.target).isdisjoint(brokers)]
    holders = tuple(sorted({broker for key in keys for broker in state.partitions[key].target if broker in brokers}))
    return [t.PartitionsAre(tuple(map(str, keys)), t.PartitionState.ON_REMOVED_BROKER, holders)] if keys else []


def stalled(status: Status) -> list[t.PartitionsAre]:
    """Return the prober's stalls. They are no problem of their own, because it may be backing off after a repair."""
    prober = status.get("prober")
    names = tuple(partition_name(prober["topic"], number) for number in prober.get("stalled", ())) if prober else ()
    return [t.PartitionsAre(names, t.PartitionState.PROBER_WAITS)] if names else []


def lines_of(selected: Iterable[t.Condition]) -> list[str]:
    """Word these conditions. An offline partition and unavailable records are followed by the way out, if any."""
    lines = []
    for condition in selected:
        lines.append(say(condition, most=4))
        if isinstance(condition, t.Offline) and condition.last_leader:
            lines += _advice_for_kafkas_election(condition, condition.last_leader)
        elif isinstance(condition, t.Offline) and condition.electable:
            lines.append(f"  to continue without those records: {_elect_command(condition.electable)}")
        elif isinstance(condition, t.LogDamaged) and condition.is_leader and condition.repair == "unavailable":
            start = f"start {processes_name(condition.absent)}, which may have them"
            lines.append(f"  {start if condition.absent else way_out_of_damage(condition.subjects[0])}")
    return lines


def _elect_command(partitions: Sequence[str]) -> str:
    names = in_display_order(partitions)
    chosen = names if len(names) <= NAMED_MAX else sorted({TopicPartition.parse(name).topic for name in names})
    return suggest("elect", "--unclean", *chosen)


def _advice_for_kafkas_election(offline: t.Offline, last_leader: LastLeader) -> Iterator[str]:
    """Yield what the last leader's election would destroy, and which broker an unclean election would choose."""
    if last_leader.damage:
        damage = "has lost its disk" if last_leader.damage == LoseDisk.key else "has had a power cut"
        yield f"  broker {last_leader.broker} {damage}: if it is elected, the other replicas delete what it has lost"
        yield f"  to keep what they have, start them and elect one of them while broker {last_leader.broker} is down"
    by_replicas = zip(offline.candidates, offline.electable, strict=True)
    for (first, has_rival), names in conditions.grouped(((live[0], len(live) > 1), name) for live, name in by_replicas):
        if last_leader.damage and first == last_leader.broker:
            continue  # that election is the loss which the lines above warn of
        # A command that lists topics also covers partitions with another first replica.
        who = f"broker {first}" if len(names) <= NAMED_MAX else f"each first live replica, such as broker {first},"
        yield f"  to elect {who} and lose the records that it lacks: {_elect_command(names)}"
        if has_rival:
            yield f"    another live replica may have more records; to elect the next one, stop broker {first} first"


def reassign_command() -> str:
    """Return the command that spreads all replicas over the live brokers."""
    return f"{suggest('reassign', 'plan')} | {suggest('reassign', 'apply', '-')}"


def orphan_lines(status: Status) -> list[str]:
    """Say which partitions have replicas on removed brokers, and how to move them."""
    if not removed_brokers(status):
        return []
    state = as_model(status)
    if not (orphans := on_removed_brokers(state, state.removed)):
        return []
    needed = max(len(state.partitions[TopicPartition.parse(name)].target) for name in orphans[0].subjects)
    add = f"{suggest('add', needed - len(state.brokers))}, then " if needed > len(state.brokers) else ""
    return [*lines_of(orphans), f"  to move the replicas now: {add}{reassign_command()}"]


def problems(status: Status) -> list[str]:
    """Return the reasons why the cluster is not healthy, one line each. `under_replicated` has the remaining ones."""
    return [*lines_of(unhealthy(status, as_model(status))), *status.get("stalls", ())]


def under_replicated(status: Status) -> list[str]:
    return lines_of(conditions.under_replicated(topics_as_model(status)))


def state_of(broker: BrokerStatus) -> str:
    """Return the word for a broker's state. In JSON, the state of a fenced broker is `suspect`."""
    return "fenced" if broker.get("fenced") else CHANGING.get(broker.get("changed_by", ""), broker["state"])


def returning_brokers(status: Status) -> set[int]:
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
