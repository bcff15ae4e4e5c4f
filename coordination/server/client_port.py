"""The client port: moves bytes between the client sockets and the request pipeline.

The server loop (`server_loop`) calls `receive` with the sockets that are ready, and `send` with the connections that
have output. One task serves all sockets, and each wake-up processes every ready connection with one log write, one sync
and one send per connection. Many writes thus share one sync (group commit), and an idle session needs no task.

* Each connection's output is sent in order. Bytes that do not fit into the socket wait in `SendBuffers`.
* The server stops reading from a client that does not read its replies, and disconnects it if too much output
  accumulates.
* No client can starve the others: `receive` reads at most RECEIVE_BYTES per socket, and clients with expensive requests
  take turns (`FairQueue`).
* A client that sends no ConnectRequest is disconnected after a timeout (`ConnectionLimits`).
* The last reply reaches the client before the connection closes (`LingeringClose`).
* The server stops reading from a client that has more than WAITING_MAX requests queued behind its own write.

ZooKeeper counterparts: NIOServerCnxnFactory, its SelectorThread, and NIOServerCnxn.
"""

import os
import socket
import time
from collections import deque
from collections.abc import Iterable, Sequence
from contextlib import suppress

from coordination.auth.acl import java_text
from coordination.faults.sockets import network, source_of
from coordination.processors.connection import REVALIDATING, Connection
from coordination.processors.pipeline import Pipeline
from coordination.server.client_listeners import Acceptor, ConnectionLimits, TlsHandshakes
from coordination.server.client_sockets import (
    CONNECTIONS_MIN,
    READABLE,
    RECEIVE_BYTES,
    WRITABLE,
    Broadcast,
    Client,
    LingeringClose,
    Listener,
    Poller,
    SendBuffers,
    Traffic,
)
from coordination.server.server_config import ClientPortSettings
from coordination.server.server_log import ServerLog
from coordination.server.tls_socket import TlsSocket

EXPENSIVE_NS = 10_000_000


class FairQueue:
    """Makes clients with expensive requests wait until the other ready clients have been served.

    * A client is queued if serving it took at least EXPENSIVE_NS, or if its output buffer is full. While it is queued,
      the server does not read or process its requests.
    * The server loop takes one client from the queue per iteration. However many clients send expensive requests, only
      one of them delays each iteration.

    ZooKeeper achieves the same with worker threads.
    """

    def __init__(self) -> None:
        self._queue: deque[Client] = deque()

    def __bool__(self) -> bool:
        return bool(self._queue)

    def add_if_expensive(self, client: Client, took_ns: int) -> bool:
        """Queue the client if serving it was slow or its output buffer is full. Return True if this call queued it."""
        if client.in_fair_queue or (took_ns < EXPENSIVE_NS and not client.connection.stalled):
            return False
        client.in_fair_queue = True
        self._queue.append(client)
        return True

    def next(self) -> Client | None:
        """Remove and return the client that has waited longest, or None. The client may have disconnected meanwhile."""
        if not self._queue:
            return None
        client = self._queue.popleft()
        client.in_fair_queue = False
        return client


WAITING_MAX = 2000


def _awaits_reply(connection: Connection) -> bool:
    """Return True if the connection's deferred requests must wait for a commit or for the leader."""
    return bool(connection.waiting) or connection.phase is REVALIDATING


