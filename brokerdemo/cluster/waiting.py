"""`wait_until`, with which every operation waits for a condition on the cluster's state.

Some changes cause no event on this host, such as an ISR change by a leader on another host. So the condition is polled,
and an event only makes the next check happen sooner.
"""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from math import inf
from typing import Any, NamedTuple, Protocol

import trio

from brokerdemo.common.errors import ClusterError, Code

POLL_S = 0.25
LAST_CHECK_S = 2.0
"""How long the check after the deadline may take."""
OBSTACLE_S = 0.5
"""How long an obstacle must last to end a wait. Another command may be about to remove it."""
NO_RESPONSE = "the cluster to respond"

type Check = Callable[[], Awaitable[str]]
"""Returns what is still missing, to follow the words "waiting for", or an empty string once the condition holds."""


class Events(Protocol):
    """The part of `EventLog` that wakes a wait."""

    last_seq: int

    async def wait_change(self, after: int | None = None) -> None: ...

    def catch_up(self) -> None: ...


class Timeout:
    """A time limit that starts when it is created. Several waits may share it.

    `given_ms` is the user's `--within`. A user who gives one may be planning a repair, so no obstacle ends the wait.
    Each one is passed to `announce` instead.
    """

    def __init__(
        self,
        given_ms: float | None,
        default_ms: float = 0,
        announce: Callable[[Obstacle], None] = lambda obstacle: None,
    ) -> None:
        self.is_given = given_ms is not None
        self.announce = announce
        self.ms = default_ms if given_ms is None else given_ms
        self.deadline = trio.current_time() + self.ms / 1000


class Obstacle(NamedTuple):
    """The reason why a condition cannot come true by itself, and the commands that would remove that reason."""

    why: str
    repair: str

    def __str__(self) -> str:
        return f"{self.why}; next: {', then '.join(self.repair.splitlines())}"


class Unmet(NamedTuple):
    """The result of a wait that has failed. `after_ms` is None if the obstacle ended it before its timeout."""

    missing: str
    obstacle: Obstacle | None
    after_ms: float | None

    def error(self, what: str, do: str, note: str = "", result: Mapping[str, Any] | None = None) -> ClusterError:
        """Return the TIMED_OUT error for this wait. The repair of an obstacle replaces the suggestion `do`."""
        if self.after_ms is not None:
            what = f"{what} within {self.after_ms:.0f} ms"
        reasons = [f"still waiting for {self.missing}", note]
        if self.obstacle is not None:
            reasons.insert(0, self.obstacle.why)
            do = self.obstacle.repair
        return ClusterError(Code.TIMED_OUT, what, "; ".join(filter(None, reasons)), do, result=result)


async def wait_until(
    events: Events | None,
    check: Check,
    timeout: Timeout,
    find_obstacle: Callable[[], Obstacle | None] = lambda: None,
    *,
    pause_s: float = 0,
    grace_s: float = OBSTACLE_S,
) -> Unmet | None:
    """Wait until a condition holds. When the time is up, check once more.

    Args:
        events: The log whose events cause an early check, or None to poll only.
        check: Tests the condition. It may be cancelled, and its exceptions end the wait.
        timeout: The time limit.
        find_obstacle: Returns the reason why waiting is futile, if there is one.
        pause_s: An additional pause between two checks, if they are expensive.
        grace_s: How long an obstacle must last to end the wait.

    Returns:
        None if the condition holds, and otherwise what is still missing.
    """
    missing, blocked_since, announced = NO_RESPONSE, inf, None
    while True:
        now, obstacle = trio.current_time(), find_obstacle()
        blocked_since = inf if obstacle is None else min(blocked_since, now)
        give_up_at = timeout.deadline if timeout.is_given else min(timeout.deadline, blocked_since + grace_s)
        if obstacle and obstacle != announced and blocked_since + OBSTACLE_S <= now < give_up_at:
            timeout.announce(obstacle)
            announced = obstacle
        is_last = now >= give_up_at
        if is_last and events is not None:
            events.catch_up()
            now = trio.current_time()
        with trio.move_on_at(now + LAST_CHECK_S if is_last else give_up_at):
            seen = events.last_seq if events else 0
            missing = await check()
            if not missing:
                return None
            if not is_last:
                with trio.move_on_after(POLL_S):
                    if events is None:
                        await trio.sleep_forever()
                    else:
                        await events.wait_change(seen)
                await trio.sleep(pause_s)
        if is_last:
            return Unmet(missing, obstacle, timeout.ms if now >= timeout.deadline else None)


async def retry[T](
    events: Events,
    call: Callable[[], Awaitable[T]],
    error: type[Exception],
    timeout: Timeout,
    find_obstacle: Callable[[], Obstacle | None] = lambda: None,
) -> T:
    """Return the result of `call`. While it raises `error`, retry as `wait_until` does, and finally let it raise."""
    results: list[T] = []

    async def check() -> str:
        with suppress(error):
            results.append(await call())
        return "" if results else "another attempt"

    await wait_until(events, check, timeout, find_obstacle)
    return results[0] if results else await call()
