"""Derives the values that show how the cluster reacts to a lost broker. The page draws them as arrows and timers.

    ended N          how the registration of broker N has ended, such as `session_timeout`
    last master      the broker that held /master until that znode was deleted
    notified N       {znode, watcher, at_ms}   a watcher has reacted to the deletion of this znode of broker N
    moves due N      the time in ms at which the controller will move the replicas of broker N
    moved TOPIC/P    {what, pairs, at_ms}      its latest move, as [from, to] pairs

`what` has moved is a `replica` or the `leader`. The move of a leader that is shutting down is a `handover`. A new
fault, or the next broker's restart, deletes the earlier arrows. The values include those of `restarts`.
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Literal, NamedTuple

from brokerdemo.dashboard.page_state import Values, differences, store
from brokerdemo.dashboard.restarts import Restarts, is_move, restart_values, restarts_after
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

_CHANGES_TIMERS: Final = {
    "replica_moves_scheduled", "assignment_planned", "assignment_written", "broker_registered", "broker_lost",
    "fault_injected",
}  # fmt: skip
"""The timers are computed only after these events, because that may visit every partition."""


class _Notification(NamedTuple):
    znode: Literal["workers", "master"]
    watcher: int
    at_ms: float


@dataclass(slots=True)
class _BrokerReactions:
    """How the cluster has reacted to the loss of one broker, or of its role as controller."""

    is_lost: bool = False
    controller_at_loss: Leadership | None = None
    ended_by: str | None = None
    notification: _Notification | None = None


class Reactions:
    """The page's `values` for the reactions. Call `apply` with each event, after the state has applied it."""

    def __init__(self, state: State, restarts: Restarts | None = None) -> None:
        self.restarts = restarts or {}
        self._state = state
        self._brokers: defaultdict[int, _BrokerReactions] = defaultdict(_BrokerReactions)
        self._moves_due_ms: dict[int, float] = {}
        self._last_master: int | None = None
        self._candidates: set[int] = set()
        """The brokers that were registered, and so watched /master, when it was deleted."""
        self._arrows = _MoveArrows(state)

    @property
    def values(self) -> Values:
        return self._values_of_brokers() | self._arrows.values

    def _values_of_brokers(self) -> Values:
        values: Values = {"last master": self._last_master, **restart_values(self.restarts)}
        for broker, reactions in self._brokers.items():
            values[f"ended {broker}"] = reactions.ended_by
            values[f"notified {broker}"] = reactions.notification and reactions.notification._asdict()
        values |= {f"moves due {broker}": due_ms for broker, due_ms in self._moves_due_ms.items()}
        return {key: value for key, value in values.items() if value is not None}

    def apply(self, event: BaseEvent, changes: Sequence[Change]) -> Values:
        """Apply an event and its changes of the state, and return the values that differ. A deleted one is None."""
        if not is_evidence(event):
            return {}
        before, at_ms = self._values_of_brokers(), event["t_ns"] / NS_PER_MS
        self.restarts = restarts_after(self.restarts, self._state, event, changes)
        if is_a(event, ev.FaultInjected | ev.StopBegan) and not is_move(event):
            self._forget_notifications()
        for change in changes:
            if isinstance(change, BrokerChange):
                self._broker_changed(change)
            elif isinstance(change, ControllerChange):
                self._controller_changed(change, at_ms)
        if is_a(event, ev.SessionClosed) and event["outcome"] == "closed" and changes:
            self._brokers[event["broker"]].ended_by = "certificate"
        if is_a(event, ev.BrokerLost | ev.RegistrationEnded) and self._brokers[event["broker"]].is_lost:
            self._registration_ended(event, at_ms)
        if event["event"] in _CHANGES_TIMERS:
            due = moves_due(self._state).items()
            self._moves_due_ms = {
                broker: moves.due_ns / NS_PER_MS for broker, moves in due if moves.reason == "broker_lost"
            }
        return differences(before, self._values_of_brokers()) | self._arrows.apply(event, changes)

    def _forget_notifications(self) -> None:
        for reactions in self._brokers.values():
            reactions.notification = None

    def _broker_changed(self, change: BrokerChange) -> None:
        broker, before, after, _ = change
        if after is None or after.is_registered:
            if broker in self._brokers and self._brokers[broker].is_lost:
                del self._brokers[broker]
        elif before is not None and before.is_registered:
            self._brokers[broker].is_lost = True
            self._brokers[broker].controller_at_loss = self._state.controller

    def _controller_changed(self, change: ControllerChange, at_ms: float) -> None:
        if change.before is not None:
            self._last_master = change.before.broker
            registered = {broker for broker, known in self._state.brokers.items() if known.is_registered}
            self._candidates = registered - {self._last_master}
            self._forget_notifications()
        if change.after is not None:
            if self._last_master is not None and change.after.broker in self._candidates:
                self._brokers[self._last_master].notification = _Notification("master", change.after.broker, at_ms)
            self._last_master = None

    def _registration_ended(self, event: ev.BrokerLost | ev.RegistrationEnded, at_ms: float) -> None:
        reactions, controller = self._brokers[event["broker"]], self._state.controller
        reactions.ended_by = event.get("by")
        # A controller that was elected after the deletion has read the list of brokers, and got no watch event.
        is_notified = is_a(event, ev.BrokerLost) and controller == reactions.controller_at_loss
        # In a restart, the leaders have moved before, and an arrow would suggest that they wait for the watch.
        if controller and is_notified and event["broker"] not in self.restarts:
            reactions.notification = _Notification("workers", controller.broker, at_ms)


