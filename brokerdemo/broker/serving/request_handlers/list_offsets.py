"""Handlers for ListOffsets and OffsetForLeaderEpoch, which look up offsets by position, timestamp or epoch.

Kafka counterpart: KafkaApis.handleListOffsetRequest, Partition.fetchOffsetForTimestamp.
"""

from brokerdemo.broker.serving.connection import PendingResponse, handles
from brokerdemo.broker.serving.kafka_apis import KafkaApis
from brokerdemo.kafka.api.fetch import READ_COMMITTED
from brokerdemo.kafka.api.list_offsets import (
    EARLIEST,
    EARLIEST_LOCAL,
    LATEST,
    LATEST_TIERED,
    LIST_OFFSETS,
    MAX_TIMESTAMP,
    OFFSET_FOR_LEADER_EPOCH,
    EpochEndOffset,
    ListOffsetsPartition,
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopicResponse,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopicResult,
)
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.server_connection import Request

# Clients of older versions do not know OFFSET_NOT_AVAILABLE.
OFFSET_NOT_AVAILABLE_SINCE = 5
PLACES_SINCE = {LATEST: 0, EARLIEST: 0, MAX_TIMESTAMP: 7, EARLIEST_LOCAL: 8, LATEST_TIERED: 9}


@handles(LIST_OFFSETS)
def list_offsets(apis: KafkaApis, request: Request[ListOffsetsRequest], pending: PendingResponse) -> None:
    """Respond with the earliest offset, the latest offset, or the offset for a timestamp in each partition."""
    topics = []
    for topic in request.body.topics:
        partitions = [_offset(apis, request, topic.name, asked) for asked in topic.partitions]
        topics.append(ListOffsetsTopicResponse(name=topic.name, partitions=partitions))
    pending.answer(ListOffsetsResponse(topics=topics))


def _offset(apis: KafkaApis, request: Request, topic: str, asked: ListOffsetsPartition) -> ListOffsetsPartitionResponse:
    answer = ListOffsetsPartitionResponse(partition_index=asked.partition_index)
    if asked.timestamp < 0 and request.version < PLACES_SINCE.get(asked.timestamp, request.version + 1):
        answer.error_code = ErrorCode.UNSUPPORTED_VERSION
        return answer
    replica = apis.led_replica(topic, asked.partition_index, asked.current_leader_epoch)
    if isinstance(replica, ErrorCode):
        answer.error_code = replica
        return answer
    if asked.timestamp == LATEST_TIERED:
        return answer  # there is no tiered storage
    partition, log = replica.partition, replica.log
    if asked.timestamp in (EARLIEST, EARLIEST_LOCAL):
        answer.offset, answer.leader_epoch = log.log_start_offset, partition.leader_epoch
        answer.old_style_offsets = [answer.offset][: asked.max_num_offsets]
        return answer
    latest = partition.latest_offset()
    if latest is None:
        newer = request.version >= OFFSET_NOT_AVAILABLE_SINCE
        answer.error_code = ErrorCode.OFFSET_NOT_AVAILABLE if newer else ErrorCode.LEADER_NOT_AVAILABLE
        return answer
    if request.body.isolation_level == READ_COMMITTED:
        latest = log.last_stable_offset(latest)
    if asked.timestamp == LATEST:
        answer.offset, answer.leader_epoch = latest, partition.leader_epoch
        answer.old_style_offsets = sorted({latest, log.log_start_offset}, reverse=True)[: asked.max_num_offsets]
        return answer
    try:
        if asked.timestamp == MAX_TIMESTAMP:
            record = log.latest_timestamp(latest)
        else:
            record = log.offset_for_timestamp(asked.timestamp, latest)
    except KafkaError as failure:
        answer.error_code = failure.code
        return answer
    if record is not None:
        answer.timestamp, answer.offset, answer.leader_epoch = record.timestamp_ms, record.offset, record.leader_epoch
        answer.old_style_offsets = [record.offset][: asked.max_num_offsets]
    return answer


@handles(OFFSET_FOR_LEADER_EPOCH)
def offset_for_leader_epoch(
    apis: KafkaApis, request: Request[OffsetForLeaderEpochRequest], pending: PendingResponse
) -> None:
    """Respond with the end offset of a leader epoch, from which a client detects log truncation."""
    topics = []
    for topic in request.body.topics:
        partitions = [_end_offset(apis, topic.topic, asked) for asked in topic.partitions]
        topics.append(OffsetForLeaderTopicResult(topic=topic.topic, partitions=partitions))
    pending.answer(OffsetForLeaderEpochResponse(topics=topics))


def _end_offset(apis: KafkaApis, topic: str, asked: OffsetForLeaderPartition) -> EpochEndOffset:
    answer = EpochEndOffset(partition=asked.partition)
    replica = apis.led_replica(topic, asked.partition, asked.current_leader_epoch)
    if isinstance(replica, ErrorCode):
        answer.error_code = replica
        return answer
    try:
        answer.leader_epoch, answer.end_offset = replica.log.end_offset_for_consumer(asked.leader_epoch)
    except KafkaError as failure:
        answer.error_code = failure.code
    return answer
