"""The schemas of the group membership APIs, and of the subscriptions and assignments that they carry.

The APIs are FindCoordinator, JoinGroup, LeaveGroup, SyncGroup, Heartbeat and ConsumerGroupHeartbeat.
"""

from collections.abc import Mapping
from typing import Annotated, Any, Self, override

from brokerdemo.kafka.api import Api
from brokerdemo.kafka.errors import ProtocolError
from brokerdemo.kafka.message_codec import reader, writer
from brokerdemo.kafka.resources import Errors, GroupId, MemberId, RequestBody, ResourceType, TopicName
from brokerdemo.kafka.schema import Int8, Int16, Int32, Uuid, message, since, until

GROUP, TRANSACTION = 0, 1  # key types


def _coordinated(request: FindCoordinatorRequest) -> ResourceType:
    return ResourceType.TRANSACTIONAL_ID if request.key_type == TRANSACTION else ResourceType.GROUP


CoordinatorKey = Annotated[str, "string", _coordinated]


@message
class FindCoordinatorRequest(RequestBody):
    """FindCoordinator (key 10): which broker coordinates a consumer group or a transactional producer.

    librdkafka sends lz4 batches uncompressed to a broker without this API. Apache Kafka also has versions 5
    (TRANSACTION_ABORTABLE) and 6 (share groups).
    """

    key: CoordinatorKey = until(3, "")
    key_type: Int8 = since(1, GROUP)
    coordinator_keys: list[CoordinatorKey] = since(4, [])

    @property
    def all_keys(self) -> list[str]:
        """The requested coordinator keys, whatever the request version."""
        return self.coordinator_keys or [self.key]

    @override
    def reject_results(self, version: int, errors: Errors, response: Any) -> None:
        """Change nothing: the response has only the keys that were asked for, and does not repeat their type."""


@message
class Coordinator:
    key: CoordinatorKey
    node_id: Int32
    host: str
    port: Int32
    error_code: Int16 = 0
    error_message: str | None = None


@message
class FindCoordinatorResponse:
    throttle_time_ms: Int32 = since(1, 0)
    error_code: Int16 = until(3, 0)
    error_message: str | None = since(1, None, until=3)
    node_id: Int32 = until(3, -1)
    host: str = until(3, "")
    port: Int32 = until(3, -1)
    coordinators: list[Coordinator] = since(4, [])

    @classmethod
    def of(cls, coordinators: list[Coordinator]) -> Self:
        """Build a response that is valid in every version. Before version 4 it holds only one coordinator."""
        first = coordinators[0]
        return cls(
            error_code=first.error_code,
            error_message=first.error_message,
            node_id=first.node_id,
            host=first.host,
            port=first.port,
            coordinators=coordinators,
        )


FIND_COORDINATOR = Api(10, FindCoordinatorRequest, FindCoordinatorResponse, versions=(0, 4), flexible_since=3)


@message
class JoinGroupRequestProtocol:
    name: str
    metadata: bytes


@message
class JoinGroupRequest(RequestBody):
    """JoinGroup (key 11): join a consumer group, or rejoin it for the next generation."""

    group_id: GroupId
    session_timeout_ms: Int32
    rebalance_timeout_ms: Int32 = since(1, -1)
    member_id: MemberId
    group_instance_id: str | None = since(5, None)
    protocol_type: str
    protocols: list[JoinGroupRequestProtocol]
    reason: str | None = since(8, None)


@message
class JoinGroupResponseMember:
    member_id: str
    group_instance_id: str | None = since(5, None)
    metadata: bytes


@message
class JoinGroupResponse:
    throttle_time_ms: Int32 = since(2, 0)
    error_code: Int16 = 0
    generation_id: Int32 = -1
    protocol_type: str | None = since(7, None)
    protocol_name: str | None = since(0, None, nullable=7)
    leader: str
    skip_assignment: bool = since(9, False)
    member_id: MemberId
    members: list[JoinGroupResponseMember]


JOIN_GROUP = Api(11, JoinGroupRequest, JoinGroupResponse, versions=(0, 9), flexible_since=6)


@message
class MemberIdentity:
    member_id: str
    group_instance_id: str | None = None
    reason: str | None = since(5, None)


@message
class LeaveGroupRequest(RequestBody):
    """LeaveGroup (key 13): members leave a consumer group without waiting for their session timeout."""

    group_id: GroupId
    member_id: str = until(2, "")
    members: list[MemberIdentity] = since(3, [])

    @property
    def all_members(self) -> list[MemberIdentity]:
        """The members that are leaving, whatever the request version."""
        return self.members or [MemberIdentity(member_id=self.member_id)]


@message
class MemberResponse:
    member_id: str
    group_instance_id: str | None
    error_code: Int16 = 0


@message
class LeaveGroupResponse:
    throttle_time_ms: Int32 = since(1, 0)
    error_code: Int16 = 0
    members: list[MemberResponse] = since(3, [])


LEAVE_GROUP = Api(13, LeaveGroupRequest, LeaveGroupResponse, versions=(0, 5), flexible_since=4)


@message
class SyncGroupRequestAssignment:
    member_id: str
    assignment: bytes


@message
class SyncGroupRequest(RequestBody):
    """SyncGroup (key 14): the group leader submits all assignments, and each member receives its own."""

    group_id: GroupId
    generation_id: Int32
    member_id: str
    group_instance_id: str | None = since(3, None)
    protocol_type: str | None = since(5, None)
    protocol_name: str | None = since(5, None)
    assignments: list[SyncGroupRequestAssignment]


@message
class SyncGroupResponse:
    throttle_time_ms: Int32 = since(1, 0)
    error_code: Int16 = 0
    protocol_type: str | None = since(5, None)
    protocol_name: str | None = since(5, None)
    assignment: bytes


