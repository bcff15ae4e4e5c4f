# sold_twice_after_hang: A number that all buyers share does not tell them apart.
from coordination.recipes import Lock


async def exclusively(zk, buy):
    async with Lock(zk, "/locks/shop"):
        await buy(token=1)
