# missed_release: does not notice that the znode was deleted before the watch was set
import coordination


async def exclusively(zk, buy):
    while True:
        try:
            _path, stat = await zk.create2("/lock", ephemeral=True)
            break
        except coordination.NodeExistsError:
            async with zk.watch_exists("/lock") as watch:
                await anext(watch)
                await anext(watch)
    await buy(token=stat.czxid)
    await zk.delete("/lock", stat.version)
