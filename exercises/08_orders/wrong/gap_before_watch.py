# stuck: misses an order that arrives between the list and the watch
import coordination


async def take_one(zk, work):
    names = await zk.children("/orders")
    if not names:
        async with zk.watch_children("/orders") as watch:
            await anext(watch)
            await anext(watch)
    for name in sorted(names):
        try:
            await zk.create("/taken/" + name, ephemeral=True)
        except coordination.NodeExistsError:
            continue  # another program works on it
        if await zk.exists("/orders/" + name):
            order, _stat = await zk.get("/orders/" + name)
            await work(order)
            await zk.delete("/orders/" + name)
        await zk.delete("/taken/" + name)
        return