class ClientPort:
    def __init__(
        self, pipeline: Pipeline, listeners: Sequence[Listener], server_log: ServerLog, settings: ClientPortSettings
    ) -> None:
        self._pipeline = pipeline
        self._server_log = server_log
        self.settings = settings
        self.traffic = Traffic()
        self.poller = Poller()
        self.writers: set[Connection] = set()
        """Connections that sent requests in this loop iteration and now wait for a commit. Reset by the server loop."""
        self._clients: dict[int, Client] = {}
        self._handshakes = TlsHandshakes(self.traffic, server_log, pipeline, settings.handshakes_max)
        self._acceptor = Acceptor(listeners, self.poller, lambda reason: self._reject("", reason))
        self._lingering = LingeringClose(self.poller, self._acceptor.resume)
        self._limits = ConnectionLimits(settings)
        self._send_buffers = SendBuffers()
        self._broadcast = Broadcast()
        self.fair_queue = FairQueue()
        self.paused = False
        """True while reading from all clients is paused, because too many txns are in flight."""
        self._unread: set[Client] = set()  # clients that are not read from because the server is behind

    @property
    def connection_count(self) -> int:
        return len(self._clients)

    @property
    def clients(self) -> Iterable[Client]:
        """All connected clients, oldest first."""
        return self._clients.values()

    @property
    def handshake_count(self) -> int:
        return len(self._handshakes.in_progress)

    def count_ready_clients(self) -> int:
        """Return the number of clients whose sockets are ready for I/O."""
        return sum(1 for fd, _ in self.poller.ready() if fd in self._clients)

    def open(self) -> None:
        self._acceptor.resume()

    def close(self) -> None:
        """Disconnect all clients. Their sessions remain valid."""
        for client in list(self._clients.values()):
            self._close(client)
        self._lingering.close()
        self._broadcast.close()
        self.poller.close()

    # --- receiving

    def receive(self, ready: Iterable[tuple[int, int]]) -> None:
        """Read, write or accept on each ready socket. `ready` holds the poller's (descriptor, events) pairs."""
        clients = self._clients
        for fd, events in ready:
            client = clients.get(fd)
            if client is not None:
                if events & READABLE:
                    self._receive(client)
                if events & WRITABLE and client.writing:
                    self._send(client)
            elif fd in self._lingering:
                self._lingering.drain(fd)
            elif fd in self._acceptor:
                self._accept(fd)

    def _receive(self, client: Client) -> None:
        try:
            if client.tls_or_plain is not None and (rejection := self._handshakes.detect(client, client.tls_or_plain)):
                self._reject(client.host, rejection)
                self._close(client)
                return
            data = client.sock.recv(RECEIVE_BYTES) if client.tls is None else self._decrypt(client, client.tls)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if data:
            self.traffic.bytes_received += len(data)
            connection = client.connection
            begin = time.perf_counter_ns()
            self._pipeline.receive(connection, data)
            if self.fair_queue.add_if_expensive(client, time.perf_counter_ns() - begin):
                self._update_interest(client)
                self._send(client)  # send now, so that large replies do not pile up in memory
            elif len(connection.waiting) > WAITING_MAX:
                self._update_interest(client)
            if connection.waiting:
                self.writers.add(connection)
        else:
            self._close(client)

    def _decrypt(self, client: Client, tls: TlsSocket) -> bytes:
        data = self._handshakes.receive(client, tls)
        if tls.pending:
            self._keep_unsent(client, client.unsent)
        if data is None:
            raise BlockingIOError
        return data

    def serve_next(self) -> None:
        """Resume serving the client at the head of the fair queue."""
        client = self.fair_queue.next()
        if client is not None and self._clients.get(client.fd) is client:
            if not client.writing:
                self._send(client)
            if self._clients.get(client.fd) is client:
                self._update_interest(client)

    # --- sending

    def send(self, connections: Sequence[Connection]) -> None:
        """Send the output of these connections, and buffer whatever their sockets do not accept."""
        clients = self._clients
        connections = list(dict.fromkeys(connections))  # a writer is listed for its request and again for its reply
        if len(connections) >= CONNECTIONS_MIN:
            self.traffic.bytes_sent += self._broadcast.send(clients, connections)
        for connection in connections:
            client = clients.get(connection.key)
            if client is not None and client.connection is connection:
                self._send(client)

    def _send(self, client: Client) -> None:
        connection, tls = client.connection, client.tls
        out = connection.out
        if client.unsent:
            data = client.unsent
        elif out:
            data = out[0] if len(out) == 1 else b"".join(out)
            out.clear()
        elif (tls is not None and tls.pending) or connection.stalled:
            data = b""
        else:
            if connection.closing:
                self._close(client, linger=True)
            elif not client.reading:  # `Broadcast` has already sent the output, so reading may resume
                self._update_interest(client)
            return
        while True:
            try:
                sent = client.sock.send(data) if tls is None else tls.send(data)
            except BlockingIOError:
                sent = 0
            except OSError:
                self._close(client)
                return
            self.traffic.bytes_sent += sent
            if sent < len(data):
                self._keep_unsent(client, data[sent:])
                return
            if client.unsent_next:
                out.insert(0, bytes(client.unsent_next))
                client.unsent_next.clear()
            if not out and connection.stalled and not _awaits_reply(connection) and not client.in_fair_queue:
                begin = time.perf_counter_ns()
                self._pipeline.resume(connection)
                self.fair_queue.add_if_expensive(client, time.perf_counter_ns() - begin)
            if not out:
                break
            data = b"".join(out)
            out.clear()
        if client.unsent_bytes:
            self._send_buffers.sent(client)
        if tls is not None and tls.pending:
            self._keep_unsent(client, b"")
        elif connection.closing:
            self._close(client, linger=True)
        elif client.writing or not client.reading:
            client.writing = False
            self._update_interest(client)

    def _keep_unsent(self, client: Client, rest: bytes) -> None:
        self._send_buffers.keep(client, rest, self._pipeline.now_ms)
        for slow in self._send_buffers.over_limit(client):
            self._server_log.write("slow_reader_closed", host=slow.host, session_id=slow.connection.session_id)
            self._close(slow)
        if self._clients.get(client.fd) is client and not client.writing:
            client.writing = True
            self._update_interest(client)

    # --- flow control

    def _update_interest(self, client: Client) -> None:
        """Update the events (readable, writable) that the poller watches on this client's socket."""
        connection = client.connection
        full = client.in_fair_queue or connection.stalled or len(connection.waiting) > WAITING_MAX
        client.reading = not (client.writing or full or self.paused)
        if client.reading or client.writing:
            self._unread.discard(client)
        else:
            self._unread.add(client)
        self.poller.change(client.fd, read=client.reading, write=client.writing)

    def pause(self, paused: bool) -> None:
        """Pause reading from all clients while the txn log catches up, or resume reading."""
        self.paused = paused
        if paused:
            self.traffic.pauses += 1
        for client in list(self._clients.values()):
            self._update_interest(client)

    @property
    def unread_connections(self) -> list[Connection]:
        """The connections that are not being read from because the server is overloaded."""
        return [client.connection for client in self._unread]

    # --- accepting and closing

    def _accept(self, listener_fd: int) -> None:
        now_ms = self._pipeline.now_ms
        for sock, (address, port, *_), listener in self._acceptor.accept(listener_fd, now_ms):
            host = java_text(address)
            rejection = self._limits.rejection(host, len(self._clients), len(self._lingering))
            if not rejection and listener.context is not None and not listener.port_unification:
                rejection = self._handshakes.rejection()
            if rejection:
                self._reject(host, rejection)
                sock.close()
                continue
            if source_of(host, port):
                sock = network.accepted(sock, host, port)
            if self.settings.keep_alive:
                with suppress(OSError):  # on macOS, if the client has reset the connection
                    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            connection = self._pipeline.opened(sock.fileno(), host, os.urandom(18).hex())
            client = self._clients[sock.fileno()] = Client(sock, host, port, connection)
            self._handshakes.accepted(client, listener)
            self._limits.opened(connection, now_ms)
            self.poller.add(client.fd)
            if self.paused:
                self._update_interest(client)

    def _reject(self, host: str, reason: str) -> None:
        """Count and log a rejected connection. `host` is empty if accept() itself failed."""
        self.traffic.rejected += 1
        fields = {"host": host} if host else {}
        self._server_log.write("connection_refused", **fields, reason=reason)

    def _close(self, client: Client, *, linger: bool = False) -> None:
        """Close a client's socket. Pass `linger` after all output was sent, to give the client time to read it."""
        if self._clients.pop(client.fd, None) is None:
            return
        self.traffic.dropped += 1
        self._pipeline.closed(client.connection)
        self._send_buffers.forget(client)
        self._unread.discard(client)
        self._limits.closed(client.connection)
        self._handshakes.in_progress.discard(client)
        self.poller.remove(client.fd)
        if client.tls is not None:
            client.tls.send_close_notify()
        if linger:
            self._lingering.add(client.sock, self._pipeline.now_ms)
        else:
            client.sock.close()
        self._acceptor.resume()

    # --- time

    def next_deadline(self) -> int | None:
        """Return the time at which `tick` must next be called, in ms on the server's clock, or None."""
        deadlines = (
            self._limits.next_deadline(),
            self._send_buffers.next_deadline(),
            self._lingering.next_deadline(),
            self._acceptor.next_deadline(),
        )
        return min((each for each in deadlines if each is not None), default=None)

    def tick(self, now_ms: int) -> None:
        """Close the connections that have timed out, and resume accepting if its pause has ended."""
        for connection in self._limits.overdue(now_ms):
            self.traffic.sessionless_expired += 1
            self._close(self._clients[connection.key])
        for client in self._send_buffers.overdue(now_ms):
            self._close(client)
        self._lingering.tick(now_ms)
        self._acceptor.tick(now_ms)
