"""Each znode gets a number that is higher than all before it. The shop rejects a lower one than it has seen."""

import coordination


async def exclusively(zk, buy):
    """Call `await buy()` while no other buyer does."""
    while True:
        try:
            _path, stat = await zk.create2("/lock", ephemeral=True)
            break
        except coordination.NodeExistsError:
            await zk.wait_for_change("/lock")
    await buy(token=stat.czxid)
    await zk.delete("/lock", stat.version)
