from coordination.discovery import ServiceDiscovery, ServiceProvider


async def customer(zk, call):
    """Call shops in a loop, and avoid a shop for a while if it does not answer."""
    async with ServiceDiscovery(zk) as discovery, ServiceProvider(discovery, "shop") as provider:
        while True:
            shop = provider.get_instance()
            try:
                await call(shop)
            except TimeoutError:
                provider.note_error(shop)
