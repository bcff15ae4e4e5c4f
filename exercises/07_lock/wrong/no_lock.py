# together: Nothing keeps two buyers apart.


async def exclusively(zk, buy):
    await buy()
