"""Handlers for SCRAM credentials, delegation tokens and ACLs. Descriptions are true, and changes fail."""

from brokerdemo.broker.serving.connection import PendingResponse, handles
from brokerdemo.broker.serving.kafka_apis import KafkaApis
from brokerdemo.broker.serving.request_handlers.unsupported import UNSUPPORTED
from brokerdemo.kafka.api.access_control import (
    ALTER_USER_SCRAM_CREDENTIALS,
    CREATE_ACLS,
    CREATE_DELEGATION_TOKEN,
    DELETE_ACLS,
    DESCRIBE_ACLS,
    DESCRIBE_DELEGATION_TOKEN,
    DESCRIBE_USER_SCRAM_CREDENTIALS,
    EXPIRE_DELEGATION_TOKEN,
    RENEW_DELEGATION_TOKEN,
    SCRAM_SHA_256,
    SCRAM_SHA_512,
    AlterUserScramCredentialsRequest,
    CredentialInfo,
    DescribedUser,
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
)
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.sasl import ITERATIONS
from brokerdemo.kafka.server_connection import Request


@handles(DESCRIBE_USER_SCRAM_CREDENTIALS)
def describe_user_scram_credentials(
    apis: KafkaApis, request: Request[DescribeUserScramCredentialsRequest], pending: PendingResponse
) -> None:
    """Describe the users of `up --sasl`, each of whom may use both SCRAM mechanisms."""
    credentials = [CredentialInfo(mechanism=sha, iterations=ITERATIONS) for sha in (SCRAM_SHA_256, SCRAM_SHA_512)]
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
def alter_user_scram_credentials(
    _apis: KafkaApis, request: Request[AlterUserScramCredentialsRequest], pending: PendingResponse
) -> None:
    reason = "changing users is not supported; give them to `brokerdemo up --sasl`"
    pending.answer(request.rejected(UNSUPPORTED, reason))


@handles(CREATE_DELEGATION_TOKEN, RENEW_DELEGATION_TOKEN, EXPIRE_DELEGATION_TOKEN, DESCRIBE_DELEGATION_TOKEN)
def delegation_token(_apis: KafkaApis, request: Request, pending: PendingResponse) -> None:
    """Respond as a Kafka broker does on a plaintext listener."""
    pending.answer(request.rejected(ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED))


@handles(DESCRIBE_ACLS, CREATE_ACLS, DELETE_ACLS)
def acls(_apis: KafkaApis, request: Request, pending: PendingResponse) -> None:
    """Respond as a Kafka broker without an authorizer does."""
    pending.answer(request.rejected(ErrorCode.SECURITY_DISABLED, "there are no ACLs: every client may do everything"))
