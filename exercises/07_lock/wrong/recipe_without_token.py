# sold_twice_after_hang: The recipe has the same flaw: no lock can stop a sale that has already begun.
from coordination.recipes import Lock


async def exclusively(zk, buy):
    async with Lock(zk, "/locks/shop"):
        await buy()
