# no_watch: The program reads the price only once.
import trio


async def follow(zk, show):
    value, _stat = await zk.get("/price")
    show(value)
    await trio.sleep_forever()
