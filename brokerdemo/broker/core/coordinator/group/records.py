"""The records of the topic __consumer_offsets, in Apache Kafka's formats, so that Kafka's tools can read them.

A classic group is a single record. A consumer-protocol group has separate records for the parts that change
independently: its epoch, its target assignment, and each member's metadata and current assignment.

Kafka counterpart: GroupCoordinatorRecordHelpers.
"""

from typing import Any

from brokerdemo.broker.core.coordinator.records import RecordFormat, RecordType
from brokerdemo.common.internal_topics import OFFSETS_TOPIC
from brokerdemo.kafka.api.group_membership import TopicPartitions
from brokerdemo.kafka.record_batch import Record
from brokerdemo.kafka.schema import LATEST, Int8, Int32, Int64, Uuid, message, since, tagged, tagged_null

# A record header that Kafka does not have: the id of the topic whose offset was committed. It keeps an offset from
# being applied to a recreated topic of the same name.
TOPIC_ID = "topic.id"
# Another such header, for `GroupValue.last_epoch`.
LAST_EPOCH = "last.epoch"
# And one for `OffsetValue.expiry_ms`, for which Kafka falls back to version 1 of the value.
EXPIRY = "expire.timestamp"
IN_NO_VERSION = LATEST + 1


@message
class OffsetKey:
    group: str
    topic: str
    partition: Int32


@message
class OffsetValue:
    """A group's committed offset in one partition, with the id that the topic had at the time."""

    offset: Int64
    leader_epoch: Int32 = since(3, -1)
    metadata: str
    commit_timestamp_ms: Int64
    topic_id: bytes = since(IN_NO_VERSION, b"")  # stored in a record header
    expiry_ms: Int64 | None = since(IN_NO_VERSION, None)  # of a commit with a retention time; stored in a header too


# --- the classic protocol


@message
class GroupKey:
    group: str


@message
class MemberValue:
    member_id: str
    group_instance_id: str | None = since(3, None)
    client_id: str
    client_host: str
    rebalance_timeout_ms: Int32 = since(1, -1)
    session_timeout_ms: Int32
    subscription: bytes
    assignment: bytes


@message
class GroupValue:
    protocol_type: str
    generation: Int32
    protocol: str | None
    leader: str | None
    changed_ms: Int64 = since(2, -1)
    members: list[MemberValue]
    last_epoch: Int32 = since(IN_NO_VERSION, 0)  # see `ClassicGroup.last_epoch`; stored in a record header


# --- the consumer protocol (KIP-848)


@message
class ConsumerGroupMetadataKey:
    group: str


@message
class ConsumerGroupMetadataValue:
    """The epoch of a consumer-protocol group. Apache Kafka 4.1 adds a hash of the partition metadata."""

    epoch: Int32


@message
class ConsumerGroupPartitionMetadataKey:
    group: str


@message
class PartitionRacks:
    partition: Int32
    racks: list[str]


@message
class TopicMetadata:
    topic_id: Uuid
    topic_name: str
    num_partitions: Int32
    partition_metadata: list[PartitionRacks]


@message
class ConsumerGroupPartitionMetadataValue:
    """The topics that the target assignment was computed for."""

    topics: list[TopicMetadata]


@message
class ConsumerGroupMemberMetadataKey:
    group: str
    member: str


@message
class ClassicProtocol:
    name: str
    metadata: bytes


@message
class ClassicMemberMetadata:
    session_timeout_ms: Int32
    supported_protocols: list[ClassicProtocol]


@message
class ConsumerGroupMemberMetadataValue:
    instance_id: str | None
    rack_id: str | None
    client_id: str
    client_host: str
    subscribed_topic_names: list[str]
    subscribed_topic_regex: str | None
    rebalance_timeout_ms: Int32
    server_assignor: str | None
    classic_member_metadata: ClassicMemberMetadata | None = tagged_null(0)


@message
class ConsumerGroupTargetAssignmentMetadataKey:
    group: str


@message
class ConsumerGroupTargetAssignmentMetadataValue:
    assignment_epoch: Int32


@message
class ConsumerGroupTargetAssignmentMemberKey:
    group: str
    member: str


