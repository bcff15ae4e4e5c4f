"""Connections on the secure port, which adds TLS, SASL or both to the Kafka protocol.

Responses on this port advertise the secure ports of all brokers. Inter-broker traffic uses the plaintext port.

Kafka counterpart: SslTransportLayer, SaslServerAuthenticator.
"""

import os
import secrets
import ssl
from functools import partial
from math import inf
from pathlib import Path
from time import time
from typing import Any

import trio

from brokerdemo.broker.security import overlay
from brokerdemo.broker.serving.connection import HANDLERS, Connection, PendingResponse
from brokerdemo.broker.serving.kafka_apis import KafkaApis
from brokerdemo.broker.settings.definitions import CLIENT_AUTH, CONNECTIONS_MAX_REAUTH_MS, ENABLED_MECHANISMS
from brokerdemo.broker.settings.startup import CA, CERTIFICATE, TOKEN_KEY, USERS
from brokerdemo.common.samples import Credential, CredentialKind, OpenLogin
from brokerdemo.kafka import bearer_tokens
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.frames import FRAME_BYTES_MAX
from brokerdemo.kafka.sasl import (
    OAUTHBEARER,
    SASL_AUTHENTICATE,
    SASL_HANDSHAKE,
    AuthenticationError,
    Authenticator,
    Identity,
    Realm,
    SaslAuthenticateRequest,
    SaslHandshakeRequest,
    fingerprint,
)
from brokerdemo.kafka.server_connection import Event, Request, ServedApis, ServerConnection
from coordination.auth import distinguished_name
from coordination.faults.sockets import RECEIVE_BYTES, TcpSocket, network
from coordination.tls_connection import TlsConnection
lazy from brokerdemo.common.event_types import CloseCause

# The most data that is encrypted ahead of what the socket has accepted.
SEND_BYTES = 64 * 1024
HANDSHAKE_S = 10.0
# Kafka's request size limit for unauthenticated clients.
UNKNOWN_CLIENT_FRAME_BYTES_MAX = 512 * 1024
X509_CERT_HAS_EXPIRED = 10  # OpenSSL's code
_VERIFY_MODES = {"none": ssl.CERT_NONE, "requested": ssl.CERT_OPTIONAL, "required": ssl.CERT_REQUIRED}


class SecureSocket(TcpSocket):
    """An accepted socket that encrypts what is sent and decrypts what is received. Call `shake_hands` first."""

    def __init__(self, fd: int, context: ssl.SSLContext) -> None:
        super().__init__(fileno=fd)
        self._tls = TlsConnection(context)
        self._taken = 0  # the number of plaintext bytes that are encrypted, but not yet reported as sent
        self.may_have_more = True
        """True if input may be buffered inside the TLS layer, where polling the socket would not reveal it."""

    def shake_hands(self) -> bool:
        """Continue the handshake. Return True when it is done, or False if it needs input. Raise OSError on failure."""
        try:
            return self._tls.shake_hands()
        finally:
            self._tls.flush(super().send)  # a few kilobytes, which fit a new connection's send buffer

    def certificate(self) -> Identity | None:
        """Return the identity that the client's certificate has proved, or None if it has sent none."""
        der, fields = self._tls.ssl_object.getpeercert(binary_form=True), self._tls.ssl_object.getpeercert()
        if not (der and fields):
            return None
        expires_s = ssl.cert_time_to_seconds(str(fields["notAfter"]))
        return Identity(f"User:{distinguished_name.subject(der)}", fingerprint(der), expires_s)

    def receive(self) -> None:
        """Pass the available input to the TLS layer. Raise BlockingIOError if there is none."""
        self._tls.receive_data(self.recv(RECEIVE_BYTES))

    def recv_into(self, buffer: Any, nbytes: int = 0, flags: int = 0) -> int:
        while True:
            try:
                count: int = self._tls.ssl_object.read(nbytes or len(buffer), buffer)  # type: ignore[assignment]
                self.may_have_more = count > 0
                return count
            except ssl.SSLWantReadError:
                self.may_have_more = False
                self.receive()
            except ssl.SSLEOFError, ssl.SSLZeroReturnError:
                return 0

    def send(self, data: Any, flags: int = 0) -> int:
        """Encrypt and send data, and return the bytes consumed. After BlockingIOError, retry with the same data."""
        if not self._taken:
            self._taken = self._tls.encrypt(memoryview(data)[:SEND_BYTES])
        self._tls.flush(super().send)
        taken, self._taken = self._taken, 0
        return taken

    def send_file(self, fd: int, position: int, length: int) -> int:
        data = os.pread(fd, min(length, SEND_BYTES), position)
        return self.send(data) if data else 0


