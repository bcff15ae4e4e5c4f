"""The Produce handler: appends record batches and acknowledges them as required by `acks`.

Kafka counterpart: KafkaApis.handleProduceRequest, DelayedProduce.
"""

import struct
from collections.abc import Awaitable
from functools import partial
from typing import NamedTuple

import trio

from brokerdemo.broker.core.replication.producer_state_manager import ProducerStateManager
from brokerdemo.broker.metadata.metadata_cache import is_current_epoch
from brokerdemo.broker.replication.replica import FlushWaiter
from brokerdemo.broker.serving.connection import PendingResponse, handles
from brokerdemo.broker.serving.kafka_apis import ELECTION_WAIT_S, KafkaApis
from brokerdemo.broker.serving.producer_activity import Batch, Exchange
from brokerdemo.broker.timers import Timer, wall_ms
from brokerdemo.common.internal_topics import INTERNAL_TOPICS, PROBER_TOPIC
from brokerdemo.common.topic_partition import PartitionKey
from brokerdemo.kafka.api.metadata import NodeEndpoint
from brokerdemo.kafka.api.produce import (
    ACKS_ALL,
    ACKS_LEADER,
    ACKS_NONE,
    PRODUCE,
    BatchIndexAndErrorMessage,
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    ProduceResponse,
    TopicProduceResponse,
)
from brokerdemo.kafka.errors import ErrorCode, InvalidRecordsError, KafkaError
from brokerdemo.kafka.message_set import to_batch
from brokerdemo.kafka.record_batch import HEADER_BYTES, Buffer, CorruptBatchError, is_transactional, read_header
from brokerdemo.kafka.server_connection import Request
from brokerdemo.kafka.transaction_versions import V2, transaction_version

BATCHES_SINCE = 3  # the first Produce version with record batches instead of message sets
# Fatal errors that depend on the producer's earlier batches, which a replaced leader may lack.
ERRORS_OF_A_STALE_LOG = (ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, ErrorCode.INVALID_TXN_STATE)


@handles(PRODUCE)
def produce(apis: KafkaApis, request: Request[ProduceRequest], pending: PendingResponse) -> Awaitable[None] | None:
    """Append the request's batches, and respond when all partitions are acknowledged.

    The request is held while one of its partitions awaits an election, because a client's backoff after
    NOT_LEADER_OR_FOLLOWER is longer than the election. The first records of a transaction are held until the
    coordinator has verified them. Later Produce requests on the connection queue behind a held one, since an idempotent
    producer's batches would be rejected out of order. With `--like-kafka`, no request waits for an election.
    """
    others_wait = apis.produces.waits(pending.connection)
    is_led = partial(_is_led, apis, request.body.acks)
    are_led = all(map(is_led, _partitions(request.body)))
    if not others_wait and are_led and not apis.verifier.has_doubts(request.body):
        return _Produce(apis, request, pending).run()

    async def serve_later() -> None:
        await apis.metadata.until_each(_partitions(request.body), is_led, ELECTION_WAIT_S)
        rejection = await apis.verifier.check(request)
        if (confirming := _Produce(apis, request, pending, rejection).run()) is not None:
            await confirming

    return apis.produces.serve(pending.connection, serve_later)


def _partitions(body: ProduceRequest) -> list[PartitionKey]:
    return [(topic.name, data.index) for topic in body.topic_data for data in topic.partition_data]


def _is_led(apis: KafkaApis, acks: int, where: PartitionKey) -> bool:
    """Return True if this broker is not fenced and the partition awaits no election."""
    return apis.replica_manager.may_serve() and not _awaits_election(apis, acks, where)


def _awaits_election(apis: KafkaApis, acks: int, where: PartitionKey) -> bool:
    """Return True if the partition's leader is dead, or is this broker and is handing over its leadership."""
    if not apis.metadata.is_settled(where):
        return True
    replica = apis.replica_manager.replicas.get(where)
    return replica is not None and apis.replica_manager.holds_writes(replica, acks)


class _Appended(NamedTuple):
    offsets: range
    leader_epoch: int


