"""The values of the znodes under /config/access. Errors never show a part of a value, because it has credentials."""

from base64 import b64decode, b64encode
from dataclasses import dataclass
from functools import lru_cache
from itertools import starmap
from typing import Any

from brokerdemo.broker import znodes
from brokerdemo.broker.znode_value import FlatRecord, Reader, ZnodeValueError, to_json
from brokerdemo.kafka.access import Access, Acl, Operation, ScramCredential
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.resources import ResourceType

ACCESS_BYTES_MAX = 1_000_000
"""The limit of the encoded users and ACLs. An ACL takes 45 bytes and its two names, and a user about 500 bytes."""
ACLS_CACHED = ACCESS_BYTES_MAX // 40
"""Each change makes every broker decode all ACLs again, so the cache has room for all."""


class UnusableAccessError(Exception):
    """The stored users and ACLs are missing or invalid, so nobody can tell who may do what."""


@dataclass(frozen=True, slots=True)
class Lease(FlatRecord):
    """The value of a lease. `applied` is the mzxid of the users and ACLs with which its broker serves."""

    ZNODE = znodes.ACCESS_LEASES
    broker: int
    applied: int
    session_timeout_ms: int


def encode_access(access: Access) -> bytes:
    """Return the value of /config/access/state. Raise `KafkaError` if it exceeds `ACCESS_BYTES_MAX`."""
    users = {
        name: {mechanism: _encode_credential(credential) for mechanism, credential in credentials.items()}
        for name, credentials in access.users.items()
    }
    acls = sorted(
        (acl.principal, acl.operation.name, acl.resource_type.name, acl.name, acl.is_prefixed, acl.is_allowed, acl.host)
        for acl in access.acls
    )
    value = to_json(
        {},
        users=users,
        acls=acls,
        authorizer=access.has_authorizer,
        super_users=sorted(access.super_users),
        allow_everyone=access.allows_everyone_without_acl,
    )
    if len(value) > ACCESS_BYTES_MAX:
        raise KafkaError(
            ErrorCode.POLICY_VIOLATION,
            f"the users and ACLs would take {len(value):,} bytes, and the limit is {ACCESS_BYTES_MAX:,}",
        )
    return value


def decode_access(value: bytes) -> Access:
    """Return the users and ACLs in the value of /config/access/state. Raise `UnusableAccessError` if it is invalid."""
    try:
        read = Reader(znodes.ACCESS_STATE, value)
        stored: dict[str, Any] = {key: read.take(key) for key in ("users", "acls", "super_users")}
        return Access(
            users=frozendict({name: _decode_credentials(user) for name, user in stored["users"].items()}),
            acls=frozenset(starmap(_decode_acl, stored["acls"])),
            has_authorizer=read.take("authorizer") is not False,
            super_users=frozenset(stored["super_users"]),
            allows_everyone_without_acl=read.flag("allow_everyone"),
        )
    except (ValueError, TypeError, KeyError, AttributeError) as error:
        is_newer = isinstance(error, ZnodeValueError) and error.of_later_release
        why = "was written by a later release" if is_newer else "has an invalid value"
        raise UnusableAccessError(f"{znodes.ACCESS_STATE}, which holds the users and ACLs, {why}") from None


def _encode_credential(credential: ScramCredential) -> list[int | str]:
    keys = credential.salt, credential.stored_key, credential.server_key
    return [credential.iterations, *(b64encode(key).decode() for key in keys)]


def _decode_credentials(user: dict[str, list[Any]]) -> frozendict[str, ScramCredential]:
    return frozendict(
        (mechanism, ScramCredential(b64decode(salt), int(iterations), b64decode(stored_key), b64decode(server_key)))
        for mechanism, (iterations, salt, stored_key, server_key) in user.items()
    )


@lru_cache(ACLS_CACHED, typed=True)
def _decode_acl(principal: str, operation: str, kind: str, name: str, prefixed: bool, allowed: bool, host: str) -> Acl:
    if list(map(type, (principal, name, host, prefixed, allowed))) != [str, str, str, bool, bool]:
        raise TypeError
    return Acl(principal, Operation[operation], ResourceType[kind], name, prefixed, allowed, host)
