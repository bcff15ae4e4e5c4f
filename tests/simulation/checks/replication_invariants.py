"""Invariants of replication, checked at every commit, after every step of a broker and after every txn."""

import shutil
from collections import defaultdict
from collections.abc import Callable
from copy import copy as shallow_copy
from pathlib import Path
from typing import Any, NamedTuple

from brokerdemo.broker import znodes
from brokerdemo.broker.core.replication.leader_epochs import NO_EPOCH, EpochStart
from brokerdemo.broker.core.replication.partition import Role
from brokerdemo.broker.replication.replica import Replica
from brokerdemo.broker.replication.replica_manager import ReplicaManager
from brokerdemo.broker.storage import power_cuts
from brokerdemo.broker.storage.log_directory import read_topic_id
from tests.simulation.cluster import BrokerProcess, Cluster, Observer
from tests.simulation.hooks import before_each_call
from tests.simulation.stored_state import Key, StoredPartition
from tests.simulation.system.file_seams import unobserved
from tests.simulation.system.kernel import kernel

from .committed_log import Batch, CommittedLog, read_log


class LogSummary(NamedTuple):
    """The leader epochs and the bounds of a log.

    An offset and a leader epoch identify a record and all records before it, so two logs can be compared without
    reading them. `storage_invariants.py` compares the records.
    """

    epochs: tuple[EpochStart, ...] = ()
    start: int = 0
    end: int = 0

    @classmethod
    def of(cls, replica: Replica) -> LogSummary:
        log = replica.log
        return cls(tuple(log.leader_epochs.entries), log.first_offset, log.log_end_offset)

    def epoch_at(self, offset: int) -> int:
        return next((epoch for epoch, start in reversed(self.epochs) if start <= offset), NO_EPOCH)

    def includes(self, other: LogSummary) -> bool:
        """Return True if this log has the records of `other`, as far as neither has deleted them from its start."""
        last = other.end - 1
        if self.end <= last:
            return False
        return last < max(self.start, other.start) or self.epoch_at(last) == other.epoch_at(last)

    def up_to(self, end: int) -> LogSummary:
        return self._replace(end=min(self.end, end))


EMPTY = LogSummary()


