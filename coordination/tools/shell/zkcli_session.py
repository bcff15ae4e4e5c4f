"""The shell's ZooKeeper session, the thread that keeps it alive, and its watches.

ZooKeeper counterparts: ClientCnxn, ZKWatchManager.

* Callers send requests, but only the session's thread receives and calls `on_event`. Events therefore arrive in wire
  order, and an event sent before a reply is delivered before that request returns.
* Requests are never retried. If the connection is lost before the reply, the request fails with ConnectionLossError.
* After a lost connection, the thread resumes the session on the next server and restores its credentials and watches.
  An expired session is not replaced.
* No error message contains a password or a credential.
"""

import random
import select
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from enum import Enum
from typing import NamedTuple, Self

from coordination import errors
from coordination.connect_string import ConnectString
from coordination.errors import (
    AuthFailedError,
    ConnectionLossError,
    KeeperError,
    NoNodeError,
    OperationTimeoutError,
    RemoteProtocolError,
    SessionExpiredError,
)
from coordination.wire import opcodes
from coordination.wire.client_connection import ClientConnection, Reply
from coordination.wire.client_connection import Event as Message
from coordination.wire.records import ConnectRequest, ConnectResponse
from coordination.wire.replies import WatcherEvent
from coordination.wire.requests import Auth, CloseSession, Ping, Request, SetWatches

# The exponential backoff after all servers have failed.
_BACKOFF_BASE_S = 0.05
_BACKOFF_MAX_S = 1.0
_CLOSE_TIMEOUT_S = 3.0
_CONNECT_TIMEOUT_S = 5.0
_SILENCE_SHARE = 2 / 3  # disconnect if the server is silent for this fraction of the session timeout
# The timeout for one request. zkCli waits this long for a sync.
_CALL_TIMEOUT_S = 30.0
_RECEIVE_BYTES = 1 << 16
_WATCHED_BYTES_MAX = 128 * 1024  # the total size of the paths in one setWatches request (source: ClientCnxn)


class Event(NamedTuple):
    """A watch event, or a session state change if `type` is -1."""

    type: int
    state: str
    path: str | None
    zxid: int = -1


_VALUE_EVENTS = (opcodes.EVENT_CREATED, opcodes.EVENT_DATA_CHANGED, opcodes.EVENT_DELETED)
# Maps each kind of watch, named like the fields of SetWatches, to the events that consume it, its type in
# removeWatches, and the event that the client emits when it is removed (source: Watcher.Event.EventType).
_WATCHES = {
    "child": ((opcodes.EVENT_CHILDREN_CHANGED, opcodes.EVENT_DELETED), opcodes.WATCHES_CHILDREN, 6),
    "data": (_VALUE_EVENTS, opcodes.WATCHES_DATA, 5),
    "exist": (_VALUE_EVENTS, opcodes.WATCHES_DATA, 5),
    "persistent": ((), opcodes.WATCHES_PERSISTENT, 7),
    "persistent_recursive": ((), opcodes.WATCHES_PERSISTENT_RECURSIVE, 7),
}


class WatchesToSetAgain:
    """Tracks a session's watches so that they can be restored after a reconnect, because the server forgets them."""

    def __init__(self) -> None:
        self._paths: dict[str, set[str]] = {kind: set() for kind in _WATCHES}

    def __len__(self) -> int:
        return sum(map(len, self._paths.values()))

    def add(self, kind: str, path: str) -> None:
        self._paths[kind].add(path)

    def fired(self, event_type: int, path: str) -> None:
        for kind, (ended_by, _, _) in _WATCHES.items():
            if event_type in ended_by:
                self._paths[kind].discard(path)

    def remove(self, path: str, wire_kind: int) -> list[int]:
        """Forget the watches of removeWatches type `wire_kind` on `path`, and return the event types to emit
        for them.
        """
        events = []
        for kind, (_, its_wire_kind, event) in _WATCHES.items():
            if wire_kind in (its_wire_kind, opcodes.WATCHES_ANY) and path in self._paths[kind]:
                self._paths[kind].remove(path)
                events.append(event)
        return list(dict.fromkeys(events))

    def requests(self, last_zxid: int) -> Iterator[SetWatches]:
        """Yield setWatches requests for all watches, split so that each stays well below `jute.maxbuffer`.

        The server responds with the events that were missed since `last_zxid`.
        """
        unset = [(kind, path) for kind, paths in self._paths.items() for path in paths]
        while unset:
            request = SetWatches(opcodes.XID_SET_WATCHES, opcodes.SET_WATCHES, last_zxid, [], [], [])
            size = 0
            while unset and size < _WATCHED_BYTES_MAX:
                kind, path = unset.pop()
                getattr(request, kind).append(path)
                size += len(path.encode()) + 4
            if request.persistent or request.persistent_recursive:
                request.opcode = opcodes.SET_WATCHES2  # needs ZooKeeper 3.6 or later
            yield request


