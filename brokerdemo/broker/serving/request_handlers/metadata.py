"""Handlers that describe the cluster: its brokers, partition leaders and log directories.

Kafka counterpart: KafkaApis.handleTopicMetadataRequest.
"""

import os
import re
import shutil
from collections.abc import Awaitable, Container, Iterator
from functools import partial

from brokerdemo.broker import znodes
from brokerdemo.broker.metadata.metadata_cache import PartitionMetadata, TopicMetadata
from brokerdemo.broker.serving.connection import PendingResponse, handles
from brokerdemo.broker.serving.kafka_apis import ELECTION_WAIT_S, KafkaApis
from brokerdemo.broker.serving.request_handlers.auto_topic_creation import create_missing_topics, missing_topics
from brokerdemo.broker.znodes import NO_LEADER
from brokerdemo.common.internal_topics import OWN_TOPICS
from brokerdemo.common.topic_partition import PartitionKey
from brokerdemo.kafka.api import PartitionOutcome
from brokerdemo.kafka.api.metadata import (
    ALTER_REPLICA_LOG_DIRS,
    BROKERS,
    CONTROLLERS,
    DESCRIBE_CLUSTER,
    DESCRIBE_LOG_DIRS,
    DESCRIBE_TOPIC_PARTITIONS,
    METADATA,
    NOT_ASKED,
    ON_CLUSTER,
    ON_TOPIC,
    PARTITIONS_PER_RESPONSE_MAX,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
    AlterReplicaLogDirTopicResult,
    Cursor,
    DescribeClusterBroker,
    DescribeClusterRequest,
    DescribeClusterResponse,
    DescribeLogDirsPartition,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
    DescribeLogDirsResult,
    DescribeLogDirsTopic,
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse,
    DescribeTopicPartitionsResponsePartition,
    DescribeTopicPartitionsResponseTopic,
    MetadataRequest,
    MetadataResponse,
    MetadataResponseBroker,
    MetadataResponsePartition,
    MetadataResponseTopic,
)
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.schema import NO_UUID
from brokerdemo.kafka.server_connection import Request

LIBRDKAFKA = re.compile("rdkafka|confluent-kafka")
LISTENER_NOT_FOUND_SINCE = 6  # version of Metadata


@handles(METADATA)
def metadata(apis: KafkaApis, request: Request[MetadataRequest], pending: PendingResponse) -> Awaitable[None] | None:
    """Respond from the metadata cache. Wait first if it is stale, or for a pending election or topic creation."""
    if apis.knows_cluster() and not missing_topics(apis, request.body):
        # Clients often ask because their leader just died, before this broker's fetcher has noticed the death.
        apis.replica_manager.notice_deaths()
        if not _awaits_election(apis, request.body):
            pending.answer(_response(apis, request, pending, {}))
            return None
    return _answer_later(apis, request, pending)


def _awaits_election(apis: KafkaApis, body: MetadataRequest) -> bool:
    cache = apis.metadata
    if not cache.awaits_any_election():
        return False
    return body.topics is None or not all(map(cache.is_settled, _named_partitions(apis, body)))


def _named_partitions(apis: KafkaApis, body: MetadataRequest) -> list[PartitionKey]:
    names = (topic.name or "" for topic in body.topics or ())
    return [(name, number) for name in names for number in apis.metadata.partitions_of(name)]


async def _answer_later(apis: KafkaApis, request: Request[MetadataRequest], pending: PendingResponse) -> None:
    if await apis.disconnect_if_fenced(pending):
        return
    denial = partial(apis.guard.creation_error, request, pending.connection)
    errors = await create_missing_topics(apis, request.body, denial)
    # A response that names a dead leader would cost the client another 100 ms.
    cache = apis.metadata
    if request.body.topics is None:
        await cache.until(lambda: not cache.awaits_any_election(), ELECTION_WAIT_S)
    else:
        await cache.until_each(_named_partitions(apis, request.body), cache.is_settled, ELECTION_WAIT_S)
    pending.answer(_response(apis, request, pending, errors))


def _response(
    apis: KafkaApis, request: Request[MetadataRequest], pending: PendingResponse, errors: dict[str, ErrorCode]
) -> MetadataResponse:
    cache = apis.metadata
    body = request.body
    everything = body.topics is None or (request.version == 0 and not body.topics)
    # A broker that has just left is still listed for clients that look for leaders, because librdkafka then fails over
    # faster. Admin clients, which request no topics, would send requests to every listed broker and wait for the dead
    # one.
    looks_for_leaders = LIBRDKAFKA.search(pending.connection.client_software) if everything else body.topics
    topics = [_topic(apis, topic) for topic in cache.topics.values()] if everything else [*_topics(apis, body, errors)]
    if body.include_topic_authorized_operations:
        for topic in topics:
            topic.topic_authorized_operations = ON_TOPIC
    brokers = cache.listed_brokers(pending.listener, with_departed=bool(looks_for_leaders))
    if unlisted := cache.visible_brokers().keys() - {broker_id for broker_id, _, _ in brokers}:
        _hide_leaders(topics, unlisted, request.version)
    return MetadataResponse(
        brokers=[
            MetadataResponseBroker(node_id=broker_id, host=host, port=port, rack=rack)
            for broker_id, (host, port), rack in brokers
        ],
        cluster_id=cache.cluster_id,
        controller_id=cache.controller,
        topics=topics,
        cluster_authorized_operations=ON_CLUSTER if body.include_cluster_authorized_operations else NOT_ASKED,
    )


