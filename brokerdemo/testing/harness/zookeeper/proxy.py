"""A proxy between programs and a ZooKeeper ensemble, which records their requests and lets its owner interfere.

The exercises, the `zookeeper` fixture and `explore` use it to make a rare race occur in every run. They can hold back
one program's requests until another has had its turn, act just before a request or a reply, drop either, and expire a
session.

Unless its owner interferes, the proxy is invisible: it forwards every byte in order, including requests that it cannot
decode, and it forwards the end of either direction only after the bytes that came before it.
"""

import math
import socket
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from functools import partial
from itertools import count, groupby
from typing import NamedTuple

import trio

from brokerdemo.testing.harness.zookeeper.history import SERVER, Call, History, Session, operations_of
from brokerdemo.testing.harness.zookeeper.recent_traffic import RecentTraffic
from coordination import connect_string
from coordination.client.close_session import close_session
from coordination.errors import RemoteProtocolError
from coordination.wire import opcodes, replies
from coordination.wire.jute import FRAME_BYTES_MAX, INT_INT, LENGTH_BYTES
from coordination.wire.records import decode_connect_request, decode_connect_response
from coordination.wire.server_connection import DECODERS

_FRAME_BYTES_MAX = 64 << 20
"""A longer frame is not ZooKeeper's protocol, but a four letter word or TLS."""
_CONNECT_WITHIN_S = 2
_EXPIRE_WITHIN_S = 60

type Hook = Callable[[Call], Awaitable[None]]
type _Connect = Callable[[], Awaitable[trio.SocketStream]]


class Lose(Exception):
    """Raised by a hook to drop the request or reply, and to close the connection."""


