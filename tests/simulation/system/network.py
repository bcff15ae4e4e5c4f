"""An in-memory TCP network. `Socket` and `Network` stand in for those of `coordination.faults.sockets`.

A connection is reliable and ordered. A healthy link delivers at once, like loopback; a slow link delays each segment;
and a cut link holds the segments until it heals. Data for a socket that no longer exists is answered with a reset.
"""

import errno
import math
import os
import socket
from collections import deque
from collections.abc import Callable
from typing import NamedTuple, Self

import trio

from .kernel import Process, kernel

CUT = math.inf
ANY_HOST = "*"
LOCALHOST = "127.0.0.1"
SYN_RETRY_S = 0.05
FIN, RESET = b"", None
"""The segments that end a connection. Any other segment is data."""


class LinkFault(NamedTuple):
    """A delay of all segments from one host to another. Either host may be `ANY_HOST`, and the delay may be `CUT`."""

    source: str
    target: str
    delay_s: float


class Socket:
    """A non-blocking socket of the current process: a listener, or one end of a connection."""

    held = "the product injects no faults into this socket, and does not duplicate its descriptor"

    def __init__(self, *_family_and_type: int, process: Process | None = None) -> None:
        self.process = process or kernel.current
        self.process.sockets[self] = None
        self.remote: Socket | None = None
        self.wake_reader: Callable[[], None] = lambda: None
        self.is_silent = False
        """If True, this socket neither sends nor receives any more, and its peer is not told."""
        self.has_small_buffer = False
        self.connect_timeout_s = math.inf
        self.ip, self.port = LOCALHOST, 0
        self._fd = len(network.sockets)
        network.sockets.append(self)
        self._received = bytearray()
        self._unsent: deque[bytes | None] = deque()
        self._backlog: deque[Socket] = deque()
        self._last_arrival_s = 0.0
        self._unread_bytes = 0  # sent, but not yet read by the peer
        self._error = 0
        self._is_at_end = self._is_closed = self._discards_on_close = False

    @property
    def is_readable(self) -> bool:
        return bool(self._received or self._backlog or self._is_at_end)

    @property
    def has_failed(self) -> bool:
        return bool(self._error)

    @property
    def free_bytes(self) -> float:
        """The room in the send buffer. A closed peer discards everything."""
        is_discarded = self._error or self.remote is None or self.remote._is_closed
        return math.inf if is_discarded else self.process.send_buffer_bytes - self._unread_bytes

    # --- connecting

    def listen_on(self, port: int, ip: str = LOCALHOST) -> Self:
        self.ip, self.port = ip, port
        network.listeners[ip, port] = self
        return self

    def accept(self) -> tuple[Socket, tuple[str, int]]:
        if not self._backlog:
            raise BlockingIOError
        connection = self._backlog.popleft()
        return connection, (LOCALHOST, connection.fileno())

    def connect_ex(self, address: tuple[str, int]) -> int:
        self._send_syn(*address)
        return errno.EINPROGRESS if self.remote is None and not self._error else self._error

    def _send_syn(self, ip: str, port: int) -> None:
        if self._is_closed or self._is_at_end:
            return
        here, there = self.process.host, network.hosts.get(port if ip == LOCALHOST else ip, "")
        round_trip_s = network.delay_s(here, there) + network.delay_s(there, here)
        if round_trip_s == CUT or round_trip_s > self.connect_timeout_s:
            kernel.call_later(SYN_RETRY_S, self._send_syn, ip, port)
        elif (listener := network.listeners.get((ip, port))) is None:
            self._end(errno.ECONNREFUSED)
        else:
            self.remote = Socket(process=listener.process)
            self.remote.remote, self.remote.port = self, port
            listener._backlog.append(self.remote)
            listener.wake_reader()
            self.wake_reader()

    # --- sending

    def send(self, data: bytes | bytearray | memoryview, _flags: int = 0) -> int:
        self._raise_if_failed()
        data = bytes(data)
        size = min(len(data), self.free_bytes)
        if self.has_small_buffer and kernel.random.random() < 0.1:
            size = kernel.random.choice((0, size // 2))
        if not size:
            raise BlockingIOError
        data = data[:size]
        self._unread_bytes += size
        kernel.record(data)
        for listener in network.send_listeners:
            listener(self, data)
        self._transmit(data)
        return len(data)

    def before_next_send(self, _callback: object) -> None:
        """Ignore the callback, which only measures a wait for the supervisor's samples."""

    def send_file(self, fd: int, position: int, length: int) -> int:
        data = os.pread(fd, length, position)
        return self.send(data) if data else 0

    def _transmit(self, segment: bytes | None) -> None:
        if self.remote is not None:
            self._unsent.append(segment)
            self.put_on_link()

    def put_on_link(self) -> None:
        """Put the unsent segments on the link, unless it is cut."""
        delay_s = network.delay_s(self.process.host, self.remote.process.host)
        if delay_s == CUT:
            network.stalled[self] = None
            return
        while self._unsent and not self.is_silent:
            segment = self._unsent.popleft()
            if delay_s or self._last_arrival_s >= kernel.now:
                arrival_s = kernel.now + delay_s * kernel.random.uniform(0.7, 1.3)
                self._last_arrival_s = max(self._last_arrival_s, arrival_s)
                kernel.call_at(self._last_arrival_s, self.remote._arrive, segment)
            else:
                self.remote._arrive(segment)

    # --- receiving

    def _arrive(self, segment: bytes | None) -> None:
        if self.is_silent:
            return
        if self._is_closed:
            if segment:
                self._transmit(RESET)
        elif segment is RESET:
            self._end(errno.ECONNRESET)
        elif segment == FIN:
            self._end()
        elif not self._is_at_end:
            self._received += segment
            self.wake_reader()

    def recv(self, size: int, flags: int = 0) -> bytes:
        if not self._received:
            self._raise_if_failed()
            if not self._is_at_end:
                raise BlockingIOError
        data = bytes(self._received[:size])
        if data and not flags & socket.MSG_PEEK:
            del self._received[:size]
            for listener in network.receive_listeners:
                listener(self, data)
            if self.remote is not None:
                self.remote._was_read(len(data))
        return data

    def _was_read(self, size: int) -> None:
        was_full = not self.free_bytes
        self._unread_bytes -= size
        if was_full:
            self.wake_reader()  # only a `Poller` waits for room

    def recv_into(self, buffer: memoryview) -> int:
        data = self.recv(len(buffer))
        buffer[: len(data)] = data
        return len(data)

    # --- closing

    def shutdown(self, _how: int) -> None:
        self._end()
        self._transmit(FIN)

    def release(self) -> None:
        """Close the socket, as the kernel does when its process ends. A subclass may override `close`."""
        if self._is_closed:
            return
        self._is_closed = True
        del self.process.sockets[self]
        if self._discards_on_close:
            self._unsent.clear()
        self._transmit(RESET if self._discards_on_close else FIN)
        if network.listeners.get((self.ip, self.port)) is self:
            del network.listeners[self.ip, self.port]
        for connection in self._backlog:
            connection.release()

    close = release

    def vanish(self) -> None:
        """Forget the socket without telling its peer, as a machine does when it loses power."""
        self.is_silent = True
        self.release()
        self._unsent.clear()
        self.is_silent = False

    def reset(self) -> None:
        """Abort the connection at both ends, as a firewall may."""
        self._end(errno.ECONNRESET)
        self._transmit(RESET)

    def _end(self, error: int = 0) -> None:
        self._is_at_end, self._error = True, self._error or error
        self.wake_reader()

    def _raise_if_failed(self) -> None:
        if error := errno.EBADF if self._is_closed else self._error:
            raise OSError(error, os.strerror(error))

    # --- the rest of `socket.socket`

    def fileno(self) -> int:
        return -1 if self._is_closed else self._fd

    def getpeername(self) -> None:
        if self.remote is None:
            raise OSError(errno.ENOTCONN, os.strerror(errno.ENOTCONN))

    def getsockname(self) -> tuple[str, int]:
        return self.ip, self.port

    def getsockopt(self, _level: int, _so_error: int) -> int:
        return self._error

    def setsockopt(self, _level: int, option: int, _value: bytes) -> None:
        assert option == socket.SO_LINGER
        self._discards_on_close = True

    def setblocking(self, _blocking: bool) -> None:
        pass

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()


class Pipe(Socket):
    """Both ends of a socket pair, with which one thread wakes another."""

    def send(self, data: bytes, _flags: int = 0) -> int:
        self._arrive(data)
        return len(data)


class Network:
    """All sockets and links. The listeners are called with a socket and the bytes that it sends or receives."""

    def __init__(self) -> None:
        self.sockets: list[Socket] = []  # by file descriptor
        self.listeners: dict[tuple[str, int], Socket] = {}  # by address
        self.hosts: dict[str | int, str] = {}  # by IP address, or by port for those that share LOCALHOST
        self.stalled: dict[Socket, None] = {}
        self.has_small_buffers = False
        self.send_listeners: list[Callable[[Socket, bytes], None]] = []
        self.receive_listeners: list[Callable[[Socket, bytes], None]] = []
        self._faults: list[LinkFault] = []

    def delay_s(self, source: str, target: str) -> float:
        delay_s = 0.0
        for fault in self._faults:
            if source != target and fault.source in (source, ANY_HOST) and fault.target in (target, ANY_HOST):
                delay_s = max(delay_s, fault.delay_s)
        return delay_s

    def add_fault(self, fault: LinkFault) -> None:
        self._faults.append(fault)

    def remove_fault(self, fault: LinkFault) -> None:
        self._faults.remove(fault)
        stalled, self.stalled = self.stalled, {}
        for connection in stalled:
            connection.put_on_link()

    # --- the interface of `coordination.faults.sockets.Network`

    async def connect(self, host: str, port: int) -> Socket:
        await trio.lowlevel.checkpoint()
        connection = Socket()
        try:
            connection.connect_ex((host, port))
            while connection.remote is None:
                connection._raise_if_failed()
                await trio.sleep(SYN_RETRY_S)
        except BaseException:
            connection.close()
            raise
        return connection

    def dial(self, host: str, port: int, timeout_s: float) -> Socket:
        connection = self.accepted(Socket(), host, port)
        self.prepare(connection, host, port, timeout_s)
        if connection.connect_ex((host, port)) == errno.EINPROGRESS:
            kernel.current.block(timeout_s, connection)
        if connection.remote is None:
            connection.close()
            raise ConnectionRefusedError if connection.has_failed else TimeoutError
        return connection

    def prepare(self, connection: Socket, _host: str, _port: int, timeout_s: float) -> None:
        connection.connect_timeout_s = timeout_s

    def accepted(self, connection: Socket, _host: str, _port: int) -> Socket:
        connection.has_small_buffer = self.has_small_buffers
        return connection

    async def identify(self, connection: Socket, client_id: str) -> None:
        """Do nothing: here each client has a host of its own, whose links can be cut."""

    async def wait_readable(self, connection: Socket) -> None:
        await trio.lowlevel.wait_readable(connection)


network = Network()
