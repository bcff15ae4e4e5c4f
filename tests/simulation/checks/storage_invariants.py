"""Invariants of the logs: what a replica may delete, and that its state is what its batches imply."""

from collections.abc import Iterator
from itertools import pairwise
from typing import Any

from brokerdemo.broker.coordinator.transaction_coordinator_service import TransactionCoordinatorService
from brokerdemo.broker.core.coordinator import transaction
from brokerdemo.broker.core.replication.producer_state_manager import last_sequence
from brokerdemo.broker.replication.replica import Replica
from brokerdemo.broker.serving.request_handlers import topics
from brokerdemo.broker.storage.log_directory import read_offset
from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.broker.timers import wall_ms
from brokerdemo.common.internal_topics import INTERNAL_TOPICS, TRANSACTIONS_TOPIC
from brokerdemo.kafka.record_batch import NO_SEQUENCE
from tests.simulation.cluster import BrokerProcess, Observer
from tests.simulation.hooks import before_each_call
from tests.simulation.system.kernel import kernel

from .committed_log import Batch, CommittedLog, note_compaction, note_write, outcomes_of, read_log, remembered
from .replication_invariants import ReplicationInvariants


class StorageInvariants(Observer):
    """Checks these invariants:

    * A log start offset advances only as far as retention or a DeleteRecords request allows.
    * A coordinator's log deletes the latest record of a key only after it has synced a copy.
    * A transaction coordinator acts only on a state that has been committed.
    * A replica passes `problems_of_replica` whenever it takes a role, and after each compaction.
    """

    def __init__(self, replication: ReplicationInvariants) -> None:
        self._logs = replication.logs
        self._committed_states: set[transaction.Stored] = set()
        replication.commit_listeners.append(self._note_transactions)
        before_each_call(PartitionLog, "cleanable_segments", self._note_policy)
        before_each_call(PartitionLog, "_advance_start", self._check_deletion)
        before_each_call(PartitionLog, "_write", note_write)
        before_each_call(PartitionLog, "replace_segments", note_compaction)
        before_each_call(topics, "_delete_from", self._note_request)
        before_each_call(TransactionCoordinatorService, "process_outputs", self._check_coordinator)

    def emitted(self, broker: BrokerProcess, event: dict[str, Any]) -> None:
        if event["event"] in ("leader_started", "follower_started"):
            self._check_replica(broker, event)

    def logged(self, broker: BrokerProcess, event: str, fields: dict[str, Any]) -> None:
        if event == "log_compacted":
            self._check_replica(broker, fields)

    def _check_replica(self, broker: BrokerProcess, fields: dict[str, Any]) -> None:
        replica = broker.broker.replicas.replicas[fields["topic"], fields["partition"]]
        for problem in problems_of_replica(replica, self._logs[replica.key]):
            kernel.fail(f"{broker.name} {problem}")

    def _model_of(self, log: PartitionLog) -> CommittedLog:
        return self._logs[log.files.topic_id, int(log.name.rpartition("-")[2])]

    def _note_policy(self, log: PartitionLog, *_arguments: int) -> None:
        self._model_of(log).is_compacted |= log.settings.compact

    def _note_request(self, _apis: object, topic: str, offset: int, _timeout_s: float, result: Any) -> None:
        for model in self._logs.values():
            if (model.topic, model.number) == (topic, result.partition_index):
                model.deletable = max(model.deletable, offset)

    def _check_deletion(self, log: PartitionLog, offset: int) -> None:
        broker, model = kernel.current, self._model_of(log)
        if model.topic in INTERNAL_TOPICS and offset < log.log_end_offset:
            latest = {record.key: record for record in model.visible_records() if record.offset < log.flushed_offset}
            # A broker that has not learned of an unclean election yet still has the copies that the election has lost.
            synced = read_log(log, offset, log.flushed_offset) if model.lost else []
            for record in (record for batch in synced if batch in model.lost for record in batch.records):
                latest[record.key] = record
            for record in latest.values():
                if record.value is not None and log.log_start_offset <= record.offset < offset:
                    kernel.fail(f"{broker.name} deletes offset {record.offset} of {model} without a synced copy")
        elif offset > model.deletable and not _has_expired(log, offset):
            kernel.fail(f"{broker.name} deletes {model} up to {offset}, but only {model.deletable} is allowed")
        model.deletable, model.deleted = max(model.deletable, offset), max(model.deleted, offset)

    def _note_transactions(self, model: CommittedLog, batches: list[Batch]) -> None:
        if model.topic == TRANSACTIONS_TOPIC:
            states = (transaction.read(record)[1] for batch in batches for record in batch.records)
            self._committed_states.update(state._replace(changed_ms=-1) for state in states if state)

    def _check_coordinator(self, _service: object, _shard: object, current: transaction.Transaction) -> None:
        if current.stored is not None and current.stored._replace(changed_ms=-1) not in self._committed_states:
            kernel.fail(f"the coordinator on {kernel.current.name} acts on {current.stored}, which is not committed")


