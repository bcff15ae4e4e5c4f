# together: The server returns children in no particular order.
async def one_by_one(zk, work):
    path = await zk.create("/queue/number-", ephemeral=True, sequence=True)
    mine = path.removeprefix("/queue/")
    while True:
        names = await zk.children("/queue")
        if names[0] == mine:
            break
        before = names[names.index(mine) - 1]
        await zk.wait_for_change("/queue/" + before)
    await work()
    await zk.delete(path)
