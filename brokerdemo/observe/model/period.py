"""What faults and stops have in common: the period that their report covers, and the users' clients in it."""

from dataclasses import dataclass, field
from typing import NamedTuple

from brokerdemo.observe.event_types import BrokersSampled
from brokerdemo.observe.samples import Gap, Silence, delays_of


class Period(NamedTuple):
    """The times that decide what belongs to a fault or a stop. A time that has not come yet is infinite."""

    id: str
    t0_ns: int
    incident_ns: int
    """When the first of the faults and stops that overlap with it began."""
    writable_ns: float
    """When clients could write again."""
    over_ns: float
    """When, in addition, it was no longer in effect. An outage or a wait that begins later has another cause."""
    harmless_ns: float
    """From when on a loss of records has another cause."""
    until_ns: float
    """When the report of the next one takes over."""


@dataclass(slots=True)
class Clients:
    """What the samples have shown about users' clients during a fault or a stop. Producers go by their client ids."""

    groups: frozenset[str]
    """The consumer groups that existed before it was over."""
    gaps: dict[str, Gap] = field(default_factory=dict)
    silences: dict[str, Silence] = field(default_factory=dict)
    written: set[str] = field(default_factory=set)
    """The partitions of the producers that some sample has shown writing or waiting."""

    def after(self, sample: BrokersSampled, period: Period) -> "Clients":
        """Return the clients as of a later sample."""
        groups = self.groups.union(sample["groups"] if sample["t_ns"] < period.over_ns else ())
        # A sample forgets a producer after some minutes, and its results remain.
        later = Clients(groups, dict(self.gaps), dict(self.silences), set(self.written))
        for name, producer in sample["producers"].items():
            later.gaps.pop(name, None)
            later.silences.pop(name, None)
            delays = delays_of(producer, period.id)
            if delays["wait"]:
                later.gaps[name] = delays["wait"]
            if delays["silence"]:
                later.silences[name] = delays["silence"]
            if producer["records_per_s"] or name in later.gaps or name in later.silences:
                later.written.update(producer.get("partitions", ()))
        return later
