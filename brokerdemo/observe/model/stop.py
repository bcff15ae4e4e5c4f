"""A stop: a `restart` of running brokers, or the pause of a broker by another program.

It is a member of an incident, like a fault. But it takes no fault id and changes no fault's stages or moments, because
scripts and thresholds rely on those. Its ids are `s1`, `s2` and so on.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf

from brokerdemo.durations import ms_since
from brokerdemo.internal_topics import OWN_TOPICS
from brokerdemo.observe import event_types as ev
from brokerdemo.observe.broker_stops import BrokerStop, StopAction, TopicOutage
from brokerdemo.observe.event_types import BaseEvent, is_a
from brokerdemo.observe.model.incident import Member
from brokerdemo.observe.model.outages import Interval
from brokerdemo.observe.model.state import State
from brokerdemo.topic_partition import TopicPartition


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
    """When it was in sync, or was stopped once more before that."""

    def feed(self, event: BaseEvent, state: State) -> None:
        """Note the step that an event about this broker shows."""
        t_ns = event["t_ns"]
        if is_a(event, ev.ProcessExited) and self.action == "restart" and event["pid"] == self.pid:
            self.down_ns = t_ns
        elif is_a(event, ev.ProcessExited | ev.BrokerRemoved):
            self.ended_ns = t_ns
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
    """The brokers that one command or one signal has stopped."""

    def __init__(self, began: ev.StopBegan, state: State) -> None:
        super().__init__(began["stop"], began["t_ns"], state)
        self.began = began
        self.absences: list[Absence] = []

    def add(self, began: ev.StopBegan, state: State) -> None:
        """Add the brokers of one turn."""
        users = [(key, partition) for key, partition in state.partitions.items() if key.topic not in OWN_TOPICS]
        action, t_ns = began["action"], began["t_ns"]
        for broker in began["brokers"]:
            held = frozenset(key for key, partition in users if broker in partition.replicas)
            down_ns = t_ns if action == "pause" else None
            self.absences.append(Absence(broker, action, t_ns, state.broker(broker).pid, held, down_ns))
        self.next_ns, self.hides_waits = inf, action == "pause"

    def feed(self, event: BaseEvent, state: State) -> bool:
        """Process an event, and return True if it may have changed the report."""
        ongoing = [absence for absence in self.absences if absence.ended_ns == inf]
        for absence in ongoing:
            if is_a(event, ev.StopBegan) and absence.broker in event["brokers"]:
                absence.ended_ns = event["t_ns"]
            elif absence.broker == event.get("broker"):
                absence.feed(event, state)
        self.hides_waits = any(absence.action == "pause" and absence.back_ns is None for absence in self.absences)
        return bool(ongoing) or is_a(event, ev.BrokersSampled | ev.RecordsLost | ev.PartitionsChecked)

    @property
    def over_ns(self) -> float:
        return max(absence.ended_ns for absence in self.absences)
