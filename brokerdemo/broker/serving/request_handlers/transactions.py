"""Handlers for idempotent and transactional producers, transaction markers, and the related admin requests."""

from collections.abc import Awaitable, Callable
from functools import partial

from brokerdemo.broker.ack_table import commits_of
from brokerdemo.broker.core.coordinator.group.group_metadata_manager import GroupMetadataManager
from brokerdemo.broker.core.coordinator.transaction import (
    NO_PRODUCER,
    Producer,
    Reply,
    Transaction,
    TransactionStateManager,
    TxnState,
    by_topic,
)
from brokerdemo.broker.core.replication.leader_epochs import NO_OFFSET
from brokerdemo.broker.core.replication.partition import Acknowledge
from brokerdemo.broker.serving.connection import PendingResponse, handles
from brokerdemo.broker.serving.kafka_apis import KafkaApis
from brokerdemo.broker.serving.request_handlers.topics import create_internal_topic
from brokerdemo.broker.settings.definitions import TRANSACTION_MAX_TIMEOUT_MS
from brokerdemo.broker.timers import wall_ms
from brokerdemo.common.internal_topics import OFFSETS_TOPIC
from brokerdemo.kafka.api import PartitionOutcome, TopicOutcome
from brokerdemo.kafka.api.produce import ACKS_ALL
from brokerdemo.kafka.api.transactions import (
    ADD_OFFSETS_TO_TXN,
    ADD_PARTITIONS_TO_TXN,
    DESCRIBE_PRODUCERS,
    DESCRIBE_TRANSACTIONS,
    END_TXN,
    INIT_PRODUCER_ID,
    LIST_TRANSACTIONS,
    WRITE_TXN_MARKERS,
    AddOffsetsToTxnRequest,
    AddOffsetsToTxnResponse,
    AddPartitionsToTxnPartitionResult,
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopicResult,
    DescribeProducersPartitionResponse,
    DescribeProducersRequest,
    DescribeProducersResponse,
    DescribeProducersTopicResponse,
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
    EndTxnRequest,
    EndTxnResponse,
    InitProducerIdRequest,
    InitProducerIdResponse,
    ListedTransaction,
    ListTransactionsRequest,
    ListTransactionsResponse,
    ProducerState,
    TransactionState,
    TransactionTopic,
    WritableTxnMarker,
    WritableTxnMarkerResult,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.record_batch import NO_PRODUCER_EPOCH, TxnMarker
from brokerdemo.kafka.server_connection import Request
from brokerdemo.kafka.transaction_versions import V1, V2, transaction_version

# The first versions with PRODUCER_FENCED, for InitProducerId and the other APIs. Earlier: INVALID_PRODUCER_EPOCH.
INIT_FENCED_SINCE, PRODUCER_FENCED_SINCE = 4, 2


@handles(INIT_PRODUCER_ID)
async def init_producer_id(apis: KafkaApis, request: Request[InitProducerIdRequest], pending: PendingResponse) -> None:
    """Respond with a producer id and epoch: a new id, or that of the transactional id with a higher epoch."""
    body = request.body

    def answer(error: ErrorCode, producer: Producer = NO_PRODUCER) -> None:
        pending.answer(InitProducerIdResponse(error_code=error, producer_id=producer.id, producer_epoch=producer.epoch))

    if body.transactional_id == "":
        answer(ErrorCode.INVALID_REQUEST)
    elif body.transactional_id is None:
        try:
            answer(ErrorCode.NONE, Producer(await apis.producer_ids.next(apis.session), 0))
        except KafkaError as failure:
            answer(failure.code)
    elif body.transaction_timeout_ms > apis.live.present.get(TRANSACTION_MAX_TIMEOUT_MS):
        answer(ErrorCode.INVALID_TRANSACTION_TIMEOUT)
    else:
        init_producer = partial(Transaction.init_producer, version=apis.transactions.version)
        await _ask_with_new_id(apis, request, answer, init_producer, body.transaction_timeout_ms)


@handles(ADD_PARTITIONS_TO_TXN)
def add_partitions_to_txn(
    apis: KafkaApis, request: Request[AddPartitionsToTxnRequest], pending: PendingResponse
) -> None:
    """Add partitions to a transaction, all or none, and respond once the coordinator has stored them."""
    body = request.body
    partitions = frozenset((topic.name, number) for topic in body.topics for number in topic.partitions)
    unknown = {where for where in partitions if apis.metadata.partition(*where) is None}

    def answer(error: ErrorCode, _producer: Producer = NO_PRODUCER) -> None:
        def result(topic: str, number: int) -> AddPartitionsToTxnPartitionResult:
            code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION if (topic, number) in unknown else error
            return AddPartitionsToTxnPartitionResult(partition_index=number, partition_error_code=code)

        topics = [
            AddPartitionsToTxnTopicResult(
                name=topic.name, results_by_partition=[result(topic.name, number) for number in topic.partitions]
            )
            for topic in body.topics
        ]
        pending.answer(AddPartitionsToTxnResponse(results_by_topic=topics))

    if unknown:
        answer(ErrorCode.OPERATION_NOT_ATTEMPTED)
    else:
        _ask(apis, request, answer, Transaction.add_partitions, partitions)


@handles(ADD_OFFSETS_TO_TXN)
async def add_offsets_to_txn(
    apis: KafkaApis, request: Request[AddOffsetsToTxnRequest], pending: PendingResponse
) -> None:
    """Add the group's partition of __consumer_offsets to the transaction, before it commits offsets there."""

    def answer(error: ErrorCode, _producer: Producer = NO_PRODUCER) -> None:
        pending.answer(AddOffsetsToTxnResponse(error_code=error))

    await create_internal_topic(apis, OFFSETS_TOPIC)
    where = apis.groups.partition_of(request.body.group_id)
    if where is None:
        answer(ErrorCode.COORDINATOR_NOT_AVAILABLE)
    else:
        _ask(apis, request, answer, Transaction.add_partitions, frozenset({where}))


@handles(END_TXN)
def end_txn(apis: KafkaApis, request: Request[EndTxnRequest], pending: PendingResponse) -> Awaitable[None] | None:
    """Commit or abort a transaction, and respond once the decision is stored. The markers are written afterwards."""
    body = request.body

    def answer(error: ErrorCode, producer: Producer = NO_PRODUCER) -> None:
        pending.answer(EndTxnResponse(error_code=error, producer_id=producer.id, producer_epoch=producer.epoch))

    if transaction_version(END_TXN.name, request.version) == V2:
        return _ask_with_new_id(apis, request, answer, Transaction.end_and_bump_epoch, body.committed)
    _ask(apis, request, answer, Transaction.end, body.committed)
    return None


async def _ask_with_new_id(
    apis: KafkaApis, request: Request, answer: Reply, method: Callable[..., None], argument: object
) -> None:
    """Call `_ask` for a method that issues an epoch, and therefore needs an unused producer id and a `DataLoss`."""

    def call(transaction: Transaction, *arguments: object) -> None:
        method(transaction, *arguments, apis.transactions.data_loss(transaction.transactional_id))

    try:
        unused_id = await apis.producer_ids.next(apis.session)
    except KafkaError as failure:
        answer(failure.code, NO_PRODUCER)
    else:
        _ask(apis, request, answer, call, argument, unused_id)


def _ask(apis: KafkaApis, request: Request, answer: Reply, method: Callable[..., None], *arguments: object) -> None:
    """Call `method` on the request's transaction once its shard is loaded, and pass the result to `answer`."""
    body = request.body

    def reply(error: ErrorCode, producer: Producer = NO_PRODUCER) -> None:
        known_since = INIT_FENCED_SINCE if request.api is INIT_PRODUCER_ID else PRODUCER_FENCED_SINCE
        if error is ErrorCode.PRODUCER_FENCED and request.version < known_since:
            error = ErrorCode.INVALID_PRODUCER_EPOCH
        answer(error, producer)

    def serve(shard: TransactionStateManager) -> None:
        transaction = shard.transaction(body.transactional_id)
        transaction.holds_requests = transaction.honours_loaded_previous = apis.metadata.takes_shortcuts
        method(transaction, Producer(body.producer_id, body.producer_epoch), *arguments, reply, wall_ms())
        apis.transactions.process_outputs(shard, transaction)

    apis.transactions.when_ready(body.transactional_id, serve, reply)


@handles(WRITE_TXN_MARKERS)
def write_txn_markers(
    apis: KafkaApis, request: Request[WriteTxnMarkersRequest], pending: PendingResponse
) -> Awaitable[None] | None:
    """Append a coordinator's commit or abort markers, and respond when every in-sync replica has them."""
    body = request.body
    response = WriteTxnMarkersResponse(markers=[])
    asked: list[tuple[WritableTxnMarker, str, PartitionOutcome]] = []
    for marker in body.markers:
        topics = []
        for topic in marker.topics:
            partitions = [PartitionOutcome(partition_index=n) for n in topic.partition_indexes]
            asked += [(marker, topic.name, result) for result in partitions]
            topics.append(TopicOutcome(name=topic.name, partitions=partitions))
        response.markers.append(WritableTxnMarkerResult(producer_id=marker.producer_id, topics=topics))

    # A marker that finds no open transaction may have reached the log of a topic that was just recreated elsewhere.
    # If the coordinator took it for written, the transaction would stay open in the new topic. Other markers are not
    # confirmed, because every transaction would then wait for the coordination service.
    doubtful = [
        (name, replica.topic_id, result)
        for marker, name, result in asked
        if (replica := apis.replica_manager.replicas.get((name, result.partition_index))) is not None
        and apis.verifier.open_epoch(marker.producer_id, (name, result.partition_index)) == NO_PRODUCER_EPOCH
    ]
    outstanding = len(asked) + len(doubtful)

    def acknowledge(result: PartitionOutcome, error: ErrorCode) -> None:
        nonlocal outstanding
        result.error_code = result.error_code or error
        outstanding -= 1
        if not outstanding:
            pending.answer(response)

    async def confirm_topics() -> None:
        is_current = await apis.groups.topics.learn({name for name, _, _ in doubtful}) and apis.may_serve()
        for name, topic_id, result in doubtful:
            topic = apis.metadata.topics.get(name)
            is_same = is_current and topic is not None and topic.topic_id == topic_id
            acknowledge(result, ErrorCode.NONE if is_same else ErrorCode.NOT_LEADER_OR_FOLLOWER)

    for marker, topic_name, result in asked:
        write_marker(
            apis,
            Producer(marker.producer_id, marker.producer_epoch),
            TxnMarker(marker.transaction_result, marker.coordinator_epoch),
            (topic_name, result.partition_index),
            partial(acknowledge, result),
            marker.transaction_version,
        )
    if not asked:
        pending.answer(response)
    return confirm_topics() if doubtful else None


def write_marker(
    apis: KafkaApis,
    producer: Producer,
    marker: TxnMarker,
    where: tuple[str, int],
    acknowledge: Acknowledge,
    version: int = V1,
) -> None:
    """Append a marker to a partition that this broker leads. Call `acknowledge` once it is committed or has failed.

    In `version` 2 of the protocol, a marker has the epoch of the producer's next transaction. If that transaction is
    already open, the marker is a late duplicate and must not end it (KIP-1228).
    """
    topic, number = where

    def append(shard: GroupMetadataManager | None) -> None:
        if version == V2 and apis.verifier.is_open(producer, where):
            acknowledge(ErrorCode.INVALID_PRODUCER_EPOCH)
        elif shard is not None:
            apis.groups.end_transaction(shard, *producer, marker, acknowledge)
        else:
            _append_marker(apis, producer, marker, where, acknowledge)

    if topic == OFFSETS_TOPIC:
        apis.groups.when_partition_ready(number, append, lambda _: acknowledge(ErrorCode.NOT_LEADER_OR_FOLLOWER))
    else:
        append(None)


def _append_marker(
    apis: KafkaApis, producer: Producer, marker: TxnMarker, where: tuple[str, int], acknowledge: Acknowledge
) -> None:
    replica = apis.replica_manager.replicas.get(where)
    if replica is None:
        acknowledge(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        return
    known, leader_epoch = replica.log.producers.producers.get(producer.id), replica.partition.leader_epoch
    first_offset = NO_OFFSET if known is None else known.transaction_offset

    def note_and_acknowledge(error: ErrorCode) -> None:
        if marker.committed and first_offset != NO_OFFSET and not error:
            apis.channel.ack_table.note(
                commits_of(where), leader_epoch, range(first_offset, first_offset + 1), ACKS_ALL
            )
        acknowledge(error)

    try:
        apis.replica_manager.check_append(replica, ACKS_ALL)
        written = replica.log.append_marker(*producer, marker, wall_ms(), leader_epoch)
    except KafkaError as failure:
        acknowledge(failure.code)
    else:
        apis.replica_manager.appended(replica, written, note_and_acknowledge)


# --- requests from admin clients and other brokers


@handles(DESCRIBE_TRANSACTIONS)
def describe_transactions(
    apis: KafkaApis, request: Request[DescribeTransactionsRequest], pending: PendingResponse
) -> Awaitable[None] | None:
    """Describe the state, producer and partitions of each transactional id."""
    names = request.body.transactional_ids
    return apis.transactions.after_ready(names, partial(_answer_with_states, apis, names, pending))


def _answer_with_states(apis: KafkaApis, names: list[str], pending: PendingResponse) -> None:
    states = []
    for name in names:
        described = TransactionState(transactional_id=name)
        states.append(described)
        shard = apis.transactions.now(name)
        if isinstance(shard, ErrorCode):
            described.error_code = shard
        elif name not in shard.transactions or (stored := shard.transactions[name].stored) is None:
            described.error_code = ErrorCode.TRANSACTIONAL_ID_NOT_FOUND
        else:
            described.transaction_state = stored.state.title
            described.transaction_timeout_ms = stored.timeout_ms
            described.transaction_start_time_ms = stored.started_ms
            described.producer_id, described.producer_epoch = stored.producer
            topics = by_topic(stored.partitions)
            described.topics = [TransactionTopic(topic=t, partitions=numbers) for t, numbers in topics.items()]
    pending.answer(DescribeTransactionsResponse(transaction_states=states))


@handles(LIST_TRANSACTIONS)
def list_transactions(apis: KafkaApis, request: Request[ListTransactionsRequest], pending: PendingResponse) -> None:
    """List the transactional ids that this broker coordinates. A client asks every broker for the complete list."""
    body = request.body
    shards = apis.transactions.shards
    if not apis.may_serve() or not all(shard.loaded for shard in shards):
        pending.answer(
            ListTransactionsResponse(error_code=ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, transaction_states=[])
        )
        return
    states = {state.title for state in TxnState}
    now_ms = wall_ms()
    listed = [
        ListedTransaction(
            transactional_id=transactional_id,
            producer_id=stored.producer.id,
            transaction_state=stored.state.title,
        )
        for shard in shards
        for transactional_id, transaction in shard.transactions.items()
        if (stored := transaction.stored) is not None
        and (not body.state_filters or stored.state.title in body.state_filters)
        and (not body.producer_id_filters or stored.producer.id in body.producer_id_filters)
        and (body.duration_filter < 0 or 0 <= stored.started_ms < now_ms - body.duration_filter)
    ]
    unknown = [name for name in body.state_filters if name not in states]
    pending.answer(ListTransactionsResponse(unknown_state_filters=unknown, transaction_states=listed))


@handles(DESCRIBE_PRODUCERS)
def describe_producers(apis: KafkaApis, request: Request[DescribeProducersRequest], pending: PendingResponse) -> None:
    """List the producers of partitions. Followers respond too, because `kafka-transactions find-hanging` asks them."""
    topics = [
        DescribeProducersTopicResponse(
            name=topic.name, partitions=[_producers(apis, topic.name, number) for number in topic.partition_indexes]
        )
        for topic in request.body.topics
    ]
    pending.answer(DescribeProducersResponse(topics=topics))


def _producers(apis: KafkaApis, topic: str, number: int) -> DescribeProducersPartitionResponse:
    replica = apis.replica_manager.replicas.get((topic, number))
    if replica is None or not apis.may_serve():
        return DescribeProducersPartitionResponse(partition_index=number, error_code=apis.absence_error(topic, number))
    producers = [
        ProducerState(
            producer_id=producer_id,
            producer_epoch=producer.epoch,
            last_sequence=producer.batches[-1].last_sequence if producer.batches else -1,
            last_timestamp=producer.last_timestamp_ms,
            coordinator_epoch=producer.coordinator_epoch,
            current_txn_start_offset=producer.transaction_offset,
        )
        for producer_id, producer in replica.log.producers.producers.items()
    ]
    return DescribeProducersPartitionResponse(partition_index=number, active_producers=producers)
