# missed: takes a price that returns for a repeated event
async def follow(zk, show):
    seen = set()
    async with zk.watch_data("/price") as watch:
        async for value, _stat in watch:
            if value not in seen:
                seen.add(value)
                show(value)