class BrokenConnectionError(Exception):
    """The connection is no longer usable. The message gives the reason."""


class SessionState(Enum):
    """The state of a session. ZooKeeper counterpart: ZooKeeper.States."""

    CONNECTING = "CONNECTING"
    CONNECTED = "CONNECTED"
    CONNECTEDREADONLY = "CONNECTEDREADONLY"
    AUTH_FAILED = "AUTH_FAILED"
    EXPIRED = "EXPIRED"
    CLOSED = "CLOSED"

    @property
    def is_connected(self) -> bool:
        return self in (SessionState.CONNECTED, SessionState.CONNECTEDREADONLY)

    @property
    def is_alive(self) -> bool:
        return self.is_connected or self is SessionState.CONNECTING


class PendingRequest:
    """A request that is waiting for its reply. ZooKeeper counterpart: ClientCnxn.Packet."""

    def __init__(self, path: str, watch: str) -> None:
        self.watch = watch
        """The kind of watch that the request sets, if any."""
        self._path = path
        self._done = threading.Event()
        self._outcome: Reply | Exception | None = None

    def finish(self, outcome: Reply | Exception) -> None:
        self._outcome = outcome
        self._done.set()

    def wait(self, timeout_s: float = _CALL_TIMEOUT_S) -> Reply:
        """Wait for a successful reply and return it.

        Raises:
            OperationTimeoutError: No reply arrived within `timeout_s`.
            KeeperError: The server rejected the request, or the connection or session was lost.
        """
        if not self._done.wait(timeout_s):
            late = f"no answer within {timeout_s:g} s; the operation may have been executed"
            raise OperationTimeoutError(self._path, late)
        assert self._outcome is not None
        if isinstance(self._outcome, Exception):
            raise self._outcome
        if self._outcome.err:
            raise errors.from_code(self._outcome.err, self._path)
        return self._outcome


