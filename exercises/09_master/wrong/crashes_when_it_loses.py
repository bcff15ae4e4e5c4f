# restarted: A program that loses an election must wait for the next one, and not crash.
import json

import trio


async def member(zk, me, run):
    await zk.create("/workers/" + me, ephemeral=True)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(work, zk, me, run)
        nursery.start_soon(lead, zk)


async def work(zk, me, run):
    async with zk.watch_data("/assignments") as watch:
        async for value, _stat in watch:
            run(json.loads(value).get(me, []))


async def lead(zk):
    await zk.wait_until_deleted("/master")
    await zk.create("/master", ephemeral=True)
    async with zk.watch_children("/workers") as watch:
        async for workers in watch:
            await divide(zk, workers)


async def divide(zk, workers):
    assignments = {worker: [] for worker in workers}
    for number, task in enumerate(sorted(await zk.children("/tasks"))):
        if workers:
            assignments[workers[number % len(workers)]].append(task)
    await zk.set("/assignments", json.dumps(assignments).encode())
