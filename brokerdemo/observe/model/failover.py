"""Collects the milestones that follow one fault, and tracks the phase of its failover.

A fault claims the stages of its target's failover only if nothing else can have caused the loss. For example, a broker
that is cut from its clients and then killed was not lost because of the cut. Another possible cause, such as
that kill, is called a rival.
"""

from collections.abc import Iterable, Iterator, Sequence
from enum import Enum

from brokerdemo.broker import znodes
from brokerdemo.common import event_types as ev
from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.event_types import BaseEvent, is_a
from brokerdemo.observe.model import stages
from brokerdemo.observe.model.entities import BrokerChange, Change, PartitionChange, Process
from brokerdemo.observe.model.stages import Milestones, Stages
from brokerdemo.observe.model.state import State
from brokerdemo.observe.model.target_partitions import TargetPartitions
lazy from brokerdemo.faults.base import CredentialFault
lazy from brokerdemo.faults.kinds import Cut, is_znode_deletion, kind_of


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


def signs_of_deletion(events: Iterable[BaseEvent], broker: int, epoch: int | None) -> Iterator[int]:
    """Yield the times at which other processes saw that a znode of `broker` was gone.

    The znode is `/master` if `epoch`, the broker's controller epoch, is given. Otherwise it is `/workers/<id>`.
    """
    for event in events:
        if is_a(event, ev.ControllerElected) and epoch is not None and event["controller_epoch"] > epoch:
            yield vacant_ns(event)
        elif is_a(event, ev.BrokerLost | ev.RegistrationEnded) and epoch is None and event["broker"] == broker:
            yield event["t_ns"]


def vacant_ns(elected: ev.ControllerElected) -> int:
    """Return when a new controller saw that `/master` was gone."""
    return elected["t_ns"] - round(elected.get("vacant_ms", 0) * NS_PER_MS)


