"""Handlers for quotas, SCRAM users, delegation tokens and share groups: descriptions are true, and changes fail."""

from brokerdemo.broker.serving.connection import PendingResponse, handles
from brokerdemo.broker.serving.kafka_apis import KafkaApis
from brokerdemo.kafka.api.unsupported import (
    ALTER_CLIENT_QUOTAS,
    ALTER_USER_SCRAM_CREDENTIALS,
    CREATE_DELEGATION_TOKEN,
    DESCRIBE_CLIENT_QUOTAS,
    DESCRIBE_DELEGATION_TOKEN,
    DESCRIBE_USER_SCRAM_CREDENTIALS,
    EXPIRE_DELEGATION_TOKEN,
    RENEW_DELEGATION_TOKEN,
    SCRAM_SHA_256,
    SCRAM_SHA_512,
    SHARE_GROUP_HEARTBEAT,
    AlterClientQuotasResponse,
    AlterUserScramCredentialsResponse,
    CredentialInfo,
    DescribeClientQuotasResponse,
    DescribedUser,
    DescribeUserScramCredentialsResponse,
    QuotaChangeResult,
    UserChangeResult,
)
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.sasl import ITERATIONS
from brokerdemo.kafka.server_connection import Request

# Clients raise the same exception for this error as for an API that a broker does not list.
UNSUPPORTED = ErrorCode.UNSUPPORTED_VERSION


@handles(DESCRIBE_CLIENT_QUOTAS)
def describe_client_quotas(_apis: KafkaApis, _request: Request, pending: PendingResponse) -> None:
    pending.answer(DescribeClientQuotasResponse(entries=[]))


@handles(ALTER_CLIENT_QUOTAS)
def alter_client_quotas(_apis: KafkaApis, request: Request, pending: PendingResponse) -> None:
    results = [
        QuotaChangeResult(error_code=UNSUPPORTED, error_message="quotas are not supported", entity=entry.entity)
        for entry in request.body.entries
    ]
    pending.answer(AlterClientQuotasResponse(entries=results))


@handles(DESCRIBE_USER_SCRAM_CREDENTIALS)
def describe_user_scram_credentials(apis: KafkaApis, request: Request, pending: PendingResponse) -> None:
    """Describe the users of `up --sasl`, each of whom may use both SCRAM mechanisms."""
    credentials = [CredentialInfo(mechanism=one, iterations=ITERATIONS) for one in (SCRAM_SHA_256, SCRAM_SHA_512)]
    results = [
        DescribedUser(user=name, credential_infos=credentials)
        if name in apis.sasl_users
        else DescribedUser(
            user=name,
            error_code=ErrorCode.RESOURCE_NOT_FOUND,
            error_message=f"there is no user {name}",
            credential_infos=[],
        )
        for name in [user.name for user in request.body.users or ()] or apis.sasl_users
    ]
    pending.answer(DescribeUserScramCredentialsResponse(results=results))


@handles(ALTER_USER_SCRAM_CREDENTIALS)
def alter_user_scram_credentials(_apis: KafkaApis, request: Request, pending: PendingResponse) -> None:
    reason = "changing users is not supported; give them to `brokerdemo up --sasl`"
    names = dict.fromkeys(change.name for change in (*request.body.deletions, *request.body.upsertions))
    results = [UserChangeResult(user=name, error_code=UNSUPPORTED, error_message=reason) for name in names]
    pending.answer(AlterUserScramCredentialsResponse(results=results))


@handles(CREATE_DELEGATION_TOKEN)
@handles(RENEW_DELEGATION_TOKEN)
@handles(EXPIRE_DELEGATION_TOKEN)
@handles(DESCRIBE_DELEGATION_TOKEN)
def delegation_token(_apis: KafkaApis, request: Request, pending: PendingResponse) -> None:
    """Respond as a Kafka broker does on a plaintext listener."""
    pending.answer(request.api.response(error_code=ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED))


@handles(SHARE_GROUP_HEARTBEAT)
def share_group_heartbeat(apis: KafkaApis, request: Request, pending: PendingResponse) -> None:
    """Reject a share consumer, as Kafka does while share groups are turned off.

    This API is listed only so that it can be rejected. Otherwise librdkafka finds its coordinator, sends nothing more
    and reports no error, so that neither the application nor the broker learns what is wrong.
    """
    apis.client_notices.share_group_rejected(request.client_id or "", request.body.group_id)
    pending.answer(request.api.response(error_code=UNSUPPORTED, error_message="share groups are not supported"))
