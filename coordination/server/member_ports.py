"""Network I/O between ensemble members: the election port for notifications, and the quorum port for Zab."""

import socket
import ssl
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from itertools import count

import trio

from coordination.errors import RemoteProtocolError
from coordination.faults.sockets import accept as accept_connection
from coordination.faults.sockets import network
from coordination.properties import ALL_ADDRESSES, ALL_ADDRESSES_IPV6
from coordination.server.client_listeners import listen
from coordination.server.client_sockets import READABLE, WRITABLE, Poller
from coordination.server.ensemble_config import EnsembleSettings
from coordination.server.server_config import Config
from coordination.server.server_log import ServerLog
from coordination.server.tls_socket import MemberTls, TlsSocket, failure_reason
from coordination.zab.leader_election import Notification, NotificationReader, Opening, ServerState, decode_opening
from coordination.zab.membership import Address
from coordination.zab.quorum_peer import QuorumPeer

# The sockets between members are non-blocking and share the server loop's poller with the client sockets. Only
# connecting happens in a thread, because resolving a host name may take seconds.

RECEIVE_BYTES = 1 << 18
SEND_BYTES = 1 << 20


class MemberSocket:
    """A non-blocking connection to another member, with its send buffer."""

    def __init__(
        self,
        sock: socket.socket,
        sockets: MemberSockets,
        on_data: Callable[[bytes], None] = lambda data: None,
        on_close: Callable[[], None] = lambda: None,
        *,
        host: str | None = None,
    ) -> None:
        """Register `sock` with `sockets`.

        `on_close` is called if the peer closes the connection or it fails, but not after `close`. `host` is the remote
        host of an outgoing connection, and None for an accepted one.
        """
        self.sock = sock
        self._tls: TlsSocket | None = None
        self._may_be_tls = False
        if sockets.tls is not None:
            self._may_be_tls = host is None
            self._tls = None if host is None else sockets.tls.connected(sock, host)
        self.on_data = on_data
        self.on_close = on_close
        self._sockets = sockets
        self._unsent: deque[bytes] = deque()
        self._source: Iterator[bytes] | None = None
        self._on_source_end: Callable[[], None] = lambda: None
        self._closing = False
        sockets.add(self)

    def send(self, data: bytes) -> None:
        """Queue `data` behind any unsent bytes, and send as much as the socket accepts."""
        self._unsent.append(data)
        if len(self._unsent) == 1 and self._source is None:
            self._send()

    @property
    def unsent_bytes(self) -> int:
        return sum(map(len, self._unsent))

    def send_all_of(self, source: Iterator[bytes], on_end: Callable[[], None]) -> None:
        """Stream the chunks of `source`, fetching the next whenever the send buffer is empty. Then call `on_end`."""
        self._source, self._on_source_end = source, on_end
        self._sockets.watch(self.sock.fileno(), writing=True)

    def close(self, *, after_sending: bool = False) -> None:
        """Close the connection immediately or, with `after_sending`, once the send buffer is empty."""
        if after_sending and self._source is None and (self._unsent or (self._tls is not None and self._tls.pending)):
            self._closing = True
        elif self.sock.fileno() >= 0:
            if self._tls is not None:
                self._tls.send_close_notify()
            self._sockets.remove(self.sock.fileno())
            self.sock.close()

    def serve(self, events: int) -> None:
        """Read or write, according to the poller's `events`."""
        if events & READABLE:
            self._receive()
        if events & WRITABLE and self.sock.fileno() >= 0:
            self._send()

    def _receive(self) -> None:
        data: bytes | None
        try:
            if self._may_be_tls and self._sockets.tls is not None:
                self._tls = self._sockets.tls.accepted(self.sock)
                self._may_be_tls = False
            data = self.sock.recv(RECEIVE_BYTES) if self._tls is None else self._tls.receive()
        except BlockingIOError:
            return
        except OSError as error:
            if isinstance(error, ssl.SSLError):
                self._sockets.server_log.write("member_tls_refused", reason=failure_reason(error))
            data = b""
        if self._tls is not None and self._unsent and data != b"":
            self._send()  # the TLS handshake may have just completed
        if data:
            self.on_data(data)  # on the quorum port: QuorumPeer.receive
        elif data is not None:
            self._lost()

    def _lost(self) -> None:
        self.close()
        self.on_close()

    def _send(self) -> None:
        """Send as much buffered data as the socket accepts.

        At most one snapshot chunk is fetched per call, so that a transfer does not starve the clients.
        """
        unsent, tls, piece_read = self._unsent, self._tls, False
        try:
            if tls is not None:
                tls.flush()
            while unsent or not piece_read:
                if not unsent:
                    piece_read = True
                    if not self._read_source():
                        break
                data = self._next_bytes()
                try:
                    sent = self.sock.send(data) if tls is None else tls.send(data)
                except BlockingIOError:
                    sent = 0
                if sent < len(data):
                    unsent.appendleft(data[sent:])
                if not sent:
                    break
        except OSError:
            self._lost()
            return
        # With TLS, wait for writability only if encrypted bytes are pending: the handshake may need input first.
        waits = self._source is not None or (bool(unsent) if tls is None else tls.pending)
        if self._closing and not unsent and not waits:
            self.close()
        else:
            self._sockets.watch(self.sock.fileno(), writing=waits)

    def _next_bytes(self) -> bytes:
        """Remove and return about SEND_BYTES from the send buffer.

        The limit bounds the copying after a partial send.
        """
        unsent, chunks, size = self._unsent, [], 0
        while unsent and size < SEND_BYTES:
            chunks.append(unsent.popleft())
            size += len(chunks[-1])
        return chunks[0] if len(chunks) == 1 else b"".join(chunks)

    def _read_source(self) -> bool:
        """Move the next snapshot chunk into the send buffer. Return False if there is none."""
        if self._source is None:
            return False
        piece = next(self._source, None)
        if piece is None:
            self._source = None
            self._on_source_end()
        else:
            self._unsent.append(piece)
        return piece is not None


