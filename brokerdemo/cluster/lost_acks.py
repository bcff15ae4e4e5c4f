"""Finds the acknowledged records of users' partitions that are lost, and reports them as `records_lost` events.

The brokers' tables (`broker/ack_table.py`) say which offsets were acknowledged in which leader epoch. A `Cut` says from
which offset on the records of earlier epochs are gone. Whatever lies beyond a cut and was acknowledged is lost, for any
client and any setting of `acks`. A truncation of records that nobody has acknowledged is no loss, and neither
are records that retention or DeleteRecords had deleted before.

A transaction that was committed, and is open again in a new leader's log, has lost its marker. It will be aborted.
A cut of a coordinator's log loses the commits that it has acknowledged there, which are reported as `commits_lost`.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from brokerdemo.broker.ack_table import AckedOffsets, AckTableReader, commits_of, offsets_of
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.processes.fault_table import is_client_end
from brokerdemo.common.event_types import (
    BaseEvent,
    GivenUp,
    LeaderStarted,
    LogTruncated,
    Lost,
    RecordsGivenUp,
    is_a,
    is_evidence,
    names_of,
)
from brokerdemo.common.internal_topics import INTERNAL_TOPICS, OFFSETS_TOPIC, PROBER_TOPIC, TRANSACTIONS_TOPIC
from brokerdemo.common.topic_partition import PartitionKey, TopicPartition
from brokerdemo.kafka.api.produce import ACKS_ALL
from brokerdemo.observe.model.cluster_model import Update
from brokerdemo.observe.model.entities import PartitionChange, Process

_OF_LOGS = names_of(LeaderStarted | LogTruncated | RecordsGivenUp)
type _EntryId = tuple[int | None, int]
"""A broker, and the number of an entry in its table. The records that a partition has inherited have no broker."""


class Cut(NamedTuple):
    """The records from `offset` on are gone, if they were written before `leader_epoch` (by `broker`, if it is set)."""

    leader_epoch: int
    offset: int
    broker: int | None = None


@dataclass(slots=True)
class _History:
    """What is known about one partition since it was created, or since the cluster was started."""

    first_epoch: int
    inherited: int
    """The number of records that it had at that time. Nobody knows which of them were acknowledged."""
    leaders: set[int] = field(default_factory=set)
    cuts: list[Cut] = field(default_factory=list)
    log_starts: dict[int, int] = field(default_factory=dict)
    """The leader's latest log start offset, by leader epoch."""
    reported: dict[_EntryId, range] = field(default_factory=dict)
    """The offsets that were reported as lost."""
    aborted: set[int] = field(default_factory=set)
    """The first offsets of the transactions whose commit was reported as lost."""
    judged: set[tuple[PartitionKey, _EntryId]] = field(default_factory=set)
    """The entries of a coordinator that were reported as lost."""


def _kept_ends(entries: Mapping[_EntryId, AckedOffsets], cuts: list[Cut]) -> dict[_EntryId, int]:
    """Return up to which offset the cuts have left each entry's records. Both grow in number with every failover."""
    earlier_cuts = sorted(cuts, key=lambda cut: cut.leader_epoch)
    lowest: dict[int | None, int] = {}  # the offsets of the cuts after the present entry's epoch, by their broker
    kept_ends = {}
    for (broker, number), acked in sorted(entries.items(), key=lambda item: -item[1].leader_epoch):
        while earlier_cuts and earlier_cuts[-1].leader_epoch > acked.leader_epoch:
            cut = earlier_cuts.pop()
            lowest[cut.broker] = min(cut.offset, lowest.get(cut.broker, cut.offset))
        kept_ends[broker, number] = min(lowest.get(None, acked.end), lowest.get(broker, acked.end))
    return kept_ends


