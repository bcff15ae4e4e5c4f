# together, again: Nothing shows that a program is working on the order.
import coordination


async def take_one(zk, work):
    for name in sorted(await zk.children("/orders")):
        try:
            order, _stat = await zk.get("/orders/" + name)
            await work(order)
            await zk.delete("/orders/" + name)
        except coordination.NoNodeError:
            continue
        return
