"""Accepting client connections: the plain and TLS listeners, connection limits and TLS handshakes.

ZooKeeper counterparts: the configure methods of NIOServerCnxnFactory and NettyServerCnxnFactory, and AcceptThread.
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
from coordination.properties import ALL_ADDRESSES, ConfigError, is_loopback
from coordination.server.client_sockets import Client, Listener, Poller, Traffic
from coordination.server.server_config import ClientPortSettings, Config
from coordination.server.server_log import ServerLog
from coordination.server.tls_socket import HANDSHAKE, ReloadedContext, TlsSocket, failure_reason
from coordination.zab.membership import Address

BACKLOG = 1024


class PortTakenError(Exception):
    """The server cannot listen on a port. The message gives the cause and a remedy."""


def listen(host: str, port: int, backlog: int = -1, *, hint: str = "", is_trial: bool = False) -> socket.socket:
    """Open a listening socket. Port 0 picks a free port, and a `backlog` <= 0 selects BACKLOG.

    With `is_trial`, the socket is only bound, so that no client can connect to it.
    Raises `PortTakenError`. If `hint` is given, it replaces the default advice in the error message.
    """
    where = Address(host, port)
    try:
        info = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
        family, kind, protocol, _, address = info[0]
        check_free(host, 0 if is_trial else port)
        listener = socket.socket(family, kind, protocol)
        try:
            # Lets a killed server rebind its port at once, instead of waiting a minute for TIME_WAIT to end.
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if family == socket.AF_INET6:
                listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            listener.setblocking(False)
            listener.bind(address)
            if not is_trial:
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
            advice = hint or "This machine does not have that address. Set one that it has, as in clientPortAddress."
        else:
            advice = hint or "Another server may hold the port. Choose one with --port, or stop the other."
        raise PortTakenError(f"Cannot listen on {where}: {error.strerror or error}. {advice}") from error
    return listener


def listen_on_each(hosts: Sequence[str], port: int, ports: ExitStack, backlog: int = -1) -> list[socket.socket]:
    """Listen on one port of each host. `ports` closes the sockets. Raises `PortTakenError`."""
    sockets: list[socket.socket] = []
    for host in hosts:
        if sockets and sockets[0].getsockname()[0] == host:
            continue  # the first host is a name of this address
        sockets.append(ports.enter_context(listen(host, port, backlog)))
        port = sockets[0].getsockname()[1]
    return sockets


def load_certificates(config: Config, server_log: ServerLog) -> ReloadedContext | None:
    """Return the TLS context for client connections, or None if TLS is disabled. Raises `ConfigError`."""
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
    """Open the configured client ports, the plain one first. Raises `ConfigError` or `PortTakenError`."""
    context = load_certificates(config, server_log)
    verifies = context is not None and tls.settings_from(config.ssl).verify_client_host
    listeners: list[Listener] = []
    if config.port is not None:
        unified = config.port_unification
        sockets = listen_on_each(config.hosts, config.port, ports, config.listen_backlog)
        listeners += [Listener(sock, context if unified else None, verifies, unified) for sock in sockets]
    if config.secure_port is not None:
        sockets = listen_on_each(config.secure_hosts, config.secure_port, ports, config.listen_backlog)
        listeners += [Listener(sock, context, verifies) for sock in sockets]
    return listeners


def report_reach(listeners: Sequence[Listener], config: Config, server_log: ServerLog) -> None:
    """Warn if the client port defaults to loopback only, or is open to the network without TLS or authentication."""
    if config.host_is_default and config.port is not None and all(map(is_loopback, config.hosts)):
        server_log.write(
            "loopback_only",
            what=f"only this machine can connect to {config.hosts[0]}. To serve others, set "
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
                what="anyone who can reach this port can read and change every znode that no ACL protects, because it "
                "requires neither TLS nor authentication (secureClientPort, enforce.auth.enabled)",
            )


ACCEPTS_PER_TURN = 64
RETRY_MS = 200
DESCRIPTORS_RESERVED = 64
"""File descriptors that are kept free for the txn log, snapshots and the admin ports."""
_NO_RESOURCES = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS)


class Acceptor:
    """Accepts client connections on all listening sockets.

    * If the process runs out of file descriptors or memory, accepting pauses for RETRY_MS or until a connection closes.
      Otherwise the listener would stay readable and the server would spin.
    * At most ACCEPTS_PER_TURN connections are accepted per loop iteration, so that new clients cannot starve the
      connected ones.
    """

    def __init__(self, listeners: Sequence[Listener], poller: Poller, on_failure: Callable[[str], None]) -> None:
        """Create a paused acceptor. `on_failure` is called with the reason if accept() runs out of resources."""
        self._listeners = {each.sock.fileno(): each for each in listeners}
        self._poller = poller
        self._on_failure = on_failure
        self._accepting = False
        self._retry_at_ms: int | None = None

    def __contains__(self, fd: int) -> bool:
        return fd in self._listeners

    def resume(self) -> None:
        """Start or resume accepting connections. Called at startup and whenever a file descriptor is released."""
        if not self._accepting:
            for fd in self._listeners:
                self._poller.add(fd)
            self._accepting = True
            self._retry_at_ms = None

    def accept(self, fd: int, now_ms: int) -> Iterator[tuple[socket.socket, Any, Listener]]:
        """Accept the pending connections on the listener `fd`, and yield (socket, address, listener) for each."""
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
    """Return how many connections the file descriptor limit allows, after the reserve. 0 means unlimited."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return 0 if soft == resource.RLIM_INFINITY else max(1, soft - DESCRIPTORS_RESERVED)


