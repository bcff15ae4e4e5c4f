"""A lagging coordination server returns stale data, and `sync` brings it up to date."""

import time
from contextlib import AsyncExitStack

import coordination
from brokerdemo.scenario import Cluster, scenario


@scenario(
    brokers=1,
    coordination=3,
    topics={"demo": (1, 1)},
    thresholds={"old_by_ms": "min>0"},
    metrics={"old_by_ms": "ms", "sync_ms": "ms"},
    needs=["coordination"],
)
async def stale_read(cluster: Cluster) -> None:
    """One client changes a price and gets the acknowledgement, and another client still reads the old price.

    A write needs two of the three coordination servers, but a read only the server that the client is connected to,
    which makes reads fast. Here the third server is paused while the price changes. A client sends it a read, which it
    serves as soon as it resumes, before it has received the change. This is correct behaviour: each client still sees
    all changes in order, only later.

    A client that needs the latest value sends `sync` before the read. The server then first catches up with the leader.

    Watch for: how stale the value was, and how long `sync` takes.
    """
    async with AsyncExitStack() as stack:
        clients = {
            f"coordination:{number}": await stack.enter_async_context(coordination.connect(address))
            for number, address in enumerate(cluster.zookeeper.split(","), 1)
        }
        await clients["coordination:1"].create("/price", b"10")
        for client in clients.values():
            await client.sync()

        paused = await cluster.pause("coordination-follower", for_="500ms")
        reader = clients.pop(str(paused.target))
        (writer, *_) = clients.values()
        await writer.set("/price", b"12")
        changed = time.monotonic()
        old, _ = await reader.get("/price")  # answered when the pause is over
        assert old == b"10", f"the server that was paused answered {old!r}"
        cluster.metric("old_by_ms", (time.monotonic() - changed) * 1000)

        began = time.monotonic()
        await reader.sync()
        new, _ = await reader.get("/price")
        cluster.metric("sync_ms", (time.monotonic() - began) * 1000)
        assert new == b"12"
