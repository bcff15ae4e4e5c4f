"""Waiting for cluster events and states, driven by the supervisor's event stream.

The state is checked after each event, so that no change is missed. It is also polled, because a condition may depend on
things outside the cluster. Every wait has a timeout, whose error describes the unmet condition and the latest events.
"""

import inspect
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from math import inf
from typing import Any

import trio

from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.control_socket.client import AsyncControlClient
from brokerdemo.common.durations import format_ms
from brokerdemo.common.errors import ClusterError
from brokerdemo.common.signatures import signature_of
from brokerdemo.common.visible_text import displayed, visible_lines
from brokerdemo.kafka.client import real_time
from brokerdemo.observe import event_line, waterfall
from brokerdemo.observe.fault_report import FaultReport
from brokerdemo.observe.timeline import timeline_of
from brokerdemo.testing.harness.observation.view import View

type Event = Mapping[str, Any]
"""An event as tests see it. It is loosely typed, because tests select events by name and may emit their own."""
type Condition = Callable[[View], object] | Callable[[], object]
type Look = Callable[[], Awaitable[list[str]]]
"""Returns the conditions that are not met yet."""

LATEST_WITHIN_S = 2.0
EVENTS_SHOWN = 10
ASK_AGAIN_S = 0.1
"""The polling interval for conditions while no event arrives."""
OBSTACLES_EVERY_S = 0.5


class _RealClock(trio.abc.Clock):
    """A trio clock that keeps running while a test has frozen the `time` module."""

    def start_clock(self) -> None:
        pass

    def current_time(self) -> float:
        return real_time.monotonic()

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return deadline - real_time.monotonic()


def run_in_real_time[*Arguments, T](work: Callable[[*Arguments], Awaitable[T]], *arguments: *Arguments) -> T:
    """Run an async function like `trio.run`, with timeouts that also expire under a frozen clock."""
    return trio.run(work, *arguments, clock=_RealClock())


class NotInTime(AssertionError):
    """Raised when a wait times out. The message shows the unmet condition and the latest events.

    It is an `AssertionError`, because a timeout is part of what a test asserts.
    """

    def __init__(self, waited_for: str, within_ms: float, events: list[Event]) -> None:
        self.waited_for = waited_for
        """A description of the unmet condition."""
        self.events = events
        """The latest events before the timeout."""
        shown = "\n".join(f"  {event_line.line(event)}" for event in events[-EVENTS_SHOWN:])
        super().__init__(
            f"waited {format_ms(within_ms)} for {visible_lines(waited_for)}\n"
            + (f"last {min(len(events), EVENTS_SHOWN)} events:\n{shown}" if events else "no events occurred")
        )


class NotRecovered(AssertionError):
    """Raised when `recovered`, `writable` or `replicated` times out. It shows the stages that were completed."""

    def __init__(self, why: str, raw: FaultReport) -> None:
        self.raw = raw
        """The `brokerdemo.fault/1` object at the time of the timeout."""
        super().__init__(displayed([*why.split("\n"), *drawn(raw)]))


def drawn(fault: FaultReport) -> list[str]:
    """Render a fault's chart and measurements."""
    return waterfall.render(timeline_of([fault]), width=100)


def wants_view(holds: Condition) -> bool:
    """Return True if a condition should receive the current `View` as its first argument.

    A parameter with a default may serve another purpose: `lambda n=n: ...` captures a variable, and `timeout=None`
    belongs to a method such as `Event.wait`. An optional parameter therefore gets the view only if it is named `view`,
    or if it belongs to a plain function, defaults to None and is not named `timeout`.
    """
    try:
        first = next(iter(signature_of(holds).parameters.values()), None)
    except ValueError:
        return False  # a function written in C, such as a bound method of a built-in type
    if first is None or first.kind in (first.KEYWORD_ONLY, first.VAR_KEYWORD):
        return False
    if first.default is first.empty or first.name == "view":
        return True
    return first.default is None and first.name != "timeout" and inspect.isfunction(holds)


async def evaluate(holds: Condition, view: View) -> bool:
    """Call a condition, with `view` if it takes one, and await its result if it is async."""
    result = holds(*([view] if wants_view(holds) else []))
    return bool(await result if inspect.isawaitable(result) else result)