def _is_at_limit(count: int, limit: int) -> bool:
    """Return True if `count` has reached `limit`. A limit of 0 or less means unlimited."""
    return limit > 0 and count >= limit


class ConnectionLimits:
    """Enforces the connection limits (per host, total, file descriptors) and the ConnectRequest timeout.

    ZooKeeper counterparts: the settings maxClientCnxns, maxCnxns and nio.sessionlessCnxnTimeout.
    """

    def __init__(self, settings: ClientPortSettings) -> None:
        self._settings = settings
        self._descriptors_max = descriptors_for_clients()
        self._per_host: dict[str, int] = {}
        self._sessionless: dict[Connection, int] = {}
        """The deadline for each new connection's ConnectRequest, earliest first.

        Entries of connections that have since sent one are removed lazily, by `next_deadline`.
        """

    def rejection(self, host: str, connections: int, lingering: int) -> str:
        """Return the reason to reject a new connection from `host`, or "" to accept it.

        `connections` is the number of open connections. `lingering` is the number of closing ones, which count only
        towards the file descriptor limit.
        """
        host_count = self._per_host.get(host, 0)
        if _is_at_limit(host_count, self._settings.connections_per_host_max):
            return f"{host_count} connections from this host (maxClientCnxns)"
        if _is_at_limit(connections, self._settings.connections_max):
            return f"{connections} connections in total (maxCnxns)"
        descriptors = connections + lingering
        if _is_at_limit(descriptors, self._descriptors_max):
            return f"{descriptors} connections in total; this process may not open more files (ulimit -n)"
        return ""

    def opened(self, connection: Connection, now_ms: int) -> None:
        host = connection.host
        self._per_host[host] = self._per_host.get(host, 0) + 1
        self._sessionless[connection] = now_ms + self._settings.sessionless_ms

    def closed(self, connection: Connection) -> None:
        self._sessionless.pop(connection, None)
        host = connection.host
        remaining = self._per_host[host] - 1
        if remaining:
            self._per_host[host] = remaining
        else:
            del self._per_host[host]

    def next_deadline(self) -> int | None:
        """Return the earliest deadline for a ConnectRequest, or None if no connection still has to send one."""
        while self._sessionless:
            connection = next(iter(self._sessionless))
            if connection.phase == NEW:
                return self._sessionless[connection]
            del self._sessionless[connection]
        return None

    def overdue(self, now_ms: int) -> list[Connection]:
        """Return the connections that have not sent a ConnectRequest by their deadline."""
        connections = []
        for connection, deadline_ms in self._sessionless.items():
            if deadline_ms > now_ms:
                break
            if connection.phase == NEW:
                connections.append(connection)
        return connections


class TlsHandshakes:
    """Runs the TLS handshakes of the client port: detects TLS, limits concurrency and reports client certificates.

    A client's certificate is passed to the pipeline once, before any of its requests is handled.

    ZooKeeper counterpart: NettyServerCnxnFactory (DualModeSslHandler, outstandingHandshake.limit).
    """

    def __init__(self, traffic: Traffic, server_log: ServerLog, pipeline: Pipeline, handshakes_max: int) -> None:
        """Allow `handshakes_max` concurrent handshakes; -1 means unlimited."""
        self._traffic = traffic
        self._server_log = server_log
        self._pipeline = pipeline
        self._handshakes_max = handshakes_max
        self.in_progress: set[Client] = set()
        """The connected clients whose handshake has started but not finished."""

    def rejection(self) -> str:
        """Return the reason to reject a new TLS client, or "" to accept it."""
        if not _is_at_limit(len(self.in_progress), self._handshakes_max):
            return ""
        self._traffic.handshakes_exceeded += 1
        return f"{self._handshakes_max} TLS handshakes in progress (netty.server.outstandingHandshake.limit)"

    def accepted(self, client: Client, listener: Listener) -> None:
        """Start the handshake of a new TLS client. With port unification, wait for the client's first byte instead."""
        if listener.port_unification:
            client.tls_or_plain = listener
        elif listener.context is not None:
            self._begin(client, listener)

    def detect(self, client: Client, listener: Listener) -> str:
        """Peek at a client's first byte, and start a handshake if the client uses TLS.

        Returns the reason to reject the client, or "" to accept it.
        """
        if client.sock.recv(1, socket.MSG_PEEK) == HANDSHAKE:
            if rejection := self.rejection():
                return rejection
            self._begin(client, listener)
        client.tls_or_plain = None
        return ""

    def receive(self, client: Client, tls: TlsSocket) -> bytes | None:
        """Return decrypted bytes, like `TlsSocket.receive`. Raises `OSError` if the connection must be closed."""
        established = tls.established
        try:
            data = tls.receive()
        except OSError as error:
            if isinstance(error, ssl.SSLError):
                if not established:
                    self._traffic.handshakes_failed += 1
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
