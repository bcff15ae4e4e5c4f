"""Tests for ACL checks, expansion and masking (ZooKeeperServer.checkACL, fixupACL), and for the schemes."""

import ipaddress
import itertools
import time
from itertools import takewhile

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from coordination.auth import acl
from coordination.auth.acl import (
    ENTRIES_MAX,
    AccessControl,
    DigestScheme,
    Identity,
    IpScheme,
    Peer,
    SaslScheme,
    Scheme,
    X509Scheme,
    generate_digest,
    masked,
)
from coordination.auth.authentication import IDENTITIES_MAX
from coordination.errors import InvalidACLError, MarshallingError, NoAuthError
from coordination.secret import Secret
from coordination.wire import opcodes
from coordination.wire.opcodes import PERM_ADMIN, PERM_ALL, PERM_READ, PERM_WRITE
from coordination.wire.records import NO_ID, OPEN_ACL, READ_ACL, Acl
from coordination.wire.server_connection import DECODERS

from .required_permissions import PART, REJECTED, REQUIRED

SCHEMES: dict[str, Scheme] = {"digest": DigestScheme(), "ip": IpScheme(), "sasl": SaslScheme()}
ACCESS = AccessControl(SCHEMES)
IP = Identity("ip", "10.0.0.1")
ALICE = Identity("digest", "alice:hash")
SASL = Identity("sasl", "bob")
SUPER = Identity("super", "")

# The opcodes are the constants before the flags of create.
_CONSTANTS = ((name, value) for name, value in vars(opcodes).items() if name.isupper())
OPCODE_NAMES = {value: name for name, value in takewhile(lambda each: each[0] != "PERSISTENT", _CONSTANTS)}


@pytest.mark.parametrize("opcode", sorted(OPCODE_NAMES))
def test_every_opcode_has_an_entry(opcode: int) -> None:
    """A new opcode must not be served without a decision about its permissions (CVE-2026-79993)."""
    assert opcode in REQUIRED, f"add {OPCODE_NAMES[opcode]} ({opcode}) to required_permissions.REQUIRED"
    assert (REQUIRED[opcode].whose in (REJECTED, PART)) == (opcode not in DECODERS), (
        "what no client may ask has no decoder"
    )


def test_no_entry_without_an_opcode() -> None:
    assert set(REQUIRED) == set(OPCODE_NAMES)


@pytest.mark.parametrize(
    ("acl", "perms", "identities", "allowed"),
    [
        (OPEN_ACL, PERM_ALL, (), True),
        (READ_ACL, PERM_READ, (), True),
        (READ_ACL, PERM_WRITE, (IP, ALICE), False),
        (READ_ACL, PERM_WRITE, (IP, SUPER), True),
        ((), PERM_ADMIN, (), True),
        ((Acl(PERM_READ, "digest", "alice:hash"),), PERM_READ, (IP, ALICE), True),
        ((Acl(PERM_READ, "digest", "alice:hash"),), PERM_WRITE, (IP, ALICE), False),
        ((Acl(PERM_READ, "digest", "alice:other"),), PERM_READ, (IP, ALICE), False),
        ((Acl(PERM_READ, "digest", "alice:hash"),), PERM_READ, (IP,), False),
        ((Acl(PERM_ADMIN, "digest", "alice:hash"),), PERM_READ | PERM_ADMIN, (ALICE,), True),
        ((Acl(PERM_ALL, "ip", "10.0.0.0/8"),), PERM_READ, (IP,), True),
        ((Acl(PERM_ALL, "ip", "11.0.0.0/8"),), PERM_READ, (IP,), False),
        ((Acl(PERM_ALL, "sasl", "bob"),), PERM_READ, (SASL,), True),
        ((Acl(PERM_ALL, "x509", "CN=a"),), PERM_READ, (Identity("x509", "CN=a"),), False),  # the scheme is not enabled
        ((Acl(PERM_ALL, "world", "everyone"),), PERM_READ, (IP, ALICE), False),
        ((Acl(PERM_ALL, "auth", ""),), PERM_READ, (IP, ALICE), False),  # `auth` is expanded before storing
        ((Acl(PERM_ALL, "super", ""),), PERM_READ, (IP, ALICE), False),
        ((Acl(0, "world", "anyone"),), PERM_READ, (), False),
        ((Acl(PERM_WRITE, "world", "anyone"), Acl(PERM_READ, "digest", "alice:hash")), PERM_READ, (ALICE,), True),
    ],
)
def test_checks(acl: tuple[Acl, ...], perms: int, identities: tuple[Identity, ...], allowed: bool) -> None:
    assert ACCESS.allows(acl, perms, identities) is allowed
    if not allowed:
        with pytest.raises(NoAuthError):
            ACCESS.check(acl, perms, identities, "/x")
    assert AccessControl(SCHEMES, skip=True).allows(acl, perms, identities)


