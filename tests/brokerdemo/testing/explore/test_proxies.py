"""The proxies of the destination and of the feed command, between real sockets."""

import sys
from functools import partial

import pytest
import trio

from brokerdemo.common.errors import Code, cause
from brokerdemo.kafka.frames import REQUEST_HEADER, SIZE
from brokerdemo.testing.explore.planning.destination import DestinationObservations, parse_destination, parse_point
from brokerdemo.testing.explore.planning.points import destination_points
from brokerdemo.testing.explore.running.destination_proxy import DestinationProxy
from brokerdemo.testing.explore.running.feed_proxy import start_feed_proxy
from brokerdemo.testing.harness.programs.run_variables import free_port

ONLY_LINUX = pytest.mark.skipif(sys.platform != "linux", reason="other systems have one loopback address")


async def serve(nursery, handler):
    (listener,) = await nursery.start(partial(trio.serve_tcp, handler, 0, host="127.0.0.1"))
    return listener.socket.getsockname()


async def connect(address):
    return await trio.open_tcp_stream(*parse_destination(address))


async def ask(stream, data):
    await stream.send_all(data)
    return await stream.receive_some()


@pytest.fixture
def proxied(nursery):
    async def proxied(point):
        stored = []

        async def store(stream):
            async for data in stream:
                stored.append(data)
                await stream.send_all(b"ok")

        observations = DestinationObservations(parse_point(point))
        return DestinationProxy(await serve(nursery, store), observations, nursery), observations, stored

    return proxied


async def test_a_lost_reply_closes_the_connection_after_the_write(proxied):
    proxy, _, stored = await proxied("Destination#2:after:drop")
    async with await connect(proxy.address) as first, await connect(proxy.address) as other:
        replies = [await ask(first, b"1"), await ask(first, b"2"), await ask(other, b"3")]
    assert replies == [b"ok", b"", b"ok"]
    assert stored == [b"1", b"2", b"3"]


async def test_a_server_that_never_replies_gets_a_request_for_each_batch(nursery):
    stored, has_stored = trio.open_memory_channel(9)

    async def store(stream):
        async for data in stream:
            await stored.send(data)

    observations = DestinationObservations(probe=6)
    proxy = DestinationProxy(await serve(nursery, store), observations, nursery)
    async with await connect(proxy.address) as stream:
        for first_record in (0, 0, 6, 6, 7):
            observations.feeding(first_record)
            await stream.send_all(b"line")
            await has_stored.receive()
    points = [str(point).removeprefix("Destination#1:") for point in destination_points(observations.probe_requests, 0)]
    assert [request.number for request in observations.requests] == [0, 1, 2]
    assert points == ["before:kill_client=1s", "before:CONNECTION_REFUSED=4s", "before:kill_client=6s"]


async def test_held_data_of_every_connection_never_arrives(proxied):
    proxy, observations, stored = await proxied("Destination#2:before:kill_client")
    async with await connect(proxy.address) as first, await connect(proxy.address) as other:
        await ask(first, b"1")
        await first.send_all(b"2")
        await other.send_all(b"3")
        while len(observations.requests) < 3:
            await trio.lowlevel.checkpoint()
        proxy.end_fault()
        assert [await first.receive_some(), await other.receive_some()] == [b"", b""]
    async with await connect(proxy.address) as restarted:
        assert await ask(restarted, b"4") == b"ok"
        assert stored == [b"1", b"4"]


async def test_connections_are_closed_and_refused_until_the_fault_ends(proxied):
    proxy, observations, stored = await proxied("Destination#2:before:CONNECTION_REFUSED=4s")
    async with await connect(proxy.address) as idle, await connect(proxy.address) as active:
        await ask(idle, b"1")
        assert [await ask(active, b"2"), await idle.receive_some()] == [b"", b""]
    with pytest.raises(OSError, match="failed"):
        await connect(proxy.address)
    proxy.end_fault()
    async with await connect(proxy.address) as again:
        assert await ask(again, b"3") == b"ok"
        assert stored == [b"1", b"3"]
        assert observations.recovered_ns


async def test_a_destination_that_cannot_be_reached_ends_the_exploration():
    async def use_proxy():
        async with trio.open_nursery() as nursery:
            proxy = DestinationProxy(("127.0.0.1", free_port()), DestinationObservations(), nursery)
            async with await connect(proxy.address):
                await trio.sleep_forever()

    with pytest.raises(ExceptionGroup) as raised:
        await use_proxy()
    assert cause(raised.value).code == Code.ENVIRONMENT
    assert "cannot be reached" in cause(raised.value).what


def framed(data):
    return SIZE.pack(len(data)) + data


@pytest.mark.parametrize(("length", "client_id"), [(7, b"rdkafka"), (-1, b"")])
async def test_the_feed_command_gets_our_client_id_and_only_our_addresses(nursery, length, client_id):
    requests = []

    def endpoints(port):
        return b"".join(prefix + b"127.0.0.1" + SIZE.pack(port) for prefix in (b"\0\x09", b"\x0a"))

    async def broker(stream):
        requests.append(await stream.receive_some())
        await stream.send_all(framed(endpoints(address[1])))

    address = await serve(nursery, broker)
    bootstrap = start_feed_proxy([address], nursery)
    async with await connect(bootstrap) as client:
        response = await ask(client, framed(REQUEST_HEADER.pack(3, 9, 1, length) + client_id + b"body"))
    assert requests == [framed(REQUEST_HEADER.pack(3, 9, 1, 6) + b"proberbody")]
    assert response == framed(endpoints(parse_destination(bootstrap)[1]))


@pytest.mark.parametrize(
    ("name", "host", "advertised", "told"),
    [
        ("127.0.0.1", "127.0.0.1", "127.0.0.1", "127.0.0.1"),
        ("localhost", "127.0.0.1", "127.0.0.1", "localhost"),  # a certificate for this name still matches
        ("localhost", "127.0.0.1", "host.docker.internal", "host.docker.internal"),
        pytest.param("localhost", "127.0.0.2", "127.0.0.2", "127.0.0.2", marks=ONLY_LINUX),
    ],
)
async def test_the_proxy_listens_on_its_host(nursery, name, host, advertised, told):
    async def reply(stream):
        async for _ in stream:
            await stream.send_all(b"ok")

    _, port = await serve(nursery, reply)
    proxy = DestinationProxy((name, port), DestinationObservations(), nursery, host=host, advertised=advertised)
    told_host, proxy_port = parse_destination(proxy.address)
    assert told_host == told
    async with await trio.open_tcp_stream(host, proxy_port) as stream:
        assert await ask(stream, b"write") == b"ok"
