"""Kills, pauses, resumes and restarts the brokers of an external cluster with the user's shell commands.

Times count from just before a command is run, so they include the command's start-up.
"""

from collections.abc import Awaitable, Callable, Container, Iterable
from contextlib import suppress
from functools import partial

import trio

from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.replies import RestartedBroker
from brokerdemo.errors import ClusterError, Code
from brokerdemo.external.commands import ExternalOptions
from brokerdemo.external.metadata import SOURCE
from brokerdemo.external.observer import Observer
from brokerdemo.observe.event_types import FaultInjected
from brokerdemo.observe.events import some
from brokerdemo.observe.fault_kinds import processes_name
from brokerdemo.observe.model.cluster_model import roles_of
from brokerdemo.observe.model.fault import Fault, healed_event

SLOW_START_S = 30


class BrokerControl:
    """Injects and ends the faults of brokers. `warn` receives sentences that the user must see at once."""

    def __init__(
        self,
        options: ExternalOptions,
        observer: Observer,
        log: EventLog,
        nursery: trio.Nursery,
        warn: Callable[[str], None],
    ) -> None:
        self.session_timeout_ms = 0
        """How long the cluster's controller waits for a broker's heartbeat."""
        self.paused: dict[int, FaultInjected] = {}
        """The `fault_injected` event of each paused broker."""
        self._restarting: set[int] = set()
        """The brokers whose restart has begun and not finished, also if it has failed or was interrupted."""
        self._started: set[int] = set()
        """Those of `_restarting` whose restart command has succeeded."""
        self._returned: set[int] = set()
        self._options = options
        self._observer = observer
        self._metadata = observer.metadata
        self._log = log
        self._nursery = nursery
        self._warn = warn

    def unrestored(self) -> list[int]:
        """Return the brokers that are not known to be running."""
        unlisted = self._metadata.addresses.keys() - self._metadata.live
        return sorted(unlisted | self._metadata.away | self._restarting)

    def check_quorum(self, away: int) -> None:
        """Raise ClusterError if losing `away` brokers at once could leave the KRaft controllers without a majority."""
        voters = self._observer.voters
        left, needed = len(voters) - min(away, len(voters & self._metadata.addresses.keys())), len(voters) // 2 + 1
        if voters and left < needed:
            what = f"this stops {away} brokers at once, which could leave {left} of {len(voters)} controllers"
            raise ClusterError(Code.SCENARIO_BROKEN, what, f"their quorum needs {needed}")

    def warn_of_other_topics(self, brokers: list[int]) -> None:
        """Warn if stopping these brokers leaves a partition of somebody else's topic without an in-sync replica."""
        stopped = self._metadata.away | set(brokers)
        partitions = self._metadata.state.partitions.items()
        topics = {key.topic for key, p in partitions if stopped.issuperset(p.isr) and set(brokers) & set(p.isr)}
        if others := sorted(topics - self._metadata.followed):
            self._warn(f"stopping {processes_name(brokers)} takes partitions of other topics offline: {some(others)}")

    async def inject(self, kind: str, brokers: list[int], *, has_prober: bool) -> list[Fault]:
        """Record a fault for each broker, and run the user's `kill` or `pause` command for all of them concurrently."""
        if gone := sorted(self._metadata.away & set(brokers)):
            raise ClusterError(Code.CONFLICT, f"broker {gone[0]} is already killed or paused", "", f"restart {gone[0]}")
        self.check_quorum(len((self._metadata.away | set(brokers)) & self._observer.voters))
        self.warn_of_other_topics(brokers)
        model = self._log.model
        ids = model.new_fault_ids(len(brokers))
        for broker, fault_id in zip(brokers, ids, strict=True):
            injected: FaultInjected = {
                "event": "fault_injected",
                "fault": fault_id,
                "kind": kind,
                "signal": "KILL" if kind == "kill" else "STOP",
                "session_timeout_ms": self.session_timeout_ms,
                "target": broker,
                "checks_partitions": bool(model.state.partitions),  # without a topic, nothing could show an outage
            }
            injected = {**injected, **roles_of(broker, brokers, model.state, has_prober=has_prober)}
            if len(ids) > 1:
                injected["injected_with"] = ids
            self._log.emit(injected)
            if kind == "pause":
                self.paused[broker] = injected
        self._started -= set(brokers)
        self._observer.avoid(brokers)
        await for_all(brokers, partial(self._stop, kind))
        return [model.fault(fault_id) for fault_id in ids]

    async def _stop(self, kind: str, broker: int) -> None:
        try:
            await self._options.run(kind, broker)
        except ClusterError:
            if await self._observer.responds(broker):  # the command had no effect, so there is nothing to restore
                self._note_running(broker)
            raise

    def _note_running(self, broker: int) -> None:
        """End the fault of a broker that runs again."""
        self._returned.add(broker)
        was_away = broker in self._metadata.away
        self._metadata.away.discard(broker)
        if (pause := self.paused.pop(broker, None)) is not None:
            self._log.emit(healed_event(pause))
            self._nursery.start_soon(self._report_if_unnoticed, pause["fault"])
        elif was_away:
            # The metadata has listed it all along. The model needs the next response to count as a registration.
            for event in self._metadata.lose(broker):
                self._log.emit(event, SOURCE)

    async def _report_if_unnoticed(self, fault_id: str) -> None:
        await trio.sleep(self.session_timeout_ms / 2000)  # the session may have expired just before the pause ended
        fault = self._log.model.fault(fault_id)
        if not fault.settled and fault.detected_by is None:
            self._log.emit({"event": "fault_unnoticed", "fault": fault_id})

    async def _run_repair(self, name: str, broker: int) -> None:
        try:
            await self._options.run(name, broker)
        except ClusterError:
            if command := self._options.command(name, broker):
                self._warn(f"broker {broker} was not restored by this command, which has failed: {command}")
            raise

    async def resume_after(self, broker: int, seconds: float) -> None:
        """End a broker's present pause after the duration that the user asked for."""
        pause = self.paused.get(broker)
        await trio.sleep(seconds)
        if pause is not None and self.paused.get(broker) is pause:
            with suppress(ClusterError):  # the cleanup retries, and reports a failure
                await self.resume(broker)

    async def resume(self, broker: int) -> None:
        """Resume a paused broker, and wait until the metadata lists it."""
        await self._run_repair("resume", broker)
        self._note_running(broker)
        await self._observer.until(lambda: broker in self._metadata.live, f"broker {broker} to be back")

    async def restart(self, broker: int, within_ms: float = 0) -> RestartedBroker:
        """Restart a broker, and wait until it is in sync. If an earlier call was interrupted, continue its wait."""
        began, metadata, observer = trio.current_time(), self._metadata, self._observer
        if broker in self.paused:  # a paused process would not act on the command's SIGTERM
            await self.resume(broker)
        if broker not in self._started:
            self._restarting.add(broker)
            await self._run_repair("restart", broker)
            self._started.add(broker)
        # The metadata may still list the broker from before its restart, so wait until it responds itself.
        await self._await_response(broker, within_ms)
        self._note_running(broker)
        await observer.refresh()
        await observer.until(lambda: broker in metadata.live, f"broker {broker} to be back", within_ms)
        registered_ms = round((trio.current_time() - began) * 1000, 1)

        def is_in_sync() -> bool:
            return all(broker in p.isr for p in metadata.run_partitions().values() if broker in p.replicas)

        await observer.until(is_in_sync, f"the replicas of broker {broker} to be in sync", within_ms)
        in_sync_ms = round((trio.current_time() - began) * 1000, 1)
        self._restarting.discard(broker)
        self._started.discard(broker)
        await self.await_replicas()  # so that the next fault endangers nobody's records
        return {"broker": broker, "registered_ms": registered_ms, "in_sync_ms": in_sync_ms}

    async def await_replicas(self, ignored_topics: Container[str] = ()) -> None:
        """Read all topics, and wait until the brokers that the run has brought back are in sync with their leaders."""

        def have_caught_up() -> bool:
            running = self._metadata.live - set(self.unrestored())
            returned, partitions = self._returned & running, self._metadata.state.partitions.items()
            led = (p for key, p in partitions if p.leader in running and key.topic not in ignored_topics)
            return all(returned.intersection(p.replicas).issubset(p.isr) for p in led)

        await self._observer.refresh(all_topics=True)
        await self._observer.until(have_caught_up, "the replicas of all topics to be in sync")

    async def _await_response(self, broker: int, within_ms: float) -> None:
        with trio.move_on_after(SLOW_START_S):
            return await self._observer.await_response(broker, within_ms)
        command = self._options.command("restart", broker)
        self._warn(f"broker {broker} did not respond within {SLOW_START_S} s of this command: {command}")
        try:
            await self._observer.await_response(broker, within_ms)
        except ClusterError:
            self._started.discard(broker)
            raise


async def for_all(brokers: Iterable[int], action: Callable[[int], Awaitable[object]]) -> None:
    """Run `action` concurrently for each broker. When all have finished, raise the first ClusterError, if any."""
    errors: list[ClusterError] = []

    async def run(broker: int) -> None:
        try:
            await action(broker)
        except ClusterError as error:
            errors.append(error)

    async with trio.open_nursery() as nursery:
        for broker in brokers:
            nursery.start_soon(run, broker)
    if errors:
        raise errors[0]