@pytest.mark.parametrize(
    ("given_acl", "identities", "stored"),
    [
        (list(OPEN_ACL), (), OPEN_ACL),
        ([*OPEN_ACL, *OPEN_ACL], (), OPEN_ACL),
        (list(READ_ACL), (), READ_ACL),
        ([Acl(31, "auth", "")], (IP, ALICE), (Acl(31, "digest", "alice:hash"),)),
        ([Acl(1, "auth", "ignored")], (IP, ALICE, SASL), (Acl(1, "digest", "alice:hash"), Acl(1, "sasl", "bob"))),
        ([Acl(31, "auth", "")], (IP, SUPER, ALICE), (Acl(31, "digest", "alice:hash"),)),
        (
            [Acl(1, "digest", "alice:hash"), Acl(1, "auth", "")],
            (ALICE,),
            (Acl(1, "digest", "alice:hash"), Acl(1, "digest", "alice:hash")),
        ),
        ([Acl(1, "ip", "10.0.0.0/8"), Acl(1, "ip", "10.0.0.0/8")], (), (Acl(1, "ip", "10.0.0.0/8"),)),
        ([], (ALICE,), None),
        ([Acl(31, "auth", "")], (IP,), None),
        ([Acl(31, "auth", "")], (IP, SUPER), None),
        ([Acl(31, "world", "everyone")], (), None),
        ([Acl(31, "super", "")], (SUPER,), None),
        ([Acl(31, "", "")], (), None),
        ([Acl(31, "x509", "CN=a")], (), None),  # the scheme is not enabled
        ([Acl(31, "ip", "10.0.0.0/99")], (), None),
        ([Acl(31, "digest", "alice")], (), None),
        ([*OPEN_ACL, Acl(31, "nonsense", "x")], (), None),
    ],
)
def test_expand(given_acl: list[Acl], identities: tuple[Identity, ...], stored: tuple[Acl, ...] | None) -> None:
    if stored is None:
        with pytest.raises(InvalidACLError):
            ACCESS.expand(given_acl, identities, "/x")
        return
    assert ACCESS.expand(given_acl, identities) == stored
    if stored == OPEN_ACL:
        assert ACCESS.expand(given_acl, identities) is OPEN_ACL  # keeps the hot path to one comparison


@pytest.mark.parametrize("scheme", ["world", "digest", "ip"])
def test_a_null_id_gives_the_same_error_as_zookeeper(scheme: str) -> None:
    with pytest.raises(MarshallingError):
        ACCESS.expand([Acl(PERM_ALL, scheme, NO_ID)], (ALICE,))
    with pytest.raises(InvalidACLError):
        ACCESS.expand([Acl(PERM_ALL, scheme, "")], (ALICE,))


ENTRIES = st.builds(
    Acl,
    st.integers(0, 63),
    st.sampled_from(["world", "auth", "digest", "ip", "sasl", "super", ""]),
    st.sampled_from(["anyone", "alice:hash", "carol:x", "10.0.0.0/8", "bob", ""]),
)
IDENTITIES = st.lists(st.sampled_from([IP, ALICE, SASL, SUPER]), unique=True).map(tuple)