def _hide_leaders(topics: list[MetadataResponseTopic], unlisted: set[int], version: int) -> None:
    """Report no leader for the partitions of brokers that lack the client's listener, as Kafka does."""
    error = ErrorCode.LISTENER_NOT_FOUND if version >= LISTENER_NOT_FOUND_SINCE else ErrorCode.LEADER_NOT_AVAILABLE
    for topic in topics:
        for partition in topic.partitions:
            if partition.leader_id in unlisted:
                partition.error_code, partition.leader_id = error, NO_LEADER


def _topics(apis: KafkaApis, body: MetadataRequest, errors: dict[str, ErrorCode]) -> Iterator[MetadataResponseTopic]:
    cache = apis.metadata
    for asked in body.topics or ():
        by_id = asked.topic_id != NO_UUID
        name = cache.names.get(asked.topic_id) if by_id else asked.name
        topic = cache.topics.get(name or "")
        is_withheld = errors.get(name or "") is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        if topic is not None and not is_withheld:
            yield _topic(apis, topic)
            continue
        error = ErrorCode.UNKNOWN_TOPIC_ID if by_id else errors.get(name or "") or _why_unknown(name or "")
        yield MetadataResponseTopic(error_code=error, name=name, topic_id=asked.topic_id, partitions=[])


def _why_unknown(name: str) -> ErrorCode:
    """Return the error for a missing topic.

    Consumers keep waiting for an unknown topic, but not for an invalid name.
    """
    try:
        znodes.check_topic_name(name)
    except ValueError:
        return ErrorCode.INVALID_TOPIC_EXCEPTION
    return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


def _topic(apis: KafkaApis, topic: TopicMetadata) -> MetadataResponseTopic:
    live = apis.metadata.visible_brokers()
    return MetadataResponseTopic(
        name=topic.name,
        topic_id=topic.topic_id,
        is_internal=topic.name in OWN_TOPICS,
        partitions=[_partition(live, number, partition) for number, partition in topic.partitions.items()],
    )


def _partition(live: Container[int], number: int, partition: PartitionMetadata) -> MetadataResponsePartition:
    state, leader = partition.state, partition.leader
    led = leader != NO_LEADER and leader in live
    return MetadataResponsePartition(
        error_code=ErrorCode.NONE if led else ErrorCode.LEADER_NOT_AVAILABLE,
        partition_index=number,
        leader_id=leader if led else NO_LEADER,
        leader_epoch=state.leader_epoch if state is not None else -1,
        replica_nodes=list(partition.replicas),
        # With eligible leader replicas, Kafka reports no ISR for an offline partition.
        isr_nodes=list(state.isr) if state is not None and state.last_leader is None else [],
        offline_replicas=[broker for broker in partition.replicas if broker not in live],
    )


@handles(DESCRIBE_TOPIC_PARTITIONS)
def describe_topic_partitions(
    apis: KafkaApis, request: Request[DescribeTopicPartitionsRequest], pending: PendingResponse
) -> Awaitable[None] | None:
    """Respond with one page of partitions, in the order of their topics' names, and the cursor of the next page."""

    async def answer_later() -> None:
        if not await apis.disconnect_if_fenced(pending):
            _answer_with_page(apis, request, pending)

    if not apis.knows_cluster():
        return answer_later()
    _answer_with_page(apis, request, pending)
    return None


def _answer_with_page(
    apis: KafkaApis, request: Request[DescribeTopicPartitionsRequest], pending: PendingResponse
) -> None:
    body = request.body
    asked = {topic.name for topic in body.topics}
    cursor = body.cursor or Cursor(topic_name="", partition_index=0)
    if body.cursor is not None and (cursor.partition_index < 0 or (asked and cursor.topic_name not in asked)):
        pending.answer(request.rejected(ErrorCode.INVALID_REQUEST))
        return
    response = DescribeTopicPartitionsResponse(topics=[])
    room = max(1, min(body.response_partition_limit, PARTITIONS_PER_RESPONSE_MAX))
    live = apis.metadata.visible_brokers()
    listed = asked or apis.guard.topic_filter(pending.connection)(apis.metadata.topics)
    for name in sorted(name for name in listed if name >= cursor.topic_name):
        if not room:
            response.next_cursor = Cursor(topic_name=name, partition_index=0)
            break
        if (topic := apis.metadata.topics.get(name)) is None:
            unknown = DescribeTopicPartitionsResponseTopic(error_code=_why_unknown(name), name=name, partitions=[])
            response.topics.append(unknown)
            continue
        first = cursor.partition_index if name == cursor.topic_name else 0
        numbers = sorted(number for number in topic.partitions if number >= first)
        described = DescribeTopicPartitionsResponseTopic(
            name=name,
            topic_id=topic.topic_id,
            is_internal=name in OWN_TOPICS,
            partitions=[_described_partition(live, number, topic.partitions[number]) for number in numbers[:room]],
            topic_authorized_operations=ON_TOPIC,
        )
        response.topics.append(described)
        if len(numbers) > room:
            response.next_cursor = Cursor(topic_name=name, partition_index=numbers[room])
            break
        room -= len(numbers)
    pending.answer(response)


