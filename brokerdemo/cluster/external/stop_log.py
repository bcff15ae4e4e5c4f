"""Derives the report's row for each stop of an external broker, with the outages of all visible topics.

The cluster's model follows only the run's topics. So this module keeps a second `State` with the metadata of all topics
and the brokers that respond, to which the model's rules for an outage and for a row apply. Nothing is written to other
people's topics, so their clients may have waited longer.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from math import inf

from brokerdemo.cluster.external.reconciler import Broker
from brokerdemo.common.durations import NS_PER_S
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.broker_stops import BrokerStop, StopAction
from brokerdemo.observe.model import entities
from brokerdemo.observe.model.entities import Partition, Process
from brokerdemo.observe.model.outages import Outages
from brokerdemo.observe.model.settings import CLUSTER_CONFIG, MIN_ISR, TOPIC_CONFIGS
from brokerdemo.observe.model.state import State
from brokerdemo.observe.model.stop import Absence
from brokerdemo.observe.model.updates.transition import Transition


class DatedStop(BrokerStop):
    """A stop of a broker of an external cluster."""

    at: str
    """When its command was run, in ISO 8601."""
    starts: int
    """How often the restart or resume command was run after that command."""


@dataclass(slots=True)
class _Stop:
    absence: Absence
    at: str
    starts: int = 0


class StopLog:
    """The stops of a run, each from its command until the broker is in sync again."""

    def __init__(self) -> None:
        self._stops: list[_Stop] = []
        self._open: dict[int, _Stop] = {}
        self._state = State()
        self._state.settings.applied[CLUSTER_CONFIG] = {MIN_ISR: 1}  # for a topic whose settings are hidden
        self._outages = Outages(self._state)
        self._down_s: dict[int, float] = {}
        self._read_ns = 0

    def begin(self, broker: int, action: StopAction, at: str, now_s: float, min_isr: Mapping[str, int]) -> None:
        """Add a stop whose command is about to run. `min_isr` has `min.insync.replicas` by topic."""
        self._state.settings.applied |= {TOPIC_CONFIGS + topic: {MIN_ISR: size} for topic, size in min_isr.items()}
        if earlier := self._open.get(broker):
            earlier.absence.ended_ns = _ns(now_s)
        self._open[broker] = _Stop(Absence(broker, action, _ns(now_s)), at)
        self._stops.append(self._open[broker])

    def note_start(self, broker: int) -> None:
        """Count a command that is to bring a broker back."""
        if broker in self._open:
            self._open[broker].starts += 1

    def note_broker(self, broker: Broker, now_s: float) -> bool:
        """Note when a broker has stopped or returned. Return True if that is new."""
        if broker.id not in self._open or (absence := self._open[broker.id].absence).back_ns is not None:
            return False
        down_ns = None if broker.down_s is None else _ns(broker.down_s)
        if absence.down_ns != down_ns:
            absence.down_ns = down_ns
            return True
        if broker.down_s is not None and broker.seen.serves(broker.down_s):
            absence.back_ns = _ns(now_s)
        return absence.back_ns is not None

    def note_partitions(
        self, asked_s: float, partitions: Mapping[TopicPartition, Partition], brokers: Mapping[int, Broker]
    ) -> None:
        """Apply the metadata of all topics, which was requested at `asked_s`."""
        if not self._open and self._outages.is_writable:
            return
        self._read_ns = _ns(asked_s)
        down_s = {
            broker.id: broker.down_s
            for broker in brokers.values()
            if broker.down_s is not None and broker.seen.answered_s <= broker.down_s <= asked_s
        }
        self._apply_metadata(partitions, answering=self._state.brokers.keys() - down_s.keys())
        # A dead or paused member of the ISR has held up the writes since it stopped, whenever that is read.
        for broker, since_s in sorted(down_s.items() - self._down_s.items(), key=lambda item: item[1]):
            step = self._step(_ns(since_s))
            step.put_broker(broker, entities.Broker(Process.DEAD))
            self._outages.apply(step.event, step.changes)
        self._down_s = down_s
        for broker, stop in list(self._open.items()):
            absence = stop.absence
            held = {key: partition for key, partition in partitions.items() if broker in partition.replicas}
            absence.partitions = absence.partitions.union(held)
            is_back = absence.back_ns is not None and absence.back_ns <= self._read_ns
            if is_back and all(broker in partition.isr for partition in held.values()):
                absence.ended_ns = absence.in_sync_ns = self._read_ns
                del self._open[broker]

    def _apply_metadata(self, partitions: Mapping[TopicPartition, Partition], answering: set[int]) -> None:
        """Store the partitions, and that brokers are back. One that has joined an ISR need not have answered us yet."""
        step, known = self._step(self._read_ns), self._state.partitions
        joined = (
            set(partition.isr).difference(known[key].isr) for key, partition in partitions.items() if key in known
        )
        for broker in answering.union(*joined):
            step.put_broker(broker, None)  # a broker that the state does not have counts as live
        for key in known.keys() - partitions.keys():
            step.put_partition(key, None)
        for key, partition in partitions.items():
            # Kafka 4 empties the ISR of an offline partition, which the model would take for one that is being created.
            step.put_partition(
                key, partition._replace(isr=partition.isr or self._state.partition(key).isr or partition.replicas)
            )
        self._outages.apply(step.event, step.changes)

    def _step(self, t_ns: int) -> Transition:
        return Transition(self._state, {"event": "partitions_checked", "t_ns": t_ns})

    def rows(self) -> list[DatedStop]:
        """Return a row for each stop, in their order."""
        outages = self._outages.shown_since(-inf, self._read_ns)
        return [{**stop.absence.row(outages), "at": stop.at, "starts": stop.starts} for stop in self._stops]


def _ns(t_s: float) -> int:
    return round(t_s * NS_PER_S)
