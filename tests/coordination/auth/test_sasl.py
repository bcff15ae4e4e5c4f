"""Tests for DIGEST-MD5 (the RFC 2831 examples, rejections and malformed tokens) and for JAAS files."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coordination.auth.sasl import (
    CHALLENGED,
    DONE,
    FAILED,
    REALM,
    START,
    TOKEN_BYTES_MAX,
    URI,
    DigestMd5Server,
    JaasError,
    SaslError,
    client_response,
    digest_users,
    parse_directives,
    parse_jaas,
    proofs,
)
from coordination.secret import Secret

USERS = {"jaasuser": Secret(b"jaas_password"), "müller": Secret("grüße".encode()), "wide": Secret("пароль".encode())}
NONCE = "0123456789abcdefghijklmn"


@pytest.mark.parametrize(
    ("nonce", "cnonce", "uri", "response", "rspauth"),
    [
        (
            b"OA6MG9tEQGm2hh",
            b"OA6MHXh6VqTrRk",
            b"imap/elwood.innosoft.com",
            b"d388dad90d4bbd760a152321f2143af7",
            b"ea40f60335c427b5527b84dbabcdfffd",
        ),
        (
            b"OA9BSXrbuRhWay",
            b"OA9BSuZWMSpW8m",
            b"acap/elwood.innosoft.com",
            b"6084c6db3fede7352c551284490fd0fc",
            b"2f0b3d7c3c2e486600ef710726aa2eae",
        ),
    ],
)
def test_the_examples_of_rfc_2831(nonce: bytes, cnonce: bytes, uri: bytes, response: bytes, rspauth: bytes) -> None:
    """RFC 2831 section 4: user chris, realm elwood.innosoft.com, password secret."""
    found = proofs(user="chris", realm=b"elwood.innosoft.com", password=b"secret", nonce=nonce, cnonce=cnonce, uri=uri)
    assert found == (response, rspauth)


@pytest.mark.parametrize("user", USERS)
def test_an_exchange(user: str) -> None:
    server = DigestMd5Server(USERS, NONCE)
    assert server.state is START
    challenge = server.step(b"")
    assert challenge == b'realm="zk-sasl-md5",nonce="%s",charset=utf-8,algorithm=md5-sess' % NONCE.encode()
    assert server.state is CHALLENGED
    assert not server.user
    response, proof = client_response(challenge, user=user, password=USERS[user], cnonce="c" * 16)
    assert server.step(response) == proof
    assert server.state is DONE
    assert server.user == user
    with pytest.raises(SaslError):
        server.step(b"")
    assert server.state is FAILED


def answer_to(challenge: bytes, user: str = "jaasuser", password: bytes = b"jaas_password") -> bytes:
    return client_response(challenge, user=user, password=Secret(password), cnonce="c" * 16)[0]


def test_an_authorization_id_does_not_change_the_identity() -> None:
    server = DigestMd5Server(USERS, NONCE)
    fields = {"user": "jaasuser", "realm": REALM, "password": b"jaas_password", "nonce": NONCE.encode(), "uri": URI}
    (plain, _), (hashed, proof) = (proofs(**fields, cnonce=b"c" * 16, authzid=each) for each in (None, b"super"))
    token = answer_to(server.step(b"")).replace(plain, hashed) + b",authzid=super"
    assert server.step(token) == b"rspauth=" + proof
    assert server.user == "jaasuser"


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (b"nc=00000001", b"nc=00000002"),
        (NONCE.encode(), b"x" * len(NONCE)),
        (b'realm="zk-sasl-md5"', b'realm="elsewhere"'),
        (b"zookeeper/zk-sasl-md5", b"kafka/zk-sasl-md5"),
        (b"qop=auth", b"qop=auth-conf"),
        (b"charset=utf-8", b"charset=koi8-r"),
        (b'username="jaasuser"', b'username="\xff\xfe"'),
        (b'username="jaasuser"', b'username=""'),
        (b'username="jaasuser",', b""),
        (b"nc=00000001,", b""),
        (b"qop=auth", b"qop=auth,qop=auth"),
        (b"qop=auth", b'qop=auth,username="super"'),
        (b"qop=auth", b"qop=auth,authzid=super"),
        (b"qop=auth", b"qop=auth,="),
        (b"response=", b"response=0"),
    ],
)
def test_any_wrong_directive_fails_the_exchange(old: bytes, new: bytes) -> None:
    server = DigestMd5Server(USERS, NONCE)
    token = answer_to(server.step(b""))
    assert old in token
    with pytest.raises(SaslError) as refused:
        server.step(token.replace(old, new))
    assert server.state is FAILED
    assert server.user is None
    assert NONCE not in str(refused.value)
    with pytest.raises(SaslError):
        server.step(token)  # even a correct response is now rejected


def test_unknown_users_and_wrong_passwords_look_alike() -> None:
    errors = []
    for user, password in (("nobody", b"x"), ("jaasuser", b"x"), ("nobody", b"")):
        server = DigestMd5Server(USERS, NONCE)
        with pytest.raises(SaslError) as refused:
            server.step(answer_to(server.step(b""), user, password))
        errors.append(str(refused.value))
    assert len(set(errors)) == 1


def test_a_replayed_exchange_is_rejected() -> None:
    first, second = DigestMd5Server(USERS, NONCE), DigestMd5Server(USERS, NONCE[::-1])
    recorded = answer_to(first.step(b""))
    first.step(recorded)
    second.step(b"")
    with pytest.raises(SaslError, match="replay"):
        second.step(recorded)


def test_the_client_may_not_begin_with_a_response() -> None:
    with pytest.raises(SaslError):
        DigestMd5Server(USERS, NONCE).step(b"x=y")


def test_repr_hides_secrets() -> None:
    assert repr(DigestMd5Server(USERS, NONCE)) == "DigestMd5Server(start)"
    assert "jaas_password" not in repr(USERS)


@pytest.mark.parametrize(
    ("token", "found"),
    [
        (b"", {}),
        (b" , ,", {}),
        (b"a=b", {b"a": [b"b"]}),
        (b'A="b c"', {b"a": [b"b c"]}),
        (b'a = "x\\"y\\\\" , b=1', {b"a": [b'x"y\\'], b"b": [b"1"]}),
        (b'realm="one",realm="two"', {b"realm": [b"one", b"two"]}),
        (b'a=""', {b"a": [b""]}),
    ],
)
def test_directives(token: bytes, found: dict[bytes, list[bytes]]) -> None:
    assert parse_directives(token) == found


@pytest.mark.parametrize("token", [b"a", b"=b", b"a=", b'a="b', b'a="b"c', b"a=b c", b"nc=1,nc=1", b'a="\\', b"\x00=1"])
def test_malformed_directives(token: bytes) -> None:
    with pytest.raises(SaslError):
        parse_directives(token)


def test_token_size_is_limited() -> None:
    with pytest.raises(SaslError):
        parse_directives(b"a" * (TOKEN_BYTES_MAX + 1))


@given(st.binary(max_size=300) | st.text(alphabet='a=",\\ \t', max_size=40).map(str.encode))
def test_arbitrary_tokens_raise_only_sasl_error(token: bytes) -> None:
    server = DigestMd5Server(USERS, NONCE)
    server.step(b"")
    with pytest.raises(SaslError):
        server.step(token)


@given(st.dictionaries(st.sampled_from([b"realm", b"x", b"y"]), st.binary(max_size=20), min_size=1))
def test_quoted_values_round_trip(values: dict[bytes, bytes]) -> None:
    token = b",".join(
        name + b'="' + value.replace(b"\\", b"\\\\").replace(b'"', b'\\"') + b'"' for name, value in values.items()
    )
    assert parse_directives(token) == {name: [value] for name, value in values.items()}


# --- JAAS files

# The file that kazoo's own test suite writes.
KAZOO = """
Server {
    org.apache.zookeeper.server.auth.DigestLoginModule required
    user_super="super_secret"
    user_jaasuser="jaas_password";
};"""

MODULE = "org.apache.zookeeper.server.auth.DigestLoginModule required"


def revealed(text: str, section: str = "Server") -> dict[str, bytes]:
    return {user: password.reveal() for user, password in digest_users(text, section).items()}


def test_kazoos_file() -> None:
    assert revealed(KAZOO) == {"super": b"super_secret", "jaasuser": b"jaas_password"}


def test_comments_escapes_words_and_other_options() -> None:
    text = f"""
    // line  # more
    /* block {{ }} */
    Other {{ com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true; }};
    Server {{ {MODULE}
        debug=true  # not a user
        user_a=plain user_b = "x \\"y\\" \\\\ ; }}" username="u";
    }};
    """
    assert revealed(text) == {"a": b"plain", "b": b'x "y" \\ ; }'}
    assert sorted(parse_jaas(text)) == ["Other", "Server"]


def test_another_section() -> None:
    assert revealed(KAZOO.replace("Server", "Mine"), "Mine")["super"] == b"super_secret"


def test_no_password_is_shown() -> None:
    assert "secret" not in repr(digest_users(KAZOO))
    assert "secret" not in repr(parse_jaas(KAZOO))


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("", "no section 'Server'; sections there: none"),
        ("Client { };", "sections there: Client"),
        ("Server { a.KerberosModule required; };", "DIGEST-MD5 only"),
        ("Server {", "line 1: the file ends where } is expected"),
        ("Server {\n a.B\n maybe; };", "line 3: required or"),
        (f"Server {{\n{MODULE}\nuser_a=;\n}};", "line 3: a value for user_a"),
        (f'Server {{\n{MODULE}\nuser_a "x";\n}};', "line 3: = is expected"),
        (f'Server {{\n{MODULE}\nuser_a="x\n;\n}};', "line 3: unterminated string"),
        (f"Server {{ {MODULE}; }}", "line 1: the file ends where ; is expected"),
        ("Server { }; Server { };", "defined twice"),
        ("/* open", "unterminated comment"),
    ],
)
def test_errors_name_the_line(text: str, said: str) -> None:
    with pytest.raises(JaasError) as error:
        digest_users(text)
    assert said in str(error.value)


def test_errors_contain_no_password() -> None:
    with pytest.raises(JaasError) as error:
        digest_users(KAZOO.replace("};", ""))
    assert "secret" not in str(error.value)


@given(st.text(alphabet='Server{};="\\ab\n/*#', max_size=60))
def test_arbitrary_text_raises_only_jaas_error(text: str) -> None:
    try:
        parse_jaas(text)
    except JaasError:
        pass


@given(st.dictionaries(st.text("abz09.@-", min_size=1, max_size=8), st.text(max_size=12), max_size=4))
def test_any_password_round_trips(users: dict[str, str]) -> None:
    def quoted(password: str) -> str:
        return '"' + password.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n") + '"'

    options = " ".join(f"user_{user}={quoted(password)}" for user, password in users.items())
    found = digest_users(f"Server {{ {MODULE} {options}; }};")
    assert {user: secret.reveal().decode() for user, secret in found.items()} == users