@given(st.lists(ENTRIES, max_size=5), IDENTITIES)
def test_expand_is_idempotent(acl: list[Acl], identities: tuple[Identity, ...]) -> None:
    try:
        stored = ACCESS.expand(acl, identities)
    except InvalidACLError:
        return
    assert stored
    assert all(entry.scheme not in ("auth", "super") for entry in stored)
    assert set(ACCESS.expand(stored, ())) == set(stored)


@given(st.lists(ENTRIES, max_size=5), IDENTITIES, st.integers(1, 31))
def test_more_identities_never_allow_less(acl: list[Acl], identities: tuple[Identity, ...], perms: int) -> None:
    for fewer in itertools.combinations(identities, max(0, len(identities) - 1)):
        if ACCESS.allows(acl, perms, fewer):
            assert ACCESS.allows(acl, perms, identities)


@given(st.lists(ENTRIES, max_size=5), IDENTITIES, st.integers(1, 31))
def test_identities_that_no_acl_names_change_nothing(
    acl: list[Acl], identities: tuple[Identity, ...], perms: int
) -> None:
    many = tuple(Identity("digest", f"user{number}:hash") for number in range(8))
    assert ACCESS.allows(acl, perms, many + identities) == ACCESS.allows(acl, perms, identities)


def test_check_time_is_linear_in_entries_plus_identities() -> None:
    acl = tuple(Acl(PERM_ALL, "digest", f"a{number}:x") for number in range(ENTRIES_MAX))
    many = tuple(Identity("digest", f"b{number}:x") for number in range(IDENTITIES_MAX))
    begin = time.process_time()
    assert not any(ACCESS.allows(acl, PERM_READ, many) for _ in range(20))
    assert time.process_time() - begin < 1  # a quadratic check took 5 s, a linear one 0.01 s


