# lost: A persistent claim outlives its owner, and keeps everybody else away.
import coordination


async def take_one(zk, work):
    for name in sorted(await zk.children("/orders")):
        try:
            await zk.create("/taken/" + name)
        except coordination.NodeExistsError:
            continue
        if await zk.exists("/orders/" + name):
            order, _stat = await zk.get("/orders/" + name)
            await work(order)
            await zk.delete("/orders/" + name)
        await zk.delete("/taken/" + name)
        return
