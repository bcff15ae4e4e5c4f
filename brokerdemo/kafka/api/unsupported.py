"""The schemas of the APIs for missing features: quotas, SCRAM credentials, delegation tokens and share groups.

Every Kafka broker lists the first three, and tools derive a broker's release from that list.
"""

from brokerdemo.kafka.api import Api
from brokerdemo.kafka.api.group_membership import Assignment
from brokerdemo.kafka.schema import Float64, Int8, Int16, Int32, Int64, message, since

# --- quotas


@message
class QuotaFilter:
    entity_type: str
    match_type: Int8
    match: str | None


@message
class DescribeClientQuotasRequest:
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
class AlterClientQuotasRequest:
    """AlterClientQuotas (key 49): set or remove quotas."""

    entries: list[QuotaChanges]
    validate_only: bool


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

# --- SCRAM credentials

SCRAM_SHA_256, SCRAM_SHA_512 = 1, 2


@message
class UserName:
    name: str


@message
class DescribeUserScramCredentialsRequest:
    """DescribeUserScramCredentials (key 50): the SCRAM mechanisms of the given users, or else of all."""

    users: list[UserName] | None


@message
class CredentialInfo:
    mechanism: Int8
    iterations: Int32


@message
class DescribedUser:
    user: str
    error_code: Int16 = 0
    error_message: str | None = None
    credential_infos: list[CredentialInfo]


@message
class DescribeUserScramCredentialsResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: str | None = None
    results: list[DescribedUser]


DESCRIBE_USER_SCRAM_CREDENTIALS = Api(
    50, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse, versions=(0, 0), flexible_since=0
)


@message
class ScramCredentialDeletion:
    name: str
    mechanism: Int8


@message
class ScramCredentialUpsertion:
    name: str
    mechanism: Int8
    iterations: Int32
    salt: bytes
    salted_password: bytes


@message
class AlterUserScramCredentialsRequest:
    """AlterUserScramCredentials (key 51): set or delete the passwords of users."""

    deletions: list[ScramCredentialDeletion]
    upsertions: list[ScramCredentialUpsertion]


@message
class UserChangeResult:
    user: str
    error_code: Int16 = 0
    error_message: str | None = None


@message
class AlterUserScramCredentialsResponse:
    throttle_time_ms: Int32 = 0
    results: list[UserChangeResult]


ALTER_USER_SCRAM_CREDENTIALS = Api(
    51, AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, versions=(0, 0), flexible_since=0
)

# --- delegation tokens


@message
class Principal:
    principal_type: str
    principal_name: str


@message
class CreateDelegationTokenRequest:
    """CreateDelegationToken (key 38): obtain a token with which other processes can authenticate."""

    owner_principal_type: str | None = since(3, None)
    owner_principal_name: str | None = since(3, None)
    renewers: list[Principal]
    max_lifetime_ms: Int64


@message
class CreateDelegationTokenResponse:
    error_code: Int16 = 0
    principal_type: str = "User"
    principal_name: str = "ANONYMOUS"
    token_requester_principal_type: str = since(3, "User")
    token_requester_principal_name: str = since(3, "ANONYMOUS")
    issue_timestamp_ms: Int64 = -1
    expiry_timestamp_ms: Int64 = -1
    max_timestamp_ms: Int64 = -1
    token_id: str = ""
    hmac: bytes = b""
    throttle_time_ms: Int32 = 0


@message
class RenewDelegationTokenRequest:
    """RenewDelegationToken (key 39): extend the life of a token."""

    hmac: bytes
    renew_period_ms: Int64


@message
class RenewDelegationTokenResponse:
    error_code: Int16 = 0
    expiry_timestamp_ms: Int64 = -1
    throttle_time_ms: Int32 = 0


@message
class ExpireDelegationTokenRequest:
    """ExpireDelegationToken (key 40): shorten the life of a token."""

    hmac: bytes
    expiry_time_period_ms: Int64


@message
class ExpireDelegationTokenResponse:
    error_code: Int16 = 0
    expiry_timestamp_ms: Int64 = -1
    throttle_time_ms: Int32 = 0


@message
class DescribeDelegationTokenRequest:
    """DescribeDelegationToken (key 41): the tokens of the given owners, or else of all."""

    owners: list[Principal] | None


@message
class DescribedToken:
    principal_type: str
    principal_name: str
    token_requester_principal_type: str = since(3, "")
    token_requester_principal_name: str = since(3, "")
    issue_timestamp: Int64
    expiry_timestamp: Int64
    max_timestamp: Int64
    token_id: str
    hmac: bytes
    renewers: list[Principal]


@message
class DescribeDelegationTokenResponse:
    error_code: Int16 = 0
    tokens: list[DescribedToken] = since(0, [])
    throttle_time_ms: Int32 = 0


CREATE_DELEGATION_TOKEN = Api(
    38, CreateDelegationTokenRequest, CreateDelegationTokenResponse, versions=(0, 3), flexible_since=2
)
RENEW_DELEGATION_TOKEN = Api(
    39, RenewDelegationTokenRequest, RenewDelegationTokenResponse, versions=(0, 2), flexible_since=2
)
EXPIRE_DELEGATION_TOKEN = Api(
    40, ExpireDelegationTokenRequest, ExpireDelegationTokenResponse, versions=(0, 2), flexible_since=2
)
DESCRIBE_DELEGATION_TOKEN = Api(
    41, DescribeDelegationTokenRequest, DescribeDelegationTokenResponse, versions=(0, 3), flexible_since=2
)

# --- share groups


@message
class ShareGroupHeartbeatRequest:
    """ShareGroupHeartbeat (key 76): join, stay in or leave a share group (KIP-932). Kafka has no version 0."""

    group_id: str
    member_id: str
    member_epoch: Int32
    rack_id: str | None = None
    subscribed_topic_names: list[str] | None = None


@message
class ShareGroupHeartbeatResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: str | None = None
    member_id: str | None = None
    member_epoch: Int32 = 0
    heartbeat_interval_ms: Int32 = 0
    assignment: Assignment | None = None


SHARE_GROUP_HEARTBEAT = Api(
    76, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse, versions=(1, 1), flexible_since=0
)