class LostAcks:
    """Compares acknowledgements with logs. `tables` has the table of each broker, and `listen` must see every event."""

    def __init__(self, log: EventLog, tables: Mapping[int, AckTableReader]) -> None:
        self._log = log
        self._state = log.model.state
        self._tables = tables
        self._histories: dict[TopicPartition, _History] = {}
        self._with_stale_leader: set[TopicPartition] = set()
        """The partitions whose former leader may not know that it was replaced, and so may acknowledge more."""
        self._groups: set[str] = set()
        """The groups of all samples. The latest lacks those whose coordinator was loading."""

    def listen(self, event: BaseEvent, update: Update) -> None:
        for change in update.changes:
            if isinstance(change, PartitionChange) and change.after is None:
                self._histories.pop(change.key, None)
        if event["event"] == "brokers_sampled":
            self._groups |= self._state.groups
        if event["event"] not in _OF_LOGS or not is_evidence(event):
            return
        if is_a(event, LeaderStarted) and "log_end_offset" in event:
            self._on_leader_started(event)
        elif is_a(event, LogTruncated):
            self._on_log_truncated(event)
        elif is_a(event, RecordsGivenUp) and "elected" not in event:
            self._report([lost for given_up in event["records"] for lost in self._after_damage(given_up)])

    def note_log_starts(self, log_starts: Mapping[str, tuple[int, int]]) -> None:
        """Note the leader epoch and the log start offset that a leader has reported for some partitions."""
        for name, (leader_epoch, offset) in log_starts.items():
            if (history := self._histories.get(TopicPartition.parse(name))) is not None:
                history.log_starts[leader_epoch] = offset

    def check_stale_leaders(self) -> None:
        """Report what replaced leaders have acknowledged since the last check.

        Example: without fencing, a leader that is cut off keeps taking writes with acks=1 until the cut is healed.
        """
        keys = sorted(self._with_stale_leader & self._histories.keys())
        self._with_stale_leader = set(filter(self._has_stale_leader, keys))
        self._report([lost for key in keys for lost in self._newly_lost(key)])

    def _has_stale_leader(self, key: TopicPartition) -> bool:
        partition = self._state.partitions[key]
        unaware = (b for b in self._histories[key].leaders if b in partition.replicas and not partition.has_started(b))
        return any(self._state.broker(broker).process is not Process.DEAD for broker in unaware)

    def _on_leader_started(self, event: LeaderStarted) -> None:
        """Cut where the log of a new leader ends.

        Example: broker 1 has acknowledged offsets up to 99 with acks=1, and dies. Broker 2 has copied up to 89, and
        takes over. Offsets 90 to 99 are lost now, although broker 1 truncates them only if it returns.
        """
        key = TopicPartition(event["topic"], event["partition"])
        if key.topic == PROBER_TOPIC or key not in self._state.partitions:
            return
        cut = Cut(event["leader_epoch"], event["log_end_offset"])
        if (history := self._histories.get(key)) is None:
            history = self._histories[key] = _History(cut.leader_epoch, inherited=cut.offset)
        self._report([*self._cut(key, cut), *self._lost_commits(key, event)])
        history.leaders.add(event["broker"])
        if len(history.leaders) > 1 and key.topic not in INTERNAL_TOPICS and self._has_stale_leader(key):
            self._with_stale_leader.add(key)

    def _lost_commits(self, key: TopicPartition, started: LeaderStarted) -> Iterator[Lost]:
        """Yield the records of the transactions that an earlier leader has committed, and that are open in this log.

        They are not exact: other producers' records may lie between, and the producer's next commit may include them.
        """
        history = self._histories[key]
        for first, last in started.get("transactions", ()):
            # After a cut at or below it, the offset is that of another transaction.
            since_epoch = max([history.first_epoch, *(cut.leader_epoch for cut in history.cuts if cut.offset <= first)])
            epochs = range(since_epoch, started["leader_epoch"])
            if first not in history.aborted and self._was_committed(key, first, epochs):
                history.aborted.add(first)
                yield Lost(partition=str(key), first=first, last=last, is_exact=False, acks=["all"], is_aborted=True)

    def _was_committed(self, key: TopicPartition, first_offset: int, leader_epochs: range) -> bool:
        """Return True if a leader in one of these epochs has committed the transaction that began at this offset."""
        for table in (self._tables[broker] for broker in self._histories[key].leaders & self._tables.keys()):
            for number, commits in enumerate(table.entries(commits_of(key))):
                may_have_it = commits.leader_epoch in leader_epochs and first_offset < commits.end
                runs = table.runs(commits_of(key), number) if may_have_it else ()
                if any(run.first <= first_offset < run.end for run in runs):
                    return True
        return False

    def _on_log_truncated(self, event: LogTruncated) -> None:
        """Cut what a former leader has acknowledged itself, where it truncates its log.

        Example: an unclean election returns to broker 1, whose log is the longer one. Its end offset does not show that
        it lacks the records that broker 2 has acknowledged meanwhile.
        """
        key, broker = TopicPartition(event["topic"], event["partition"]), event["broker"]
        if key in self._histories and (epoch := self._state.partitions[key].started.get(broker)) is not None:
            self._report(self._cut(key, Cut(epoch, event["from_offset"], broker)))

    def _after_damage(self, given_up: GivenUp) -> list[Lost]:
        """Cut where the longest log ends after data was deleted.

        Example: the only replica loses its disk. Its records are lost, even if the partition never gets a leader again.
        """
        key = TopicPartition.parse(given_up["partition"])
        if key not in self._histories:
            return []
        return self._cut(key, Cut(self._state.partitions[key].leader_epoch + 1, given_up["first"]))

    def _cut(self, key: TopicPartition, cut: Cut) -> list[Lost]:
        self._histories[key].cuts.append(cut)
        if key.topic == OFFSETS_TOPIC:
            self._report_lost_offsets(key)
        elif key.topic == TRANSACTIONS_TOPIC:
            self._report_lost_transaction(key, cut)
        else:
            return list(self._newly_lost(key))
        return []

    def _report_lost_offsets(self, key: TopicPartition) -> None:
        if self._is_newly_cut(key, key, dict(self._acknowledged(key))):
            known = self._state.groups_by_partition(self._groups).get(key, ())
            keys = {group: offsets_of(key, group) for group in known}
            groups = [group for group, own in keys.items() if self._is_newly_cut(key, own, self._entries(key, own))]
            self._log.emit({"event": "commits_lost", "of": "offsets", "groups": groups})

    def _report_lost_transaction(self, key: TopicPartition, cut: Cut) -> None:
        """Judge the last coordinator before a cut. It has taken over the unmarked commits of all earlier ones."""
        earlier = [item for item in self._entries(key, key).items() if item[1].leader_epoch < cut.leader_epoch]
        if earlier and self._is_newly_cut(key, key, dict([max(earlier, key=lambda item: item[1].leader_epoch)])):
            self._log.emit({"event": "commits_lost", "of": "transaction", "groups": []})

    def _is_newly_cut(self, key: TopicPartition, own: PartitionKey, entries: Mapping[_EntryId, AckedOffsets]) -> bool:
        """Return True if the cuts of a coordinator's log have hit one of the entries of `own` for the first time."""
        history = self._histories[key]
        kept_ends = _kept_ends(entries, history.cuts) if entries else {}
        hit = {(own, entry) for entry, acked in entries.items() if kept_ends[entry] < acked.end} - history.judged
        history.judged |= hit
        return bool(hit)

    def _newly_lost(self, key: TopicPartition) -> Iterator[Lost]:
        history, entries = self._histories[key], dict(self._acknowledged(key))
        kept_ends = _kept_ends(entries, history.cuts) if entries else {}
        for (broker, number), acked in entries.items():
            if not (lost := range(max(kept_ends[broker, number], acked.first), acked.end)):
                continue
            # A later cut extends a loss downwards, and a stale leader extends it upwards.
            known = history.reported.get((broker, number), range(lost.stop, lost.stop))
            history.reported[broker, number] = lost
            starts = (offset for epoch, offset in history.log_starts.items() if epoch >= acked.leader_epoch)
            for offsets in filter(None, [range(max([lost.start, *starts]), known.start), range(known.stop, lost.stop)]):
                # Compaction may have removed some of the records before.
                is_compacted = "compact" in str(self._state.settings.of_topic(key.topic, "cleanup.policy"))
                is_certain = not is_compacted and not self._may_lose_responses(broker)
                for loss in self._acknowledged_among(offsets, key, broker, number, acked):
                    yield {**loss, "is_exact": loss["is_exact"] and is_certain}

    def _acknowledged_among(
        self, offsets: range, key: TopicPartition, broker: int | None, number: int, acked: AckedOffsets
    ) -> Iterator[Lost]:
        """Yield the parts of some lost offsets that one entry has acknowledged.

        Example: a leader that is cut off appends the records of two producers in turn, and acknowledges only those of
        the one with acks=1.
        """

        def lost(part: range, acks: list[str], *, is_exact: bool) -> Lost:
            return Lost(partition=str(key), first=part[0], last=part[-1], is_exact=is_exact, acks=acks)

        if broker is None:
            yield lost(offsets, [], is_exact=False)
            return
        ends = {"1": acked.end_with_acks_1, "all": acked.end_with_acks_all}
        settings = [acks for acks, end in ends.items() if end > offsets.start]
        if offsets.start >= acked.contiguous_from:
            yield lost(offsets, settings, is_exact=True)
            return
        if forgotten := range(offsets.start, min(acked.runs_from, offsets.stop)):
            yield lost(forgotten, settings, is_exact=False)
        next_offset = max(offsets.start, acked.runs_from)
        for run in self._tables[broker].runs(key, number):
            if part := range(max(run.first, next_offset), min(run.end, offsets.stop)):
                yield lost(part, ["all" if run.acks == ACKS_ALL else "1"], is_exact=True)
                next_offset = part.stop

    def _acknowledged(self, key: TopicPartition) -> Iterator[tuple[_EntryId, AckedOffsets]]:
        """Yield the entries of a partition, and one for the records that it has inherited."""
        history = self._histories[key]
        if history.inherited:
            yield (None, 0), AckedOffsets(0, history.first_epoch - 1, 0, history.inherited, 0, history.inherited)
        yield from self._entries(key, key).items()

    def _entries(self, key: TopicPartition, own: PartitionKey) -> dict[_EntryId, AckedOffsets]:
        """Return what a partition's leaders have noted under the key `own`, except for a deleted topic of its name."""
        history = self._histories[key]
        return {
            (broker, number): acked
            for broker in sorted(history.leaders & self._tables.keys())
            for number, acked in enumerate(self._tables[broker].entries(own))
            if acked.leader_epoch >= history.first_epoch
        }

    def _may_lose_responses(self, broker: int | None) -> bool:
        """Return True if a producer may not have got the last acknowledgements that a broker has sent.

        Example: after `cut 1 clients --one-way`, broker 1 still appends and responds, but no response arrives.
        """
        faults = [] if broker is None else self._state.faults.of(broker)
        return any(is_client_end(peer) for fault in faults for peer in fault.get("peers", ()))

    def _report(self, lost: list[Lost]) -> None:
        if lost:
            self._log.emit({"event": "records_lost", "records": lost})