class Security:
    """The secure port's TLS and SASL configuration, from the files in `directory` and the present settings.

    `settings/startup.py` describes the files. Raises `OSError` if one is unusable.
    """

    def __init__(self, apis: KafkaApis, directory: str) -> None:
        self.apis = apis
        self.served = ServedApis(HANDLERS)
        files = Path(directory)
        self.requires_sasl = (files / USERS).exists()
        key = apis.metadata.key
        self._salt_key = key.secret("salt") if key else secrets.token_bytes()
        self._verify_token = None
        if (files / TOKEN_KEY).exists():
            self._verify_token = partial(bearer_tokens.verify, (files / TOKEN_KEY).read_bytes() or None)
        self._files, self._client_cas = files, ""
        has_tls = (files / CERTIFICATE).exists()
        self._contexts = {name: _context(files, mode) for name, mode in _VERIFY_MODES.items() if has_tls}

    def context(self) -> ssl.SSLContext | None:
        """Return the TLS context for a new connection, or None if the port has no TLS."""
        if (client_cas := overlay.present.client_cas) != self._client_cas:
            self._contexts = {name: _context(self._files, _VERIFY_MODES[name], client_cas) for name in self._contexts}
            self._client_cas = client_cas
        return self._contexts.get(self.apis.live.present.get(CLIENT_AUTH))

    def realm(self) -> Realm:
        settings = self.apis.live.present
        mechanisms = str(settings.get(ENABLED_MECHANISMS) or settings.start[ENABLED_MECHANISMS.name]).split(",")
        users = overlay.present.users(self.apis.access.present.users)
        session_max_ms = settings.get(CONNECTIONS_MAX_REAUTH_MS)
        return Realm(mechanisms, users, self._salt_key, session_max_ms=session_max_ms, verify_token=self._verify_token)


def _context(files: Path, verify_mode: ssl.VerifyMode, client_cas: str = "") -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files / CERTIFICATE)
    if verify_mode != ssl.CERT_NONE:
        context.verify_mode = verify_mode
        context.load_verify_locations(cadata=client_cas or (files / CA).read_text())
        # A resumed TLS session would skip the verification of the client's certificate.
        context.options |= ssl.OP_NO_TICKET
        context.num_tickets = 0
    return context


