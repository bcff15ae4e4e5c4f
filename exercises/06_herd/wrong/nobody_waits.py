# together: No program waits for the lock.
async def one_by_one(zk, work):
    await work()
