"""Fetch (key 1): read record batches from partitions, as a consumer or as a follower.

A follower identifies itself in `replica_id`, or from version 15 on in `replica_state` with its broker epoch (KIP-903).
Up to version 3 the records are a legacy message set (see `message_set`). Apache Kafka also has versions 17 and 18,
which only KRaft replicas use.
"""

from brokerdemo.kafka.api import Api
from brokerdemo.kafka.api.metadata import LeaderIdAndEpoch, NodeEndpoint
from brokerdemo.kafka.resources import PartitionIndex, RequestBody, TopicId, TopicName
from brokerdemo.kafka.schema import (
    NO_UUID,
    Int8,
    Int16,
    Int32,
    Int64,
    RecordsOrSlice,
    Uuid,
    message,
    since,
    tagged,
    until,
)

READ_COMMITTED = 1  # an isolation level, also of ListOffsets
# A sender that may read any replica up to its log end, as with Kafka's DEBUGGING_REPLICA_ID.
REPAIRING_REPLICA_ID = -2


@message
class ReplicaState:
    replica_id: Int32 = -1
    replica_epoch: Int64 = -1


@message
class FetchPartition:
    partition: PartitionIndex
    current_leader_epoch: Int32 = since(9, -1)
    fetch_offset: Int64
    last_fetched_epoch: Int32 = since(12, -1)
    log_start_offset: Int64 = since(5, -1)
    partition_max_bytes: Int32
    topic_version: Int32 = tagged(10_000, 12, -1)  # not in Kafka: the version of the topic's znode at a follower
    # Not in Kafka: a follower's limit on the bytes of all throttled partitions in the response, or -1.
    throttled_max_bytes: Int32 = tagged(10_001, 12, -1)
    state_version: Int32 = tagged(10_002, 12, -1)  # not in Kafka: the version of the state znode at a follower


@message
class FetchTopic:
    topic: TopicName = until(12, "")
    topic_id: TopicId = since(13, NO_UUID)
    partitions: list[FetchPartition]


@message
class ForgottenTopic:
    topic: str = until(12, "")
    topic_id: Uuid = since(13, NO_UUID)
    partitions: list[Int32]


@message
class FetchRequest(RequestBody):
    cluster_id: str | None = tagged(0, 12, None)
    replica_id: Int32 = until(14, -1)
    replica_state: ReplicaState | None = tagged(1, 15, None)
    max_wait_ms: Int32
    min_bytes: Int32
    max_bytes: Int32 = since(3, 0x7FFFFFFF)
    isolation_level: Int8 = since(4, 0)
    session_id: Int32 = since(7, 0)
    session_epoch: Int32 = since(7, -1)
    topics: list[FetchTopic]
    forgotten_topics_data: list[ForgottenTopic] = since(7, [])
    rack_id: str = since(11, "")

    rejected = RequestBody.rejected_entries  # the response's own error code is for fetch sessions

    @property
    def replica(self) -> ReplicaState:
        """The sender's replica id and epoch, whatever the request version. A consumer has the id -1."""
        return self.replica_state or ReplicaState(replica_id=self.replica_id)


@message
class EpochEndOffset:
    epoch: Int32 = -1
    end_offset: Int64 = -1


@message
class SnapshotId:
    end_offset: Int64 = -1
    epoch: Int32 = -1


@message
class AbortedTransaction:
    producer_id: Int64
    first_offset: Int64


@message
class PartitionData:
    partition_index: PartitionIndex
    error_code: Int16 = 0
    high_watermark: Int64
    last_stable_offset: Int64 = since(4, -1)
    log_start_offset: Int64 = since(5, -1)
    diverging_epoch: EpochEndOffset | None = tagged(0, 12, None)
    current_leader: LeaderIdAndEpoch | None = tagged(1, 12, None)
    snapshot_id: SnapshotId | None = tagged(2, 12, None)
    aborted_transactions: list[AbortedTransaction] | None = since(4, None)
    preferred_read_replica: Int32 = since(11, -1)
    records: RecordsOrSlice | None = None
    discard_reason: str | None = tagged(10_000, 12, None)  # not in Kafka: why a follower must discard its log
    throttled_ms: Int32 = tagged(10_001, 12, -1)  # not in Kafka: the leader's pause, or -1 if it is not throttled
    hole_end_offset: Int64 = tagged(10_002, 12, -1)  # not in Kafka: where the log continues, if it is damaged here


@message
class FetchableTopicResponse:
    topic: TopicName = until(12, "")
    topic_id: TopicId = since(13, NO_UUID)
    partitions: list[PartitionData]


@message
class FetchResponse:
    throttle_time_ms: Int32 = since(1, 0)
    error_code: Int16 = since(7, 0)
    session_id: Int32 = since(7, 0)
    responses: list[FetchableTopicResponse]
    node_endpoints: list[NodeEndpoint] = tagged(0, 16, [])


FETCH = Api(1, FetchRequest, FetchResponse, versions=(0, 16), flexible_since=12)
