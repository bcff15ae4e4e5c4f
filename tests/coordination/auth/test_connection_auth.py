"""Tests for `ConnectionAuth`: which requests add an identity, and which close the connection."""

import pytest

from coordination.auth.acl import Identity, generate_digest
from coordination.auth.authentication import AuthResult, ConnectionAuth, read
from coordination.auth.sasl import client_response
from coordination.secret import Secret

NONCE = "0123456789abcdefghijklmn"
SASL = {"zookeeper.authProvider.1": "org.apache.zookeeper.server.auth.SASLAuthenticationProvider"}
JAAS = 'Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_bob="b" user_root="r"; };'
AUTH_FAILED, REQUIRE_SASL = -115, -124


def connection(properties: dict[str, str] | None = None, jaas: str | None = None) -> ConnectionAuth:
    return ConnectionAuth(read(properties or {}, jaas_text=jaas, secure=True), "::1", NONCE)


def exchange(auth: ConnectionAuth, user: str, password: bytes) -> AuthResult:
    first = auth.sasl(b"")
    assert first.token is not None
    return auth.sasl(client_response(first.token, user=user, password=Secret(password), cnonce="c" * 16)[0])


def test_identities_start_with_the_address_and_have_no_duplicates() -> None:
    auth = connection()
    before = auth.identities
    assert auth.auth("digest", b"a:b") == AuthResult()
    assert auth.auth("digest", b"a:b") == AuthResult()
    assert auth.auth("ip", b"") == AuthResult()
    assert auth.identities == (Identity("ip", "0:0:0:0:0:0:0:1"), Identity("digest", generate_digest("a:b")))
    assert before == (Identity("ip", "0:0:0:0:0:0:0:1"),)  # an in-flight request keeps its identities


@pytest.mark.parametrize(("scheme", "credential"), [("x" * 100_000, b""), ("digest", b"a" * 100_000 + b":b")])
def test_overlong_input_is_rejected_and_not_logged(scheme: str, credential: bytes) -> None:
    verdict = connection().auth(scheme, credential)
    assert (verdict.code, verdict.close) == (AUTH_FAILED, True)
    assert len(verdict.why) < 200


def test_a_password_may_be_long() -> None:
    auth = connection()
    assert auth.auth("digest", b"a:" + b"b" * 100_000).code == 0
    assert auth.identities[1].id.startswith("a:")


def test_a_sasl_super_user() -> None:
    auth = connection({**SASL, "zookeeper.superUser.1": "root"}, JAAS)
    exchange(auth, "root", b"r")
    assert auth.identities[1:] == (Identity("sasl", "root"), Identity("super", ""))
    assert auth.sasl(b"").code == AUTH_FAILED  # one exchange per connection


@pytest.mark.parametrize(
    ("properties", "code", "closes"),
    [
        ({}, AUTH_FAILED, True),
        ({"zookeeper.allowSaslFailedClients": "true"}, 0, False),
        ({"zookeeper.sessionRequireClientSASLAuth": "true"}, REQUIRE_SASL, True),
        (
            {"zookeeper.sessionRequireClientSASLAuth": "true", "zookeeper.allowSaslFailedClients": "true"},
            REQUIRE_SASL,
            True,
        ),
    ],
)
def test_failed_sasl(properties: dict[str, str], code: int, closes: bool) -> None:
    auth = connection({**SASL, **properties}, JAAS)
    verdict = exchange(auth, "bob", b"guessed")
    assert (verdict.code, verdict.close, verdict.token) == (code, closes, None)
    assert len(auth.identities) == 1
    assert "guessed" not in verdict.why


def test_a_certificate_whose_subject_cannot_be_read_ends_the_connection() -> None:
    auth = connection()
    assert auth.certified(b"no DER").close
    assert len(auth.identities) == 1
