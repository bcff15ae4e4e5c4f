"""Decides what the ACLs of a cluster allow, without I/O.

An ACL that denies an operation overrides all that allow it. An ACL that allows one also allows what it implies, but one
that denies it denies nothing else. A resource without any ACL is open only to super users, unless
`allow.everyone.if.no.acl.found` is set.

Kafka counterpart: StandardAuthorizer.
"""

from collections.abc import Iterable
from functools import lru_cache
lazy from ipaddress import ip_address, ip_network

from brokerdemo.kafka.access import OWN_PRINCIPAL, WILDCARD, Access, Acl, Operation
from brokerdemo.kafka.resources import ResourceType

EVERY_USER = "User:*"
DECISIONS_MAX = 20_000
IMPLIED = {
    **dict.fromkeys((Operation.READ, Operation.WRITE, Operation.DELETE, Operation.ALTER), Operation.DESCRIBE),
    Operation.ALTER_CONFIGS: Operation.DESCRIBE_CONFIGS,
}
"""The operation that is allowed along with another."""
_UNNAMED_TOPIC = "hardcode"  # the name with which Kafka asks about a topic that has no ACLs of its own

type Revoked = frozendict[str, frozenset[Acl]]
"""The ACLs with which each fault denies rights, by the fault's id."""


class Authorizer:
    """Decides with the ACLs and the settings of one `Access`.

    The `revoked` ACLs deny as stored ones would, but do not close a resource that is open because it has no ACL.
    """

    def __init__(self, access: Access, revoked: Revoked = frozendict()) -> None:
        self.access, self.revoked = access, revoked
        self._stored = Authorizer(access) if revoked else self
        self.allows = lru_cache(DECISIONS_MAX)(self._decide)
        """Returns True if a principal, from a host, may perform an operation on the resource of a type and name."""
        self._by_pattern: dict[tuple[ResourceType, str, bool], list[Acl]] = {}
        for acl in access.acls:
            self._by_pattern.setdefault((acl.resource_type, acl.name, acl.is_prefixed), []).append(acl)
        self._prefix_lengths = {len(acl.name) for acl in access.acls if acl.is_prefixed}

    def _decide(self, principal: str, host: str, operation: Operation, kind: ResourceType, name: str, /) -> bool:
        if not self.access.has_authorizer or principal == OWN_PRINCIPAL or principal in self.access.super_users:
            return True
        if self._revoking(principal, host, operation, kind, name):
            return False
        patterns = [(kind, name, False), (kind, WILDCARD, False)]
        patterns += [(kind, name[:length], True) for length in self._prefix_lengths]
        acls = [acl for pattern in patterns for acl in self._by_pattern.get(pattern, ())]
        if not acls:
            return self.access.allows_everyone_without_acl
        return {acl.is_allowed for acl in _concerning(acls, principal, host, operation)} == {True}

    def allows_writing_some_topic(self, principal: str, host: str) -> bool:
        """Return True if the principal may write to at least one topic. Kafka counterpart: authorizeByResourceType."""
        if self.allows(principal, host, Operation.WRITE, ResourceType.TOPIC, _UNNAMED_TOPIC):
            return True
        every = self.access.acls.union(*self.revoked.values())
        on_topics = (acl for acl in every if acl.resource_type is ResourceType.TOPIC)
        acls = _concerning(on_topics, principal, host, Operation.WRITE)
        denying = [acl for acl in acls if not acl.is_allowed]
        return any(acl.is_allowed and not any(_overrides(deny, acl) for deny in denying) for acl in acls)

    def faults_behind(
        self, who: str, host: str, operation: Operation, kind: ResourceType, name: str | None
    ) -> set[str]:
        """Return the faults that deny a right which the stored ACLs give.

        If `name` is None, the right is Write on any topic.
        """
        faults, stored = self._revoking(who, host, operation, kind, name), self._stored
        if name is None:
            return faults if stored.allows_writing_some_topic(who, host) else set()
        return faults if stored.allows(who, host, operation, kind, name) else set()

    def _revoking(self, who: str, host: str, operation: Operation, kind: ResourceType, name: str | None) -> set[str]:
        return {
            fault
            for fault, acls in self.revoked.items()
            for acl in _concerning(acls, who, host, operation)
            if acl.resource_type is kind and (name is None or covers(acl, name))
        }


def covers(acl: Acl, name: str) -> bool:
    """Return True if the ACL's pattern matches the resource with this name."""
    return name.startswith(acl.name) if acl.is_prefixed else acl.name in (name, WILDCARD)


def has_grant(access: Access, deny: Acl) -> bool:
    """Return False if nothing allows the principal of an ACL, from any host, any of what that ACL denies."""
    return access.allows_everyone_without_acl or any(
        acl.is_allowed
        and acl.principal in (deny.principal, EVERY_USER)
        and acl.resource_type is deny.resource_type
        and (covers(acl, deny.name) or covers(deny, acl.name))
        and (deny.operation is Operation.ALL or _concerning([acl], deny.principal, acl.host, deny.operation))
        for acl in access.acls
    )


def _overrides(deny: Acl, allow: Acl) -> bool:
    """Return True if `deny` covers every name that `allow` covers."""
    spares_longer_names = allow.is_prefixed and not deny.is_prefixed and deny.name != WILDCARD
    return covers(deny, allow.name) and not spares_longer_names


def _concerning(acls: Iterable[Acl], principal: str, host: str, operation: Operation) -> list[Acl]:
    return [
        acl
        for acl in acls
        if acl.principal in (principal, EVERY_USER)
        and (
            acl.operation in (operation, Operation.ALL) or (acl.is_allowed and IMPLIED.get(acl.operation) is operation)
        )
        and _includes(acl.host, host)
    ]


def _includes(pattern: str, host: str) -> bool:
    """Return True if an ACL's host, which may be a network such as 10.0.0.0/8, includes a client's address."""
    if pattern in (WILDCARD, host):
        return True
    try:
        address = ip_address(host)
        return (getattr(address, "ipv4_mapped", None) or address) in ip_network(pattern, strict=False)
    except ValueError:
        return False  # as in Kafka, a host name is stored, but never resolved
