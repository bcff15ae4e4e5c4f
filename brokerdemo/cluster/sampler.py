"""Asks the brokers for samples of their logs, consumer groups and producers (`common/samples.py`).

The dashboard requests samples while a page is open. For replays, the supervisor also emits `brokers_sampled` just
before a fault, and at growing intervals after each change of the cluster that follows. It takes no sample while a
failover is under way, and none at all in a cluster without faults or restarts. While a consumer group is being
measured, it goes on sampling, and records the samples that have news about one.
"""

import time
from collections.abc import Collection, Mapping, Sequence
from math import inf
from typing import Final, NamedTuple, cast

import trio

from brokerdemo.cluster.backlog import WAIT_MAX_S
from brokerdemo.cluster.lost_acks import LostAcks
from brokerdemo.cluster.processes.broker_processes import LocalBrokers
from brokerdemo.cluster.processes.child import Child
from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.common.event_types import BaseEvent, BrokersSampled, FaultInjected, ProcessExited, StopBegan, is_a
from brokerdemo.common.plurals import some
from brokerdemo.common.samples import (
    BrokerLogs,
    BrokerSample,
    CursorSample,
    Delays,
    GroupReading,
    GroupSample,
    OpenLogin,
    ProducerSample,
    Sample,
    Unanswered,
    Writes,
    is_final,
)
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.model.cluster_model import PARTITION_EVENTS, Update
from brokerdemo.observe.model.disruptions import Disruptions
from brokerdemo.observe.model.entities import BrokerChange
from brokerdemo.observe.model.incident import Member
from brokerdemo.observe.model.producers import Producers
from brokerdemo.observe.model.readers import Readers

ANSWER_WITHIN_S: Final = 0.25
"""A broker that answers later, such as one with a slow disk, appears in the next sample."""
RECENT_NS: Final = 100 * NS_PER_MS
"""A sample this recent also serves the next fault, so that faults in quick succession are not delayed."""
VALID_NS: Final = 5 * NS_PER_S
"""For how long the answer of a broker stands in for those that it does not give."""
FIRST_PAUSE_S, PAUSE_MAX_S, QUIET_WITHIN_S = 0.1, 2.0, 1.0
AFTER_RECOVERY_S, AFTER_CHANGE_S = 5.0, 60.0
"""For how long after the last change samples are recorded: once the cluster has recovered, and while it has not."""
READERS_WITHIN_S: Final = 600.0
"""For how long after the last change groups are followed. After that, only a report takes a sample."""
PRODUCERS_RETURN_NS: Final = NS_PER_S
RECORDED_PARTITIONS_MAX: Final = 50
RECORDED_GROUP_ENTRIES_MAX: Final = 500
"""The number of members and committed offsets in the groups of a recorded sample."""

_WITHOUT_CHANGES: Final = {"fault_injected", "fault_healed", "log_truncated", "group_stood_still", "stop_began"}
"""The events that call for new samples, although they may not change the model's state."""


class _SeenGroup(NamedTuple):
    sampled_ns: int
    group: GroupSample


