"""Changes the price at the worst moments: just before the program sets its watch, and while it shows a price.

The price rises and falls, returns to earlier values, and is sometimes written without changing.
"""

from typing import Any, ClassVar

import trio

import coordination
from brokerdemo.common.plurals import plural
from brokerdemo.exercise.texts import Failed

FUNCTION = "follow"
SESSION_TIMEOUT_MS = 10_000
PROGRAM = "program"
ROUNDS = 9
PRICES = range(7, 13)
SHOWN_WITHIN_S = 3
QUIET_S = 3.5
"""How long the price stays unchanged. It exceeds SHOWN_WITHIN_S, so polling is either detected or too slow."""


async def call(follow: Any, zk: Any, ask: Any) -> None:
    def show(value: object) -> None:
        ask("show", value.decode() if isinstance(value, bytes) else str(value))

    await follow(zk, show)
    ask("returned")


class Screen:
    SHOWN: ClassVar = {"show": "show {0}"}

    def __init__(self, zk: Any, trial: Any) -> None:
        self.price = self._previous = PRICES[-1]
        self.changes = 0
        self.shown: list[str] = []
        self.changes_during_show = False
        self.changes_before_watch = True
        self._zk = zk
        self._trial = trial
        self._changing = trio.StrictFIFOLock()

    async def write(self, price: int) -> None:
        self.changes += price != self.price
        self._previous, self.price = self.price, price
        async with self._changing:
            self._trial.history.add("seller", "server", f"set /price {price}")
            await self._zk.set("/price", b"%d" % price)

    async def change(self) -> None:
        """Write a price that is not on the screen, so that missing the change has a visible effect."""
        await self.write(
            self._trial.rng.choice([price for price in PRICES if price != self.price and str(price) != self.last])
        )

    async def show(self, _program: str, value: str) -> None:
        self.shown.append(value)
        if self.changes_during_show:
            self.changes_during_show = False
            await self.write(self._previous)  # cancels out the last change

    async def before_request(self, call: Any) -> None:
        if self.changes_before_watch and call.watched:
            self.changes_before_watch = False
            await self.change()

    async def returned(self, _program: str) -> None:
        raise Failed("ended")

    @property
    def last(self) -> str:
        return self.shown[-1] if self.shown else ""

    def is_current(self) -> bool:
        """Return whether the screen shows the latest price and the program has a watch for the next change."""
        return self.last == str(self.price) and bool(self._trial.history.watched_by(PROGRAM) & {"/price", "/"})


async def until_current(programs: Any, screen: Screen) -> None:
    seen = {screen.last}
    while not screen.is_current():
        if await programs.wait(lambda: screen.is_current() or screen.last not in seen, SHOWN_WITHIN_S):
            seen.add(screen.last)
        elif screen.last == str(screen.price):
            raise Failed("no_watch")
        else:
            verdict = "missed" if screen.last else "nothing"
            raise Failed(verdict, shown=screen.last, newest=screen.price, also=programs.where_stuck())


async def check(trial: Any) -> dict[str, Any]:
    from brokerdemo.exercise.referee import running

    async with running(trial, (), None) as programs, coordination.connect(programs.hosts) as zk:
        programs.world = screen = Screen(zk, trial)
        await zk.create("/price", b"%d" % screen.price)
        programs.proxy.before_request = screen.before_request
        programs.start(PROGRAM)
        await until_current(programs, screen)
        for number in range(ROUNDS):
            trial.history.begin_excerpt(PROGRAM)
            screen.changes_before_watch, screen.changes_during_show = number % 3 == 0, number % 3 == 1
            if number % 3 == 2:
                await screen.write(screen.price)
            for _ in range(1 if number < ROUNDS // 2 else trial.rng.randrange(2, 10)):
                await screen.change()
            await until_current(programs, screen)
        screen.changes_before_watch = False
        trial.report("the price stays the same for a while")
        if polling := await programs.polling(QUIET_S):
            raise Failed("polls", requests=plural(polling.total(), "request"))
        await until_current(programs, screen)
    return {"changes": screen.changes, "shown": len(screen.shown)}
