"""Produce (key 0): append record batches to partitions.

Up to version 2 the records are an old message set (see `message_set`). librdkafka 2.0 sends gzip, snappy and lz4
uncompressed to a broker without these versions (KAFKA-18659). Apache Kafka also has version 13 (topic ids).
"""

from typing import Any, override

from brokerdemo.kafka.api import Api
from brokerdemo.kafka.api.metadata import LeaderIdAndEpoch, NodeEndpoint
from brokerdemo.kafka.resources import Errors, PartitionIndex, RequestBody, TopicName, TransactionalId
from brokerdemo.kafka.schema import Int16, Int32, Int64, Records, message, since, tagged

ACKS_NONE, ACKS_LEADER, ACKS_ALL = 0, 1, -1


@message
class PartitionProduceData:
    index: PartitionIndex
    records: Records | None


@message
class TopicProduceData:
    name: TopicName
    partition_data: list[PartitionProduceData]


@message
class ProduceRequest(RequestBody):
    transactional_id: TransactionalId | None = since(3, None)
    acks: Int16
    timeout_ms: Int32
    topic_data: list[TopicProduceData]

    @override
    def split(self, version: int, errors: Errors) -> tuple[ProduceRequest, Any]:
        """Serve even an empty rest, because the handler counts the errors and knows that acks=0 has no response."""
        rest, rejection = RequestBody.split(self, version, errors)
        return rest or ProduceRequest(acks=self.acks, timeout_ms=self.timeout_ms, topic_data=[]), rejection


@message
class BatchIndexAndErrorMessage:
    batch_index: Int32
    batch_index_error_message: str | None = None


@message
class PartitionProduceResponse:
    index: PartitionIndex
    error_code: Int16 = 0
    base_offset: Int64 = -1
    log_append_time_ms: Int64 = since(2, -1)
    log_start_offset: Int64 = since(5, -1)
    record_errors: list[BatchIndexAndErrorMessage] = since(8, [])
    error_message: str | None = since(8, None)
    current_leader: LeaderIdAndEpoch | None = tagged(0, 10, None)


@message
class TopicProduceResponse:
    name: TopicName
    partition_responses: list[PartitionProduceResponse]


@message
class ProduceResponse:
    responses: list[TopicProduceResponse]
    throttle_time_ms: Int32 = since(1, 0)
    node_endpoints: list[NodeEndpoint] = tagged(0, 10, [])


PRODUCE = Api(0, ProduceRequest, ProduceResponse, versions=(0, 12), flexible_since=9, sends=10)
