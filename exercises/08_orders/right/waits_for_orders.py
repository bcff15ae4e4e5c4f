import coordination


async def take_one(zk, work):
    """Wait with a watch until the queue has an order, and then claim one."""
    async with zk.watch_children("/orders") as watch:
        while not (names := await anext(watch)):
            pass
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