class Proxy:
    """Listens on a separate port for each program, so that each connection can be attributed to its program."""

    def __init__(
        self, hosts: str, history: History, nursery: trio.Nursery, on_change: Callable[[], None] = lambda: None
    ) -> None:
        self.history = history
        self.before_request: Hook | None = None
        """Called before a request is forwarded to the server."""
        self.before_reply: Hook | None = None
        """Called after a reply is recorded, and before it is forwarded to the program."""
        self.after_reply: Hook | None = None
        """Called after a reply has been forwarded."""
        self.recent: RecentTraffic | None = None
        """If set, gets every frame, even if `is_recording` is False."""
        self.is_recording = True
        """If False, only sessions are recorded, and requests are neither held nor passed to a hook."""
        self.held: set[str] = set()
        """The programs that have a request waiting in the proxy."""
        self.on_change = on_change
        self.connections: set[_Connection] = set()
        self.hosts = hosts
        self.responsive_hosts: Callable[[], str] = lambda: self.hosts
        """Returns the members at which to close a session. A paused one would use up its share of the timeout."""
        self._cuts: list[int | None] = []
        self._cut_healed = trio.lowlevel.ParkingLot()
        self._turns = count()
        self._isolation: defaultdict[int, trio.Lock] = defaultdict(trio.Lock)
        self._nursery = nursery
        self._addresses: dict[str, str] = {}
        self._holds: dict[str, Callable[[Call], bool]] = {}
        self._holds_changed = trio.Event()

    def address_for(self, program: str) -> str:
        """Return the connect string for a program. The first call starts its listener."""
        if program not in self._addresses:
            self._addresses[program] = self._listen(program, self.connect_to_server)
        return self._addresses[program]

    def mirror_for(self, program: str) -> str:
        """Start one listener for each member of the ensemble, and return their connect string."""
        members = connect_string.parse(self.hosts).addresses
        return ",".join(self._listen(program, partial(trio.open_tcp_stream, host, port)) for host, port in members)

    def _listen(self, program: str, connect: _Connect) -> str:
        listening = socket.create_server(("127.0.0.1", 0), backlog=socket.SOMAXCONN)
        address = f"127.0.0.1:{listening.getsockname()[1]}"
        listener = trio.SocketListener(trio.socket.from_stdlib_socket(listening))
        self._nursery.start_soon(trio.serve_listeners, partial(self._serve, program, connect), [listener])
        return address

    def hold(self, program: str, when: Callable[[Call], bool] = lambda _call: True) -> None:
        """Hold back a program's next request for which `when` is true, and all requests after it, until `release`."""
        self._holds[program] = when
        self.held.discard(program)
        self._holds_changed.set()
        self._holds_changed = trio.Event()

    def release(self, *programs: str) -> None:
        for program in programs:
            self.hold(program, lambda _call: False)

    async def wait_while_held(self, call: Call) -> None:
        try:
            while call.program in self._holds and self._holds[call.program](call):
                self.held.add(call.program)
                self.on_change()
                await self._holds_changed.wait()
        finally:
            self.held.discard(call.program)

    def disconnect(self, session_id: int) -> None:
        """Close the connection of a session. The session stays alive, and its client may reconnect."""
        for connection in self.connections:
            if connection.session == session_id:
                connection.scope.cancel()

    def cut(self, session_id: int | None) -> None:
        """Stop forwarding for a session, or with None for every client, in both directions. Connections stay open."""
        self._cuts.append(session_id)

    def heal(self, *cuts: int | None) -> None:
        """End these cuts, or by default all."""
        for session_id in cuts or tuple(self._cuts):
            if session_id in self._cuts:
                self._cuts.remove(session_id)
        self._cut_healed.unpark_all()

    def is_cut(self, session_id: int) -> bool:
        return None in self._cuts or session_id in self._cuts

    async def wait_while_cut(self, session_id: int) -> None:
        while self.is_cut(session_id):
            await self._cut_healed.park()

    async def expire(self, session_id: int) -> None:
        """End a session on the server, as its timeout would. This cannot be cancelled."""
        with trio.CancelScope(shield=True):
            async with self.isolated(session_id):  # otherwise the client could reconnect first, and keep its session
                await self.close_session(session_id)

    async def close_session(self, session_id: int) -> None:
        """End a session whose client is dead or `isolated`."""
        self.disconnect(session_id)
        if session := self.history.sessions.pop(session_id, None):
            await close_session(self.responsive_hosts(), session_id, session.password, timeout_s=_EXPIRE_WITHIN_S)

    def isolated(self, session_id: int) -> trio.Lock:
        """Return a lock that keeps a session's client from reconnecting, and from noticing its connection's end."""
        return self._isolation[session_id]

    async def wait_while_isolated(self, session_id: int) -> None:
        if session_id in self._isolation:
            async with self._isolation[session_id]:
                pass

    async def _serve(self, program: str, connect: _Connect, client: trio.SocketStream) -> None:
        connection = _Connection(self, program, client)
        self.connections.add(connection)
        try:
            with connection.scope:
                await connection.run(connect)
        except* Lose, OSError:
            pass
        finally:
            self.connections.remove(connection)
        await self.wait_while_isolated(connection.session)
        with suppress(OSError):  # closing is not enough if a forked child of this process has inherited the socket
            client.socket.shutdown(socket.SHUT_RDWR)

    async def connect_to_server(self) -> trio.SocketStream:
        """Connect to the next member of the ensemble that is reachable. Raises OSError if there is none."""
        servers = connect_string.parse(self.hosts).addresses
        turn = next(self._turns) % len(servers)
        for host, port in servers[turn:] + servers[:turn]:
            with suppress(OSError), trio.move_on_after(_CONNECT_WITHIN_S if len(servers) > 1 else math.inf):
                return await trio.open_tcp_stream(host, port)
        raise OSError(f"no server of {self.hosts} is reachable")


class _Piece(NamedTuple):
    """Bytes to forward: one frame with its length prefix, or else bytes that the proxy does not interpret."""

    data: bytes
    is_frame: bool = True
    oversized_bytes: int = 0
    """If it begins a frame that is too long to wait for: the length of that frame."""

    @property
    def header(self) -> tuple[int, int] | tuple[None, None]:
        """The xid and the opcode, if this is a request."""
        has_header = self.is_frame and len(self.data) >= LENGTH_BYTES + INT_INT.size
        return INT_INT.unpack_from(self.data, LENGTH_BYTES) if has_header else (None, None)


