"""Kills, pauses, stops, resumes and restarts the brokers of an external cluster with the user's shell commands.

No command is trusted. Each stop passes the guards, and a witness observes which brokers it has hit. After a command
with a wrong effect, the run may only restore brokers. Times count from just before a command is run, so they include
the command's start-up.
"""

import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Container, Iterable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial

import trio

from brokerdemo.cluster.event_log import EventLog
from brokerdemo.cluster.replies import RestartedBroker
from brokerdemo.errors import ClusterError, Code
from brokerdemo.external import notices
from brokerdemo.external.commands import PATIENCE_MS, ExternalOptions
from brokerdemo.external.effects import DEFAULT_SESSION_S, PAUSED_AFTER_S, Effect, WrongEffect
from brokerdemo.external.guards import Guards
from brokerdemo.external.metadata import SOURCE
from brokerdemo.external.observer import Observer
from brokerdemo.external.witness import Witness, witnessing
from brokerdemo.observe.event_types import FaultInjected, ProcessExited
from brokerdemo.observe.model.cluster_model import roles_of
from brokerdemo.observe.model.fault import Fault, healed_event

SLOW_START_S = 30
_FAULTS = {"kill": ("kill", "KILL"), "stop": ("kill", "TERM"), "pause": ("pause", "STOP")}
"""The kind and the signal of the fault that each command stands for."""


