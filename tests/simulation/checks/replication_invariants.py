"""Invariants of replication, checked after every step of a broker and after every txn."""

from collections import defaultdict
from pathlib import Path
from typing import Any, NamedTuple

from brokerdemo import znodes
from brokerdemo.broker.replica import Replica
from brokerdemo.kafka.record_batch import batches
from brokerdemo.replication.leader_epochs import NO_EPOCH, EpochStart
from brokerdemo.replication.partition import Role
from brokerdemo.settings.definitions import MIN_INSYNC_REPLICAS
from brokerdemo.storage.log_directory import read_topic_id
from brokerdemo.znodes import PartitionState
from tests.simulation.cluster import BrokerProcess, Cluster, Observer
from tests.simulation.parameters import INVOICES, ORDERS
from tests.simulation.stored_state import Key, StoredPartition
from tests.simulation.system.kernel import kernel


class LogSummary(NamedTuple):
    """The leader epochs and the bounds of a log.

    An offset and a leader epoch identify a record and all records before it, so two logs can be compared without
    reading them. The checks at the end compare the bytes.
    """

    epochs: tuple[EpochStart, ...] = ()
    start: int = 0
    end: int = 0

    def epoch_at(self, offset: int) -> int:
        return next((epoch for epoch, start in reversed(self.epochs) if start <= offset), NO_EPOCH)

    def includes(self, other: "LogSummary") -> bool:
        """Return True if this log has the records of `other`, as far as neither has deleted them from its start."""
        last = other.end - 1
        if self.end <= last:
            return False
        return last < max(self.start, other.start) or self.epoch_at(last) == other.epoch_at(last)

    def up_to(self, end: int) -> "LogSummary":
        return self._replace(end=min(self.end, end))


EMPTY = LogSummary()


