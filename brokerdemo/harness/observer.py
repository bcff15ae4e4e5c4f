"""`ClusterObserver`: reads the state of a running cluster and waits for its events, without changing anything.

It is the base class of `Cluster`, and all that the judge of clients needs from a cluster.

A wait ends with the event that it waits for, or at its deadline with the last events as evidence. Only conditions are
polled, because they may depend on a program outside the cluster.
"""

from collections.abc import Callable, Mapping
from functools import cached_property
from typing import Any

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket.client import AsyncControlClient
from brokerdemo.cluster.processes.security_files import read_client_settings
from brokerdemo.durations import parse_ms
from brokerdemo.errors import ClusterError, Code
from brokerdemo.external.commands import only_here
from brokerdemo.harness.view import View
from brokerdemo.harness.waiting import Condition, Event, NotInTime, Waiter, evaluate
from brokerdemo.observe.events import matches

WITHIN = "10s"


class ClusterObserver:
    """A read-only handle of a running cluster.

    Properties such as `controller` use the state that was read last, by `refresh()` or by a wait for a state.
    `patience_ms` (the minimum duration of every wait) and `client_settings` are for clusters that run elsewhere.
    """

    def __init__(
        self, client: AsyncControlClient, *, patience_ms: float = 0, client_settings: Mapping[str, str] | None = None
    ) -> None:
        self._client = client
        self._client_settings = client_settings or {}
        self._waiter = Waiter(client, patience_ms)
        self._since = 0  # the newest event before the last command; waits look at later ones
        self.view = View({})

    # --- state

    async def refresh(self) -> View:
        """Read the state of the cluster again."""
        self.view = View(await self._ask("status"))
        return self.view

    @property
    def external(self) -> bool:
        """Whether the cluster runs elsewhere, with software of somebody else."""
        return bool(self.view.status.get("external"))

    @cached_property
    def place(self) -> state_dir.StateDir:
        """The state directory, which holds the logs of the brokers. It is known after the first `refresh()`."""
        if self.external:
            raise only_here("the files of the brokers")
        return state_dir.layout(self.view.status["cluster"])

    @property
    def controller(self) -> int:
        """Broker id of the controller; AssertionError while there is none."""
        found = self.view.controller
        assert found is not None, "there is no controller now: await cluster.steady() first"
        return found

    @property
    def controller_epoch(self) -> int:
        return self.view.controller_epoch

    @property
    def brokers(self) -> tuple[int, ...]:
        return self.view.brokers

    @property
    def live(self) -> tuple[int, ...]:
        return self.view.live

    @property
    def bootstrap(self) -> str:
        """`host:port,...` of the live brokers, for a client of your own."""
        rows = self.view.status.get("brokers", ())
        return ",".join(f"{b['host']}:{b['port']}" for b in rows if b["state"] == "live")

    @property
    def secure_settings(self) -> dict[str, str]:
        """Settings for librdkafka's clients: the address, and what TLS and SASL need if the cluster has them."""
        if self.external:
            return {**self._client_settings, "bootstrap.servers": self.bootstrap}
        return read_client_settings(self.place.security_dir) or {"bootstrap.servers": self.bootstrap}

    @property
    def zookeeper(self) -> str:
        """The coordination service's connect string."""
        if self.external:
            raise only_here("the coordination service")
        return str(self.view.status["coordination"]["connect"])

    def leader(self, topic: str, partition: int) -> int | None:
        """Broker id of the partition's leader; None when it is offline."""
        return self.view.leader(topic, partition)

    def isr(self, topic: str, partition: int) -> tuple[int, ...]:
        return self.view.isr(topic, partition)

    async def timeline(self, fault: str) -> Mapping[str, Any]:
        """The `brokerdemo.fault/1` object of a fault, with the stages seen so far."""
        found: Mapping[str, Any] = await self._ask("timeline", fault=fault)
        return found

    # --- waiting

    async def steady(self, *, within: str = WITHIN) -> None:
        """Wait for the steady state: a controller, every broker live, every partition led, every ISR full."""
        await self._until(View.not_steady, within)

    async def in_sync(self, *, within: str = WITHIN) -> None:
        """Wait until every ISR is full."""
        await self._until(View.not_in_sync, within)

    async def led(self, *, within: str = WITHIN) -> None:
        """Wait until every partition has a leader."""
        await self._until(View.not_led, within)

    async def controller_is(self, broker: int, *, within: str = WITHIN) -> None:
        await self._until(lambda v: [] if v.controller == broker else [f"broker {broker} to be the controller"], within)

    async def until(self, holds: Condition, what: str = "the condition", *, within: str = WITHIN) -> None:
        """Wait until `holds` returns true; `what` completes the error text "waited 2s for ...".

        `holds` may be async. If it has a parameter, it gets the state of the cluster.
        """

        async def missing() -> list[str]:
            return [] if await evaluate(holds, await self.refresh()) else [what]

        await self._waiter.view(missing, since=self._since, within_ms=parse_ms(within))

    async def event(self, /, name: str, *, within: str = WITHIN, since: int | None = None, **fields: Any) -> Event:
        """Wait for an event with these fields, after the event number `since` (default: since the last command)."""
        pattern = {"event": name, **fields}
        wanted = " ".join([name, *(f"{key}={value}" for key, value in fields.items())])
        return await self._waiter.event(
            lambda event: matches(event, pattern),
            since=self._since if since is None else since, within_ms=parse_ms(within), waited_for=lambda: wanted,
        )  # fmt: skip

    async def events(self, *, since: int | None = None) -> list[Event]:
        """The events after the event number `since` (default: since the last command), without waiting."""
        found: list[Event] = []
        start = self._since if since is None else since
        await self._client.call("events", lambda answer: found.append(answer["event"]), since=start)
        return found

    async def now(self) -> int:
        """The sequence number of the newest event, for `since`."""
        return await self._waiter.last_seq()

    async def _ask(self, verb: str, **args: Any) -> Any:
        try:
            return await self._client.call(verb, **args)
        except ClusterError as error:
            if error.code != Code.TIMED_OUT:
                raise
            seen = await self.events()
            raise NotInTime(f"{verb}: {error.what}", args.get("within_ms") or 0, seen) from None

    async def _until(self, missing: Callable[[View], list[str]], within: str) -> None:
        async def look() -> list[str]:
            return missing(await self.refresh())

        await self._waiter.view(look, since=self._since, within_ms=parse_ms(within))
