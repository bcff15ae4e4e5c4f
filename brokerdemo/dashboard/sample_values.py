"""Converts samples of the logs and clients, and the exact offsets in events, to the values that the page shows.

    log TOPIC/P N         [start, end, high watermark, epochs]   the replica on broker N; `start` may be None
    truncated TOPIC/P N   [from, to]                             the offsets that it has just removed
    stable TOPIC/P N      an offset                              its last stable offset, while a transaction is open
    lagging TOPIC/P N     broker ids                             the followers for whose fetch its high watermark waits
    writes TOPIC/P N      {waiting, acked, only_here}            of its records above the high watermark: how many wait
                                                                 for their acknowledgement, how many have it, and how
                                                                 many of the latter no other replica has
    group ID              a `GroupSample`                        each member has a `letter`, which it keeps, and a
                                                                 `state`: live, silent, dead or paused
    producer ID           a `ProducerSample`                     it `is_writing` also while a fault holds it up
    demo ID               a `DemoClient`

An offset that was not observed has no value.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import count, product
from string import ascii_uppercase
from typing import Final, NamedTuple, Self

from brokerdemo.common import event_types as ev
from brokerdemo.common.durations import NS_PER_S
from brokerdemo.common.event_types import BaseEvent, is_a, is_evidence
from brokerdemo.common.events import partition_of
from brokerdemo.common.internal_topics import OWN_TOPICS
from brokerdemo.common.samples import BrokerLogs, DemoClient, GroupSample, LogSample, ProducerSample, Sample
from brokerdemo.dashboard.page_state import Values, differences
from brokerdemo.observe.model.state import copy_with_containers

CURRENT_NS: Final = NS_PER_S
"""A replay starts from the latest sample only if that was taken at most this long before the fault."""
TRUNCATION_SHOWN_NS: Final = 45 * NS_PER_S
LETTERS_MAX: Final = 10_000


class _Replica(NamedTuple):
    partition: str
    broker: int

    def __str__(self) -> str:
        return f"{self.partition} {self.broker}"


class Letters:
    """Labels the consumers A, B and so on. The live view and all replays share the labels.

    No label is given twice, so "consumer A" never means a dead consumer and its successor, or members of two groups.
    """

    def __init__(self) -> None:
        self._unused = ("".join(word) for length in count(1) for word in product(ascii_uppercase, repeat=length))
        self._known: dict[tuple[str, str], str] = {}
        """The labels by group and member id. The least recently seen comes first."""

    def of(self, group: str, member_id: str) -> str:
        """Return a member's label."""
        letter = self._known.pop((group, member_id), "") or next(self._unused)
        self._known[group, member_id] = letter  # it is now the most recently seen
        if len(self._known) > LETTERS_MAX:
            del self._known[next(iter(self._known))]
        return letter


