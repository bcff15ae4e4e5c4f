"""Client listeners: the plain port and the TLS port, their certificates, and which clients they accept.

ZooKeeper counterpart: the configure methods of NIOServerCnxnFactory and NettyServerCnxnFactory, AcceptThread.
"""

import errno
import os
import resource
import socket
import ssl
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from typing import Any

from coordination import tls
from coordination.faults.sockets import accept
from coordination.ports import check_free
from coordination.processors.connection import NEW, Connection
from coordination.processors.pipeline import Pipeline
from coordination.properties import ALL_ADDRESSES, is_loopback
from coordination.server.client_sockets import Client, Listener, Poller, Traffic
from coordination.server.server_config import ClientPortSettings, Config, ConfigError
from coordination.server.server_log import ServerLog
from coordination.server.tls_socket import HANDSHAKE, ReloadedContext, TlsSocket, failure_reason
from coordination.zab.membership import Address

BACKLOG = 1024


class PortTakenError(Exception):
    """The server cannot listen on a port; the message says why and what to do."""


def listen(host: str, port: int, backlog: int = -1, *, hint: str = "") -> socket.socket:
    """Open a listening socket. With port 0 the system chooses the port; `backlog` <= 0 stands for BACKLOG.

    Raises `PortTakenError`, whose message ends with `hint` if there is one.
    """
    where = Address(host, port)
    try:
        info = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        family, kind, protocol, _, address = info[0]
        check_free(host, port)
        listener = socket.socket(family, kind, protocol)
        try:
            # Without this option a server that was killed could not listen on its port again for a minute.
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if family == socket.AF_INET6:
                listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            listener.setblocking(False)
            listener.bind(address)
            listener.listen(BACKLOG if backlog <= 0 else backlog)
        except OSError:
            listener.close()
            raise
    except UnicodeError:
        raise PortTakenError(f"Cannot listen on {where}: {host!r} is not a host name. Correct it.") from None
    except OSError as error:
        if isinstance(error, socket.gaierror):
            advice = "The host name cannot be resolved. Correct it."
        elif error.errno == errno.EADDRNOTAVAIL:
            advice = hint or "This machine does not have that address. Correct it."
        else:
            advice = hint or "Another server may hold the port. Choose one with --port, or stop the other."
        raise PortTakenError(f"Cannot listen on {where}: {error.strerror or error}. {advice}") from None
    return listener


def load_certificates(config: Config, server_log: ServerLog) -> ReloadedContext | None:
    """The context for clients that speak TLS, if there are any. Raises `ConfigError`."""
    if config.secure_port is None and not config.port_unification:
        return None
    try:
        return ReloadedContext(
            tls.settings_from(config.ssl).files if config.certificates_reloaded else (),
            lambda: tls.server_context(tls.settings_from(config.ssl)),
            server_log,
        )
    except tls.TlsError as error:
        raise ConfigError(str(error)) from None


def open_listeners(config: Config, server_log: ServerLog, ports: ExitStack) -> list[Listener]:
    """Listen on the ports of the settings, the plain one first. Raises `ConfigError` or `PortTakenError`."""
    context = load_certificates(config, server_log)
    verifies = context is not None and tls.settings_from(config.ssl).verify_client_host
    listeners: list[Listener] = []
    if config.port is not None:
        sock = ports.enter_context(listen(config.host, config.port, config.listen_backlog))
        unified = config.port_unification
        listeners.append(Listener(sock, context if unified else None, verifies, port_unification=unified))
    if config.secure_port is not None:
        sock = ports.enter_context(listen(config.secure_host, config.secure_port, config.listen_backlog))
        listeners.append(Listener(sock, context, verifies))
    return listeners


