"""Tracks which program works on which order. Delays a program at each of its requests, then kills and pauses some."""

from collections import Counter
from typing import Any, ClassVar

import trio

import coordination
from brokerdemo.exercise.texts import Failed

FUNCTION = "take_one"
SESSION_TIMEOUT_MS = 10_000
PROGRAMS = SLOW, FAST, THIRD = ("Program 1", "Program 2", "Program 3")
ORDERS_AT_ONCE = 12
REQUESTS_PER_ORDER_MAX = 20
TURN_S = 1
"""The time that a program gets for its turn. A correct program may spend it waiting for one that is held back."""
DELETED_WITHIN_S = 3


async def call(take_one: Any, zk: Any, shop: Any) -> None:
    async def work(order: bytes) -> None:
        shop("begin", order.decode())
        await trio.sleep(0.01)
        shop("finish", order.decode())

    shop("called")
    await take_one(zk, work)
    await trio.sleep(0.002)


class Shop:
    SHOWN: ClassVar = {"begin": "begin {0}", "finish": "finish {0}"}

    def __init__(self, programs: Any, zk: Any) -> None:
        self.paths: dict[str, str] = {}
        """The znode of each order."""
        self.finished: set[str] = set()
        self.twice = 0
        self.fault = ""
        """The fault to inject into the next program that begins an order: `paused` or `killed`."""
        self.victim = ""
        self.calls = Counter[str]()
        self._workers: dict[str, str] = {}
        """For each order, the last program that began to work on it."""
        self._victims: dict[str, tuple[str, str]] = {}
        """For each order that was in the queue during a fault, the victim and the fault."""
        self._deleted: set[str] = set()
        self._programs = programs
        self._zk = zk

    async def called(self, program: str) -> None:
        self.calls[program] += 1

    async def begin(self, program: str, order: str) -> None:
        if order not in self.paths:
            raise ValueError(f"`work` takes the value of an order's znode, not {order!r}")
        first, (victim, _fault) = self._workers.get(order), self._victims.get(order, ("", ""))
        if first and victim not in (first, program):
            verdict = "again" if order in self.finished else "together"
            raise Failed(verdict, first=first, second=program, order=order, involved=(first, program))
        self._workers[order] = program
        if fault := self.fault:
            self.fault, self.victim = "", program
            self._victims |= {order: (program, fault) for order in self.paths if not self.is_done(order)}
            await self._programs.strike(program, fault)

    async def finish(self, _program: str, order: str) -> None:
        self.twice += order in self.finished
        self.finished.add(order)

    async def before_reply(self, call: Any) -> None:
        if not call.error:
            self._deleted.update(call.paths("delete"))

    async def add_order(self) -> str:
        order = f"order {len(self.paths) + 1}"
        self.paths[order] = ""  # a program may begin before the reply arrives here
        self.paths[order] = await self._zk.create("/orders/order-", order.encode(), sequence=True)
        return order

    def is_done(self, order: str) -> bool:
        return order in self.finished and self.paths[order] in self._deleted

    async def until_done(self) -> None:
        """Wait until every order is finished and deleted."""
        while left := [order for order in self.paths if order not in self.finished]:
            order, finished = next((order for order in left if order in self._workers), left[0]), len(self.finished)
            victim, fault = self._victims.get(order, ("", ""))
            verdict = "lost" if victim else "stuck"
            about = {"order": order, "program": victim, "fault": fault}
            await self._programs.until(lambda finished=finished: len(self.finished) > finished, verdict, **about)
        for order, path in self.paths.items():
            is_done = await self._programs.wait(lambda order=order: self.is_done(order), DELETED_WITHIN_S)
            if not is_done and await self._zk.exists(path):
                raise Failed("not_deleted", order=order, program=self._workers[order], path=path)
            self._deleted.add(path)


async def overtake(programs: Any, shop: Shop, requests: int) -> bool:
    """Hold one program back after `requests` requests for a new order, and give another program a turn meanwhile.

    Return whether the first program had finished the order before it was held back.
    """
    proxy, history = programs.proxy, programs.history
    for program in PROGRAMS:
        proxy.hold(program)
    order, sent = await shop.add_order(), len(history.calls[SLOW])
    history.begin_excerpt()
    proxy.hold(SLOW, lambda _call: len(history.calls[SLOW]) >= sent + requests)
    await programs.wait(lambda: SLOW in proxy.held or shop.is_done(order), TURN_S)
    if not (was_done := shop.is_done(order)):
        history.note(SLOW, "is slow: its next request is delayed")
        calls = shop.calls[FAST]
        proxy.release(FAST)
        await programs.wait(lambda: shop.calls[FAST] >= calls + 2, TURN_S)  # at least one complete call
        history.note(SLOW, "continues")
    calls = shop.calls[SLOW]
    proxy.release(SLOW)
    await programs.wait(lambda: shop.calls[SLOW] > calls, 0 if was_done else TURN_S)
    proxy.release(*PROGRAMS)
    await shop.until_done()
    return was_done


async def order_before_watch(programs: Any, shop: Shop) -> None:
    """Add an order after the programs have found the queue empty, and before they have set their watches."""

    def follows_list(call: Any) -> bool:
        previous = programs.history.calls[call.program][-1:]
        return bool(call.watched) and any("/orders" in call.paths("children") and not call.watched for call in previous)

    for program in PROGRAMS:
        programs.proxy.hold(program, follows_list)
    await shop.add_order()  # wakes the programs that already have a watch
    await programs.wait(lambda: len(programs.proxy.held) == len(PROGRAMS), TURN_S)
    programs.history.begin_excerpt()
    programs.history.add("customer", "server", f"create {await shop.add_order()}")
    programs.proxy.release(*PROGRAMS)
    await shop.until_done()


async def check(trial: Any) -> dict[str, Any]:
    from brokerdemo.exercise.referee import running

    faults = ["killed", "killed", "paused"]
    trial.rng.shuffle(faults)
    async with running(trial, (), None) as programs, coordination.connect(programs.hosts) as zk:
        for path in ("/orders", "/taken"):
            await zk.create(path)
        programs.world = shop = Shop(programs, zk)
        programs.proxy.before_reply = shop.before_reply
        for program in PROGRAMS:
            programs.start(program)
        await programs.until(lambda: len(shop.calls) == len(PROGRAMS), "stuck", order="any order")
        trial.report(f"{FAST} overtakes {SLOW} at each of its requests")
        for requests in range(1, REQUESTS_PER_ORDER_MAX):
            if await overtake(programs, shop, requests):
                break
        await order_before_watch(programs, shop)
        for fault in [*faults, ""]:
            shop.fault = fault
            for _ in range(ORDERS_AT_ONCE):
                await shop.add_order()
            await shop.until_done()
            if fault:
                (programs.start if fault == "killed" else programs.resume)(shop.victim)
                await programs.until(lambda: trial.history.sessions_of(shop.victim), "stuck", order="any order")
    return {"orders": len(shop.paths), "twice": shop.twice}