class SampleValues:
    """The page's `values` for the logs and the clients. Its methods return the changed ones, and None if deleted."""

    def __init__(self, letters: Letters | None = None) -> None:
        self.values: Values = {}
        self._letters = letters or Letters()
        self._sampled_ns = 0
        self._brokers: list[int] = []
        self._exact_ns: dict[_Replica, int] = {}
        """When an event has set the `log` of a replica. An earlier sample does not replace that value."""
        self._truncated_ns: dict[_Replica, int] = {}

    def at_fault(self, t_ns: int) -> Self:
        """Return the values from which a fault's replay starts, without the effects of earlier faults."""
        if t_ns - self._sampled_ns > CURRENT_NS:
            self.values, self._exact_ns, self._truncated_ns = {}, {}, {}
        other = copy_with_containers(self)
        for replica in self._truncated_ns:
            del other.values[f"truncated {replica}"], other._truncated_ns[replica]
        return other

    def apply(self, event: BaseEvent) -> Values:
        """Apply an event that has a sample or exact offsets. Ignore any other."""
        if not is_evidence(event):
            return {}
        if is_a(event, ev.BrokersSampled):
            return self.replace(event, event["t_ns"])
        if is_a(event, ev.LeaderStarted | ev.FollowerStarted) and "log_end_offset" in event:
            return self._set_log(event, event["log_end_offset"])
        if is_a(event, ev.LogTruncated):
            return self._set_log(event, event["from_offset"])
        if is_a(event, ev.IsrChanged) and "high_watermark" in event:
            return self._move_high_watermark(event)
        return {}

    def replace(self, sample: Sample, t_ns: int, demo_clients: Mapping[str, DemoClient] | None = None) -> Values:
        """Replace the values with those of a sample that was requested at `t_ns`."""
        new: Values = {}
        for logs in sample["logs"]:
            new |= {f"log {name} {logs['broker']}": log for name, log in logs["partitions"].items()}
            new |= {f"stable {name} {logs['broker']}": offset for name, offset in logs.get("stable", {}).items()}
            new |= {f"lagging {name} {logs['broker']}": ids for name, ids in logs.get("lagging", {}).items()}
        new |= _writes_of(sample["logs"])
        self._keep_exact_values(new, sample, t_ns)
        new |= {f"producer {name}": _producer_value(producer) for name, producer in sample["producers"].items()}
        if demo_clients:
            # The supervisor forgets a dead consumer when it adds another, but the group keeps it as a member.
            new |= self._demo_members_as_dead(sample)
            new |= {f"demo {name}": client for name, client in demo_clients.items()}
        new |= {
            f"group {name}": self._group_value(name, group, new) for name, group in sorted(sample["groups"].items())
        }
        self._brokers = [logs["broker"] for logs in sample["logs"]]
        old, self.values, self._sampled_ns = self.values, new, t_ns
        return differences(old, new)

    def _demo_members_as_dead(self, sample: Sample) -> Values:
        """Return the values of the known demo consumers that are members of a group, with the state `dead`."""
        keys = (f"demo {member['client_id']}" for group in sample["groups"].values() for member in group["members"])
        return {key: self.values[key] | {"state": "dead"} for key in keys if key in self.values}

    def _keep_exact_values(self, new: Values, sample: Sample, t_ns: int) -> None:
        """Copy into `new` the values from events that this sample must not replace, and forget the others.

        Example: a broker is sampled, then truncates its log, and the event arrives before the sample.
        """
        read_ns = {logs["broker"]: logs["t_ns"] for logs in sample["logs"]}
        for replica, exact_ns in list(self._exact_ns.items()):
            if exact_ns > read_ns.get(replica.broker, t_ns):
                new[f"log {replica}"] = self.values[f"log {replica}"]
                new.pop(f"writes {replica}", None)  # they were counted in an outdated log
            else:
                del self._exact_ns[replica]
        for replica, truncated_ns in list(self._truncated_ns.items()):
            if t_ns - truncated_ns < TRUNCATION_SHOWN_NS:  # no sample has this value, so it stays for a while
                new[f"truncated {replica}"] = self.values[f"truncated {replica}"]
            else:
                del self._truncated_ns[replica]

    def _set_log(self, event: ev.LeaderStarted | ev.FollowerStarted | ev.LogTruncated, end: int) -> Values:
        """Apply an event that says where a replica's log ends. A log's `epochs` are pairs of epoch and first offset."""
        if event["topic"] in OWN_TOPICS:
            return {}
        replica = _Replica(partition_of(event), event["broker"])
        start, known_end, _high_watermark, epochs = self.values.get(f"log {replica}", (None, 0, 0, []))
        epochs = [entry for entry in epochs if entry[1] < end]
        if is_a(event, ev.LeaderStarted):
            epochs = [*(entry for entry in epochs if entry[0] < event["leader_epoch"]), [event["leader_epoch"], end]]
        log = [start and min(start, end), end, event["high_watermark"], epochs]
        # If this log has grown since the sample, it may have the records that were only on another broker then.
        outdated = self._brokers if end > known_end else [event["broker"]]
        changes = self._set_exactly(replica.partition, {replica.broker: log}, event["t_ns"], outdated)
        if is_a(event, ev.LogTruncated):
            self._truncated_ns[replica] = event["t_ns"]
            changes[f"truncated {replica}"] = self.values[f"truncated {replica}"] = [end, event["to_offset"]]
        return changes

    def _move_high_watermark(self, event: ev.IsrChanged) -> Values:
        """Apply the leader's offsets after a change of the ISR. Each member has the log up to the high watermark."""
        name, leader, high_watermark = partition_of(event), event["leader"], event["high_watermark"]
        if (log := self.values.get(f"log {name} {leader}")) is None:
            return {}
        start, _end, _high_watermark, epochs = log
        logs = {leader: [start, event["log_end_offset"], high_watermark, epochs]}
        for broker in event["isr"]:
            if broker != leader and (follower_log := self.values.get(f"log {name} {broker}")):
                follower_start, follower_end, follower_high_watermark, _epochs = follower_log
                if follower_end < high_watermark:
                    logs[broker] = [follower_start, high_watermark, follower_high_watermark, epochs]
        return self._set_exactly(name, logs, event["t_ns"], [leader])

    def _set_exactly(self, partition: str, logs: Mapping[int, object], t_ns: int, outdated: Sequence[int]) -> Values:
        """Store a partition's `logs` from an event, and delete its sampled `writes` on the `outdated` brokers."""
        changes: Values = {f"log {partition} {broker}": log for broker, log in logs.items()}
        self.values |= changes
        self._exact_ns |= {_Replica(partition, broker): t_ns for broker in logs}
        for key in (f"writes {partition} {broker}" for broker in outdated):
            if self.values.pop(key, None) is not None:
                changes[key] = None
        return changes

    def _group_value(self, name: str, group: GroupSample, values: Values) -> Values:
        members = []
        for member in sorted(group["members"], key=lambda member: member["client_id"]):
            # Only a member that misses its heartbeats has a `session`. Of a demo consumer, the cause is known.
            state = values.get(f"demo {member['client_id']}", {}).get("state", "live")
            state = "silent" if state == "live" and member.get("session") else state
            members.append({**member, "letter": self._letters.of(name, member["member_id"]), "state": state})
        return {**group, "members": members}


