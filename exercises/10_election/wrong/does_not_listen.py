# deaf: The program ignores that its writes are rejected, and never steps down.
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
