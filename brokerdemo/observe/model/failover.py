"""Collects the milestones that follow one fault, and tracks the phase of its failover.

A fault claims the stages of its target's failover only if nothing else can have caused the loss. For example, a broker
that is cut from its clients and then killed was not lost because of the cut.
"""

from collections.abc import Iterable, Iterator, Sequence
from enum import Enum

from brokerdemo import znodes
from brokerdemo.durations import NS_PER_MS
from brokerdemo.observe.event_types import ControllerElected, CoordinationLeading, Event, FaultInjected
from brokerdemo.observe.model import stages
from brokerdemo.observe.model.entities import BrokerChange, Change, PartitionChange, Process
from brokerdemo.observe.model.injections import concerns_heartbeats, ends_process, is_signal, shuts_down
from brokerdemo.observe.model.stages import Milestones, Stages
from brokerdemo.observe.model.state import State
from brokerdemo.observe.model.target_partitions import TargetPartitions


class Phase(Enum):
    """How far a failover has come. The values are the report's fields `recovered` and `settled`."""

    PENDING = False, False
    """The target has not been replaced. After a fault of a link or a disk, it may never be."""
    AWAITING_WRITE = True, False
    """New leaders serve, and one of them has not answered the prober yet."""
    OFFLINE = False, True
    """All partitions that still lack a leader are offline."""
    DONE = True, True
    """New leaders serve, or none are needed."""

    def __init__(self, has_leaders: bool, is_settled: bool) -> None:
        self.has_leaders = has_leaders
        self.is_settled = is_settled


def signs_of_deletion(events: Iterable[Event], broker: int, epoch: int | None) -> Iterator[int]:
    """Yield the times at which other processes saw that a znode of `broker` was gone.

    The znode is `/master` if `epoch`, the broker's controller epoch, is given. Otherwise it is `/workers/<id>`.
    """
    for event in events:
        match event["event"]:
            case "controller_elected" if epoch is not None and event["controller_epoch"] > epoch:
                yield vacant_ns(event)
            case "broker_lost" | "registration_ended" if epoch is None and event["broker"] == broker:
                yield event["t_ns"]


def vacant_ns(elected: ControllerElected) -> int:
    """Return when a new controller saw that `/master` was gone."""
    return elected["t_ns"] - round(elected.get("vacant_ms", 0) * NS_PER_MS)


