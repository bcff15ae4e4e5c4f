async def one_by_one(zk, work):
    """List the queue once, and wait for each predecessor in turn, the nearest one first."""
    path = await zk.create("/queue/number-", ephemeral=True, sequence=True)
    for name in sorted(await zk.children("/queue"), reverse=True):
        if f"/queue/{name}" < path:
            await zk.wait_until_deleted(f"/queue/{name}")
    await work()
    await zk.delete(path)
