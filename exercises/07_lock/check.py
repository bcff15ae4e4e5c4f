"""A shop outside of the coordination service. It sees whose customer has paid, and strikes exactly there."""

from collections import Counter
from typing import Any

import trio

from brokerdemo.exercise.texts import Failed

FUNCTION = "exclusively"
SESSION_TIMEOUT_MS = 1_000
BUYERS = ("1", "2", "3")


async def call(exclusively: Any, zk: Any, shop: Any) -> None:
    """What each buyer does, again and again."""

    async def buy(token: int | None = None) -> bool:
        seen = shop("look")
        await trio.sleep(0.002)  # the customer looks for the money
        shop("pay")  # a buyer may stand still here, or die
        return shop("write", seen - 1, token)

    await exclusively(zk, buy)


class Shop:
    def __init__(self) -> None:
        self.stock = 1_000
        self.sold = Counter[str]()
        self.newest_token = 0
        self.strike: Any = None
        """Called with the next buyer whose customer pays."""
        self.victim = ""
        self.is_back = False
        self._seen: dict[str, int] = {}

    async def look(self, buyer: str) -> int:
        self._seen[buyer] = self.stock
        return self.stock

    async def pay(self, buyer: str) -> None:
        if self.strike:
            strike, self.strike, self.victim = self.strike, None, buyer
            strike(buyer)

    async def write(self, buyer: str, stock: int, token: int | None) -> bool:
        """Take the new stock; with a token, only if no newer one was seen."""

        if token is not None and type(token) is not int:
            raise ValueError(f"a token is a whole number, and not {token!r}")
        woke_up = buyer == self.victim and not self.is_back
        self.is_back = self.is_back or woke_up
        seen = self._seen[buyer]
        if token is not None and token < self.newest_token:
            if seen == self.stock:
                raise Failed("rejected", buyer=buyer, token=token, newest=self.newest_token)
            return False
        if seen != self.stock:
            verdict = "sold_twice_after_hang" if woke_up else "sold_twice"
            raise Failed(verdict, buyer=buyer, seen=seen, left=self.stock)
        self.newest_token = max(self.newest_token, token or 0)
        self.stock = stock
        self.sold[buyer] += 1
        return True


async def check(trial: Any) -> dict[str, object]:
    from brokerdemo.exercise.processes import running

    shop = Shop()
    faults = ["hang", "death", "hang", "hang"]
    trial.rng.shuffle(faults)
    async with running(trial, BUYERS, shop) as buyers:
        await buyers.until(lambda: shop.sold.total() > 20, "stuck")
        for fault in faults:
            shop.victim, shop.is_back = "", False
            shop.strike = buyers.pause if fault == "hang" else buyers.kill
            await buyers.until(lambda: shop.victim, "stuck")
            # The next sale is the worst moment to wake up: that buyer may have got its token before this one.
            sold = shop.sold.total()
            await buyers.until(lambda n=sold: shop.sold.total() > n, f"stuck_after_{fault}", buyer=shop.victim)
            if fault == "hang":
                buyers.resume(shop.victim)
                await buyers.until(lambda: shop.is_back, "stuck")
            else:
                buyers.start(shop.victim)
    return {"sold": shop.sold.total()}
