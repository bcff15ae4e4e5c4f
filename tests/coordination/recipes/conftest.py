"""Fixtures for the recipe tests: a shared server (Apache's with `-m peers`), clients, and a proxy that drops frames."""

import re
import struct
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, suppress
from typing import Any
from uuid import uuid4

import pytest
import trio

import coordination
from coordination.client import kazoo_session
from coordination.recipes import Election, Lock, ReadWriteLock, Semaphore, SimpleLock
from tests.coordination.client.conftest import RunningServer, shared

__all__ = ["shared"]


# Factories for all recipes that have one holder at a time.
GRANTS: dict[str, Callable[[coordination.Client, str], Any]] = {
    "lock": Lock,
    "simple-lock": SimpleLock,
    "write": lambda zk, path: ReadWriteLock(zk, path).write(),
    "semaphore": lambda zk, path: Semaphore(zk, path, 1),
    "election": lambda zk, path: Election(zk, path, b"x"),
}
grants = pytest.mark.parametrize("make", GRANTS.values(), ids=GRANTS)


@pytest.fixture(scope="session")
def hosts(shared: RunningServer) -> str:
    return shared.connect


@pytest.fixture
async def zk(hosts: str) -> AsyncIterator[coordination.Client]:
    async with coordination.connect(hosts) as client:
        yield client


@pytest.fixture
async def other(hosts: str) -> AsyncIterator[coordination.Client]:
    async with coordination.connect(hosts) as client:
        yield client


@pytest.fixture
def path(request: pytest.FixtureRequest) -> str:
    """A path that does not exist yet and that only this test uses."""
    return "/" + re.sub(r"\W+", "-", request.node.name) + uuid4().hex[:8]


MayPass = Callable[[bytes], bool]


class FrameProxy:
    """A TCP proxy that filters ZooKeeper frames. When a filter rejects a frame, the proxy drops it and disconnects."""

    def __init__(self, server_port: int, filters: Callable[[], tuple[MayPass, MayPass]]) -> None:
        """`filters` is called for each connection, and returns its request filter and its reply filter."""
        self._server_port = server_port
        self._filters = filters

    async def serve(self, task_status: trio.TaskStatus[str]) -> None:
        """Run the proxy. `nursery.start` returns its address."""
        listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
        task_status.started(f"127.0.0.1:{listeners[0].socket.getsockname()[1]}")
        await trio.serve_listeners(self._forward, listeners)

    async def _forward(self, client: trio.SocketStream) -> None:
        upstream = await trio.open_tcp_stream("127.0.0.1", self._server_port)
        request_may_pass, reply_may_pass = self._filters()

        async def copy(source: trio.SocketStream, sink: trio.SocketStream, may_pass: MayPass) -> None:
            await forward_frames(source, sink, may_pass)
            nursery.cancel_scope.cancel()

        try:
            async with client, upstream, trio.open_nursery() as nursery:
                nursery.start_soon(copy, client, upstream, request_may_pass)
                nursery.start_soon(copy, upstream, client, reply_may_pass)
        except* trio.BrokenResourceError, trio.ClosedResourceError:
            pass


async def forward_frames(source: trio.SocketStream, sink: trio.SocketStream, may_pass: MayPass) -> None:
    """Forward frames until the stream ends or `may_pass` rejects one."""
    buffer = bytearray()
    async for data in source:
        buffer += data
        while len(buffer) >= 4 and len(buffer) >= 4 + (size := struct.unpack_from(">i", buffer)[0]):
            if not may_pass(bytes(buffer[: 4 + size])):
                return
            await sink.send_all(bytes(buffer[: 4 + size]))
            del buffer[: 4 + size]


class FirstReplies:
    """Filters for `FrameProxy` that drop the first reply to each distinct request, after the server has executed it.

    This also applies to the requests that the client sends to recover from a lost reply.
    """

    def __init__(self) -> None:
        self.lost = 0
        self._seen: set[bytes] = set()

    def filters(self) -> tuple[MayPass, MayPass]:
        to_lose: set[bytes] = set()  # xids

        def note(request: bytes) -> bool:
            if struct.unpack_from(">i", request, 4)[0] > 0 and request[8:] not in self._seen:
                self._seen.add(request[8:])
                to_lose.add(request[4:8])
            return True

        def may_pass(reply: bytes) -> bool:
            self.lost += reply[4:8] in to_lose
            return reply[4:8] not in to_lose

        return note, may_pass


