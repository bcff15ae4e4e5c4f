# herd: All programs watch the same znode, so each release wakes all of them.
import coordination


async def one_by_one(zk, work):
    while True:
        try:
            await zk.create("/lock", ephemeral=True)
            break
        except coordination.NodeExistsError:
            await zk.wait_for_change("/lock")
    await work()
    await zk.delete("/lock")
