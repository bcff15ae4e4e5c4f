import coordination


async def take_one(zk, work):
    """Claim the first unclaimed order and work on it. The order stays in the queue until the work is done."""
    for name in sorted(await zk.children("/orders")):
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
