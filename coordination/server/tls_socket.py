"""A non-blocking TLS socket, for the server's side and for connections to other members.

ZooKeeper counterpart: ZKTrustManager and the SSL handler of NettyServerCnxnFactory.

(1) A client certificate is reported only after the handshake has verified it against the trust store. A hostname check
    compares the client's address with the addresses in the certificate. It never asks DNS (CVE-2026-24281).
(2) `receive` returns every byte that can be decrypted. A poller sees the socket only, so bytes that stayed behind in
    the TLS object would not be noticed.
"""

import os
import socket
import ssl
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path

from coordination import tls
from coordination.auth import acl
from coordination.server.ensemble_config import MemberTlsSettings, tls_error_of_members
from coordination.server.server_config import ConfigError
from coordination.server.server_log import ServerLog
from coordination.tls_connection import TlsConnection
from coordination.zab.quorum_peer import QuorumPeer

RECEIVE_BYTES = 65536
SEND_BYTES = 1 << 18
"""At most this many bytes are encrypted at a time. It limits the memory for a client that reads slowly."""
HANDSHAKE = b"\x16"
"""The first byte of a TLS client: the type of a handshake record. No valid ConnectRequest and no four letter word
begins with it."""

_TRUST_ALERTS = ("UNKNOWN_CA", "BAD_CERTIFICATE", "CERTIFICATE_UNKNOWN", "CERTIFICATE_EXPIRED")
# OpenSSL's short reasons, explained with the names of the settings.
_EXPLANATIONS = {
    "UNSUPPORTED_PROTOCOL": "the client offers no version of TLS that ssl.enabledProtocols has",
    "NO_SHARED_CIPHER": "the client offers no cipher suite that the server has (ssl.ciphersuites)",
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": "the client has no certificate, and ssl.clientAuth is need",
} | {
    f"{family}_ALERT_{alert}": "the client does not trust the certificate of the server"
    for family in ("SSLV3", "TLSV1", "TLSV13")
    for alert in _TRUST_ALERTS
}


def failure_reason(error: OSError) -> str:
    """The reason of a failed `receive`, for the log: an explanation, then OpenSSL's own words."""
    explanation = _EXPLANATIONS.get(getattr(error, "reason", None) or "")
    return f"{explanation}: {error}" if explanation else str(error)


class ReloadedContext:
    """An `SSLContext` that is created again when the files of its certificates change, for the next connection.

    Files that cannot be used leave the old certificates in place, and the log says why.
    """

    def __init__(self, files: Sequence[Path], create: Callable[[], ssl.SSLContext], server_log: ServerLog) -> None:
        """Raises the `TlsError` of `create`."""
        self._files = files
        self._create = create
        self._server_log = server_log
        self._versions = self._file_versions()
        self._context = create()

    def current(self) -> ssl.SSLContext:
        if (versions := self._file_versions()) != self._versions:
            self._versions = versions
            try:
                self._context = self._create()
            except tls.TlsError as error:
                self._server_log.write("tls_reload_failed", what=str(error))
            else:
                self._server_log.write("tls_reloaded", files=[str(each) for each in self._files])
        return self._context

    def _file_versions(self) -> list[tuple[int, int, int] | None]:
        """Modification time, size and inode of each file; None for a file that is missing."""
        found: list[tuple[int, int, int] | None] = []
        for file in self._files:
            try:
                stat = os.stat(file)
            except OSError:
                found.append(None)
            else:
                found.append((stat.st_mtime_ns, stat.st_size, stat.st_ino))
        return found


