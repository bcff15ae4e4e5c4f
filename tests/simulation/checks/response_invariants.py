"""Checks what a replica tells its consumers against the committed records, at the moment of each response."""

from collections.abc import Iterator
from typing import Any

from brokerdemo.broker.core.replication.partition import Role
from brokerdemo.broker.replication.replica import Replica
from brokerdemo.kafka.api.fetch import FETCH, READ_COMMITTED, PartitionData
from brokerdemo.kafka.api.list_offsets import EARLIEST, LATEST, LIST_OFFSETS, OFFSET_FOR_LEADER_EPOCH
from brokerdemo.kafka.api.topics import DELETE_RECORDS
from brokerdemo.kafka.server_connection import Request
from tests.simulation.clients.reading import LAST_MESSAGE_SET_VERSION, committed_batches
from tests.simulation.cluster import BrokerProcess, Cluster, Observer
from tests.simulation.system.file_seams import unobserved
from tests.simulation.system.kernel import kernel

from .committed_log import CommittedLog, decode, outcomes_of, read_log, remembered
from .replication_invariants import ReplicationInvariants

FOLLOWER_READ = "a consumer gets records from a follower"
STALE_FOLLOWER_READ = "a consumer gets records from a follower that is out of sync"
FORMER_LEADER_READ = "a consumer without a rack stays with a stopping broker that no longer leads"


class ResponseInvariants(Observer):
    """Checks the responses to Fetch, ListOffsets, OffsetForLeaderEpoch and DeleteRecords."""

    def __init__(self, cluster: Cluster, replication: ReplicationInvariants) -> None:
        self._cluster = cluster
        self._committed_at = replication.committed_at
        kernel.situations.update({FOLLOWER_READ: 0, STALE_FOLLOWER_READ: 0, FORMER_LEADER_READ: 0})

    def responded(self, broker: BrokerProcess, request: Request, response: Any) -> None:
        if request.api is FETCH and request.body.replica.replica_id == -1:
            check = _problems_of_fetch if request.version > LAST_MESSAGE_SET_VERSION else _problems_of_message_set
            topics = response.responses
        elif request.api is LIST_OFFSETS:
            check, topics = _problems_of_listed_offset, response.topics
        elif request.api is OFFSET_FOR_LEADER_EPOCH:
            check, topics = _problems_of_epoch_end, response.topics
        elif request.api is DELETE_RECORDS:
            check, topics = self._problems_of_deletion, response.topics
        else:
            return
        for asked_topic, topic in zip(request.body.topics, topics, strict=False):
            name = getattr(topic, "topic", None) or topic.name
            for asked, answer in zip(asked_topic.partitions, topic.partitions, strict=True):
                number = asked.partition if hasattr(asked, "partition") else asked.partition_index
                replica = broker.broker.replicas.replicas.get((name, number))
                if replica is not None and not answer.error_code:
                    for problem in check(replica, self._committed_at(replica), request.body, asked, answer):
                        kernel.fail(f"{broker.name}'s response to {request.api.name} {problem}")

    def _problems_of_deletion(
        self, replica: Replica, model: CommittedLog, _body: Any, asked: Any, answer: Any
    ) -> Iterator[str]:
        if answer.low_watermark < asked.offset:
            yield f"has the low watermark {answer.low_watermark} for {model}, instead of {asked.offset}"
        for broker in self._cluster.brokers.values():
            is_member = self._cluster.stored.sessions.get(replica.partition.state.broker_epochs.get(broker.id))
            if is_member and broker.session is not None and broker.session[0] == is_member:
                for log in (each.log for each in broker.replicas if each.key == replica.key):
                    if log.log_start_offset < asked.offset:
                        yield f"is premature: {broker.name} still has offset {log.log_start_offset} of {model}"


