"""The textbook lock: whoever creates the ephemeral znode /lock owns it, until it is deleted or the owner dies."""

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