@message
class ConsumerGroupTargetAssignmentMemberValue:
    topic_partitions: list[TopicPartitions]


@message
class ConsumerGroupCurrentMemberAssignmentKey:
    group: str
    member: str


@message
class OwnedPartitions:
    topic_id: Uuid
    partitions: list[Int32]
    assignment_epochs: list[Int32] | None = tagged(0, 0, None)  # one for each partition; absent in older records


@message
class ConsumerGroupCurrentMemberAssignmentValue:
    member_epoch: Int32
    previous_member_epoch: Int32
    state: Int8
    assigned_partitions: list[OwnedPartitions]
    partitions_pending_revocation: list[OwnedPartitions]


@message
class ConsumerGroupRegularExpressionKey:
    group: str
    regular_expression: str


@message
class ConsumerGroupRegularExpressionValue:
    topics: list[str]
    version: Int64
    timestamp: Int64


type Key = (
    OffsetKey
    | GroupKey
    | ConsumerGroupMetadataKey
    | ConsumerGroupPartitionMetadataKey
    | ConsumerGroupMemberMetadataKey
    | ConsumerGroupTargetAssignmentMetadataKey
    | ConsumerGroupTargetAssignmentMemberKey
    | ConsumerGroupCurrentMemberAssignmentKey
    | ConsumerGroupRegularExpressionKey
)
type Changes = list[tuple[Key, Any]]
"""Record keys with their new values. A value of None is a tombstone."""

_FORMAT = RecordFormat(
    OFFSETS_TOPIC,
    {
        1: RecordType(OffsetKey, OffsetValue, 3),
        2: RecordType(GroupKey, GroupValue, 3),
        3: RecordType(ConsumerGroupMetadataKey, ConsumerGroupMetadataValue, 0, flexible=True),
        4: RecordType(ConsumerGroupPartitionMetadataKey, ConsumerGroupPartitionMetadataValue, 0, flexible=True),
        5: RecordType(ConsumerGroupMemberMetadataKey, ConsumerGroupMemberMetadataValue, 0, flexible=True),
        6: RecordType(
            ConsumerGroupTargetAssignmentMetadataKey, ConsumerGroupTargetAssignmentMetadataValue, 0, flexible=True
        ),
        7: RecordType(
            ConsumerGroupTargetAssignmentMemberKey, ConsumerGroupTargetAssignmentMemberValue, 0, flexible=True
        ),
        8: RecordType(
            ConsumerGroupCurrentMemberAssignmentKey, ConsumerGroupCurrentMemberAssignmentValue, 0, flexible=True
        ),
        16: RecordType(ConsumerGroupRegularExpressionKey, ConsumerGroupRegularExpressionValue, 0, flexible=True),
    },
)


def records_of(changes: Changes, timestamp_ms: int) -> list[Record]:
    """Encode the changes as records for __consumer_offsets."""
    return [
        Record(None if value is None else _FORMAT.encode(value), _FORMAT.encode(key), timestamp_ms, _headers_of(value))
        for key, value in changes
    ]


def _headers_of(value: Any) -> tuple[tuple[str, bytes], ...]:
    if isinstance(value, OffsetValue):
        expiry = () if value.expiry_ms is None else ((EXPIRY, str(value.expiry_ms).encode()),)
        return ((TOPIC_ID, value.topic_id), *expiry)
    if isinstance(value, GroupValue) and value.last_epoch > value.generation:
        return ((LAST_EPOCH, value.last_epoch.to_bytes(4)),)
    return ()


def encode_key(key: Key) -> bytes:
    return _FORMAT.encode(key)


def read(record: Record) -> tuple[Key, Any]:
    """Decode a record into its key and value. Raise `ProtocolError` for an unknown type or version."""
    key, value = _FORMAT.read(record)
    if isinstance(value, OffsetValue):
        headers = dict(record.headers)
        value.topic_id = headers.get(TOPIC_ID) or b""
        value.expiry_ms = int(expiry) if (expiry := headers.get(EXPIRY)) else None
    elif isinstance(value, GroupValue):
        value.last_epoch = int.from_bytes(dict(record.headers).get(LAST_EPOCH) or b"")
    return key, value
