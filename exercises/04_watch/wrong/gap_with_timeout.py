# polls: The timeout hides the gap between the read and the watch by polling.
import trio


async def follow(zk, show):
    while True:
        value, _stat = await zk.get("/price")
        show(value)
        with trio.move_on_after(1):
            await zk.wait_for_change("/price")
