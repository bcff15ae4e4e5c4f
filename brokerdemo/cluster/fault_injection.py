"""Injects faults (signals, and those of the network, disks and credentials) and follows the recovery from each.

A fault's time is taken just before its signal is sent, and nothing is awaited between the signals to several targets. A
process that exits without a command is also recorded as a fault, of the kind `exit`, and a znode that is deleted by
hand as one of the kind `delete`. `observe/model/stages.py` defines the stages of a recovery.

Network and disk faults last until they are healed. They model a fault of the machine, so they outlive the process: a
restarted broker is still cut off.
"""

import os
import signal
import time
from collections.abc import Collection, Mapping, Sequence
from math import inf
from typing import Any, Protocol

import trio

from brokerdemo.cluster.background import Background
from brokerdemo.cluster.processes.broker_processes import LocalBroker, LocalBrokers, being_changed
from brokerdemo.cluster.processes.child import Child
from brokerdemo.cluster.processes.coordination_server import CoordinationServer
from brokerdemo.cluster.processes.fault_table import EVERY_PROCESS, network_rows
from brokerdemo.cluster.processes.prober import ProberProcess
from brokerdemo.cluster.targets import COORDINATION, Target
from brokerdemo.common import event_types as ev
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.event_types import BaseEvent, FaultCause
from brokerdemo.common.suggestions import suggest
from brokerdemo.faults.base import CredentialFault, DiskFault, FaultKind
from brokerdemo.faults.kinds import Deletion, Exit, Pause, kind_of
from brokerdemo.observe.model.cluster_model import Update, roles_of
from brokerdemo.observe.model.entities import Leadership
from brokerdemo.observe.model.fault import Fault, healed_event
from brokerdemo.observe.model.state import State

SIGNALS = {"KILL": signal.SIGKILL, "TERM": signal.SIGTERM, "INT": signal.SIGINT, "STOP": signal.SIGSTOP}
_NO_DETAILS: FaultCause = {}
InjectorEvent = ev.RecordsChecked | ev.ProcessExited | ev.FaultHealed | ev.DiskFailed | ev.BrokerStopping
"""The events that `FaultInjector.on_event` handles."""


class OfCredentials(Protocol):
    """What the injector needs of `CredentialFaults`."""

    def apply(self) -> dict[str, Any]: ...
    async def follow_endpoint(self) -> None: ...
    async def sample(self) -> None: ...


