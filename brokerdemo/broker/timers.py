"""A broker's clocks and timers. One task and a heap serve all delayed requests, instead of one task for each."""

from collections.abc import Callable
from heapq import heapify, heappop, heappush
from itertools import count
from time import time_ns

import trio

# Cancelled timers stay in the heap until there are this many and they make up more than half of it.
CANCELLED_MIN = 1000


def monotonic_ms() -> int:
    """Return trio's clock in milliseconds, for deadlines within this process."""
    # In floating point, 4.561 s is 4560.9999999 ms. Without the epsilon, a timer due at 4561 ms would seem early.
    return int(trio.current_time() * 1000 + 1e-3)


def wall_ms() -> int:
    """Return the Unix time in milliseconds, for timestamps that are stored or sent to other processes."""
    return time_ns() // 1_000_000


class Timer:
    """A callback scheduled for the time `when_s` on trio's clock."""

    __slots__ = ("_timers", "callback", "when_s")

    def __init__(self, timers: Timers, when_s: float, callback: Callable[[], None]) -> None:
        self._timers = timers
        self.when_s = when_s
        self.callback: Callable[[], None] | None = callback

    def cancel(self) -> None:
        """Cancel the timer and release its callback, which may hold a reference to a request."""
        if self.callback is not None:
            self.callback = None
            self._timers.cancelled()


class Timers:
    """A heap of scheduled callbacks, run by a single task."""

    def __init__(self) -> None:
        self._due: list[tuple[float, int, Timer]] = []  # the time, and a number that breaks ties
        self._numbers = count()
        self._cancelled = 0
        self._earlier = trio.Event()

    def call_at(self, when_s: float, callback: Callable[[], None]) -> Timer:
        """Schedule `callback` for the time `when_s` on trio's clock."""
        timer = Timer(self, when_s, callback)
        if not self._due or when_s < self._due[0][0]:
            self._earlier.set()
        heappush(self._due, (when_s, next(self._numbers), timer))
        return timer

    def cancelled(self) -> None:
        self._cancelled += 1
        if self._cancelled >= CANCELLED_MIN and 2 * self._cancelled > len(self._due):
            self._due = [(at_s, number, timer) for at_s, number, timer in self._due if timer.callback is not None]
            heapify(self._due)
            self._cancelled = 0

    async def run(self) -> None:
        """Call each callback when it is due, until cancelled."""
        while True:
            self._earlier = trio.Event()
            with trio.move_on_at(self._due[0][0] if self._due else float("inf")):
                await self._earlier.wait()
                continue
            now_s = trio.current_time()
            # Also drop the cancelled timers that come next, so that this task does not wake up for each of them.
            while self._due and (self._due[0][0] <= now_s or self._due[0][-1].callback is None):
                *_, timer = heappop(self._due)
                if timer.callback is None:
                    self._cancelled = max(0, self._cancelled - 1)
                else:
                    callback, timer.callback = timer.callback, None
                    callback()
