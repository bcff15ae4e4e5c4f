# no_watch: The screen is right, but only because the program keeps asking.
import trio


async def follow(zk, show):
    while True:
        value, _stat = await zk.get("/price")
        show(value)
        await trio.sleep(0.01)