class BrokerControl:
    """Injects and ends the faults of brokers."""

    def __init__(
        self,
        options: ExternalOptions,
        observer: Observer,
        guards: Guards,
        log: EventLog,
        nursery: trio.Nursery,
        warnings: notices.Warnings,
    ) -> None:
        self.session_timeout_ms = 0
        """How long the cluster's controller waits for a broker's heartbeat."""
        self.paused: dict[int, FaultInjected | None] = {}
        """The `fault_injected` event of each paused broker, or None if a command has paused it by mistake."""
        self._stopped: set[int] = set()
        """The brokers that a command has stopped or is about to stop, and that the run has not brought back yet."""
        self._starting: set[int] = set()
        """Those of `_stopped` that a restart command is bringing back, so that it must not run again."""
        self._returned: set[int] = set()
        self._timed_out: dict[int, ClusterError] = {}
        self._wrong_effects: dict[str, WrongEffect] = {}
        """What has gone wrong with each of the user's commands, by its name."""
        self._expected: list[set[int]] = []
        """For each present witness, the brokers that were stopped on purpose since it began."""
        self._admitting = trio.Lock()
        self._commands: dict[int, trio.Lock] = defaultdict(trio.Lock)
        """Held while a command for a broker runs, and until its effect is known."""
        self._options = options
        self._observer = observer
        self._metadata = observer.metadata
        self._guards = guards
        self._log = log
        self._nursery = nursery
        self._warnings = warnings

    def unrestored(self) -> list[int]:
        """Return the brokers that are not known to be running."""
        return sorted((self._metadata.addresses.keys() - self._running()) | self._starting)

    def _running(self) -> set[int]:
        return self._metadata.live - self._metadata.away

    def forget_returned(self) -> None:
        """Count the killed brokers that have returned by themselves as restored, so that `restart` restarts them."""
        self._stopped &= set(self.unrestored())

    # --- stopping

    @asynccontextmanager
    async def _witnessing(self) -> AsyncIterator[Callable[[str, Collection[int]], Effect]]:
        """Observe all running brokers. Yield a function that returns the `Effect` of a command for some of them."""
        session_s = self.session_timeout_ms / 1000 or DEFAULT_SESSION_S
        expected: set[int] = set()
        self._expected.append(expected)
        try:
            async with witnessing(self._options, self._metadata, self._nursery) as witness:
                yield lambda name, targets: Effect(
                    name, targets, self._options, witness, self._metadata, session_s, expected
                )
        finally:
            self._expected = [other for other in self._expected if other is not expected]

    async def _admit(self, brokers: Collection[int], witness: Witness) -> None:
        """Raise ClusterError if these running brokers must not be stopped now. Otherwise count them as stopped."""
        async with self._admitting:
            for wrong in self._wrong_effects.values():
                what = f"no further broker is stopped, because {wrong.what}"
                raise ClusterError(wrong.code, what, wrong.why, wrong.do)
            # The metadata still lists a broker that somebody else has just stopped, but the witness cannot reach it.
            running = witness.contacts.keys() & self._running()
            await self._guards.check_stop(brokers, down=self._metadata.addresses.keys() - running)
            self._starting -= set(brokers)
            self._count_as_stopped(brokers)

    def _count_as_stopped(self, brokers: Collection[int]) -> None:
        for stopped in (self._stopped, *self._expected):
            stopped.update(brokers)
        self._observer.avoid(brokers)

    async def inject(self, name: str, brokers: list[int], *, has_prober: bool) -> list[Fault]:
        """Record a fault for each broker, and run the user's command `kill`, `stop` or `pause` for all at once."""
        if gone := sorted(self._metadata.away & set(brokers)):
            raise ClusterError(Code.CONFLICT, f"broker {gone[0]} is already killed or paused", "", f"restart {gone[0]}")
        async with self._witnessing() as effect_of:
            effect = effect_of(name, brokers)
            await self._admit(brokers, effect.witness)
            faults = self._record_faults(name, brokers, has_prober=has_prober)
            await self._stop(effect)
        if name != "stop" and self.session_timeout_ms:
            notices.say(f"the cluster may take its session timeout of {self.session_timeout_ms / 1000:g} s to notice")
        return faults

    def _record_faults(self, name: str, brokers: list[int], *, has_prober: bool) -> list[Fault]:
        model, (kind, signal) = self._log.model, _FAULTS[name]
        ids = model.new_fault_ids(len(brokers))
        for broker, fault_id in zip(brokers, ids, strict=True):
            injected: FaultInjected = {
                "event": "fault_injected",
                "fault": fault_id,
                "kind": kind,
                "signal": signal,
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
        return [model.fault(fault_id) for fault_id in ids]

    async def _stop(self, effect: Effect) -> None:
        """Run a command that stops its targets, and wait until that was observed. Raise ClusterError otherwise."""
        # Shielded, and locked against the cleanup: after an interruption, nobody would know which brokers are down.
        with trio.CancelScope(shield=True):
            async with AsyncExitStack() as locks:
                for broker in sorted(effect.targets):
                    await locks.enter_async_context(self._commands[broker])
                try:
                    await for_all(effect.targets, partial(self._options.run, effect.name))
                    await effect.confirm()
                except ClusterError as error:
                    if isinstance(error, WrongEffect):
                        self._note_wrong_effect(effect, error)
                    for broker in effect.missed():
                        if await self._observer.responds(broker):  # so there is nothing to restore
                            self._note_running(broker)
                    await self._observer.refresh()
                    raise
                if effect.name == "restart":
                    self._starting.update(effect.targets)

    def _note_wrong_effect(self, effect: Effect, error: WrongEffect) -> None:
        """Forbid further stops, and count the brokers that a command has hit by mistake as stopped."""
        notices.say(f"error: {error.what}")  # the report follows only after the cleanup
        self._wrong_effects.setdefault(effect.name, error)
        self._count_as_stopped(error.strays)
        for broker in error.strays:
            if effect.name == "restart":
                self._starting.add(broker)  # the same command starts it again
            elif effect.name == "pause" and not effect.witness.contacts[broker].has_disconnected:
                self.paused[broker] = None

    async def await_commands(self) -> None:
        """Wait until the commands of interrupted requests have ended, and their effects are known."""
        for lock in list(self._commands.values()):
            async with lock:
                pass

    # --- bringing back

    def _note_running(self, broker: int) -> None:
        """End the fault of a broker that runs again."""
        self._returned.add(broker)
        self._timed_out.pop(broker, None)
        self._stopped.discard(broker)
        self._starting.discard(broker)
        was_away = broker in self._metadata.away
        self._metadata.away.discard(broker)
        if (pause := self.paused.pop(broker, None)) is not None:
            self._log.emit(healed_event(pause))
            self._nursery.start_soon(self._report_if_unnoticed, pause["fault"])
        elif was_away and not self._log.model.state.broker(broker).is_running:
            # The metadata has listed it all along. The model needs the next response to count as a registration.
            for event in self._metadata.lose(broker):
                self._log.emit(event, SOURCE)

    async def _report_if_unnoticed(self, fault_id: str) -> None:
        await trio.sleep(self.session_timeout_ms / 2000)  # the session may have expired just before the pause ended
        fault = self._log.model.fault(fault_id)
        if not fault.settled and fault.detected_by is None:
            self._log.emit({"event": "fault_unnoticed", "fault": fault_id})

    async def _run_repair(self, name: str, broker: int) -> None:
        if (wrong := self._wrong_effects.get(name)) is not None and wrong.strays:
            raise ClusterError(wrong.code, f"the command is not run again, because {wrong.what}", wrong.why, wrong.do)
        try:
            await self._options.run(name, broker)
        except ClusterError:
            if command := self._options.command(name, broker):
                self._warnings.add(f"broker {broker} was not restored by this command, which has failed: {command}")
            raise

    async def resume_after(self, broker: int, seconds: float) -> None:
        """End a broker's present pause after the duration that the user asked for."""
        pause = self.paused.get(broker)
        await trio.sleep(max(0, seconds - PAUSED_AFTER_S))  # it has taken that long to observe the pause
        if pause is not None and self.paused.get(broker) is pause:
            with suppress(ClusterError):  # the cleanup retries, and reports a failure
                await self.resume(broker)

    async def resume(self, broker: int) -> None:
        """Resume a paused broker, and wait until it responds and the metadata lists it."""
        async with self._commands[broker]:
            if broker not in self.paused:  # the pause has had no effect, or another request has ended it
                return
            await self._run_repair("resume", broker)
            await self._observer.await_response(broker)
            self._note_running(broker)
        await self._observer.until(lambda: broker in self._metadata.live, f"broker {broker} to be back")

    async def restart(self, brokers: list[int], within_ms: float = 0) -> list[RestartedBroker]:
        """Restart the running ones of these brokers and start the others, all at once. Wait until they are in sync.

        If an earlier call was interrupted, continue its wait. A killed broker that has returned by itself, as under
        Kubernetes, is not stopped again.
        """
        for broker in self.paused.keys() & brokers:  # a paused process would not act on the command's SIGTERM
            await self.resume(broker)
        async with self._witnessing() as effect_of:
            running = self._running().intersection(brokers) - self._stopped
            stop = effect_of("stop" if self._options.stop else "restart", running)
            if running:
                await self._admit(running, stop.witness)
            began_s, began_ns = trio.current_time(), time.monotonic_ns()
            restarted = {b: RestartedBroker(broker=b, registered_ms=None, in_sync_ms=None) for b in brokers}
            for broker in running:
                restarted[broker]["stopped_ns"] = began_ns
            if running:
                stop.witness.on_exit = lambda broker: self._report_exit(broker) if broker in running else None
                await self._stop(stop)

            async def bring_back(broker: int) -> None:
                await self._start(effect_of("restart", [broker]), broker, within_ms)
                restarted[broker]["registered_ms"] = round((trio.current_time() - began_s) * 1000, 1)
                await self._await_in_sync(broker, within_ms)
                restarted[broker]["in_sync_ms"] = round((trio.current_time() - began_s) * 1000, 1)

            await for_all(brokers, bring_back)
        await self.await_replicas()  # so that the next fault endangers nobody's records
        return list(restarted.values())

    def _report_exit(self, broker: int) -> None:
        """Tell the model of an exit that no fault has announced, so that it sees the outage."""
        exited = ProcessExited(event="process_exited", process=f"broker {broker}", pid=0, certainty="proven")
        self._log.emit({**exited, "broker": broker, "code": None, "expected": True})

    async def _start(self, effect: Effect, broker: int, within_ms: float) -> None:
        """Run the restart command for a broker that is down, unless it has been run. Wait until the broker is back."""
        async with self._commands[broker]:
            if broker not in self._starting and not (
                broker in self._metadata.listed and await self._observer.responds(broker)
            ):
                await self._run_repair("restart", broker)
                self._starting.add(broker)
        try:
            # The metadata may still list the broker from before its restart, so wait until it responds itself.
            with trio.move_on_after(SLOW_START_S) as slow:
                await self._observer.await_response(broker, within_ms, effect.check_bystanders)
            if slow.cancelled_caught:
                command = self._options.command("restart", broker)
                self._warnings.add(
                    f"broker {broker} did not respond within {SLOW_START_S} s of this command: {command}"
                )
                await self._await_slow_start(effect, broker, within_ms)
            effect.check_bystanders()
        except ClusterError as error:
            self._starting.discard(broker)
            if isinstance(error, WrongEffect):
                self._note_wrong_effect(effect, error)
            raise
        self._note_running(broker)
        await self._observer.refresh()
        await self._observer.until(lambda: broker in self._metadata.live, f"broker {broker} to be back", within_ms)

    async def _await_slow_start(self, effect: Effect, broker: int, within_ms: float) -> None:
        """Wait for a broker that its command may not have started. After a timeout, do not wait again."""
        if (timed_out := self._timed_out.get(broker)) is not None:
            raise timed_out
        timeout_s = max(within_ms, PATIENCE_MS) / 1000
        notices.say(f"if that command does not start it, start it yourself; the run waits for {timeout_s:g} s more")
        try:
            await self._observer.await_response(broker, within_ms, effect.check_bystanders)
        except ClusterError as error:
            if error.code == Code.TIMED_OUT:
                self._timed_out[broker] = error
            raise

    async def _await_in_sync(self, broker: int, within_ms: float) -> None:
        def is_in_sync() -> bool:
            return all(broker in p.isr for p in self._metadata.run_partitions().values() if broker in p.replicas)

        await self._observer.until(is_in_sync, f"the replicas of broker {broker} to be in sync", within_ms)

    async def await_replicas(self, ignored_topics: Container[str] = ()) -> None:
        """Read all topics, and wait until the brokers that the run has brought back are in sync with their leaders."""

        def have_caught_up() -> bool:
            running = self._metadata.live - set(self.unrestored())
            returned, partitions = self._returned & running, self._metadata.state.partitions.items()
            led = (p for key, p in partitions if p.leader in running and key.topic not in ignored_topics)
            return all(returned.intersection(p.replicas).issubset(p.isr) for p in led)

        if self._running():
            await self._observer.read_all_topics()
        await self._observer.until(have_caught_up, "the replicas of all topics to be in sync")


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
