"""Client sockets: their poller, output that waits, sending to many at once, and a close that loses no reply.

These are the parts of `client_port`, which reads the requests.
"""

import os
import select
import selectors
import socket
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from queue import SimpleQueue
from typing import TypeAlias

from coordination.processors.connection import Connection
from coordination.server.tls_socket import ReloadedContext, TlsSocket

# Poller: one epoll object for all client sockets, which a trio task can wait for.
#
# ZooKeeper counterpart: the selectors of NIOServerCnxnFactory.
#
# `Poller.fileno()` is itself a descriptor that is readable while any of the sockets is ready. So a single trio task
# waits for all sockets at once. With a task per connection, every request on a quiet connection costs a task switch
# (8 to 15 us), and a change for 1,000 watchers wakes 1,000 tasks (37 ms, against 8 ms for sending directly).
#
# Polling is level-triggered: a socket that still has unread input is reported again.

ReadySockets: TypeAlias = list[tuple[int, int]]
"""Descriptors with the events that they are ready for: READABLE, WRITABLE or both."""

READY_MAX = 1000
"""`ready` returns at most this many sockets. Sockets that were left out come first next time."""

if hasattr(select, "epoll"):

    class Poller:
        """The poller on Linux."""

        def __init__(self) -> None:
            self._epoll = select.epoll()

        def fileno(self) -> int:
            return self._epoll.fileno()

        def add(self, fd: int) -> None:
            self._epoll.register(fd, select.EPOLLIN)

        def change(self, fd: int, *, read: bool, write: bool) -> None:
            self._epoll.modify(fd, (select.EPOLLIN if read else 0) | (select.EPOLLOUT if write else 0))

        def remove(self, fd: int) -> None:
            self._epoll.unregister(fd)

        def ready(self) -> ReadySockets:
            """Return the sockets that are ready now, without waiting."""
            return self._epoll.poll(0, READY_MAX)

        def close(self) -> None:
            self._epoll.close()

    READABLE = select.EPOLLIN | select.EPOLLHUP | select.EPOLLERR
    WRITABLE = select.EPOLLOUT

else:  # pragma: no cover - macOS and BSD

    class Poller(selectors.DefaultSelector):  # type: ignore[no-redef]
        """The same with the standard library's selector, which is kqueue there."""

        def add(self, fd: int) -> None:
            self.register(fd, READABLE)

        def change(self, fd: int, *, read: bool, write: bool) -> None:
            self.remove(fd)
            if read or write:
                self.register(fd, (READABLE if read else 0) | (WRITABLE if write else 0))

        def remove(self, fd: int) -> None:
            if fd in self.get_map():
                self.unregister(fd)

        def ready(self) -> ReadySockets:
            return [(key.fd, mask) for key, mask in self.select(0)]  # no limit here

    READABLE, WRITABLE = selectors.EVENT_READ, selectors.EVENT_WRITE


@dataclass(slots=True)
class Traffic:
    """Counters of the client port, since the start or the last `srst`."""

    bytes_received: int = 0
    bytes_sent: int = 0
    rejected: int = 0
    dropped: int = 0
    sessionless_expired: int = 0
    handshakes_failed: int = 0
    handshakes_exceeded: int = 0
    word_bytes: int = 0
    """Bytes sent as answers to four letter words."""
    pauses: int = 0
    """How often reading stopped because too many txns were in flight."""


@dataclass(slots=True, eq=False)
class Listener:
    """A listening socket. With a context, its clients speak TLS."""

    sock: socket.socket
    context: ReloadedContext | None = None
    verify_client_host: bool = False
    port_unification: bool = False
    """Clients may speak TLS or not; their first byte says which (client.portUnification)."""

    def tls_socket(self, sock: socket.socket, host: str) -> TlsSocket:
        assert self.context is not None
        return TlsSocket(sock, self.context.current(), client_hosts=(host,) if self.verify_client_host else ())


