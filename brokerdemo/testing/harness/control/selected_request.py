"""`brokers.on(...)`: faults that are triggered by a specific Kafka request inside a `with` block.

with brokers.on("Produce", topic=orders, nth=3).drop_reply():
    shop.sell(5)
"""

from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Protocol, Self

from brokerdemo.broker.serving.request_tally import Tally
from brokerdemo.common.durations import parse_ms
from brokerdemo.common.visible_text import visible_line
from brokerdemo.kafka.request_faults import AUTHENTICATE, Action, Point, Rule
from brokerdemo.testing.harness.observation import idle_calls
from brokerdemo.testing.harness.observation.view import Fault

REQUESTS_SHOWN = 20


class Process(Protocol):
    """A process of `subprocess`, `asyncio`, `trio` or `multiprocessing`."""

    @property
    def pid(self) -> int | None: ...


class RuleOwner(Protocol):
    """The part of `Cluster` that a `RequestFault` uses."""

    async def _arm(self, rule: Rule, pid: int | None) -> dict[str, Any]: ...

    async def _disarm(self, fault: RequestFault) -> None: ...


type Blocking = Callable[[Callable[[], Awaitable[Any]]], Any]
"""A function that runs an async function to completion, for use in synchronous tests."""


class NotStruck(AssertionError):
    """Raised at the end of an `on(...)` block if no request triggered the fault.

    The message lists the requests that the brokers did receive.
    """


def report_miss(explanation: str, error_type: type[BaseException] | None) -> None:
    """Raise `NotStruck` at the end of a block, unless the block has raised an exception of its own.

    The test may catch that one, and take it for the effect of the fault. It then fails at its end.
    """
    __tracebackhide__ = True
    if error_type is None:
        raise NotStruck(explanation)
    if issubclass(error_type, Exception) and not issubclass(error_type, AssertionError):
        idle_calls.note(explanation)


