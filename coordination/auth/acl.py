"""ACL checks, and the authentication schemes that establish a client's identities and match them against ACLs.

ZooKeeper counterparts: AuthenticationProvider and its implementations for digest, ip, x509 and sasl;
ZooKeeperServer.checkACL, PrepRequestProcessor.fixupACL, and the masking in FinalRequestProcessor.

The open ACL is always represented by the OPEN_ACL object, so checking it takes one identity comparison. ACLs are not
inherited: each check involves a single znode.
"""

import hashlib
import hmac
import re
from base64 import b64encode
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import ClassVar, NamedTuple

from coordination.errors import InvalidACLError, MarshallingError, NoAuthError
from coordination.secret import Secret
from coordination.wire.opcodes import PERM_ADMIN
from coordination.wire.records import NO_ID, OPEN_ACL, Acl
lazy from coordination.auth import distinguished_name

SUPER_SCHEME = "super"  # passes every check; an ACL cannot contain this scheme
ENSEMBLE = "ensemble"  # lets a client state which ensemble it expects; it grants no identity


class Identity(NamedTuple):
    """An authenticated identity: a scheme and an id within it. ZooKeeper counterpart: org.apache.zookeeper.data.Id."""

    scheme: str
    id: str


type Identities = tuple[Identity, ...]


class Peer(NamedTuple):
    """The client of a connection: its IP address and, with TLS, its verified certificate in DER format.

    The address always comes from the socket, never from a header or a proxy protocol line (CVE-2024-51504).
    """

    address: str
    certificate: bytes | None = None


IPV4_BYTES = 4
IPV6_GROUPS = 8
_DECIMAL = re.compile(r"[+-]?\d{1,10}")
_GROUP = re.compile(r"[0-9a-fA-F]{1,4}")


def parse_address(text: str) -> bytes | None:
    """Parse an IP address into 4 or 16 bytes. Return None if `text` is not a valid address.

    This accepts the same input as ZooKeeper's Java parser. An IPv4 address has four decimal numbers up to 255, which
    may have leading zeros, a sign, and digits of any script. An IPv6 address has eight groups or one `::`, and neither
    a zone nor an embedded IPv4 address.
    """
    if ":" in text:
        return _parse_ipv6(text)
    parts = text.split(".")
    if len(parts) != IPV4_BYTES or not all(_DECIMAL.fullmatch(part) and 0 <= int(part) <= 0xFF for part in parts):
        return None
    return bytes(int(part) for part in parts)


def _parse_ipv6(text: str) -> bytes | None:
    halves = text.split("::")
    if len(halves) > 2:
        return None
    head, tail = [half.split(":") if half else [] for half in (halves[0], halves[1] if len(halves) == 2 else "")]
    count = len(head) + len(tail)
    if (count != IPV6_GROUPS) if len(halves) == 1 else (count >= IPV6_GROUPS):
        return None
    if not all(_GROUP.fullmatch(group) for group in head + tail):
        return None
    groups = [int(group, 16) for group in (*head, *["0"] * (IPV6_GROUPS - count), *tail)]
    return b"".join(group.to_bytes(2, "big") for group in groups)


def parse_network(text: str) -> tuple[bytes, int] | None:
    """Parse `address[/bits]` into (address bytes, prefix length). Return None if it is malformed."""
    address_text, slash, bits_text = text.partition("/")
    address = parse_address(address_text)
    if address is None:
        return None
    if not slash:
        return address, len(address) * 8
    if not _DECIMAL.fullmatch(bits_text) or not 0 <= int(bits_text) <= len(address) * 8:
        return None
    return address, int(bits_text)


@lru_cache(maxsize=1024)
def in_network(address: str, network: str) -> bool:
    """Return whether `address` is in `network`. The result is False if either is malformed or their families differ."""
    parsed_network, host = parse_network(network), parse_address(address)
    if parsed_network is None or host is None:
        return False
    base, prefix_bits = parsed_network
    if len(host) != len(base):
        return False
    host_bits = len(host) * 8 - prefix_bits
    return int.from_bytes(host, "big") >> host_bits == int.from_bytes(base, "big") >> host_bits


def java_text(address: str) -> str:
    """Format an IP address like Java's InetAddress.getHostAddress, which is the form that ACLs and whoAmI use.

    IPv6 addresses have all eight groups and no `::`. An IPv4-mapped IPv6 address is shown as IPv4.
    """
    raw = parse_address(address.partition("%")[0])
    if raw is None and address.lower().startswith("::ffff:"):
        return address[7:]
    if raw is None or len(raw) == IPV4_BYTES:
        return address
    if raw[:12] == bytes(10) + b"\xff\xff":
        return ".".join(str(byte) for byte in raw[12:])
    return ":".join(f"{int.from_bytes(raw[at : at + 2], 'big'):x}" for at in range(0, 16, 2))