SYNC_GROUP = Api(14, SyncGroupRequest, SyncGroupResponse, versions=(0, 5), flexible_since=4)


@message
class HeartbeatRequest(RequestBody):
    """Heartbeat (key 12): keep a member's session alive, and learn whether the group is rebalancing."""

    group_id: GroupId
    generation_id: Int32
    member_id: str
    group_instance_id: str | None = since(3, None)


@message
class HeartbeatResponse:
    throttle_time_ms: Int32 = since(1, 0)
    error_code: Int16 = 0


HEARTBEAT = Api(12, HeartbeatRequest, HeartbeatResponse, versions=(0, 4), flexible_since=4)


# Special member epochs.
JOIN = 0
LEAVE = -1
LEAVE_FOR_A_WHILE = -2
"""The member epoch with which a static member leaves temporarily, keeping its assignment."""


@message
class TopicPartitions:
    topic_id: Uuid
    partitions: list[Int32]


@message
class ConsumerGroupHeartbeatRequest(RequestBody):
    """ConsumerGroupHeartbeat (key 68): join, stay in or leave a KIP-848 group, and receive an assignment.

    A field that is null or -1 is unchanged since the last heartbeat.
    """

    group_id: GroupId
    member_id: str
    member_epoch: Int32
    instance_id: str | None = None
    rack_id: str | None = None
    rebalance_timeout_ms: Int32 = -1
    subscribed_topic_names: list[TopicName] | None = None
    subscribed_topic_regex: str | None = since(1, None)
    server_assignor: str | None = None
    topic_partitions: list[TopicPartitions] | None = None


@message
class Assignment:
    topic_partitions: list[TopicPartitions]


@message
class ConsumerGroupHeartbeatResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: str | None = None
    member_id: str | None = None
    member_epoch: Int32 = 0
    heartbeat_interval_ms: Int32 = 0
    assignment: Assignment | None = None


CONSUMER_GROUP_HEARTBEAT = Api(
    68, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, versions=(0, 1), flexible_since=0
)


# --- the payloads of classic consumers: ConsumerProtocolSubscription and ConsumerProtocolAssignment in Kafka

SUBSCRIPTION_VERSION_MAX = 3


@message
class ConsumerAssignmentTopic:
    topic: str
    partitions: list[Int32]


@message
class ConsumerSubscription:
    """The `metadata` that a consumer sends in JoinGroup.

    `owned_partitions` are those that it keeps during the rebalance: none if it is eager, all if it is cooperative.
    """

    version: Int16 = 0
    topics: list[str]
    user_data: bytes | None = None
    owned_partitions: list[ConsumerAssignmentTopic] = since(1, [])
    generation_id: Int32 = since(2, -1)
    rack_id: str | None = since(3, None)


@message
class ConsumerAssignment:
    """The `assignment` of a consumer in SyncGroup."""

    version: Int16 = 0
    topics: list[ConsumerAssignmentTopic]
    user_data: bytes | None = None


@message
class _SubscribedTopics:
    """The prefix common to all subscription versions. kafka-go claims version 1 but sends only these fields."""

    version: Int16
    topics: list[str]


@message
class _AssignedTopics:
    """The prefix common to all assignment versions."""

    version: Int16
    topics: list[ConsumerAssignmentTopic]


def read_subscription(metadata: bytes) -> ConsumerSubscription:
    """Decode a consumer's full subscription. Raise `ProtocolError` if the metadata is not a consumer's."""
    version = int.from_bytes(metadata[:2], signed=True)
    read = reader(ConsumerSubscription, min(max(version, 0), SUBSCRIPTION_VERSION_MAX), flexible=False)
    subscription: ConsumerSubscription = read(memoryview(metadata), 0)
    return subscription


def subscribed_topics(metadata: bytes) -> list[str]:
    """Return the topics in a member's subscription, or [] if the metadata is not a consumer's."""
    try:
        return list(reader(_SubscribedTopics, 0, flexible=False)(memoryview(metadata), 0).topics)
    except ProtocolError:
        return []


def owned_partitions(metadata: bytes) -> list[tuple[str, int]]:
    """Return the partitions that a classic member keeps consuming during a rebalance, from its subscription."""
    try:
        return _pairs(read_subscription(metadata).owned_partitions)
    except ProtocolError:
        return []


def assigned_partitions(assignment: bytes) -> list[tuple[str, int]]:
    """Decode an assignment into (topic, partition) pairs, or [] if it is not a consumer's."""
    try:
        return _pairs(reader(_AssignedTopics, 0, flexible=False)(memoryview(assignment), 0).topics)
    except ProtocolError:
        return []


def _pairs(topics: list[ConsumerAssignmentTopic]) -> list[tuple[str, int]]:
    return [(assigned.topic, partition) for assigned in topics for partition in assigned.partitions]


def encode_subscription(topics: list[str]) -> bytes:
    """Encode a subscription to `topics`, for JoinGroup."""
    return _encode(ConsumerSubscription(topics=topics))


def encode_assignment(partitions: Mapping[str, list[int]]) -> bytes:
    """Encode a member's partitions, given by topic, as its assignment for SyncGroup."""
    topics = [ConsumerAssignmentTopic(topic=topic, partitions=numbers) for topic, numbers in partitions.items()]
    return _encode(ConsumerAssignment(topics=topics))


def _encode(body: ConsumerSubscription | ConsumerAssignment) -> bytes:
    kind: type = type(body)
    chunks: list[Any] = []
    writer(kind, 0, flexible=False)(body, chunks)
    return b"".join(chunks)
