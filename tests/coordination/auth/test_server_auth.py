"""Tests for authentication in the request pipeline: auth requests, SASL exchanges and enforced schemes."""

import pytest

from coordination.auth.sasl import client_response
from coordination.secret import Secret
from coordination.wire import opcodes, requests
from coordination.wire.client_connection import Reply
from coordination.wire.jute import get_buffer
from coordination.wire.opcodes import PERM_ALL
from coordination.wire.records import OPEN_ACL, Acl

from .conftest import ALICE, AUTH_FAILED, INVALID_ACL, NO_AUTH, OK, REQUIRE_SASL, Client, Machine

SASL = {"zookeeper.authProvider.1": "org.apache.zookeeper.server.auth.SASLAuthenticationProvider"}
JAAS = 'Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_bob="b"; };'
ENSEMBLE = {"zookeeper.authProvider.7": "org.apache.zookeeper.server.auth.EnsembleAuthenticationProvider"}


# --- auth


def test_auth_replies_with_zxid_0_and_applies_from_the_next_request() -> None:
    machine = Machine()
    client = machine.client()
    assert client.create("/mine", (Acl(PERM_ALL, "auth", ""),)) == INVALID_ACL
    answer = client.authenticate(b"alice:a")
    assert (answer.zxid, answer.err, answer.body) == (0, OK, b"")
    assert client.create("/mine", (Acl(PERM_ALL, "auth", ""),)) == OK
    assert machine.pipeline.tree.nodes["/mine"].acl == (ALICE,)
    assert machine.client().ask(requests.GetData(1, "/mine", False)).err == NO_AUTH


def test_identities_belong_to_the_connection() -> None:
    machine = Machine()
    first, second = machine.client(), machine.client()
    first.authenticate(b"alice:a")
    assert second.create("/x", (Acl(PERM_ALL, "auth", ""),)) == INVALID_ACL


@pytest.mark.parametrize("scheme", ["", "nonsense", "world", "auth", "sasl", "super", "x509"])
def test_a_failed_auth_is_answered_and_ends_the_connection(scheme: str) -> None:
    client = Machine(SASL).client()
    answer = client.authenticate(b"x:y", scheme)
    assert (answer.zxid, answer.err, answer.body) == (0, AUTH_FAILED, b"")
    assert client.connection.closing


def test_a_failed_auth_waits_for_earlier_writes_and_drops_later_requests() -> None:
    machine = Machine()
    client = machine.client()
    machine.held = True
    before, after = (requests.Create(0, opcodes.CREATE, path, b"", OPEN_ACL, 0) for path in ("/before", "/after"))
    auth = requests.Auth(opcodes.XID_AUTH, "nonsense", b"")
    client.send(before, auth, after)
    assert client.heard() == []
    machine.held = False
    machine.process_outputs()
    heard = client.heard()
    assert [(each.request, each.err) for each in heard if isinstance(each, Reply)] == [
        (before, OK),
        (auth, AUTH_FAILED),
    ]
    assert client.connection.closing
    assert "/after" not in machine.pipeline.tree.nodes


# --- ensemble


@pytest.mark.parametrize(
    ("names", "said", "welcome"),
    [
        ("", b"foo", True),
        ("foo", b"", True),
        ("foo, bar", b"bar", True),
        ("foo", b"bar", False),
        ("foo", b"\xff", False),
    ],
)
def test_a_client_of_another_ensemble_is_disconnected_without_a_reply(names: str, said: bytes, welcome: bool) -> None:
    """The client would treat an error reply as fatal, and would not try its next server."""
    client = Machine({**ENSEMBLE, "zookeeper.ensembleAuthName": names}).client()
    client.send(requests.Auth(opcodes.XID_AUTH, "ensemble", said))
    assert [each.err for each in client.heard() if isinstance(each, Reply)] == ([OK] if welcome else [])
    assert client.connection.closing != welcome
    if welcome:
        assert client.create("/ensemble", (Acl(PERM_ALL, "ensemble", "foo"),)) == INVALID_ACL


def test_the_ensemble_scheme_is_unknown_without_its_provider() -> None:
    assert Machine({"zookeeper.ensembleAuthName": "foo"}).client().authenticate(b"foo", "ensemble").err == AUTH_FAILED


# --- SASL and enforced schemes


def token_of(answer: Reply) -> bytes | None:
    return get_buffer(answer.body, 0, len(answer.body))[0]


def exchange(client: Client, password: bytes) -> Reply:
    first = client.ask(requests.Sasl(1, b""))
    assert (first.err, first.zxid) == (OK, 0)
    challenge = token_of(first)
    assert challenge is not None
    response, proof = client_response(challenge, user="bob", password=Secret(password), cnonce="c" * 16)
    answer = client.ask(requests.Sasl(2, response))
    if answer.err == OK:
        assert token_of(answer) == proof
    return answer


def test_sasl_authenticates_a_user() -> None:
    machine = Machine(SASL, JAAS)
    client, other = machine.client(), machine.client()
    assert exchange(client, b"b").err == OK
    assert client.create("/s", (Acl(PERM_ALL, "sasl", "bob"),)) == OK
    assert client.ask(requests.GetData(1, "/s", False)).err == OK
    assert other.ask(requests.GetData(1, "/s", False)).err == NO_AUTH


def test_failed_sasl_ends_the_connection_with_an_empty_token() -> None:
    client = Machine(SASL, JAAS).client()
    answer = exchange(client, b"guessed")
    assert (answer.err, token_of(answer)) == (AUTH_FAILED, None)
    assert client.connection.closing


def test_without_a_jaas_file_sasl_is_answered_with_no_token() -> None:
    client = Machine(SASL).client()
    answer = client.ask(requests.Sasl(1, b""))
    assert (answer.err, token_of(answer)) == (OK, None)


@pytest.mark.parametrize("request_", [requests.Ping(-2), requests.GetData(5, "/", False), requests.WhoAmI(5)])
def test_required_sasl_blocks_all_other_requests(request_: requests.Request) -> None:
    machine = Machine({**SASL, "zookeeper.sessionRequireClientSASLAuth": "true"}, JAAS)
    stranger, bob = machine.client(), machine.client()
    answer = stranger.ask(request_)
    assert (answer.zxid, answer.err) == (0, REQUIRE_SASL)
    assert stranger.connection.closing
    assert exchange(bob, b"b").err == OK
    assert bob.ask(request_).err == OK


def test_an_enforced_scheme_blocks_writes_until_authenticated() -> None:
    machine = Machine({"zookeeper.enforce.auth.enabled": "true", "zookeeper.enforce.auth.schemes": "digest"})
    stranger, alice = machine.client(), machine.client()
    alice.authenticate(b"alice:a")
    assert alice.create("/hers") == OK
    zxid = machine.pipeline.tree.last_zxid
    assert stranger.create("/x") == REQUIRE_SASL
    assert machine.pipeline.tree.last_zxid == zxid
    assert "/x" not in machine.pipeline.tree.nodes
