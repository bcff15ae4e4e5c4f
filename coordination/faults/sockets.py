"""Network fault injection: cuts or delays the links between the processes of a cluster.

Every process opens and accepts its connections through `network`, which represents its side of all links. The
supervisor tells it which links are faulty (`fault_table`).

* Without a fault, a `TcpSocket` behaves like a plain socket.
* The sender holds its bytes back, so a cut link carries nothing. A close is queued behind those bytes, so the peer does
  not see it either. An external Kafka client cannot hold its bytes back, so the broker stops reading from it.
* When the link heals, all held bytes are sent at once, in order. A real network would retransmit only after an
  exponential backoff, which may last as long as the cut did.
* A connection cannot be opened over a link that is cut in either direction. The attempt hangs until the link heals.
* Over a slow link a connection opens at once, unless a round trip exceeds the timeout of a blocking attempt. Such an
  attempt sends nothing, as on a real network, so it cannot renew a session.
* Each process connects from its own "source", which identifies it to the peer: a loopback address on Linux, which has
  all of 127.0.0.0/8, or a range of ports on macOS, which has only 127.0.0.1.
* When a process dies, the kernel closes its connections even if the link is cut.
"""

import errno
import os
import random
import socket
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import astuple, dataclass
from functools import cache, lru_cache, partial
from ipaddress import IPv4Address
from typing import Any

import trio

FOREVER = float("inf")
"""The delay that represents a cut link."""
CLIENTS = ""
ONE_CLIENT = "client:"
"""The prefix of a peer that is an external client with a known id. The faults of `CLIENTS` apply to it too."""
"""The peer name for connections that do not come from one of the cluster's processes."""
FULL_PAUSE_S = 0.005
RECEIVE_BYTES = 65536

_send = socket.socket.send


SOURCE_PORTS = range(20_000, 32_700)
"""The source ports that identify processes if there is only one loopback address.

Broker 2, for example, connects from 20200 to 20299. Operating systems pick ephemeral ports above this range.
"""
SOURCE_PORTS_EACH = 100
_BROKERS, _SERVERS = 118, 9
"""The number of port ranges for brokers and for coordination servers. Higher ids wrap around and share a range."""


@cache
def _has_many_addresses() -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("127.1.0.1", 0))
        except OSError:
            return False
    return True


def source(process: int | str) -> str:
    """Return the source that identifies a broker (`2`) or a coordination server (`coordination:2`) to its peers.

    The source is a loopback address or, where there is only one, the first port of a range.
    """
    number = process if isinstance(process, int) else int(process.partition(":")[2] or 1)
    if _has_many_addresses():
        return str(IPv4Address("127.1.0.0" if isinstance(process, int) else "127.200.0.0") + number)
    place = number % _BROKERS if isinstance(process, int) else _BROKERS + number % _SERVERS
    return str(SOURCE_PORTS[place * SOURCE_PORTS_EACH])


def source_of(host: str, port: int) -> str:
    """Return the `source` of the cluster process that connected from `host` and `port`, or else `CLIENTS`."""
    if _has_many_addresses():
        return host if host.startswith("127.") and not host.startswith("127.0.") else CLIENTS
    if port in SOURCE_PORTS and _is_here(host):
        return str(port - port % SOURCE_PORTS_EACH)
    return CLIENTS


def is_one_client(peer: object) -> bool:
    """Return True for a peer such as `client:shop`."""
    return isinstance(peer, str) and peer.startswith(ONE_CLIENT)


def accept(listener: socket.socket) -> tuple[socket.socket, Any]:
    """Accept a connection, and return the non-blocking socket and the peer's address.

    Raises `ConnectionAbortedError` if the peer has already reset the connection. In that case macOS returns a dead
    socket, which has no address or rejects socket options.
    """
    sock, address = listener.accept()
    try:
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if address is not None:
            return sock, address
    except OSError:
        pass
    sock.close()
    raise ConnectionAbortedError(errno.ECONNABORTED, os.strerror(errno.ECONNABORTED))


@lru_cache(1000)
def _is_here(host: str) -> bool:
    """Return True if `host` is a local IPv4 address. Other hosts cannot be reached from a loopback source."""
    try:
        with socket.socket() as probe:
            probe.bind((str(IPv4Address(host)), 0))
    except ValueError, OSError:
        return host == "localhost"
    return True