class TlsSocket:
    """A non-blocking socket with TLS, which checks the peer's certificate against its host."""

    __slots__ = ("_client_hosts", "_received_any", "_sock", "_tls", "certificate", "established")

    def __init__(
        self,
        sock: socket.socket,
        context: ssl.SSLContext,
        *,
        client_hosts: Collection[str] = (),
        server_host: str | None = None,
    ) -> None:
        """`client_hosts`: the client's certificate must contain one of these addresses and names; none: any will do.
        `server_host`: the host that this side has connected to, and begins the handshake with; None: this side has
        accepted the connection.
        """
        self._sock = sock
        self._tls = TlsConnection(context, server_host)
        accepted = server_host is None
        self._received_any = not accepted
        self._client_hosts = client_hosts
        self.established = False
        self.certificate: bytes | None = None
        if not accepted:
            self._shake_hands()  # its first message leaves with the first `send`

    @property
    def pending(self) -> bool:
        """Whether there are encrypted bytes that the socket has not taken yet."""
        return self._tls.has_unsent

    def receive(self) -> bytes | None:
        """Return decrypted bytes: b"" at the end of the stream, None if only TLS's own records came.

        Raises `OSError`; `ssl.SSLError` if the handshake fails or the client violates TLS.
        """
        try:
            data = self._sock.recv(RECEIVE_BYTES)
        except BlockingIOError:
            return None
        if not data:
            return b""
        if not self._received_any:
            self._received_any = True
            if data[:1] != HANDSHAKE:
                raise ssl.SSLError("plain bytes came to the TLS port: the client must speak TLS, or use the plain port")
        self._tls.receive_data(data)
        try:
            if not self.established and not self._shake_hands():
                return None
            return self._tls.decrypt()
        finally:
            self.flush()  # this sends the alert, too, that tells the client what went wrong

    def _shake_hands(self) -> bool:
        if not self._tls.shake_hands():
            return False
        self.certificate = self._tls.ssl_object.getpeercert(binary_form=True)
        if self._client_hosts and self.certificate is not None:
            _check_hosts(self._tls.ssl_object.getpeercert() or {}, self._client_hosts)
        self.established = True
        return True

    def send(self, data: bytes) -> int:
        """Encrypt and send; return how many of these bytes were taken, 0 while the socket is full."""
        if not self.flush() or not self.established or not data:
            return 0
        taken = self._tls.encrypt(memoryview(data)[:SEND_BYTES])
        self.flush()
        return taken

    def flush(self) -> bool:
        """Send what is encrypted already; return whether nothing is left."""
        try:
            self._tls.flush(self._sock.send)
        except BlockingIOError:
            return False
        return True

    def send_close_notify(self) -> None:
        """End the TLS connection, without waiting for the client's close_notify."""
        if not self.established:
            return
        try:
            self._tls.ssl_object.unwrap()
        except (ssl.SSLError, OSError):
            pass
        try:
            self.flush()
        except OSError:
            pass


def _check_hosts(certificate: Mapping[str, object], hosts: Collection[str]) -> None:
    """Raise `ssl.SSLError` unless the certificate contains one of these addresses and names."""
    entries = certificate.get("subjectAltName", ())
    assert isinstance(entries, tuple)
    named = {_comparable(value) for kind, value in entries if kind in ("IP Address", "DNS")}
    for host in hosts:
        wanted = _comparable(host)
        if wanted in named or (isinstance(wanted, str) and f"*.{wanted.partition('.')[2]}" in named):
            return
    raise ssl.SSLError(
        f"the client's certificate does not name its address {' or '.join(hosts)} (clientHostnameVerification)"
    )


def _comparable(host: str) -> object:
    """An IP address in one form, however it is written; a name in lower case."""
    return acl.parse_address(acl.java_text(host.lower())) or host.lower()


def load_member_certificates(
    certificates: tls.TlsSettings, server_log: ServerLog
) -> tuple[ReloadedContext, ReloadedContext]:
    """The contexts for connections that other members open, and for those that this one opens. Raises `ConfigError`."""
    try:
        return (
            ReloadedContext(certificates.files, lambda: tls.server_context(certificates), server_log),
            ReloadedContext(certificates.files, lambda: tls.client_context(certificates), server_log),
        )
    except tls.TlsError as error:
        raise ConfigError(tls_error_of_members(error)) from None


class MemberTls:
    """TLS between members: `sslQuorum`, `portUnification` and the settings `ssl.quorum.*`.

    ZooKeeper counterparts: QuorumX509Util and UnifiedServerSocket.

    Both sides show a certificate. That of a member must name its host, as a line `server.N` has it, or its address. DNS
    is not asked.
    """

    def __init__(self, settings: MemberTlsSettings, peer: QuorumPeer, server_log: ServerLog) -> None:
        """Raises `ConfigError`."""
        self._settings = settings
        self._peer = peer
        self._accepting, self._connecting = load_member_certificates(settings.certificates, server_log)

    def connected(self, sock: socket.socket, host: str) -> TlsSocket | None:
        """TLS on a connection that was opened to this host; None: members do not encrypt yet."""
        return TlsSocket(sock, self._connecting.current(), server_host=host) if self._settings.encrypts else None

    def accepted(self, sock: socket.socket) -> TlsSocket | None:
        """TLS on a connection that has its first bytes; None: it is a plain one, and may be."""
        if self._settings.accepts_plain and sock.recv(1, socket.MSG_PEEK) != HANDSHAKE:
            return None
        hosts: list[str] = []
        if self._settings.certificates.verify_host:
            members = self._peer.membership.newest.members.values()
            hosts = [sock.getpeername()[0].removeprefix("::ffff:"), *(member.quorum_address.host for member in members)]
        return TlsSocket(sock, self._accepting.current(), client_hosts=hosts)
