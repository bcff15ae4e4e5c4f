"""A proxy between the student's programs and the coordination server, which records and reorders their requests.

A race that occurs once in a thousand runs must occur in every check. So a check can hold back one program's requests
until another has had its turn, act just before a request, and drop a request or its reply.
"""

import math
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial

import trio

from brokerdemo.harness.zookeeper_history import SERVER, Call, History, Session, operations_of
from coordination.errors import RemoteProtocolError
from coordination.wire import opcodes, replies
from coordination.wire.jute import INT_INT, FrameBuffer
from coordination.wire.records import decode_connect_response
from coordination.wire.server_connection import DECODERS

_FRAME_BYTES_MAX = 64 << 20

Hook = Callable[[Call], Awaitable[None]]


class Lose(Exception):
    """Raised by a hook to drop the request or reply, and to close the connection."""


class Proxy:
    """Listens on a separate port for each program, so that each connection can be attributed to its program."""

    def __init__(self, server: str, history: History, nursery: trio.Nursery, on_change: Callable[[], None]) -> None:
        self.history = history
        self.before_request: Hook | None = None
        """Called before a request is forwarded to the server."""
        self.before_reply: Hook | None = None
        """Called after a reply is recorded, and before it is forwarded to the program."""
        self.held: set[str] = set()
        """The programs that have a request waiting in the proxy."""
        self.on_change = on_change
        self._server = server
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

    async def _serve(self, program: str, client: trio.SocketStream) -> None:
        host, _, port = self._server.rpartition(":")
        try:
            async with await trio.open_tcp_stream(host, int(port)) as server:
                await _Connection(self, program, client, server).run()
        except* (Lose, EOFError, RemoteProtocolError, trio.BrokenResourceError):
            pass


class _Connection:
    """One connection from a program, paired with the proxy's connection to the server."""

    def __init__(self, proxy: Proxy, program: str, client: trio.SocketStream, server: trio.SocketStream) -> None:
        self._proxy = proxy
        self._history = proxy.history
        self._program = program
        self._client = client
        self._server = server
        self._sending = trio.Lock()
        self._session = 0
        self._unanswered: dict[int, tuple[Call, int]] = {}
        """The call and opcode of each request in flight, by xid."""

    async def run(self) -> None:
        """Forward in both directions until either side closes, which raises EOFError."""
        waiting, next_requests = trio.open_memory_channel[bytes](math.inf)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._forward_requests, next_requests)
            nursery.start_soon(self._forward_replies)
            await self._send(await anext(requests := _Frames(self._client)))  # the ConnectRequest
            async for request in requests:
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
                call = Call(self._program, self._session, operations)
                await self._proxy.wait_while_held(call)
                if self._proxy.before_request:
                    await self._proxy.before_request(call)
                self._unanswered[xid] = call, opcode
                self._history.sent(call)
            elif opcode == opcodes.CLOSE_SESSION and self._history.sessions.pop(self._session, None):
                self._history.add(self._program, SERVER, "close the session")
            await self._send(request)

    async def _forward_replies(self) -> None:
        first = await anext(frames := _Frames(self._server))
        connected = decode_connect_response(first, 0, len(first))
        if connected.timeout_ms > 0:
            self._session = connected.session_id
            self._history.sessions[self._session] = Session(self._program, connected.timeout_ms, connected.password)
        self._proxy.on_change()
        await self._client.send_all(replies.frame(first))
        async for reply in frames:
            header, start = replies.decode_header(reply, 0, len(reply))
            if header.xid == opcodes.XID_NOTIFICATION:
                self._history.notified(self._program, self._session, replies.decode_event(reply, start, len(reply)))
            elif header.xid in self._unanswered:
                call, opcode = self._unanswered.pop(header.xid)
                self._history.replied(call, opcode, header.err, reply[start:])
                if self._proxy.before_reply:
                    await self._proxy.before_reply(call)
            self._proxy.on_change()
            await self._client.send_all(replies.frame(reply))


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
