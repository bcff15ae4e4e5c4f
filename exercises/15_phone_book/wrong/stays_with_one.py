# new, hangs, closed: The program keeps the first shop that answers, and never looks up another.
from coordination.discovery import ServiceDiscovery


async def customer(zk, call):
    async with ServiceDiscovery(zk) as discovery:
        shops = await discovery.query_for_instances("shop")
    while shops:
        try:
            await call(shops[0])
        except TimeoutError:
            shops.pop(0)