def _producer_value(producer: ProducerSample) -> Values:
    # A record may be waiting before any partition counts as silent.
    longest = producer["longest_gap"]
    waiting = {longest["partition"]: longest["ms"]} if longest and longest.get("is_ongoing") else {}
    gaps = producer.get("ongoing_gaps", waiting)
    return {**producer, "ongoing_gaps": gaps, "is_writing": bool(gaps) or producer["records_per_s"] != 0}


def _writes_of(brokers: Sequence[BrokerLogs]) -> Iterator[tuple[str, Values]]:
    """Yield the key and the value `writes` of each replica that has producers' records above its high watermark."""
    for logs in brokers:
        waiting, acked_ends = logs.get("waiting", {}), logs.get("acked", {})
        for name in logs["partitions"].keys() & {*waiting, *acked_ends}:
            log = _start, _end, high_watermark, _epochs = logs["partitions"][name]
            # The acknowledged records end at `acked_end`, and those that any other replica has at `copied_end`.
            acked_end = max(acked_ends.get(name, 0), high_watermark)
            others = (peer["partitions"][name] for peer in brokers if peer is not logs and name in peer["partitions"])
            copied_end = max([high_watermark, *(_common_end(log, other) for other in others)])
            counts = {"acked": acked_end - high_watermark, "only_here": max(0, acked_end - copied_end)}
            yield f"writes {name} {logs['broker']}", {"waiting": waiting.get(name, 0), **counts}


def _common_end(log: LogSample, other: LogSample) -> int:
    """Return the offset up to which `other` has the records of `log`. A later leader epoch has other records."""
    (*_, epochs), (_, other_end, _, other_epochs) = log, other
    if not epochs or not other_epochs:
        return other_end
    last_common_epoch = min(epochs[-1][0], other_epochs[-1][0])
    return min([other_end, *(start for epoch, start in (*epochs, *other_epochs) if epoch > last_common_epoch)])
