"""Stores a large value on a server that allows it, and follows the state of the connection."""

from pathlib import Path

import trio

import coordination
from coordination.testing.server import serve


async def main(hosts):
    async with coordination.connect(hosts) as zk:
        await zk.create("/model", b"x" * 2_000_000)
        assert (await zk.exists("/model")).data_length == 2_000_000
        assert isinstance(zk.states(), coordination.StateChanges)
        assert not isinstance([], coordination.StateChanges)


Path("props").write_text("jute.maxbuffer=8000000\n")
with serve(options=["--props", "props"]) as server:
    trio.run(main, server.connect)