@pytest.mark.parametrize(
    "acl",
    [
        [Acl(perms, "auth", "") for perms in range(ENTRIES_MAX // 2 + 1)],
        [Acl(perms, "digest", "a:b") for perms in range(ENTRIES_MAX + 1)],
    ],
)
def test_acl_length_is_limited(acl: list[Acl]) -> None:
    with pytest.raises(InvalidACLError):
        ACCESS.expand(acl, (ALICE, SASL))
    assert len(ACCESS.expand(acl[: ENTRIES_MAX // 2], (ALICE, SASL))) in (ENTRIES_MAX, ENTRIES_MAX // 2)


def test_digests_are_masked_without_admin_permission() -> None:
    """Regression test for CVE-2019-0201."""
    acl = (Acl(PERM_READ, "digest", "alice:hash"), Acl(PERM_ALL, "digest", "root:secret"), *READ_ACL)
    assert ACCESS.shown(acl, (ALICE,)) == (
        Acl(PERM_READ, "digest", "alice:x"),
        Acl(PERM_ALL, "digest", "root:x"),
        *READ_ACL,
    )
    assert ACCESS.shown(acl, (Identity("digest", "root:secret"),)) == acl
    assert ACCESS.shown(acl, (SUPER,)) == acl
    assert ACCESS.shown(OPEN_ACL, ()) == OPEN_ACL


@pytest.mark.parametrize(
    ("id_", "shown"), [("a:b", "a:x"), ("a:b:c", "a:x"), ("a", "a"), (":b", ":x"), ("a:b\nc", "a:x")]
)
def test_masks(id_: str, shown: str) -> None:
    assert masked(id_) == shown


def test_who_am_i_reveals_no_digest() -> None:
    assert ACCESS.client_infos((IP, ALICE, SUPER)) == [("ip", "10.0.0.1"), ("digest", "alice"), ("super", "")]


# --- schemes: which credentials authenticate, which ids are valid, and which ACLs match

PEER = Peer("10.1.2.3")


def test_the_digest_of_zookeepers_own_documentation() -> None:
    """The example of the administrator's guide: super:admin is super:xQJmxLMiHGwaqBvst5y6rkB6HQs=."""
    assert generate_digest("super:admin") == "super:xQJmxLMiHGwaqBvst5y6rkB6HQs="
    assert generate_digest("user1:12345") == "user1:+owfoSBn/am19roBPzR1/MfCblE="


@pytest.mark.parametrize(
    ("text", "user"), [("a:b", "a"), ("a:b:c", "a"), ("alone", "alone"), (":b", ""), ("", ""), ("ü:ö", "ü")]
)
def test_the_user_name_ends_at_the_first_colon(text: str, user: str) -> None:
    assert generate_digest(text).startswith(user + ":")


def test_other_digests_than_sha1() -> None:
    assert len(generate_digest("a:b", "SHA-256")) == 2 + 44
    assert generate_digest("a:b", "sha-1") == generate_digest("a:b")


def test_digest_accepts_any_credential() -> None:
    assert DigestScheme().prove(PEER, b"a:b") == (Identity("digest", generate_digest("a:b")),)
    # Like Java, replace invalid UTF-8, so that the same bytes always give the same identity.
    assert DigestScheme().prove(PEER, b"a:\xff") == DigestScheme().prove(PEER, b"a:\xff")


def test_super_digest_grants_super_user() -> None:
    scheme = DigestScheme(Secret(generate_digest("super:secret").encode()))
    assert scheme.prove(PEER, b"super:secret")[0] == Identity("super", "")
    assert scheme.prove(PEER, b"super:wrong") == (Identity("digest", generate_digest("super:wrong")),)
    assert "secret" not in repr(scheme)
    assert generate_digest("super:secret") not in repr(scheme)


@pytest.mark.parametrize(
    ("id_", "valid"),
    [("a:b", True), (":b", True), ("a:b:", True), ("a:", False), ("a", False), ("", False), ("a:b:c", False)],
)
def test_digest_ids(id_: str, valid: bool) -> None:
    """An id has exactly two parts, and Java's split ignores empty parts at the end."""
    assert DigestScheme().is_valid(id_) is valid


@pytest.mark.parametrize(
    ("id_", "valid"),
    [
        ("127.0.0.1", True),
        ("10.0.0.0/8", True),
        ("0.0.0.0/0", True),
        ("10.0.0.0/32", True),
        ("10.0.0.0/33", False),
        ("10.0.0.0/-1", False),
        ("10.0.0.0/", False),
        ("10.0.0.0/8/8", False),
        ("10.0.0", False),
        ("10.0.0.256", False),
        ("10.0.0.x", False),
        ("10.0.0.²", False),
        ("10.0.0.٣", True),
        ("+10.0.0.-0/+8", True),
        ("10.0.-1.0", False),
        ("::1", True),
        ("::", True),
        ("2001:db8::/32", True),
        ("2001:db8::/128", True),
        ("2001:db8::/129", False),
        ("1:2:3:4:5:6:7:8", True),
        ("1:2:3:4:5:6:7", False),
        ("1:2:3:4:5:6:7::8", False),
        ("1::2::3", False),
        ("12345::", False),
        (":1:2:3:4:5:6:7", False),
        ("::ffff:1.2.3.4", False),
        ("fe80::1%eth0", False),
        ("", False),
        ("localhost", False),
    ],
)
def test_ip_ids(id_: str, valid: bool) -> None:
    assert IpScheme().is_valid(id_) is valid


@pytest.mark.parametrize(
    ("address", "network", "inside"),
    [
        ("10.1.2.3", "10.1.2.3", True),
        ("10.1.2.3", "10.1.2.4", False),
        ("10.1.2.3", "10.0.0.0/8", True),
        ("11.1.2.3", "10.0.0.0/8", False),
        ("10.1.2.3", "0.0.0.0/0", True),
        ("10.1.2.3", "10.1.2.0/31", False),
        ("10.1.2.1", "10.1.2.0/31", True),
        ("10.1.2.3", "nonsense", False),
        ("nonsense", "0.0.0.0/0", False),
        ("0:0:0:0:0:0:0:1", "::1", True),
        ("2001:db8:0:0:0:0:0:1", "2001:db8::/32", True),
        ("2001:db9:0:0:0:0:0:1", "2001:db8::/32", False),
        ("10.1.2.3", "::/0", False),
        ("0:0:0:0:0:0:0:1", "0.0.0.0/0", False),
    ],
)
def test_networks(address: str, network: str, inside: bool) -> None:
    assert IpScheme().matches(address, network) is inside


@given(st.ip_addresses(), st.data())
def test_networks_agree_with_the_standard_library(address: ipaddress.IPv4Address, data: st.DataObject) -> None:
    other = data.draw(st.ip_addresses(v=address.version))
    for ip in (address, other):
        assume(getattr(ip, "ipv4_mapped", None) is None)  # Java and this server treat those as IPv4
    bits = data.draw(st.integers(0, address.max_prefixlen))
    network = ipaddress.ip_network((other, bits), strict=False)
    assert acl.in_network(acl.java_text(str(address)), f"{other}/{bits}") is (address in network)


@given(st.text(alphabet="0123456789abcdef:./%", max_size=40))
def test_the_address_parser_never_raises(text: str) -> None:
    parsed = acl.parse_address(text)
    assert parsed is None or len(parsed) in (4, 16)
    if parsed is not None and ":" in text:
        assert ipaddress.IPv6Address(text).packed == parsed
    acl.parse_network(text)
    acl.java_text(text)


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("127.0.0.1", "127.0.0.1"),
        ("::1", "0:0:0:0:0:0:0:1"),
        ("2001:db8::ff", "2001:db8:0:0:0:0:0:ff"),
        ("::ffff:10.0.0.1", "10.0.0.1"),
        ("::ffff:a00:1", "10.0.0.1"),
        ("fe80::1%eth0", "fe80:0:0:0:0:0:0:1"),
    ],
)
def test_addresses_are_formatted_like_java(text: str, shown: str) -> None:
    assert acl.java_text(text) == shown


def test_an_ip_identity_is_not_a_user() -> None:
    assert not IpScheme.proves_someone
    assert IpScheme().prove(PEER, b"1.2.3.4") == (Identity("ip", "10.1.2.3"),)  # the credential is ignored


def test_an_auth_request_cannot_grant_a_sasl_identity() -> None:
    assert SaslScheme().prove(PEER, b"user:password") == ()


@pytest.mark.parametrize(
    ("id_", "valid"),
    [
        ("alice", True),
        ("alice@REALM", True),
        ("zk/host@REALM", True),
        ("a/b/c", True),
        ("a/b/c@R", False),
        ("a@b@c", False),
        ("a@b/c", False),
        ("", True),
    ],
)
def test_sasl_ids_are_kerberos_names(id_: str, valid: bool) -> None:
    assert SaslScheme().is_valid(id_) is valid


def test_sasl_matches() -> None:
    assert SaslScheme().matches("alice", "alice")
    assert not SaslScheme().matches("alice", "bob")
    assert SaslScheme().matches("super", "bob")
    assert SaslScheme(any_user="readers").matches("alice", "readers")
    assert not SaslScheme().matches("alice", "readers")


def test_x509_fails_with_a_missing_or_broken_certificate() -> None:
    assert X509Scheme().prove(PEER, b"") == ()
    assert X509Scheme().prove(Peer("::1", b"\x30\x82garbage"), b"") == ()


def test_x509_super_user_matches_every_certificate_acl() -> None:
    scheme = X509Scheme(super_user="CN=root")
    assert scheme.matches("CN=root", "CN=someone")
    assert not scheme.matches("CN=other", "CN=someone")
    assert not X509Scheme().matches("CN=root", "CN=someone")