class MemberSockets:
    """Manages all sockets of the quorum and election ports, and opens outgoing connections in threads."""

    def __init__(
        self,
        poller: Poller,
        nursery: trio.Nursery,
        on_event: Callable[[], None],
        tls: MemberTls | None,
        server_log: ServerLog,
        *,
        keep_alive: bool = False,
    ) -> None:
        """Use the server loop's `poller` for all sockets.

        `on_event` is called to wake the server loop when a connection attempt finishes. If `tls` is None, the
        connections are unencrypted.
        """
        self.tls = tls
        self.server_log = server_log
        self._keep_alive = keep_alive
        self._unresolved: set[str] = set()  # unresolvable host names that were already logged
        self._poller = poller
        self._nursery = nursery
        self._on_event = on_event
        self._connections: dict[int, MemberSocket] = {}
        self._listeners: dict[int, tuple[socket.socket, Callable[[socket.socket], None]]] = {}
        self._writing: set[int] = set()
        self._results: deque[tuple[Callable[[socket.socket | None], None], socket.socket | None]] = deque()

    @property
    def has_results(self) -> bool:
        """True if a connection attempt has finished and its callback has not run yet."""
        return bool(self._results)

    def receive(self, ready: Iterable[tuple[int, int]]) -> None:
        """Run the callbacks of finished connection attempts, then serve the member sockets that are in `ready`."""
        while self._results:
            connected, sock = self._results.popleft()
            connected(sock)
        connections, listeners = self._connections, self._listeners
        for fd, events in ready:
            if (connection := connections.get(fd)) is not None:
                connection.serve(events)
            elif fd in listeners:
                self._accept(*listeners[fd])

    def add(self, connection: MemberSocket) -> None:
        if self._keep_alive:
            with suppress(OSError):  # fails on macOS if the peer has already closed
                connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        fd = connection.sock.fileno()
        self._connections[fd] = connection
        self._poller.add(fd)

    def remove(self, fd: int) -> None:
        del self._connections[fd]
        self._writing.discard(fd)
        self._poller.remove(fd)

    def watch(self, fd: int, *, writing: bool) -> None:
        """Enable or disable polling `fd` for writability."""
        if writing != (fd in self._writing):
            (self._writing.add if writing else self._writing.discard)(fd)
            self._poller.change(fd, read=True, write=writing)

    def listen(self, listener: socket.socket, accepted: Callable[[socket.socket], None]) -> None:
        """Call `accepted` with each incoming connection on `listener`."""
        self._listeners[listener.fileno()] = listener, accepted
        self._poller.add(listener.fileno())

    def _accept(self, listener: socket.socket, accepted: Callable[[socket.socket], None]) -> None:
        try:
            sock, (host, port, *_) = accept_connection(listener)
        except OSError:  # the connection was aborted, or file descriptors ran out; the peer will retry
            return
        accepted(network.accepted(sock, host, port))

    def connect(self, address: Address, timeout_ms: int, connected: Callable[[socket.socket | None], None]) -> None:
        """Connect in the background, then call `connected` with the socket, or with None if the attempt failed."""

        async def run() -> None:
            dial = partial(network.dial, address.host, address.port, timeout_ms / 1000)
            sock: socket.socket | None = None
            try:
                sock = await trio.to_thread.run_sync(dial, abandon_on_cancel=True)
                self._unresolved.discard(address.host)
            except (socket.gaierror, UnicodeError) as error:
                if address.host not in self._unresolved:
                    self._unresolved.add(address.host)
                    message = f"cannot resolve the host name {address.host} ({error}). Check its server.N line and DNS"
                    self.server_log.write("member_unresolved", host=address.host, what=message)
            except OSError:
                pass
            self._results.append((connected, sock))
            self._on_event()

        self._nursery.start_soon(run)


