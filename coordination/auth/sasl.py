"""The server and client sides of SASL DIGEST-MD5 (RFC 2831), and a parser for the JAAS file that lists the users.

Java counterpart: DigestMD5Server as ZooKeeper configures it, with service `zookeeper`, server and realm `zk-sasl-md5`,
and quality of protection `auth`.

    START --empty token--> challenge --> CHALLENGED --valid response--> rspauth --> DONE
                                          any other token --> `SaslError`, and permanently FAILED

* A response must repeat the server's nonce with count 1, so a recorded exchange cannot be replayed.
* An unknown user takes the same work and gives the same error as a wrong password.
* The identity is the authentication id. As in ZooKeeper, an authorization id only affects the hash.
* No `SaslError` or repr contains a password, a response or a nonce.
"""

import hashlib
import hmac
import re
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from coordination.secret import Secret

REALM = b"zk-sasl-md5"  # the same for every server (source: SecurityUtils.createSaslServer)
URI = b"zookeeper/zk-sasl-md5"
TOKEN_BYTES_MAX = 4096  # source: RFC 2831 2.1.2
NONCE_BYTES_MIN = 16

START, CHALLENGED, DONE, FAILED = "start", "challenged", "done", "failed"

_DIRECTIVE = re.compile(
    rb"""[ \t\r\n,]*(?P<name>[!#$%&'*+\-.0-9A-Z^_`a-z|~]+)[ \t\r\n]*=[ \t\r\n]*
    (?:"(?P<quoted>(?:[^"\\]|\\.)*)"|(?P<plain>[^\x00-\x20"(),/:;<=>?@\[\\\]{}\x7f]+))[ \t\r\n]*(?=,|\Z)""",
    re.VERBOSE | re.DOTALL,
)
_BLANK = re.compile(rb"[ \t\r\n,]*")
_ESCAPE = re.compile(rb"\\(.)", re.DOTALL)
_ONLY_ONCE = frozenset(
    b"username nonce cnonce nc qop digest-uri response maxbuf charset cipher authzid algorithm rspauth stale".split()
)


class SaslError(ValueError):
    """The SASL exchange failed. The message is meant for the server's log, not for the client."""


def parse_directives(token: bytes) -> dict[bytes, list[bytes]]:
    """Parse `name=value, name="value"` directives (RFC 2831, section 7.1) into a list of values per name.

    Raises `SaslError` if the token is malformed or too long.
    """
    if len(token) > TOKEN_BYTES_MAX:
        raise SaslError(f"the token has {len(token)} bytes; at most {TOKEN_BYTES_MAX} are allowed")
    directives: dict[bytes, list[bytes]] = {}
    pos = 0
    while True:
        blank = _BLANK.match(token, pos)
        assert blank is not None
        pos = blank.end()
        if pos == len(token):
            return directives
        match = _DIRECTIVE.match(token, pos)
        if match is None:
            raise SaslError(f"the token is not a list of name=value at byte {pos}")
        name, quoted = match["name"].lower(), match["quoted"]
        value = match["plain"] if quoted is None else _ESCAPE.sub(rb"\1", quoted)
        if name in directives and name in _ONLY_ONCE:
            raise SaslError(f"the token says {name.decode()} twice")
        directives.setdefault(name, []).append(value)
        pos = match.end()


def _md5(data: bytes) -> bytes:
    return hashlib.md5(data, usedforsecurity=False).digest()


def _hex_md5(data: bytes) -> bytes:
    return _md5(data).hex().encode()


def _hash_bytes(text: str) -> bytes:
    """Encode text for hashing: as ISO 8859-1 if possible, even if UTF-8 was negotiated (RFC 2831, section 2.1.2.1)."""
    try:
        return text.encode("latin-1")
    except UnicodeEncodeError:
        return text.encode("utf-8")


def proofs(
    *, user: str, realm: bytes, password: bytes, nonce: bytes, cnonce: bytes, uri: bytes, authzid: bytes | None = None
) -> tuple[bytes, bytes]:
    """Compute the `response` and `rspauth` hashes for nonce count 1 and qop `auth` (RFC 2831, section 2.1.2.1)."""
    secret = _md5(b":".join((_hash_bytes(user), realm, password)))
    a1 = _hex_md5(b":".join((secret, nonce, cnonce, *(() if authzid is None else (authzid,)))))

    def proof(prefix: bytes) -> bytes:
        return _hex_md5(b":".join((a1, nonce, b"00000001", cnonce, b"auth", _hex_md5(prefix + b":" + uri))))

    return proof(b"AUTHENTICATE"), proof(b"")