class RequestFault:
    """A context manager that arms a request fault on entry and disarms it on exit.

    It supports both `with` and `async with`. On exit it waits until any kills that it triggered have happened. A broker
    that it killed stays dead, as after `kill`.

    Raises:
        NotStruck: On exit, if no request triggered the fault and the block raised no other exception.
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
        """The requests that the fault matches, and its action."""
        self.id = ""
        """The id under which `brokerdemo status` lists the fault, such as `r1`. Set on entry."""
        self.faults: tuple[Fault, ...] = ()
        """One `Fault` for each affected request, to pass to `recovered`. Set on exit."""
        self._pid = pid
        self._owner = owner
        self._blocking = blocking
        self._must_trigger = must_strike
        keyword = "async with" if blocking is None else "with"
        self._entered = idle_calls.expect("on", keyword) if must_strike else lambda: None
        self.tally: Tally | None = None
        """The state that the fault shares with the brokers. Set on entry."""

    @property
    def struck(self) -> int:
        """The number of requests that have triggered the fault so far."""
        return sum("struck" in entry for entry in self._requests())

    @property
    def seen(self) -> Counter[str]:
        """The number of client requests received while the fault was armed, by request name."""
        return Counter(entry["request"] for entry in self._requests())

    def release(self) -> None:
        """Let the request or response that the fault holds continue. The end of the block does that too."""
        if self.tally is not None:
            self.tally.release()

    def _requests(self) -> list[dict[str, Any]]:
        return [] if self.tally is None else self.tally.entries()

    async def __aenter__(self) -> Self:
        self._entered()
        armed = await self._owner._arm(self.rule, self._pid)
        self.id, self.tally = armed["fault"], Tally(Path(armed["tally"]))
        return self

    async def __aexit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        __tracebackhide__ = True
        await self._owner._disarm(self)
        if self._must_trigger and not self.struck:
            report_miss(self._explain_miss(), error_type)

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
        lines = [f"{count:>6}  {visible_line(text)}" for text, count in counts[:REQUESTS_SHOWN]]
        if self.rule.point.request == AUTHENTICATE and not self.seen[AUTHENTICATE]:
            lines.append("Only a new connection with `secure_settings` authenticates; `bootstrap` has no SASL.")
        return "\n".join([f"the fault {self.rule} did not strike. Requests received inside the block:", *lines])


@dataclass(frozen=True, slots=True)
class SelectedRequest:
    """A selection of requests, as returned by `on(...)`. Each method chooses a fault and returns a `RequestFault`.

    The methods raise `ValueError` if Apache Kafka could not produce that fault for the selected request.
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

    def error(self, name: str, *, after: bool = False, duration: str = "") -> RequestFault:
        """Respond with a Kafka error code.

        Args:
            name: The name of the error, such as `"NOT_COORDINATOR"`.
            after: Let the request take effect first. By default it has no effect.
            duration: Keep returning the error for this long, such as `"5s"`. `MESSAGE_TOO_LARGE` then belongs to the
                first record that got it, and is returned only for batches with that record.
        """
        if str(name).lstrip("-").isdecimal():
            raise ValueError(f"error({name!r}): give the name of the error, such as 'NOT_COORDINATOR', not its number")
        return self._fault(Action.ERROR, after=after, error=name, duration=duration)

    def delay(self, duration: str, *, after: bool = True) -> RequestFault:
        """Delay the response by `duration`, such as `"3s"`. With `after=False`, the request takes effect that late."""
        return self._fault(Action.DELAY, after=after, duration=duration)

    def hold(self, *, after: bool = True) -> RequestFault:
        """Hold the response, or with `after=False` the request, until the fault's `release` or the end of the block.

        Use `brokers.struck(fault)` to wait for the request, and then, for example, start a second instance.
        """
        return self._fault(Action.HOLD, after=after)

    def disconnect(self, idle: str = "") -> RequestFault:
        """Respond normally, and close the connection once it has been idle for `idle` (by default 200 ms)."""
        return self._fault(Action.DISCONNECT, after=True, duration=idle)

    def throttle(self, duration: str) -> RequestFault:
        """Throttle the client as a quota would: report `duration` as the throttle time, and mute the connection."""
        return self._fault(Action.THROTTLE, after=True, duration=duration)

    def kill_broker(self, *, after: bool = True, outage: str = "") -> RequestFault:
        """Kill the broker that received the request, before it responds.

        Args:
            after: Let the request take effect first.
            outage: How long the broker stays registered after its death, so that its partitions have no new leader,
                such as `"10s"` for a failover of Apache Kafka. By default the cluster's options decide.
        """
        return self._fault(Action.KILL_BROKER, after=after, duration=outage)

    def kill_leader_ahead(self) -> RequestFault:
        """Kill the leader after it has appended a Produce request, but before any follower has fetched the records.

        With `acks=1` the client gets its acknowledgement first, so acknowledged records are lost.
        """
        return self._fault(Action.KILL_LEADER_AHEAD, after=True)

    def kill_client(self, process: Process | int, *, after: bool = True, delay: str = "") -> RequestFault:
        """Hold back the response or the request, and kill a client process with SIGKILL.

        Args:
            process: The process or its pid. If it is a process group leader, the whole group is killed.
            after: Let the request take effect, and hold back the response. If False, hold back the request.
            delay: How long the process keeps running before it is killed, so that it can finish work that does not
                depend on the response. The default is 250 ms.
        """
        return self._fault(Action.KILL_CLIENT, after=after, duration=delay, pid=_pid(process))

    def stop_client(self, process: Process | int, *, after: bool = True, delay: str = "") -> RequestFault:
        """Hold back the response or the request, and send SIGTERM to a client process, as a deployment does.

        Args:
            process: The process or its pid. If it is a process group leader, the whole group gets the signal.
            after: Let the request take effect, and hold back the response. If False, hold back the request.
            delay: How long it is held after the signal. The default is 1500 ms. If the process has exited by then, it
                is lost.
        """
        return self._fault(Action.STOP_CLIENT, after=after, duration=delay, pid=_pid(process))

    def pause_client(self, process: Process | int, duration: str, *, after: bool = True) -> RequestFault:
        """Hold back the response or the request, and pause a client process with SIGSTOP.

        Args:
            process: The process or its pid. If it is a process group leader, the whole group is paused.
            duration: How long the pause lasts. Beyond the client's session timeout, another instance takes over.
            after: Let the request take effect, and hold back the response. If False, hold back the request.
        """
        return self._fault(Action.PAUSE_CLIENT, after=after, duration=duration, pid=_pid(process))

    def expel(self) -> RequestFault:
        """Remove the member from its group, as if its session had expired, and then process the request."""
        return self._fault(Action.EXPEL, after=False)

    def expire(self) -> RequestFault:
        """Time out the producer's open transaction, and then process the request."""
        return self._fault(Action.EXPIRE, after=False)

    def _fault(
        self, action: Action, *, after: bool, error: str = "", duration: str = "", pid: int | None = None
    ) -> RequestFault:
        point = Point(self.request, action, after, self.nth, error, parse_ms(duration) if duration else 0, self.topic)
        return RequestFault(Rule(point, self.group, self.client, self.times), pid, self.owner, self.blocking)


def _pid(process: Process | int) -> int:
    if (pid := process if isinstance(process, int) else process.pid) is None:
        raise ValueError("the fault needs a process that has been started")
    return pid
