# polls: There are no wake-ups, but each program sends a request every ten milliseconds.
import trio


async def one_by_one(zk, work):
    path = await zk.create("/queue/number-", ephemeral=True, sequence=True)
    while min(await zk.children("/queue")) != path.removeprefix("/queue/"):  # noqa: ASYNC110
        await trio.sleep(0.01)
    await work()
    await zk.delete(path)
