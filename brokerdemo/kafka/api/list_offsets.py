"""The schemas of ListOffsets and OffsetForLeaderEpoch, which look up offsets by timestamp, position or epoch."""

from brokerdemo.kafka.api import Api
from brokerdemo.kafka.resources import PartitionIndex, RequestBody, TopicName
from brokerdemo.kafka.schema import Int8, Int16, Int32, Int64, message, since

# Special timestamps. MAX_TIMESTAMP selects the record with the largest timestamp (version 7). The last two select the
# earliest offset on the leader's own disk (version 8) and the latest offset in tiered storage (version 9).
LATEST, EARLIEST, MAX_TIMESTAMP, EARLIEST_LOCAL, LATEST_TIERED = -1, -2, -3, -4, -5


@message
class ListOffsetsPartition:
    partition_index: PartitionIndex
    current_leader_epoch: Int32 = since(4, -1)
    timestamp: Int64
    max_num_offsets: Int32 = since(0, 1, until=0)


@message
class ListOffsetsTopic:
    name: TopicName
    partitions: list[ListOffsetsPartition]


@message
class ListOffsetsRequest(RequestBody):
    """ListOffsets (key 2): the offset of the first record at or after a timestamp, or of an end of the log.

    Version 0 has a list of offsets instead of one. Apache Kafka also has versions 10 and 11, which wait for tiered
    storage.
    """

    replica_id: Int32 = -1
    isolation_level: Int8 = since(2, 0)
    topics: list[ListOffsetsTopic]


@message
class ListOffsetsPartitionResponse:
    partition_index: PartitionIndex
    error_code: Int16 = 0
    old_style_offsets: list[Int64] = since(0, [], until=0)
    timestamp: Int64 = since(1, -1)
    offset: Int64 = since(1, -1)
    leader_epoch: Int32 = since(4, -1)


@message
class ListOffsetsTopicResponse:
    name: TopicName
    partitions: list[ListOffsetsPartitionResponse]


@message
class ListOffsetsResponse:
    throttle_time_ms: Int32 = since(2, 0)
    topics: list[ListOffsetsTopicResponse]


LIST_OFFSETS = Api(2, ListOffsetsRequest, ListOffsetsResponse, versions=(0, 9), flexible_since=6)


ANY_CONSUMER = -2


@message
class OffsetForLeaderPartition:
    partition: PartitionIndex
    current_leader_epoch: Int32 = since(2, -1)
    leader_epoch: Int32


@message
class OffsetForLeaderTopic:
    topic: TopicName
    partitions: list[OffsetForLeaderPartition]


@message
class OffsetForLeaderEpochRequest(RequestBody):
    """OffsetForLeaderEpoch (key 23): find the end offset of a leader epoch in the leader's log (KIP-101).

    After a leader change, a follower or consumer compares it with its own position to detect truncation.
    """

    replica_id: Int32 = since(3, ANY_CONSUMER)
    topics: list[OffsetForLeaderTopic]


@message
class EpochEndOffset:
    error_code: Int16 = 0
    partition: PartitionIndex
    leader_epoch: Int32 = since(1, -1)
    end_offset: Int64 = -1


@message
class OffsetForLeaderTopicResult:
    topic: TopicName
    partitions: list[EpochEndOffset]


@message
class OffsetForLeaderEpochResponse:
    throttle_time_ms: Int32 = since(2, 0)
    topics: list[OffsetForLeaderTopicResult]


OFFSET_FOR_LEADER_EPOCH = Api(
    23, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, versions=(0, 4), flexible_since=4
)