def _has_expired(log: PartitionLog, offset: int) -> bool:
    """Return True if the topic's retention allows the deletion of the records before `offset`.

    The first of them may exceed the limit of size, and the others that of age.
    """
    settings = log.settings
    if 0 <= settings.retention_bytes <= log.size_bytes_from(offset):
        return True
    batches = read_log(log, log.first_offset, offset)
    ends = [end for _, end in log._segments if 0 <= settings.retention_bytes <= log.size_bytes_from(end)]
    newest_ms = max((batch.header.max_timestamp_ms for batch in batches if batch.end > max(ends, default=0)), default=0)
    return 0 <= settings.retention_ms < wall_ms() - newest_ms


def problems_of_replica(replica: Replica, model: CommittedLog) -> Iterator[str]:
    """Yield how a replica differs from the committed records, and its state from what its own batches imply.

    The replica may be behind, or end with records that were never committed.
    """
    log = replica.log
    if log.files.rejection or log.directory in remembered:
        return
    if read_offset(log.files.start_path) > log.log_end_offset:
        yield f"has stored a start offset beyond the end of {model}, which is going to hide new records"
    if not log.log_end_offset:
        return
    batches = read_log(log, log.first_offset, log.log_end_offset)
    if log.log_start_offset > model.deletable:
        yield f"starts {model} at offset {log.log_start_offset}, but only {model.deletable} is allowed"
    committed = {(batch.end, batch.header.partition_leader_epoch) for batch in model.batches}
    matching = [batch.end for batch in batches if (batch.end, batch.header.partition_leader_epoch) in committed]
    matching_end = max(matching, default=0)
    yield from model.problems_of_copy(batches, log.log_start_offset, matching_end, log.settings)
    for last, first in pairwise(model.between(log.log_start_offset, matching_end)):
        epoch = last.header.partition_leader_epoch
        if epoch != first.header.partition_leader_epoch and log.leader_epochs.end_offset_for(epoch, -1)[1] != last.end:
            yield f"has the epochs {log.leader_epochs.entries} in {model}, but epoch {epoch} ends at offset {last.end}"
    yield from _problems_of_transactions(log, batches, model)
    yield from _problems_of_sequences(log, batches, model)


def _problems_of_transactions(log: PartitionLog, batches: list[Batch], model: CommittedLog) -> Iterator[str]:
    """Yield how the open and aborted transactions differ from those of the readable records."""
    outcomes, start = outcomes_of(batches), log.log_start_offset
    aborted = log.aborted_transactions(start, log.log_end_offset)
    first_offsets: dict[int, int] = {}  # of the open transactions, by producer id
    for batch in batches:
        header = batch.header
        if not header.is_transactional or header.is_control or batch.end <= start:
            continue
        offset, outcome = header.base_offset, outcomes[header.base_offset]
        ranges = (range(each.first_offset, each.last_offset) for each in aborted if each[0] == header.producer_id)
        if any(offset in each for each in ranges) != (outcome is False):
            yield f"has the aborted transactions {aborted} in {model}, but the outcome of offset {offset} is {outcome}"
        if outcome is None:
            first_offsets.setdefault(header.producer_id, offset)
    known = {id_: producer.transaction_offset for id_, producer in log.producers.with_open_transaction().items()}
    markers = {batch.header.producer_id: batch.header.base_offset for batch in batches if batch.header.is_control}
    for producer_id in known.keys() | first_offsets.keys():
        offset, first_offset = known.get(producer_id), first_offsets.get(producer_id)
        # A transaction may have begun with records that are deleted.
        has_begun_earlier = None not in (offset, first_offset) and markers.get(producer_id, -1) < offset < start
        if offset != first_offset and not has_begun_earlier:
            yield f"has the open transactions {known} in {model}, but its batches imply {first_offsets}"


def _problems_of_sequences(log: PartitionLog, batches: list[Batch], model: CommittedLog) -> Iterator[str]:
    implied: dict[int, tuple[int, int]] = {}  # the epoch and the last sequence number, by producer id
    for header in (batch.header for batch in batches):
        if header.base_sequence != NO_SEQUENCE:
            implied[header.producer_id] = header.producer_epoch, last_sequence(header)
        elif header.producer_id in implied and implied[header.producer_id][0] != header.producer_epoch:
            implied[header.producer_id] = header.producer_epoch, NO_SEQUENCE
    for producer_id, (epoch, sequence) in implied.items():
        producer = log.producers.producers.get(producer_id)
        if producer is None or (producer.epoch, log.producers.last_sequence(producer_id, epoch)) != (epoch, sequence):
            yield f"has {producer} for producer {producer_id} in {model}, but its batches imply {epoch, sequence}"
