"""Registers shops for service discovery. One hangs, one closes and a new one opens while the student's client calls."""

from collections import Counter
from typing import Any, ClassVar

import trio

import coordination
from brokerdemo.exercise.texts import Failed

FUNCTION = "customer"
SESSION_TIMEOUT_MS = 10_000
CALLS = 60
FAILED_MAX = 5
NOTICED_WITHIN_S = 1


async def call(customer: Any, zk: Any, ask: Any) -> None:
    async def call(shop: Any) -> None:
        await trio.sleep(0.002)
        if not ask("call", shop.id):
            raise TimeoutError(f"shop {shop.id} does not answer")

    await customer(zk, call)


class Shops:
    """The simulated shops, and the number of calls that each has received since the last change."""

    SHOWN: ClassVar = {"call": "call shop {0}"}

    def __init__(self) -> None:
        self.open = {"1", "2", "3"}
        self.calls = Counter[str]()
        self.total = self.failed = 0

    async def call(self, _program: str, shop: str) -> bool:
        self.calls[shop] += 1
        self.total += 1
        self.failed += shop not in self.open
        return shop in self.open


async def check(trial: Any) -> dict[str, Any]:
    from brokerdemo.exercise.referee import running
    from coordination.discovery import ServiceDiscovery, ServiceInstance

    street = Shops()
    async with (
        running(trial, (), street) as programs,
        coordination.connect(programs.hosts) as zk,
        ServiceDiscovery(zk) as discovery,
    ):
        shops = {name: ServiceInstance("shop", "127.0.0.1", 80, id=name) for name in "1234"}
        for name in sorted(street.open):
            await discovery.register(shops[name])
        programs.start("customer")

        async def calls() -> None:
            street.calls.clear()
            await programs.until(lambda: street.calls.total() >= CALLS, "stuck")

        await calls()
        hangs, closes = trial.rng.sample(sorted(street.open), 2)
        street.open.remove(hangs)
        trial.history.begin_excerpt()
        trial.history.note("shops", f"shop {hangs} hangs")
        await calls()
        if street.calls[hangs] > FAILED_MAX:
            raise Failed("hangs", shop=hangs, times=street.calls[hangs])
        street.open.remove(closes)
        trial.history.begin_excerpt()
        trial.history.add("shops", "server", f"shop {closes} unregisters")
        await discovery.unregister(shops[closes])
        await calls()
        if street.calls[closes] > FAILED_MAX:
            raise Failed("closed", shop=closes, times=street.calls[closes])
        street.open.add("4")
        trial.history.begin_excerpt()
        await discovery.register(shops["4"])
        trial.history.add("shops", "server", "shop 4 registers")
        await programs.wait(lambda: street.calls["4"], NOTICED_WITHIN_S)
        await calls()
        if not street.calls["4"]:
            raise Failed("new", shop="4", calls=CALLS)
    return {"calls": street.total, "failed": street.failed}