def open_member_listeners(config: Config, ports: ExitStack) -> list[socket.socket]:
    """Open the listening sockets of the quorum and election ports; none if standalone. Raises `PortTakenError`."""
    ensemble = config.ensemble
    if ensemble is None:
        return []
    own = ensemble.configuration.members[ensemble.my_id]
    return [
        ports.enter_context(listen(listen_host(ensemble, address), address.port, hint=address_hint(own.id)))
        for address in (own.quorum_address, own.election_address)
    ]


def address_hint(my_id: int) -> str:
    """Return the advice for a member that cannot bind its quorum port or its election port."""
    return f"It is the address of server.{my_id}: check that line, and that no other member has {my_id} in myid."


def listen_host(ensemble: EnsembleSettings, own: Address) -> str:
    """Return the host to bind a member port to. The wildcard is dual-stack unless all members have IPv4 addresses."""
    if not ensemble.listen_on_all_addresses and own.host not in ("", ALL_ADDRESSES):
        return own.host
    only_ipv4 = all(set(host) <= set("0123456789.") for host in ensemble.hosts)
    return ALL_ADDRESSES if only_ipv4 or not socket.has_dualstack_ipv6() else ALL_ADDRESSES_IPV6


class ElectionPort:
    """Maintains one connection to each other member, for election notifications.

    Of two members, the one with the larger id opens the connection that is kept. The other one requests it by opening a
    short-lived connection of its own. A connection is replaced if it stays silent during an election for `timeout_ms`,
    because a firewall may have forgotten it.

    ZooKeeper counterpart: QuorumCnxManager.
    """

    def __init__(
        self, peer: QuorumPeer, listener: socket.socket, sockets: MemberSockets, server_log: ServerLog, timeout_ms: int
    ) -> None:
        self._timeout_ms = timeout_ms
        self._peer = peer
        self._sockets = sockets
        self._server_log = server_log
        self._my_address = peer.configuration.members[peer.my_id].election_address
        self._connections: dict[int, MemberSocket] = {}
        self._connecting: set[int] = set()
        self._unsent: dict[int, Notification] = {}
        """The latest notification for each member that is not connected yet."""
        self._addresses: dict[int, Address] = {}
        """The election addresses that members announced on connecting. Used for members that are not configured."""
        self._silent_since: dict[int, tuple[int, int]] = {}
        """The current epoch and the time in ms at the first vote to which each member has sent nothing back."""
        sockets.listen(listener, self._accept)

    def notify(self, member: int, notification: Notification) -> None:
        """Send a notification, now or as soon as there is a connection."""
        if notification.state is ServerState.LOOKING:
            self._close_if_silent(member)
        connection = self._connections.get(member)
        if connection is not None:
            connection.send(notification.encode())
        else:
            self._unsent[member] = notification
            self._connect(member)

    def _close_if_silent(self, member: int) -> None:
        """Close the connection to a member that has left the votes unanswered for too long.

        The last vote of a successful election needs no answer, so the time counts from zero in each epoch. It must not
        do so in each round, because a round that fails may be shorter than the timeout.
        """
        now_ms, epoch = self._peer.now_ms, self._peer.output.current_epoch
        silent_epoch, since_ms = self._silent_since.get(member, (None, now_ms))
        if silent_epoch != epoch:
            self._silent_since[member] = epoch, now_ms
        elif now_ms - since_ms >= self._timeout_ms and (connection := self._connections.get(member)) is not None:
            connection.close()
            self._lost(member, connection)

    def _connect(self, member: int) -> None:
        known = self._peer.membership.find(member)
        address = self._addresses.get(member) if known is None else known.election_address
        if address is None or member in self._connecting:
            return
        self._connecting.add(member)
        self._sockets.connect(address, self._timeout_ms, partial(self._opened, member, address.host))

    def _opened(self, member: int, host: str, sock: socket.socket | None) -> None:
        self._connecting.discard(member)
        if sock is None:
            return
        opening = Opening(self._peer.my_id, str(self._my_address)).encode()
        if member > self._peer.my_id:  # the member with the larger id will connect back
            connection = MemberSocket(sock, self._sockets, host=host)
            connection.send(opening)
            connection.close(after_sending=True)
        elif member in self._connections:
            sock.close()
        else:
            connection = MemberSocket(sock, self._sockets, host=host)
            self._keep(member, connection, b"", opening)

    def _accept(self, sock: socket.socket) -> None:
        received = bytearray()

        def receive(data: bytes) -> None:
            received.extend(data)
            try:
                decoded = decode_opening(bytes(received))
            except RemoteProtocolError as error:
                self._server_log.write("election_connection_refused", reason=str(error))
                connection.close()
                return
            if decoded is not None:
                opening, size = decoded
                self._identified(opening, connection, bytes(received[size:]))

        connection = MemberSocket(sock, self._sockets, receive)

    def _identified(self, opening: Opening, connection: MemberSocket, rest: bytes) -> None:
        """Handle the `Opening` of an accepted connection: keep it if the sender's id is larger, else connect back."""
        member = opening.server_id
        host, _, port = opening.address.rpartition(":")
        if port.isdecimal():
            self._addresses[member] = Address(host.strip("[]"), int(port))
        if member > self._peer.my_id:
            self._keep(member, connection, rest)
            return
        connection.close()
        if member == self._peer.my_id:
            message = (
                f"a server that calls itself {opening.address} has the same id as this one, {member}. Give each member "
                "its own number in the file myid, and check that no two server.N lines have the same address"
            )
            self._server_log.write("duplicate_myid", member=member, what=message)
            return
        if older := self._connections.pop(member, None):
            older.close()
            self._peer.member_disconnected(member)
        self._connect(member)

    def _keep(self, member: int, connection: MemberSocket, received: bytes, opening: bytes = b"") -> None:
        if older := self._connections.get(member):
            older.close()
        self._connections[member] = connection
        self._silent_since.pop(member, None)
        reader = NotificationReader()

        def receive(data: bytes) -> None:
            self._silent_since.pop(member, None)
            try:
                for notification in reader.receive_data(data):
                    self._peer.notified(member, notification)
            except RemoteProtocolError as error:
                self._server_log.write("election_connection_refused", member=member, reason=str(error))
                connection.close()
                self._lost(member, connection)

        connection.on_data = receive
        connection.on_close = partial(self._lost, member, connection)
        if opening:
            connection.send(opening)
        self._peer.member_connected(member)
        if (unsent := self._unsent.pop(member, None)) is not None:
            connection.send(unsent.encode())
        if received:
            receive(received)

    def _lost(self, member: int, connection: MemberSocket) -> None:
        if self._connections.get(member) is connection:
            del self._connections[member]
            self._peer.member_disconnected(member)


