# missed: takes a lower price for an outdated one
async def follow(zk, show):
    highest = 0
    async with zk.watch_data("/price") as watch:
        async for value, _stat in watch:
            if int(value) > highest:
                highest = int(value)
                show(value)