@dataclass(frozen=True, slots=True)
class Link:
    """The injected delays between this process and a peer, in seconds. A delay of `FOREVER` means a cut."""

    send_s: float = 0.0
    receive_s: float = 0.0
    jitter_s: float = 0.0

    @property
    def is_cut(self) -> bool:
        """True if either direction is cut, so that a TCP handshake cannot complete."""
        return FOREVER in (self.send_s, self.receive_s)

    @property
    def round_trip_s(self) -> float:
        """The time that a TCP handshake needs."""
        return self.send_s + self.receive_s


HEALTHY = Link()


class TcpSocket(socket.socket):
    """A non-blocking TCP socket whose output is held back while its link has an injected fault."""

    peer: int | str = CLIENTS
    """Identifies the peer: its port for an outgoing connection, or its `source` for an accepted one."""
    held: HeldOutput | None = None
    """The output that is held back by a fault, or None if there is no fault."""

    def send(self, data: Any, flags: int = 0) -> int:
        return _send(self, data, flags) if self.held is None else self.held.send(data)

    def before_next_send(self, callback: Callable[[], None]) -> None:
        """Call `callback` when the data of the next `send` is no longer held back: now, or later in another thread."""
        if (held := self.held) is None:
            callback()
        else:
            held.before_next_send(callback)

    def send_file(self, fd: int, position: int, length: int) -> int:
        """Send a part of a file, like `os.sendfile`."""
        if self.held is None:
            return os.sendfile(self.fileno(), fd, position, length)
        return self.held.send(os.pread(fd, length, position))

    def shutdown(self, how: int) -> None:
        if self.held is None or how == socket.SHUT_RD:
            super().shutdown(how)
            return
        if how == socket.SHUT_RDWR:
            super().shutdown(socket.SHUT_RD)
        self.held.send(None)

    def close(self) -> None:
        if self.held is None or self.fileno() < 0:
            super().close()
        else:
            self.held.close_later()


class HeldOutput:
    """The output queue of one connection during a fault. It is guarded by the lock `Network.changed`.

    The fault may end in one thread while another thread is about to call `send` or `close_later`, so both methods check
    `_finished`.
    """

    def __init__(self, connection: TcpSocket, network: Network) -> None:
        self._connection: socket.socket = connection
        self._network = network
        self.peer = connection.peer
        self._queue: deque[tuple[float, float, bytes | Callable[[], None] | None]] = deque()
        """The held output, as (send time, jitter factor, data or a callback). None marks the end of the stream."""
        self._jitter = random.uniform(-1, 1)
        """The jitter factor of the next data, which the callbacks before it share."""
        self._closing = False
        self._finished = False

    def send(self, data: Any) -> int:
        """Queue all of `data`, as a large socket buffer would, and return its size. None queues a shutdown."""
        with self._network.changed:
            if self._finished:
                if data is not None:
                    return _send(self._connection, data)
                socket.socket.shutdown(self._connection, socket.SHUT_WR)
                return 0
            self._append(None if data is None else bytes(data))
            self._jitter = random.uniform(-1, 1)
        return 0 if data is None else len(data)

    def before_next_send(self, callback: Callable[[], None]) -> None:
        """Queue a callback, which is delayed for as long as the next data."""
        with self._network.changed:
            if self._finished:
                callback()
            else:
                self._append(callback)

    def _append(self, item: bytes | Callable[[], None] | None) -> None:
        self._queue.append((time.monotonic(), self._jitter, item))
        if len(self._queue) == 1:
            self._network.changed.notify_all()

    def close_later(self) -> None:
        """Close the socket after all queued output has been sent."""
        with self._network.changed:
            if self._finished:
                # Bypass the connection's own `close`, which called this method and may hold a lock.
                socket.socket.close(self._connection)
                return
            # Take over the descriptor and keep it open, so that its number is not reused before the real close.
            self._connection = socket.socket(fileno=self._connection.detach())
            self._closing = True
            self._queue.append((time.monotonic(), 0, None))
            self._network.changed.notify_all()

    def deliver(self, now_s: float) -> float:
        """Send the queued data that is due, and return the time at which more will be due.

        Returns 0 once the queue is empty and the fault is over or the socket is closed.
        """
        link = self._network.link(self.peer)
        while self._queue:
            sent_s, jitter, data = self._queue[0]
            due_s = sent_s + link.send_s + jitter * link.jitter_s
            if due_s > now_s:
                return due_s
            try:
                if data is None:
                    socket.socket.shutdown(self._connection, socket.SHUT_WR)
                elif callable(data):
                    data()
                elif (count := _send(self._connection, data)) < len(data):
                    self._queue[0] = (sent_s, jitter, data[count:])
                    continue
            except BlockingIOError:
                return now_s + FULL_PAUSE_S
            except OSError:
                self._queue.clear()  # the peer is gone; the owner finds out on its next read
                break
            self._queue.popleft()
        if self._closing:
            self._connection.close()
        elif link.send_s:
            return FOREVER
        else:
            self._connection.held = None  # type: ignore[attr-defined]
        self._finished = True
        return 0