class FaultInjector:
    """Injects and heals the faults of one cluster, and follows the recovery from them."""

    def __init__(
        self,
        brokers: LocalBrokers,
        coordination_servers: Sequence[CoordinationServer],
        prober: ProberProcess,
        nursery: Background,
        *,
        session_timeout_ms: int,
    ) -> None:
        self._log = brokers.log
        self._model = brokers.log.model
        self._brokers = brokers
        self._coordination_servers = coordination_servers
        self._prober = prober
        self._nursery = nursery
        self._table = brokers.forks.fault_table
        self._session_timeout_ms = session_timeout_ms
        self.credentials: OfCredentials | None = None
        """Created for the first fault of credentials."""
        self.unchecked: set[str] = set()
        """The ids of the faults for which a check by the prober is pending."""

    @property
    def session_timeout_ms(self) -> int:
        """The longest session timeout that the service has granted a broker."""
        granted = (broker.session_timeout_ms for broker in self._model.state.brokers.values())
        return max(filter(None, granted), default=self._session_timeout_ms)

    @property
    def present(self) -> list[ev.FaultInjected]:
        """The faults of the network, disks and credentials that have not been healed."""
        return [fault for fault in self._model.state.faults.values() if kind_of(fault).part]

    # --- injecting

    def inject(
        self,
        targets: Sequence[Target],
        kind: type[FaultKind],
        signum: signal.Signals | None,
        *,
        t0_ns: int | None = None,
        for_ms: int | None = None,
        fields: Mapping[Target, FaultCause] = frozendict(),
        as_one: bool = False,
        earlier: Sequence[BaseEvent] = (),
    ) -> list[Fault]:
        """Send a signal to all targets at once, and return a new fault for each.

        `fields` adds details to each target's `fault_injected` event. Pass `t0_ns` to record a fault that has already
        happened, and its `earlier` events. With `as_one`, the faults are the parts of one fault of a client.

        Raises ClusterError (CONFLICT), without sending any signal, if a target is dead, already paused, or being
        stopped by another command.
        """
        self._log.catch_up()
        if t0_ns is None and not issubclass(kind, CredentialFault):
            for target in targets:
                self._check(target, kind)
        events = [self._describe(target, targets, kind, signum, self._model.state) for target in targets]
        events = [{**event, **fields.get(event["target"], _NO_DETAILS)} for event in events]
        if for_ms is not None:
            events = [{**event, "for_ms": for_ms} for event in events]
        if earlier:
            events = [{**event, "earlier": list(earlier)} for event in events]
        times = []
        for target in targets:
            times.append(time.monotonic_ns() if t0_ns is None else t0_ns)
            if signum is not None:
                # The failover continues where the exit is detected: in `_watch_end` of processes/broker_processes.py or
                # processes/coordination_server.py.
                self._child(target).send(signum)
        ids = self._model.new_fault_ids(len(targets))
        for event, fault_id, t_ns in zip(events, ids, times, strict=True):
            event["fault"], event["t_ns"] = fault_id, t_ns
            if len(ids) > 1:
                event["injected_with"] = ids
            if as_one:
                event["part_of"] = ids[0]
            is_crash = signum == signal.SIGKILL and isinstance(event["target"], int)
            self._prober.watch(fault_id, t_ns, killed_broker=int(event["target"]) if is_crash else None)
            self._log.emit(event)
            if kind.is_instant:
                self._log.emit(healed_event(event) | {"t_ns": t_ns})
        return [self._model.fault(fault_id) for fault_id in ids]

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

    def _check(self, target: Target, kind: type[FaultKind]) -> None:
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
            # Under Kafka's election, the restart of a broker that has lost data can lose more. `status` knows when.
            state = self._brokers.log.model.state
            do = suggest("status") if state.is_like_kafka and state.damages else suggest("restart", target)
            raise ClusterError(Code.CONFLICT, f"{name} is already dead", "", do)
        if kind is Pause and process.paused and self.pause_of(target) is not None:
            raise ClusterError(Code.CONFLICT, f"{name} is already paused", "", suggest("resume", target))

    def _describe(
        self,
        target: Target,
        targets: Sequence[Target],
        kind: type[FaultKind],
        signum: signal.Signals | None,
        state: State,
    ) -> ev.FaultInjected:
        """Return the event for a fault. The caller fills in its id and its time."""
        fields = ev.FaultInjected(event="fault_injected", fault="", kind=kind.kind, target=target)
        if signum is not None:
            fields["signal"] = signum.name.removeprefix("SIG")
        granted_ms = None if isinstance(target, str) else state.broker(target).session_timeout_ms
        fields["session_timeout_ms"] = granted_ms or self._session_timeout_ms
        fields["checks_partitions"] = kind.checks_partitions
        fields["counts_acks"] = self._brokers.forks.ack_tables.are_complete
        fields["conditions"] = {
            "cpus": os.cpu_count(),
            "machine_load": round(os.getloadavg()[0], 2),
            "writes_per_s": self._prober.watching_per_s,
        }
        if issubclass(kind, CredentialFault):
            return fields
        return {
            **fields,
            "pid": self._child(target).pid,
            **roles_of(target, targets, state, has_prober=self._prober.alive),
        }

    # --- processes that exit without a command

    def note_unexpected_exit(self, broker: LocalBroker, t0_ns: int, cause: FaultCause = _NO_DETAILS) -> None:
        """Record that a broker has exited or begun to shut down as a fault, unless a command or a fault caused that."""
        child, target = broker.child, broker.broker_id
        if child is None or child.expected_end or child.asked_to_stop or broker.disk_faults or self._brokers.stopping:
            return
        if not any(
            fault.injected.get("pid") == child.pid and fault.kind.ends_process for fault in self._model.faults.values()
        ):
            self.inject([target], Exit, None, t0_ns=t0_ns, fields={target: cause})

    def note_deletion(self, broker: int, znode: str, t0_ns: int, earlier: list[BaseEvent], epoch: int | None) -> None:
        """Record a fault for a znode of `broker` that a client has deleted: `/workers/<id>` or `/master`.

        `t0_ns` is the estimated time of the deletion, and `earlier` are the events since then. For `/master`, `epoch`
        is the controller epoch that the broker held; otherwise it is None.
        """
        state = self._model.state_before(t0_ns)
        if epoch is not None:
            state.controller, state.partitions = Leadership(broker, epoch), {}  # no partition is affected
        event = self._describe(broker, [broker], Deletion, None, state)
        event.pop("registered", None)
        event |= {"fault": self._model.new_fault_ids(1)[0], "t_ns": t0_ns, "znode": znode, "earlier": earlier}
        self._prober.watch(event["fault"], t0_ns)
        self._log.emit(event)

    # --- recovery

    def listen(self, _event: BaseEvent, update: Update) -> None:
        """Request the prober's checks and emit the events that are due. This is a listener of the event log."""
        for fault in update.to_check:
            if self._prober.alive:
                self.unchecked.add(fault.id)
                self._prober.read_back(fault.t0_ns, fault=fault.id)
        for fault in update.recovered:
            self._log.emit(fault.recovered_event(checking=self._prober.alive))

    def on_event(self, event: InjectorEvent) -> None:
        """Follow the prober's checks and healed faults, and record a fault for a broker that stops by itself."""
        match event["event"]:
            case "records_checked":
                self.unchecked.discard(event.get("fault", ""))
            case "process_exited" if event["process"] == self._prober.name:
                self.unchecked.clear()
            case "fault_healed" if (healed := self._model.faults.get(event["fault"])) and not healed.settled:
                if healed.log_repair is None:  # otherwise its repair settles it
                    self._nursery.start_soon(self._report_unnoticed, healed)
            case "disk_failed" if broker := self._brokers.by_id.get(event["broker"]):
                self.note_unexpected_exit(broker, event["t_ns"], {"exit": {"kind": "disk", "reason": event["reason"]}})
            case "broker_stopping" if broker := self._brokers.by_id.get(event["broker"]):
                if event["t_ns"] >= self._model.state.broker(broker.broker_id).started_ns:
                    self.note_unexpected_exit(broker, event["t_ns"], {"signal": "TERM"})

    async def _report_unnoticed(self, fault: Fault) -> None:
        """Emit `fault_unnoticed` for a healed fault, once it is certain that the fault caused no failover.

        Brokers send a heartbeat every third of their session timeout. After half a timeout, the target has therefore
        either sent one, or its session has expired and the controller has reported that.
        """
        await trio.sleep(self.session_timeout_ms / 2000)
        while isinstance(fault.kind, DiskFault) and isinstance(fault.target, int) and fault.failover.is_own:
            broker = self._model.state.broker(fault.target)
            if not (broker.is_fenced and broker.is_registered):
                break
            await self._log.wait_change()  # its last slow write can still make it give up its session
        is_expiring = fault.failover.is_own and fault.failover.seen.gave_up
        if not fault.settled and fault.detected_by is None and not is_expiring:
            self._log.emit({"event": "fault_unnoticed", "fault": fault.id})

    # --- network and disk faults

    async def begin(
        self,
        kind: type[FaultKind],
        fields: Mapping[Target, FaultCause],
        for_ms: int | None = None,
        *,
        as_one: bool = False,
    ) -> list[Fault]:
        """Inject a lasting fault into each target in `fields`, and wait until the faults are in effect.

        Raises ClusterError (CONFLICT) if a target is dead.
        """
        faults = self.inject(list(fields), kind, None, for_ms=for_ms, fields=fields, as_one=as_one)
        if for_ms is not None:
            # Use the supervisor's nursery, so that the fault is healed even if the client disconnects.
            self._nursery.start_soon(self._heal_after, for_ms / 1000, [fault.id for fault in faults])
        await self._announce([fault.injected for fault in faults])
        return faults

    async def _heal_after(self, seconds: float, names: list[str]) -> None:
        await trio.sleep(seconds)  # the duration that the user asked for
        await self._end(names)

    async def heal(self, names: Sequence[str] | None = None) -> list[str]:
        """Heal the named faults, or all, and return the ids of those that were still active.

        Raises ClusterError (NOT_FOUND) for an unknown id.
        """
        if names is None:
            return await self._end(self._model.state.faults)
        active = self._model.state.faults
        try:  # the report of a long-lasting fault may have been evicted already
            return await self._end([name if name in active else self._model.fault(name).id for name in names])
        except ClusterError as error:
            why = f"heal takes the ids of faults, and the active ones are: {', '.join(active) or 'none'}"
            raise ClusterError(error.code, error.what, why, suggest("heal")) from None

    async def _end(self, names: Collection[str]) -> list[str]:
        if self.credentials and not self._brokers.stopping:
            await self.credentials.sample()  # a report keeps the connections from the end of its fault
        events = [event for event in self.present if event["fault"] in names]
        ended = [event["fault"] for event in events]
        for event in events:
            healed = healed_event(event)
            if "part_of" in event and all(part in ended for part in event.get("injected_with", ())):
                healed["part_of"] = event["part_of"]
            self._log.emit(healed)
        await self._announce(events)
        return ended

    async def announce_ports(self) -> None:
        """Make the network faults apply to the present ports of the brokers."""
        await self._announce(self.present)

    async def _announce(self, changed: list[ev.FaultInjected]) -> None:
        # The credentials come last, because opening the token endpoint can fail.
        for part in sorted({kind_of(event).part for event in changed}, reverse=True):
            if self.credentials and part == CredentialFault.part:
                with trio.CancelScope(shield=True):  # a client that disconnects must not leave the endpoint down
                    await self._table.announce(part, {EVERY_PROCESS: self.credentials.apply()})
                    await self.credentials.follow_endpoint()
                continue
            present = [event for event in self.present if kind_of(event).part == part]
            if part == DiskFault.part:
                rows: Mapping[Target, Any] = {event["target"]: event["disk"] for event in present}
            else:
                ports: dict[Target, list[int]] = {b.broker_id: [b.port] for b in self._brokers.by_id.values()}
                rows = network_rows(present, ports | {s.name: s.ports for s in self._coordination_servers})
            await self._table.announce(part, rows)

    # --- paused processes

    def pause_of(self, target: Target) -> ev.FaultInjected | None:
        """Return the fault that has paused a process, or None if it is not paused."""
        return next((fault for fault in self._model.state.faults.of(target) if kind_of(fault).pauses), None)

    def resume(self, target: Target, only: str | None = None) -> ev.FaultInjected | None:
        """Send SIGCONT to a paused process. Return the fault that paused it, or None if nothing was resumed.

        If `only` is given, resume the process only if the fault with that id has paused it.
        """
        process, pause = self.process(target), self.pause_of(target)
        if process is None or not process.paused or (only is not None and (pause is None or pause["fault"] != only)):
            return None
        resumed_ns = time.monotonic_ns()  # before anything that the process reports
        self._child(target).send(signal.SIGCONT)
        self.note_resumed(target, resumed_ns)
        return pause

    def note_resumed(self, target: Target, t_ns: int) -> None:
        """Report that a process runs again, whether a fault or another program has paused it, or both."""
        if (pause := self.pause_of(target)) is not None:
            self._log.emit(healed_event(pause) | {"t_ns": t_ns})
        absences = (absence for stop in self._model.open_stops for absence in stop.absences if absence.ended_ns == inf)
        if any(absence.broker == target and absence.action == "pause" for absence in absences):
            self._log.emit({"event": "broker_continued", "broker": int(target), "t_ns": t_ns})
