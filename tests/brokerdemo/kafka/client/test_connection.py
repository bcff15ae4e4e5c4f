"""Connections to brokers that are silent or down."""

import pytest
import trio
from trio.testing import memory_stream_pair

from brokerdemo.kafka.api import API_VERSIONS, ApiVersionsRequest
from brokerdemo.kafka.client import connection
from brokerdemo.kafka.client.connection import Connection, ConnectionEnded, Connections


async def test_an_abandoned_request_blocks_its_connection_only_until_the_timeout(nursery, autojump_clock):
    silent = Connection(memory_stream_pair()[0], "test", timeout_s=10)
    nursery.start_soon(silent.receive)
    await trio.sleep(100)
    assert not silent.ended, "an idle connection stays open"
    with trio.move_on_after(3):
        await silent.request(API_VERSIONS, ApiVersionsRequest())
    with pytest.raises(ConnectionEnded):
        await silent.request(API_VERSIONS, ApiVersionsRequest())
    assert trio.current_time() == 110


async def test_a_broker_that_returns_is_found_while_another_hangs(nursery, autojump_clock, monkeypatch):
    async def connect(self, address):
        if address[0] == "cut":
            await trio.sleep_forever()
        if trio.current_time() < 5:
            raise ConnectionEnded
        return address

    monkeypatch.setattr(Connections, "_new_connection", connect)
    assert await Connections([("cut", 1), ("restarted", 2)], "test", nursery).to_any() == ("restarted", 2)
    assert trio.current_time() == 5
    with pytest.raises(ConnectionEnded, match="timed out"):
        await Connections([("cut", 1)], "test", nursery).to_any()
    assert trio.current_time() == 5 + connection.REQUEST_TIMEOUT_S
