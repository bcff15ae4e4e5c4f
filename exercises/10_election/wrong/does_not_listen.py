# deaf: Late lines are rejected, and this program writes them for ever.
import coordination


async def lead(zk, write):
    while True:
        try:
            _path, stat = await zk.create2("/leader", ephemeral=True)
            break
        except coordination.NodeExistsError:
            await zk.wait_for_change("/leader")
    while True:
        await write(epoch=stat.czxid)