class DigestMd5Server:
    """The server side of one DIGEST-MD5 exchange. `nonce` must be random text of at least 16 characters."""

    __slots__ = ("_nonce", "_users", "state", "user")

    def __init__(self, users: Mapping[str, Secret], nonce: str) -> None:
        assert len(nonce) >= NONCE_BYTES_MIN, "a nonce must not be guessable"
        self._users = users
        self._nonce = nonce.encode()
        self.state = START
        self.user: str | None = None

    def __repr__(self) -> str:
        return f"DigestMd5Server({self.state})"

    def step(self, token: bytes) -> bytes:
        """Process the client's next token and return the reply. A `SaslError` fails the exchange permanently."""
        state, self.state = self.state, FAILED
        if state is START:
            if token:
                raise SaslError("DIGEST-MD5 begins with the server's challenge, the client sent something first")
            self.state = CHALLENGED
            return b'realm="%s",nonce="%s",charset=utf-8,algorithm=md5-sess' % (REALM, self._nonce)
        if state is CHALLENGED:
            answer = self._verify_response(parse_directives(token))
            self.state = DONE
            return answer
        raise SaslError(f"a token after the exchange was {state}")

    def _verify_response(self, fields: Mapping[bytes, list[bytes]]) -> bytes:
        utf8 = fields.get(b"charset", [b""])[0].lower() == b"utf-8"
        if b"charset" in fields and not utf8:
            raise SaslError("charset may only be utf-8")
        try:
            user = _required(fields, b"username").decode("utf-8" if utf8 else "latin-1")
        except UnicodeDecodeError:
            raise SaslError("username is not in the charset agreed on") from None
        cnonce = _required(fields, b"cnonce")
        uri = _required(fields, b"digest-uri")
        response = _required(fields, b"response")
        if fields.get(b"realm", [b""])[0] != REALM:
            raise SaslError("the realm is not the one offered")
        if not hmac.compare_digest(_required(fields, b"nonce"), self._nonce):
            raise SaslError("the nonce is not ours: a replay, or an answer to another challenge")
        if _required(fields, b"nc") != b"00000001":
            raise SaslError("the nonce count is not 1")
        if fields.get(b"qop", [b"auth"])[0].lower() != b"auth":
            raise SaslError("the client asks for a protection (qop) that was not offered")
        if uri.lower() != URI:
            raise SaslError("digest-uri names another service")
        authzid = fields[b"authzid"][0] if b"authzid" in fields else None
        known = self._users.get(user)
        password = b"" if known is None else _hash_bytes(known.reveal().decode("utf-8", "surrogateescape"))
        expected, proof = proofs(
            user=user, realm=REALM, password=password, nonce=self._nonce, cnonce=cnonce, uri=uri, authzid=authzid
        )
        if not hmac.compare_digest(expected, response) or known is None or not user:
            raise SaslError("unknown user or wrong password")
        self.user = user
        return b"rspauth=" + proof


def _required(fields: Mapping[bytes, list[bytes]], name: bytes) -> bytes:
    if name not in fields:
        raise SaslError(f"the response has no {name.decode()}")
    return fields[name][0]


def client_response(challenge: bytes, *, user: str, password: Secret, cnonce: str) -> tuple[bytes, bytes]:
    """Compute a client's response to `challenge`. Return it with the `rspauth` token to expect from the server."""
    fields = parse_directives(challenge)
    realm, nonce = fields.get(b"realm", [b""])[0], _required(fields, b"nonce")
    response, proof = proofs(
        user=user,
        realm=realm,
        password=_hash_bytes(password.reveal().decode()),
        nonce=nonce,
        cnonce=cnonce.encode(),
        uri=URI,
    )
    quoted = {b"username": user.encode(), b"realm": realm, b"nonce": nonce, b"cnonce": cnonce.encode()}
    texts = [
        name + b'="' + value.replace(b"\\", b"\\\\").replace(b'"', b'\\"') + b'"'
        for name, value in {**quoted, b"digest-uri": URI}.items()
    ]
    return b",".join([b"charset=utf-8", *texts, b"nc=00000001,qop=auth,response=" + response]), b"rspauth=" + proof


# --- JAAS files
#
# Java counterparts: javax.security.auth.login's ConfigFile, and ZooKeeper's DigestLoginModule.
#
#     file    := section*            section := NAME "{" module* "}" ";"
#     module  := CLASS FLAG option* ";"        option := NAME "=" (WORD | "quoted")
#     comments: // ...   # ...   /* ... */
#
# Text that does not match this grammar is reported with its line number and never skipped, so that a typo cannot
# silently lock users out or let them in. Values are wrapped in `Secret` as soon as they are read, and errors never
# quote them.

FLAGS = ("required", "requisite", "sufficient", "optional")
DIGEST_MODULES = ("org.apache.zookeeper.server.auth.DigestLoginModule",)
USER_PREFIX = "user_"

