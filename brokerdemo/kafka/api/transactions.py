"""The schemas of the APIs for producer ids, transactions and transaction markers, and the related admin APIs."""

from typing import Any, Self, override

from brokerdemo.kafka.api import Api, TopicOutcome
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.resources import (
    Errors,
    GroupId,
    PartitionIndex,
    ProducerId,
    RequestBody,
    TopicName,
    TransactionalId,
)
from brokerdemo.kafka.schema import Int8, Int16, Int32, Int64, message, since


@message
class InitProducerIdRequest(RequestBody):
    """InitProducerId (key 22): a producer id and epoch for an idempotent or transactional producer.

    Apache Kafka also has version 6, for two-phase commit.
    """

    transactional_id: TransactionalId | None
    transaction_timeout_ms: Int32
    producer_id: Int64 = since(3, -1)
    producer_epoch: Int16 = since(3, -1)


@message
class InitProducerIdResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    producer_id: Int64 = -1
    producer_epoch: Int16


INIT_PRODUCER_ID = Api(22, InitProducerIdRequest, InitProducerIdResponse, versions=(0, 5), flexible_since=2, sends=4)


@message
class AddPartitionsToTxnTopic:
    name: TopicName
    partitions: list[PartitionIndex]


@message
class AddPartitionsToTxnRequest(RequestBody):
    """AddPartitionsToTxn (key 24): add partitions to a transaction before writing to them.

    Apache Kafka also has versions 4 and 5, which only its brokers use.
    """

    transactional_id: TransactionalId
    producer_id: Int64
    producer_epoch: Int16
    topics: list[AddPartitionsToTxnTopic]

    @override
    def split(self, version: int, errors: Errors) -> tuple[Self | None, Any]:
        """Add all partitions or none, as Kafka does."""
        rest, rejection = RequestBody.split(self, version, errors)
        if rest is None or rejection is None:
            return rest, rejection
        response = self.rejected(version, ErrorCode.OPERATION_NOT_ATTEMPTED)
        self.reject_results(version, errors, response)
        return None, response


@message
class AddPartitionsToTxnPartitionResult:
    partition_index: PartitionIndex
    partition_error_code: Int16 = 0


@message
class AddPartitionsToTxnTopicResult:
    name: TopicName
    results_by_partition: list[AddPartitionsToTxnPartitionResult]


@message
class AddPartitionsToTxnResponse:
    throttle_time_ms: Int32 = 0
    results_by_topic: list[AddPartitionsToTxnTopicResult]


ADD_PARTITIONS_TO_TXN = Api(
    24, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, versions=(0, 3), flexible_since=3
)


@message
class AddOffsetsToTxnRequest(RequestBody):
    """AddOffsetsToTxn (key 25): add a group to a transaction before committing its offsets."""

    transactional_id: TransactionalId
    producer_id: Int64
    producer_epoch: Int16
    group_id: GroupId


@message
class AddOffsetsToTxnResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0


ADD_OFFSETS_TO_TXN = Api(
    25, AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, versions=(0, 4), flexible_since=3, sends=3
)


@message
class EndTxnRequest(RequestBody):
    """EndTxn (key 26): commit or abort a transaction.

    From version 5 on, the response has the producer id and epoch for the next transaction (KIP-890).
    """

    transactional_id: TransactionalId
    producer_id: Int64
    producer_epoch: Int16
    committed: bool


@message
class EndTxnResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    producer_id: Int64 = since(5, -1)
    producer_epoch: Int16 = since(5, -1)


END_TXN = Api(26, EndTxnRequest, EndTxnResponse, versions=(0, 5), flexible_since=3, sends=3)


@message
class ListTransactionsRequest(RequestBody):
    """ListTransactions (key 66): the transactional ids that a broker coordinates.

    Apache Kafka also has version 2, which filters by a pattern.
    """

    state_filters: list[str] = since(0, [])
    producer_id_filters: list[Int64] = since(0, [])
    duration_filter: Int64 = since(1, -1)


@message
class ListedTransaction:
    transactional_id: str
    producer_id: Int64
    transaction_state: str


@message
class ListTransactionsResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    unknown_state_filters: list[str] = since(0, [])
    transaction_states: list[ListedTransaction]


LIST_TRANSACTIONS = Api(66, ListTransactionsRequest, ListTransactionsResponse, versions=(0, 1), flexible_since=0)


@message
class DescribeTransactionsRequest(RequestBody):
    """DescribeTransactions (key 65): the state, producer and partitions of transactional ids.

    Brokers use it too: a leader verifies that a transaction is open before it accepts its first records (KIP-890).
    Apache Kafka uses AddPartitionsToTxn version 4 for that.
    """

    transactional_ids: list[TransactionalId]


@message
class TransactionTopic:
    topic: str
    partitions: list[Int32]


@message
class TransactionState:
    error_code: Int16 = 0
    transactional_id: TransactionalId
    transaction_state: str = ""
    transaction_timeout_ms: Int32 = 0
    transaction_start_time_ms: Int64 = -1
    producer_id: Int64 = -1
    producer_epoch: Int16 = -1
    topics: list[TransactionTopic] = since(0, [])


@message
class DescribeTransactionsResponse:
    throttle_time_ms: Int32 = 0
    transaction_states: list[TransactionState]


DESCRIBE_TRANSACTIONS = Api(
    65, DescribeTransactionsRequest, DescribeTransactionsResponse, versions=(0, 0), flexible_since=0
)


@message
class DescribeProducersTopic:
    name: TopicName
    partition_indexes: list[PartitionIndex]


@message
class DescribeProducersRequest(RequestBody):
    """DescribeProducers (key 61): the idempotent and transactional producers that the leader of a partition knows."""

    topics: list[DescribeProducersTopic]


@message
class ProducerState:
    producer_id: Int64
    producer_epoch: Int32
    last_sequence: Int32 = -1
    last_timestamp: Int64 = -1
    coordinator_epoch: Int32
    current_txn_start_offset: Int64 = -1


@message
class DescribeProducersPartitionResponse:
    partition_index: PartitionIndex
    error_code: Int16 = 0
    error_message: str | None = None
    active_producers: list[ProducerState] = since(0, [])


@message
class DescribeProducersTopicResponse:
    name: TopicName
    partitions: list[DescribeProducersPartitionResponse]


@message
class DescribeProducersResponse:
    throttle_time_ms: Int32 = 0
    topics: list[DescribeProducersTopicResponse]


DESCRIBE_PRODUCERS = Api(61, DescribeProducersRequest, DescribeProducersResponse, versions=(0, 0), flexible_since=0)


@message
class WritableTxnMarkerTopic:
    name: TopicName
    partition_indexes: list[PartitionIndex]


@message
class WritableTxnMarker:
    producer_id: ProducerId
    producer_epoch: Int16
    transaction_result: bool
    topics: list[WritableTxnMarkerTopic]
    coordinator_epoch: Int32
    transaction_version: Int8 = since(2, 0)


@message
class WriteTxnMarkersRequest(RequestBody):
    """WriteTxnMarkers (key 27): the transaction coordinator ends a transaction in the logs of its partitions.

    Version 2 names the version of the transaction protocol with which each transaction was ended (KIP-1228).
    """

    markers: list[WritableTxnMarker]


@message
class WritableTxnMarkerResult:
    producer_id: ProducerId
    topics: list[TopicOutcome]


@message
class WriteTxnMarkersResponse:
    markers: list[WritableTxnMarkerResult]


WRITE_TXN_MARKERS = Api(27, WriteTxnMarkersRequest, WriteTxnMarkersResponse, versions=(1, 2), flexible_since=1, sends=1)
