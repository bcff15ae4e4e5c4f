"""The milestones of a failover, and the pure functions that derive its stages from them.

Nothing is measured here. Each event was timestamped by the process in which it happened, on a clock that all processes
of a host share. A stage is never later than the next one: a new leader may act on a committed election before the
controller has received the reply, so a later stage also proves the earlier ones.
"""

from dataclasses import dataclass, field
from typing import NamedTuple

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.event_types import FaultInjected, LostBy
lazy from brokerdemo.faults.kinds import is_znode_deletion, kind_of


class Stages(NamedTuple):
    """When each stage of a failover was reached; None if it has not been observed, or does not apply."""

    detected: int | None = None
    """The controller has seen the loss. If there was no controller: any process has."""
    controller: int | None = None
    """A new controller was elected; the same as `detected` if the old one lives."""
    reassigned: int | None = None
    """The last new leader was elected and written."""
    serving: int | None = None
    """The last of the target's partitions is led again, at a higher leader epoch."""
    first_ack: int | None = None
    """The last new leader of the prober's partitions has acknowledged a write."""


@dataclass(slots=True)
class Milestones:
    """When each thing was first observed after a fault; None if it has not been."""

    healed: int | None = None
    dismissed: int | None = None
    """It became certain that this fault has no failover to wait for."""
    rival: int | None = None
    """Something else began that can end the target's session or process, before a loss was detected."""
    disk_failed: int | None = None
    gave_up: int | None = None
    """The target has stopped its heartbeats for good, so its session ends even if the fault is healed."""
    exited: int | None = None
    returned: int | None = None
    """The target has registered again (a broker), or accepts clients again (a coordination server)."""
    certificate: int | None = None
    """The supervisor has closed the target's session."""
    unregistered: int | None = None
    """The supervisor has seen that `/workers/<id>` is gone."""
    unreported: int | None = None
    """The registration ended while there was no live controller to report that."""
    lost: int | None = None
    """The controller has seen that `/workers/<id>` is gone."""
    lost_by: dict[LostBy, int] = field(default_factory=dict)
    """The causes that events have given for the end of the registration."""
    vacant: int | None = None
    """The next controller has seen that `/master` is gone."""
    elected: int | None = None
    """The next controller has created `/master`."""
    ensemble_elected: int | None = None
    """The target led the ensemble, and a server has begun to lead it in a later epoch."""
    reconnected: int | None = None
    """The supervisor is connected to the coordination service again."""

    @property
    def has_left(self) -> bool:
        """True if an event has shown that the target's registration has ended.

        The exit of its process may be reported first, and does not say what has ended the session. It counts only
        after an outage of the supervisor's connection, in which the supervisor may have missed the other signs.
        """
        has_exited_unobserved = self.exited and self.reconnected
        return any((self.certificate, self.unregistered, self.lost, self.returned, has_exited_unobserved))


class StepTimes(NamedTuple):
    """When each step was complete for all partitions of a broker; None if it is not, and 0 if none needed it."""

    written: int | None
    """The controller has written their new states."""
    back_online: int
    """Those that were offline have got a leader."""
    served: int | None
    """Their new leaders have taken over."""
    acknowledged: int | None
    """The new leaders of the prober's partitions have acknowledged a write. None if the broker led none of these."""


def of_broker(injected: FaultInjected, seen: Milestones, progress: StepTimes) -> Stages:
    """Return the stages of a broker's failover."""
    detected, controller = _replaced(injected, seen, progress)
    if controller is None:
        return Stages(detected)
    assert detected is not None, "a controller can act only on a loss that was detected"
    assert detected <= controller
    reassigned = None if progress.written is None else max(progress.written, progress.back_online, controller)
    if progress.served is None:
        return Stages(detected, controller, reassigned)
    # A broker that led nothing is replaced as soon as it has been removed from the ISRs.
    serving = max(progress.served, controller) if progress.served else reassigned
    if serving is None:
        return Stages(detected, controller)
    # The prober writes to its own topic, so it may be served before the last user partition is.
    first_ack = max(progress.acknowledged, serving) if progress.acknowledged else None
    return Stages(detected, controller, _earliest(reassigned, serving), serving, first_ack)


def of_server(injected: FaultInjected, seen: Milestones) -> Stages:
    """Return the stages after a fault of a coordination server: it restarts, or the rest of its ensemble takes over."""
    if injected["target"] == "coordination":  # a standalone server, which nobody can replace
        needed = [seen.reconnected, seen.returned]
    else:
        # The supervisor need not have been connected to this member. It then never reconnects.
        needed = [seen.reconnected or seen.returned]
        if led_ensemble(injected):
            needed.append(seen.ensemble_elected)
    return Stages(detected=seen.exited, serving=max(filter(None, needed)) if all(needed) else None)


def of_master(seen: Milestones) -> Stages:
    """Return the stages after the deletion of `/master`: a controller is elected, and no partition changes."""
    return Stages(seen.vacant, seen.elected, seen.elected, seen.elected)


def led_ensemble(injected: FaultInjected) -> bool:
    """Return True if the target was the leader of the ensemble when the fault began."""
    return "coordination_leader" in injected and injected["coordination_leader"]["process"] == injected["target"]


