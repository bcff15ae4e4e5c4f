"""The lock with a fencing token: the znode's czxid rises with each owner, and the shop rejects a lower one."""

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
