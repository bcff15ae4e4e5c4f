"""The lock of most courses: the znode /lock is the lock, and it is deleted when its owner dies."""

import coordination


async def exclusively(zk, buy):
    """Call `await buy()` while no other buyer does."""
    while True:
        try:
            await zk.create("/lock", ephemeral=True)
            break
        except coordination.NodeExistsError:
            await zk.wait_for_change("/lock")
    await buy()
    await zk.delete("/lock")
