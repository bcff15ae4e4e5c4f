# waits_in_vain: does not notice that its predecessor left before the watch was set
async def one_by_one(zk, work):
    path = await zk.create("/queue/number-", ephemeral=True, sequence=True)
    mine = path.removeprefix("/queue/")
    while (names := sorted(await zk.children("/queue")))[0] != mine:
        async with zk.watch_exists("/queue/" + names[names.index(mine) - 1]) as watch:
            await anext(watch)
            await anext(watch)
    await work()
    await zk.delete(path)
