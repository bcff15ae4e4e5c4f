"""The milestones of a failover, and the pure functions that derive its stages from them.

Nothing is measured here. Each event was timestamped by the process in which it happened, on a clock that all processes
of a host share. A stage is never later than the next one: a new leader may act on a committed election before the
controller has received the reply, so a later stage also proves the earlier ones.
"""

from dataclasses import dataclass, field
from typing import NamedTuple

from brokerdemo.durations import NS_PER_MS
from brokerdemo.observe.event_types import FaultInjected, LostBy
from brokerdemo.observe.model.injections import shuts_down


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
    ensemble_elected: int | None = None
    reconnected: int | None = None
    """The supervisor is connected to the coordination service again."""

    @property
    def has_left(self) -> bool:
        """True if an event has shown that the target's process or registration has ended."""
        return any((self.certificate, self.unregistered, self.exited, self.lost, self.returned))


class Progress(NamedTuple):
    """When each step was complete for all partitions of a broker; None if it is not, and 0 if none needed it."""

    written: int | None
    back_online: int
    served: int | None
    acknowledged: int | None


def of_broker(injected: FaultInjected, seen: Milestones, progress: Progress) -> Stages:
    """Return the stages of a broker's failover."""
    detected, controller = _replaced(injected, seen, progress)
    if controller is None:
        return Stages(detected)
    reassigned = None if progress.written is None else max(progress.written, progress.back_online, controller)
    if progress.served is None:
        return Stages(detected, controller, reassigned)
    serving = max(progress.served, controller) if progress.served else reassigned
    if serving is None:
        return Stages(detected, controller)
    # The prober writes to its own topic, so it may be served before the last user partition is.
    first_ack = max(progress.acknowledged, serving) if progress.acknowledged else None
    return Stages(detected, controller, _earliest(reassigned, serving), serving, first_ack)


def of_server(injected: FaultInjected, seen: Milestones) -> Stages:
    """Return the stages after a fault of a coordination server: it restarts, or the rest of its ensemble takes over."""
    if injected["target"] == "coordination":
        needed = [seen.reconnected, seen.returned]
    else:
        needed = [seen.reconnected or seen.returned, *([seen.ensemble_elected] if led_ensemble(injected) else [])]
    return Stages(detected=seen.exited, serving=max(filter(None, needed)) if all(needed) else None)


def of_master(seen: Milestones) -> Stages:
    """Return the stages after the deletion of `/master`: a controller is elected, and no partition changes."""
    return Stages(seen.vacant, seen.elected, seen.elected, seen.elected)


def led_ensemble(injected: FaultInjected) -> bool:
    return "coordination_leader" in injected and injected["coordination_leader"]["process"] == injected["target"]


def has_handed_over(injected: FaultInjected, seen: Milestones, progress: Progress) -> bool:
    """Return True if a controller that was asked to stop chose the new leaders before it resigned."""
    may_hand_over = _hits_controller(injected) and shuts_down(injected) and bool(injected.get("led"))
    return may_hand_over and 0 < (progress.written or 0) < (seen.elected or 0)


def detected_by(injected: FaultInjected, seen: Milestones, progress: Progress) -> str:
    """Return how the loss of the target was detected, as the field `detected_by` names it."""
    if "znode" in injected:
        return "deletion"
    if isinstance(injected["target"], str):
        return "exit"
    if "goodbye" in seen.lost_by or has_handed_over(injected, seen, progress):
        return "goodbye"
    if "certificate" in seen.lost_by or seen.certificate:
        return "certificate"
    if seen.lost_by.get("session_timeout", -1) >= injected["t_ns"] + _heartbeat_ns(injected):
        return "session_timeout"  # a session that this fault has silenced cannot expire sooner
    return "bounced" if "bounced" in seen.lost_by and not seen.unregistered else "unknown"


def _replaced(injected: FaultInjected, seen: Milestones, progress: Progress) -> tuple[int | None, int | None]:
    """Return when the broker's loss was detected, and when a controller was available to act on it."""
    if has_handed_over(injected, seen, progress):
        return progress.written, progress.written  # no client waits for the election of its successor
    if not seen.has_left:
        return None, None  # an election alone does not show that the target is gone
    hits_controller = _hits_controller(injected)
    handed_over = progress.written if shuts_down(injected) else None
    elected_meanwhile = seen.unregistered is not None and seen.unregistered < (seen.elected or 0) < (seen.lost or 0)
    if seen.lost and not hits_controller and not elected_meanwhile:
        detected = _earliest(seen.lost, seen.unreported, handed_over)
        return detected, detected

    # No controller has reported the loss when it happened, so the earliest event that shows it counts.
    detected = _earliest(seen.certificate, seen.unregistered, seen.lost)
    if seen.vacant and (hits_controller or not seen.unregistered):
        # A session deletes both znodes at once. If /master went much earlier, something else has deleted it.
        went_earlier = detected is not None and not seen.exited and 0 < _heartbeat_ns(injected) < detected - seen.vacant
        detected = detected if went_earlier else _earliest(detected, seen.vacant)
    if detected and seen.elected:
        return detected, max(detected, seen.elected)
    if hits_controller or seen.unreported:
        return _earliest(detected, handed_over if hits_controller and injected.get("led") else None), None
    return None, None  # a live controller is about to report the loss, and that time counts


def _hits_controller(injected: FaultInjected) -> bool:
    controller = injected.get("controller")
    return controller is not None and controller["id"] in (injected["target"], *injected.get("together", ()))


def _heartbeat_ns(injected: FaultInjected) -> int:
    return injected.get("session_timeout_ms", 0) * NS_PER_MS // 3


def _earliest(*times_ns: int | None) -> int | None:
    return min(filter(None, times_ns), default=None)