class _Produce:
    """A Produce request in progress. If transaction verification failed, `rejection` is the error to return."""

    def __init__(
        self, apis: KafkaApis, request: Request, pending: PendingResponse, rejection: ErrorCode = ErrorCode.NONE
    ) -> None:
        self._apis = apis
        self._body: ProduceRequest = request.body
        self._has_message_sets = request.version < BATCHES_SINCE
        self._transaction_version = transaction_version(PRODUCE.name, request.version)
        self._pending = pending
        self._rejection = rejection
        self._waiting: dict[int, tuple[str, bytes]] = {}  # topic and header of each unacknowledged batch
        self._doubtful: list[tuple[int, ErrorCode, int]] = []  # index, error and leader epoch; see `_confirm_errors`
        self._timer: Timer | None = None
        self._partitions: list[PartitionProduceResponse] = []
        self._endpoints: dict[int, NodeEndpoint] = {}
        self._response = ProduceResponse(responses=[])
        self._exchange = Exchange(request.client_id or "", self._body.acks, pending.connection, pending.arrived_ns)
        self._appended: dict[tuple[str, int], _Appended] = {}  # by topic and partition

    def run(self) -> Awaitable[None] | None:
        """Append the batches. If an awaitable is returned, the response depends on it, so run it in a task."""
        for topic in self._body.topic_data:
            answers = [self._append(topic.name, data) for data in topic.partition_data]
            self._response.responses.append(TopicProduceResponse(name=topic.name, partition_responses=answers))
        if not self._pending.has_fault:
            self._apis.replica_manager.answer_followers()
        self._apis.producer_activity.begin(self._exchange)
        if self._waiting:
            self._timer = self._apis.timers.call_at(trio.current_time() + self._body.timeout_ms / 1000, self._time_out)
            # The records are in the log now, so do not keep them in memory while waiting.
            self._body.topic_data = []
        else:
            self._answer()
        return self._confirm_errors() if self._doubtful else None

    async def _confirm_errors(self) -> None:
        """Report each doubtful error if this broker still leads, and otherwise the retriable NOT_LEADER_OR_FOLLOWER.

        A broker that is cut off from the coordination service may not know yet that it was replaced, and that the
        producer has written to its successor.
        """
        for number, error, leader_epoch in self._doubtful:
            if number in self._waiting:
                answer, (topic, _header) = self._partitions[number], self._waiting[number]
                if await is_current_epoch(self._apis.session, topic, answer.index, leader_epoch):
                    self._acknowledge(number, error)
                else:
                    answer.error_message = None
                    self._acknowledge(number, ErrorCode.NOT_LEADER_OR_FOLLOWER)

    def _append(self, topic: str, data: PartitionProduceData) -> PartitionProduceResponse:
        answer = PartitionProduceResponse(index=data.index)
        number = len(self._partitions)
        self._partitions.append(answer)
        records = data.records or memoryview(b"")
        manager = self._apis.replica_manager
        replica = manager.replicas.get((topic, data.index))
        try:
            self._check(topic, data)
            if self._has_message_sets:
                records = to_batch(records)
            self._note_batch(topic, data.index, records)
            if replica is None:
                raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
            manager.check_append(replica, self._body.acks)
            if self._rejection is not ErrorCode.NONE:
                raise KafkaError(self._rejection)
            log = replica.log
            self._apis.rejected.check(topic, data.index, records, log.producers)
            if self._transaction_version == V2 and is_transactional(records):
                log.producers.check_first_sequence(read_header(records))
            written = log.append_as_leader(records, replica.partition.leader_epoch, wall_ms())
        except KafkaError as failure:
            if isinstance(failure, InvalidRecordsError):
                answer.record_errors = [
                    BatchIndexAndErrorMessage(batch_index=index, batch_index_error_message=reason)
                    for index, reason in failure.reasons.items()
                ]
            self._reject(answer, topic, records, failure.code)
            if str(failure) != failure.code.message:
                answer.error_message = str(failure)
            if replica is not None and failure.code in ERRORS_OF_A_STALE_LOG and self._rejection is ErrorCode.NONE:
                self._waiting[number] = topic, bytes(records[:HEADER_BYTES])
                self._doubtful.append((number, failure.code, replica.partition.leader_epoch))
            return answer
        answer.base_offset, answer.log_start_offset = written.first_offset, log.log_start_offset
        offsets = range(written.first_offset, written.last_offset + 1)
        self._appended[topic, data.index] = _Appended(offsets, replica.partition.leader_epoch)
        if log.settings.log_append_time:
            answer.log_append_time_ms = written.max_timestamp_ms
        acknowledge = None
        if self._body.acks == ACKS_ALL:
            self._waiting[number] = topic, bytes(records[:HEADER_BYTES])
            # The prober must hear at once that the ISR is too small, because the report of a fault waits for that.
            if self._apis.metadata.takes_shortcuts or topic == PROBER_TOPIC:
                acknowledge = partial(self._acknowledge, number)
            else:
                # If the ISR falls below its minimum, Kafka holds the request until the ISR grows or the time is up.
                replica.partition.wait_for(offsets.stop, partial(self._acknowledge, number), outlasts_small_isr=True)
        elif self._body.acks == ACKS_LEADER and log.is_flush_due:
            self._waiting[number] = topic, bytes(records[:HEADER_BYTES])
            replica.flush_waiters.append(FlushWaiter(log.log_end_offset, partial(self._acknowledge, number)))
        manager.appended(replica, written, acknowledge, acks=self._body.acks, is_batched=not self._pending.has_fault)
        return answer

    def _note_batch(self, topic: str, number: int, records: Buffer) -> None:
        """Note the producer's timestamps, before the log may replace them."""
        try:
            header = read_header(records)
        except CorruptBatchError, struct.error:
            return  # the log rejects it
        batch = Batch(header.record_count, header.base_timestamp_ms, header.max_timestamp_ms)
        self._exchange.batches[topic, number] = batch

    def _check(self, topic: str, data: PartitionProduceData) -> None:
        """Raise `KafkaError` for errors that do not depend on the replica's state."""
        if self._body.acks not in (ACKS_NONE, ACKS_LEADER, ACKS_ALL):
            raise KafkaError(ErrorCode.INVALID_REQUIRED_ACKS)
        if topic in INTERNAL_TOPICS:
            raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION)
        if self._apis.metadata.partition(topic, data.index) is None:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        if self._body.transactional_id is None and data.records and is_transactional(data.records):
            # No coordinator would ever end this transaction, so it would block read_committed consumers forever.
            raise KafkaError(
                ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, "a transactional batch without a transactional id"
            )

    def _reject(self, answer: PartitionProduceResponse, topic: str, records: Buffer, error: ErrorCode) -> None:
        replica = self._apis.replica_manager.replicas.get((topic, answer.index))
        stored = replica.log.producers if replica is not None else ProducerStateManager()
        self._apis.rejected.note(topic, answer.index, records, error, stored)
        answer.error_code, answer.base_offset = error, -1
        if error is ErrorCode.NOT_LEADER_OR_FOLLOWER:
            answer.current_leader, endpoint = self._apis.leader_hint(topic, answer.index, self._pending.listener)
            if endpoint is not None:
                self._endpoints[endpoint.node_id] = endpoint

    def _acknowledge(self, number: int, error: ErrorCode) -> None:
        """Record the outcome for the request's partition at index `number`, and respond if it was the last."""
        waited = self._waiting.pop(number, None)
        if waited is None:
            return  # already timed out
        if error is not ErrorCode.NONE:
            self._reject(self._partitions[number], *waited, error)
        if self._timer is not None and not self._waiting:
            self._timer.cancel()
            self._answer()

    def _time_out(self) -> None:
        if self._waiting:
            for number, waited in self._waiting.items():
                self._reject(self._partitions[number], *waited, ErrorCode.REQUEST_TIMED_OUT)
            self._waiting.clear()
            self._answer()

    def _answer(self) -> None:
        if self._body.acks != ACKS_NONE:
            self._response.node_endpoints = list(self._endpoints.values())
            self._pending.on_answer = self._count
            self._pending.answer(self._response)
            return
        self._count(self._response)
        if (counters := self._apis.counters) is not None:
            counters.answered(self._body, self._response)
        if any(answer.error_code for answer in self._partitions):
            # With acks=0, closing the connection is the only way to make the producer refresh its metadata.
            self._pending.disconnect("a produce request with acks=0 failed")
        else:
            self._pending.complete([])

    def _count(self, response: ProduceResponse) -> None:
        exchange = self._exchange
        for topic in response.responses:
            for answer in topic.partition_responses:
                key = topic.name, answer.index
                if answer.error_code:
                    exchange.errors[key] = answer.error_code
                elif exchange.acks != ACKS_NONE:
                    offsets, leader_epoch = self._appended[key]
                    self._apis.channel.ack_table.note(key, leader_epoch, offsets, exchange.acks)
        if exchange.acks == ACKS_NONE:
            self._apis.producer_activity.end(exchange)
        else:
            self._pending.on_sent = partial(self._apis.producer_activity.end, exchange)
