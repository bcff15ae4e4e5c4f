"""A proxy between programs and a ZooKeeper ensemble, which records their requests and lets its owner interfere.

The exercises, the `zookeeper` fixture and `explore` use it to make a rare race occur in every run. They can hold back
one program's requests until another has had its turn, act just before a request or a reply, drop either, and expire a
session.
"""

import math
import socket
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import count

import trio

from brokerdemo.harness.zookeeper_history import SERVER, Call, History, Session, operations_of
from coordination import connect_string
from coordination.client.close_session import close_session
from coordination.errors import RemoteProtocolError
from coordination.wire import opcodes, replies
from coordination.wire.jute import INT_INT, FrameBuffer
from coordination.wire.records import decode_connect_request, decode_connect_response
from coordination.wire.server_connection import DECODERS

_FRAME_BYTES_MAX = 64 << 20
_CONNECT_WITHIN_S = 2
_EXPIRE_WITHIN_S = 60

Hook = Callable[[Call], Awaitable[None]]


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
        self.held: set[str] = set()
        """The programs that have a request waiting in the proxy."""
        self.on_change = on_change
        self.connections: set[_Connection] = set()
        self.hosts = hosts
        self._turns = count()
        self._isolation: defaultdict[int, trio.Lock] = defaultdict(trio.Lock)
        self._nursery = nursery
        self._addresses: dict[str, str] = {}
        self._holds: dict[str, Callable[[Call], bool]] = {}
        self._holds_changed = trio.Event()

    def address_for(self, program: str) -> str:
        """Return the connect string for a program. The first call starts its listener."""
        if program not in self._addresses:
            listening = socket.create_server(("127.0.0.1", 0))
            self._addresses[program] = f"127.0.0.1:{listening.getsockname()[1]}"
            listener = trio.SocketListener(trio.socket.from_stdlib_socket(listening))
            self._nursery.start_soon(trio.serve_listeners, partial(self._serve, program), [listener])
        return self._addresses[program]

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

    async def expire(self, session_id: int) -> None:
        """End a session on the server, as its timeout would. This cannot be cancelled."""
        with trio.CancelScope(shield=True):
            async with self.isolated(session_id):  # otherwise the client could reconnect first, and keep its session
                await self.close_session(session_id)

    async def close_session(self, session_id: int) -> None:
        """End a session whose client is dead or `isolated`."""
        self.disconnect(session_id)
        if session := self.history.sessions.pop(session_id, None):
            await close_session(self.hosts, session_id, session.password, timeout_s=_EXPIRE_WITHIN_S)

    @asynccontextmanager
    async def isolated(self, session_id: int) -> AsyncIterator[None]:
        """Keep the client of a session from reconnecting, and from noticing that its connection has ended."""
        async with self._isolation[session_id]:
            yield

    async def wait_while_isolated(self, session_id: int) -> None:
        if session_id in self._isolation:
            async with self._isolation[session_id]:
                pass

    async def _serve(self, program: str, client: trio.SocketStream) -> None:
        connection = _Connection(self, program, client)
        self.connections.add(connection)
        try:
            with connection.scope:
                await connection.run()
        except* (Lose, EOFError, OSError, RemoteProtocolError, trio.BrokenResourceError):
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


