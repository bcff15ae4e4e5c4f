"""Injected network faults on real sockets. Both ends of each link run in the test process."""

import socket
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from coordination.client.kazoo_sockets import BufferedSocket
from coordination.faults import sockets as faults
from coordination.faults.sockets import FOREVER, Network, TcpSocket, TcpStream, source

CUT = {"send_s": FOREVER, "receive_s": FOREVER, "jitter_s": 0.0}


class Link:
    """A link from broker 1 to broker 2, with one `Network` for each side."""

    def __init__(self, listener: socket.socket) -> None:
        self.one, self.two, self.outside = Network(), Network(), Network()
        self.one.source, self.two.source = source(1), source(2)
        self.listener = listener
        self.port: int = listener.getsockname()[1]

    async def connect(self, by: Network | None = None) -> tuple[TcpSocket, TcpSocket]:
        dialled = await (by or self.one).connect("127.0.0.1", self.port)
        sock, address = self.listener.accept()
        return dialled, self.two.accepted(sock, *address)

    def fault(self, **fault: Any) -> None:
        """Apply a fault to both sides of the link."""
        self.one.apply([{**fault, "peers": [source(2), self.port]}] if fault else None)
        back = {**fault, "send_s": fault["receive_s"], "receive_s": fault["send_s"]} if fault else {}
        self.two.apply([{**back, "peers": [source(1)]}] if fault else None)


@pytest.fixture(params=["addresses", "ports"])
async def link(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Link]:
    """A `Link`, parametrized by how processes are identified: by loopback address (Linux) or by port range (macOS)."""
    if request.param == "addresses" and not faults._has_many_addresses():
        pytest.skip("this system has one loopback address")
    monkeypatch.setattr(faults, "_has_many_addresses", lambda: request.param == "addresses")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield Link(listener)


@asynccontextmanager
async def closing(*sockets: TcpSocket) -> AsyncIterator[None]:
    yield
    for each in sockets:
        each.close()


async def read(sock: TcpSocket, count: int) -> bytes:
    stream, data = TcpStream(sock), b""
    with trio.fail_after(5):
        while len(data) < count and (more := await stream.receive_some(count - len(data))):
            data += more
    return data


def nothing_arrives(sock: TcpSocket) -> bool:
    try:
        sock.recv(1, socket.MSG_PEEK)
    except BlockingIOError:
        return True
    return False


async def test_a_cut_link_delivers_everything_in_order_when_it_heals(link: Link, tmp_path: Path) -> None:
    one, two = await link.connect()
    async with closing(one, two):
        assert two.peer == source(1)
        one.send(b"before ")
        assert await read(two, 7) == b"before "
        link.fault(**CUT)
        (tmp_path / "log").write_bytes(b"0123 records 4567")
        with (tmp_path / "log").open("rb") as log:
            assert one.send(b"during ") == 7
            assert one.send_file(log.fileno(), 5, 7) == 7
        one.close()
        two.send(b"answer")
        assert one.fileno() == -1
        assert nothing_arrives(two)
        link.fault()
        assert await read(two, 100) == b"during records"  # and then the end of the stream


async def test_a_link_is_cut_in_one_direction(link: Link) -> None:
    one, two = await link.connect()
    async with closing(one, two):
        link.fault(**CUT | {"receive_s": 0.0})
        two.send(b"heard")
        one.send(b"lost")
        assert await read(one, 5) == b"heard"
        assert nothing_arrives(two)
        link.fault()
        assert await read(two, 4) == b"lost"


async def test_a_slow_link_delays_each_message_and_keeps_their_order(link: Link) -> None:
    link.fault(send_s=0.03, receive_s=0.0, jitter_s=0.02)
    one, two = await link.connect()
    async with closing(one, two):
        sent_s = time.monotonic()
        numbers = bytes(range(100))
        for number in numbers:
            one.send(bytes([number]))
        assert await read(two, 100) == numbers
        assert time.monotonic() - sent_s >= 0.03
        link.fault()
        one.send(b"now")
        assert await read(two, 3) == b"now"


async def test_a_connection_attempt_times_out_unseen_if_a_round_trip_takes_longer(link: Link) -> None:
    link.fault(send_s=0.02, receive_s=0.02, jitter_s=0.0)
    link.listener.setblocking(False)
    with pytest.raises(TimeoutError):
        link.one.dial("127.0.0.1", link.port, 0.03)
    with pytest.raises(BlockingIOError):
        link.listener.accept()
    link.one.dial("127.0.0.1", link.port, 5).close()


async def test_a_connection_over_a_cut_link_hangs_until_it_heals(link: Link, nursery: trio.Nursery) -> None:
    link.fault(**CUT)
    with pytest.raises(TimeoutError):
        link.one.dial("127.0.0.1", link.port, 0.01)
    link.listener.setblocking(False)
    opened: list[TcpSocket] = []
    connected = trio.Event()

    async def connect() -> None:
        opened.append(await link.one.connect("127.0.0.1", link.port))
        connected.set()

    nursery.start_soon(connect)
    await trio.testing.wait_all_tasks_blocked()
    with pytest.raises(BlockingIOError):
        link.listener.accept()
    link.fault()
    with trio.fail_after(5):
        await connected.wait()
    opened[0].close()


async def test_an_external_client_on_a_cut_link_is_neither_read_nor_answered(link: Link, nursery: trio.Nursery) -> None:
    client, two = await link.connect(link.outside)
    async with closing(client, two):
        assert two.peer == ""
        link.two.apply([{**CUT, "peers": [""]}])
        client.send(b"request")
        two.send(b"answer")
        readable = trio.Event()

        async def wait() -> None:
            await link.two.wait_readable(two)
            readable.set()

        nursery.start_soon(wait)
        await trio.testing.wait_all_tasks_blocked(0.01)
        assert not readable.is_set()
        assert nothing_arrives(client)
        link.two.apply(None)
        with trio.fail_after(5):
            await readable.wait()
        assert await read(client, 6) == b"answer"


async def test_a_client_closes_its_connection_while_the_link_heals(link: Link) -> None:
    connection = BufferedSocket(socket.AF_INET, lambda: None)
    connection.connect(("127.0.0.1", link.port))
    link.one.add(connection, link.port)
    link.fault(**CUT)
    held = connection.held
    assert held is not None
    link.fault()
    with link.one.changed:
        held.deliver(time.monotonic())
        link.one._held.clear()  # so that the delivery thread has nothing left to do
    connection.held = held  # as `close` saw it a moment earlier, in another thread
    with trio.fail_after(5):
        await trio.to_thread.run_sync(connection.close, abandon_on_cancel=True)
    assert connection.fileno() == -1


async def test_receiving_from_a_closed_stream_raises_the_error_of_trio_streams() -> None:
    stream = TcpStream(TcpSocket())
    await stream.aclose()
    with pytest.raises(trio.ClosedResourceError):
        await stream.receive_some()
