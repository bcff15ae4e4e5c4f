async def follow(zk, show):
    """Show the current price, and show it again after each change."""
    async with zk.watch_data("/price") as watch:
        async for value, _stat in watch:
            show(value)
