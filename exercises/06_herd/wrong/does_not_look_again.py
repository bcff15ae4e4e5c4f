# together_after_leaving: The predecessor may have left the queue while another program has the lock.
async def one_by_one(zk, work):
    path = await zk.create("/queue/number-", ephemeral=True, sequence=True)
    names = sorted(await zk.children("/queue"))
    place = names.index(path.removeprefix("/queue/"))
    if place > 0:
        await zk.wait_for_change("/queue/" + names[place - 1])
    await work()
    await zk.delete(path)