class SecureConnection(Connection):
    """A client connection that requires a TLS handshake, SASL authentication or both before serving requests.

    As in Kafka, a certificate is checked only in the handshake, so a connection outlives it.
    """

    def __init__(
        self, client: TcpSocket, address: str, security: Security, nursery: trio.Nursery, listener: str
    ) -> None:
        frame_bytes_max = UNKNOWN_CLIENT_FRAME_BYTES_MAX if security.requires_sasl else FRAME_BYTES_MAX
        protocol = ServerConnection(security.served, frame_bytes_max, security.apis.features)
        super().__init__(client, address, security.apis, protocol, nursery, listener)
        self._security = security
        self._notices = security.apis.client_notices
        self._sasl = Authenticator()
        self._certificate: Identity | None = None
        self._sasl_logins = 0
        self._ends_when_idle = False

    def logins(self) -> list[OpenLogin]:
        """Describe the certificate and the SASL login with which this connection was opened or last renewed."""
        broker, session_end_s = self._apis.channel.broker_id, self._sasl.session_end_s
        credentials = [(self._certificate, "certificate"), (self._sasl.identity, self._sasl_kind)]
        return [
            OpenLogin(
                **_described(identity, kind),
                broker=broker,
                client_id=self._client_id or "",
                address=self.address,
                session_ends_s=None if kind == "certificate" or session_end_s == inf else session_end_s,
                renewals=0 if kind == "certificate" else self._sasl_logins - 1,
            )
            for identity, kind in credentials
            if identity is not None
        ]

    # --- TLS

    async def _read(self) -> None:
        try:
            with trio.fail_after(HANDSHAKE_S):
                await self._shake_hands()
        except (OSError, trio.TooSlowError) as error:
            self._refuse(f"no TLS handshake: {str(error) or 'the client is silent'}", _cause_of(error))
        else:
            await super()._read()

    async def _shake_hands(self) -> None:
        context, peer = self._security.context(), self._socket.peer
        if context is None:
            return
        self._socket = secured = SecureSocket(self._socket.detach(), context)
        network.add(secured, peer)
        while not secured.shake_hands():
            await network.wait_readable(secured)
            secured.receive()
        if certificate := secured.certificate():
            if certificate.expires_s and certificate.expires_s < time():  # TLS 1.2 can resume without a ticket
                self._refuse("the client's certificate has expired", "expired_certificate", certificate)
            self._certificate = certificate
            if not self._security.requires_sasl:
                self.principal = certificate.principal

    async def _identify(self, client_id: str | None) -> None:
        if self._certificate is not None:
            self._notices.logged_in(client_id or "", _described(self._certificate, "certificate"), is_renewal=False)
        await super()._identify(client_id)

    async def _wait_readable(self) -> None:
        if isinstance(self._socket, SecureSocket) and self._socket.may_have_more:
            await trio.lowlevel.checkpoint()
        else:
            await super()._wait_readable()

    def mark_as_broker(self) -> None:
        self.end("brokers do not use the secure port")

    # --- closing

    def _refuse(self, reason: str, cause: CloseCause | None = None, identity: Identity | None = None) -> None:
        """Report why the client is refused, and close its connection."""
        self._apis.channel.log("info", "connection_ended", client=self.address, reason=reason)
        self._notices.connection_closed(self._client_id or "", reason, cause, identity.principal if identity else "")
        self._end_when_idle()

    def _end_when_idle(self) -> None:
        """Serve no more requests, but send the responses to the earlier ones, which Kafka has sent by now."""
        self.discard_requests()
        self._ends_when_idle = True
        if self.is_idle:
            self.end()

    def _send(self) -> None:
        super()._send()
        if self._ends_when_idle and self.is_idle:
            self.end()

    # --- SASL

    @property
    def _sasl_kind(self) -> CredentialKind:
        return "token" if self._sasl.mechanism == OAUTHBEARER else "password"

    def _serve(self, events: list[Event]) -> None:
        for event in events:
            is_login = isinstance(event, Request) and event.api in (SASL_HANDSHAKE, SASL_AUTHENTICATE)
            if not is_login and time() > self._sasl.session_end_s and not self._discards_requests:
                reason = "its session has expired, and it has not authenticated again"
                self._refuse(reason, "expired_session", self._sasl.identity)
            super()._serve([event])

    def _handle(self, request: Request) -> None:
        sasl = self._sasl
        if not self._security.requires_sasl:
            super()._handle(request)
        elif request.api is SASL_HANDSHAKE:
            self._begin_exchange(request)
        elif request.api is SASL_AUTHENTICATE:
            try:
                self._dispatch(request, self._authenticate)
            except Exception as error:
                self._failed(request, error)
        elif sasl.identity is None or sasl.exchange is not None:
            self._refuse(f"the client asks for {request.api.name} before it has authenticated")
        else:
            super()._handle(request)

    def _begin_exchange(self, request: Request[SaslHandshakeRequest]) -> None:
        mechanism = request.body.mechanism
        response = self._sasl.handshake(mechanism, self._security.realm(), secrets.token_urlsafe(24), time())
        if response.error_code == (error := ErrorCode.UNSUPPORTED_SASL_MECHANISM):
            reason = f"{mechanism[:40]}: {error.message}"
            self._notices.login_rejected(request.client_id or "", reason, "unsupported_mechanism")
        self._begin_response(request).answer(response)

    def _authenticate(self, request: Request[SaslAuthenticateRequest], pending: PendingResponse) -> None:
        client_id, exchange = request.client_id or "", self._sasl.exchange
        try:
            answer = self._sasl.authenticate(request.body.auth_bytes, self._security.realm(), time())
        except AuthenticationError as failure:
            assert exchange is not None
            message = f"{exchange.mechanism}: {failure}"
            self._apis.channel.log("info", "connection_ended", client=self.address, reason=message)
            self._notices.login_rejected(client_id, message, failure.cause, failure.principal)
            if failure.cause == "changed_mechanism":
                pending.complete([])  # Kafka sends no response
            else:
                pending.answer(request.rejected(ErrorCode.SASL_AUTHENTICATION_FAILED, message))
            self._end_when_idle()
            return
        if exchange and (rejected := exchange.failure):  # reported at once, because aiokafka takes no further step
            self._notices.login_rejected(client_id, f"{OAUTHBEARER}: {rejected}", rejected.cause, rejected.principal)
        elif exchange and exchange.identity:
            self.principal = exchange.identity.principal
            self._sasl_logins += 1
            self._notices.logged_in(client_id, _described(exchange.identity, self._sasl_kind), self._sasl_logins > 1)
            self._protocol.frames.frame_bytes_max = FRAME_BYTES_MAX
            if exchange.has_repeated_nonce and self._apis.request_log is not None:
                self._apis.request_log.repeated_nonce(request, self.address, self.client_software)
        pending.answer(answer)


def _described(identity: Identity, kind: CredentialKind) -> Credential:
    return Credential(
        principal=identity.principal, credential=kind, fingerprint=identity.fingerprint, expires_s=identity.expires_s
    )


def _cause_of(error: Exception) -> CloseCause | None:
    """Return how the client's certificate has made a handshake fail, if it has."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return "expired_certificate" if error.verify_code == X509_CERT_HAS_EXPIRED else "untrusted_certificate"
    return "missing_certificate" if getattr(error, "reason", "") == "PEER_DID_NOT_RETURN_A_CERTIFICATE" else None
