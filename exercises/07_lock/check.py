"""Simulates a shop that buyers access under the student's lock, and pauses or kills a buyer in the middle of a sale."""

from typing import Any, ClassVar

import trio

from brokerdemo.exercise.causes import Token, tokens_are_unordered
from brokerdemo.exercise.texts import Failed

FUNCTION = "exclusively"
SESSION_TIMEOUT_MS = 10_000
BUYERS = ("Buyer 1", "Buyer 2", "Buyer 3")
SALES_BEFORE_FAULTS = 20
SHORT_PAUSE_S = 0.25


async def call(exclusively: Any, zk: Any, shop: Any) -> None:
    """Make one purchase with the student's lock."""

    async def buy(token: int | None = None) -> bool:
        seen = shop("look")
        try:
            await trio.sleep(0.002)  # the payment takes a moment
        except trio.Cancelled:
            shop("cancel")
            raise
        shop("pay")  # the buyer may be paused or killed here
        return shop("write", seen - 1, token)

    await exclusively(zk, buy)
    shop("leave")


class Shop:
    SHOWN: ClassVar = {"look": "read stock", "write": "write stock {0} (token {1})"}

    def __init__(self, programs: Any) -> None:
        self.stock = 1_000
        self.sold = 0
        self.fault = ""
        """The fault to inject into the next buyer that takes a payment: `slow`, `paused` or `killed`."""
        self.victim = ""
        self.selling: dict[str, int] = {}
        """The buyers that are inside `buy`, and the stock that each has read."""
        self._held: dict[str, set[Any]] = {}
        """The ephemeral znodes that each buyer owned during its last purchase. One of them is its lock."""
        self._newest_token = 0
        self._newest: Token | None = None
        """Where the newest token came from."""
        self._last_seller = ""
        self._programs = programs

    def _has_session(self, buyer: str) -> bool:
        """Return whether the buyer has a live session. A buyer without one may not know yet that it lost the lock."""
        return bool(self._programs.history.sessions_of(buyer))

    async def look(self, buyer: str) -> int:
        victim = self.victim
        if victim in self.selling and self._has_session(victim) and await self._programs.has_timed_out(victim):
            await self._programs.expire(victim)  # it chose a session timeout that is shorter than its pause
        for other in self.selling:
            if self._has_session(buyer) and self._has_session(other):
                self._programs.history.begin_excerpt(other)
                raise Failed("together", first=other, second=buyer, involved=(other, buyer))
        self.selling[buyer] = self.stock
        self._held[buyer] = self._ephemerals_of(buyer)
        return self.stock

    async def leave(self, buyer: str) -> None:
        """Check that a buyer whose `exclusively` has returned has released the lock."""
        if (held := self._held.pop(buyer, None)) and held <= self._ephemerals_of(buyer):
            self._programs.history.begin_excerpt(buyer)
            raise Failed("not_released", buyer=buyer, path=min(create.path for create in held))

    def _ephemerals_of(self, buyer: str) -> set[Any]:
        return {create for create in self._programs.history.ephemerals_of(buyer) if "/exactly_once/" not in create.path}

    async def cancel(self, buyer: str) -> None:
        del self.selling[buyer]

    async def pay(self, buyer: str) -> None:
        fault, self.fault = self.fault, ""
        if fault == "killed":
            self._programs.kill(buyer)
        elif fault:
            self._programs.pause(buyer)
        self.victim = buyer if fault else self.victim

    async def write(self, buyer: str, stock: int, token: int | None) -> bool:
        """Store the new stock, unless the token is lower than one that the shop has seen."""
        if token is not None and type(token) is not int:
            raise ValueError(f"a token must be a whole number, not {token!r}")
        seen = self.selling.pop(buyer)
        if token is not None and token < self._newest_token:
            if self._has_session(buyer):
                history, rejected = self._programs.history, self._programs.token(buyer, token)
                history.begin_excerpt(buyer)
                cause = tokens_are_unordered(history, rejected, self._newest) if self._newest else ""
                raise Failed("rejected", buyer=buyer, token=token, newest=self._newest_token, also=cause)
            return False
        if seen != self.stock:
            verdict = "sold_twice" if self._has_session(buyer) else "sold_twice_after_hang"
            raise Failed(verdict, buyer=buyer, seen=seen, left=self.stock, involved=(buyer, self._last_seller))
        if token is not None:
            self._newest_token, self._newest = token, self._programs.token(buyer, token)
        self.stock, self._last_seller = stock, buyer
        self.sold += 1
        return True


async def check(trial: Any) -> dict[str, object]:
    from brokerdemo.exercise.referee import running

    faults = ["paused", "killed", "paused", "paused"]
    trial.rng.shuffle(faults)
    async with running(trial, (), None) as buyers:
        buyers.world = shop = Shop(buyers)
        await buyers.start_with_newest_ahead(BUYERS, lambda: shop.sold)
        while (sold := shop.sold) < SALES_BEFORE_FAULTS:
            await buyers.until(lambda: shop.sold > sold, "stuck")
        for fault in ["slow", *faults]:
            shop.victim, shop.fault = "", fault
            await buyers.until(lambda: shop.victim, "stuck")
            victim, sold = shop.victim, shop.sold
            # While the session lives, nobody else may begin to sell. The others also set their watches meanwhile, so a
            # program that can miss a release does so only in the last step, whose verdict names that cause.
            await buyers.wait(lambda: False, SHORT_PAUSE_S)
            if fault != "slow":  # just after the next sale is the worst moment to resume
                trial.report(f"the session timeout of {victim} runs out")
                await buyers.expire(victim)
                verdict = "stuck_after_hang" if fault == "paused" else "stuck_after_death"
                await buyers.until(lambda sold=sold: shop.sold > sold, verdict, buyer=victim)
            if fault == "killed":
                del shop.selling[victim]
                buyers.start(victim)
            else:
                buyers.resume(victim)
                await buyers.until(lambda victim=victim: victim not in shop.selling, "stuck")
        # Pause a buyer that holds the lock. Otherwise the restarted one may always find it free, and set no watch.
        shop.victim, shop.fault = "", "slow"
        await buyers.until(lambda: shop.victim, "stuck")
        last = trial.rng.choice([buyer for buyer in BUYERS if buyer != shop.victim])
        await buyers.strike(last, "killed")
        shop.selling.pop(last, None)
        if await buyers.abandon_before_watch(last):
            await buyers.until(lambda sold=shop.sold: shop.sold > sold, "missed_release", buyer=last)
    return {"sold": shop.sold}