class QuorumPort:
    """The quorum connections: incoming ones from learners, and the outgoing one to the leader.

    ZooKeeper counterparts: Leader.LearnerCnxAcceptor, Learner.connectToLeader.
    """

    def __init__(self, peer: QuorumPeer, listener: socket.socket, sockets: MemberSockets) -> None:
        self._peer = peer
        self._sockets = sockets
        self._numbers = count(1)
        self._connections: dict[int, MemberSocket] = {}
        sockets.listen(listener, self._accept)

    def connect(self, leader: int) -> None:
        """Connect to the leader in the background, and report the result to the `QuorumPeer`."""
        member = self._peer.membership.find(leader)
        assert member is not None, "only a member of the configuration can be elected"
        address = member.quorum_address
        self._sockets.connect(address, self._peer.timing.sync_ms, partial(self._connected, address.host))

    def _connected(self, host: str, sock: socket.socket | None) -> None:
        if sock is None:
            self._peer.leader_unreachable()
        else:
            self._peer.leader_connected(self._add(sock, host))

    def _accept(self, sock: socket.socket) -> None:
        self._peer.learner_connected(self._add(sock))

    def _add(self, sock: socket.socket, host: str | None = None) -> int:
        number = next(self._numbers)
        self._connections[number] = MemberSocket(
            sock, self._sockets, partial(self._peer.receive, number), partial(self._lost, number), host=host
        )
        return number

    def _lost(self, number: int) -> None:
        if self._connections.pop(number, None) is not None:
            self._peer.disconnected(number)

    def send(self, messages: Iterable[tuple[int, bytes]]) -> None:
        """Send (connection, bytes) pairs, combining the messages for each connection into one write."""
        by_connection: dict[int, list[bytes]] = {}
        for number, data in messages:
            by_connection.setdefault(number, []).append(data)
        for number, parts in by_connection.items():
            if (connection := self._connections.get(number)) is not None:
                connection.send(b"".join(parts))

    def send_snapshot(self, number: int, snapshot: Iterator[bytes]) -> None:
        """Stream a snapshot to a learner, one chunk whenever its socket is writable."""
        if (connection := self._connections.get(number)) is not None:
            connection.send_all_of(snapshot, partial(self._peer.snapshot_sent, number))

    def unsent_bytes(self, number: int) -> int:
        """Return the size of a connection's send buffer."""
        connection = self._connections.get(number)
        return 0 if connection is None else connection.unsent_bytes

    def close(self, number: int) -> None:
        """Close a connection and discard its send buffer, which a slow learner might never read."""
        if (connection := self._connections.pop(number, None)) is not None:
            connection.close()
