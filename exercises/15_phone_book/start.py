from coordination.discovery import ServiceDiscovery


async def customer(zk, call):
    """Call shops in a loop."""
    async with ServiceDiscovery(zk) as discovery:
        shops = await discovery.query_for_instances("shop")
    while True:
        for shop in shops:
            try:
                await call(shop)
            except TimeoutError:
                pass  # perhaps the next one answers