def _described_partition(
    live: Container[int], number: int, partition: PartitionMetadata
) -> DescribeTopicPartitionsResponsePartition:
    listed, state = _partition(live, number, partition), partition.state
    elr, last_leader = (None, None) if state is None else (state.elr, state.last_leader)
    return DescribeTopicPartitionsResponsePartition(
        partition_index=number,
        leader_id=listed.leader_id,
        leader_epoch=listed.leader_epoch,
        replica_nodes=listed.replica_nodes,
        isr_nodes=listed.isr_nodes,
        eligible_leader_replicas=list(elr or ()),
        last_known_elr=[] if last_leader is None else [last_leader],  # Kafka 4 keeps only the last leader there
        offline_replicas=listed.offline_replicas,
    )


@handles(DESCRIBE_CLUSTER)
def describe_cluster(apis: KafkaApis, request: Request[DescribeClusterRequest], pending: PendingResponse) -> None:
    """Respond with the cluster id, the controller and the live brokers."""
    body = request.body
    if body.endpoint_type != BROKERS:
        error, message = ErrorCode.UNSUPPORTED_ENDPOINT_TYPE, f"there is no endpoint type {body.endpoint_type}"
        if body.endpoint_type == CONTROLLERS:
            error, message = ErrorCode.MISMATCHED_ENDPOINT_TYPE, "this is a broker endpoint, not a controller endpoint"
        pending.answer(request.rejected(error, message))
        return
    metadata = apis.metadata
    brokers = [
        DescribeClusterBroker(broker_id=broker_id, host=host, port=port, rack=rack)
        for broker_id, (host, port), rack in metadata.listed_brokers(pending.listener)
    ]
    pending.answer(
        DescribeClusterResponse(
            cluster_id=metadata.cluster_id,
            controller_id=metadata.controller,
            brokers=brokers,
            cluster_authorized_operations=ON_CLUSTER if body.include_cluster_authorized_operations else NOT_ASKED,
        )
    )


@handles(DESCRIBE_LOG_DIRS)
def describe_log_dirs(apis: KafkaApis, request: Request[DescribeLogDirsRequest], pending: PendingResponse) -> None:
    """Describe the broker's only log directory and the size of each replica in it."""
    body = request.body
    replicas = apis.replica_manager.replicas
    wanted = replicas if body.topics is None else {(t.topic, number) for t in body.topics for number in t.partitions}
    topics: dict[str, list[DescribeLogDirsPartition]] = {}
    for topic, number in sorted(wanted):
        if (replica := replicas.get((topic, number))) is not None:
            lag = max(0, replica.partition.high_watermark - replica.log.log_end_offset)
            partition = DescribeLogDirsPartition(
                partition_index=number, partition_size=replica.log.size_bytes, offset_lag=lag, is_future_key=False
            )
            topics.setdefault(topic, []).append(partition)
    disk = shutil.disk_usage(apis.replica_manager.data_dir)
    result = DescribeLogDirsResult(
        log_dir=apis.replica_manager.data_dir,
        topics=[DescribeLogDirsTopic(name=name, partitions=partitions) for name, partitions in topics.items()],
        total_bytes=disk.total,
        usable_bytes=disk.free,
    )
    pending.answer(DescribeLogDirsResponse(results=[result]))


@handles(ALTER_REPLICA_LOG_DIRS)
def alter_replica_log_dirs(
    apis: KafkaApis, request: Request[AlterReplicaLogDirsRequest], pending: PendingResponse
) -> None:
    """Accept a move to the broker's only log directory as a no-op. Rollback plans of Kafka's tool request this.

    As in Kafka, a replica that is not on this broker yet gets REPLICA_NOT_AVAILABLE, and the tool retries later.
    """
    body = request.body
    manager = apis.replica_manager
    topics: dict[str, list[PartitionOutcome]] = {}
    for directory in body.dirs:
        for topic in directory.topics:
            for number in topic.partitions:
                result = PartitionOutcome(partition_index=number)
                if os.path.normpath(directory.path) != os.path.normpath(manager.data_dir):
                    result.error_code = ErrorCode.LOG_DIR_NOT_FOUND
                elif (topic.name, number) not in manager.replicas:
                    result.error_code = ErrorCode.REPLICA_NOT_AVAILABLE
                topics.setdefault(topic.name, []).append(result)
    results = [AlterReplicaLogDirTopicResult(topic_name=name, partitions=moves) for name, moves in topics.items()]
    pending.answer(AlterReplicaLogDirsResponse(results=results))
