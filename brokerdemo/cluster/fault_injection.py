"""Injects faults (signals, network faults and disk faults) and follows the recovery from each.

A fault's time is taken just before its signal is sent, and nothing is awaited between the signals to several targets. A
process that exits without a command is also recorded as a fault, of the kind `exit`, and a znode that is deleted by
hand as one of the kind `delete`. `observe.timeline` defines the stages of a recovery.

Network and disk faults last until they are healed. They model a fault of the machine, so they outlive the process: a
restarted broker is still cut off.
"""

import os
import signal
import time
from collections.abc import Collection, Mapping, Sequence
from types import MappingProxyType
from typing import Any

import trio

from brokerdemo.cluster.cluster_state import ClusterState, Leadership, StateFromEvents
from brokerdemo.cluster.fault_registry import FaultRegistry, describe, healed
from brokerdemo.cluster.processes.broker_processes import LocalBroker, LocalBrokers, being_changed
from brokerdemo.cluster.processes.child import Child
from brokerdemo.cluster.processes.coordination_server import CoordinationServer
from brokerdemo.cluster.processes.fault_table import network_rows
from brokerdemo.cluster.processes.prober import ProberProcess
from brokerdemo.cluster.targets import COORDINATION, Target
from brokerdemo.errors import ClusterError, Code
from brokerdemo.observe.event_types import CoordinationLeader, Event, FaultCause, FaultInjected
from brokerdemo.observe.fault_kinds import kind_of
from brokerdemo.observe.timeline import FaultTimeline

SIGNALS = {"KILL": signal.SIGKILL, "TERM": signal.SIGTERM, "INT": signal.SIGINT, "STOP": signal.SIGSTOP}
FOR_MS_MAX = 3_600_000
DELAY_MS_MAX = 60_000
_NO_DETAILS: FaultCause = {}


