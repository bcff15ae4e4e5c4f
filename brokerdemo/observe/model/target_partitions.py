"""Follows the partitions of a fault's target: their new leaders, and later the reassignment of its replicas."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from brokerdemo.common import event_types as ev
from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.event_types import BaseEvent, is_a, is_prober_exit
from brokerdemo.common.internal_topics import PROBER_TOPIC
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.model.entities import NO_LEADER, Change, PartitionChange
from brokerdemo.observe.model.stages import StepTimes
lazy from brokerdemo.faults.kinds import kind_of


class Takeover(NamedTuple):
    leader: int
    leader_epoch: int
    t_ns: int


class TargetPartitions:
    """The partitions that a fault's target led, until others lead them."""

    def __init__(self, injected: ev.FaultInjected) -> None:
        self.led = _parse(injected.get("led") or {})
        """The partitions that the target led, with their leader epochs. `probed` has those of the prober's topic."""
        self.probed = _parse(injected.get("probed") or {})
        self.unserved = set(self.led)
        """The partitions of `led` that no leader has taken over in a later epoch yet."""
        self.unacked = set(self.probed)
        """The partitions of `probed` in which no new leader has acknowledged a write of the prober yet."""
        self.offline: set[TopicPartition] = set()
        self.rejecting: set[TopicPartition] = set()
        """The partitions of `unacked` whose new leader refuses the prober's writes."""
        self.takeovers: dict[TopicPartition, Takeover] = {}
        # After a controlled shutdown or a fault of a link or disk, a wait counts only once the partition is offline.
        self.waiting_since_ns = dict.fromkeys(self.led if kind_of(injected).stops_at_once else (), injected["t_ns"])
        """Since when the clients of each partition have been waiting for a leader."""
        self.longest_wait_ns = 0
        self._injected = injected
        self._unwritten = set(injected.get("led") or injected.get("follows") or ())
        """The partitions whose new state the controller has yet to write. If the target led none: those it followed."""
        self._returned_ns: int | None = None
        self._written_ns = self._back_online_ns = self._served_ns = self._acked_ns = 0

    @property
    def progress(self) -> StepTimes:
        return StepTimes(
            written=None if self._unwritten else self._written_ns,
            back_online=self._back_online_ns,
            served=None if self.unserved else self._served_ns,
            acknowledged=None if self.unacked or not self.probed else self._acked_ns,
        )

    @property
    def awaits_write(self) -> bool:
        """True while the prober awaits a new leader's acknowledgement. Offline and rejecting partitions send none."""
        return bool(self.unacked - self.rejecting - self.offline)

    @property
    def is_rest_offline(self) -> bool:
        """True if some partitions still await a new leader, and all of them are offline."""
        return bool(self.unserved) and self.unserved <= self.offline

    def is_affected_by(self, change: PartitionChange) -> bool:
        """Return False if `apply` and `note_own_takeovers` ignore a change, such as a follower that has started."""
        key, after = change.key, change.after
        if key in self.unserved or key in self.unacked:
            # Any change of an offline partition may be the election that dates `StepTimes.back_online`.
            return after is None or after.leader == NO_LEADER or key in self.offline or change.is_takeover
        is_own_takeover = after is not None and after.leader == self._injected["target"] and change.is_takeover
        return is_own_takeover or self._preempts_controller(change.evidence)

    def _preempts_controller(self, event: BaseEvent) -> bool:
        """Return True if a leader has removed a target that led nothing from an ISR, before the controller could."""
        is_removed = is_a(event, ev.IsrChanged) and self._injected["target"] not in event["isr"]
        return is_removed and not self.led and "controller_epoch" not in event

    def note_own_takeovers(self, changes: Iterable[PartitionChange]) -> None:
        """Note the partitions that the target itself began to lead just before it was lost. Such events arrive late."""
        for change in changes:
            key, after, target = change.key, change.after, self._injected["target"]
            # For a partition in `takeovers`, the failover is over. The target's event must not begin it again.
            if after and after.leader == target and change.is_takeover and key not in self.takeovers:
                self._note_own_takeover(key, after.leader_epoch, change.evidence["t_ns"])

    def _note_own_takeover(self, key: TopicPartition, leader_epoch: int, t_ns: int) -> None:
        """Make a partition await a leader in a later epoch than the one in which the target has taken it over.

        Example: broker 2 takes demo/0 over, and is killed before the supervisor has read that event. The fault's event
        does not list demo/0, but its clients wait too. A broker that is cut off or slow may really have become the
        leader after the fault, so there only an earlier takeover counts.
        """
        injected, is_probers = self._injected, key.topic == PROBER_TOPIC
        epochs = self.probed if is_probers else self.led
        # It is listed with an earlier epoch. Without the new one, this takeover would pass for that of a successor.
        if key in epochs:
            epochs[key] = leader_epoch
            return
        if t_ns > injected["t_ns"] and injected.get("signal") != "KILL":
            return
        epochs[key] = leader_epoch
        if not is_probers:
            self.unserved.add(key)
            # The target has served the partition between its takeover and the fault, so no client waited then.
            self.waiting_since_ns[key] = max(t_ns, injected["t_ns"])
        elif "probed" in injected:  # otherwise no prober runs
            self.unacked.add(key)

    def forget_handed_over(self, changes: Iterable[PartitionChange]) -> None:
        """Forget the partitions that another broker took over before the fault, but has reported only after it."""
        for change in changes:
            key, after = change.key, change.after
            epochs = self.probed if key.topic == PROBER_TOPIC else self.led
            if after and change.is_takeover and after.leader_epoch > epochs.get(key, inf):
                del epochs[key]
                self.unserved.discard(key)
                self.unacked.discard(key)
                self.waiting_since_ns.pop(key, None)
                if self._injected["target"] not in after.isr:
                    self._unwritten.discard(str(key))

    def apply(self, event: BaseEvent, changes: Iterable[PartitionChange], *, is_failing_over: bool) -> None:
        """Note what an event shows. A write of the controller counts only while the target `is_failing_over`."""
        t_ns = event["t_ns"]
        for change in changes:
            if change.key in self.unserved or change.key in self.unacked:
                self._on_change(change, t_ns)
            elif self._preempts_controller(event):
                self._unwritten.discard(str(change.key))
        if is_a(event, ev.AssignmentWritten):
            if is_failing_over and not self._unwritten.isdisjoint(event["partitions"]):
                self._unwritten.difference_update(event["partitions"])
                self._written_ns = max(self._written_ns, t_ns)
        elif is_a(event, ev.FirstAck | ev.WritesRefused):
            self._on_answer_to_prober(event)
        elif is_a(event, ev.BrokerRegistered) and event["broker"] == self._injected["target"]:
            self._returned_ns = t_ns
        # No acknowledgement will be reported any more, so the failover must not wait for one.
        elif is_prober_exit(event):
            self.probed.clear()
            self.unacked.clear()

    def _on_answer_to_prober(self, event: ev.FirstAck | ev.WritesRefused) -> None:
        key = TopicPartition(event["topic"], event["partition"])
        # If the target leads again after its return, it can answer before the prober has learned the new epoch.
        has_returned = self._returned_ns is not None and event["t_ns"] > self._returned_ns
        if key not in self.unacked or (event["leader_epoch"] <= self.probed[key] and not has_returned):
            return  # only a new leader counts
        if is_a(event, ev.WritesRefused):
            self.rejecting.add(key)
        else:
            self.unacked.discard(key)
            self.rejecting.discard(key)
            self._acked_ns = max(self._acked_ns, event["t_ns"])

    def _on_change(self, change: PartitionChange, t_ns: int) -> None:
        """Follow an awaited partition: it is deleted, goes offline, gets a leader again, or that leader takes over."""
        key, after = change.key, change.after
        if after is None:  # its topic was deleted
            self.unacked.discard(key)
            self._unwritten.discard(str(key))
            self._stop_waiting_for(key, t_ns)
        elif change.is_going_offline:
            self.offline.add(key)
            if key in self.unserved:
                self.waiting_since_ns.setdefault(key, t_ns)
        elif key in self.unserved:
            if key in self.offline and change.elected is not None:
                self._back_online_ns = max(self._back_online_ns, t_ns)
            if change.is_takeover and after.leader_epoch > self.led[key]:
                self.takeovers[key] = Takeover(after.leader, after.leader_epoch, t_ns)
                self._served_ns = max(self._served_ns, t_ns)
                self._stop_waiting_for(key, t_ns)

    def _stop_waiting_for(self, key: TopicPartition, t_ns: int) -> None:
        self.unserved.discard(key)
        self.offline.discard(key)
        self.longest_wait_ns = max(self.longest_wait_ns, t_ns - self.waiting_since_ns.pop(key, t_ns))

    def end_waits(self, t_ns: int) -> None:
        """End the waits of all clients, because the target serves its partitions again."""
        self.longest_wait_ns = max(self.longest_wait_ns, t_ns - min(self.waiting_since_ns.values(), default=t_ns))
        self.waiting_since_ns.clear()