class ReplicationInvariants(Observer):
    """Tracks which records are committed and which broker has them, and checks these invariants:

    * A replica that holds version N of its state znode holds the value of version N.
    * Log start offset <= last stable offset <= high watermark <= log end offset.
    * A committed record never changes, and nothing is committed with fewer than `min.insync.replicas` in sync.
    * Every member of a stored ISR has every committed record, unless its disk has lost data since it joined.
    * So has every eligible leader replica.
    * A kill loses nothing, and a power cut loses nothing that was synced or that `flush.messages=1` covers.
    * A committed record is given up only when the last replica that had it while in the ISR has lost it in a power cut
      or with its disk, or when an operator elects a replica that lacks it. That is the guarantee of docs/durability.md.
      With `like_kafka`, it is also given up when the last leader has lost it, and is elected as the last resort.

    Attributes:
        logs: The committed records of each partition.
        commit_listeners: Called with a partition's model and its newly committed batches.
        loss_listeners: Called with a partition's model and the batches that it has just given up.
    """

    def __init__(self, cluster: Cluster) -> None:
        self.logs: dict[Key, CommittedLog] = {}
        self.commit_listeners: list[Callable[[CommittedLog, list[Batch]], None]] = []
        self.loss_listeners: list[Callable[[CommittedLog, list[Batch]], None]] = []
        self._cluster = cluster
        self._stored = cluster.stored
        self._stored.listeners.append(self._check_txn)
        self._committed: dict[Key, LogSummary] = defaultdict(LogSummary)
        self._on_disk: dict[int, dict[Key, LogSummary]] = defaultdict(dict)  # by broker id
        self._synced_ends: dict[tuple[int, Key], int] = {}
        """How far each broker has synced each log, or must have."""
        self._in_sync_ends: dict[Key, dict[int, int]] = defaultdict(dict)
        """For each replica, the end of the committed records that it has had while in the ISR, and still has."""
        self._unclean_epochs: dict[Key, int] = {}
        self._seen: dict[BrokerProcess, dict[Key, tuple[Any, ...]]] = defaultdict(dict)
        """The fields of each replica after its broker's previous step. Only a replica that has changed is checked."""
        before_each_call(ReplicaManager, "_acknowledge_and_notify", self._note_commit)

    def _note_commit(self, _manager: ReplicaManager, replica: Replica) -> None:
        """Enter newly committed records, before their leader can acknowledge, serve or delete them."""
        partition, model = replica.partition, self.logs[replica.key]
        if partition.role is not Role.LEADER:
            return
        if partition.state.leader_epoch < self._unclean_epochs.get(replica.key, 0):
            self._note_commit_of_deposed_leader(replica, model)
            return
        if partition.high_watermark <= model.end:
            return
        new, committed = LogSummary.of(replica).up_to(partition.high_watermark), self._committed[replica.key]
        if not new.includes(committed):
            kernel.fail(f"{kernel.current.name} committed {new} of {model}, which contradicts {committed}")
        was_committed = model.lost and partition.high_watermark <= partition.epoch_start_offset
        if len(partition.isr) < partition.min_insync_replicas and not was_committed:
            kernel.fail(f"{kernel.current.name} committed records of {model} with the ISR {partition.isr}")
        self._committed[replica.key] = new
        batches = read_log(replica.log, max(model.end, new.start), new.end)
        model.extend(batches, new.end)
        for listener in self.commit_listeners:
            listener(model, batches)

    def _note_commit_of_deposed_leader(self, replica: Replica, model: CommittedLog) -> None:
        """Give up what the old ISR commits before it hears of an unclean election, which has left all of it out."""
        known = {(batch.end, batch.header.partition_leader_epoch) for batch in (*model.batches, *model.lost)}
        batches = read_log(replica.log, replica.log.first_offset, replica.partition.high_watermark)
        if late := [batch for batch in batches if (batch.end, batch.header.partition_leader_epoch) not in known]:
            kernel.excused.append(f"{model}[{late[0].header.base_offset}:{late[-1].end}]")
            model.add_lost(late)
            for listener in (*self.commit_listeners, *self.loss_listeners):
                listener(model, late)

    def committed_at(self, leader: Replica) -> CommittedLog:
        """Return the records that a leader may serve.

        Until it hears of an unclean election, a deposed leader still serves what the old ISR has committed, although
        the election has given that up. `_note_commit_of_deposed_leader` has entered all of it as committed or lost.
        """
        model, partition = self.logs[leader.key], leader.partition
        if partition.state.leader_epoch < self._unclean_epochs.get(leader.key, 0):
            model, end = shallow_copy(model), partition.high_watermark
            model.batches, model.end = read_log(leader.log, leader.log.first_offset, end), end
        return model

    def stepped(self, broker: BrokerProcess) -> None:
        before = self._seen[broker]
        after = self._seen[broker] = {
            (replica.topic_id, replica.number): (
                replica,
                replica.partition.high_watermark,
                replica.partition.state,
                replica.partition.version,
                replica.partition.log_end_offset,
                replica.log.flushed_offset,
                replica.log.truncations,
            )
            for replica in broker.replicas
        }
        if after == before:
            return
        for key in before.keys() - after.keys():
            self._on_disk[broker.id].pop(key)
            self._check_isr(key)
        for key, seen in after.items():
            if seen != before.get(key):
                self._check_replica(broker, seen[0])
                self._note_log(broker.id, seen[0])
                self._check_isr(key)

    def _check_replica(self, broker: BrokerProcess, replica: Replica) -> None:
        partition, log, name = replica.partition, replica.log, self.logs[replica.key]
        stored = self._stored.state_versions.get((replica.key, partition.version))
        if partition.state != stored:
            kernel.fail(f"{broker.name} holds {partition.state} as version {partition.version} of {name}, not {stored}")
        high_watermark = partition.high_watermark
        offsets = [log.log_start_offset, log.last_stable_offset(high_watermark), high_watermark, log.log_end_offset]
        if offsets != sorted(offsets) and not log.files.rejection:
            kernel.fail(f"{broker.name} has the start, stable offset, high watermark and end {offsets} in {name}")

    def _note_log(self, broker_id: int, replica: Replica) -> None:
        log, in_sync_ends = replica.log, self._in_sync_ends[replica.key]
        self._on_disk[broker_id][replica.key] = LogSummary.of(replica)
        self._synced_ends[broker_id, replica.key] = log.flushed_offset
        if broker_id in in_sync_ends:
            in_sync_ends[broker_id] = min(in_sync_ends[broker_id], log.log_end_offset)

    def _check_txn(self, before: dict[Key, StoredPartition]) -> None:
        for key, partition in self._stored.partitions.items():
            if key not in self.logs:
                self.logs[key] = CommittedLog(partition.topic, key[1])
            if partition != before.get(key):
                if key in self._cluster.unclean_elections or self._is_last_resort(before.get(key), partition):
                    self._note_unclean_election(partition)
                self._check_isr(key)
                for broker_id in self._in_sync_ends[key].keys() - partition.assignment.replicas:
                    del self._in_sync_ends[key][broker_id]
                self._give_up_lost_records(key)

    def _is_last_resort(self, before: StoredPartition | None, partition: StoredPartition) -> bool:
        """Return True if the last leader was elected again although it has lost data, as Kafka 4 does.

        No eligible replica may be left, so none of the processes that were eligible is still running.
        """
        old, new = before and before.state, partition.state
        if not (self._cluster.parameters.like_kafka and old and new and new.leader_epoch > old.leader_epoch):
            return False
        if new.leader == znodes.NO_LEADER or new.leader not in (old.leader, old.last_leader):
            return False
        if new.broker_epochs[new.leader] == old.broker_epochs[new.leader]:
            return False  # it has led all along
        return self._has_lost_data(new.leader, old.broker_epochs[new.leader]) and not any(
            self._process_of(old.last_in_sync_epoch(broker)).is_alive for broker in old.elr or ()
        )

    def _process_of(self, broker_epoch: int) -> BrokerProcess:
        return self._cluster.session_owners[self._stored.sessions[broker_epoch]]

    def _has_lost_data(self, broker_id: int, since_broker_epoch: int) -> bool:
        return self._process_of(since_broker_epoch).data_losses < self._cluster.data_losses.get(broker_id, 0)

    def _note_unclean_election(self, partition: StoredPartition) -> None:
        """Give up the committed records that the elected leader lacks."""
        key, state = partition.key, partition.state
        if state.loss_epoch != state.leader_epoch:
            return
        self._unclean_epochs[key] = state.leader_epoch
        log, end = self._on_disk[state.leader].get(key, EMPTY), 0
        for batch in self.logs[key].batches:
            if log.includes(LogSummary((EpochStart(batch.header.partition_leader_epoch, 0),), end=batch.end)):
                end = batch.end
        self._in_sync_ends[key] = {broker: min(had_end, end) for broker, had_end in self._in_sync_ends[key].items()}
        self._in_sync_ends[key][state.leader] = end
        self._give_up_lost_records(key)

    def _check_isr(self, key: Key) -> None:
        partition, committed = self._stored.partitions.get(key), self._committed[key]
        if partition is None or partition.state is None:
            return
        state = partition.state
        for member in (*state.broker_epochs, *(broker for broker in state.elr or () if broker not in state.isr)):
            if self._has_lost_data(member, state.last_in_sync_epoch(member)):
                continue
            process = self._process_of(state.last_in_sync_epoch(member))
            if self._cluster.disks[member].write_s and process.is_alive:
                # A slow write suspends a turn, so the broker may have appended and fetched since it was last stepped.
                for replica in process.replicas:
                    if replica.key == key:
                        self._note_log(member, replica)
            log = self._on_disk[member].get(key, EMPTY)
            if not log.includes(committed) and partition.topic not in self._stored.children(znodes.DELETE_TOPICS):
                role = "in the ISR" if member in state.isr else "an eligible leader"
                kernel.fail(f"broker {member} is {role} of {partition} with {log}, but {committed} is committed")
            self._in_sync_ends[key][member] = committed.end

    def crashing(self, broker: BrokerProcess) -> None:
        """Take note of the turn that a crash cuts short. A log may be in the middle of a truncation or a deletion."""
        self._seen.pop(broker, None)
        logs = self._on_disk[broker.id]
        for replica in broker.replicas:
            self._note_log(broker.id, replica)
        for key in logs.keys() & self._stored.partitions.keys():
            logs[key] = logs[key].up_to(self._recoverable_end(broker.id, key, after_power_cut=False))
            if broker.id in self._in_sync_ends[key]:
                self._in_sync_ends[key][broker.id] = min(self._in_sync_ends[key][broker.id], logs[key].end)
            self._check_isr(key)

    def lost_data(self, broker_id: int, *, is_disk_lost: bool) -> None:
        logs = self._on_disk[broker_id]
        for key in sorted(logs.keys() & self._stored.partitions.keys()):
            in_sync_ends, model = self._in_sync_ends[key], self.logs[key]
            had_end, end = in_sync_ends.get(broker_id, 0), self._recoverable_end(broker_id, key, after_power_cut=True)
            logs[key] = logs[key].up_to(end)
            if had_end <= end:
                continue
            is_always_synced = self._cluster.parameters.syncs_every_record(model.topic)
            promised_end = had_end if is_always_synced else min(had_end, self._synced_ends[broker_id, key])
            first_needed = max(end, model.deletable)
            if not is_disk_lost and first_needed < promised_end and model.records(first_needed):
                kernel.fail(f"broker {broker_id} has lost the synced offsets from {end} to {promised_end} of {model}")
            in_sync_ends[broker_id] = end
            self._give_up_lost_records(key)

    def _recoverable_end(self, broker_id: int, key: Key, *, after_power_cut: bool) -> int:
        """Return the end offset that a dead broker's log will have. Its records are checked when it is opened."""
        directory = self._cluster.disks[broker_id].path / f"{self.logs[key].topic}-{key[1]}"
        with unobserved():
            if read_topic_id(f"{directory}/partition.metadata") != key[0]:
                return 0
            if not after_power_cut:
                return power_cuts.stored_end_offset(directory)
            copy = Path(shutil.copytree(directory, Path("repaired", directory.name), copy_function=shutil.copyfile))
            power_cuts.repair_log(copy)
            end = power_cuts.stored_end_offset(copy)
            shutil.rmtree(copy.parent)
        return end

    def _give_up_lost_records(self, key: Key) -> None:
        model, surviving_end = self.logs[key], max(self._in_sync_ends[key].values(), default=0)
        if surviving_end < model.end:
            kernel.note("check", f"no in-sync copy of {model} is left from offset {surviving_end} on")
            kernel.excused.append(f"{model}[{surviving_end}:{model.end}]")
            self._committed[key] = self._committed[key].up_to(surviving_end)
            lost = model.give_up(surviving_end)
            for listener in self.loss_listeners:
                listener(model, lost)

    def logged(self, broker: BrokerProcess, event: str, fields: dict[str, Any]) -> None:
        if event == "committed_records_lost":
            model = self.logs[broker.broker.replicas.replicas[fields["topic"], fields["partition"]].key]
            if not any(batch.end > fields["from_offset"] for batch in model.lost):
                kernel.fail(f"{broker.name} has truncated committed records of {model} from {fields['from_offset']} on")