class _Peer:
    """The client's or the server's end of a connection. A reset counts as an orderly close."""

    def __init__(self, stream: trio.SocketStream, frame_bytes_max: Callable[[], int]) -> None:
        self._stream = stream
        self._frame_bytes_max = frame_bytes_max
        self._received = bytearray()
        self._opaque_bytes: float = 0  # how many of the next bytes are passed on as they arrive
        self._unsent: list[bytes] = []
        self._sending = trio.StrictFIFOLock()

    async def receive(self) -> list[_Piece]:
        """Return the next pieces that the peer has sent, or an empty list once it has closed its side."""
        with suppress(trio.BrokenResourceError):
            async for data in self._stream:
                self._received += data
                if pieces := list(iter(self._split, None)):
                    return pieces
        return [_Piece(self._take(len(self._received)), is_frame=False)] if self._received else []

    def _split(self) -> _Piece | None:
        length = 0
        if not self._opaque_bytes and len(self._received) >= LENGTH_BYTES:
            length = int.from_bytes(self._received[:LENGTH_BYTES])
            if length <= self._frame_bytes_max():
                size = LENGTH_BYTES + length
                return _Piece(self._take(size)) if size <= len(self._received) else None
            self._opaque_bytes = LENGTH_BYTES + length if length <= _FRAME_BYTES_MAX else math.inf
        size = int(min(self._opaque_bytes, len(self._received)))
        self._opaque_bytes -= size
        return _Piece(self._take(size), is_frame=False, oversized_bytes=length) if size else None

    def _take(self, size: int) -> bytes:
        data = bytes(self._received[:size])
        del self._received[:size]
        return data

    def write(self, piece: _Piece) -> None:
        self._unsent.append(piece.data)

    async def flush(self) -> None:
        """Send what was written. If the peer is gone, `receive` reports that after its last bytes."""
        if self._unsent:
            async with self._sending:
                data, self._unsent = b"".join(self._unsent), []
                with suppress(trio.BrokenResourceError):
                    await self._stream.send_all(data)

    async def send_eof(self) -> None:
        with suppress(trio.BrokenResourceError):
            await self._stream.send_eof()