def report_reach(listeners: Sequence[Listener], config: Config, server_log: ServerLog) -> None:
    """Say who can reach the client port, where that may surprise an operator."""
    if config.host_is_default and config.port is not None and is_loopback(config.host):
        server_log.write(
            "loopback_only",
            what=f"only this machine can connect to {config.host}. To serve others, set "
            f"clientPortAddress={ALL_ADDRESSES} in zoo.cfg, or give --host {ALL_ADDRESSES}",
        )
    for listener in listeners:
        host, port = listener.sock.getsockname()[:2]
        is_plain = listener.context is None or listener.port_unification
        if is_plain and not is_loopback(host) and not config.pipeline.auth.enforced_schemes:
            server_log.write(
                "client_port_open",
                host=host,
                port=port,
                what="everyone who reaches this port can read and change all that no ACL protects, because it asks for "
                "neither TLS nor authentication (secureClientPort, enforce.auth.enabled)",
            )


ACCEPTS_PER_TURN = 64
RETRY_MS = 200
DESCRIPTORS_RESERVED = 64
"""Descriptors that clients cannot take: the txn log, snapshots and the admin ports need some."""
_NO_RESOURCES = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS)


class Acceptor:
    """Accepts client connections from every listening socket.

    (1) When the process has no descriptors or memory left, accepting pauses for RETRY_MS, or until a connection closes.
        A listener that stays readable would otherwise keep the server busy.
    (2) At most ACCEPTS_PER_TURN connections are accepted at a time, so that connected clients are served first.
    """

    def __init__(self, listeners: Sequence[Listener], poller: Poller, on_failure: Callable[[str], None]) -> None:
        """`on_failure` is called with the reason when no connection can be accepted."""
        self._listeners = {each.sock.fileno(): each for each in listeners}
        self._poller = poller
        self._on_failure = on_failure
        self._accepting = False
        self._retry_at_ms: int | None = None

    def __contains__(self, fd: int) -> bool:
        return fd in self._listeners

    def resume(self) -> None:
        """Accept connections from now on: at the start, or because a descriptor was closed."""
        if not self._accepting:
            for fd in self._listeners:
                self._poller.add(fd)
            self._accepting = True
            self._retry_at_ms = None

    def accept(self, fd: int, now_ms: int) -> Iterator[tuple[socket.socket, Any, Listener]]:
        """Accept the connections that wait on the listener `fd`; yield socket, address and listener of each."""
        listener = self._listeners[fd]
        for _ in range(ACCEPTS_PER_TURN):
            try:
                sock, address = accept(listener.sock)
            except BlockingIOError:
                return
            except OSError as error:
                if error.errno in _NO_RESOURCES:
                    self._on_failure(os.strerror(error.errno))
                    self._pause(now_ms)
                    return
                continue  # the client has closed this connection already
            yield sock, address, listener

    def _pause(self, now_ms: int) -> None:
        if self._accepting:
            for fd in self._listeners:
                self._poller.remove(fd)
            self._accepting = False
        self._retry_at_ms = now_ms + RETRY_MS

    def next_deadline(self) -> int | None:
        return self._retry_at_ms

    def tick(self, now_ms: int) -> None:
        if self._retry_at_ms is not None and self._retry_at_ms <= now_ms:
            self.resume()


