# again, not_deleted: An order that stays in the queue is worked on again.
import coordination


async def take_one(zk, work):
    for name in sorted(await zk.children("/orders")):
        try:
            await zk.create("/taken/" + name, ephemeral=True)
        except coordination.NodeExistsError:
            continue
        order, _stat = await zk.get("/orders/" + name)
        await work(order)
        await zk.delete("/taken/" + name)
        return
