"""Requests between brokers, which use the connections of the project's own client."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import pytest
import trio
from trio.testing import memory_stream_pair, wait_all_tasks_blocked

from brokerdemo.broker.coordinator.broker_requests import BrokerRequests
from brokerdemo.broker.metadata.metadata_cache import LiveBroker, MetadataCache
from brokerdemo.broker.znodes import PartitionState, ReplicaAssignment, Worker
from brokerdemo.kafka.api.transactions import (
    DESCRIBE_TRANSACTIONS,
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
)
from brokerdemo.kafka.client.connection import Connection, ConnectionEnded
from brokerdemo.kafka.server_connection import Request, ServedApis, ServerConnection

REQUEST = DescribeTransactionsRequest(transactional_ids=[])


async def answer(stream: trio.abc.Stream) -> None:
    connection = ServerConnection(ServedApis([DESCRIBE_TRANSACTIONS]))
    while data := await stream.receive_some():
        for request in connection.events(connection.frames.receive(bytes(data))):
            assert isinstance(request, Request)
            frame = request.frame(DescribeTransactionsResponse(transaction_states=[]))
            await stream.send_all(b"".join(frame))  # type: ignore[arg-type]


async def requests_to(serve, nursery: trio.Nursery) -> Callable[[], Awaitable[DescribeTransactionsResponse | None]]:
    """Return a function that sends a request to a broker whose connections `serve` handles."""
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")

    async def serve_until_reset(stream: trio.SocketStream) -> None:
        with suppress(trio.BrokenResourceError):
            await serve(stream)

    nursery.start_soon(trio.serve_listeners, serve_until_reset, [listener])
    metadata = MetadataCache()
    metadata.put_topic("t", b"x" * 16, {0: ReplicaAssignment((2,))})
    metadata.put_state("t", 0, PartitionState(2, 0, (2,), 1))
    port = listener.socket.getsockname()[1]
    metadata.put_broker(2, LiveBroker(7, Worker("127.0.0.1", port, "", "owner", "first")))
    return partial(BrokerRequests(1, metadata, nursery).ask_leader, 2, [("t", 0)], DESCRIBE_TRANSACTIONS, REQUEST)


async def test_a_request_that_waits_delays_no_other_and_connections_are_reused(nursery: trio.Nursery) -> None:
    accepted: list[trio.SocketStream] = []
    is_waiting = trio.Event()

    async def serve(stream: trio.SocketStream) -> None:
        accepted.append(stream)
        if len(accepted) == 1:
            is_waiting.set()
            await trio.sleep_forever()
        await answer(stream)

    ask = await requests_to(serve, nursery)
    nursery.start_soon(ask)
    await is_waiting.wait()
    with trio.fail_after(20):
        assert None not in [await ask() for _ in range(10)]
    assert len(accepted) == 2


async def test_a_request_without_a_response_times_out_and_resets_its_connection(nursery, monkeypatch) -> None:
    monkeypatch.setattr("brokerdemo.broker.coordinator.broker_requests.RESPONSE_TIMEOUT_S", 0.5)
    was_reset = trio.Event()

    async def serve(stream: trio.SocketStream) -> None:
        with pytest.raises(trio.BrokenResourceError):
            [data async for data in stream]
        was_reset.set()

    ask = await requests_to(serve, nursery)
    with trio.fail_after(20):
        assert await ask() is None
        await was_reset.wait()


async def test_a_retry_outlasts_a_leader_that_is_slower_than_the_timeout(nursery, monkeypatch) -> None:
    monkeypatch.setattr("brokerdemo.broker.coordinator.broker_requests.RESPONSE_TIMEOUT_S", 0.05)
    monkeypatch.setattr("brokerdemo.broker.coordinator.broker_requests.TIMEOUT_GROWTH_MAX", 1000)

    async def serve(stream: trio.SocketStream) -> None:
        await trio.sleep(0.3)  # the leader's latency
        await answer(stream)

    ask = await requests_to(serve, nursery)
    assert await ask(retried_for_s=20) is not None


async def test_a_connection_counts_as_hanging_until_a_cancelled_request_gets_its_response(
    nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    ours, theirs = memory_stream_pair()
    connection = Connection(ours, "client")
    nursery.start_soon(connection.receive)
    with trio.move_on_after(2):
        await connection.request(DESCRIBE_TRANSACTIONS, REQUEST)
    assert connection.hangs
    nursery.start_soon(answer, theirs)
    await connection.request(DESCRIBE_TRANSACTIONS, REQUEST)
    assert not connection.hangs


async def test_cancelling_a_partly_sent_request_ends_the_connection(nursery: trio.Nursery) -> None:
    ours, _ = memory_stream_pair()
    ours.send_stream.send_all_hook = trio.sleep_forever
    connection = Connection(ours, "client")
    nursery.start_soon(connection.receive)
    async with trio.open_nursery() as asking:
        asking.start_soon(connection.request, DESCRIBE_TRANSACTIONS, REQUEST)
        await wait_all_tasks_blocked()
        asking.cancel_scope.cancel()
    with pytest.raises(ConnectionEnded):
        await connection.request(DESCRIBE_TRANSACTIONS, REQUEST)
