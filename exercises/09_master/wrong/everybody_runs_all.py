# twice: Without a master each program takes every task.
import trio


async def member(zk, me, run):
    run(await zk.children("/tasks"))
    await trio.sleep_forever()
