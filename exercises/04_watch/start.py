async def follow(zk, show):
    """Show the current price, and show it again after each change."""
    while True:
        value, _stat = await zk.get("/price")
        show(value)
        await zk.wait_for_change("/price")