class FaultInjector:
    """Injects and heals the faults of one cluster, and follows the recovery from them."""

    def __init__(
        self,
        registry: FaultRegistry,
        brokers: LocalBrokers,
        coordination_servers: Sequence[CoordinationServer],
        from_events: StateFromEvents,
        prober: ProberProcess,
        nursery: trio.Nursery,
        *,
        session_timeout_ms: int,
    ) -> None:
        self._registry = registry
        self._log = brokers.log
        self._brokers = brokers
        self._coordination_servers = coordination_servers
        self._from_events = from_events
        self._prober = prober
        self._nursery = nursery
        self._table = brokers.forks.fault_table
        self._session_timeout_ms = session_timeout_ms
        self._granted_ms: dict[int, int] = {}
        """The session timeout that the coordination service granted to each broker. `config set` can change it."""

    @property
    def session_timeout_ms(self) -> int:
        """The longest session timeout that the service has granted a broker."""
        return max(self._granted_ms.values(), default=self._session_timeout_ms)

    @property
    def controller_epoch(self) -> int:
        """The epoch of the latest controller that has reported its election."""
        return self._from_events.controller.epoch if self._from_events.controller else 0

    # --- injecting

    def inject(
        self,
        targets: Sequence[Target],
        kind: str,
        signum: signal.Signals | None,
        state: ClusterState,
        *,
        t0_ns: int | None = None,
        for_ms: int | None = None,
        fields: Mapping[Target, FaultCause] = MappingProxyType({}),
    ) -> list[FaultTimeline]:
        """Send a signal to all targets at once, and return a new timeline for each.

        `fields` adds details to each target's `fault_injected` event. Pass `t0_ns` to record a fault that has already
        happened.

        Raises ClusterError (CONFLICT), without sending any signal, if a target is dead, already paused, or being
        stopped by another command.
        """
        if t0_ns is None:
            for target in targets:
                self._check(target, kind)
        state = state.with_leaders_of(self._from_events.state())
        events = [self._describe(target, targets, kind, signum, state) for target in targets]
        events = [{**event, **fields.get(event["target"], _NO_DETAILS)} for event in events]
        if for_ms is not None:
            events = [{**event, "for_ms": for_ms} for event in events]
        times = []
        for target in targets:
            times.append(time.monotonic_ns() if t0_ns is None else t0_ns)
            if signum is not None:
                # The failover continues where the exit is detected: in `_watch_end` of processes/broker_processes.py or
                # processes/coordination_server.py.
                self._child(target).send(signum)
        started, ids = [], [self._registry.new_id() for _ in targets]
        for event, fault_id, t_ns in zip(events, ids, times, strict=True):
            event["fault"], event["t_ns"] = fault_id, t_ns
            if len(ids) > 1:
                event["injected_with"] = ids
            self._prober.watch(event["fault"], t_ns)
            started.append(self._registry.add(self._log.emit(event)))
        return started

    def coordination_leader(self) -> CoordinationLeader | None:
        """Return the name and epoch of the ensemble's leader, or None if there is no leader."""
        epochs = {server.epoch: server.name for server in self._coordination_servers if server.leads}
        # A paused leader may not know that it was replaced, so take the highest epoch.
        return {"process": epochs[max(epochs)], "epoch": max(epochs)} if epochs else None

    def process(self, target: Target) -> LocalBroker | CoordinationServer | None:
        """Return the local broker or coordination server that `target` names, or None."""
        if isinstance(target, str):
            return next((server for server in self._coordination_servers if server.name == target), None)
        return self._brokers.by_id.get(target)

    def _child(self, target: Target) -> Child:
        process = self.process(target)
        assert process is not None
        assert process.child is not None
        return process.child

    def _check(self, target: Target, kind: str) -> None:
        name = f"the coordination server {target}" if isinstance(target, str) else f"broker {target}"
        if target == COORDINATION:
            name = "the coordination server"
        process = self.process(target)
        if (
            isinstance(process, LocalBroker)
            and process.changed_by not in (None, "kill")
            and (not process.alive or process.doomed)
        ):
            raise being_changed(process)
        if process is None or not process.alive:
            raise ClusterError(Code.CONFLICT, f"{name} is already dead", "", f"brokerdemo restart {target}")
        if kind == "pause" and process.paused:
            raise ClusterError(Code.CONFLICT, f"{name} is already paused", "", f"brokerdemo resume {target}")

    def _describe(
        self, target: Target, targets: Sequence[Target], kind: str, signum: signal.Signals | None, state: ClusterState
    ) -> FaultInjected:
        """Return the event for a fault. The caller fills in its id and its time."""
        fields = FaultInjected(event="fault_injected", fault="", kind=kind, target=target, pid=self._child(target).pid)
        if signum is not None:
            fields["signal"] = signum.name.removeprefix("SIG")
        granted_ms = None
        if not isinstance(target, str):
            granted_ms = self._granted_ms.get(target)
        elif (leader := self.coordination_leader()) is not None:
            fields["coordination_leader"] = leader
        fields["session_timeout_ms"] = granted_ms or self._session_timeout_ms
        fields["checks_partitions"] = kind != "request"
        fields["conditions"] = {
            "cpus": os.cpu_count(),
            "machine_load": round(os.getloadavg()[0], 2),
            "writes_per_s": self._prober.watching_per_s,
        }
        return {**fields, **describe(target, targets, state, has_prober=self._prober.alive)}

    # --- processes that exit without a command

    def note_unexpected_exit(self, broker: LocalBroker, child: Child, ended_ns: int) -> None:
        """Record a broker's exit as a fault of the kind `exit`, unless a command or another fault caused it."""
        if not self._is_explained(child):
            self._begin_exit(broker, ended_ns, {})

    def _begin_exit(self, broker: LocalBroker, t0_ns: int, fields: FaultCause) -> None:
        state, target = self._from_events.state(), broker.broker_id
        self.inject([target], "exit", None, state, t0_ns=t0_ns, fields={target: fields})

    def note_deletion(self, broker: int, znode: str, t0_ns: int, earlier: list[Event], epoch: int | None) -> None:
        """Record a fault for a znode of `broker` that a client has deleted: `/workers/<id>` or `/master`.

        `t0_ns` is the estimated time of the deletion, and `earlier` are the events since then. For `/master`, `epoch`
        is the controller epoch that the broker held; otherwise it is None.
        """
        state = self._from_events.state()
        if epoch is not None:
            state = ClusterState(controller=Leadership(broker, epoch))  # no partition is affected
        event = self._describe(broker, [broker], "delete", None, state)
        event |= {"fault": self._registry.new_id(), "t_ns": t0_ns, "znode": znode, "earlier": earlier}
        self._prober.watch(event["fault"], t0_ns)
        self._registry.add(self._log.emit(event))

    def _is_explained(self, child: Child) -> bool:
        """Return True if a command or a recorded fault accounts for this process's exit."""
        its = (fault for fault in self._registry.all.values() if fault.injected.get("pid") == child.pid)
        return child.expected_end or child.asked_to_stop or any(fault.ends_the_process for fault in its)

    # --- recovery

    def follow_recoveries(self, event: Event) -> None:
        """Feed an event to the open timelines, then request the prober checks and emit the events that are due."""
        if event["event"] in ("broker_registered", "session_timeout_changed") and event.get("session_timeout_ms"):
            self._granted_ms[event["broker"]] = event["session_timeout_ms"]
        news = self._registry.feed(event, has_prober=self._prober.alive)
        if self._prober.alive:
            for fault in news.to_check:
                self._prober.read_back(fault.t0_ns, fault=fault.fault)
        for fault in news.unnoticed:
            self._nursery.start_soon(self._report_unnoticed, fault)
        for recovered in news.recovered:
            self._log.emit(recovered)
        if event["event"] in ("broker_stopping", "disk_failed"):
            # The broker began a controlled shutdown by itself: its disk failed, or it got a signal from outside.
            broker = self._brokers.by_id.get(event["broker"])
            if broker is not None and broker.child is not None and not self._is_explained(broker.child):
                if event["event"] == "disk_failed":
                    self._begin_exit(broker, event["t_ns"], {"exit": {"kind": "disk", "reason": event["reason"]}})
                else:
                    self._begin_exit(broker, event["t_ns"], {"signal": "TERM"})

    async def _report_unnoticed(self, fault: FaultTimeline) -> None:
        """Emit `fault_unnoticed` for a healed fault, once it is certain that the fault caused no failover.

        Brokers send a heartbeat every third of their session timeout. After half a timeout, the target has therefore
        either sent one, or its session has expired and the controller has reported that.
        """
        await trio.sleep(self.session_timeout_ms / 2000)
        if not fault.settled and fault.detected_by is None:
            self._log.emit({"event": "fault_unnoticed", "fault": fault.fault})

    # --- network and disk faults

    async def begin(
        self, kind: str, fields: Mapping[Target, FaultCause], state: ClusterState, for_ms: int | None = None
    ) -> list[FaultTimeline]:
        """Inject a network or disk fault into each target in `fields`, and wait until the faults are in effect.

        Raises ClusterError (CONFLICT) if a target is dead.
        """
        faults = self.inject(list(fields), kind, None, state, for_ms=for_ms, fields=fields)
        if for_ms is not None:
            # Use the supervisor's nursery, so that the fault is healed even if the client disconnects.
            self._nursery.start_soon(self._heal_after, for_ms / 1000, [fault.fault for fault in faults])
        await self._announce([fault.injected for fault in faults])
        return faults

    async def _heal_after(self, seconds: float, names: list[str]) -> None:
        await trio.sleep(seconds)  # the duration that the user asked for
        await self._end(names)

    async def heal(self, names: Sequence[str] | None = None) -> list[str]:
        """Heal the named faults, or all, and return the ids of those that were still active.

        Raises ClusterError (NOT_FOUND) for an unknown id.
        """
        present = self._registry.present
        if names is None:
            return await self._end(present)
        # The timeline of a long-lasting fault may have been evicted already.
        return await self._end([name if name in present else self._registry.get(name).fault for name in names])

    async def _end(self, names: Collection[str]) -> list[str]:
        events = [event for name, event in self._registry.present.items() if name in names]
        for event in events:
            self._log.emit(healed(event))
        await self._announce(events)
        return [event["fault"] for event in events]

    async def _announce(self, changed: list[FaultInjected]) -> None:
        for part in {kind_of(event).part for event in changed}:
            present = self._registry.present_of(part)
            if part == "disk":
                rows: Mapping[Target, Any] = {event["target"]: event["disk"] for event in present}
            else:
                ports: dict[Target, list[int]] = {b.broker_id: [b.port] for b in self._brokers.by_id.values()}
                rows = network_rows(present, ports | {s.name: s.ports for s in self._coordination_servers})
            await self._table.announce(part, rows)

    # --- paused processes

    def pause_of(self, target: Target) -> FaultTimeline | None:
        """Return the latest fault that has sent a signal to the current process of a paused target."""
        pid = self._child(target).pid
        signals = (f for f in reversed(self._registry.all.values()) if f.target == target and "signal" in f.injected)
        return next((fault for fault in signals if fault.injected["pid"] == pid), None)

    def resumes_in_ms(self, target: Target) -> int | None:
        """Return the time until a paused process is resumed automatically, or None if it stays paused."""
        pause = self.pause_of(target)
        if pause is None or "for_ms" not in pause.injected:
            return None
        return max(0, pause.injected["for_ms"] - round(pause.ms(time.monotonic_ns())))

    def resume(self, target: Target, pause: FaultTimeline | None = None) -> FaultTimeline | None:
        """Send SIGCONT to a paused process. Return the fault that paused it, or None if nothing was resumed.

        If `pause` is given, resume the process only if that fault is the one that paused it.
        """
        process = self.process(target)
        child = None if process is None else process.running
        if child is None or not child.stopped:
            return None
        fault = self.pause_of(target)
        if pause is not None and fault is not pause:
            return None
        child.send(signal.SIGCONT)
        if fault is not None:
            self._log.emit(healed(fault.injected))
        return fault
