"""The schemas of the committed offset APIs: OffsetCommit, TxnOffsetCommit, OffsetFetch and OffsetDelete."""

from typing import Self

from brokerdemo.kafka.api import Api, TopicOutcome
from brokerdemo.kafka.resources import GroupId, PartitionIndex, RequestBody, TopicName, TransactionalId
from brokerdemo.kafka.schema import Int16, Int32, Int64, message, since, until


@message
class OffsetCommitRequestPartition:
    partition_index: PartitionIndex
    committed_offset: Int64
    committed_leader_epoch: Int32 = since(6, -1)
    commit_timestamp: Int64 = since(1, -1, until=1)
    committed_metadata: str | None


@message
class OffsetCommitRequestTopic:
    name: TopicName
    partitions: list[OffsetCommitRequestPartition]


@message
class OffsetCommitRequest(RequestBody):
    """OffsetCommit (key 8): commit the offsets of a consumer group.

    Version 9, for the members of KIP-848 groups, has the format of version 8. Apache Kafka also has version 10 (topic
    ids).
    """

    group_id: GroupId
    generation_id_or_member_epoch: Int32 = since(1, -1)
    member_id: str = since(1, "")
    group_instance_id: str | None = since(7, None)
    retention_time_ms: Int64 = since(2, -1, until=4)
    topics: list[OffsetCommitRequestTopic]


@message
class OffsetCommitResponse:
    throttle_time_ms: Int32 = since(3, 0)
    topics: list[TopicOutcome]


OFFSET_COMMIT = Api(8, OffsetCommitRequest, OffsetCommitResponse, versions=(0, 9), flexible_since=8)


@message
class TxnOffsetCommitRequestPartition:
    partition_index: PartitionIndex
    committed_offset: Int64
    committed_leader_epoch: Int32 = since(2, -1)
    committed_metadata: str | None


@message
class TxnOffsetCommitRequestTopic:
    name: TopicName
    partitions: list[TxnOffsetCommitRequestPartition]


@message
class TxnOffsetCommitRequest(RequestBody):
    """TxnOffsetCommit (key 28): commit offsets of a consumer group as part of a transaction."""

    transactional_id: TransactionalId
    group_id: GroupId
    producer_id: Int64
    producer_epoch: Int16
    generation_id: Int32 = since(3, -1)
    member_id: str = since(3, "")
    group_instance_id: str | None = since(3, None)
    topics: list[TxnOffsetCommitRequestTopic]


@message
class TxnOffsetCommitResponse:
    throttle_time_ms: Int32 = 0
    topics: list[TopicOutcome]


TXN_OFFSET_COMMIT = Api(28, TxnOffsetCommitRequest, TxnOffsetCommitResponse, versions=(0, 5), flexible_since=3, sends=3)


@message
class OffsetFetchRequestTopic:
    name: TopicName
    partition_indexes: list[PartitionIndex]


@message
class OffsetFetchRequestGroup:
    group_id: GroupId
    member_id: str | None = since(9, None)
    member_epoch: Int32 = since(9, -1)
    topics: list[OffsetFetchRequestTopic] | None


@message
class OffsetFetchRequest(RequestBody):
    """OffsetFetch (key 9): read the committed offsets of consumer groups.

    Apache Kafka also has version 10 (topic ids).
    """

    group_id: GroupId = until(7, "")
    topics: list[OffsetFetchRequestTopic] | None = since(0, [], until=7, nullable=2)
    groups: list[OffsetFetchRequestGroup] = since(8, [])
    require_stable: bool = since(7, False)

    @property
    def all_groups(self) -> list[OffsetFetchRequestGroup]:
        """The requested groups, whatever the request version."""
        return self.groups or [OffsetFetchRequestGroup(group_id=self.group_id, topics=self.topics)]


@message
class OffsetFetchResponsePartition:
    partition_index: PartitionIndex
    committed_offset: Int64 = -1
    committed_leader_epoch: Int32 = since(5, -1)
    metadata: str | None = ""
    error_code: Int16 = 0


@message
class OffsetFetchResponseTopic:
    name: TopicName
    partitions: list[OffsetFetchResponsePartition]


@message
class OffsetFetchResponseGroup:
    group_id: GroupId
    topics: list[OffsetFetchResponseTopic]
    error_code: Int16 = 0


@message
class OffsetFetchResponse:
    throttle_time_ms: Int32 = since(3, 0)
    topics: list[OffsetFetchResponseTopic] = until(7, [])
    error_code: Int16 = since(2, 0, until=7)
    groups: list[OffsetFetchResponseGroup] = since(8, [])

    @classmethod
    def of(cls, groups: list[OffsetFetchResponseGroup]) -> Self:
        """Build a response that is valid in every version. Before version 8 it holds only one group.

        Before version 2 it has no group-level error code.
        """
        first = groups[0]
        return cls(topics=first.topics, error_code=first.error_code, groups=groups)


OFFSET_FETCH = Api(9, OffsetFetchRequest, OffsetFetchResponse, versions=(0, 9), flexible_since=6)


@message
class OffsetDeleteRequestPartition:
    partition_index: PartitionIndex


@message
class OffsetDeleteRequestTopic:
    name: TopicName
    partitions: list[OffsetDeleteRequestPartition]


@message
class OffsetDeleteRequest(RequestBody):
    """OffsetDelete (key 47): delete committed offsets of a consumer group."""

    group_id: GroupId
    topics: list[OffsetDeleteRequestTopic]


@message
class OffsetDeleteResponse:
    error_code: Int16 = 0
    throttle_time_ms: Int32 = 0
    topics: list[TopicOutcome]


OFFSET_DELETE = Api(47, OffsetDeleteRequest, OffsetDeleteResponse, versions=(0, 0))
