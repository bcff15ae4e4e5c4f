"""Sets its own limit for requests, and handles a value that the server does not take."""

import pytest
import trio

import coordination
from coordination.testing.server import serve


async def main(hosts):
    async with coordination.connect(hosts, jute_maxbuffer=1000) as zk:
        with pytest.raises(coordination.BadArgumentsError):
            await zk.create("/limited", b"x" * 2000)
    async with coordination.connect(hosts) as zk:
        with pytest.raises(coordination.BadArgumentsError):
            await zk.create("/huge", b"x" * 2_000_000)
        await zk.wait_for(coordination.ConnectionState.CONNECTED)
        assert await zk.children("/") == ["zookeeper"]


with serve() as server:
    trio.run(main, server.connect)