class Sampler:
    """Takes the samples of one cluster. `listen` must see every event."""

    def __init__(self, brokers: LocalBrokers, backlogs: Mapping[str, dict[str, int]]) -> None:
        self._backlogs = backlogs
        self._brokers = brokers
        self._log = brokers.log
        self._model = brokers.log.model
        self._asked: dict[int, Child] = {}
        """The processes that have yet to answer, by broker id."""
        self._answered = trio.lowlevel.ParkingLot()
        self._logs: dict[int, BrokerLogs] = {}
        self._groups: dict[str, _SeenGroup] = {}
        self._writes: list[Writes] = []
        self._cursors: list[CursorSample] = []
        self._ends: dict[str, int] = {}
        """The cursors and the log ends that have arrived since the previous sample."""
        self._readers = Readers()
        self._readings: dict[str, dict[str, GroupReading]] = {}
        """The readings that no recorded sample has yet."""
        self._connected: dict[int, list[str]] = {}
        """The producers that have a connection, by broker."""
        self._departed: set[str] = set()
        """The producers whose connection to a broker has closed while that broker was serving."""
        self._unanswered: dict[int, list[Unanswered]] = {}
        self._client_ids: dict[int, list[str]] = {}
        self._logins: dict[int, list[OpenLogin]] = {}
        self._confirmed_ids: set[str] = set()
        self._producers = Producers()
        self._lost_acks = LostAcks(self._log, brokers.forks.ack_tables.by_broker)
        self._has_ongoing_gap = False
        self._recorded_ns = self._fault_ns = 0
        self._recorded: object = None
        self._changed = trio.Event()
        self._taking = trio.Lock()
        brokers.receive_sample = self._receive
        brokers.receive_writes = self._receive_activity

    async def take(self, logs_max: int | None = None) -> Sample:
        """Return a sample with up to `logs_max` logs of each broker."""
        async with self._taking:
            await self._ask(logs_max)
        now_ns = time.monotonic_ns()
        model = self._model
        members = sorted([*model.latest[:1], *model.open_stops], key=lambda member: member.t0_ns)
        measured = [Disruptions(member, model.state, model.outages, now_ns) for member in members]
        producers = self._sample_producers(now_ns, measured)
        self._groups = {name: seen for name, seen in self._groups.items() if now_ns - seen.sampled_ns < VALID_NS}
        self._logs = {
            broker: logs
            for broker, logs in self._logs.items()
            if broker in self._brokers.by_id
            and (now_ns - logs["t_ns"] < VALID_NS or not self._model.state.broker(broker).is_running)
        }
        groups = {name: seen.group for name, seen in self._groups.items()}
        self._sample_readers(now_ns, groups, measured)
        logs, unread = list(self._logs.values()), self._readers.unread()
        return {"logs": logs, "groups": groups, "producers": producers, "unread": unread}

    def _sample_readers(self, now_ns: int, groups: dict[str, GroupSample], measured: Sequence[Disruptions]) -> None:
        def outages(partition: str, from_ns: int, to_ns: int) -> list[range]:
            return max((during.outages_between(partition, from_ns, to_ns) for during in measured), key=len, default=[])

        self._readers.keep(self._model.state.partitions)
        self._readings |= self._readers.sample(now_ns, self._cursors, self._ends, groups, outages)
        self._cursors, self._ends = [], {}

    def _sample_producers(self, now_ns: int, measured: Sequence[Disruptions]) -> dict[str, ProducerSample]:
        model = self._model
        self._producers.add(self._writes, measured)
        self._writes.clear()
        running = (broker for broker in self._unanswered if model.state.broker(broker).is_running)
        unanswered = [batch for broker in running for batch in self._unanswered[broker]]
        departed = self._departed.difference(*self._connected.values())
        producers = self._producers.sample(now_ns, measured, unanswered, departed)
        self._departed.intersection_update(producers)
        for client_id in producers.keys() & self._backlogs.keys():
            producers[client_id]["backlog"] = self._backlogs[client_id]
        return producers

    async def explain_absence(self, client_ids: Collection[str]) -> str:
        """Return a warning if one of these clients has no connection, and had none when it was asked for before."""
        if self._confirmed_ids.issuperset(client_ids):
            return ""
        await self.take(RECORDED_PARTITIONS_MAX)
        connected = {client_id for of_broker in self._client_ids.values() for client_id in of_broker}
        self._confirmed_ids |= connected.intersection(client_ids)
        if not (absent := sorted(set(client_ids) - self._confirmed_ids)):
            return ""
        others = f"the connected clients are {some(map(repr, sorted(connected)))}" if connected else "nor is any other"
        return f"no client with the id {absent[0]!r} is connected; {others}"

    async def open_logins(self) -> dict[int, list[OpenLogin]]:
        """Return the logins of the open connections, by broker. A broker that does not answer in time is missing."""
        async with self._taking:
            self._logins.clear()
            await self._ask(0)
            return dict(self._logins)

    async def _ask(self, logs_max: int | None) -> None:
        asked = []
        for broker in self._brokers.by_id.values():
            if (child := broker.running) and not child.stopped and self._asked.get(broker.broker_id) is not child:
                broker.request_sample(logs_max)
                self._asked[broker.broker_id] = child
                asked.append(broker.broker_id)
        with trio.move_on_after(ANSWER_WITHIN_S):
            while not self._asked.keys().isdisjoint(asked):
                await self._answered.park()

    def _receive_activity(self, writes: list[Writes], cursors: list[CursorSample]) -> None:
        self._writes += writes
        self._cursors += cursors

    def _receive(self, broker: int, sample: BrokerSample | None) -> None:
        self._asked.pop(broker, None)
        self._answered.unpark_all()
        if sample is None:
            return  # the broker is still starting
        self._logs[broker] = sample["logs"]
        writers = {*self._connected.get(broker, ()), *(writes["client_id"] for writes in sample["writes"])}
        if sample["groups"] is not None:
            self._departed |= writers.difference(sample["connected"])
        else:  # a fenced broker closes its clients' connections itself
            self._departed -= writers
        self._connected[broker], self._client_ids[broker] = sample["connected"], sample["client_ids"]
        self._logins[broker] = sample["logins"]
        self._receive_activity(sample["writes"], sample["cursors"])
        self._ends |= {name: max(end, self._ends.get(name, 0)) for name, end in sample["ends"].items()}
        self._unanswered[broker] = sample["unanswered"]
        self._lost_acks.note_log_starts(sample["log_starts"])
        if (groups := sample["groups"]) is not None:
            self._groups = {name: seen for name, seen in self._groups.items() if seen.group["coordinator"] != broker}
            self._groups |= {name: _SeenGroup(sample["logs"]["t_ns"], group) for name, group in groups.items()}

    def listen(self, event: BaseEvent, update: Update) -> None:
        """Forget the logs that a fault has made unknown, and schedule the samples for its replay."""
        self._lost_acks.listen(event, update)
        if event["event"] not in PARTITION_EVENTS:
            self._note_brokers_and_faults(event, update)
        if not self._fault_ns or self._changed.is_set() or not (update.changes or event["event"] in _WITHOUT_CHANGES):
            return
        if event["t_ns"] - self._fault_ns < AFTER_CHANGE_S * NS_PER_S or self._is_recovering():
            self._changed.set()

    def _note_brokers_and_faults(self, event: BaseEvent, update: Update) -> None:
        for change in update.changes:
            if isinstance(change, BrokerChange) and (logs := self._logs.get(change.broker)) is not None:
                was_running = change.before is None or change.before.is_running
                if was_running and event["t_ns"] - logs["t_ns"] > VALID_NS:
                    del self._logs[change.broker]  # if the broker has stopped, they are not its last offsets
        if is_a(event, FaultInjected) and self._model.latest and self._model.latest[-1].id == event["fault"]:
            self._begin(self._model.latest[0], event["t_ns"])
            if "damage" in event and isinstance(event["target"], int):
                self._logs.pop(event["target"], None)
        elif is_a(event, StopBegan) and update.stops:
            self._begin(self._model.stop(event["stop"]), event["t_ns"])
        elif is_a(event, ProcessExited) and "broker" in event:
            self._departed.difference_update(self._connected.pop(event["broker"], ()))
            self._unanswered.pop(event["broker"], None)

    def _begin(self, member: Member, t_ns: int) -> None:
        self._producers.begin(member, self._connected_at(t_ns))
        self._readers.begin(member)
        self._fault_ns = t_ns

    def _is_recovering(self) -> bool:
        return self._model.needs_checks or any(stop.over_ns == inf for stop in self._model.open_stops)

    def _connected_at(self, t_ns: int) -> set[str]:
        """Return the producers that have a connection to some broker. Without a recent sample, none is known."""
        recent = (broker for broker, logs in self._logs.items() if t_ns - logs["t_ns"] < VALID_NS)
        return {client_id for broker in recent for client_id in self._connected.get(broker, ())}

    # --- recorded samples

    async def before_fault(self) -> None:
        """Record the state from which a fault's replay starts."""
        if time.monotonic_ns() - self._recorded_ns > RECENT_NS:
            await self._record(even_if_unchanged=True)

    async def before_report(self) -> None:
        """Bring the losses, the producers' gaps and the groups' readings up to date.

        Just after a recovery, a client is still looking for the new leaders. Wait for it, up to a second.
        """
        await self._record()
        is_first = True  # it takes two samples to tell that a reader is stalled
        while (self._readers.is_undecided and is_first) or (self._awaits_clients and self._has_just_recovered()):
            await trio.sleep(FIRST_PAUSE_S)
            await self._record()
            is_first = False

    @property
    def _awaits_clients(self) -> bool:
        return self._has_ongoing_gap or self._readers.is_undecided

    def _has_just_recovered(self) -> bool:
        outages = self._model.outages
        return outages.is_writable and bool(outages.since(time.monotonic_ns() - PRODUCERS_RETURN_NS))

    async def run(self) -> None:
        """Record samples after each change that follows a fault, until the cluster stops."""
        while not self._brokers.stopping:
            await self._changed.wait()
            with trio.move_on_after(WAIT_MAX_S if self._log.backlog.is_waiting else QUIET_WITHIN_S):
                while await self._changes_within(FIRST_PAUSE_S) or self._log.backlog.is_waiting:
                    pass
            changed_s, pause_s = trio.current_time(), FIRST_PAUSE_S
            is_late = False
            while not self._brokers.stopping:
                await self._record(only_for_readers=is_late)
                lasts_s = AFTER_CHANGE_S if self._is_recovering() or self._has_ongoing_gap else AFTER_RECOVERY_S
                elapsed_s, pause_s = trio.current_time() - changed_s, min(2 * pause_s, PAUSE_MAX_S)
                is_late = elapsed_s > lasts_s
                is_over = is_late and not (self._readers.is_watching and elapsed_s < READERS_WITHIN_S)
                if is_over or self._changed.is_set() or await self._changes_within(pause_s):
                    break

    async def _changes_within(self, seconds: float) -> bool:
        self._changed = trio.Event()
        with trio.move_on_after(seconds):
            await self._changed.wait()
        return self._changed.is_set()

    async def _record(self, *, even_if_unchanged: bool = False, only_for_readers: bool = False) -> None:
        began_ns = self._recorded_ns = time.monotonic_ns()
        sample = _shortened(await self.take(RECORDED_PARTITIONS_MAX))
        self._lost_acks.check_stale_leaders()
        delays = [delay for producer in sample["producers"].values() for delay in producer.get("delays", {}).values()]
        self._has_ongoing_gap = any(map(_may_change, delays))
        has_content = delays or any(logs["partitions"] for logs in sample["logs"])
        content = [{**logs, "t_ns": 0} for logs in sample["logs"]], sample["groups"], sample["producers"]
        news = {name: new for name, new in self._readings.items() if new != self._recorded_readings(name)}
        self._readings = {}
        if news:
            sample["readings"] = news
        if news or (has_content and not only_for_readers and (even_if_unchanged or content != self._recorded)):
            self._recorded = content
            self._log.emit(cast("BrokersSampled", {"event": "brokers_sampled", "t_ns": began_ns, **sample}))

    def _recorded_readings(self, name: str) -> dict[str, GroupReading] | None:
        member = self._model.stops.get(name) or self._model.faults.get(name)
        return None if member is None else member.readers