def descriptors_for_clients() -> int:
    """How many connections this process can hold and still open its own files; 0: no limit."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return 0 if soft == resource.RLIM_INFINITY else max(1, soft - DESCRIPTORS_RESERVED)


class ConnectionLimits:
    """Connection limits: per host, in total, by descriptors, and for connections without a session.

    ZooKeeper counterpart: the settings maxClientCnxns, maxCnxns and nio.sessionlessCnxnTimeout.
    """

    def __init__(self, settings: ClientPortSettings) -> None:
        self._settings = settings
        self._descriptors_max = descriptors_for_clients()
        self._per_host: dict[str, int] = {}
        self._sessionless: dict[Connection, int] = {}
        """Deadlines of connections that have sent no ConnectRequest, the earliest first. Some of them may have sent
        one by now; those are removed when their deadline is looked at."""

    def rejection(self, host: str, connections: int, lingering: int) -> str:
        """Why one more connection from `host` is rejected; empty if it is not.

        `connections` are open now. `lingering` more are closing, and count only as descriptors.
        """
        of_host = self._per_host.get(host, 0)
        if 0 < self._settings.connections_per_host_max <= of_host:
            return f"{of_host} connections from this host (maxClientCnxns)"
        if 0 < self._settings.connections_max <= connections:
            return f"{connections} connections in total (maxCnxns)"
        descriptors = connections + lingering
        if 0 < self._descriptors_max <= descriptors:
            return f"{descriptors} connections in total; this process may not open more files (ulimit -n)"
        return ""

    def opened(self, connection: Connection, now_ms: int) -> None:
        host = connection.host
        self._per_host[host] = self._per_host.get(host, 0) + 1
        self._sessionless[connection] = now_ms + self._settings.sessionless_ms

    def closed(self, connection: Connection) -> None:
        self._sessionless.pop(connection, None)
        host = connection.host
        left = self._per_host[host] - 1
        if left:
            self._per_host[host] = left
        else:
            del self._per_host[host]

    def next_deadline(self) -> int | None:
        """When the oldest connection without a ConnectRequest is overdue."""
        while self._sessionless:
            connection = next(iter(self._sessionless))
            if connection.phase == NEW:
                return self._sessionless[connection]
            del self._sessionless[connection]
        return None

    def overdue(self, now_ms: int) -> list[Connection]:
        """Connections that should have sent a ConnectRequest by now."""
        found = []
        for connection, deadline_ms in self._sessionless.items():
            if deadline_ms > now_ms:
                break
            if connection.phase == NEW:
                found.append(connection)
        return found


class TlsHandshakes:
    """TLS handshakes of the client port: detection, limit, and the client's certificate.

    ZooKeeper counterpart: NettyServerCnxnFactory (DualModeSslHandler, outstandingHandshake.limit).

    A client's certificate is reported once, before any byte that the client sent over TLS is handled.
    """

    def __init__(self, traffic: Traffic, server_log: ServerLog, pipeline: Pipeline, handshakes_max: int) -> None:
        """`handshakes_max` -1: no limit."""
        self._traffic = traffic
        self._server_log = server_log
        self._pipeline = pipeline
        self._handshakes_max = handshakes_max
        self.in_progress: set[Client] = set()
        """Open clients that have begun a handshake and not finished it."""

    def rejection(self) -> str:
        """Why one more TLS client is rejected now; empty if it is not."""
        if not 0 < self._handshakes_max <= len(self.in_progress):
            return ""
        self._traffic.handshakes_exceeded += 1
        return f"{self._handshakes_max} TLS handshakes in progress (netty.server.outstandingHandshake.limit)"

    def accepted(self, client: Client, listener: Listener) -> None:
        """Begin the handshake of a new client, unless its first byte must tell whether it speaks TLS."""
        if listener.port_unification:
            client.tls_or_plain = listener
        elif listener.context is not None:
            self._begin(client, listener)

    def detect(self, client: Client, listener: Listener) -> str:
        """Look at the first byte of a client and begin its handshake if it speaks TLS.

        Returns why the client is rejected; empty if it is not.
        """
        if client.sock.recv(1, socket.MSG_PEEK) == HANDSHAKE:
            if rejection := self.rejection():
                return rejection
            self._begin(client, listener)
        client.tls_or_plain = None
        return ""

    def receive(self, client: Client, tls: TlsSocket) -> bytes | None:
        """Read decrypted bytes, as `TlsSocket.receive` does. `OSError`: the connection must be closed."""
        established = tls.established
        try:
            data = tls.receive()
        except OSError as error:
            if isinstance(error, ssl.SSLError):
                self._traffic.handshakes_failed += not established
                self._server_log.write("tls_refused", host=client.host, reason=failure_reason(error))
            raise
        if tls.established and not established:
            self.in_progress.discard(client)
            if tls.certificate is not None:
                self._pipeline.add_certificate(client.connection, tls.certificate)
        return data

    def _begin(self, client: Client, listener: Listener) -> None:
        client.tls = listener.tls_socket(client.sock, client.host)
        self.in_progress.add(client)
