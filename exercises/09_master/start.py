import json

import trio

import coordination


async def member(zk, me, run):
    """Work as the worker `me`, and as the master if there is none. `run(tasks)` sets this program's tasks."""
    await zk.create("/workers/" + me, ephemeral=True)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(work, zk, me, run)
        nursery.start_soon(lead, zk)


async def work(zk, me, run):
    """Run the tasks that the master assigns to this worker, and follow each change."""
    async with zk.watch_data("/assignments") as watch:
        async for value, _stat in watch:
            run(json.loads(value).get(me, []))


async def lead(zk):
    """Be the master: divide the tasks among the workers."""
    try:
        await zk.create("/master", ephemeral=True)
    except coordination.NodeExistsError:
        return
    workers = await zk.children("/workers")
    await divide(zk, workers)


async def divide(zk, workers):
    """Divide the tasks among the workers, and write the result to /assignments."""
    assignments = {worker: [] for worker in workers}
    for number, task in enumerate(sorted(await zk.children("/tasks"))):
        if workers:
            assignments[workers[number % len(workers)]].append(task)
    await zk.set("/assignments", json.dumps(assignments).encode())