def _may_change(delays: Delays) -> bool:
    """Return True if a producer has yet to get an acknowledgement after an outage, and has not disconnected."""
    if delays["silence"] is not None and delays["silence"]["state"] == "disconnected":
        return False
    return delays["wait"] is None or not is_final(delays["wait"])


def _shortened(sample: Sample) -> Sample:
    """Return a sample that is small enough for the event log. Logs with records and groups with members come first."""
    has_records: dict[str, bool] = {}
    for logs in sample["logs"]:
        for name, (_start, end, _high_watermark, _epochs) in logs["partitions"].items():
            has_records[name] = has_records.get(name, False) or end > 0
    ordered = sorted(has_records, key=lambda name: (not has_records[name], TopicPartition.parse(name)))
    kept = ordered[:RECORDED_PARTITIONS_MAX]
    groups, entries = {}, 0
    for name, group in sorted(sample["groups"].items(), key=lambda item: (not item[1]["members"], item[0])):
        size = 1 + len(group["offsets"]) + sum(1 + len(member["partitions"]) for member in group["members"])
        if entries + size <= RECORDED_GROUP_ENTRIES_MAX:
            groups[name], entries = group, entries + size
    shortened: Sample = {
        "logs": [
            {**logs, "partitions": {name: logs["partitions"][name] for name in kept if name in logs["partitions"]}}
            for logs in sample["logs"]
        ],
        "groups": groups,
        "producers": sample["producers"],
    }
    if more := sorted(sample["groups"].keys() - groups.keys()):
        shortened["more_groups"] = more
    return shortened
