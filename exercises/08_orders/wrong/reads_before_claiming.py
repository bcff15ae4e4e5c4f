# again: Another program can finish the order between the read and the claim.
import coordination


async def take_one(zk, work):
    for name in sorted(await zk.children("/orders")):
        try:
            order, _stat = await zk.get("/orders/" + name)
            await zk.create("/taken/" + name, ephemeral=True)
        except coordination.NoNodeError, coordination.NodeExistsError:
            continue
        await work(order)
        await zk.delete("/orders/" + name)
        await zk.delete("/taken/" + name)
        return