def _problems_of_fetch(
    replica: Replica, model: CommittedLog, body: Any, asked: Any, data: PartitionData
) -> Iterator[str]:
    if replica.partition.role is not Role.LEADER and not body.rack_id:
        kernel.situations[FORMER_LEADER_READ] += 1
    with unobserved():
        batches = decode(data.records.read_bytes()) if data.records else []
    if not batches:
        return
    if replica.partition.role is not Role.LEADER:
        is_in_sync = replica.partition.broker_id in replica.partition.isr
        kernel.situations[FOLLOWER_READ if is_in_sync else STALE_FOLLOWER_READ] += 1
    if batches[-1].end > model.end:
        yield f"has {model} up to offset {batches[-1].end}, but only {model.end} is committed"
    yield from model.problems_of_copy(batches, asked.fetch_offset, batches[-1].end, replica.log.settings)
    if body.isolation_level == READ_COMMITTED:
        # After a restart, a leader does not wait for a marker to be replicated. Its decision is final anyway.
        uncommitted = read_log(replica.log, min(model.end, replica.log.log_end_offset), replica.log.log_end_offset)
        outcomes, delivered = outcomes_of([*model.batches, *uncommitted]), committed_batches(batches, data)
        for batch in (batch for batch in batches if batch.records):
            offset = batch.header.base_offset
            if outcomes.get(offset) is not (batch in delivered):
                verb = "delivers" if batch in delivered else "skips"
                yield f"{verb} offset {offset} of {model}, whose transaction has the outcome {outcomes.get(offset)}"


def _problems_of_message_set(
    replica: Replica, model: CommittedLog, _body: Any, asked: Any, data: PartitionData
) -> Iterator[str]:
    """Check that an old consumer gets the next record. It cannot skip markers and compacted offsets by itself."""
    if replica.log.directory in remembered and (replica.log.is_compacted or not data.records):
        return  # a damaged log has no records for a while, and compaction does not change the remembered ones
    batches = read_log(replica.log, asked.fetch_offset, replica.partition.high_watermark)
    offsets = (record.offset for batch in batches for record in batch.records if record.offset >= asked.fetch_offset)
    first = int.from_bytes(data.records[:8]) if data.records else None
    if first != (expected := min(offsets, default=None)):
        yield f"begins at offset {first} of {model}, instead of {expected}"


def _problems_of_listed_offset(
    replica: Replica, model: CommittedLog, _body: Any, asked: Any, answer: Any
) -> Iterator[str]:
    log = replica.log
    if answer.offset > (model.deletable if asked.timestamp == EARLIEST else model.end):
        yield f"has the offset {answer.offset} for {asked.timestamp} in {model}, which is too high"
    is_known = not (log.directory in remembered and log.is_compacted)
    if asked.timestamp not in (EARLIEST, LATEST) and is_known:
        batches = read_log(log, log.log_start_offset, replica.partition.high_watermark)
        times = [(record.offset, record.timestamp_ms) for batch in batches for record in batch.records]
        times += [(batch.end - 1, batch.header.max_timestamp_ms) for batch in batches if batch.header.is_control]
        first = min(
            (offset for offset, ms in times if offset >= log.log_start_offset and ms >= asked.timestamp), default=-1
        )
        if answer.offset != first:
            yield f"has the offset {answer.offset} for the timestamp {asked.timestamp} in {model}, instead of {first}"


def _problems_of_epoch_end(replica: Replica, model: CommittedLog, _body: Any, asked: Any, answer: Any) -> Iterator[str]:
    """Check that a consumer whose position is anywhere in the epoch sees no truncation, and that a later one does."""
    log = replica.log
    batches = model.between(log.log_start_offset, replica.partition.high_watermark)
    within = [batch.end for batch in batches if batch.header.partition_leader_epoch <= asked.leader_epoch]
    later = [batch.header.base_offset for batch in batches if batch.header.partition_leader_epoch > asked.leader_epoch]
    if within and answer.end_offset >= 0 and not within[-1] <= answer.end_offset <= min(later, default=1 << 62):
        yield f"ends epoch {asked.leader_epoch} of {model} at offset {answer.end_offset}, instead of {within[-1]}"
