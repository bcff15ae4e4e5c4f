async def follow(zk, show):
    """Set the watch with one request, and read the value with the next."""
    async with zk.watch_exists("/price") as watch:
        async for _stat in watch:
            show((await zk.get("/price"))[0])
