# not_released: The others get the lock only when its owner's session ends.
import coordination


async def exclusively(zk, buy):
    while True:
        try:
            _path, stat = await zk.create2("/lock", ephemeral=True)
            break
        except coordination.NodeExistsError:
            await zk.wait_for_change("/lock")
    await buy(token=stat.czxid)
