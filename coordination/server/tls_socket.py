"""Non-blocking TLS sockets for the client port and for connections between members, and certificate reloading.

* A client certificate is reported only after the handshake has verified it against the trust store. Hostname
  verification compares the client's address with the addresses in the certificate, and never uses DNS (CVE-2026-24281).
* `receive` returns every byte that can be decrypted, because the poller sees only the socket and would miss bytes that
  remain buffered in the TLS layer.

ZooKeeper counterparts: ZKTrustManager and the SSL handler of NettyServerCnxnFactory.
"""

import os
import socket
import ssl
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from coordination import tls
from coordination.auth import acl
from coordination.properties import ConfigError
from coordination.server.ensemble_config import MemberTlsSettings, tls_error_of_members
from coordination.server.server_log import ServerLog
from coordination.tls_connection import TlsConnection
from coordination.zab.quorum_peer import QuorumPeer

RECEIVE_BYTES = 65536
SEND_BYTES = 1 << 18
"""The maximum number of bytes encrypted at a time. This bounds the memory used for a slow reader."""
HANDSHAKE = b"\x16"
"""The first byte that a TLS client sends: the record type "handshake".

No valid ConnectRequest or four letter word starts with this byte.
"""

_TRUST_ALERTS = ("UNKNOWN_CA", "BAD_CERTIFICATE", "CERTIFICATE_UNKNOWN", "CERTIFICATE_EXPIRED")
# Explanations of OpenSSL's reason codes, in terms of the server's settings.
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
    """Describe a TLS error for the log: an explanation, if there is one, followed by OpenSSL's message."""
    explanation = _EXPLANATIONS.get(getattr(error, "reason", None) or "")
    return f"{explanation}: {error}" if explanation else str(error)


class ReloadedContext:
    """Provides an `SSLContext` for new connections, and recreates it whenever its certificate files change.

    If the new files are unusable, the error is logged and the previous context stays in use.
    """

    def __init__(self, files: Sequence[Path], create: Callable[[], ssl.SSLContext], server_log: ServerLog) -> None:
        """Build the first context with `create`, which may raise `TlsError`, and watch `files` for changes."""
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
        """Return the modification time, size and inode of each file, or None for a missing file."""
        versions: list[tuple[int, int, int] | None] = []
        for file in self._files:
            try:
                stat = os.stat(file)
            except OSError:
                versions.append(None)
            else:
                versions.append((stat.st_mtime_ns, stat.st_size, stat.st_ino))
        return versions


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
        """Wrap a connected socket.

        For an outgoing connection, `server_host` is the remote host, and the handshake starts here. For an accepted
        connection it is None, and the client's certificate must name one of `client_hosts`, unless that is empty.
        """
        self._sock = sock
        self._tls = TlsConnection(context, server_host)
        accepted = server_host is None
        self._received_any = not accepted
        self._client_hosts = client_hosts
        self.established = False
        self.certificate: bytes | None = None
        if not accepted:
            self._shake_hands()  # the ClientHello goes out with the first `send`

    @property
    def pending(self) -> bool:
        """True if there are encrypted bytes that the socket has not accepted yet."""
        return self._tls.has_unsent

    def receive(self) -> bytes | None:
        """Return the decrypted bytes, b"" at the end of the stream, or None if no application data has arrived.

        Raises `ssl.SSLError` if the handshake fails or the peer violates TLS, and `OSError` for a socket error.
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
            self.flush()  # after an error, this also sends the TLS alert to the peer

    def _shake_hands(self) -> bool:
        if not self._tls.shake_hands():
            return False
        self.certificate = self._tls.ssl_object.getpeercert(binary_form=True)
        if self._client_hosts and self.certificate is not None:
            _check_hosts(self._tls.ssl_object.getpeercert() or {}, self._client_hosts)
        self.established = True
        return True

    def send(self, data: bytes) -> int:
        """Encrypt and send `data`.

        Return the number of bytes consumed: 0 during the handshake or if the socket is full.
        """
        if not self.flush() or not self.established or not data:
            return 0
        taken = self._tls.encrypt(memoryview(data)[:SEND_BYTES])
        self.flush()
        return taken

    def flush(self) -> bool:
        """Send the pending encrypted bytes. Return True if all of them were sent."""
        try:
            self._tls.flush(self._sock.send)
        except BlockingIOError:
            return False
        return True

    def send_close_notify(self) -> None:
        """Send close_notify to end the TLS connection, without waiting for the peer's reply."""
        if not self.established:
            return
        with suppress(OSError):  # includes ssl.SSLError
            self._tls.ssl_object.unwrap()
        with suppress(OSError):
            self.flush()


def _check_hosts(certificate: Mapping[str, object], hosts: Collection[str]) -> None:
    """Raise `ssl.SSLError` unless the certificate's subjectAltName matches one of `hosts`."""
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
    """Normalise a host for comparison: parse an IP address, or convert a name to lower case."""
    return acl.parse_address(acl.java_text(host.lower())) or host.lower()


def load_member_certificates(
    certificates: tls.TlsSettings, server_log: ServerLog
) -> tuple[ReloadedContext, ReloadedContext]:
    """Return the TLS contexts for incoming and for outgoing member connections. Raises `ConfigError`."""
    try:
        return (
            ReloadedContext(certificates.files, lambda: tls.server_context(certificates), server_log),
            ReloadedContext(certificates.files, lambda: tls.client_context(certificates), server_log),
        )
    except tls.TlsError as error:
        raise ConfigError(tls_error_of_members(error)) from None


class MemberTls:
    """TLS between ensemble members, as configured by `sslQuorum`, `portUnification` and `ssl.quorum.*`.

    Both sides present a certificate. A member's certificate must name either its IP address or its host as written in a
    `server.N` line. DNS is not used.

    ZooKeeper counterparts: QuorumX509Util and UnifiedServerSocket.
    """

    def __init__(self, settings: MemberTlsSettings, peer: QuorumPeer, server_log: ServerLog) -> None:
        """Load the members' certificates. Raises `ConfigError` if they are unusable."""
        self._settings = settings
        self._peer = peer
        self._accepting, self._connecting = load_member_certificates(settings.certificates, server_log)

    def connected(self, sock: socket.socket, host: str) -> TlsSocket | None:
        """Start TLS on an outgoing connection to `host`. Return None if sslQuorum is off."""
        return TlsSocket(sock, self._connecting.current(), server_host=host) if self._settings.encrypts else None

    def accepted(self, sock: socket.socket) -> TlsSocket | None:
        """Start TLS on an accepted connection whose first bytes have arrived.

        Returns None if the peer does not use TLS and portUnification allows that.
        """
        if self._settings.accepts_plain and sock.recv(1, socket.MSG_PEEK) != HANDSHAKE:
            return None
        hosts: list[str] = []
        if self._settings.certificates.verify_host:
            members = self._peer.membership.newest.members.values()
            hosts = [sock.getpeername()[0].removeprefix("::ffff:"), *(member.quorum_address.host for member in members)]
        return TlsSocket(sock, self._accepting.current(), client_hosts=hosts)
