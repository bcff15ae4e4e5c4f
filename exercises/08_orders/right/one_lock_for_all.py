from coordination.recipes import Lock


async def take_one(zk, work):
    """Work on one order at a time in the whole shop, and wait for the next one with a watch."""
    async with Lock(zk, "/taken/lock"), zk.watch_children("/orders") as watch:
        async for names in watch:
            if names:
                order, _stat = await zk.get("/orders/" + names[0])
                await work(order)
                await zk.delete("/orders/" + names[0])
                return
