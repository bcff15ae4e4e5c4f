"""The schemas of the APIs that describe the cluster: its brokers, partition leaders and log directories."""

from typing import Self, override

from brokerdemo.kafka.api import Api, PartitionOutcome
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.resources import Errors, PartitionIndex, RequestBody, Resource, ResourceType, TopicId, TopicName
from brokerdemo.kafka.schema import NO_UUID, Int8, Int16, Int32, Int64, Uuid, message, since

# The operations that a client is authorized for (KIP-430), one bit each. There are no ACLs, so each mask has every
# operation that Kafka defines for the resource type.
NOT_ASKED = -(1 << 31)

READ, WRITE, _CREATE, DELETE, ALTER, _DESCRIBE, _CLUSTER_ACTION = (1 << bit for bit in range(3, 10))
_DESCRIBE_CONFIGS, ALTER_CONFIGS, _IDEMPOTENT_WRITE = (1 << bit for bit in range(10, 13))

ON_GROUP = READ | DELETE | _DESCRIBE | _DESCRIBE_CONFIGS | ALTER_CONFIGS
ON_TOPIC = READ | WRITE | _CREATE | DELETE | ALTER | _DESCRIBE | _DESCRIBE_CONFIGS | ALTER_CONFIGS
ON_CLUSTER = _CREATE | ALTER | _DESCRIBE | _CLUSTER_ACTION | _DESCRIBE_CONFIGS | ALTER_CONFIGS | _IDEMPOTENT_WRITE


@message
class MetadataRequestTopic:
    topic_id: TopicId = since(10, NO_UUID)
    name: TopicName | None = since(0, None, nullable=10)


@message
class MetadataRequest(RequestBody):
    """Metadata (key 3): the brokers, and the leader, replicas and ISR of each partition.

    To request all topics, send an empty list in version 0 and null from version 1 on.
    """

    topics: list[MetadataRequestTopic] | None = since(0, None, nullable=1)
    allow_auto_topic_creation: bool = since(4, True)
    include_cluster_authorized_operations: bool = since(8, False, until=10)
    include_topic_authorized_operations: bool = since(8, False)

    rejected = RequestBody.rejected_entries  # the response's own error code makes a client bootstrap again

    @override
    def split(self, version: int, errors: Errors) -> tuple[Self, None]:
        """Serve the whole request, because the response lists the brokers, and no topic may mean all of them."""
        return self, None

    @override
    def reject_results(self, version: int, errors: Errors, response: MetadataResponse) -> None:
        """Give a topic the error and no partitions. LEADER_NOT_AVAILABLE is an error of its partitions instead."""
        for topic in response.topics:
            error = errors(Resource(ResourceType.TOPIC, topic.name or ""))
            if error is ErrorCode.LEADER_NOT_AVAILABLE:
                for partition in topic.partitions:
                    partition.error_code, partition.leader_id = error, -1
            elif error:
                topic.error_code, topic.partitions = error, []


@message
class MetadataResponseBroker:
    node_id: Int32
    host: str
    port: Int32
    rack: str | None = since(1, None)


@message
class MetadataResponsePartition:
    error_code: Int16 = 0
    partition_index: Int32
    leader_id: Int32
    leader_epoch: Int32 = since(7, -1)
    replica_nodes: list[Int32]
    isr_nodes: list[Int32]
    offline_replicas: list[Int32] = since(5, [])


@message
class MetadataResponseTopic:
    error_code: Int16 = 0
    name: TopicName | None = since(0, None, nullable=12)
    topic_id: TopicId = since(10, NO_UUID)
    is_internal: bool = since(1, False)
    partitions: list[MetadataResponsePartition]
    topic_authorized_operations: Int32 = since(8, NOT_ASKED)


@message
class MetadataResponse:
    throttle_time_ms: Int32 = since(3, 0)
    brokers: list[MetadataResponseBroker]
    cluster_id: str | None = since(2, None)
    controller_id: Int32 = since(1, -1)
    topics: list[MetadataResponseTopic]
    cluster_authorized_operations: Int32 = since(8, NOT_ASKED, until=10)
    error_code: Int16 = since(13, 0)


METADATA = Api(3, MetadataRequest, MetadataResponse, versions=(0, 13), flexible_since=9, sends=12)


PARTITIONS_PER_RESPONSE_MAX = 2000  # the default of Kafka's max.request.partition.size.limit


@message
class TopicRequest:
    name: TopicName


@message
class Cursor:
    """The first partition of a page of DescribeTopicPartitions."""

    topic_name: str
    partition_index: Int32


@message
class DescribeTopicPartitionsRequest(RequestBody):
    """DescribeTopicPartitions (key 75): partitions in pages, with their eligible leader replicas (KIP-966).

    To request all topics, send an empty list.
    """

    topics: list[TopicRequest]
    response_partition_limit: Int32 = PARTITIONS_PER_RESPONSE_MAX
    cursor: Cursor | None = None


@message
class DescribeTopicPartitionsResponsePartition:
    error_code: Int16 = 0
    partition_index: Int32
    leader_id: Int32
    leader_epoch: Int32 = -1
    replica_nodes: list[Int32]
    isr_nodes: list[Int32]
    eligible_leader_replicas: list[Int32] | None = None
    last_known_elr: list[Int32] | None = None
    offline_replicas: list[Int32]


@message
class DescribeTopicPartitionsResponseTopic:
    error_code: Int16 = 0
    name: TopicName | None
    topic_id: Uuid = NO_UUID
    is_internal: bool = False
    partitions: list[DescribeTopicPartitionsResponsePartition]
    topic_authorized_operations: Int32 = NOT_ASKED


