"""The schemas of the group admin APIs: ListGroups, DescribeGroups, ConsumerGroupDescribe and DeleteGroups."""

from brokerdemo.kafka.api import Api
from brokerdemo.kafka.api.metadata import NOT_ASKED
from brokerdemo.kafka.resources import GroupId, RequestBody
from brokerdemo.kafka.schema import Int8, Int16, Int32, Uuid, message, since


@message
class ListGroupsRequest(RequestBody):
    """ListGroups (key 16): the consumer groups that a broker coordinates."""

    states_filter: list[str] = since(4, [])
    types_filter: list[str] = since(5, [])


@message
class ListedGroup:
    group_id: str
    protocol_type: str
    group_state: str = since(4, "")
    group_type: str = since(5, "")


@message
class ListGroupsResponse:
    throttle_time_ms: Int32 = since(1, 0)
    error_code: Int16 = 0
    groups: list[ListedGroup]


LIST_GROUPS = Api(16, ListGroupsRequest, ListGroupsResponse, versions=(0, 5), flexible_since=3)


@message
class DescribeGroupsRequest(RequestBody):
    """DescribeGroups (key 15): the state and the members of consumer groups."""

    groups: list[GroupId]
    include_authorized_operations: bool = since(3, False)


@message
class DescribedGroupMember:
    member_id: str
    group_instance_id: str | None = since(4, None)
    client_id: str
    client_host: str
    member_metadata: bytes
    member_assignment: bytes


@message
class DescribedGroup:
    error_code: Int16 = 0
    error_message: str | None = since(6, None)
    group_id: GroupId
    group_state: str = "Dead"  # Kafka's state for a group that does not exist
    protocol_type: str = ""
    protocol_data: str = ""
    members: list[DescribedGroupMember] = since(0, [])
    authorized_operations: Int32 = since(3, NOT_ASKED)


@message
class DescribeGroupsResponse:
    throttle_time_ms: Int32 = since(1, 0)
    groups: list[DescribedGroup]


DESCRIBE_GROUPS = Api(15, DescribeGroupsRequest, DescribeGroupsResponse, versions=(0, 6), flexible_since=5)


# Member types.
CLASSIC = 0
CONSUMER = 1


@message
class ConsumerGroupDescribeRequest(RequestBody):
    """ConsumerGroupDescribe (key 69): the epochs of KIP-848 groups, and each member's current and target assignment."""

    group_ids: list[GroupId]
    include_authorized_operations: bool = False


@message
class TopicPartitions:
    topic_id: Uuid
    topic_name: str
    partitions: list[Int32]


@message
class DescribedAssignment:
    topic_partitions: list[TopicPartitions]


@message
class DescribedConsumer:
    member_id: str
    instance_id: str | None = None
    rack_id: str | None = None
    member_epoch: Int32
    client_id: str
    client_host: str
    subscribed_topic_names: list[str]
    subscribed_topic_regex: str | None = None
    assignment: DescribedAssignment
    target_assignment: DescribedAssignment
    member_type: Int8 = since(1, -1)


@message
class DescribedConsumerGroup:
    error_code: Int16 = 0
    error_message: str | None = None
    group_id: GroupId
    group_state: str = ""
    group_epoch: Int32 = 0
    assignment_epoch: Int32 = 0
    assignor_name: str = ""
    members: list[DescribedConsumer] = since(0, [])
    authorized_operations: Int32 = NOT_ASKED


@message
class ConsumerGroupDescribeResponse:
    throttle_time_ms: Int32 = 0
    groups: list[DescribedConsumerGroup]


CONSUMER_GROUP_DESCRIBE = Api(
    69, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, versions=(0, 1), flexible_since=0
)


@message
class DeleteGroupsRequest(RequestBody):
    """DeleteGroups (key 42): delete consumer groups without members."""

    groups_names: list[GroupId]


@message
class DeletableGroupResult:
    group_id: GroupId
    error_code: Int16 = 0


@message
class DeleteGroupsResponse:
    throttle_time_ms: Int32 = 0
    results: list[DeletableGroupResult]


DELETE_GROUPS = Api(42, DeleteGroupsRequest, DeleteGroupsResponse, versions=(0, 2), flexible_since=2)