_TOKEN = re.compile(
    r"""(?P<skip>\s+|//[^\n]*|\#[^\n]*|/\*.*?\*/)
    |(?P<quoted>"(?:[^"\\\n]|\\.)*"|'(?:[^'\\\n]|\\.)*')
    |(?P<mark>[{};=])
    |(?P<word>(?!/\*)[^\s{};="'\#][^\s{};="\#]*)""",
    re.VERBOSE | re.DOTALL,
)
_ESCAPED = re.compile(r"\\(.)", re.DOTALL)
_ESCAPES = {"n": "\n", "t": "\t", "r": "\r", "f": "\f", "b": "\b", "a": "\a", "v": "\v"}


class JaasError(ValueError):
    """The JAAS file is invalid. The message gives the reason and the line or section."""


class LoginModule(NamedTuple):
    class_name: str
    flag: str
    options: dict[str, Secret]


class _Token(NamedTuple):
    kind: str
    text: str
    line: int


def parse_jaas(text: str) -> dict[str, list[LoginModule]]:
    """Parse a JAAS file into the login modules of each section. Raise `JaasError` on a syntax error."""
    tokens = _Tokens(text)
    sections: dict[str, list[LoginModule]] = {}
    while not tokens.at_end():
        name = tokens.expect("word", "quoted", description="a section's name")
        if name.text in sections:
            raise JaasError(f"line {name.line}: section {name.text!r} is defined twice")
        tokens.mark("{")
        modules = []
        while not tokens.next_is("}"):
            modules.append(_module(tokens))
        tokens.mark("}")
        tokens.mark(";")
        sections[name.text] = modules
    return sections


def digest_users(text: str, section: str = "Server") -> dict[str, Secret]:
    """Return the passwords by user name, from the `user_NAME="password"` options of a JAAS section.

    Raises `JaasError` if the section is missing or uses a login module other than DigestLoginModule. Kerberos is not
    supported.
    """
    sections = parse_jaas(text)
    if section not in sections:
        have = ", ".join(sorted(sections)) or "none"
        raise JaasError(f"no section {section!r}; sections there: {have}")
    users: dict[str, Secret] = {}
    for module in sections[section]:
        if module.class_name not in DIGEST_MODULES:
            raise JaasError(
                f"section {section!r} asks for {module.class_name}; "
                f"this server does DIGEST-MD5 only: use {DIGEST_MODULES[0]}"
            )
        users.update(
            (option.removeprefix(USER_PREFIX), password)
            for option, password in module.options.items()
            if option.startswith(USER_PREFIX)
        )
    return users


def _module(tokens: _Tokens) -> LoginModule:
    class_name = tokens.expect("word", description="a login module's class")
    flag = tokens.expect("word", description=f"one of {', '.join(FLAGS)}")
    if flag.text.lower() not in FLAGS:
        raise JaasError(f"line {flag.line}: {' or '.join(FLAGS)} must follow the login module's class")
    options: dict[str, Secret] = {}
    while not tokens.next_is(";"):
        name = tokens.expect("word", description="an option's name, or ; at the end of the login module")
        tokens.mark("=")
        value = tokens.expect("word", "quoted", description=f"a value for {name.text}")
        options[name.text] = Secret(value.text.encode())
    tokens.mark(";")
    return LoginModule(class_name.text, flag.text.lower(), options)


class _Tokens:
    """The token stream of a JAAS file, with one token of lookahead."""

    def __init__(self, text: str) -> None:
        self._tokens = _scan(text)
        self._next = next(self._tokens)

    def at_end(self) -> bool:
        return self._next.kind == "end"

    def next_is(self, mark: str) -> bool:
        if self.at_end():
            raise JaasError(f"line {self._next.line}: the file ends where {mark} is expected")
        return self._next.kind == "mark" and self._next.text == mark

    def mark(self, mark: str) -> None:
        if not self.next_is(mark):
            raise JaasError(f"line {self._next.line}: {mark} is expected here")
        self._next = next(self._tokens)

    def expect(self, *kinds: str, description: str) -> _Token:
        token = self._next
        if token.kind not in kinds:
            raise JaasError(f"line {token.line}: {description} is expected here")
        self._next = next(self._tokens)
        return token


def _scan(text: str) -> Iterator[_Token]:
    pos, line = 0, 1
    while pos < len(text):
        match = _TOKEN.match(text, pos)
        if match is None:
            problem = "unterminated string" if text[pos] in "\"'" else "unterminated comment"
            raise JaasError(f"line {line}: {problem}")
        kind, piece = str(match.lastgroup), match.group()
        if kind == "quoted":
            yield _Token(kind, _ESCAPED.sub(lambda each: _ESCAPES.get(each[1], each[1]), piece[1:-1]), line)
        elif kind != "skip":
            yield _Token(kind, piece, line)
        line += piece.count("\n")
        pos = match.end()
    yield _Token("end", "", line)
