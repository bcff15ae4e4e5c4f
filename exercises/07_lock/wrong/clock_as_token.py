# rejected: Clocks of two computers differ, so a later buyer may have an earlier time.
import time

from coordination.recipes import Lock


async def exclusively(zk, buy):
    async with Lock(zk, "/locks/shop"):
        await buy(token=time.monotonic_ns())
