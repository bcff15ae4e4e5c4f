# busy_loop: Once the predecessor has left, `wait_for_change` returns at once, again and again.
async def one_by_one(zk, work):
    path = await zk.create("/queue/number-", ephemeral=True, sequence=True)
    mine = path.removeprefix("/queue/")
    names = sorted(await zk.children("/queue"))
    before = names[names.index(mine) - 1]
    while min(await zk.children("/queue")) != mine:
        await zk.wait_for_change("/queue/" + before)
    await work()
    await zk.delete(path)
