"""Handlers for missing features: there are no quotas, none can be set, and share consumers are rejected."""

from brokerdemo.broker.serving.connection import PendingResponse, handles
from brokerdemo.broker.serving.kafka_apis import KafkaApis
from brokerdemo.kafka.api.unsupported import (
    ALTER_CLIENT_QUOTAS,
    DESCRIBE_CLIENT_QUOTAS,
    SHARE_GROUP_HEARTBEAT,
    AlterClientQuotasRequest,
    DescribeClientQuotasResponse,
    ShareGroupHeartbeatRequest,
)
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.server_connection import Request

# Clients raise the same exception for this error as for an API that a broker does not list.
UNSUPPORTED = ErrorCode.UNSUPPORTED_VERSION


@handles(DESCRIBE_CLIENT_QUOTAS)
def describe_client_quotas(_apis: KafkaApis, _request: Request, pending: PendingResponse) -> None:
    pending.answer(DescribeClientQuotasResponse(entries=[]))


@handles(ALTER_CLIENT_QUOTAS)
def alter_client_quotas(_apis: KafkaApis, request: Request[AlterClientQuotasRequest], pending: PendingResponse) -> None:
    pending.answer(request.rejected(UNSUPPORTED, "quotas are not supported"))


@handles(SHARE_GROUP_HEARTBEAT)
def share_group_heartbeat(
    apis: KafkaApis, request: Request[ShareGroupHeartbeatRequest], pending: PendingResponse
) -> None:
    """Reject a share consumer, as Kafka does while share groups are turned off.

    This API is listed only so that it can be rejected. Otherwise librdkafka finds its coordinator, sends nothing more
    and reports no error, so that neither the application nor the broker learns what is wrong.
    """
    apis.client_notices.share_group_rejected(request.client_id or "", request.body.group_id)
    pending.answer(request.rejected(UNSUPPORTED, "share groups are not supported"))