class Client:
    """One client socket, with the output that the socket has not taken yet."""

    __slots__ = (
        "connection",
        "fd",
        "host",
        "in_fair_queue",
        "port",
        "reading",
        "sock",
        "tls",
        "tls_or_plain",
        "unsent",
        "unsent_bytes",
        "unsent_next",
        "writing",
    )

    def __init__(self, sock: socket.socket, host: str, port: int, connection: Connection) -> None:
        """`host`: the address as `acl.java_text` writes it."""
        self.sock = sock
        self.tls: TlsSocket | None = None
        self.tls_or_plain: Listener | None = None
        """Set until the first byte says whether this client speaks TLS."""
        self.fd = sock.fileno()
        self.host = host
        self.port = port
        self.connection = connection
        self.unsent = b""
        """The bytes that are being sent."""
        self.unsent_next = bytearray()
        """The bytes that follow `unsent`."""
        self.unsent_bytes = 0
        """The size of both."""
        self.reading = True
        self.writing = False
        self.in_fair_queue = False

    @property
    def address(self) -> str:
        """Host and port as Java prints them."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def interest(self) -> int:
        """The interest set of java.nio: 1 to read, 4 to write."""
        return (1 if self.reading else 0) | (4 if self.writing else 0)


CLIENT_BYTES_MAX = 16 << 20
ALL_BYTES_MAX = 256 << 20
LAST_REPLY_MS = 10_000


class SendBuffers:
    """Send buffers: output that a client's socket has not taken yet, and its limits.

    ZooKeeper counterpart: NIOServerCnxn.outgoingBuffers, which have no limit.

    (1) A client is sent `unsent`, then `unsent_next`, then its connection's `out`.
    (2) A client is over the limit when more than CLIENT_BYTES_MAX wait behind the data that is being sent. So a single
        reply may be larger than the limit.
    (3) When all buffers together exceed ALL_BYTES_MAX, the client that has kept data waiting longest is over the limit.
    (4) A connection that is closing has LAST_REPLY_MS to take its last reply.
    (5) Appending to a buffer takes constant time, however much it holds.
    """

    def __init__(self) -> None:
        self._bytes = 0
        self._waiting: dict[Client, None] = {}  # clients with data here, the longest waiting first
        self._deadlines: dict[Client, int] = {}  # of clients whose connection is closing, the earliest first

    def keep(self, client: Client, rest: bytes, now_ms: int) -> None:
        """Keep `rest`, which the socket did not take, and the connection's output after it."""
        out = client.connection.out
        if out:
            client.unsent_next += b"".join(out)
            out.clear()
        self._set_unsent(client, rest)
        if client.connection.closing:
            self._deadlines.setdefault(client, now_ms + LAST_REPLY_MS)

    def sent(self, client: Client) -> None:
        """The socket has taken everything."""
        self._set_unsent(client, b"")

    def forget(self, client: Client) -> None:
        """Drop the data of a client that is disconnected."""
        self._deadlines.pop(client, None)
        client.unsent_next.clear()
        self._set_unsent(client, b"")

    def over_limit(self, client: Client) -> Iterator[Client]:
        """Yield the clients to disconnect after `keep(client, ...)`.

        The caller must `forget` each one before it asks for the next.
        """
        if client.unsent_bytes - len(client.unsent) > CLIENT_BYTES_MAX:
            yield client
        while self._bytes > ALL_BYTES_MAX:
            yield next(iter(self._waiting))

    def next_deadline(self) -> int | None:
        return next(iter(self._deadlines.values()), None)

    def overdue(self, now_ms: int) -> list[Client]:
        """Clients that did not take their last reply in time."""
        return [client for client, deadline_ms in self._deadlines.items() if deadline_ms <= now_ms]

    def _set_unsent(self, client: Client, rest: bytes) -> None:
        client.unsent = rest
        unsent_bytes = len(rest) + len(client.unsent_next)
        self._bytes += unsent_bytes - client.unsent_bytes
        client.unsent_bytes = unsent_bytes
        if unsent_bytes:
            self._waiting[client] = None
        else:
            self._waiting.pop(client, None)


CONNECTIONS_MIN = 200
"""With fewer connections, waking the threads takes longer than they save."""
_CORES = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
HELPERS = min(3, _CORES) if _CORES > 1 else 0
"""How many threads work beside the caller. Three are the most that make sense, because each one needs the interpreter
lock for a sixth of its time."""


class _Batch:
    """The connections of one call of `send`. `deque.popleft` is atomic, so each connection is taken once."""

    def __init__(self, clients: Mapping[int, Client], connections: Iterable[Connection]) -> None:
        self._clients = clients
        self._connections = deque(dict.fromkeys(connections))
        self.bytes_sent: list[int] = []
        """One number for each thread that took part."""
        self.error: BaseException | None = None

    def work(self) -> None:
        find, connections = self._clients.get, self._connections
        bytes_sent = 0
        try:
            while connections:
                try:
                    connection = connections.popleft()
                except IndexError:
                    break  # another thread took the last one
                out = connection.out
                client = find(connection.key)
                if client is None or client.connection is not connection or not out:
                    continue
                if client.unsent or client.tls is not None:
                    continue
                data = out[0] if len(out) == 1 else b"".join(out)
                try:
                    sent = client.sock.send(data)
                except OSError:
                    continue  # the caller will get the same error, and close the client
                bytes_sent += sent
                out.clear()
                if sent < len(data):
                    out.append(data[sent:])
        except BaseException as error:
            self.error = error
            connections.clear()
        self.bytes_sent.append(bytes_sent)