class Failover:
    """The failover of a fault's target. `state` must have seen each event first, also `injected`."""

    def __init__(self, injected: FaultInjected, state: State) -> None:
        self.t0_ns = injected["t_ns"]
        self.phase = Phase.PENDING
        self.seen = Milestones()
        self.partitions = TargetPartitions(injected)
        self.reached = Stages()
        """The stages of the target's failover, whatever has caused it."""
        self.new_controller: ControllerElected | None = None
        self.new_ensemble_leader: CoordinationLeading | None = None
        self.controller_has_returned = False
        """True if the new controller is a broker that has registered since the loss."""
        self._injected = injected
        self._target = target = injected["target"]
        self._state = state
        self._registered: set[int] = set()
        self._is_master_deletion = injected.get("znode") == znodes.MASTER
        self._is_fatal = ends_process(injected)
        """True if this fault ends the target's session or process for certain, provided that it lasts."""
        if isinstance(target, int):
            self._note_initial_state(target)

    def _note_initial_state(self, target: int) -> None:
        injected, broker = self._injected, self._state.broker(target)
        isolates = injected["kind"] == "cut" and self._state.is_isolated(target)
        self._is_fatal |= is_signal(injected) or isolates
        was_lost = injected.get("registered") is False
        is_leaving = was_lost or broker.process is Process.STOPPING or (broker.silence and not isolates)
        if is_leaving and not is_signal(injected):
            self.seen.rival = self.t0_ns
        if was_lost and injected.get("signal") == "STOP":
            self.seen.dismissed, self.phase = self.t0_ns, Phase.DONE

    @property
    def is_own(self) -> bool:
        """True if a loss of the target can be due to this fault, and to nothing else."""
        return self.seen.rival is None and concerns_heartbeats(self._injected)

    @property
    def stages(self) -> Stages:
        """The stages that this fault claims. A signal shares with its rival the moment when new leaders serve."""
        if self.is_own:
            return self.reached
        if is_signal(self._injected):
            return Stages(serving=self.reached.serving, first_ack=self.reached.first_ack)
        return Stages()

    def apply(self, event: Event, changes: Sequence[Change]) -> None:
        """Note the milestones that an event shows, and advance the stages and the phase."""
        if "znode" in self._injected:
            event = self._date_deletion(event)
        elif self.reached.detected is None and self._is_rival(event, changes):
            self.seen.rival = self.seen.rival or event["t_ns"]
        partition_changes = [change for change in changes if isinstance(change, PartitionChange)]
        if not self.seen.returned and event["t_ns"] <= (self.seen.exited or event["t_ns"]):
            self.partitions.note_own_takeovers(partition_changes)
        if event["t_ns"] >= self.t0_ns and not self._is_from_victim(event):
            self._note_milestone(event)
            # Until then, the controller can only have changed the target's partitions for other reasons.
            is_failing_over = self._is_fatal or self.seen.has_left
            self.partitions.apply(event, partition_changes, is_failing_over=is_failing_over)
        if isinstance(self._target, str):
            self.reached = stages.of_server(self._injected, self.seen)
        elif self._is_master_deletion:
            self.reached = stages.of_master(self.seen)
        else:
            self.reached = stages.of_broker(self._injected, self.seen, self.partitions.progress)
        self.phase = self._next_phase()

    def _next_phase(self) -> Phase:
        has_leaders = self.reached.serving is not None
        awaits_write = self.partitions.awaits_write and not self.phase.is_settled and not self._is_master_deletion
        if self.seen.dismissed is not None or (has_leaders and not awaits_write):
            return Phase.DONE
        if has_leaders:
            return Phase.AWAITING_WRITE
        is_offline = self.reached.detected is not None and self.partitions.is_rest_offline and not awaits_write
        return Phase.OFFLINE if is_offline or self.phase.is_settled else Phase.PENDING

    def _date_deletion(self, event: Event) -> Event:
        """Move the fault back in time if the event shows that the znode was gone before its owner reported it.

        Once a stage has been reached, the fault's time is fixed. Return the event, dated no earlier than the fault.
        """
        if self.reached.detected is None:
            epoch = self._injected["controller"]["epoch"] if self._is_master_deletion else None
            self.t0_ns = min([self.t0_ns, *signs_of_deletion([event], self._injected["broker"], epoch)])
        dated = event.copy()
        dated["t_ns"] = max(event["t_ns"], self.t0_ns)
        return dated

    def _is_rival(self, event: Event, changes: Sequence[Change]) -> bool:
        """Return True if the event begins something other than this fault that can end the target's session."""
        injected = self._injected
        is_stopped = any(_is_stop_of(self._target, change) for change in changes)
        match event["event"]:
            case "fault_injected" if event["fault"] not in injected.get("injected_with", ()):
                is_over = self.seen.healed is not None and event["target"] == self._target
                return is_stopped or is_over or not self._is_fatal
            case "process_exited" if event.get("process") == self._target:
                return not self._is_fatal
            case "broker_stopping" if event["t_ns"] < self.t0_ns:
                return event["broker"] == self._target and not is_signal(injected)
        has_stopped_it = ends_process(injected) and (is_signal(injected) or self.seen.disk_failed is not None)
        return is_stopped and not has_stopped_it

    def _is_from_victim(self, event: Event) -> bool:
        """Return True for an event that was still in flight when the command killed or paused its sender."""
        if event["event"] == "assignment_written" and shuts_down(self._injected):
            return False  # a controller that was asked to stop chooses the new leaders itself
        victims = {self._target, *self._injected.get("together", ())}
        return any(event.get("source") == f"broker {b}" and not self._state.broker(int(b)).is_running for b in victims)

    def _note_milestone(self, event: Event) -> None:
        injected, seen, t_ns = self._injected, self.seen, event["t_ns"]
        is_target = event.get("broker", event.get("process", "coordination")) == self._target
        is_named = event.get("fault") == injected["fault"]
        match event["event"]:
            case "process_exited" if is_target:
                seen.exited = seen.exited or t_ns
                if injected.get("registered") is False:
                    seen.dismissed = t_ns
            case "disk_failed" if is_target:
                seen.disk_failed = seen.disk_failed or t_ns
            case "session_given_up" if is_target:
                seen.gave_up = t_ns
            case "session_closed" if is_target and event.get("outcome") == "closed":
                seen.certificate = seen.certificate or t_ns
            case "registration_ended" if is_target:
                seen.unregistered = seen.unregistered or t_ns
                seen.lost_by.setdefault(event.get("by", "unknown"), t_ns)
            case "broker_lost" if is_target:
                seen.lost = seen.lost or t_ns
                seen.lost_by.setdefault(event.get("by", "unknown"), t_ns)
            case "broker_registered" | "coordination_started" if is_target:
                seen.returned = seen.returned or t_ns
            case "controller_elected" if self.new_controller is None:
                self._note_controller(event)
            case "coordination_leading" if stages.led_ensemble(injected) and not seen.ensemble_elected:
                if event["epoch"] > injected["coordination_leader"]["epoch"]:
                    seen.ensemble_elected, self.new_ensemble_leader = t_ns, event if self.is_own else None
            case "coordination_resumed" if injected["kind"] != "pause":  # brokers may still wait for a paused server
                seen.reconnected = seen.reconnected or t_ns
            case "coordination_taken_over" if is_named:
                seen.dismissed = t_ns
            case "fault_healed" if is_named:
                # After a later end, the session may have expired at the last moment. Only `fault_unnoticed` tells.
                timeout_ms = injected.get("session_timeout_ms")
                if not self.is_own or timeout_ms is None or t_ns - self.t0_ns < timeout_ms * NS_PER_MS / 2:
                    self._dismiss()
            case "fault_unnoticed" | "fault_recovered" if is_named:  # earlier releases emit only the second
                self._dismiss()
        if event["event"] == "broker_registered":
            self._registered.add(event["broker"])
        if seen.unregistered and not (seen.lost or seen.unreported or self._state.has_live_controller):
            seen.unreported = min(seen.unregistered, seen.certificate or seen.unregistered)

    def _note_controller(self, event: ControllerElected) -> None:
        before = self._injected.get("controller")
        if event["controller_epoch"] > (before["epoch"] if before else 0):
            self.new_controller = event
            self.controller_has_returned = event["broker"] in self._registered and self.reached.detected is not None
            self.seen.vacant, self.seen.elected = max(self.t0_ns, vacant_ns(event)), event["t_ns"]

    def _dismiss(self) -> None:
        """Stop waiting for the failover of a healed fault, unless one has begun that it shares."""
        shares_failover = (self.reached.detected or self.seen.gave_up) and (self.is_own or is_signal(self._injected))
        if self.seen.healed is not None and not shares_failover:
            self.seen.dismissed = self.seen.healed
            self.partitions.end_waits(self.seen.healed)


def _is_stop_of(target: int | str, change: Change) -> bool:
    if not isinstance(change, BrokerChange) or change.broker != target or change.after is None:
        return False
    was = change.before.process if change.before else None
    return change.after.process in (Process.STOPPING, Process.DEAD) and change.after.process is not was