class Session:
    """A blocking ZooKeeper session. Call `start`, then `submit` requests from any thread, and finally `close`."""

    def __init__(
        self,
        connect_string: ConnectString,
        *,
        session_timeout_ms: int = 30_000,
        read_only: bool = False,
        tls: ssl.SSLContext | None = None,
        on_event: Callable[[Event], None] | None = None,
    ) -> None:
        self.connect_string = connect_string
        self.session_id, self._password = 0, bytes(16)
        self.state = SessionState.CONNECTING
        self.watches = WatchesToSetAgain()
        self._timeout_ms, self._read_only, self._tls, self._on_event = session_timeout_ms, read_only, tls, on_event
        self._last_zxid = 0
        self._auths: list[tuple[str, bytes]] = []
        self._problem = "not connected yet"  # why there is no connection
        self._lock = threading.Condition()
        """Guards the state, the protocol and the socket."""
        self._protocol = ClientConnection()
        self._socket: socket.socket | None = None
        self._ending = False  # closeSession was sent, so a closed connection is expected
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._run, name="zookeeper session", daemon=True)

    # --- public methods

    def start(self, timeout_s: float = 10.0) -> Self:
        """Connect and return self. Raise ConnectionLossError if no server accepts the session within `timeout_s`."""
        self._thread.start()
        try:
            self.wait_connected(timeout_s)
        except BaseException:
            self.close(timeout_s=0)
            raise
        return self

    def wait_connected(self, timeout_s: float) -> None:
        """Wait until the session is connected. Raise a KeeperError if it has ended or `timeout_s` passes first."""
        with self._lock:
            self._lock.wait_for(lambda: self.state is not SessionState.CONNECTING, timeout_s)
            if not self.state.is_connected:
                raise self._unusable()

    def submit(self, request: Request, path: str = "", watch: str = "") -> PendingRequest:
        """Send `request` without waiting for the reply.

        `path` is used in error messages. `watch` is the kind of watch to record if the request succeeds.
        """
        pending = PendingRequest(path, watch)
        with self._lock:
            if self.state.is_connected:
                self._send(request, pending)
            else:
                pending.finish(self._unusable(path))
        return pending

    def add_auth(self, scheme: str, credential: bytes) -> None:
        """Authenticate now and after every reconnect. After an AuthFailedError the session is unusable."""
        self.submit(Auth(opcodes.XID_AUTH, scheme, credential)).wait()
        self._auths.append((scheme, credential))

    def emit(self, event: Event) -> None:
        """Pass an event to `on_event`, with the chroot removed from its path."""
        if self._on_event is not None:
            path = event.path and self.connect_string.client_path(event.path)
            self._on_event(event._replace(path=path))

    def close(self, timeout_s: float = _CLOSE_TIMEOUT_S) -> None:
        """Close the session on the server if it is connected, and stop the thread. Calling it again does nothing."""
        if self.state.is_connected and timeout_s:
            self._ending = True
            with suppress(KeeperError):
                self.submit(CloseSession(0)).wait(timeout_s)
        self._closing.set()
        with self._lock:
            self._cut()
        if self._thread.is_alive():
            self._thread.join(_CONNECT_TIMEOUT_S + 1)
        with self._lock:
            was_alive = self.state.is_alive
            self.state = SessionState.CLOSED
            self._fail_all(ConnectionLossError("", "this client was closed"))
        if was_alive and self._ending:
            self.emit(Event(-1, "Closed", None))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    # --- internals; the caller holds the lock

    def _send(self, request: Request, pending: PendingRequest | None = None) -> None:
        """Send a request. On a socket error, shut the socket down, so that the session's thread fails the request."""
        assert self._socket is not None
        try:
            self._socket.sendall(self._protocol.request(request, pending))
        except OSError:
            self._cut()

    def _cut(self) -> None:
        if self._socket is not None:
            with suppress(OSError):  # already closed by the server
                self._socket.shutdown(socket.SHUT_RDWR)

    def _fail_all(self, error: KeeperError) -> None:
        """Fail every pending request with `error`."""
        pending: list[PendingRequest | None] = self._protocol.unanswered()
        self._protocol = ClientConnection()
        for each in pending:
            if each is not None:
                each.finish(error)

    def _unusable(self, path: str = "") -> KeeperError:
        """Return the error that explains why no request can be sent in the current state."""
        if self.state is SessionState.EXPIRED:
            return SessionExpiredError(path)
        if self.state is SessionState.AUTH_FAILED:
            return AuthFailedError(path)
        if self.state is SessionState.CLOSED:
            return ConnectionLossError(path, "this client was closed")
        return ConnectionLossError(path, f"not connected: {self._problem}")

    # --- the session's thread

    def _run(self) -> None:
        servers = list(self.connect_string.addresses)
        random.shuffle(servers)
        failures = 0
        while not (self._closing.is_set() or self._ending) and self.state.is_alive:
            address = servers[0]
            servers.append(servers.pop(0))
            try:
                with connect(address, self._tls) as sock:
                    session_timeout_ms = self._attach(sock)
                    failures = 0
                    self._receive(sock, session_timeout_ms / 1000)
            except SessionExpiredError as error:
                self._end(SessionState.EXPIRED, "Expired", error)
            except (OSError, BrokenConnectionError, RemoteProtocolError) as error:
                if not self.state.is_connected:
                    failures += 1
                self._disconnected(address, error)
                if failures and failures % len(servers) == 0:
                    self._closing.wait(min(_BACKOFF_BASE_S * 2 ** (failures // len(servers)), _BACKOFF_MAX_S))

    def _attach(self, sock: socket.socket) -> int:
        """Create or resume the session on `sock`, restore its credentials and watches, and mark it connected.

        Return the granted session timeout in milliseconds.
        """
        protocol = ClientConnection()
        request = ConnectRequest(0, self._last_zxid, self._timeout_ms, self.session_id, self._password, self._read_only)
        sock.sendall(protocol.connect(request))
        messages: list[Message] = []
        while not messages:
            data = sock.recv(_RECEIVE_BYTES)
            if not data:
                why = "too many connections, or its data is older than this client has seen"
                raise BrokenConnectionError(f"it closed the connection at once ({why})")
            messages = protocol.receive_data(data)
        response = messages[0]
        assert isinstance(response, ConnectResponse)
        if response.timeout_ms <= 0:
            raise SessionExpiredError
        if response.read_only and not self._read_only:
            raise BrokenConnectionError("it is read-only (no quorum); pass -r to connect anyway")
        with self._lock:
            self.session_id, self._password = response.session_id, response.password
            sock.settimeout(response.timeout_ms / 1000 * _SILENCE_SHARE)  # the send timeout from now on
            self._socket, self._protocol = sock, protocol
            for scheme, credential in self._auths:
                self._send(Auth(opcodes.XID_AUTH, scheme, credential))
            for set_watches in self.watches.requests(self._last_zxid):
                self._send(set_watches)
            self.state = SessionState.CONNECTEDREADONLY if response.read_only else SessionState.CONNECTED
        # Emit the event first, so that it has been delivered when `wait_connected` returns.
        self.emit(Event(-1, "ConnectedReadOnly" if response.read_only else "SyncConnected", None))
        with self._lock:
            self._lock.notify_all()
        return response.timeout_ms

    def _receive(self, sock: socket.socket, session_timeout_s: float) -> None:
        """Receive replies and events, and send pings, until the session is closed. Raise if the connection is lost."""
        ping_s, silence_s = session_timeout_s / 3, session_timeout_s * _SILENCE_SHARE
        poller = select.poll()
        poller.register(sock, select.POLLIN)
        heard_s = pinged_s = time.monotonic()
        while not self._closing.is_set():
            now_s = time.monotonic()
            if now_s - heard_s > silence_s:
                raise BrokenConnectionError(f"it has not answered for {now_s - heard_s:.1f} s")
            if now_s - pinged_s >= ping_s:
                pinged_s = now_s
                with self._lock:
                    self._send(Ping(opcodes.XID_PING))
            wait_s = min(pinged_s + ping_s, heard_s + silence_s) - time.monotonic()
            if not poller.poll(max(0.0, wait_s) * 1000) or self._closing.is_set():
                continue
            with self._lock:  # an SSL socket must not be used by two threads at once
                sock.settimeout(0)  # with TLS, a readable socket may have no application data yet
                try:
                    data = sock.recv(_RECEIVE_BYTES)
                except BlockingIOError, ssl.SSLWantReadError:
                    continue
                finally:
                    sock.settimeout(silence_s)
                if not data:
                    raise BrokenConnectionError("the server closed the connection")
                messages = self._protocol.receive_data(data)
            heard_s = time.monotonic()
            for message in messages:
                if isinstance(message, Reply):
                    self._replied(message)
                elif isinstance(message, WatcherEvent):
                    self._notified(message)

    def _notified(self, event: WatcherEvent) -> None:
        if event.zxid > 0:  # events replayed by setWatches have no zxid
            self._last_zxid = event.zxid
        self.watches.fired(event.type, event.path)
        self.emit(Event(event.type, "SyncConnected", event.path, event.zxid))

    def _replied(self, reply: Reply) -> None:
        if reply.zxid > 0:
            self._last_zxid = reply.zxid
        if reply.err and isinstance(reply.request, Auth):
            self._end(SessionState.AUTH_FAILED, "AuthFailed", AuthFailedError())
        pending: PendingRequest | None = reply.context
        if pending is not None:  # internal requests (pings, auth, setWatches) have no context
            # Record the watch before completing the request, because it may fire with the next frame.
            kind = "data" if pending.watch == "exist" and not reply.err else pending.watch
            if kind and (not reply.err or (kind == "exist" and reply.err == NoNodeError.code)):
                self.watches.add(kind, reply.request.path)  # type: ignore[union-attr]
            pending.finish(reply)
        if self.state is SessionState.AUTH_FAILED:
            raise BrokenConnectionError("authentication failed")

    def _disconnected(self, address: tuple[str, int], error: Exception) -> None:
        if not self.state.is_alive:
            return
        was_connected = self.state.is_connected
        host, port = address
        self._problem = f"{host}:{port}: {reason_of(error)}"
        lost = ConnectionLossError("", f"connection lost ({self._problem}); the operation may have been executed")
        with self._lock:
            self.state = SessionState.CONNECTING
            self._fail_all(lost)
        if was_connected and not self._ending:
            self.emit(Event(-1, "Disconnected", None))

    def _end(self, state: SessionState, event: str, error: KeeperError) -> None:
        """Enter a terminal state, fail the pending requests with `error`, and emit `event`."""
        with self._lock:
            self.state = state
            self._fail_all(error)
            self._lock.notify_all()
        self.emit(Event(-1, event, None))


def connect(address: tuple[str, int], tls: ssl.SSLContext | None) -> socket.socket:
    try:
        sock = socket.create_connection(address, _CONNECT_TIMEOUT_S)
    except UnicodeError:  # a label of the name is empty or longer than 63 characters
        raise BrokenConnectionError("that is not a host name") from None
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return sock if tls is None else tls.wrap_socket(sock, server_hostname=address[0])  # closes it if that fails


def reason_of(error: Exception) -> str:
    if isinstance(error, TimeoutError):
        return "no answer in time"
    if isinstance(error, ssl.SSLError):
        return f"TLS: {error.reason or error}"
    if isinstance(error, OSError):
        return (error.strerror or str(error)).lower()
    return str(error)