@dataclass(slots=True)
class ReplicaMoves:
    """The reassignment of a lost broker's replicas, which starts after `reassign.delay.ms`."""

    broker: int | str
    due_ns: int | None = None
    returned_ns: int | None = None
    started_ns: int | None = None
    finished_ns: int | None = None
    count: int = 0
    moving: set[str] = field(default_factory=set)

    def apply(self, event: BaseEvent, changes: Iterable[Change]) -> bool:
        """Process an event and its changes, and return True if it concerns this reassignment."""
        t_ns, is_for_loss = event["t_ns"], event.get("reason") == "broker_lost"
        is_own_before_moves = event.get("broker") == self.broker and not self.started_ns
        if is_for_loss and is_own_before_moves and is_a(event, ev.ReplicaMovesScheduled):
            self.due_ns = t_ns + event["in_ms"] * NS_PER_MS
        # Only a return before the moves have begun cancels them. After that, `finished_ns` marks their end.
        elif is_own_before_moves and is_a(event, ev.BrokerRegistered):
            self.returned_ns = t_ns
        elif (
            is_for_loss
            and is_a(event, ev.AssignmentPlanned)
            and event["moves"]
            and self.broker in event.get("brokers", ())
        ):
            self.started_ns = self.started_ns or t_ns
            self.count += event["moves"]
            self.moving.update(event.get("moving", ()))
        elif self.moving and (ended := self.moving.intersection(_ended_moves(event, changes))):
            self.moving -= ended
            self.finished_ns = None if self.moving else t_ns
        else:
            return False
        return True


def _ended_moves(event: BaseEvent, changes: Iterable[Change]) -> list[str]:
    """Return the partitions that no longer move. A deletion has no event for that, and a controller may die before."""
    if is_a(event, ev.ReplicaMovesFinished):
        return event["partitions"]
    moved = (each for each in changes if isinstance(each, PartitionChange) and each.before and each.before.moving)
    return [str(each.key) for each in moved if not (each.after and each.after.moving)]


def _parse(epochs: Mapping[str, int]) -> dict[TopicPartition, int]:
    return {TopicPartition.parse(name): epoch for name, epoch in epochs.items()}