@message
class DescribeTopicPartitionsResponse:
    throttle_time_ms: Int32 = 0
    topics: list[DescribeTopicPartitionsResponseTopic]
    next_cursor: Cursor | None = None


DESCRIBE_TOPIC_PARTITIONS = Api(
    75, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, versions=(0, 0), flexible_since=0
)


@message
class LeaderIdAndEpoch:
    """A hint about a partition's current leader, from a broker that no longer leads it (KIP-951).

    Produce and Fetch responses include it with NOT_LEADER_OR_FOLLOWER, which saves the client a Metadata request.
    """

    leader_id: Int32 = -1
    leader_epoch: Int32 = -1


@message
class NodeEndpoint:
    node_id: Int32
    host: str
    port: Int32
    rack: str | None = None


BROKERS, CONTROLLERS = 1, 2  # endpoint types; only KRaft has the second one


@message
class DescribeClusterRequest(RequestBody):
    """DescribeCluster (key 60): the brokers, the controller and the cluster id.

    Apache Kafka also has version 2, which lists the fenced brokers of KRaft.
    """

    include_cluster_authorized_operations: bool
    endpoint_type: Int8 = since(1, BROKERS)


@message
class DescribeClusterBroker:
    broker_id: Int32
    host: str
    port: Int32
    rack: str | None = None


@message
class DescribeClusterResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: str | None = None
    endpoint_type: Int8 = since(1, BROKERS)
    cluster_id: str
    controller_id: Int32 = -1
    brokers: list[DescribeClusterBroker]
    cluster_authorized_operations: Int32 = NOT_ASKED


DESCRIBE_CLUSTER = Api(60, DescribeClusterRequest, DescribeClusterResponse, versions=(0, 1), flexible_since=0)


@message
class DescribableLogDirTopic:
    topic: TopicName
    partitions: list[Int32]


@message
class DescribeLogDirsRequest(RequestBody):
    """DescribeLogDirs (key 35): the log directories of a broker, and the size of each replica in them.

    Apache Kafka also has version 5, which names cordoned directories.
    """

    topics: list[DescribableLogDirTopic] | None


@message
class DescribeLogDirsPartition:
    partition_index: Int32
    partition_size: Int64
    offset_lag: Int64
    is_future_key: bool


@message
class DescribeLogDirsTopic:
    name: str
    partitions: list[DescribeLogDirsPartition]


@message
class DescribeLogDirsResult:
    error_code: Int16 = 0
    log_dir: str
    topics: list[DescribeLogDirsTopic]
    total_bytes: Int64 = since(4, -1)
    usable_bytes: Int64 = since(4, -1)


@message
class DescribeLogDirsResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = since(3, 0)
    results: list[DescribeLogDirsResult]


DESCRIBE_LOG_DIRS = Api(35, DescribeLogDirsRequest, DescribeLogDirsResponse, versions=(0, 4), flexible_since=2)


@message
class AlterReplicaLogDirTopic:
    name: TopicName
    partitions: list[PartitionIndex]


@message
class AlterReplicaLogDir:
    path: str
    topics: list[AlterReplicaLogDirTopic]


@message
class AlterReplicaLogDirsRequest(RequestBody):
    """AlterReplicaLogDirs (key 34): move replicas between the directories of one broker."""

    dirs: list[AlterReplicaLogDir]

    @override
    def rejected(self, version: int, error: ErrorCode, reason: str | None = None) -> AlterReplicaLogDirsResponse:
        """Reject the partitions of all directories, which the response does not distinguish."""
        response = AlterReplicaLogDirsResponse(results=[])
        for topic in (topic for directory in self.dirs for topic in directory.topics):
            results = [PartitionOutcome(partition_index=n, error_code=error) for n in topic.partitions]
            response.results.append(AlterReplicaLogDirTopicResult(topic_name=topic.name, partitions=results))
        return response


@message
class AlterReplicaLogDirTopicResult:
    topic_name: TopicName
    partitions: list[PartitionOutcome]


@message
class AlterReplicaLogDirsResponse:
    throttle_time_ms: Int32 = 0
    results: list[AlterReplicaLogDirTopicResult]


ALTER_REPLICA_LOG_DIRS = Api(
    34, AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, versions=(0, 2), flexible_since=2
)


@message
class QuorumPartition:
    partition_index: Int32


@message
class QuorumTopic:
    topic_name: TopicName
    partitions: list[QuorumPartition]


@message
class DescribeQuorumRequest(RequestBody):
    """DescribeQuorum (key 55): the controllers of a cluster in KRaft mode. This project's brokers do not offer it."""

    topics: list[QuorumTopic]


@message
class ReplicaState:
    replica_id: Int32
    log_end_offset: Int64
    last_fetch_timestamp: Int64 = since(1, -1)
    last_caught_up_timestamp: Int64 = since(1, -1)


@message
class DescribedQuorumPartition:
    partition_index: Int32
    error_code: Int16 = 0
    leader_id: Int32
    leader_epoch: Int32
    high_watermark: Int64
    current_voters: list[ReplicaState]
    observers: list[ReplicaState]


@message
class DescribedQuorumTopic:
    topic_name: str
    partitions: list[DescribedQuorumPartition]


@message
class DescribeQuorumResponse:
    error_code: Int16 = 0
    topics: list[DescribedQuorumTopic]


DESCRIBE_QUORUM = Api(55, DescribeQuorumRequest, DescribeQuorumResponse, versions=(0, 1), flexible_since=0)

METADATA_LOG = DescribeQuorumRequest(
    topics=[QuorumTopic(topic_name="__cluster_metadata", partitions=[QuorumPartition(partition_index=0)])]
)
"""A DescribeQuorum request for KRaft's metadata quorum, the only quorum that there is."""
