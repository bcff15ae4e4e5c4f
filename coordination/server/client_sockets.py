"""The building blocks of `client_port`: the poller, send buffers, parallel sends and lingering close."""

import os
import select
import selectors
import socket
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, fields
from queue import SimpleQueue

from coordination.processors.connection import Connection
from coordination.server.tls_socket import ReloadedContext, TlsSocket

# The poller is one epoll object for all client sockets. ZooKeeper counterpart: the selectors of NIOServerCnxnFactory.
#
# `Poller.fileno()` is itself a descriptor, which is readable while any of the sockets is ready, so a single trio task
# can wait for all sockets. With a task per connection, every request on a quiet connection would cost a task switch (8
# to 15 us), and a change with 1,000 watchers would wake 1,000 tasks (37 ms, against 8 ms for sending directly).
#
# Polling is level-triggered: a socket that still has unread input is reported again.

type ReadySockets = list[tuple[int, int]]
"""(descriptor, events) pairs, where the events are READABLE, WRITABLE or both."""

RECEIVE_BYTES = 65536
"""The maximum number of bytes read from a client socket at a time."""
READY_MAX = 1000
"""`Poller.ready` returns at most this many sockets. The remaining ones come first in the next call."""

if hasattr(select, "epoll"):

    class Poller:
        """Polls many sockets with epoll (Linux)."""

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
        """Polls many sockets with the standard library's selector, which uses kqueue on macOS and BSD."""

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
    """Counters of the client port since startup or the last `srst` command."""

    bytes_received: int = 0
    bytes_sent: int = 0
    rejected: int = 0
    dropped: int = 0
    sessionless_expired: int = 0
    handshakes_failed: int = 0
    handshakes_exceeded: int = 0
    word_bytes: int = 0
    """Bytes sent in replies to four letter words."""
    pauses: int = 0
    """How often reading was paused because too many txns were in flight."""

    def reset(self) -> None:
        for counter in fields(self):
            setattr(self, counter.name, 0)


@dataclass(slots=True, eq=False)
class Listener:
    """A listening socket for clients. If `context` is set, it accepts TLS connections."""

    sock: socket.socket
    context: ReloadedContext | None = None
    verify_client_host: bool = False
    port_unification: bool = False
    """Accept both TLS and plain clients, distinguished by their first byte (client.portUnification)."""

    def tls_socket(self, sock: socket.socket, host: str) -> TlsSocket:
        assert self.context is not None
        return TlsSocket(sock, self.context.current(), client_hosts=(host,) if self.verify_client_host else ())


@dataclass(slots=True, eq=False, repr=False)
class Client:
    """The accepted socket of one connected client, with its unsent output."""

    sock: socket.socket
    host: str
    """The client's IP address as formatted by `acl.java_text`."""
    port: int
    connection: Connection
    fd: int = field(init=False)
    tls: TlsSocket | None = None
    tls_or_plain: Listener | None = None
    """With port unification, the client's listener until the first byte shows whether the client uses TLS."""
    unsent: bytes = b""
    """The remainder of a send that the socket accepted only in part."""
    unsent_next: bytearray = field(default_factory=bytearray)
    """Output that is queued behind `unsent`."""
    unsent_bytes: int = 0
    """The total size of `unsent` and `unsent_next`."""
    reading: bool = True
    writing: bool = False
    in_fair_queue: bool = False

    def __post_init__(self) -> None:
        self.fd = self.sock.fileno()

    @property
    def address(self) -> str:
        """The client's host and port, formatted as Java prints them."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def interest(self) -> int:
        """The socket's interest set in java.nio's encoding: 1 for read, 4 for write."""
        return (1 if self.reading else 0) | (4 if self.writing else 0)


CLIENT_BYTES_MAX = 16 << 20
ALL_BYTES_MAX = 256 << 20
LAST_REPLY_MS = 10_000


class SendBuffers:
    """Tracks and limits the output that the clients' sockets have not accepted yet.

    * A client's output is sent in this order: `unsent`, `unsent_next`, then its connection's `out`.
    * A client is over the limit if more than CLIENT_BYTES_MAX are queued behind the send in progress. A single reply
      may therefore be larger than the limit.
    * If all buffers together exceed ALL_BYTES_MAX, the client whose data has waited longest is over the limit.
    * The client of a closing connection has LAST_REPLY_MS to read its last reply.
    * Appending to a buffer takes constant time, regardless of the buffer's size.

    ZooKeeper counterpart: NIOServerCnxn.outgoingBuffers, which is unbounded.
    """

    def __init__(self) -> None:
        self._bytes = 0
        self._waiting: dict[Client, None] = {}  # clients with buffered output, longest waiting first
        self._deadlines: dict[Client, int] = {}  # deadlines of closing connections, earliest first

    def keep(self, client: Client, rest: bytes, now_ms: int) -> None:
        """Buffer `rest`, which the socket did not accept, followed by the connection's remaining output."""
        out = client.connection.out
        if out:
            client.unsent_next += b"".join(out)
            out.clear()
        self._set_unsent(client, rest)
        if client.connection.closing:
            self._deadlines.setdefault(client, now_ms + LAST_REPLY_MS)

    def sent(self, client: Client) -> None:
        """Record that all of the client's buffered output has been sent."""
        self._set_unsent(client, b"")

    def forget(self, client: Client) -> None:
        """Discard the buffered output of a disconnected client."""
        self._deadlines.pop(client, None)
        client.unsent_next.clear()
        self._set_unsent(client, b"")

    def over_limit(self, client: Client) -> Iterator[Client]:
        """Yield the clients that must be disconnected after a call of `keep` for `client`.

        The caller must `forget` each yielded client before it advances the iterator.
        """
        if client.unsent_bytes - len(client.unsent) > CLIENT_BYTES_MAX:
            yield client
        while self._bytes > ALL_BYTES_MAX:
            yield next(iter(self._waiting))

    def next_deadline(self) -> int | None:
        return next(iter(self._deadlines.values()), None)

    def overdue(self, now_ms: int) -> list[Client]:
        """Return the clients that did not read their last reply in time."""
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
"""The minimum number of connections for a parallel send. With fewer, waking the threads costs more than it saves."""
_CORES = os.process_cpu_count() or 1
HELPERS = min(3, _CORES) if _CORES > 1 else 0
"""The number of helper threads for a parallel send.

More than three would not help, because each thread holds the GIL for a sixth of its time.
"""


