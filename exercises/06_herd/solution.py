async def one_by_one(zk, work):
    """Call `await work()` while no other program does."""
    path = await zk.create("/queue/number-", ephemeral=True, sequence=True)
    mine = path.removeprefix("/queue/")
    while True:
        names = sorted(await zk.children("/queue"))
        if names[0] == mine:
            break
        before = names[names.index(mine) - 1]  # it may leave the queue, so list it again afterwards
        await zk.wait_for_change("/queue/" + before)
    await work()
    await zk.delete(path)
