"""Derives the values that show how the cluster reacts to a lost broker. The page draws them as arrows and timers.

    ended N          how the registration of broker N has ended, such as `session_timeout`
    last master      the broker that held /master until that znode was deleted
    notified N       {znode, watcher, at_ms}   a watcher has reacted to the deletion of this znode of broker N
    moves due N      the time in ms at which the controller will move the replicas of broker N
    moved TOPIC/P    {what, pairs, at_ms}      its latest move, as [from, to] pairs

`what` has moved is a `replica` or the `leader`. The move of a leader that is shutting down is a `handover`. A new
fault, or the next broker's restart, deletes the earlier arrows. The values include those of `restarts`.
"""

from collections.abc import Sequence
from typing import Final

from brokerdemo.common import event_types as ev
from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.event_types import BaseEvent, is_a, is_evidence
from brokerdemo.common.internal_topics import OWN_TOPICS
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.dashboard.page_state import Tracked, Values
from brokerdemo.dashboard.restarts import Restarts, is_move, restarts_after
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

_CHANGES_TIMERS: Final = {
    "replica_moves_scheduled",
    "assignment_planned",
    "assignment_written",
    "broker_registered",
    "broker_lost",
    "fault_injected",
}
"""The timers are computed only after these events, because that may visit every partition."""


class Reactions(Tracked):
    """The page's `values` for the reactions. Call `apply` with each event, after the state has applied it."""

    def __init__(self, state: State, restarts: Restarts | None = None) -> None:
        super().__init__()
        self._state = state
        self._lost: dict[int, Leadership | None] = {}
        """The brokers that have lost their registration, each with the controller at that time."""
        self._vacated: set[int] = set()
        """Those whose replicas the controller has planned to move."""
        self._candidates: set[int] = set()
        """The brokers that were registered, and so watched /master, when it was deleted."""
        self._last_leaders: dict[TopicPartition, int] = {}
        self._show_restarts(restarts or {})

    def _show_restarts(self, restarts: Restarts) -> None:
        self.restarts = restarts
        self._set_all("restart", {broker: restart._asdict() for broker, restart in restarts.items()})

    def apply(self, event: BaseEvent, changes: Sequence[Change]) -> Values:
        """Apply an event and its changes of the state, and return the values that differ. A deleted one is None."""
        if not is_evidence(event):
            return {}
        at_ms = event["t_ns"] / NS_PER_MS
        if (restarts := restarts_after(self.restarts, self._state, event, changes)) != self.restarts:
            self._show_restarts(restarts)
        if is_a(event, ev.FaultInjected | ev.StopBegan) and not is_move(event):
            self._set_all("notified", {})
            self._set_all("moved", {})
        elif is_a(event, ev.AssignmentPlanned) and event["moves"]:
            brokers = event.get("brokers", ())
            self._vacated |= {broker for broker in brokers if not self._state.broker(broker).is_registered}
        for change in changes:
            match change:
                case BrokerChange():
                    self._broker_changed(change)
                case ControllerChange():
                    self._controller_changed(change, at_ms)
                case PartitionChange(key) if key.topic not in OWN_TOPICS:
                    self._partition_changed(change, at_ms)
        if is_a(event, ev.SessionClosed) and event["outcome"] == "closed" and changes:
            self._set(f"ended {event['broker']}", "certificate")
        if is_a(event, ev.BrokerLost | ev.RegistrationEnded) and event["broker"] in self._lost:
            self._registration_ended(event, at_ms)
        if event["event"] in _CHANGES_TIMERS:
            due = {broker: moves for broker, moves in moves_due(self._state).items() if moves.reason == "broker_lost"}
            self._set_all("moves due", {broker: moves.due_ns / NS_PER_MS for broker, moves in due.items()})
        return self.take_changes()

    def _broker_changed(self, change: BrokerChange) -> None:
        broker, before, after, _ = change
        if after is None or after.is_registered:
            self._vacated.discard(broker)
            if broker in self._lost:
                del self._lost[broker]
                self._set(f"ended {broker}", None)
                self._set(f"notified {broker}", None)
        elif before is not None and before.is_registered:
            self._lost[broker] = self._state.controller

    def _controller_changed(self, change: ControllerChange, at_ms: float) -> None:
        if change.before is not None:
            registered = {broker for broker, known in self._state.brokers.items() if known.is_registered}
            self._candidates = registered - {change.before.broker}
            self._set("last master", change.before.broker)
            self._set_all("notified", {})
        if change.after is not None:
            if (last := self.values.get("last master")) is not None and change.after.broker in self._candidates:
                self._set(f"notified {last}", {"znode": "master", "watcher": change.after.broker, "at_ms": at_ms})
            self._set("last master", None)

    def _registration_ended(self, event: ev.BrokerLost | ev.RegistrationEnded, at_ms: float) -> None:
        broker, controller = event["broker"], self._state.controller
        self._set(f"ended {broker}", event.get("by"))
        # A controller that was elected after the deletion has read the list of brokers, and got no watch event.
        is_notified = is_a(event, ev.BrokerLost) and controller == self._lost[broker]
        # In a restart, the leaders have moved before, and an arrow would suggest that they wait for the watch.
        if controller and is_notified and broker not in self.restarts:
            self._set(f"notified {broker}", {"znode": "workers", "watcher": controller.broker, "at_ms": at_ms})

    def _partition_changed(self, change: PartitionChange, at_ms: float) -> None:
        key, before, after, _ = change
        if before is None or after is None:
            self._last_leaders.pop(key, None)
            self._set(f"moved {key}", None)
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
            self._set(f"moved {key}", {"what": "replica", "pairs": kept, "at_ms": at_ms})
        elif before.moving and not after.moving:
            self._set(f"moved {key}", None)  # it was cancelled, or has replaced no replica
        elif after.leader != before.leader:
            has_moved = old_leader is not None and after.leader not in (NO_LEADER, old_leader)
            old = self._state.broker(before.leader)
            kind = "handover" if old.process is Process.STOPPING and old.is_registered else "leader"
            arrow = {"what": kind, "pairs": [(old_leader, after.leader)], "at_ms": at_ms}
            self._set(f"moved {key}", arrow if has_moved else None)