class _Batch:
    """The work queue of one `Broadcast.send` call. `deque.popleft` is atomic, so no connection is taken twice."""

    def __init__(self, clients: Mapping[int, Client], connections: Iterable[Connection]) -> None:
        self._clients = clients
        self._connections = deque(dict.fromkeys(connections))
        self.bytes_sent: list[int] = []
        """The number of bytes sent by each participating thread."""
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
    """Sends to many clients from several threads, for example a watch event to a thousand watchers.

    A send on a socket that has been idle takes 10 to 20 us in the kernel, with the GIL released. On a busy socket it
    takes 3 us; the difference is cache misses. With two cores and a thousand watchers, the threads cut the time from
    the change to the last event by a quarter.

    The helper threads and the caller take connections one at a time from a shared queue, so a thread that is not
    scheduled does not delay the others.

    * While `send` runs, each client is accessed by only one thread. After it returns, only the caller accesses them.
    * Each client's output is sent in order.
    * Clients that use TLS or have buffered output are skipped, and bytes that a socket does not accept stay in the
      connection's output. The caller must send those itself.

    ZooKeeper counterpart: the worker threads of NIOServerCnxnFactory.
    """

    def __init__(self, helpers: int = HELPERS) -> None:
        self._helpers = helpers
        self._threads: list[threading.Thread] = []
        self._at_work: list[threading.Lock] = []
        self._batches: SimpleQueue[_Batch | None] = SimpleQueue()

    def send(self, clients: Mapping[int, Client], connections: Iterable[Connection]) -> int:
        """Send the output of `connections`, and return the number of bytes sent.

        `clients` maps connection keys to the connected clients. Any exception other than a socket error stops the
        sending and is re-raised.
        """
        if len(self._threads) < self._helpers:
            self._start()
        batch = _Batch(clients, connections)
        for _ in self._threads:
            self._batches.put(batch)
        batch.work()
        for lock in self._at_work:  # wait for the running threads; one that starts later finds the queue empty
            with lock:
                pass
        if batch.error is not None:
            raise batch.error
        return sum(batch.bytes_sent)

    def close(self) -> None:
        """Stop the helper threads and wait for them to exit."""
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
            except RuntimeError:  # the system's thread limit is reached: use the threads that we have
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


@dataclass(slots=True)
class _Lingering:
    sock: socket.socket
    deadline_ms: int
    bytes_left: int


class LingeringClose:
    """Half-closes sockets and drains their input until the client closes too, so that no reply is lost.

    Closing a socket with unread input makes the kernel send a reset. The client's kernel then discards whatever the
    client has not read yet, such as the reply to closeSession, the notice that the session has expired, or an error.

    * The client sees the end of the stream immediately after the last byte that was sent.
    * Draining is limited to DRAIN_BYTES_MAX and DRAIN_MS per socket, and to LINGERING_MAX sockets.

    nginx calls this lingering_close. ZooKeeper closes at once, and sometimes loses the last reply.
    """

    def __init__(self, poller: Poller, on_close: Callable[[], None] = lambda: None) -> None:
        """Use `poller` to drain sockets, and call `on_close` each time a socket is closed."""
        self._poller = poller
        self._on_close = on_close
        self._by_fd: dict[int, _Lingering] = {}  # the earliest deadline first

    def __len__(self) -> int:
        return len(self._by_fd)

    def __contains__(self, fd: int) -> bool:
        return fd in self._by_fd

    def add(self, sock: socket.socket, now_ms: int) -> None:
        """Half-close a socket whose output has been sent. The caller must have removed it from the poller."""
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
            received = len(lingering.sock.recv(RECEIVE_BYTES))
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
        """Close the sockets whose drain timeout has expired."""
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
