"""An incident: the faults and stops that share one summary. They are its members.

A fault joins the latest incident until that is over: no member is in effect, and clients can write. A stop joins it
until all replicas are in sync too. Example: broker 3 is dead, and so a restart of broker 1 leaves too few in-sync
replicas. That outage is due to both.

A sequel is a move that follows from an incident, such as the return of a leader to a restarted broker. It joins the
latest incident however late it comes, but does not prolong it.
"""

from abc import ABC, abstractmethod
from math import inf

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.event_types import BrokersSampled
from brokerdemo.common.samples import Gap, GroupReading, Silence, delays_of
from brokerdemo.observe.model.state import State


class Member(ABC):
    """A fault or a stop. A time that has not come yet is infinite."""

    is_sequel = False

    def __init__(self, name: str, t0_ns: int, state: State) -> None:
        self.id, self.t0_ns = name, t0_ns
        self.incident = Incident()
        self.incident_ns = t0_ns
        """Since when members of its incident have been in effect without a pause."""
        self.next_ns: float = inf
        """When the next fault began. For a stop: the first fault or stop after it was over."""
        self.counts_acks = state.counts_all_acks
        """True if every loss of an acknowledged record causes an event."""
        self.hides_waits = False
        """True if a broker has stopped before the supervisor could ask it how long producers have waited."""
        self.absent = tuple(sorted(broker for broker, known in state.brokers.items() if not known.is_registered))
        """The brokers that were not registered when it began."""
        self.group_ids = state.groups
        """The consumer groups that existed before `shared_over_ns`."""
        self.gaps: dict[str, Gap] = {}
        """The longest wait of each producer, by client id."""
        self.silences: dict[str, Silence] = {}
        self.readers: dict[str, GroupReading] = {}
        self.written: set[str] = set()
        """The partitions of the producers that some sample has shown writing or waiting."""

    @property
    @abstractmethod
    def over_ns(self) -> float:
        """When it was no longer in effect, and clients could write again."""

    @property
    def recovered_ns(self) -> float:
        """When, in addition, the replicas that it has left behind were in sync again."""
        return self.over_ns

    @property
    def reported_until_ns(self) -> float:
        """When the report of a later member takes over."""
        return max(self.next_ns, self.over_ns)

    @property
    def shared_over_ns(self) -> float:
        """When it and the members that overlap with it were over. A later outage or wait has another cause."""
        return max(member.over_ns for member in self.incident if member.incident_ns <= self.t0_ns)

    def note_clients(self, sample: BrokersSampled, measured_as: str) -> None:
        """Apply the delays that a sample has for an id. It forgets a producer after some minutes, and those remain."""
        if sample["t_ns"] < self.shared_over_ns:
            self.group_ids = self.group_ids.union(sample["groups"], sample.get("more_groups", ()))
        for name, producer in sample["producers"].items():
            self.gaps.pop(name, None)
            self.silences.pop(name, None)
            delays = delays_of(producer, measured_as)
            if delays["wait"]:
                self.gaps[name] = delays["wait"]
            if delays["silence"]:
                self.silences[name] = delays["silence"]
            if producer["records_per_s"] or name in self.gaps or name in self.silences:
                self.written.update(producer.get("partitions", ()))

    def ms(self, t_ns: float) -> float:
        """Convert a monotonic time to milliseconds since this member began."""
        return round((t_ns - self.t0_ns) / NS_PER_MS, 3)


class Incident(list[Member]):
    """The members of an incident, oldest first."""

    next_ns: float = inf
    """When the next incident began."""

    def add(self, member: Member) -> None:
        if self.over_ns >= member.t0_ns:
            # A restart that has had to wait for its turn is dated before the members that have overtaken it.
            member.incident_ns = min(member.t0_ns, self[-1].incident_ns)
        member.incident = self
        self.append(member)

    @property
    def over_ns(self) -> float:
        return max((member.over_ns for member in self if not member.is_sequel), default=-inf)

    @property
    def recovered_ns(self) -> float:
        return max((member.recovered_ns for member in self if not member.is_sequel), default=-inf)
