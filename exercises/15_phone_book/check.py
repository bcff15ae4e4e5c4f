"""Registers shops for service discovery. One hangs, one closes and a new one opens while the student's client calls.

A further shop opens just before the client sets its watch. Another replaces a shop, so their number does not change.
"""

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
        shops = {name: ServiceInstance("shop", "127.0.0.1", 80, id=name) for name in "123456"}
        for name in sorted(street.open):
            await discovery.register(shops[name])

        async def calls() -> None:
            street.calls.clear()
            await programs.until(lambda: street.calls.total() >= CALLS, "stuck")

        async def open_shop(name: str) -> None:
            street.open.add(name)
            await discovery.register(shops[name])
            trial.history.add("shops", "server", f"shop {name} registers")

        async def close_shop(name: str) -> None:
            trial.history.add("shops", "server", f"shop {name} unregisters")
            await discovery.unregister(shops[name])

        async def before_request(call: Any) -> None:
            if call.watched:
                programs.proxy.before_request = None
                await open_shop("6")

        async def assert_called(name: str) -> None:
            await programs.wait(lambda: street.calls[name], NOTICED_WITHIN_S)
            await calls()
            if not street.calls[name]:
                raise Failed("new", shop=name, calls=CALLS)

        programs.proxy.before_request = before_request
        programs.start("customer")
        await calls()
        programs.proxy.before_request = None
        if "6" in street.open:
            await assert_called("6")
        hangs, closes, is_replaced = trial.rng.sample("123", 3)
        street.open.remove(hangs)
        trial.history.begin_excerpt()
        trial.history.note("shops", f"shop {hangs} hangs")
        await calls()
        if street.calls[hangs] > FAILED_MAX:
            raise Failed("hangs", shop=hangs, times=street.calls[hangs])
        street.open.remove(closes)
        trial.history.begin_excerpt()
        await close_shop(closes)
        await calls()
        if street.calls[closes] > FAILED_MAX:
            raise Failed("closed", shop=closes, times=street.calls[closes])
        trial.history.begin_excerpt()
        await open_shop("4")
        await assert_called("4")
        if ignored := sorted(street.open - street.calls.keys()):
            raise Failed("ignored", shop=ignored[0], calls=CALLS)
        trial.history.begin_excerpt()
        programs.proxy.hold("customer")
        await close_shop(is_replaced)
        await open_shop("5")
        programs.proxy.release("customer")
        await assert_called("5")
        programs.stop()  # the shops unregister next, and a program need not cope with an empty phone book
    return {"calls": street.total, "failed": street.failed}
