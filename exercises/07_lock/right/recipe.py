from coordination.recipes import Lock


async def exclusively(zk, buy):
    async with Lock(zk, "/locks/shop") as lock:
        await buy(token=lock.fencing_token)
