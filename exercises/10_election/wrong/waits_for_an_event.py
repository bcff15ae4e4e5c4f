# nobody: does not notice that the znode was deleted before the watch was set
import coordination


async def lead(zk, write):
    while True:
        try:
            _path, stat = await zk.create2("/leader", ephemeral=True)
            break
        except coordination.NodeExistsError:
            async with zk.watch_exists("/leader") as watch:
                await anext(watch)
                await anext(watch)
    while await write(epoch=stat.czxid):
        pass
