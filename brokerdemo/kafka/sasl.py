"""SASL authentication with PLAIN and SCRAM, for both the broker and the client.

PLAIN sends the password itself. With SCRAM (RFC 5802), both sides prove that they know it without sending it.

Kafka counterpart: PlainSaslServer, ScramSaslServer.
"""

import base64
import binascii
import hashlib
import hmac
import re
from collections.abc import Callable, Generator
from functools import lru_cache

from brokerdemo.kafka.api import Api
from brokerdemo.kafka.resources import RequestBody
from brokerdemo.kafka.schema import Int16, Int64, message, since

PLAIN = "PLAIN"
SCRAM = frozendict({"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"})
MECHANISMS = [PLAIN, *SCRAM]
ITERATIONS = 4096

_CLIENT_FIRST = re.compile(r"(n|y),(?:a=[^,]*)?,(n=([^,]*),r=([^,]+)(?:,.*)?)")
_SERVER_FIRST = re.compile(r"r=([^,]+),s=([^,]+),i=(\d+)(?:,.*)?")
_CLIENT_FINAL = re.compile(r"(c=([^,]+),r=([^,]+)(?:,.*)?),p=([^,]+)")

type Passwords = Callable[[str], bytes | None]
"""A callback that returns a user's password, or None for an unknown user."""


@message
class SaslHandshakeRequest(RequestBody):
    """SaslHandshake (key 17): choose a SASL mechanism.

    The tokens then travel in SaslAuthenticate requests. Apache Kafka also serves version 0, after which they travel in
    bare frames. That version is only listed here (`server_connection.LISTED_FROM_0`).
    """

    mechanism: str


@message
class SaslHandshakeResponse:
    error_code: Int16 = 0
    mechanisms: list[str]


SASL_HANDSHAKE = Api(17, SaslHandshakeRequest, SaslHandshakeResponse, versions=(1, 1))


@message
class SaslAuthenticateRequest(RequestBody):
    """SaslAuthenticate (key 36): one token of a SASL exchange."""

    auth_bytes: bytes


@message
class SaslAuthenticateResponse:
    error_code: Int16 = 0
    error_message: str | None = None
    auth_bytes: bytes
    session_lifetime_ms: Int64 = since(1, 0)


SASL_AUTHENTICATE = Api(36, SaslAuthenticateRequest, SaslAuthenticateResponse, versions=(0, 2), flexible_since=2)


class AuthenticationError(Exception):
    """Authentication failed. The message has no secrets, and is the same for a wrong user and a wrong password."""


