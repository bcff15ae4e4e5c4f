"""Requests between brokers, which use the connections of the project's own client."""

import pytest
import trio
from trio.testing import memory_stream_pair, wait_all_tasks_blocked

from brokerdemo.broker.metadata_cache import LiveBroker, MetadataCache
from brokerdemo.broker.transaction_coordinator_service import BrokerRequests
from brokerdemo.client.connection import Connection, ConnectionEnded
from brokerdemo.kafka.api.transactions import (
    DESCRIBE_TRANSACTIONS,
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
)
from brokerdemo.kafka.server_connection import Request, ServedApis, ServerConnection
from brokerdemo.znodes import PartitionState, ReplicaAssignment, Worker

REQUEST = DescribeTransactionsRequest(transactional_ids=[])


async def answer(stream: trio.abc.Stream) -> None:
    connection = ServerConnection(ServedApis([DESCRIBE_TRANSACTIONS]))
    while data := await stream.receive_some():
        for request in connection.events(connection.frames.receive(bytes(data))):
            assert isinstance(request, Request)
            frame = request.frame(DescribeTransactionsResponse(transaction_states=[]))
            await stream.send_all(b"".join(frame))  # type: ignore[arg-type]


async def test_requests_at_the_same_time_share_a_connection(nursery: trio.Nursery) -> None:
    accepted: list[trio.SocketStream] = []

    async def serve(stream: trio.SocketStream) -> None:
        accepted.append(stream)
        await answer(stream)

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    nursery.start_soon(trio.serve_listeners, serve, [listener])
    metadata = MetadataCache()
    metadata.put_topic("t", b"x" * 16, {0: ReplicaAssignment((2,))})
    metadata.put_state("t", 0, PartitionState(2, 0, (2,), 1))
    port = listener.socket.getsockname()[1]
    metadata.put_broker(2, LiveBroker(7, Worker("127.0.0.1", port, "", "owner", "first")))
    brokers = BrokerRequests(1, metadata, nursery)
    responses: list[DescribeTransactionsResponse | None] = []

    async def ask() -> None:
        responses.append(await brokers.ask_leader(2, [("t", 0)], DESCRIBE_TRANSACTIONS, REQUEST))

    async with trio.open_nursery() as asking:
        for _ in range(10):
            asking.start_soon(ask)
    assert len(responses) == 10
    assert None not in responses
    assert len(accepted) == 1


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