@pytest.fixture
def quick_reconnects(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the clients' first reconnect delay, for tests that lose hundreds of connections."""
    monkeypatch.setitem(kazoo_session.PAUSES, "delay", 0.001)


@pytest.fixture
async def unlucky(hosts: str, quick_reconnects: None) -> AsyncIterator[coordination.Client]:
    """A client that loses its connection before the first reply to each distinct request."""
    replies = FirstReplies()
    async with trio.open_nursery() as nursery:
        address = await nursery.start(FrameProxy(int(hosts.rpartition(":")[2]), replies.filters).serve)
        async with coordination.connect(address) as zk:
            yield zk
        nursery.cancel_scope.cancel()
    assert replies.lost >= 3


class Link:
    """A TCP proxy that delays the bytes in both directions, and can hold back those of one direction.

    Attributes:
        address: The connect string of the proxy.
        delay_s: The latency of each direction.
        holding: Set when the proxy begins to hold bytes back.
    """

    def __init__(self, server_port: int) -> None:
        self.address = ""
        self.delay_s = 0.0
        self.holding = trio.Event()
        self._server_port = server_port
        self._marker: bytes | None = None
        self._is_triggered = False
        self._held_direction = ""
        self._released = trio.Event()

    def hold(self, direction: str, marker: bytes = b"") -> None:
        """Hold back the "requests" or the "replies", from the next request that contains `marker`."""
        self._held_direction, self._marker, self._is_triggered = direction, marker, False
        self.holding, self._released = trio.Event(), trio.Event()

    def release(self) -> None:
        self._released.set()

    async def serve(self, task_status: trio.TaskStatus[None]) -> None:
        listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
        self.address = f"127.0.0.1:{listeners[0].socket.getsockname()[1]}"
        await trio.serve_listeners(self._forward, listeners, task_status=task_status)

    async def _forward(self, client: trio.SocketStream) -> None:
        async def copy(source: trio.SocketStream, sink: trio.SocketStream, direction: str) -> None:
            with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                async for data in source:
                    if direction == "requests" and self._marker is not None and self._marker in data:
                        self._is_triggered = True
                    if self._is_triggered and direction == self._held_direction:
                        self.holding.set()
                        await self._released.wait()
                    await trio.sleep(self.delay_s)
                    await sink.send_all(data)
            nursery.cancel_scope.cancel()

        upstream = await trio.open_tcp_stream("127.0.0.1", self._server_port)
        async with client, upstream, trio.open_nursery() as nursery:
            nursery.start_soon(copy, client, upstream, "requests")
            nursery.start_soon(copy, upstream, client, "replies")


@pytest.fixture
async def link(hosts: str, nursery: trio.Nursery) -> Link:
    link = Link(int(hosts.rpartition(":")[2]))
    await nursery.start(link.serve)
    return link


@pytest.fixture
async def far(link: Link) -> AsyncIterator[coordination.Client]:
    """A client that is connected through `link`."""
    async with coordination.connect(link.address, session_timeout_ms=20_000) as client:
        yield client


@pytest.fixture
def short_outages(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make calls that are out of time give up sooner when the server is silent."""
    monkeypatch.setattr(kazoo_session, "OUTAGE_S", 0.02)


async def ends_with_the_session(zk: coordination.Client, grant: AbstractAsyncContextManager[object]) -> None:
    """Close the session from outside while `grant` is held, and check that the block raises SessionExpiredError."""

    async def hold() -> None:
        async with grant:
            await coordination.close_session(zk.hosts, zk.session_id, zk.session_password)
            await trio.sleep_forever()

    with trio.fail_after(10), pytest.raises(coordination.SessionExpiredError):
        await hold()


async def until_children(zk: coordination.Client, path: str, count: int) -> None:
    """Wait until the znode has exactly `count` children."""
    with trio.fail_after(20):
        async with zk.watch_children(path) as changes:
            async for names in changes:
                if len(names or ()) == count:
                    return
