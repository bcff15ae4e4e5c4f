"""Answers a replica that repairs its log (`replication/log_repair.py`). Any replica does so, whatever its role."""

from brokerdemo.broker.replication.replica import Replica
from brokerdemo.broker.serving.kafka_apis import KafkaApis
from brokerdemo.broker.settings.definitions import FETCH_MAX_BYTES
from brokerdemo.broker.storage.segment import DamagedLogError
from brokerdemo.kafka.api.fetch import (
    FetchableTopicResponse,
    FetchPartition,
    FetchRequest,
    FetchResponse,
    PartitionData,
)
from brokerdemo.kafka.errors import ErrorCode, KafkaError


def repair_response(apis: KafkaApis, body: FetchRequest) -> FetchResponse:
    """Return the intact batches that the request asks for, committed or not, without waiting for more."""
    room_bytes = min(body.max_bytes, apis.live.present.get(FETCH_MAX_BYTES))
    response = FetchResponse(responses=[])
    for topic in body.topics:
        name = topic.topic or apis.metadata.names.get(topic.topic_id, "")
        partitions = []
        for asked in topic.partitions:
            partitions.append(_read(apis.replica_manager.replicas.get((name, asked.partition)), asked, room_bytes))
            room_bytes -= len(partitions[-1].records or b"")
        answer = FetchableTopicResponse(topic=topic.topic, topic_id=topic.topic_id, partitions=partitions)
        response.responses.append(answer)
    return response


def _read(replica: Replica | None, asked: FetchPartition, room_bytes: int) -> PartitionData:
    data = PartitionData(partition_index=asked.partition, high_watermark=-1, records=b"")
    if replica is None:
        data.error_code = ErrorCode.REPLICA_NOT_AVAILABLE
        return data
    log, max_bytes = replica.log, min(asked.partition_max_bytes, room_bytes)
    data.high_watermark, data.log_start_offset = replica.partition.high_watermark, log.log_start_offset
    if asked.fetch_offset < log.log_start_offset:
        data.error_code = ErrorCode.OFFSET_OUT_OF_RANGE
        return data
    try:
        data.records = log.read(asked.fetch_offset, max_bytes, log.log_end_offset, room_bytes > 0) or b""
    except DamagedLogError as damage:
        data.error_code, data.hole_end_offset = damage.code, log.hole_end(damage.offset) or -1
    except KafkaError as failure:
        data.error_code = failure.code
    return data
