# hangs: A shop that hangs still has its session, so it stays in the phone book.
from coordination.discovery import ServiceDiscovery, ServiceProvider


async def customer(zk, call):
    async with ServiceDiscovery(zk) as discovery, ServiceProvider(discovery, "shop") as provider:
        while True:
            try:
                await call(provider.get_instance())
            except TimeoutError:
                pass
