# missed, nothing: The program waits for a change, and then shows the value from before it.
async def follow(zk, show):
    while True:
        value, _stat = await zk.get("/price")
        await zk.wait_for_change("/price")
        show(value)
