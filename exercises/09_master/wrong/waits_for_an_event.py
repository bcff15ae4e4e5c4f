# not_run: does not notice that /master was deleted before the watch was set
import json

import trio

import coordination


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
    while True:
        try:
            await zk.create("/master", ephemeral=True)
            break
        except coordination.NodeExistsError:
            async with zk.watch_exists("/master") as watch:
                await anext(watch)
                await anext(watch)
    async with zk.watch_children("/workers") as watch:
        async for workers in watch:
            await divide(zk, workers)


async def divide(zk, workers):
    assignments = {worker: [] for worker in workers}
    for number, task in enumerate(sorted(await zk.children("/tasks"))):
        if workers:
            assignments[workers[number % len(workers)]].append(task)
    await zk.set("/assignments", json.dumps(assignments).encode())