class _Connection:
    """One connection from a program, paired with the proxy's connection to the server."""

    def __init__(self, proxy: Proxy, program: str, client: trio.SocketStream) -> None:
        self.session = 0
        self.scope = trio.CancelScope()
        self._proxy = proxy
        self._history = proxy.history
        self._program = program
        self._client = client
        self._sending = trio.Lock()
        self._unanswered: dict[int, tuple[Call, int]] = {}
        """The call and opcode of each request in flight, by xid."""

    async def run(self) -> None:
        """Forward in both directions until either side closes, which raises EOFError."""
        if await self._client.socket.recv(1, socket.MSG_PEEK) != b"\0":  # a four letter word, or TLS
            async with await self._proxy.connect_to_server() as server, trio.open_nursery() as nursery:
                nursery.start_soon(_copy, self._client, server)
                await _copy(server, self._client)
                raise EOFError
        first = await anext(requests := _Frames(self._client))
        self.session = decode_connect_request(first, 0, len(first)).session_id
        await self._proxy.wait_while_isolated(self.session)
        waiting, next_requests = trio.open_memory_channel[bytes](math.inf)
        self._server = await self._proxy.connect_to_server()
        async with self._server, trio.open_nursery() as nursery:
            nursery.start_soon(self._forward_requests, next_requests)
            nursery.start_soon(self._forward_replies)
            await self._send(first)
            async for request in requests:
                if len(request) < INT_INT.size:
                    raise RemoteProtocolError("a request is shorter than its header")
                if INT_INT.unpack_from(request)[0] == opcodes.XID_PING:
                    await self._send(request)  # pings bypass the queue, so that a held program keeps its session
                else:
                    waiting.send_nowait(request)

    async def _send(self, request: bytes) -> None:
        async with self._sending:
            await self._server.send_all(replies.frame(request))

    async def _forward_requests(self, requests: AsyncIterator[bytes]) -> None:
        async for request in requests:
            xid, opcode = INT_INT.unpack_from(request)
            decode = DECODERS.get(opcode)
            if decode and (operations := operations_of(decode(xid, request, INT_INT.size, len(request)))):
                call = Call(
                    self._program, self.session, operations, is_multi=opcode in (opcodes.MULTI, opcodes.MULTI_READ)
                )
                await self._proxy.wait_while_held(call)
                if self._proxy.before_request:
                    await self._proxy.before_request(call)
                self._unanswered[xid] = call, opcode
                self._history.sent(call)
            elif opcode == opcodes.CLOSE_SESSION and self._history.sessions.pop(self.session, None):
                self._history.add(self._program, SERVER, "close the session")
            # Nobody else will close a session that the history has dropped, so its closeSession must not be cancelled.
            with trio.CancelScope(shield=opcode == opcodes.CLOSE_SESSION):
                await self._send(request)

    async def _forward_replies(self) -> None:
        first = await anext(frames := _Frames(self._server))
        connected = decode_connect_response(first, 0, len(first))
        if connected.timeout_ms > 0:
            self.session = connected.session_id
            self._history.sessions[self.session] = Session(self._program, connected.timeout_ms, connected.password)
        else:
            self._history.sessions.pop(self.session, None)
        self._proxy.on_change()
        await self._client.send_all(replies.frame(first))
        async for reply in frames:
            header, start = replies.decode_header(reply, 0, len(reply))
            call = None
            if header.xid == opcodes.XID_NOTIFICATION:
                self._history.notified(self._program, self.session, replies.decode_event(reply, start, len(reply)))
            elif header.xid in self._unanswered:
                call, opcode = self._unanswered.pop(header.xid)
                self._history.replied(call, opcode, header.err, reply[start:])
                if self._proxy.before_reply:
                    await self._proxy.before_reply(call)
            self._proxy.on_change()
            await self._client.send_all(replies.frame(reply))
            if call and self._proxy.after_reply:
                await self._proxy.after_reply(call)


async def _copy(source: trio.SocketStream, destination: trio.SocketStream) -> None:
    async for data in source:
        await destination.send_all(data)
    await destination.send_eof()


class _Frames:
    """Iterates over the frames of a stream, without their length prefixes. Raises EOFError when the stream ends."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self._buffer = FrameBuffer(_FRAME_BYTES_MAX)
        self._complete: list[bytes] = []

    def __aiter__(self) -> "_Frames":
        return self

    async def __anext__(self) -> bytes:
        while not self._complete:
            if not (data := await self._stream.receive_some()):
                raise EOFError
            self._complete = [buffer[start:end] for buffer, start, end in self._buffer.frames(bytes(data))]
        return self._complete.pop(0)