class Failover:
    """The failover of a fault's target. `state` must have seen each event first, also `injected`."""

    def __init__(self, injected: ev.FaultInjected, state: State) -> None:
        self.t0_ns = injected["t_ns"]
        self.kind = kind_of(injected)
        self.phase = Phase.PENDING
        self.seen = Milestones()
        self.partitions = TargetPartitions(injected)
        self.reached = Stages()
        """The stages of the target's failover, whatever has caused it."""
        self.new_controller: ev.ControllerElected | None = None
        self.new_ensemble_leader: ev.CoordinationLeading | None = None
        self.controller_has_returned = False
        """True if the new controller is a broker that has registered since the loss."""
        self._injected = injected
        self._target = target = injected["target"]
        self._state = state
        self._registered: set[int] = set()
        """The brokers that have registered since the fault."""
        self._is_master_deletion = injected.get("znode") == znodes.MASTER
        self._is_fatal = self.kind.ends_process
        """True if this fault ends the target's session or process for certain, provided that it lasts."""
        if isinstance(target, int):
            self._note_initial_state(target)

    def _note_initial_state(self, target: int) -> None:
        """Note what follows from the state in which the fault has found its broker."""
        injected, broker = self._injected, self._state.broker(target)
        was_lost = injected.get("registered") is False
        if not self.kind.affects_link_or_disk:
            self._is_fatal = True
            # Example: `pause 1,3`, when the session of broker 3 has already ended. Only broker 1 can still fail over.
            # A kill of such a broker still awaits the exit of its process: see `_note_event_of_target`.
            if was_lost and self.kind.pauses:
                self.seen.dismissed, self.phase = self.t0_ns, Phase.DONE
            return
        isolates = isinstance(self.kind, Cut) and self._state.is_isolated(target)
        self._is_fatal |= isolates
        # A link or a disk cannot cause the loss of a broker that is leaving anyway. Example: `slow 1 coordination`
        # begins 5 ms after broker 1 has begun a controlled shutdown.
        is_silenced_by_another_fault = broker.silence is not None and not isolates
        if was_lost or broker.process is Process.STOPPING or is_silenced_by_another_fault:
            self.seen.rival = self.t0_ns

    @property
    def is_own(self) -> bool:
        """True if a loss of the target can be due to this fault, and to nothing else."""
        return self.seen.rival is None and self.kind.concerns_heartbeats(self._target)

    @property
    def stages(self) -> Stages:
        """The stages that this fault claims. A signal shares with its rival the moment when new leaders serve."""
        if self.is_own:
            return self.reached
        if not self.kind.affects_link_or_disk:
            return Stages(serving=self.reached.serving, first_ack=self.reached.first_ack)
        return Stages()

    def apply(self, event: BaseEvent, changes: Sequence[Change]) -> None:
        """Note the milestones that an event shows, and advance the stages and the phase."""
        seen = self.seen
        # A deleted znode has no rival, as it is recorded only once the znode is gone. For any other fault, what begins
        # after the loss was detected cannot have caused it.
        if is_znode_deletion(self._injected):
            event = self._date_deletion(event)
        elif self.reached.detected is None and seen.rival is None and self._is_rival(event, changes):
            seen.rival = event["t_ns"]

        partition_changes = [change for change in changes if isinstance(change, PartitionChange)]
        # What the target leads after a restart is no part of its failover, such as a topic that is created then.
        is_before_exit = seen.exited is None or event["t_ns"] <= seen.exited
        if seen.returned is None and is_before_exit:
            self.partitions.note_own_takeovers(partition_changes)

        # An event from before the fault may arrive after it, as the processes report independently.
        if event["t_ns"] < self.t0_ns:
            self.partitions.forget_handed_over(partition_changes)
        elif not self._is_from_victim(event):
            self._note_milestone(event)
            # Unless the target is leaving, the controller can only have changed its partitions for other reasons.
            is_failing_over = self._is_fatal or seen.has_left
            self.partitions.apply(event, partition_changes, is_failing_over=is_failing_over)

        if isinstance(self._target, str):
            self.reached = stages.of_server(self._injected, seen)
        elif self._is_master_deletion:
            self.reached = stages.of_master(seen)
        else:
            self.reached = stages.of_broker(self._injected, seen, self.partitions.progress)
        self.phase = self._next_phase()

    def _next_phase(self) -> Phase:
        """Return the phase that follows from the stages and the target's partitions. A settled phase stays settled."""
        if self.seen.dismissed is not None:
            return Phase.DONE
        # A deletion of `/master` changes no leader, so the prober has no new one to find.
        awaits_write = self.partitions.awaits_write and not self.phase.is_settled and not self._is_master_deletion
        if self.reached.serving is not None:
            return Phase.AWAITING_WRITE if awaits_write else Phase.DONE
        # It stays OFFLINE while the awaited broker is elected, until that broker serves.
        if self.phase.is_settled:
            return Phase.OFFLINE
        if self.reached.detected is not None and self.partitions.is_rest_offline and not awaits_write:
            return Phase.OFFLINE
        return Phase.PENDING

    def _date_deletion(self, event: BaseEvent) -> BaseEvent:
        """Move the fault back in time if the event shows that the znode was gone before its owner reported it.

        Once a stage has been reached, the fault's time is fixed. Return the event, dated no earlier than the fault.
        """
        if self.reached.detected is None:
            epoch = self._injected["controller"]["epoch"] if self._is_master_deletion else None
            self.t0_ns = min([self.t0_ns, *signs_of_deletion([event], self._injected["broker"], epoch)])
        # `t0_ns` is an estimate, so a real effect of the deletion may be dated before it. `apply` would ignore that.
        dated = event.copy()
        dated["t_ns"] = max(event["t_ns"], self.t0_ns)
        return dated

    # --- rivals

    def _is_rival(self, event: BaseEvent, changes: Sequence[Change]) -> bool:
        """Return True if the event begins something other than this fault that can end the target's session."""
        stops_target = any(_is_stop_of(self._target, change) for change in changes)
        # The faults of one command, such as `kill 1 2`, are not rivals of each other.
        if is_a(event, ev.FaultInjected) and event["fault"] not in self._injected.get("injected_with", ()):
            # Example: broker 1 is paused, and killed 500 ms later. The kill ends its session, not the pause.
            return stops_target or self._competes_with(event)
        if is_a(event, ev.ProcessExited) and event.get("process") == self._target:
            # Example: the coordination server exits while it is cut from the brokers. A cut ends no process.
            return not self._is_fatal
        if is_a(event, ev.BrokerStopping) and event["t_ns"] < self.t0_ns:
            # `_note_initial_state` would have seen this shutdown, if its event had not arrived late.
            return event["broker"] == self._target and self.kind.affects_link_or_disk
        # Example: `restart` shuts a paused broker down before its session has expired.
        return stops_target and not self._explains_stop()

    def _competes_with(self, later: ev.FaultInjected) -> bool:
        """Return True if a later command's fault, which does not stop the target, can be the cause of its loss."""
        if isinstance(kind_of(later), CredentialFault):
            return False
        # This fault need not end a session, so any other may. Example: `slow 2 300ms`, and then `kill 1`.
        if not self._is_fatal:
            return True
        # A fault that is certain to end the session keeps its claim for as long as it lasts. Example: broker 1 is
        # resumed after 1 s of a pause, and paused again. If its session expires now, the second pause may be the cause.
        return self.seen.healed is not None and later["target"] == self._target

    def _explains_stop(self) -> bool:
        """Return True if this fault is the reason why its target now shuts down or exits.

        A signal that ends a process always is. A full or failing disk is only once the broker has reported the failure.
        """
        if not self.kind.ends_process:
            return False
        return not self.kind.affects_link_or_disk or self.seen.disk_failed is not None

    # --- milestones

    def _is_from_victim(self, event: BaseEvent) -> bool:
        """Return True for an event that was still in flight when the command killed or paused its sender.

        Example: after `kill 1,2`, a `leader_started` of broker 2 arrives. It does not show that the partition is
        served.
        """
        if is_a(event, ev.AssignmentWritten) and self.kind.shuts_down:
            return False  # a controller that was asked to stop chooses the new leaders itself
        # A victim that is running is believed: it is only cut off or shutting down, or it is back already.
        victims = {self._target, *self._injected.get("together", ())}
        return any(event.get("source") == f"broker {b}" and not self._state.broker(int(b)).is_running for b in victims)

    def _note_milestone(self, event: BaseEvent) -> None:
        """Note what an event says about the target, about this fault, and about the controller or the ensemble."""
        # An event about a standalone coordination server names no process.
        if event.get("broker", event.get("process", "coordination")) == self._target:
            self._note_event_of_target(event)
        if event.get("fault") == self._injected["fault"]:
            self._note_end_of_fault(event)
        if is_a(event, ev.BrokerRegistered):
            self._registered.add(event["broker"])
        elif is_a(event, ev.ControllerElected):
            self._note_controller(event)
        elif is_a(event, ev.CoordinationLeading):
            self._note_ensemble_leader(event)
        elif is_a(event, ev.CoordinationResumed) and not self.kind.pauses:
            # After a pause, brokers may still wait for the paused server. `coordination_taken_over` ends that.
            self.seen.reconnected = self.seen.reconnected or event["t_ns"]
        if self.seen.unregistered is not None:
            self._note_unreported_loss(self.seen.unregistered)

    def _note_event_of_target(self, event: BaseEvent) -> None:
        """Note the steps by which the target leaves and returns. If an event repeats, the first time is kept."""
        seen, t_ns = self.seen, event["t_ns"]
        if is_a(event, ev.ProcessExited):
            seen.exited = seen.exited or t_ns
            if self._injected.get("registered") is False:
                seen.dismissed = t_ns  # it had failed over before the fault, so only its exit was awaited
        elif is_a(event, ev.DiskFailed):
            seen.disk_failed = seen.disk_failed or t_ns
        elif is_a(event, ev.SessionGivenUp):
            seen.gave_up = seen.gave_up or t_ns
        # With the outcome `already_expired`, the session had ended before the supervisor could close it.
        elif is_a(event, ev.SessionClosed) and event.get("outcome") == "closed":
            seen.certificate = seen.certificate or t_ns
        elif is_a(event, ev.RegistrationEnded):
            seen.unregistered = seen.unregistered or t_ns
            seen.lost_by.setdefault(event.get("by", "unknown"), t_ns)
        elif is_a(event, ev.BrokerLost):
            seen.lost = seen.lost or t_ns
            seen.lost_by.setdefault(event.get("by", "unknown"), t_ns)
        elif is_a(event, ev.BrokerRegistered | ev.CoordinationStarted):
            seen.returned = seen.returned or t_ns

    def _note_end_of_fault(self, event: BaseEvent) -> None:
        """Stop waiting for a failover if an event that names this fault shows that none will follow."""
        if is_a(event, ev.CoordinationTakenOver):  # the rest of the ensemble serves the clients of a paused server
            self.seen.dismissed = event["t_ns"]
        elif is_a(event, ev.FaultHealed):
            if not self._may_have_ended_session(event["t_ns"]):
                self._dismiss()
        elif is_a(event, ev.FaultUnnoticed | ev.FaultRecovered):
            self._dismiss()

    def _may_have_ended_session(self, healed_ns: int) -> bool:
        """Return True if the fault has lasted so long that the target's session may have expired at the last moment.

        Example: with a session timeout of 1.5 s, a pause of 300 ms has ended no session. After a pause of 1 s, only the
        supervisor's `fault_unnoticed` tells.
        """
        timeout_ms = self._injected.get("session_timeout_ms")
        if not self.is_own or timeout_ms is None:
            return False
        # The last heartbeat may be a third of a timeout older than the fault, so the session can expire after two
        # thirds. Half a timeout is safely below that.
        return healed_ns - self.t0_ns >= timeout_ms * NS_PER_MS / 2

    def _note_unreported_loss(self, unregistered_ns: int) -> None:
        """Date the loss by the supervisor's events if the target's znode is gone, and no controller can report that.

        Example: the controller is fenced when broker 1 is killed. The znode is gone after 40 ms, and that is the time
        of the detection, although the controller reports the loss only after 9 s.
        """
        seen = self.seen
        if seen.lost is not None or seen.unreported is not None or self._state.has_live_controller:
            return
        # Closing the session deletes the znode. The supervisor may get the reply or the watch event first.
        seen.unreported = unregistered_ns if seen.certificate is None else min(unregistered_ns, seen.certificate)

    def _note_controller(self, event: ev.ControllerElected) -> None:
        """Note the first election with a higher epoch than that of the controller before the fault."""
        # If the fault began while there was no controller, any election counts.
        before = self._injected.get("controller")
        if self.new_controller is not None or event["controller_epoch"] <= (before["epoch"] if before else 0):
            return
        self.new_controller = event
        # `_registered` counts from the fault. If no loss was detected, the failover has not waited for that broker.
        self.controller_has_returned = event["broker"] in self._registered and self.reached.detected is not None
        # `/master` may have gone before the fault, as when a broker is killed during an election.
        self.seen.vacant, self.seen.elected = max(self.t0_ns, vacant_ns(event)), event["t_ns"]

    def _note_ensemble_leader(self, event: ev.CoordinationLeading) -> None:
        """Note the first successor of a target that led the ensemble."""
        if not stages.led_ensemble(self._injected) or self.seen.ensemble_elected is not None:
            return
        if event["epoch"] > self._injected["coordination_leader"]["epoch"]:
            self.seen.ensemble_elected = event["t_ns"]
            # With a rival, the report does not name the successor. Its time is still needed for the stage `serving`.
            self.new_ensemble_leader = event if self.is_own else None

    def _dismiss(self) -> None:
        """Stop waiting for the failover of a healed fault, unless one has begun in which it claims a stage.

        Example: a broker with a slow disk gives up its session 500 ms before the disk is healed. Its failover follows.
        """
        if self.seen.healed is None:
            return
        has_begun = self.reached.detected is not None or self.seen.gave_up is not None
        claims_stages = self.is_own or not self.kind.affects_link_or_disk
        if has_begun and claims_stages:
            return
        self.seen.dismissed = self.seen.healed
        self.partitions.end_waits(self.seen.healed)


def _is_stop_of(target: int | str, change: Change) -> bool:
    """Return True if in this change the target's process begins a controlled shutdown, or dies."""
    if not isinstance(change, BrokerChange) or change.broker != target or change.after is None:
        return False
    was = change.before.process if change.before else None
    return change.after.process in (Process.STOPPING, Process.DEAD) and change.after.process is not was
