"""Tests for the ping rate, `last_heard`, and servers that violate the protocol."""

import select
import socket
import struct
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager, closing
from itertools import pairwise
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio
from kazoo.protocol.connection import PING_XID, WATCH_XID, ConnectionHandler, ReplyHeader
from kazoo.protocol.states import KeeperState

import coordination
from coordination.client import kazoo_handler
from coordination.wire import opcodes
from tests.steady_clock import real_monotonic, steady_clock  # noqa: F401 (fixture)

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


async def requests_on(stream: trio.SocketStream) -> AsyncIterator[tuple[int, int]]:
    """Yield the xid and the type of each request."""
    unread = b""
    async for received in stream:
        unread += received
        while len(unread) >= 4 and len(unread) >= (end := 4 + int.from_bytes(unread[:4])):
            yield struct.unpack_from(">ii", unread, 4)
            unread = unread[end:]


def reply(xid: int, error: int = 0, body: bytes = b"", epoch: int = 0) -> bytes:
    return struct.pack(">iiqi", 16 + len(body), xid, epoch << 32, error) + body


async def test_pings_resume_after_a_lost_connection_has_emptied_the_queue(monkeypatch: pytest.MonkeyPatch) -> None:
    has_dropped, pinged, submit = False, trio.Event(), kazoo_handler.KazooConnection._submit

    async def wait_for_a_ping(stream: trio.SocketStream) -> None:
        await grant(stream, 600)
        async for received in stream:
            if PING in received and has_dropped:
                pinged.set()

    def drop_before_sending(*_arguments: object) -> None:
        nonlocal has_dropped
        monkeypatch.setattr(kazoo_handler.KazooConnection, "_submit", submit)
        has_dropped = True
        raise kazoo_handler.ConnectionDropped

    monkeypatch.setattr(kazoo_handler.KazooHandler, "is_idle", False)  # so that the request is queued
    async with serving(wait_for_a_ping) as hosts, coordination.connect(hosts, close_timeout_ms=10) as zk:
        monkeypatch.setattr(kazoo_handler.KazooConnection, "_submit", drop_before_sending)
        with pytest.raises(coordination.ConnectionLossError):
            await zk.set("/queued", b"")
        with trio.fail_after(10):
            await pinged.wait()


@pytest.mark.parametrize("size_bytes", [0, 8 << 20], ids=["small", "larger than the socket's buffer"])
async def test_a_lone_request_is_begun_by_its_caller(monkeypatch: pytest.MonkeyPatch, size_bytes: int) -> None:
    senders, submit = [], kazoo_handler.KazooConnection._submit

    async def reply_to_each(stream: trio.SocketStream) -> None:
        await grant(stream, 60_000)
        async with aclosing(requests_on(stream)) as requests:
            async for xid, _ in requests:
                await stream.send_all(reply(xid, body=bytes(68)))

    def note_sender(*arguments: object) -> None:
        senders.append(threading.current_thread())
        submit(*arguments)

    monkeypatch.setattr(kazoo_handler.KazooConnection, "_submit", note_sender)
    async with serving(reply_to_each) as hosts, coordination.connect(hosts, close_timeout_ms=10) as zk:
        for _ in range(100):  # the connection thread may not have begun to wait yet
            await zk.set("/a", bytes(size_bytes))
            if threading.current_thread() in senders:
                break
    assert threading.current_thread() in senders


@pytest.mark.parametrize("traffic", ["requests", "watch events"])
async def test_a_busy_client_leaves_a_server_that_does_not_reply(traffic: str) -> None:
    async def never_reply(stream: trio.SocketStream) -> None:
        await grant(stream, 450)
        while traffic == "watch events":
            await stream.send_all(reply(WATCH_XID, body=struct.pack(">iii2s", opcodes.EVENT_CREATED, 3, 2, b"/a")))
            await trio.sleep(0.002)
        async for _ in stream:
            pass

    async with serving(never_reply) as hosts, coordination.connect(hosts, close_timeout_ms=10) as zk:
        with trio.fail_after(10), zk.while_connected():
            while True:
                with trio.move_on_after(0.002):
                    if traffic == "requests":
                        await zk.exists("/a")
                    await trio.sleep_forever()


@pytest.mark.parametrize(("epoch", "lifetime_s"), [(0, 40), (1, 30)])
async def test_a_reply_from_an_ensemble_vouches_for_less_than_the_session_timeout(epoch, lifetime_s) -> None:
    async def serve(stream: trio.SocketStream) -> None:
        await grant(stream, 40_000)
        async with aclosing(requests_on(stream)) as requests:
            async for xid, _ in requests:
                await stream.send_all(reply(xid, epoch=epoch))

    async with serving(serve) as hosts, coordination.connect(hosts, close_timeout_ms=10) as zk:
        began_s = time.monotonic()
        await zk.delete("/a")
        assert began_s <= zk.alive_until() - lifetime_s <= time.monotonic()