# Maps Java's hash names, as used in `zookeeper.DigestAuthenticationProvider.digestAlg`, to hashlib's.
DIGEST_ALGORITHMS = {
    "MD5": "md5",
    "SHA": "sha1",
    "SHA1": "sha1",
    "SHA-1": "sha1",
    "SHA-224": "sha224",
    "SHA-256": "sha256",
    "SHA-384": "sha384",
    "SHA-512": "sha512",
    "SHA3-224": "sha3_224",
    "SHA3-256": "sha3_256",
    "SHA3-384": "sha3_384",
    "SHA3-512": "sha3_512",
}


class Scheme:
    """The base class of authentication schemes, with their default behaviour."""

    name: ClassVar[str]
    """The scheme's name in ACLs and auth requests."""
    literal: ClassVar[bool] = False
    """True if an id in an ACL matches only an identical id, which allows a set lookup."""
    proves_someone: ClassVar[bool] = True
    """True if the `auth` scheme in an ACL expands to identities of this scheme. False for `ip`, which is not a user."""

    def prove(self, peer: Peer, credential: bytes) -> tuple[Identity, ...]:
        """Authenticate a credential and return the identities that it grants.

        An empty tuple means that authentication failed, which closes the connection.
        """
        return ()

    def is_valid(self, id_: str) -> bool:
        """Return whether `id_` is well-formed for an ACL entry of this scheme."""
        raise NotImplementedError

    def matches(self, id_: str, expression: str) -> bool:
        """Return whether the client's identity `id_` matches `expression`, the id in an ACL entry."""
        return id_ == expression

    def user_name(self, id_: str) -> str:
        """Return the non-secret part of an id, as reported by whoAmI."""
        return id_


def generate_digest(user_and_password: str, algorithm: str = "SHA1") -> str:
    """Convert `user:password` to `user:base64(hash(user:password))`, the form used in digest ACLs and superDigest.

    Source: DigestAuthenticationProvider.generateDigest.
    """
    hashed = hashlib.new(DIGEST_ALGORITHMS[algorithm.upper()], user_and_password.encode("utf-8", "replace"))
    return f"{user_and_password.partition(':')[0]}:{b64encode(hashed.digest()).decode()}"


@dataclass(frozen=True, slots=True)
class DigestScheme(Scheme):
    """The `digest` scheme, which authenticates with a user name and password. Only the password's hash is kept."""

    super_digest: Secret | None = None
    algorithm: str = "SHA1"
    name = "digest"
    literal = True

    def prove(self, peer: Peer, credential: bytes) -> tuple[Identity, ...]:
        digest = generate_digest(credential.decode("utf-8", "replace"), self.algorithm)
        identity = Identity(self.name, digest)
        if self.super_digest is not None and hmac.compare_digest(digest.encode(), self.super_digest.reveal()):
            return Identity(SUPER_SCHEME, ""), identity
        return (identity,)

    def is_valid(self, id_: str) -> bool:
        """Return whether `id_` has the form `user:hash`. As with Java's `split`, trailing colons are ignored."""
        return id_.rstrip(":").count(":") == 1

    def user_name(self, id_: str) -> str:
        return id_.partition(":")[0]


@dataclass(frozen=True, slots=True)
class IpScheme(Scheme):
    """The `ip` scheme, which identifies a client by its IP address."""

    name = "ip"
    proves_someone = False

    def prove(self, peer: Peer, credential: bytes) -> tuple[Identity, ...]:
        return (Identity(self.name, java_text(peer.address)),)

    def is_valid(self, id_: str) -> bool:
        return parse_network(id_) is not None

    def matches(self, id_: str, expression: str) -> bool:
        return in_network(id_, expression)


@dataclass(frozen=True, slots=True)
class X509Scheme(Scheme):
    """The `x509` scheme, which identifies a client by the subject of its verified TLS certificate."""

    super_user: str | None = None
    name = "x509"

    def prove(self, peer: Peer, credential: bytes) -> tuple[Identity, ...]:
        if peer.certificate is None:
            return ()
        try:
            subject = distinguished_name.subject(peer.certificate)
        except ValueError:
            return ()  # an unreadable subject proves no identity
        identity = Identity(self.name, subject)
        if self.super_user is not None and subject == self.super_user:
            return Identity(SUPER_SCHEME, subject), identity
        return (identity,)

    def is_valid(self, id_: str) -> bool:
        return distinguished_name.is_name(id_)

    def matches(self, id_: str, expression: str) -> bool:
        return id_ == expression or (self.super_user is not None and id_ == self.super_user)


@dataclass(frozen=True, slots=True)
class SaslScheme(Scheme):
    """The `sasl` scheme. Its identities come only from a SASL exchange, never from an auth request."""

    any_user: str | None = None  # zookeeper.letAnySaslUserDoX: an ACL id that every SASL identity matches
    name = "sasl"

    def is_valid(self, id_: str) -> bool:
        """Accept a Kerberos name `service[/host]@realm`, and any text without an @ (source: KerberosName)."""
        service, at, realm = id_.partition("@")
        return not at or ("@" not in realm and "/" not in realm and service.count("/") <= 1)

    def matches(self, id_: str, expression: str) -> bool:
        return id_ == expression or id_ == "super" or (self.any_user is not None and expression == self.any_user)