class _Connection:
    """One connection from a program, paired with the proxy's connection to the server."""

    def __init__(self, proxy: Proxy, program: str, client: trio.SocketStream) -> None:
        self.session = 0
        self.server_port: int | None = None
        """The port of the member, from when it has accepted the session until either side closes the connection."""
        self.scope = trio.CancelScope()
        self._proxy = proxy
        self._history = proxy.history
        self._program = program
        self._client = _Peer(client, self._frame_bytes_max)
        self._password = b""
        self._unanswered: dict[int, tuple[Call, int]] = {}
        """The call and opcode of each request in flight, by xid."""
        self._queued = 0
        """The number of batches of requests that are not completely forwarded."""
        self._is_held = False
        self._progress = trio.lowlevel.ParkingLot()
        self._has_client_closed = False
        self._hook_scopes: set[trio.CancelScope] = set()

    def _frame_bytes_max(self) -> int:
        """Return the length of the longest frame to wait for. A server may reject a longer one by its length alone."""
        return _FRAME_BYTES_MAX if self._proxy.is_recording else FRAME_BYTES_MAX

    async def run(self, connect: _Connect) -> None:
        """Forward in both directions until the server closes the connection."""
        queue, batches = trio.open_memory_channel[list[_Piece]](math.inf)
        async with await connect() as server, trio.open_nursery() as nursery:
            self._server = _Peer(server, self._frame_bytes_max)
            nursery.start_soon(self._receive_requests, queue)
            nursery.start_soon(self._forward_requests, batches)
            await self._forward_replies(server.socket.getpeername()[1])
            self.server_port = None
            await self._proxy.wait_while_cut(self.session)
            nursery.cancel_scope.cancel()

    async def _receive_requests(self, queue: trio.MemorySendChannel[list[_Piece]]) -> None:
        """Queue the client's requests. A ping overtakes a held request, so that a held program keeps its session."""
        pieces = await self._client.receive()
        if pieces and pieces[0].is_frame:
            with suppress(RemoteProtocolError):
                hello = decode_connect_request(pieces[0].data, LENGTH_BYTES, len(pieces[0].data))
                self.session, self._password = hello.session_id, hello.password
            if self._proxy.is_cut(self.session):
                await self._proxy.wait_while_cut(self.session)
                raise Lose  # an attempt that the client has abandoned would take the session from its next connection
            await self._proxy.wait_while_isolated(self.session)
            handshake, *pieces = pieces
            self._server.write(handshake)
            await self._server.flush()
            if not pieces:
                pieces = await self._client.receive()
        while pieces:
            await self._proxy.wait_while_cut(self.session)
            for is_ping, group in groupby(pieces, lambda piece: piece.header[0] == opcodes.XID_PING):
                while self._queued and not self._is_held:
                    await self._progress.park()
                if is_ping:
                    for ping in group:
                        self._server.write(ping)
                    await self._server.flush()
                else:
                    self._queued += 1
                    queue.send_nowait(list(group))
            pieces = await self._client.receive()
        self.server_port = None
        await self._proxy.wait_while_cut(self.session)
        queue.close()
        self._has_client_closed = True
        for scope in self._hook_scopes:
            scope.cancel()

    async def _call_hook(self, hook: Hook | None, call: Call) -> None:
        """Call a hook. If the client closes the connection while the hook waits, the request or reply is lost."""
        if hook is None:
            return
        with trio.CancelScope() as scope:
            if self._has_client_closed:
                scope.cancel()
            self._hook_scopes.add(scope)
            await hook(call)
        self._hook_scopes.remove(scope)
        if scope.cancelled_caught:
            raise Lose

    async def _forward_requests(self, batches: AsyncIterator[list[_Piece]]) -> None:
        async for batch in batches:
            for request in batch:
                await self._forward_request(request)
            await self._server.flush()
            self._queued -= 1
            self._progress.unpark_all()
        await self._server.send_eof()

    async def _forward_request(self, request: _Piece) -> None:
        xid, opcode = request.header
        if xid is not None and self._proxy.recent:
            self._proxy.recent.add_frame(self.session, request.data, is_request=True)
        elif request.oversized_bytes and self.session and self._proxy.recent:
            self._proxy.recent.note(
                self.session, f"sends {request.oversized_bytes} bytes, above the default jute.maxbuffer"
            )
        if xid is not None and opcode is not None and (call := self._decode(xid, opcode, request.data)):
            await self._server.flush()
            self._is_held = True  # other tasks see this only if a hook waits
            self._progress.unpark_all()
            await self._call_hook(self._proxy.wait_while_held, call)
            await self._call_hook(self._proxy.before_request, call)
            self._is_held = False
            self._unanswered[xid] = call, opcode
            self._history.sent(call)
        self._server.write(request)
        if opcode == opcodes.CLOSE_SESSION:
            if self._history.sessions.pop(self.session, None):
                self._history.add(self._program, SERVER, "close the session")
            # Nobody else will close a session that the history has dropped, so its closeSession must not be cancelled.
            with trio.CancelScope(shield=True):
                await self._server.flush()

    def _decode(self, xid: int, opcode: int, request: bytes) -> Call | None:
        """Return the call that a request makes. Return None if it is not recorded, has no znode, or is malformed."""
        if not self._proxy.is_recording or opcode not in DECODERS:
            return None
        try:
            operations = operations_of(DECODERS[opcode](xid, request, LENGTH_BYTES + INT_INT.size, len(request)))
        except RemoteProtocolError:
            return None
        if not operations or not all(operation.path for operation in operations):
            return None
        return Call(self._program, self.session, operations, is_multi=opcode in (opcodes.MULTI, opcodes.MULTI_READ))

    async def _forward_replies(self, port: int) -> None:
        is_first = True
        while pieces := await self._server.receive():
            await self._proxy.wait_while_cut(self.session)
            for reply in pieces:
                call = None
                with suppress(RemoteProtocolError):
                    if reply.is_frame and is_first:
                        self._record_session(reply.data, port)
                    elif reply.is_frame:
                        call = self._record_reply(reply.data)
                is_handshake, is_first = is_first, False
                if call:
                    await self._client.flush()
                    await self._call_hook(self._proxy.before_reply, call)
                self._proxy.on_change()
                if reply.is_frame and not is_handshake and self._proxy.recent:
                    self._proxy.recent.add_frame(self.session, reply.data, is_request=False)
                self._client.write(reply)
                if call and self._proxy.after_reply:
                    await self._client.flush()
                    await self._call_hook(self._proxy.after_reply, call)
            await self._client.flush()

    def _record_session(self, reply: bytes, port: int) -> None:
        connected, sessions = decode_connect_response(reply, LENGTH_BYTES, len(reply)), self._history.sessions
        if self._proxy.recent:
            news = "has reconnected" if self.session else "has begun"
            if connected.timeout_ms <= 0:
                news = "learns that it expired earlier"
            self._proxy.recent.note(connected.session_id or self.session, news)
        if connected.timeout_ms > 0:
            self.session = connected.session_id
            self.server_port = None if self._has_client_closed else port
            sessions[self.session] = Session(self._program, connected.timeout_ms, connected.password)
        elif self.session in sessions and sessions[self.session].password == self._password:
            del sessions[self.session]

    def _record_reply(self, reply: bytes) -> Call | None:
        """Record a reply or a watch event, and return the call that it answers, if any."""
        if not self._proxy.is_recording and not self._unanswered:
            return None
        header, start = replies.decode_header(reply, LENGTH_BYTES, len(reply))
        if header.xid == opcodes.XID_NOTIFICATION:
            self._history.notified(self._program, self.session, replies.decode_event(reply, start, len(reply)))
        if header.xid not in self._unanswered:
            return None
        call, opcode = self._unanswered.pop(header.xid)
        self._history.replied(call, opcode, header.err, reply[start:])
        return call
