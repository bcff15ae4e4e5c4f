async def follow(zk, show):
    """Show a price only if it differs from the one on the screen."""
    shown = None
    async with zk.watch_data("/price") as watch:
        async for value, _stat in watch:
            if value != shown:
                show(shown := value)