async def test_a_client_leaves_only_the_first_of_several_slow_members_early() -> None:
    async def commit_slowly(stream: trio.SocketStream) -> None:
        await grant(stream, 3000)
        async with aclosing(requests_on(stream)) as requests:
            async for xid, opcode in requests:
                await trio.sleep(1.2 if opcode == opcodes.DELETE else 0)
                await stream.send_all(reply(xid, coordination.NoNodeError.code * (opcode == opcodes.EXISTS), epoch=1))

    async with (
        serving(commit_slowly) as first,
        serving(commit_slowly) as second,
        coordination.connect(f"{first},{second}", close_timeout_ms=10) as zk,
    ):
        await zk.exists("/a")
        with pytest.raises(coordination.ConnectionLossError):
            await zk.delete("/a")
        await zk.exists("/a")
        await zk.delete("/a")


async def test_get_many_falls_back_to_single_reads() -> None:
    """ZooKeeper 3.5 rejects a multiRead ahead of the replies to earlier requests, and closes the connection."""
    multi_reads, is_holding = 0, trio.Event()

    async def zookeeper_3_5(stream: trio.SocketStream) -> None:
        nonlocal multi_reads
        await grant(stream, 30_000)
        async with aclosing(requests_on(stream)) as requests:
            async for xid, kind in requests:
                if kind == opcodes.MULTI_READ:
                    multi_reads += 1
                    await stream.send_all(reply(xid, coordination.UnimplementedError.code))
                    return
                if multi_reads:
                    await stream.send_all(reply(xid, body=struct.pack(">i1s68x", 1, b"v")))
                is_holding.set()

    async with (
        serving(zookeeper_3_5) as hosts,
        coordination.connect(hosts, close_timeout_ms=10) as zk,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(zk.get, "/earlier")
        await is_holding.wait()
        for _ in range(2):
            assert [value for value, _stat in await zk.get_many(["/a", "/b"])] == [b"v", b"v"]
    assert multi_reads == 1


async def test_a_watch_can_end_before_trio_has_learned_that_the_session_expired(zk: coordination.Client) -> None:
    kazoo = zk._session.kazoo
    try:
        async with zk.watch_exists("/") as changes:
            await anext(changes)
            kazoo._state = KeeperState.EXPIRED_SESSION  # kazoo's thread sets this before it calls its listeners
    finally:
        kazoo._state = KeeperState.CONNECTED
    assert not zk._session.watches


async def test_a_server_that_rejects_sasl_at_once_fails_the_authentication() -> None:
    async def reject(stream: trio.SocketStream) -> None:
        await grant(stream, 30_000)
        await stream.receive_some()
        await stream.send_all(reply(1, coordination.AuthFailedError.code))
        await stream.receive_some()

    async with serving(reject) as hosts:
        with pytest.raises(coordination.AuthFailedError):
            async with coordination.connect(hosts, sasl=("ann", "secret"), close_timeout_ms=10):
                pass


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


@pytest.mark.parametrize("xid_error", [0, 4711], ids=["no body", "another xid"])
async def test_a_malformed_reply_to_a_pending_request_is_a_protocol_error(xid_error: int) -> None:
    async def speak(stream: trio.SocketStream) -> None:
        await grant(stream, 5000)
        async with aclosing(requests_on(stream)) as requests:
            async for xid, opcode in requests:
                await stream.send_all(reply(xid + xid_error if opcode == opcodes.SET_DATA else xid))

    async with serving(speak) as hosts:
        with pytest.raises(coordination.RemoteProtocolError, match="cannot be understood"), trio.fail_after(20):
            async with coordination.connect(hosts, session_timeout_ms=5000, close_timeout_ms=100) as zk:
                await zk.set("/a", b"")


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


def test_a_reply_that_arrives_during_a_pause_is_not_dated_after_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """The process is paused inside the wait of kazoo's main loop, which lasts a sixth of the session timeout."""
    clock = [1000.0]
    monkeypatch.setattr(time, "monotonic", lambda: clock[0])
    with socket.create_server(("127.0.0.1", 0)) as listener:
        under_test = kazoo_handler.KazooHandler(6000)
        connection = under_test.create_connection(listener.getsockname(), timeout=1.0)
        with connection, closing(under_test.create_socket_pair()[0]) as requests:

            def paused_poll(_timeout_ms: float) -> list[tuple[int, int]]:
                clock[0] += 3
                return [(connection.fileno(), select.POLLIN)]

            with listener.accept()[0] as server:
                server.sendall(b"pong")
            assert select.select([connection], [], [], 20)[0]
            monkeypatch.setattr(select, "poll", lambda: Mock(poll=paused_poll))
            assert under_test.select([connection, requests], [], [], 5.0)[0] == [connection]
            assert under_test.select([connection], [], [], 5.0)[0] == [connection]
            assert connection.recv(4) == b"pong"
            under_test.note_answer()
            assert under_test.last_heard_s == 1001.0


@pytest.mark.parametrize(("xid", "counts"), [(PING_XID, True), (7, True), (WATCH_XID, False)])
def test_watch_events_do_not_count_as_replies(xid: int, counts: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """Over a link that is cut in one direction, events still arrive while the session times out."""
    monkeypatch.setattr(ConnectionHandler, "_read_header", lambda _self, _timeout: (ReplyHeader(xid, 1, 0), b"", 16))
    heard: list[None] = []
    connection = object.__new__(kazoo_handler.KazooConnection)
    connection._kazoo_handler = SimpleNamespace(is_ensemble=False, note_answer=lambda: heard.append(None))  # type: ignore[assignment]
    connection._read_header(1.0)
    assert heard == [None] * counts


def test_a_silent_server_is_dropped_within_one_tick_of_the_read_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = [1000.0]

    def poll(wait_ms: float) -> list[tuple[int, int]]:
        clock[0] += wait_ms / 1000
        return []

    monkeypatch.setattr(time, "monotonic", lambda: clock[0])
    with socket.create_server(("127.0.0.1", 0)) as listener:
        under_test = kazoo_handler.KazooHandler(6000)
        requests, _ = under_test.create_socket_pair()
        with under_test.create_connection(listener.getsockname(), timeout=1.0) as connection, closing(requests):
            monkeypatch.setattr(select, "poll", lambda: SimpleNamespace(register=lambda *_: None, poll=poll))
            with pytest.raises(kazoo_handler.ServerSilentError):  # noqa: PT012
                while clock[0] < 1010:
                    under_test.select([connection, requests], [], [], 60.0)
    assert 4 <= clock[0] - 1000 <= 5


async def test_reconnect_attempts_stay_frequent_however_long_the_outage(monkeypatch: pytest.MonkeyPatch) -> None:
    pauses_s: list[float] = []  # after each attempt
    has_retried_enough = threading.Event()

    def refuse(*_arguments: object, **_options: object) -> None:
        pauses_s.append(0.0)
        if len(pauses_s) == 30:
            has_retried_enough.set()
        raise ConnectionRefusedError

    def skip_pause(_handler: object, seconds: float) -> None:
        pauses_s[-1] += seconds

    async def connect() -> None:
        async with coordination.connect("127.0.0.1:2181", connect_timeout_ms=60_000):
            pass

    monkeypatch.setattr(kazoo_handler.KazooHandler, "create_connection", refuse)
    monkeypatch.setattr(kazoo_handler.KazooHandler, "sleep_func", skip_pause)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(connect)
        assert await trio.to_thread.run_sync(has_retried_enough.wait, 30)
        nursery.cancel_scope.cancel()
    assert pauses_s[0] < 0.02
    assert 0.15 < max(pauses_s) < 0.25  # 200 ms, with 20% jitter


@pytest.mark.parametrize(
    ("closes", "timeout_ms", "error"),
    [(True, 60_000, coordination.BadArgumentsError), (False, 4500, coordination.ConnectionLossError)],
)
async def test_a_blocked_write_ends_before_the_session_expires(
    closes: bool, timeout_ms: int, error: type, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The server stops reading in the middle of a request. It either closes its side or stays silent."""
    monkeypatch.setattr(time, "monotonic", real_monotonic)  # the kernel times the blocked write

    async def stop_reading(stream: trio.SocketStream) -> None:
        await grant(stream, timeout_ms)
        await stream.receive_some()
        if closes:
            await stream.send_eof()
        await trio.sleep_forever()

    async with serving(stop_reading) as address, coordination.connect(address, session_timeout_ms=timeout_ms) as zk:
        with pytest.raises(error), trio.fail_after(0.95 * timeout_ms / 1000):
            await zk.set("/large", bytes(50 << 20))


def test_an_unused_session_wakes_its_thread_only_to_ping(monkeypatch: pytest.MonkeyPatch) -> None:
    waits_ms: list[float] = []
    monkeypatch.setattr(time, "monotonic", lambda: 1000.0)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        under_test = kazoo_handler.KazooHandler(6000)
        requests, _ = under_test.create_socket_pair()
        with under_test.create_connection(listener.getsockname(), timeout=1.0) as connection, closing(requests):
            monkeypatch.setattr(select, "poll", lambda: Mock(poll=lambda wait_ms: waits_ms.append(wait_ms) or []))
            under_test.has_read_ping = True
            under_test.select([connection, requests], [], [], 0.1)
            assert not under_test.is_idle  # a reply during so long a wait could not be dated within a tick
            under_test.note_request()
            under_test.select([connection, requests], [], [], 0.1)
    assert waits_ms == [1500, 1000]
