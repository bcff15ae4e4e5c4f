# new: misses one shop being replaced by another
from coordination.discovery import ServiceDiscovery


async def customer(zk, call):
    async with ServiceDiscovery(zk) as discovery:
        known, silent = [], set()
        while True:
            shops = await discovery.query_for_instances("shop")
            if len(shops) != len(known):
                known = shops
            for shop in [shop for shop in known if shop.id not in silent]:
                try:
                    await call(shop)
                except TimeoutError:
                    silent.add(shop.id)