class _MoveArrows:
    """The page's `values` for the latest move of each partition. An event's cost does not grow with their number."""

    def __init__(self, state: State) -> None:
        self.values: Values = {}
        self._state = state
        self._changed: Values = {}
        self._vacated: set[int] = set()
        """The lost brokers whose replicas the controller has planned to move."""
        self._last_leaders: dict[TopicPartition, int] = {}

    def apply(self, event: BaseEvent, changes: Sequence[Change]) -> Values:
        self._changed = {}
        if is_a(event, ev.FaultInjected | ev.StopBegan) and not is_move(event):
            self._changed, self.values = dict.fromkeys(self.values), {}
        elif is_a(event, ev.AssignmentPlanned) and event["moves"]:
            brokers = event.get("brokers", ())
            self._vacated |= {broker for broker in brokers if not self._state.broker(broker).is_registered}
        for change in changes:
            match change:
                case BrokerChange(broker, _, after) if after is None or after.is_registered:
                    self._vacated.discard(broker)
                case PartitionChange(key) if key.topic not in OWN_TOPICS:
                    self._partition_changed(change, event["t_ns"] / NS_PER_MS)
        return self._changed

    def _draw(self, partition: TopicPartition, arrow: Values | None) -> None:
        if store(self.values, f"moved {partition}", arrow):
            self._changed[f"moved {partition}"] = arrow

    def _partition_changed(self, change: PartitionChange, at_ms: float) -> None:
        key, before, after, _ = change
        if before is None or after is None:
            self._last_leaders.pop(key, None)
            self._draw(key, None)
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
            self._draw(key, {"what": "replica", "pairs": kept, "at_ms": at_ms})
        elif before.moving and not after.moving:
            self._draw(key, None)  # it was cancelled, or has replaced no replica
        elif after.leader != before.leader:
            has_moved = old_leader is not None and after.leader not in (NO_LEADER, old_leader)
            old = self._state.broker(before.leader)
            kind = "handover" if old.process is Process.STOPPING and old.is_registered else "leader"
            arrow = {"what": kind, "pairs": [(old_leader, after.leader)], "at_ms": at_ms}
            self._draw(key, arrow if has_moved else None)
