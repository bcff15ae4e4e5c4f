"""Derives a cluster's problems from its status. `status`, `restart` and the dashboard all show these sentences.

A cluster started by the first release omits `members`, `faults` and `prober` from its status, so these fields are read
with `get`.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

from brokerdemo.observe.events import partition_name, some
from brokerdemo.observe.fault_kinds import lasting_fault
from brokerdemo.plurals import noun_for

if TYPE_CHECKING:
    from brokerdemo.cluster.replies import PartitionStatus, Status, TopicStatus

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
        *status.get("stalls", ()),
        *_rejected_settings(status),
    ]


def under_replicated(status: "Status") -> list[str]:
    """Describe the partitions that have a leader but lack an in-sync replica."""
    by_missing = defaultdict(list)
    for name, partition in partitions_of(status["topics"]).items():
        if partition["leader"] >= 0 and (missing := set(partition["replicas"]) - set(partition["isr"])):
            by_missing[_ids(missing)].append(name)
    return [f"{_are(names)} under-replicated: {missing} not in sync" for missing, names in by_missing.items()]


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


def _of_processes(status: "Status") -> Iterator[str]:
    by_state = defaultdict(list)
    for broker in status["brokers"]:
        if broker["state"] != "live":
            by_state[broker["state"]].append(broker["id"])
    for state, ids in by_state.items():
        yield f"{_brokers(ids)} {noun_for(len(ids), 'is', 'are')} {state}"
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
    for name, partition in partitions_of(status["topics"]).items():
        if partition["leader"] < 0 and not _awaited(partition, live):
            why = "no other leader was chosen yet" if live & set(partition["isr"]) else "no live replica in sync"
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


def _ids(brokers: Iterable[int]) -> str:
    return ",".join(map(str, sorted(brokers)))


def _brokers(ids: Collection[int]) -> str:
    return f"{noun_for(len(ids), 'broker')} {_ids(ids)}"


def _are(partitions: Sequence[str]) -> str:
    return f"{some(partitions)} {noun_for(len(partitions), 'is', 'are')}"
