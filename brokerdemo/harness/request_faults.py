"""`brokers.on(...)`: a fault at an exact request, for the duration of a block.

with brokers.on("Produce", topic=orders, nth=3).drop_reply():
    shop.sell(5)
"""

from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Protocol, Self

from brokerdemo.broker.request_tally import Tally
from brokerdemo.durations import parse_ms
from brokerdemo.harness.view import Fault
from brokerdemo.kafka.request_faults import Action, Point, Rule

REQUESTS_SHOWN = 20


class Process(Protocol):
    """A process of `subprocess`, `asyncio`, `trio` or `multiprocessing`."""

    @property
    def pid(self) -> int | None: ...


class RuleOwner(Protocol):
    """The part of `Cluster` that a `RequestFault` uses."""

    async def _arm(self, rule: Rule, pid: int | None) -> dict[str, Any]: ...

    async def _disarm(self, fault: "RequestFault") -> None: ...


Blocking = Callable[[Callable[[], Awaitable[Any]]], Any]
"""Runs an async function to its end, for a synchronous test."""


class NotStruck(AssertionError):
    """A block has ended, and its request fault has not struck."""


class RequestFault:
    """A request fault that is armed inside a `with` or `async with` block.

    Leaving the block disarms it, waits for the kills that its strikes have caused, and raises `NotStruck` if it has not
    struck. A broker that it has killed stays dead, as after `kill`.
    """

    def __init__(
        self,
        rule: Rule,
        pid: int | None,
        owner: RuleOwner,
        blocking: Blocking | None = None,
        *,
        must_strike: bool = True,
    ) -> None:
        self.rule = rule
        self.id = ""
        """The name by which `status` lists it, such as `r1`."""
        self.faults: tuple[Fault, ...] = ()
        """One fault for each strike, known after the block. `recovered` accepts them."""
        self._pid = pid
        self._owner = owner
        self._blocking = blocking
        self._must_strike = must_strike
        self._tally: Tally | None = None

    @property
    def struck(self) -> int:
        """How often the fault has struck so far."""
        return sum("struck" in entry for entry in self._requests())

    @property
    def seen(self) -> Counter[str]:
        """How many requests of each kind clients have sent while the fault was armed."""
        return Counter(entry["request"] for entry in self._requests())

    def _requests(self) -> list[dict[str, Any]]:
        return [] if self._tally is None else self._tally.entries()

    async def __aenter__(self) -> Self:
        armed = await self._owner._arm(self.rule, self._pid)
        self.id, self._tally = armed["fault"], Tally(Path(armed["tally"]))
        return self

    async def __aexit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        __tracebackhide__ = True
        await self._owner._disarm(self)
        if self._must_strike and error_type is None and not self.struck:
            raise NotStruck(self._explain_miss())

    def __enter__(self) -> Self:
        if self._blocking is None:
            raise TypeError("this cluster is asynchronous: use `async with cluster.on(...)...`")
        self._blocking(self.__aenter__)
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        __tracebackhide__ = True
        assert self._blocking is not None
        self._blocking(partial(self.__aexit__, error_type))

    def _explain_miss(self) -> str:
        def describe(entry: dict[str, Any]) -> str:
            details = [f"client {entry['client_id'] or '(no id)'}"]
            details += [f"topic {name}" for name in entry["topics"]] + [f"group {name}" for name in entry["groups"]]
            lacks = f" (not counted: this fault needs {entry['lacks']})" if "lacks" in entry else ""
            return f"{entry['request']} of {', '.join(details)}{lacks}"

        requests = sorted(self._requests(), key=lambda entry: entry["request"] != self.rule.point.request)
        counts = list(Counter(map(describe, requests)).items())
        if not counts:
            return f"the fault {self.rule} did not strike: no client sent a request inside the block"
        lines = [f"{count:>6}  {text}" for text, count in counts[:REQUESTS_SHOWN]]
        return "\n".join([f"the fault {self.rule} did not strike. These requests came inside the block:", *lines])


@dataclass(frozen=True, slots=True)
class SelectedRequest:
    """The result of `on(...)`. Each method chooses what happens to the request, and returns the block.

    The methods raise `ValueError` for a fault that Apache Kafka cannot produce at this request.
    """

    request: str
    topic: str
    group: str
    client: str
    nth: int
    times: int
    owner: RuleOwner
    blocking: Blocking | None = None

    def drop_request(self) -> RequestFault:
        """Close the connection before the request takes effect."""
        return self._fault(Action.DROP, after=False)

    def drop_reply(self) -> RequestFault:
        """Close the connection after the request has taken effect, so that the client gets no response."""
        return self._fault(Action.DROP, after=True)

    def error(self, name: str, *, after: bool = False) -> RequestFault:
        """Respond with an error such as `NOT_COORDINATOR`, instead of the effect or `after` it."""
        return self._fault(Action.ERROR, after=after, error=name)

    def delay(self, duration: str) -> RequestFault:
        """Let the request take effect, and send the response `duration` later."""
        return self._fault(Action.DELAY, after=True, duration=duration)

    def throttle(self, duration: str) -> RequestFault:
        """Respond with this throttle time and stop reading the connection for as long, as a quota does."""
        return self._fault(Action.THROTTLE, after=True, duration=duration)

    def kill_broker(self, *, after: bool = True) -> RequestFault:
        """Kill the broker that has the request, before it responds."""
        return self._fault(Action.KILL_BROKER, after=after)

    def kill_leader_ahead(self) -> RequestFault:
        """Kill the leader when it has appended a Produce request and no follower has fetched it.

        With `acks=1` the client first gets its acknowledgement, so acknowledged records are lost.
        """
        return self._fault(Action.KILL_LEADER_AHEAD, after=True)

    def kill_client(self, process: Process | int, *, after: bool = True, delay: str = "") -> RequestFault:
        """Hold the request (or `after` its effect the response), and kill `process` with SIGKILL.

        The process keeps running for `delay` (250 ms by default), so it finishes whatever does not wait for the
        response. If it leads a process group, the whole group is killed.
        """
        pid = process if isinstance(process, int) else process.pid
        if pid is None:
            raise ValueError("kill_client needs a process that has been started")
        return self._fault(Action.KILL_CLIENT, after=after, duration=delay, pid=pid)

    def expel(self) -> RequestFault:
        """Remove the member from its group, as if its session had expired, and then serve the request."""
        return self._fault(Action.EXPEL, after=False)

    def expire(self) -> RequestFault:
        """Time out the producer's open transaction, and then serve the request."""
        return self._fault(Action.EXPIRE, after=False)

    def _fault(
        self, action: Action, *, after: bool, error: str = "", duration: str = "", pid: int | None = None
    ) -> RequestFault:
        point = Point(self.request, action, after, self.nth, error, parse_ms(duration) if duration else 0, self.topic)
        return RequestFault(Rule(point, self.group, self.client, self.times), pid, self.owner, self.blocking)
