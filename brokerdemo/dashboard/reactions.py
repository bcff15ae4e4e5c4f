"""Derives the values that show how the cluster reacts to a lost broker. The page draws them as arrows and timers.

    ended N          how the registration of broker N has ended, such as `session_timeout`
    last master      the broker that held /master until that znode was deleted
    notified N       {znode, watcher, at_ms}   a watcher has reacted to the deletion of this znode of broker N
    moves due N      the time in ms at which the controller will move the replicas of broker N
    moved TOPIC/P    {what, pairs, at_ms}      its latest move, as [from, to] pairs

`what` has moved is a `replica` or the `leader`. The move of a leader that is shutting down is a `handover`. A new
fault, or the next broker's restart, deletes the earlier arrows. The values include those of `restarts`.
"""

from collections.abc import Iterator, Sequence
from typing import Final, TypeAlias

from brokerdemo.dashboard.page_state import Values
from brokerdemo.dashboard.restarts import restart_updates
from brokerdemo.durations import NS_PER_MS
from brokerdemo.internal_topics import OWN_TOPICS
from brokerdemo.observe import event_types as ev
from brokerdemo.observe.event_types import BaseEvent, is_a, is_evidence
from brokerdemo.observe.model.entities import (
    NO_LEADER,
    BrokerChange,
    Change,
    ControllerChange,
    Leadership,
    PartitionChange,
    Process,
)
from brokerdemo.observe.model.remedies import moves_due
from brokerdemo.observe.model.state import State
from brokerdemo.topic_partition import TopicPartition

_Updates: TypeAlias = Iterator[tuple[str, object]]
"""Keys and their new values. None deletes a key."""

_CHANGES_TIMERS: Final = {
    "replica_moves_scheduled", "assignment_planned", "assignment_written", "broker_registered", "broker_lost",
    "fault_injected",
}  # fmt: skip
"""The timers are computed only after these events, because that may visit every partition."""


class Reactions:
    """The page's `values` for the reactions. Call `apply` with each event, after the state has applied it."""

    def __init__(self, state: State, restarts: Values | None = None) -> None:
        self.values: Values = dict(restarts or {})
        self._state = state
        self._controller_at_loss: dict[int, Leadership | None] = {}
        self._candidates: set[int] = set()
        """The brokers that were registered, and so watched /master, when it was deleted."""
        self._vacated: set[int] = set()
        """The lost brokers whose replicas the controller has planned to move."""
        self._last_leaders: dict[TopicPartition, int] = {}

    def apply(self, event: BaseEvent, changes: Sequence[Change]) -> Values:
        """Apply an event and its changes of the state, and return the values that differ. A deleted one is None."""
        changed: Values = {}
        for key, value in self._updates(event, changes) if is_evidence(event) else ():
            if self.values.get(key) != value:
                changed[key] = self.values[key] = value
                if value is None:
                    del self.values[key]
        return changed

    def _updates(self, event: BaseEvent, changes: Sequence[Change]) -> _Updates:
        at_ms = event["t_ns"] / NS_PER_MS
        yield from restart_updates(self.values, self._state, event, changes)
        if is_a(event, ev.FaultInjected | ev.StopBegan):
            yield from self._deleted("moved ", "notified ").items()
        elif is_a(event, ev.AssignmentPlanned) and event["moves"]:
            self._vacated |= {one for one in event.get("brokers", ()) if not self._state.broker(one).is_registered}
        for change in changes:
            match change:
                case BrokerChange():
                    yield from self._of_broker(change)
                case ControllerChange():
                    yield from self._of_controller(change, at_ms)
                case PartitionChange(key) if key.topic not in OWN_TOPICS:
                    yield from self._of_partition(change, at_ms)
        if is_a(event, ev.SessionClosed) and event["outcome"] == "closed" and changes:
            yield f"ended {event['broker']}", "certificate"
        if is_a(event, ev.BrokerLost | ev.RegistrationEnded) and event["broker"] in self._controller_at_loss:
            broker, controller = event["broker"], self._state.controller
            yield f"ended {broker}", event.get("by")
            # A controller that was elected after the deletion has read the list of brokers, and got no watch event.
            is_notified = is_a(event, ev.BrokerLost) and controller == self._controller_at_loss[broker]
            # In a restart, the leaders have moved before, and an arrow would suggest that they wait for the watch.
            if controller and is_notified and f"restart {broker}" not in self.values:
                yield f"notified {broker}", {"znode": "workers", "watcher": controller.broker, "at_ms": at_ms}
        if event["event"] in _CHANGES_TIMERS:
            due = moves_due(self._state).items()
            timers = {f"moves due {b}": moves.due_ns / NS_PER_MS for b, moves in due if moves.reason == "broker_lost"}
            yield from (self._deleted("moves due ") | timers).items()

    def _deleted(self, *prefixes: str) -> Values:
        return dict.fromkeys(key for key in self.values if key.startswith(prefixes))

    def _of_broker(self, change: BrokerChange) -> _Updates:
        broker, before, after, _ = change
        if after is None or after.is_registered:
            self._vacated.discard(broker)
            if broker in self._controller_at_loss:
                del self._controller_at_loss[broker]
                yield f"ended {broker}", None
                yield f"notified {broker}", None
        elif before is not None and before.is_registered:
            self._controller_at_loss[broker] = self._state.controller

    def _of_controller(self, change: ControllerChange, at_ms: float) -> _Updates:
        old = self.values.get("last master")
        if change.before is not None:
            old = change.before.broker
            self._candidates = {broker for broker, one in self._state.brokers.items() if one.is_registered} - {old}
            yield from self._deleted("notified ").items()
        yield "last master", old if change.after is None else None
        if change.after is not None and change.after.broker in self._candidates:
            yield f"notified {old}", {"znode": "master", "watcher": change.after.broker, "at_ms": at_ms}

    def _of_partition(self, change: PartitionChange, at_ms: float) -> _Updates:
        key, before, after, _ = change
        if before is None or after is None:
            self._last_leaders.pop(key, None)
            yield f"moved {key}", None
            return
        if before.leader != NO_LEADER:
            self._last_leaders[key] = before.leader  # the partition may be offline before it has the next one
        old_leader = self._last_leaders.get(key)
        # The first write of a move names only the new replica. For a lost broker, the plan names the old one.
        dropped = [broker for broker in before.original if broker not in after.replicas]
        leaving = after.removing or dropped or sorted(self._vacated.intersection(before.replicas))
        # A reassignment may also change the leader, but its arrow stays that of the replica.
        if pairs := list(zip(leaving, after.adding or before.adding, strict=False)):
            kept = [(old, new) for old, new in pairs if new in after.replicas]  # the move may have been cancelled
            yield f"moved {key}", {"what": "replica", "pairs": kept, "at_ms": at_ms}
        elif before.moving and not after.moving:
            yield f"moved {key}", None  # it was cancelled, or has replaced no replica
        elif after.leader != before.leader:
            has_moved = old_leader is not None and after.leader not in (NO_LEADER, old_leader)
            old = self._state.broker(before.leader)
            what = "handover" if old.process is Process.STOPPING and old.is_registered else "leader"
            arrow = {"what": what, "pairs": [(old_leader, after.leader)], "at_ms": at_ms}
            yield f"moved {key}", arrow if has_moved else None