class ReplicationInvariants(Observer):
    """Tracks which records are committed and which broker has them, and checks these invariants:

    * A replica that holds version N of its state znode holds the value of version N.
    * A committed record never changes, and nothing is committed by a leader that is alone in its ISR.
    * Every member of a stored ISR has every committed record, unless its disk has lost data since it joined.
    * A committed record is given up only when the last replica that had it while in the ISR loses its disk, or loses
      power without `flush.messages=1`. That is the guarantee of docs/storage.md.
    """

    def __init__(self, cluster: Cluster) -> None:
        self.committed: dict[Key, LogSummary] = defaultdict(LogSummary)
        self._cluster = cluster
        self._stored = cluster.stored
        self._stored.listeners.append(self._check_txn)
        self._logs: dict[int, dict[Key, LogSummary]] = defaultdict(dict)  # on each broker's disk
        self._in_sync_ends: dict[Key, dict[int, int]] = defaultdict(dict)
        """For each replica, the end of the committed records that it has had while in the ISR, and still has."""
        self._seen: dict[BrokerProcess, dict[Key, tuple[Any, ...]]] = defaultdict(dict)
        """The fields of each replica after its broker's previous step. Only a replica that has changed is checked."""

    def stepped(self, broker: BrokerProcess) -> None:
        before = self._seen[broker]
        after = self._seen[broker] = {
            (replica.topic_id, replica.number): (
                replica,
                replica.partition.high_watermark,
                replica.partition.role,
                replica.partition.state,
                replica.partition.version,
                replica.partition.log_end_offset,
                replica.log.truncations,
            )
            for replica in broker.replicas
        }
        if after == before:
            return
        for key in before.keys() - after.keys():
            self._logs[broker.id].pop(key)
            self._check_isr(key)
        for key, seen in after.items():
            if seen != before.get(key):
                _, high_watermark, role, state, *_ = before.get(key, (None, 0, Role.NONE, None))
                self._replica_changed(broker, seen[0], high_watermark, role, state)

    def _replica_changed(
        self, broker: BrokerProcess, replica: Replica, high_watermark: int, role: Role, state: PartitionState | None
    ) -> None:
        """Check a replica after a step. The last three arguments are its values from before the step."""
        partition, log, name = replica.partition, replica.log, f"{replica.topic}/{replica.number}"
        stored = self._stored.state_versions.get((replica.key, partition.version))
        if partition.state != stored:
            kernel.fail(f"{broker.name} holds {partition.state} as version {partition.version} of {name}, not {stored}")
        summary = LogSummary(tuple(log.leader_epochs.entries), log.first_offset, log.log_end_offset)
        self._logs[broker.id][replica.key] = summary
        if Role.LEADER in (role, partition.role) and partition.high_watermark > high_watermark:
            committed, new = self.committed[replica.key], summary.up_to(partition.high_watermark)
            if not new.includes(committed) and not committed.includes(new):
                kernel.fail(f"{broker.name} committed {new} of {name}, which contradicts {committed}")
            if new.end > committed.end:
                self.committed[replica.key] = new
                isr_size = max(len(partition.isr), len(state.isr) if state else 0)
                if isr_size < MIN_INSYNC_REPLICAS.default and replica.topic in (ORDERS, INVOICES):
                    kernel.fail(f"{broker.name} committed records of {name} with the ISR {partition.isr}")
        self._check_isr(replica.key)

    def _check_txn(self, before: dict[Key, StoredPartition]) -> None:
        for key, partition in self._stored.partitions.items():
            if partition != before.get(key):
                self._check_isr(key)
                for broker_id in self._in_sync_ends[key].keys() - partition.assignment.replicas:
                    del self._in_sync_ends[key][broker_id]
                self._give_up_lost_records(partition)

    def _check_isr(self, key: Key) -> None:
        partition, committed = self._stored.partitions.get(key), self.committed[key]
        if partition is None or partition.state is None:
            return
        for member, broker_epoch in partition.state.broker_epochs.items():
            process = self._cluster.session_owners[self._stored.sessions[broker_epoch]]
            if process.data_losses < self._cluster.data_losses.get(member, 0):
                continue
            log = self._logs[member].get(key, EMPTY)
            if not log.includes(committed) and partition.topic not in self._stored.children(znodes.DELETE_TOPICS):
                kernel.fail(f"broker {member} is in the ISR of {partition} with {log}, but {committed} is committed")
            self._in_sync_ends[key][member] = committed.end

    def lost_data(self, broker_id: int, *, is_disk_lost: bool) -> None:
        logs = self._logs[broker_id]
        for key in logs.keys() & self._stored.partitions.keys():
            partition, in_sync_ends = self._stored.partitions[key], self._in_sync_ends[key]
            directory = self._cluster.disks[broker_id].path / f"{partition.topic}-{key[1]}"
            is_there = read_topic_id(str(directory / "partition.metadata")) == key[0]
            logs[key] = logs[key].up_to(_stored_end_offset(directory)) if is_there else EMPTY
            if in_sync_ends.get(broker_id, 0) > logs[key].end:
                if self._cluster.parameters.syncs_every_record and not is_disk_lost:
                    kernel.fail(f"broker {broker_id} had not synced committed records of {partition}")
                in_sync_ends[broker_id] = logs[key].end
                self._give_up_lost_records(partition)

    def _give_up_lost_records(self, partition: StoredPartition) -> None:
        committed = self.committed[partition.key]
        surviving_end = max(self._in_sync_ends[partition.key].values(), default=0)
        if surviving_end < committed.end:
            kernel.note("check", f"no in-sync copy of {partition} is left from offset {surviving_end} on")
            self.committed[partition.key] = committed.up_to(surviving_end)
            self._cluster.has_lost_records = True


def _stored_end_offset(directory: Path) -> int:
    """Return the offset after the last complete batch of a log, without trusting its indexes."""
    last = max(directory.glob("*.log"), default=None)
    if last is None:
        return 0
    return max((header.last_offset + 1 for header, _ in batches(last.read_bytes())), default=int(last.stem))
