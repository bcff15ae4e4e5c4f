# again: Another program can claim the order between the release and the deletion.
import coordination


async def take_one(zk, work):
    for name in sorted(await zk.children("/orders")):
        try:
            await zk.create("/taken/" + name, ephemeral=True)
            order, _stat = await zk.get("/orders/" + name)
        except coordination.NoNodeError, coordination.NodeExistsError:
            continue
        await work(order)
        await zk.delete("/taken/" + name)
        await zk.delete("/orders/" + name)
        return