class Obstacles:
    """Tells one wait whether it needs a repair by the user.

    `find` gets the milliseconds that the wait has left. It returns the obstacle and its repair, or an empty string.
    An obstacle must last for `grace_ms`, because another task of the test may be about to remove it.
    """

    def __init__(self, find: Callable[[float], Awaitable[str]], *, grace_ms: float) -> None:
        self._find, self._grace_s = find, grace_ms / 1000
        self._began_s = self._asked_s = self._clear_s = trio.current_time()
        self._latest = ""

    async def is_futile(self, deadline_s: float) -> bool:
        """Return True if an obstacle has outlasted its grace period."""
        now_s = trio.current_time()
        if now_s - self._asked_s >= OBSTACLES_EVERY_S:
            self._asked_s = now_s
            self._latest = await self._find(max(0, deadline_s - now_s) * 1000)
        if not self._latest:
            self._clear_s = now_s
        return now_s - self._clear_s >= self._grace_s

    def error(self, waited_for: str, within_ms: float, events: list[Event]) -> NotInTime:
        """Return the error for a wait that has timed out or given up."""
        if not self._latest:
            return NotInTime(waited_for, within_ms, events)
        waited_ms = min(within_ms, round(trio.current_time() - self._began_s) * 1000)
        return NotInTime(f"{waited_for}\n{self._latest}", waited_ms, events)


class Waiter:
    """Waits for events and states by following one cluster's event stream."""

    def __init__(self, client: AsyncControlClient) -> None:
        self._client = client

    async def last_seq(self) -> int:
        """Return the sequence number of the latest event."""
        result = await self._client.call(verbs.events(since=_NEWEST))
        return int(result["last_seq"])

    async def event(
        self,
        matches: Callable[[Event], bool],
        *,
        names: Sequence[str],
        since: int,
        within_ms: float,
        waited_for: str,
        obstacles: Obstacles | None = None,
    ) -> Event:
        """Wait for the first matching event after sequence number `since`, and return it.

        Only events with these `names` are received, because the others would take CPU time from a failover. Raise
        NotInTime on timeout.
        """
        began = since
        with trio.move_on_after(within_ms / 1000) as timeout:
            while not (obstacles and await obstacles.is_futile(timeout.deadline)):
                with trio.move_on_after(OBSTACLES_EVERY_S if obstacles else inf):
                    async with self._client.request(verbs.events(follow=True, since=since, names=names)) as answers:
                        async for answer in answers:
                            event: Event | None = answer.get("event")
                            if event is None:
                                continue
                            if matches(event):
                                return event
                            # Only now: a cancellation can still discard the `return`, and the event must come again.
                            since = event.get("seq", since)
                    break  # the cluster has stopped
        for event in await self._held_back(since, names):
            if matches(event):
                return event
        raise (obstacles.error if obstacles else NotInTime)(waited_for, within_ms, await self._latest(began))

    async def _held_back(self, since: int, names: Sequence[str]) -> list[Event]:
        """Return the events after `since`. During a large failover, a stream gets them late (`cluster/backlog.py`)."""
        events: list[Event] = []
        with trio.move_on_after(LATEST_WITHIN_S), suppress(ClusterError):
            await self._client.call(verbs.events(since=since, names=names), lambda line: events.append(line["event"]))
        return events

    async def _latest(self, since: int) -> list[Event]:
        """Return the last events after `since` for a message; none if the cluster has stopped or hangs."""
        seen: deque[Event] = deque(maxlen=EVENTS_SHOWN)
        with trio.move_on_after(LATEST_WITHIN_S), suppress(ClusterError):
            since = max(since, await self.last_seq() - EVENTS_SHOWN)
            await self._client.call(verbs.events(since=since), lambda answer: seen.append(answer["event"]))
        return list(seen)

    async def view(
        self, look: Look, *, since: int, within_ms: float, what: str = "", obstacles: Obstacles | None = None
    ) -> None:
        """Wait until `look` returns no unmet conditions. It is called at the start, after new events, and periodically.

        Earlier events, back to sequence number `since`, are only collected for the message of `NotInTime`. If the time
        is up before the first look has ended, that message names `what`, or else the result of one more look.
        """
        seen: deque[Event] = deque(maxlen=EVENTS_SHOWN)
        missing = [what] if what else []
        with trio.move_on_after(within_ms / 1000) as timeout:
            while True:
                looked_at = await self.last_seq()
                if not (missing := await look()):
                    return
                if obstacles and await obstacles.is_futile(timeout.deadline):
                    break
                with trio.move_on_after(ASK_AGAIN_S):
                    async with self._client.request(verbs.events(follow=True, since=since)) as answers:
                        async for answer in answers:
                            event = answer.get("event")
                            if event is None:
                                continue
                            seen.append(event)
                            since = event.get("seq", since)
                            if since > looked_at:
                                break
        with trio.move_on_after(LATEST_WITHIN_S), suppress(ClusterError):
            missing = missing or await look()
        raise (obstacles.error if obstacles else NotInTime)("; ".join(missing) or "an answer", within_ms, list(seen))


# larger than any sequence number, so the `events` request streams nothing and returns only its result
_NEWEST = 1 << 62
