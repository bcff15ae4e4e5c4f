"""A stop: a `restart` or a `remove` of running brokers, the pause of a broker by another program, or a move.

A move is a drain, a reassignment or the return of preferred leaders. It stops no broker, but it changes leaders.

A stop is a member of an incident, like a fault. But it takes no fault id and changes no fault's stages or moments,
because scripts and thresholds rely on those. Its ids are `s1`, `s2` and so on, and those of moves `m1`, `m2`.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf

from brokerdemo.common import event_types as ev
from brokerdemo.common.durations import ms_since
from brokerdemo.common.event_types import BaseEvent, is_a
from brokerdemo.common.internal_topics import OWN_TOPICS
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.broker_stops import BrokerStop, StopAction, TopicOutage
from brokerdemo.observe.fault_report import RETURNING
from brokerdemo.observe.model.incident import Member
from brokerdemo.observe.model.outages import Interval, Outages
from brokerdemo.observe.model.state import State


@dataclass(slots=True)
class Absence:
    """The stop of one broker, also of an external cluster. Each time is None until it is observed."""

    broker: int
    action: StopAction
    asked_ns: int
    pid: int | None = None
    partitions: frozenset[TopicPartition] = frozenset()
    """The partitions of which it had a replica, and whose outages are of interest."""
    down_ns: int | None = None
    back_ns: int | None = None
    in_sync_ns: int | None = None
    ended_ns: float = inf
    """When it was in sync or removed, or was stopped once more before that."""

    def feed(self, event: BaseEvent, state: State) -> None:
        """Note the step that an event about this broker shows."""
        t_ns = event["t_ns"]
        if is_a(event, ev.ProcessExited) and self.action != "pause" and event["pid"] == self.pid:
            self.down_ns = t_ns
        elif is_a(event, ev.ProcessExited | ev.BrokerRemoved):
            self.down_ns, self.ended_ns = self.down_ns or t_ns, t_ns
        elif is_a(event, ev.BrokerContinued) and self.action == "pause" and state.broker(self.broker).is_registered:
            self.back_ns = t_ns
        # A paused broker is resumed for its restart, and its old process may then register once more.
        elif is_a(event, ev.BrokerRegistered) and (self.action == "pause" or state.broker(self.broker).pid != self.pid):
            self.back_ns = self.back_ns or t_ns
        elif is_a(event, ev.BrokerInSync):
            self.ended_ns = self.in_sync_ns = t_ns

    def row(self, outages: Sequence[Interval], first_turn_ns: float = inf) -> BrokerStop:
        """Return the broker's row in a report, with those of the `outages` that its partitions had in its absence.

        `first_turn_ns` is when the same command asked its first broker to stop.
        """
        by_topic: dict[str, TopicOutage] = {}
        own = (outage for outage in outages if self._overlaps(outage, first_turn_ns))
        for outage in sorted(own, key=lambda outage: (-outage.ms, outage.effect)):
            longest = TopicOutage(
                topic=outage.key.topic, partitions=[], ms=outage.ms, effect=outage.effect, is_ongoing=False
            )
            of_topic = by_topic.setdefault(outage.key.topic, longest)
            of_topic["partitions"].append(outage.key.partition)
            of_topic["is_ongoing"] |= outage.is_ongoing
        return {
            "broker": self.broker,
            "action": self.action,
            "down_ms": ms_since(self.asked_ns, self.down_ns),
            "back_ms": ms_since(self.asked_ns, self.back_ns),
            "in_sync_ms": ms_since(self.asked_ns, self.in_sync_ns),
            "outages": [{**outage, "partitions": sorted(set(outage["partitions"]))} for outage in by_topic.values()],
        }

    def _overlaps(self, outage: Interval, first_turn_ns: float) -> bool:
        # In a rolling restart, the previous broker's outage may end a moment after this broker was asked to stop.
        is_of_earlier_turn = first_turn_ns <= outage.began_ns < self.asked_ns
        is_leftover = outage.ended_ns < (self.down_ns if is_of_earlier_turn and self.down_ns else self.asked_ns)
        return outage.key in self.partitions and outage.began_ns < self.ended_ns and not is_leftover


class Stop(Member):
    """The brokers that one command or one signal has stopped, or one move."""

    def __init__(self, began: ev.StopBegan, state: State) -> None:
        super().__init__(began["stop"], began["t_ns"], state)
        self.began = began
        self.is_sequel = began.get("is_sequel", False)
        self.absences: list[Absence] = []
        self.moved_ns: float = inf
        """For a move: when it ended."""
        self.outcome: str | None = None
        """For a move that has ended: `cancelled`, `partly cancelled`, or None."""
        self.writable_ns: float = inf
        """For a removal or a move: when it was done, and clients could write."""
        self._replicated_ns = inf

    def add(self, began: ev.StopBegan, state: State) -> None:
        """Add the brokers of one turn."""
        action, t_ns = began["action"], began["t_ns"]
        if action in ("restart", "remove", "pause"):
            for broker in began["brokers"]:
                replicas = (key for key, row in state.partitions.items() if broker in row.replicas)
                held = frozenset(key for key in replicas if key.topic not in OWN_TOPICS)
                down_ns = t_ns if action == "pause" else None
                self.absences.append(Absence(broker, action, t_ns, state.broker(broker).pid, held, down_ns))
        self.next_ns, self.hides_waits = inf, action == "pause"

    def feed(self, event: BaseEvent, state: State) -> bool:
        """Process an event, and return True if it may have changed the report."""
        was_recovering = self.recovered_ns == inf
        for absence in (absence for absence in self.absences if absence.ended_ns == inf):
            if is_a(event, ev.StopBegan) and event["action"] != "drain" and absence.broker in event["brokers"]:
                absence.ended_ns = event["t_ns"]
            elif absence.broker == event.get("broker"):
                absence.feed(event, state)
        if is_a(event, ev.MoveEnded) and event["stop"] == self.id:
            self.moved_ns, self.outcome = event["t_ns"], event.get("outcome")
        self.hides_waits = any(absence.action == "pause" and absence.back_ns is None for absence in self.absences)
        return was_recovering or is_a(event, ev.BrokersSampled | ev.RecordsLost | ev.CommitsLost | ev.PartitionsChecked)

    def settle(self, outages: Outages) -> bool:
        """Date the moments that have come after a removal or a move. Return True if there is a new one."""
        before = self.writable_ns, self._replicated_ns
        if self.writable_ns == inf and outages.is_writable:
            self.writable_ns = max(self._done_ns, outages.writable_ns)
        if self._replicated_ns == inf and outages.is_replicated:
            self._replicated_ns = max(self.writable_ns, outages.caught_up_ns)
        return before != (self.writable_ns, self._replicated_ns)

    @property
    def _done_ns(self) -> float:
        return max((absence.ended_ns for absence in self.absences), default=self.moved_ns)

    @property
    def over_ns(self) -> float:
        return self._done_ns if self.began["action"] in RETURNING else self.writable_ns

    @property
    def recovered_ns(self) -> float:
        return self._done_ns if self.began["action"] in RETURNING else self._replicated_ns

    @property
    def is_over(self) -> bool:
        if self.began["action"] not in RETURNING:
            return self.over_ns < inf
        # A broker that is killed during its stop has no `in_sync_ns`. Its return is a part of that fault.
        return all(absence.in_sync_ns for absence in self.absences) or self.incident.recovered_ns < inf
