"""Waits for events and for states of the cluster, driven by the supervisor's event stream.

A state is read again after each event, so no change is missed, and regularly, because conditions may depend on more
than the cluster. Every wait has a deadline; its error names what was missing and shows the last events.
"""

import inspect
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from itertools import takewhile
from typing import Any

import trio

from brokerdemo.cluster.control_socket.client import AsyncControlClient
from brokerdemo.durations import format_ms
from brokerdemo.harness.view import View
from brokerdemo.observe import event_line, waterfall

Event = Mapping[str, Any]
Condition = Callable[[View], object] | Callable[[], object]

EVENTS_SHOWN = 10
ASK_AGAIN_S = 0.1
"""After this time a condition is asked again, also if nothing has happened in the cluster."""


class NotInTime(AssertionError):
    """A deadline has passed. It is an AssertionError, because the deadline is part of what the scenario asserts."""

    def __init__(self, waited_for: str, within_ms: float, events: list[Event]) -> None:
        self.waited_for = waited_for
        self.events = events
        shown = "\n".join(f"  {event_line.line(event)}" for event in events[-EVENTS_SHOWN:])
        super().__init__(
            f"waited {format_ms(within_ms)} for {waited_for}\n"
            + (f"last {min(len(events), EVENTS_SHOWN)} events:\n{shown}" if events else "no event came at all")
        )


class NotRecovered(AssertionError):
    """A fault was not over by its deadline; the text holds its waterfall as far as it got."""

    def __init__(self, why: str, raw: Mapping[str, Any]) -> None:
        self.raw = raw
        super().__init__(why + "\n" + "\n".join(drawn(raw)))


def drawn(fault: Mapping[str, Any]) -> list[str]:
    """The waterfall of a fault, without the commands at its end: the cluster ends with the run."""
    lines = waterfall.render(fault, width=100)
    return list(takewhile(lambda line: not line.startswith("  next: "), lines))


def wants_view(holds: Condition) -> bool:
    """Return whether a condition takes the state of the cluster as its first argument.

    A parameter with a default may serve another purpose: `lambda n=n: ...` captures a variable, and `timeout=None`
    belongs to a method such as `Event.wait`. It gets the state if it is called `view`, or if it is any other optional
    parameter of a plain function with the default None.
    """
    try:
        first = next(iter(inspect.signature(holds).parameters.values()), None)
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


class Waiter:
    """Waits on the event stream of one cluster."""

    def __init__(self, client: AsyncControlClient, patience_ms: float = 0) -> None:
        self._client = client
        self._patience_ms = patience_ms
        """No wait ends before this time; deadlines of scenarios are made for clusters of this project."""

    async def last_seq(self) -> int:
        """The sequence number of the newest event."""
        result = await self._client.call("events", since=_NEWEST)
        return int(result["last_seq"])

    async def event(
        self, matches: Callable[[Event], bool], *, since: int, within_ms: float, waited_for: Callable[[], str]
    ) -> Event:
        """The first event after `since` that matches."""
        seen: deque[Event] = deque(maxlen=EVENTS_SHOWN)
        within_ms = max(within_ms, self._patience_ms)
        with trio.move_on_after(within_ms / 1000):
            async with self._client.request("events", follow=True, since=since) as answers:
                async for answer in answers:
                    event: Event | None = answer.get("event")
                    if event is None:
                        continue
                    seen.append(event)
                    if matches(event):
                        return event
        raise NotInTime(waited_for(), within_ms, list(seen))

    async def view(self, look: Callable[[], Awaitable[list[str]]], *, since: int, within_ms: float) -> None:
        """Return once `look` returns an empty list. It is called at the start, after new events, and regularly.

        Events after `since` that are older than the first call are only kept for the error text.
        """
        seen: deque[Event] = deque(maxlen=EVENTS_SHOWN)
        missing: list[str] = []
        within_ms = max(within_ms, self._patience_ms)
        with trio.move_on_after(within_ms / 1000):
            while True:
                looked_at = await self.last_seq()
                if not (missing := await look()):
                    return
                with trio.move_on_after(ASK_AGAIN_S):
                    async with self._client.request("events", follow=True, since=since) as answers:
                        async for answer in answers:
                            event = answer.get("event")
                            if event is None:
                                continue
                            seen.append(event)
                            since = event.get("seq", since)
                            if since > looked_at:
                                break
        raise NotInTime("; ".join(missing) or "an answer", within_ms, list(seen))


_NEWEST = 1 << 62  # larger than every sequence number: no event is streamed, only the result of `events`
