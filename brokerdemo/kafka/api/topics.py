"""The schemas of the topic admin APIs: CreateTopics, CreatePartitions, DeleteTopics and DeleteRecords."""

from brokerdemo.kafka.api import Api
from brokerdemo.kafka.resources import PartitionIndex, RequestBody, TopicId, TopicName
from brokerdemo.kafka.schema import NO_UUID, Int8, Int16, Int32, Int64, Uuid, message, since, tagged, until


@message
class CreatableReplicaAssignment:
    partition_index: Int32
    broker_ids: list[Int32]


@message
class CreatableTopicConfig:
    name: str
    value: str | None


@message
class CreatableTopic:
    name: TopicName
    num_partitions: Int32  # -1: the broker's default, or as many as `assignments` has
    replication_factor: Int16  # -1, likewise
    assignments: list[CreatableReplicaAssignment]
    configs: list[CreatableTopicConfig]


@message
class CreateTopicsRequest(RequestBody):
    """CreateTopics (key 19): create topics, with replicas placed by the controller or named by the client.

    Null for the `configs` of a response is valid, but Kafka's Java client throws a NullPointerException on it.
    """

    topics: list[CreatableTopic]
    timeout_ms: Int32 = 60000
    validate_only: bool = since(1, False)


@message
class CreatableTopicConfigs:
    name: str
    value: str | None
    read_only: bool
    config_source: Int8 = -1  # a ConfigSource
    is_sensitive: bool


@message
class CreatableTopicResult:
    name: TopicName
    topic_id: Uuid = since(7, NO_UUID)
    error_code: Int16 = 0
    error_message: str | None = since(1, None)
    topic_config_error_code: Int16 = tagged(0, 5, 0)
    num_partitions: Int32 = since(5, -1)
    replication_factor: Int16 = since(5, -1)
    configs: list[CreatableTopicConfigs] | None = since(5, [])


@message
class CreateTopicsResponse:
    throttle_time_ms: Int32 = since(2, 0)
    topics: list[CreatableTopicResult]


CREATE_TOPICS = Api(19, CreateTopicsRequest, CreateTopicsResponse, versions=(0, 7), flexible_since=5)


@message
class CreatePartitionsAssignment:
    broker_ids: list[Int32]


@message
class CreatePartitionsTopic:
    name: TopicName
    count: Int32
    assignments: list[CreatePartitionsAssignment] | None


@message
class CreatePartitionsRequest(RequestBody):
    """CreatePartitions (key 37): raise the number of partitions of a topic."""

    topics: list[CreatePartitionsTopic]
    timeout_ms: Int32
    validate_only: bool


@message
class CreatePartitionsTopicResult:
    name: TopicName
    error_code: Int16 = 0
    error_message: str | None = None


@message
class CreatePartitionsResponse:
    throttle_time_ms: Int32 = 0
    results: list[CreatePartitionsTopicResult]


CREATE_PARTITIONS = Api(37, CreatePartitionsRequest, CreatePartitionsResponse, versions=(0, 3), flexible_since=2)


@message
class DeleteTopicState:
    name: TopicName | None = None  # null: by topic id
    topic_id: TopicId = NO_UUID


@message
class DeleteTopicsRequest(RequestBody):
    """DeleteTopics (key 20): delete topics with all their records."""

    topics: list[DeleteTopicState] = since(6, [])
    topic_names: list[TopicName] = until(5, [])
    timeout_ms: Int32

    @property
    def all_topics(self) -> list[DeleteTopicState]:
        """The topics to delete, whatever the request version."""
        return self.topics or [DeleteTopicState(name=name) for name in self.topic_names]


@message
class DeletableTopicResult:
    name: TopicName | None = since(0, None, nullable=6)
    topic_id: TopicId = since(6, NO_UUID)
    error_code: Int16 = 0
    error_message: str | None = since(5, None)


@message
class DeleteTopicsResponse:
    throttle_time_ms: Int32 = since(1, 0)
    responses: list[DeletableTopicResult]


DELETE_TOPICS = Api(20, DeleteTopicsRequest, DeleteTopicsResponse, versions=(0, 6), flexible_since=4)


@message
class DeleteRecordsPartition:
    partition_index: PartitionIndex
    offset: Int64


@message
class DeleteRecordsTopic:
    name: TopicName
    partitions: list[DeleteRecordsPartition]


@message
class DeleteRecordsRequest(RequestBody):
    """DeleteRecords (key 21): delete the records of a partition before an offset."""

    topics: list[DeleteRecordsTopic]
    timeout_ms: Int32


@message
class DeleteRecordsPartitionResult:
    partition_index: PartitionIndex
    low_watermark: Int64
    error_code: Int16 = 0


@message
class DeleteRecordsTopicResult:
    name: TopicName
    partitions: list[DeleteRecordsPartitionResult]


@message
class DeleteRecordsResponse:
    throttle_time_ms: Int32 = 0
    topics: list[DeleteRecordsTopicResult]


DELETE_RECORDS = Api(21, DeleteRecordsRequest, DeleteRecordsResponse, versions=(0, 2), flexible_since=2)
