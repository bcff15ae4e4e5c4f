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
    AclCreationResult,
    AlterUserScramCredentialsResponse,
    CreateAclsResponse,
    CredentialInfo,
    DeleteAclsFilterResult,
    DeleteAclsResponse,
    DescribeAclsResponse,
    DescribedUser,
    DescribeUserScramCredentialsResponse,
    UserChangeResult,
)
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.sasl import ITERATIONS
from brokerdemo.kafka.server_connection import Request

# --- SCRAM credentials and delegation tokens


@handles(DESCRIBE_USER_SCRAM_CREDENTIALS)
def describe_user_scram_credentials(apis: KafkaApis, request: Request, pending: PendingResponse) -> None:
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


# --- ACLs, which get the responses of a Kafka broker without an authorizer

DISABLED = ErrorCode.SECURITY_DISABLED
REASON = "there are no ACLs: every client may do everything"


@handles(DESCRIBE_ACLS)
def describe_acls(_apis: KafkaApis, _request: Request, pending: PendingResponse) -> None:
    pending.answer(DescribeAclsResponse(error_code=DISABLED, error_message=REASON, resources=[]))


@handles(CREATE_ACLS)
def create_acls(_apis: KafkaApis, request: Request, pending: PendingResponse) -> None:
    results = [AclCreationResult(error_code=DISABLED, error_message=REASON) for _ in request.body.creations]
    pending.answer(CreateAclsResponse(results=results))


@handles(DELETE_ACLS)
def delete_acls(_apis: KafkaApis, request: Request, pending: PendingResponse) -> None:
    results = [
        DeleteAclsFilterResult(error_code=DISABLED, error_message=REASON, matching_acls=[])
        for _ in request.body.filters
    ]
    pending.answer(DeleteAclsResponse(filter_results=results))