class Network:
    """This process's side of all network links. One thread applies the faults; any thread may open connections."""

    def __init__(self) -> None:
        self.source: str | None = None
        """The `source` that this process connects from, or None to let the operating system choose."""
        self._dialled = 0
        self.changed = threading.Condition()
        self._links: dict[int | str, Link] = {}
        self._connections: weakref.WeakSet[TcpSocket] = weakref.WeakSet()
        self._held: set[HeldOutput] = set()
        self._on_change: list[Callable[[], object]] = []
        self._thread: threading.Thread | None = None

    def dial_as(self, process: int | str) -> None:
        """Make outgoing connections identify this process as a broker or a server. Any other is a client."""
        is_member = isinstance(process, int) or process.startswith("coordination")
        self.source = source(process) if is_member else None

    def link(self, peer: int | str) -> Link:
        """Return the current faults of the link to `peer`."""
        if not self._links:
            return HEALTHY
        link = self._links.get(peer, HEALTHY)
        if is_one_client(peer):
            shared = self._links.get(CLIENTS, HEALTHY)
            return Link(*map(max, astuple(link), astuple(shared), strict=True))
        return link

    def apply(self, faults: list[dict[str, Any]] | None) -> None:
        """Replace all network faults. Each entry has the affected `peers` and the fields of `Link`."""
        with self.changed:
            self._links = {
                peer: Link(fault["send_s"], fault["receive_s"], fault["jitter_s"])
                for fault in faults or ()
                for peer in fault["peers"]
            }
            for connection in self._connections:
                self._hold(connection)
            self.changed.notify_all()
            waiting, self._on_change = self._on_change, []
        for wake in waiting:
            with suppress(trio.RunFinishedError):
                wake()

    def _hold(self, connection: TcpSocket) -> None:
        if connection.held is None and self.link(connection.peer).send_s and connection.fileno() >= 0:
            connection.held = HeldOutput(connection, self)
            self._held.add(connection.held)
            if self._thread is None:
                self._thread = threading.Thread(target=self._deliver, name="network-faults", daemon=True)
                self._thread.start()

    def _deliver(self) -> None:
        with self.changed:
            while True:
                now_s = time.monotonic()
                due_s = FOREVER
                for held in tuple(self._held):
                    next_s = held.deliver(now_s)
                    if next_s:
                        due_s = min(due_s, next_s)
                    else:
                        self._held.discard(held)
                self.changed.wait(None if due_s == FOREVER else max(0.0, due_s - time.monotonic()))

    # --- connections

    def add(self, connection: TcpSocket, peer: int | str) -> TcpSocket:
        """Register a connection, so that faults on the link to `peer` apply to it. Return the connection."""
        connection.setblocking(False)
        with suppress(OSError):  # fails on macOS after a reset by the peer, which the next read reports
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.peer = peer
        with self.changed:
            self._connections.add(connection)
            self._hold(connection)
        return connection

    def accepted(self, sock: socket.socket, host: str, port: int) -> TcpSocket:
        """Wrap a socket that was accepted from `host` and `port` in a registered `TcpSocket`."""
        return self.add(TcpSocket(fileno=sock.detach()), source_of(host, port))

    def _bind(self, sock: socket.socket) -> None:
        """Bind `sock` to this process's source address, or to a free port in its range."""
        assert self.source is not None
        if not self.source.isdecimal():
            sock.bind((self.source, 0))
            return
        for _ in range(SOURCE_PORTS_EACH):
            self._dialled += 1
            with suppress(OSError):  # the port is in use or in TIME_WAIT
                sock.bind(("", int(self.source) + self._dialled % SOURCE_PORTS_EACH))
                return

    def _bound_socket(self, host: str) -> socket.socket | None:
        """Return a socket that is bound to this process's source, or None if there is none or `host` is remote."""
        if self.source is None or not _is_here(host):
            return None
        sock = socket.socket()
        try:
            self._bind(sock)
        except OSError:
            sock.close()
            raise
        return sock

    async def connect(self, host: str, port: int) -> TcpSocket:
        """Open a connection, waiting without a timeout while the link is cut. Raises `OSError` if connecting fails."""
        if self.link(port).is_cut:
            await self._until(lambda: not self.link(port).is_cut)
        bound = self._bound_socket(host)
        if bound is None:
            sock = (await trio.open_tcp_stream(host, port)).socket
        else:
            sock = trio.socket.from_stdlib_socket(bound)
            try:
                await sock.connect((host, port))
            except BaseException:
                sock.close()
                raise
        return self.add(TcpSocket(fileno=sock.detach()), port)

    def dial(self, host: str, port: int, timeout_s: float) -> TcpSocket:
        """Open a connection, blocking the thread. Raises `OSError` on failure or after `timeout_s`."""
        self._wait_open(port, timeout_s)
        sock = self._bound_socket(host)
        if sock is None:
            sock = socket.create_connection((host, port), timeout_s)
        else:
            try:
                sock.settimeout(timeout_s)
                sock.connect((host, port))
            except BaseException:
                sock.close()
                raise
        return self.add(TcpSocket(fileno=sock.detach()), port)

    def prepare(self, sock: TcpSocket, host: str, port: int, timeout_s: float) -> None:
        """Bind and register `sock` before the caller connects it. Like `dial`, this blocks while the link is cut."""
        self._wait_open(port, timeout_s)
        if self.source is not None and _is_here(host):
            self._bind(sock)
        self.add(sock, port)

    def _wait_open(self, port: int, timeout_s: float) -> None:
        """Block while the link to `port` is cut or too slow for `timeout_s`. Raises `TimeoutError` after that time."""
        with self.changed:
            if not self.changed.wait_for(lambda: self.link(port).round_trip_s <= timeout_s, timeout_s):
                raise TimeoutError(f"no answer from port {port}")

    async def _until(self, condition: Callable[[], bool]) -> None:
        """Wait until `condition` is true, checking it again whenever the faults change."""
        token = trio.lowlevel.current_trio_token()
        while True:
            event = trio.Event()
            with self.changed:
                if condition():
                    return
                self._on_change.append(partial(token.run_sync_soon, event.set))
            await event.wait()

    async def wait_readable(self, connection: TcpSocket) -> None:
        """Wait until `connection` is readable. For an external client on a cut link, also wait until it heals."""
        await trio.lowlevel.wait_readable(connection)
        if self._links:
            await self._wait_while_client_is_cut(connection)

    async def identify(self, connection: TcpSocket, client_id: str) -> None:
        """Apply the faults of the client with this id to an external client's connection. Wait while it is cut."""
        if _is_external(connection.peer):
            with self.changed:
                connection.peer = ONE_CLIENT + client_id
                if connection.held is not None:
                    connection.held.peer = connection.peer
                self._hold(connection)
            await self._wait_while_client_is_cut(connection)

    async def _wait_while_client_is_cut(self, connection: TcpSocket) -> None:
        if _is_external(connection.peer) and self.link(connection.peer).receive_s == FOREVER:
            await self._until(lambda: self.link(connection.peer).receive_s != FOREVER)


def _is_external(peer: int | str) -> bool:
    return peer == CLIENTS or is_one_client(peer)


class TcpStream(trio.abc.Stream):
    """Adapts a `TcpSocket` to trio's stream interface."""

    def __init__(self, connection: TcpSocket) -> None:
        self._connection = connection

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        rest = memoryview(data)
        await trio.lowlevel.checkpoint()
        while rest:
            try:
                rest = rest[self._connection.send(rest) :]
            except BlockingIOError:
                await trio.lowlevel.wait_writable(self._connection)
            except OSError as error:
                raise trio.BrokenResourceError from error

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.wait_writable(self._connection)

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        while True:
            if self._connection.fileno() < 0:
                raise trio.ClosedResourceError
            await trio.lowlevel.wait_readable(self._connection)
            try:
                return self._connection.recv(max_bytes or RECEIVE_BYTES)
            except BlockingIOError:
                pass
            except OSError as error:
                raise trio.BrokenResourceError from error

    async def aclose(self) -> None:
        if self._connection.fileno() >= 0:
            trio.lowlevel.notify_closing(self._connection)
            self._connection.close()
        await trio.lowlevel.checkpoint()


network = Network()
"""The process-wide `Network`, through which all of the cluster's connections are made."""