class Exchange:
    """The broker's side of one SASL authentication. `user` is empty until it has succeeded.

    `nonce` must be fresh random text for each exchange. `salt_key` is a random secret that the server keeps.
    """

    def __init__(self, mechanism: str, passwords: Passwords, nonce: str, salt_key: bytes) -> None:
        self.mechanism = mechanism
        self.user = ""
        self.has_repeated_nonce = False
        """True if the client has sent its SCRAM nonce twice, which Apache Kafka 4 rejects."""
        self._passwords = passwords
        self._nonce = nonce
        self._salt_key = salt_key
        self._first = ""  # the first SCRAM messages of both sides
        self._claimed = self._client_nonce = ""
        self._binding = b""

    def step(self, token: bytes) -> bytes:
        """Process the client's next token and return the reply. Raise `AuthenticationError` on failure."""
        try:
            if self.mechanism == PLAIN:
                return self._plain(token)
            return (self._scram_final if self._first else self._scram_first)(token.decode()).encode()
        except UnicodeDecodeError, binascii.Error:
            raise AuthenticationError("malformed SASL token") from None

    def _plain(self, token: bytes) -> bytes:
        parts = token.split(b"\0")
        if len(parts) != 3:
            raise AuthenticationError("malformed PLAIN token")
        user = parts[1].decode()
        if not hmac.compare_digest(self._passwords(user) or b"", parts[2]) or not parts[2]:
            raise _wrong()
        self.user = user
        return b""

    def _scram_first(self, message: str) -> str:
        match = _CLIENT_FIRST.fullmatch(message)
        if match is None:
            raise AuthenticationError("malformed first SCRAM message, or channel binding was requested")
        self._claimed = match[3].replace("=2C", ",").replace("=3D", "=")
        self._binding = message[: match.start(2)].encode()
        self._client_nonce, self._nonce = match[4], match[4] + self._nonce
        answer = f"r={self._nonce},s={_text(self._salt)},i={ITERATIONS}"
        self._first = f"{match[2]},{answer}"
        return answer

    @property
    def _salt(self) -> bytes:
        """The salt for the claimed user. It is derived from the name, so unknown users look like known ones."""
        return hmac.digest(self._salt_key, self._claimed.encode(), "sha256")[:16]

    def _scram_final(self, message: str) -> str:
        match = _CLIENT_FINAL.fullmatch(message)
        # Compare the whole nonce, so that a captured proof cannot be replayed (CVE-2024-56128). librdkafka up to 2.6.0
        # puts its own part in front of it once more.
        nonces = (self._nonce, self._client_nonce + self._nonce)
        if match is None or _bytes(match[2]) != self._binding or match[3] not in nonces:
            raise AuthenticationError("the final SCRAM message does not belong to the first one")
        password = self._passwords(self._claimed)
        digest = SCRAM[self.mechanism]
        salted = _salted(digest, password or b"", self._salt, ITERATIONS)
        proof, signature = _scram(salted, f"{self._first},{match[1]}".encode(), digest)
        if not hmac.compare_digest(proof, _bytes(match[4])) or not password:
            raise _wrong()
        self.user, self.has_repeated_nonce = self._claimed, match[3] != self._nonce
        return f"v={_text(signature)}"


class ClientExchange:
    """The client's side of one SASL authentication. `nonce` must be fresh random text for each exchange."""

    def __init__(self, mechanism: str, user: str, password: str, nonce: str) -> None:
        self._mechanism = mechanism
        self._user = user
        self._password = password
        self._first = f"n={user.replace('=', '=3D').replace(',', '=2C')},r={nonce}"
        self._nonce = nonce

    def tokens(self) -> Generator[bytes, bytes]:
        """Yield the client's tokens, receiving each broker reply through `send`.

        Raise `AuthenticationError` if the broker cannot prove that it knows the password.
        """
        if self._mechanism == PLAIN:
            yield f"\0{self._user}\0{self._password}".encode()
            return
        first = (yield f"n,,{self._first}".encode()).decode()
        match = _SERVER_FIRST.fullmatch(first)
        if match is None or not match[1].startswith(self._nonce):
            raise AuthenticationError("the broker's first message does not belong to this exchange")
        digest = SCRAM[self._mechanism]
        salted = _salted(digest, self._password.encode(), _bytes(match[2]), int(match[3]))
        final = f"c=biws,r={match[1]}"
        proof, signature = _scram(salted, f"{self._first},{first},{final}".encode(), digest)
        if (yield f"{final},p={_text(proof)}".encode()) != f"v={_text(signature)}".encode():
            raise AuthenticationError("the broker does not know the password")


@lru_cache(maxsize=256)
def _salted(digest: str, password: bytes, salt: bytes, iterations: int) -> bytes:
    """Return SCRAM's salted password. It is cached, because PBKDF2 is slow and clients reconnect in bursts."""
    return hashlib.pbkdf2_hmac(digest, password, salt, iterations)


def _scram(salted: bytes, auth_message: bytes, digest: str) -> tuple[bytes, bytes]:
    """Return the client's proof and the broker's signature for the messages of a SCRAM exchange."""
    client_key = hmac.digest(salted, b"Client Key", digest)
    signature = hmac.digest(hashlib.new(digest, client_key).digest(), auth_message, digest)
    proof = bytes(a ^ b for a, b in zip(client_key, signature, strict=True))
    return proof, hmac.digest(hmac.digest(salted, b"Server Key", digest), auth_message, digest)


def _wrong() -> AuthenticationError:
    return AuthenticationError("wrong user or password")


def _text(content: bytes) -> str:
    return base64.b64encode(content).decode()


def _bytes(text: str) -> bytes:
    return base64.b64decode(text, validate=True)
