"""The schemas of the APIs for missing features: quotas and share groups.

Every Kafka broker lists those for quotas, and tools derive a broker's release from its list of APIs.
"""

from typing import override

from brokerdemo.kafka.api import Api
from brokerdemo.kafka.api.group_membership import ConsumerGroupHeartbeatResponse
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.resources import GroupId, RequestBody, TopicName
from brokerdemo.kafka.schema import Float64, Int8, Int16, Int32, message

# --- quotas


@message
class QuotaFilter:
    entity_type: str
    match_type: Int8
    match: str | None


@message
class DescribeClientQuotasRequest(RequestBody):
    """DescribeClientQuotas (key 48): the quotas of the users, client ids or addresses that match a filter."""

    components: list[QuotaFilter]
    strict: bool


@message
class QuotaEntity:
    entity_type: str
    entity_name: str | None


@message
class QuotaValue:
    key: str
    value: Float64


@message
class DescribedQuotas:
    entity: list[QuotaEntity]
    values: list[QuotaValue]


@message
class DescribeClientQuotasResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: str | None = None
    entries: list[DescribedQuotas] | None


DESCRIBE_CLIENT_QUOTAS = Api(
    48, DescribeClientQuotasRequest, DescribeClientQuotasResponse, versions=(0, 1), flexible_since=1
)


@message
class QuotaChange:
    key: str
    value: Float64
    remove: bool


@message
class QuotaChanges:
    entity: list[QuotaEntity]
    ops: list[QuotaChange]


@message
class AlterClientQuotasRequest(RequestBody):
    """AlterClientQuotas (key 49): set or remove quotas."""

    entries: list[QuotaChanges]
    validate_only: bool

    @override
    def rejected(self, version: int, error: ErrorCode, reason: str | None = None) -> AlterClientQuotasResponse:
        results = [QuotaChangeResult(error_code=error, error_message=reason, entity=it.entity) for it in self.entries]
        return AlterClientQuotasResponse(entries=results)


@message
class QuotaChangeResult:
    error_code: Int16 = 0
    error_message: str | None = None
    entity: list[QuotaEntity]


@message
class AlterClientQuotasResponse:
    throttle_time_ms: Int32 = 0
    entries: list[QuotaChangeResult]


ALTER_CLIENT_QUOTAS = Api(49, AlterClientQuotasRequest, AlterClientQuotasResponse, versions=(0, 1), flexible_since=1)

# --- share groups


@message
class ShareGroupHeartbeatRequest(RequestBody):
    """ShareGroupHeartbeat (key 76): join, stay in or leave a share group (KIP-932). Kafka has no version 0."""

    group_id: GroupId
    member_id: str
    member_epoch: Int32
    rack_id: str | None = None
    subscribed_topic_names: list[TopicName] | None = None


SHARE_GROUP_HEARTBEAT = Api(
    76, ShareGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, versions=(1, 1), flexible_since=0
)
