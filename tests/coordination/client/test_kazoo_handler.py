"""Tests for the ping rate, `last_heard`, and servers that violate the protocol."""

import socket
import struct
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from itertools import pairwise
from types import SimpleNamespace

import pytest
import trio
from kazoo.protocol.connection import PING_XID, WATCH_XID, ConnectionHandler, ReplyHeader

import coordination
from coordination.client import kazoo_handler

PING = struct.pack(">iii", 8, -2, 11)
TRIES = 5


@asynccontextmanager
async def serving(handle: Callable[[trio.SocketStream], Awaitable[None]]) -> AsyncIterator[str]:
    async def connection(stream: trio.SocketStream) -> None:
        async with stream:
            try:
                await handle(stream)
            except trio.BrokenResourceError:
                pass  # the client left

    async with trio.open_nursery() as nursery:
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, connection, [listener])
        yield f"127.0.0.1:{listener.socket.getsockname()[1]}"
        nursery.cancel_scope.cancel()


async def grant(stream: trio.SocketStream, timeout_ms: int) -> None:
    await stream.receive_some()
    await stream.send_all(struct.pack(">iiiqi16s?", 37, 0, timeout_ms, 7, 16, b"p" * 16, False))


async def test_pings_keep_a_session_alive_and_do_not_flood() -> None:
    """With such a short timeout, plain kazoo would answer every ping reply with another ping.

    A busy machine may stall this process long enough to lose the session. So the session has to survive only one of
    several attempts, whereas a ping flood in any attempt fails the test.
    """
    timeout_ms = 300
    heard_s: list[float] = []

    async def answer_pings(stream: trio.SocketStream) -> None:
        await grant(stream, timeout_ms)
        heard_s.append(trio.current_time())
        async for received in stream:
            for _ in range(received.count(PING)):
                heard_s.append(trio.current_time())
                await stream.send_all(struct.pack(">iiqi", 16, -2, 0, 0))

    async def try_once() -> bool:
        heard_s.clear()
        async with (
            serving(answer_pings) as hosts,
            coordination.connect(hosts, session_timeout_ms=timeout_ms, close_timeout_ms=10) as zk,
        ):
            with trio.move_on_after(timeout_ms / 1000 * 4):
                await zk.wait_for(coordination.ConnectionState.SUSPENDED)
            gaps_ms = [(b - a) * 1000 for a, b in pairwise(heard_s)]
            assert len(heard_s) <= 4 * 20 + 1
            return zk.state is coordination.ConnectionState.CONNECTED and max(gaps_ms, default=timeout_ms) < timeout_ms

    for _ in range(TRIES):
        if await try_once():
            return
    pytest.fail(f"the session was not kept alive in any of {TRIES} tries")


@pytest.mark.parametrize(
    "nonsense",
    [
        b"HTTP/1.1 400 Bad Request\r\n\r\n",
        struct.pack(">i", -5),
        struct.pack(">i", 3) + b"abc",
        struct.pack(">iiqi", 16, 4711, 0, 0),
        b"",
    ],
)
async def test_garbage_after_the_handshake_prints_no_traceback(
    nonsense: bytes, capfd: pytest.CaptureFixture[str]
) -> None:
    async def speak(stream: trio.SocketStream) -> None:
        await grant(stream, 5000)
        await stream.send_all(nonsense)
        await stream.send_eof()
        await stream.receive_some()

    async with serving(speak) as hosts:
        # A truncated frame is a lost connection, and anything else is a protocol error.
        with pytest.raises((coordination.RemoteProtocolError, coordination.ConnectionLossError)), trio.fail_after(5):
            async with coordination.connect(hosts, session_timeout_ms=5000, close_timeout_ms=100) as zk:
                await zk.set("/a", b"")
    assert capfd.readouterr() == ("", "")


async def test_garbage_instead_of_the_handshake_raises_not_connected(capfd: pytest.CaptureFixture[str]) -> None:
    async def speak(stream: trio.SocketStream) -> None:
        await stream.receive_some()
        await stream.send_all(b"\x00\x00\x00\x04nope")

    async with serving(speak) as hosts:
        with pytest.raises(coordination.NotConnectedError):
            async with coordination.connect(hosts, connect_timeout_ms=300):
                pass
    assert capfd.readouterr() == ("", "")


def test_a_reply_read_after_a_pause_is_dated_before_the_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    """A resumed process finds the reply to its last ping, which does not prove that the server is still alive."""
    clock = [1000.0]
    monkeypatch.setattr(time, "monotonic", lambda: clock[0])
    with socket.create_server(("127.0.0.1", 0)) as listener:
        under_test = kazoo_handler.KazooHandler(1000)
        connection = under_test.create_connection(listener.getsockname(), timeout=1.0)
        with connection, listener.accept()[0] as server:
            server.sendall(b"pong")
            clock[0] = 1001.0
            assert under_test.select([connection], [], [], 1.0)[0] == [connection]
            clock[0] = 1010.0  # the process was paused here
            assert connection.recv(4) == b"pong"
            assert under_test.last_heard_s == 1000.0
            under_test.note_answer()
            assert under_test.last_heard_s == 1001.0


@pytest.mark.parametrize(("xid", "counts"), [(PING_XID, True), (7, True), (WATCH_XID, False)])
def test_watch_events_do_not_count_as_replies(xid: int, counts: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """Over a link that is cut in one direction, events still arrive while the session times out."""
    monkeypatch.setattr(ConnectionHandler, "_read_header", lambda _self, _timeout: (ReplyHeader(xid, 1, 0), b"", 16))
    heard: list[None] = []
    connection = object.__new__(kazoo_handler.KazooConnection)
    connection._kazoo_handler = SimpleNamespace(note_answer=lambda: heard.append(None))  # type: ignore[assignment]
    connection._read_header(1.0)
    assert heard == [None] * counts
