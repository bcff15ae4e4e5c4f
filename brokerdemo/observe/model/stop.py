"""A stop: a `restart` of running brokers, or the pause of a broker by another program.

It has the same answers as a fault. But it takes no fault id and changes no fault's stages or moments, because scripts
and thresholds rely on those. Its ids are `s1`, `s2` and so on.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf

from brokerdemo.durations import NS_PER_MS
from brokerdemo.internal_topics import OWN_TOPICS
from brokerdemo.observe import event_types as ev
from brokerdemo.observe.broker_stops import BrokerStop, StopAction, TopicOutage
from brokerdemo.observe.event_types import BaseEvent, is_a
from brokerdemo.observe.model.outages import LATE_NS, ShownOutage
from brokerdemo.observe.model.period import Clients, Period
from brokerdemo.observe.model.state import State
from brokerdemo.topic_partition import TopicPartition


@dataclass(slots=True)
class Absence:
    """The stop of one broker. Each time is None until it is observed."""

    broker: int
    action: StopAction
    asked_ns: int
    pid: int | None
    partitions: frozenset[TopicPartition]
    """The users' partitions of which it had a replica."""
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

    def row(self, outages: Sequence[ShownOutage], first_turn_ns: int) -> BrokerStop:
        """Return the broker's row in a report, with those of the `outages` that its partitions had in its absence.

        `first_turn_ns` is when the same command asked its first broker to stop.
        """
        by_topic: dict[str, list[ShownOutage]] = {}
        for outage in sorted((one for one in outages if self._overlaps(one, first_turn_ns)), key=lambda one: -one.ms):
            by_topic.setdefault(outage.key.topic, []).append(outage)
        return {
            "broker": self.broker,
            "action": self.action,
            "down_ms": self._ms(self.down_ns),
            "back_ms": self._ms(self.back_ns),
            "in_sync_ms": self._ms(self.in_sync_ns),
            "outages": [_topic_outage(of_topic) for of_topic in by_topic.values()],
        }

    def _overlaps(self, outage: ShownOutage, first_turn_ns: int) -> bool:
        # In a rolling restart, the previous broker's outage may end a moment after this broker was asked to stop.
        is_of_earlier_turn = first_turn_ns <= outage.began_ns < self.asked_ns
        is_leftover = outage.ended_ns < (self.down_ns if is_of_earlier_turn and self.down_ns else self.asked_ns)
        return outage.key in self.partitions and outage.began_ns < self.ended_ns and not is_leftover

    def _ms(self, t_ns: int | None) -> float | None:
        return None if t_ns is None else round((t_ns - self.asked_ns) / NS_PER_MS, 3)


def _topic_outage(longest_first: Sequence[ShownOutage]) -> TopicOutage:
    longest = longest_first[0]
    return {
        "topic": longest.key.topic,
        "partitions": sorted({one.key.partition for one in longest_first}),
        "ms": longest.ms,
        "effect": longest.effect,
        "is_ongoing": any(one.is_ongoing for one in longest_first),
    }


class Stop:
    """The brokers that one command or one signal has stopped."""

    def __init__(self, began: ev.StopBegan, state: State, incident_ns: int) -> None:
        self.began = began
        self.id = began["stop"]
        self.t0_ns = began["t_ns"]
        self._incident_ns = incident_ns
        self.counts_acks = state.counts_all_acks
        self.absences: list[Absence] = []
        self.clients = Clients(state.groups)
        self.next_ns: float = inf
        """When the first fault or stop began after this one was over."""

    def add(self, began: ev.StopBegan, state: State) -> None:
        """Add the brokers of one turn."""
        users = [(key, one) for key, one in state.partitions.items() if key.topic not in OWN_TOPICS]
        action, t_ns = began["action"], began["t_ns"]
        for broker in began["brokers"]:
            held = frozenset(key for key, one in users if broker in one.replicas)
            down_ns = t_ns if action == "pause" else None
            self.absences.append(Absence(broker, action, t_ns, state.broker(broker).pid, held, down_ns))
        self.next_ns = inf

    def feed(self, event: BaseEvent, state: State) -> bool:
        """Process an event, and return True if it may have changed the report."""
        before, ongoing = self.clients, [one for one in self.absences if one.ended_ns == inf]
        if is_a(event, ev.BrokersSampled):
            self.clients = self.clients.after(event, self.period)
        elif is_a(event, ev.FaultInjected) and not ongoing:
            self.next_ns = event["t_ns"]
        elif is_a(event, ev.StopBegan):
            for absence in (one for one in ongoing if one.broker in event["brokers"]):
                absence.ended_ns = event["t_ns"]
            self.next_ns = inf if self.period.over_ns == inf else event["t_ns"]
        else:
            for absence in (one for one in ongoing if one.broker == event.get("broker")):
                absence.feed(event, state)
        return bool(ongoing) or self.clients != before or is_a(event, ev.RecordsLost)

    @property
    def period(self) -> Period:
        over_ns = max(one.ended_ns for one in self.absences)
        return Period(self.id, self.t0_ns, self._incident_ns, over_ns, over_ns, over_ns + LATE_NS, self.next_ns)