class Broadcast:
    """Broadcast: several threads send to many clients at once, for example a watch event to a thousand watchers.

    ZooKeeper counterpart: the worker threads of NIOServerCnxnFactory.

    A send on a socket that was not used for a while takes 10 to 20 us in the kernel, without the interpreter lock. On a
    socket in constant use it takes 3 us; the rest is memory that is not in the caches. With two cores and a thousand
    watchers, threads shorten the time from the change to the last event by a quarter.

    The threads and the caller take connections from one queue, one by one. So a thread that gets no processor delays
    nobody.

    (1) While `send` runs, each client belongs to one thread. After it returns, all belong to the caller.
    (2) The bytes of a client leave in the order of its output.
    (3) Clients with TLS or with unsent data are skipped, and bytes that a socket does not take stay in the output. The
        caller then sends to those clients itself.
    """

    def __init__(self, helpers: int = HELPERS) -> None:
        self._helpers = helpers
        self._threads: list[threading.Thread] = []
        self._at_work: list[threading.Lock] = []
        self._batches: SimpleQueue[_Batch | None] = SimpleQueue()

    def send(self, clients: Mapping[int, Client], connections: Iterable[Connection]) -> int:
        """Send the output of `connections`; return how many bytes the sockets took.

        `clients` are the open clients by the keys of their connections. An error that is not about a socket is raised,
        and nothing more is sent.
        """
        if len(self._threads) < self._helpers:
            self._start()
        batch = _Batch(clients, connections)
        for _ in self._threads:
            self._batches.put(batch)
        batch.work()
        for lock in self._at_work:  # wait for the threads; one that starts later finds an empty queue
            with lock:
                pass
        if batch.error is not None:
            raise batch.error
        return sum(batch.bytes_sent)

    def close(self) -> None:
        """End the threads."""
        for _ in self._threads:
            self._batches.put(None)
        for thread in self._threads:
            thread.join()
        self._threads.clear()
        self._at_work.clear()

    def _start(self) -> None:
        while len(self._threads) < self._helpers:
            lock = threading.Lock()
            thread = threading.Thread(target=self._run, args=(lock,), name="broadcast", daemon=True)
            try:
                thread.start()
            except RuntimeError:  # the system permits no more threads; the others are enough
                self._helpers = len(self._threads)
                return
            self._at_work.append(lock)
            self._threads.append(thread)

    def _run(self, at_work: threading.Lock) -> None:
        while (batch := self._batches.get()) is not None:
            with at_work:
                batch.work()


DRAIN_BYTES_MAX = 4 << 20
DRAIN_MS = 2000
LINGERING_MAX = 512
_RECEIVE_BYTES = 65536


@dataclass(slots=True)
class _Lingering:
    sock: socket.socket
    deadline_ms: int
    bytes_left: int


class LingeringClose:
    """Lingering close: a socket is half closed, and drained until the client closes it too.

    nginx counterpart: lingering_close. ZooKeeper closes at once, and sometimes loses the last reply.

    When a socket with unread input is closed, the kernel sends a reset. A reset makes the client's kernel discard what
    the client has not read yet: the reply to its closeSession, the notice that its session has expired, or a rejection.

    (1) The client sees the end of the stream at once, after everything that was sent.
    (2) Draining is limited: DRAIN_BYTES_MAX and DRAIN_MS per socket, and LINGERING_MAX sockets.
    """

    def __init__(self, poller: Poller, on_close: Callable[[], None] = lambda: None) -> None:
        """`on_close` is called each time a descriptor is closed."""
        self._poller = poller
        self._on_close = on_close
        self._by_fd: dict[int, _Lingering] = {}  # the earliest deadline first

    def __len__(self) -> int:
        return len(self._by_fd)

    def __contains__(self, fd: int) -> bool:
        return fd in self._by_fd

    def add(self, sock: socket.socket, now_ms: int) -> None:
        """Half close a socket whose output has been sent. The poller must not hold it any more."""
        if len(self._by_fd) >= LINGERING_MAX:
            self._close(next(iter(self._by_fd)))
        try:
            sock.shutdown(socket.SHUT_WR)
        except OSError:
            sock.close()  # the client has closed it already
            self._on_close()
            return
        self._poller.add(sock.fileno())
        self._by_fd[sock.fileno()] = _Lingering(sock, now_ms + DRAIN_MS, DRAIN_BYTES_MAX)

    def drain(self, fd: int) -> None:
        """Discard the input of a readable socket; close it at the end of the stream or at the limit."""
        lingering = self._by_fd[fd]
        try:
            received = len(lingering.sock.recv(_RECEIVE_BYTES))
        except BlockingIOError:
            return
        except OSError:
            received = 0
        lingering.bytes_left -= received
        if not received or lingering.bytes_left <= 0:
            self._close(fd)

    def next_deadline(self) -> int | None:
        for lingering in self._by_fd.values():
            return lingering.deadline_ms
        return None

    def tick(self, now_ms: int) -> None:
        """Close the sockets whose clients took too long."""
        for fd in [fd for fd, lingering in self._by_fd.items() if lingering.deadline_ms <= now_ms]:
            self._close(fd)

    def close(self) -> None:
        for fd in list(self._by_fd):
            self._close(fd)

    def _close(self, fd: int) -> None:
        lingering = self._by_fd.pop(fd)
        self._poller.remove(fd)
        lingering.sock.close()
        self._on_close()