_NEED_AN_ID = ("world", "digest", "ip")
"""The schemes for which ZooKeeper rejects an ACL entry without an id with MarshallingError."""
ENTRIES_MAX = 1000
"""The maximum number of entries in an ACL, after `auth` entries have been expanded."""


class AccessControl:
    """Checks ACLs against a client's identities. With `skip` (zookeeper.skipACL=yes), every check passes."""

    __slots__ = ("_schemes", "skip")

    def __init__(self, schemes: Mapping[str, Scheme], *, skip: bool = False) -> None:
        self._schemes = dict(schemes)
        self.skip = skip

    def allows(self, acl: Sequence[Acl], perms: int, identities: Sequence[Identity]) -> bool:
        """Return whether `acl` grants any of `perms` to any of `identities`.

        As in ZooKeeper, an empty ACL grants everything. For digest ACLs the time is linear in the number of entries
        plus identities, rather than their product.
        """
        if acl is OPEN_ACL or self.skip or not acl:
            return True
        mine: dict[str, set[str]] = {}
        for scheme, id_ in identities:
            mine.setdefault(scheme, set()).add(id_)
        if SUPER_SCHEME in mine:
            return True
        for granted, scheme, expression in acl:
            if not granted & perms:
                continue
            if scheme == "world" and expression == "anyone":
                return True
            ids, provider = mine.get(scheme), self._schemes.get(scheme)
            if ids is None or provider is None:
                continue
            if provider.literal:
                if expression in ids:
                    return True
            elif any(provider.matches(id_, expression) for id_ in ids):
                return True
        return False

    def check(self, acl: Sequence[Acl], perms: int, identities: Sequence[Identity], path: str) -> None:
        """Raise `NoAuthError` unless `acl` grants one of `perms` to one of `identities`."""
        if not self.allows(acl, perms, identities):
            raise NoAuthError(path)

    def expand(self, acl: Sequence[Acl], identities: Sequence[Identity], path: str = "") -> tuple[Acl, ...]:
        """Validate an ACL that a client sent, and return the form to store.

        Duplicates are removed, and each `auth` entry is replaced by the client's identities.

        Raises:
            InvalidACLError: The ACL is empty or too long, a scheme is unknown, an id is malformed, or an
                unauthenticated client used `auth`.
            MarshallingError: An entry has no id, in a scheme for which ZooKeeper raises the same error.
        """
        if acl is OPEN_ACL or tuple(acl) == OPEN_ACL:
            return OPEN_ACL
        if not 0 < len(acl) <= ENTRIES_MAX:
            raise InvalidACLError(path)
        out: list[Acl] = []
        for entry in dict.fromkeys(acl):
            if entry.scheme == "world" and entry.id == "anyone":
                out.append(entry)
            elif entry.id is NO_ID and entry.scheme in _NEED_AN_ID:
                raise MarshallingError(path)
            elif entry.scheme == "auth":
                mine = [Acl(entry.perms, *identity) for identity in identities if self._is_someone(identity)]
                if not mine or len(out) + len(mine) > ENTRIES_MAX:
                    raise InvalidACLError(path)
                out.extend(mine)
            else:
                provider = self._schemes.get(entry.scheme)
                if provider is None or not provider.is_valid(entry.id):
                    raise InvalidACLError(path)
                out.append(entry)
        stored = tuple(out)
        return OPEN_ACL if stored == OPEN_ACL else stored

    def shown(self, acl: Sequence[Acl], identities: Sequence[Identity]) -> tuple[Acl, ...]:
        """Return an ACL as getACL reports it: with digest hashes masked, unless the client has ADMIN permission."""
        if acl is OPEN_ACL or self.allows(acl, PERM_ADMIN, identities):
            return tuple(acl)
        return tuple(
            entry._replace(id=masked(entry.id)) if entry.scheme == DigestScheme.name else entry for entry in acl
        )

    def client_infos(self, identities: Sequence[Identity]) -> list[tuple[str, str]]:
        """Return the (scheme, user name) pairs for a whoAmI reply, without digest hashes (source: AuthUtil)."""
        out = []
        for scheme, id_ in identities:
            provider = self._schemes.get(scheme)
            out.append((scheme, "" if provider is None else provider.user_name(id_)))
        return out

    def _is_someone(self, identity: Identity) -> bool:
        scheme = self._schemes.get(identity.scheme)
        return scheme is not None and scheme.proves_someone


def masked(digest_id: str) -> str:
    """Replace the hash in `user:hash` with `x`."""
    user, colon, _ = digest_id.partition(":")
    return user + (":x" if colon else "")
