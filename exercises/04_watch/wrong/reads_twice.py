# missed: A second read makes the gap before the watch shorter, but does not close it.
async def follow(zk, show):
    while True:
        value, _stat = await zk.get("/price")
        show(value)
        if (await zk.get("/price"))[0] == value:
            await zk.wait_for_change("/price")