def has_handed_over(injected: FaultInjected, seen: Milestones, progress: StepTimes) -> bool:
    """Return True if a controller that was asked to stop chose the new leaders before its successor was elected.

    Example: after SIGTERM, the controller writes the new leaders at 5 ms. Its successor is elected at 330 ms.
    """
    # If the target led nothing, `written` dates only its removal from the ISRs, and no leader was handed over.
    if not (_hits_controller(injected) and kind_of(injected).shuts_down and injected.get("led")):
        return False
    if not progress.written or seen.elected is None:
        return False
    return progress.written < seen.elected


def detected_by(injected: FaultInjected, seen: Milestones, progress: StepTimes) -> str:
    """Return how the loss of the target was detected, as the field `detected_by` names it.

    `goodbye` is a controlled shutdown. `certificate` means that the supervisor closed the session of a dead broker.
    """
    if is_znode_deletion(injected):
        return "deletion"
    if isinstance(injected["target"], str):
        # A coordination server has no session, so only the exit of its process counts as a detection.
        return "exit"
    if "goodbye" in seen.lost_by or has_handed_over(injected, seen, progress):
        return "goodbye"
    if "certificate" in seen.lost_by or seen.certificate:
        return "certificate"
    if seen.lost_by.get("session_timeout", -1) >= injected["t_ns"] + _heartbeat_ns(injected):
        return "session_timeout"  # a session that this fault has silenced cannot expire sooner
    # Bounced: nobody saw the znode go, and the controller learned of the loss from the broker's new registration.
    return "bounced" if "bounced" in seen.lost_by and not seen.unregistered else "unknown"


def _replaced(injected: FaultInjected, seen: Milestones, progress: StepTimes) -> tuple[int | None, int | None]:
    """Return when the broker's loss was detected, and when a controller was available to act on it."""
    # Case 1: the target was the controller, and has replaced itself. No client waits for the election of its successor.
    if has_handed_over(injected, seen, progress):
        return progress.written, progress.written
    if not seen.has_left:
        return None, None  # an election alone does not show that the target is gone

    # In a controlled shutdown, the new leaders are written before the registration ends.
    handed_over = progress.written if kind_of(injected).shuts_down else None
    hits_controller = _hits_controller(injected)

    # Case 2, the usual one: the controller has survived, and has reported the loss.
    if seen.lost is not None and not hits_controller and not _was_reported_by_successor(seen):
        detected = _earliest(seen.lost, seen.unreported, handed_over)
        return detected, detected

    # Case 3: a new controller was elected. None has reported the loss when it happened, so its first sign counts.
    detected = _earliest(seen.certificate, seen.unregistered, seen.lost)
    if _vacancy_dates_loss(injected, seen, detected):
        detected = _earliest(detected, seen.vacant)
    if detected is not None and seen.elected is not None:
        return detected, max(detected, seen.elected)

    # Case 4: there is no controller yet. One that is shutting down may have handed its partitions over already.
    # If the target led nothing, `handed_over` dates only its removal from the ISRs.
    if hits_controller and injected.get("led"):
        return _earliest(detected, handed_over), None
    if hits_controller or seen.unreported is not None:
        return detected, None

    # Case 5: a live controller is about to report the loss, and that time counts.
    return None, None


def _was_reported_by_successor(seen: Milestones) -> bool:
    """Return True if a controller was elected between the end of the target's registration and the report of it.

    Example: the registration of broker 1 ends after 10 ms, and the controller resigns before it has seen that. Its
    successor is elected after 300 ms, and reports the loss. The failover has waited for that election.
    """
    if seen.unregistered is None or seen.elected is None or seen.lost is None:
        return False
    return seen.unregistered < seen.elected < seen.lost


def _vacancy_dates_loss(injected: FaultInjected, seen: Milestones, first_sign_ns: int | None) -> bool:
    """Return True if the time at which `/master` was gone counts as a sign of the target's loss.

    It does for a controller, whose session deletes `/master` and `/workers/<id>` at once. `first_sign_ns` is the
    earliest of the other signs, if there is one.
    """
    if seen.vacant is None:
        return False
    # For another broker, it is only a substitute while nobody has seen the broker's own znode go.
    if not _hits_controller(injected) and seen.unregistered is not None:
        return False
    # The exit of the process explains the vacancy, however late the other signs come.
    if first_sign_ns is None or seen.exited is not None:
        return True
    # If `/master` went much earlier, something else has deleted it. Example: the controller is cut from the
    # coordination service, a client deletes `/master` after 0.3 s, and the session expires after 1.4 s.
    # One heartbeat interval is only a margin, above the delay between two signs of the same session's end. It is 0 if
    # the session timeout is not known.
    went_much_earlier = 0 < _heartbeat_ns(injected) < first_sign_ns - seen.vacant
    return not went_much_earlier


def _hits_controller(injected: FaultInjected) -> bool:
    """Return True if the controller is the target of this fault, or of another fault of the same command."""
    controller = injected.get("controller")
    return controller is not None and controller["id"] in (injected["target"], *injected.get("together", ()))


def _heartbeat_ns(injected: FaultInjected) -> int:
    """Return the time between two heartbeats of a broker, or 0 if the session timeout is not known."""
    return injected.get("session_timeout_ms", 0) * NS_PER_MS // 3


def _earliest(*times_ns: int | None) -> int | None:
    """Return the earliest of these times. None (not observed) and 0 (not needed) do not count."""
    return min(filter(None, times_ns), default=None)
