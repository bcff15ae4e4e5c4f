"""Derives the report's row for each stop of an external broker, with the outages of all visible topics.

The cluster's model follows only the run's topics. Here, an outage follows from the metadata of all topics, and from
which brokers respond. Nothing is written to other people's topics, so their clients may have waited longer.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from brokerdemo.external.reconciler import Broker
from brokerdemo.kafka.min_isr import effective_min_isr
from brokerdemo.observe.broker_stops import BrokerStop, StopAction, TopicOutage
from brokerdemo.observe.event_types import OutageEffect
from brokerdemo.observe.model.entities import NO_LEADER, Partition
from brokerdemo.topic_partition import TopicPartition


class DatedStop(BrokerStop):
    """A stop of a broker of an external cluster."""

    at: str
    """When its command was run, in ISO 8601."""
    starts: int
    """How often the restart or resume command was run after that command."""


@dataclass(slots=True, eq=False)
class _PolledOutage:
    key: TopicPartition
    effect: OutageEffect
    began_s: float
    ended_s: float


@dataclass(slots=True)
class Stop:
    """One stop, from its command until the broker is in sync again."""

    broker: int
    action: StopAction
    at: str
    began_s: float
    down_s: float | None = None
    back_s: float | None = None
    in_sync_s: float | None = None
    starts: int = 0
    outages: set[_PolledOutage] = field(default_factory=set)


class StopLog:
    """The stops of a run."""

    def __init__(self) -> None:
        self.min_isr: Mapping[str, int] = {}
        self._stops: list[Stop] = []
        self._open: dict[int, Stop] = {}
        self._ongoing: dict[TopicPartition, _PolledOutage] = {}
        self._down_s: dict[int, float] = {}

    def begin(self, stop: Stop) -> None:
        """Add a stop whose command is about to run."""
        self._stops.append(stop)
        self._open[stop.broker] = stop

    def note_start(self, broker: int) -> None:
        """Count a command that is to bring a broker back."""
        if broker in self._open:
            self._open[broker].starts += 1

    def note_broker(self, broker: Broker, now_s: float) -> bool:
        """Note when a broker has stopped or returned. Return True if that is new."""
        if (stop := self._open.get(broker.id)) is None or stop.back_s is not None:
            return False
        if stop.down_s != broker.down_s:
            stop.down_s = broker.down_s
            return True
        if stop.down_s is not None and broker.seen.serves(stop.down_s):
            stop.back_s = now_s
        return stop.back_s is not None

    def note_partitions(
        self, asked_s: float, partitions: Mapping[TopicPartition, Partition], brokers: Mapping[int, Broker]
    ) -> None:
        """Apply the metadata of all topics, which was requested at `asked_s`."""
        if not self._open and not self._ongoing:
            return
        down_s = {
            broker.id: broker.down_s
            for broker in brokers.values()
            if broker.down_s is not None and broker.seen.answered_s <= broker.down_s <= asked_s
        }
        newly_down_s, self._down_s = dict(down_s.items() - self._down_s.items()), down_s
        before, self._ongoing = self._ongoing, {}
        for key, partition in partitions.items():
            # A dead or paused member of the ISR has held up the writes since it stopped, whenever that is read.
            # One that has joined the ISR since is back, even if it has not answered us yet.
            silent = down_s if key in before else newly_down_s
            silent_s = [silent[broker] for broker in partition.isr if broker in silent]
            min_isr = effective_min_isr(self.min_isr.get(key.topic, 1), partition.replicas, partition.replicas)
            effect: OutageEffect
            if partition.leader == NO_LEADER or partition.leader in silent:
                effect = "offline"
            elif len(partition.isr) < min_isr:
                effect = "rejecting"
            elif silent_s:
                effect = "waiting"
            else:
                continue
            outage = self._ongoing[key] = before.get(key) or _PolledOutage(
                key, effect, min([asked_s, *silent_s]), asked_s
            )
            if effect != "waiting":
                outage.effect = effect
        for outage in before.values():
            outage.ended_s = asked_s
        for broker, stop in list(self._open.items()):
            stop.outages.update(one for key, one in self._ongoing.items() if broker in partitions[key].replicas)
            is_back = stop.back_s is not None and stop.back_s <= asked_s
            if is_back and all(broker in one.isr for one in partitions.values() if broker in one.replicas):
                self._open.pop(broker).in_sync_s = asked_s

    def rows(self) -> list[DatedStop]:
        """Return a row for each stop, in their order."""
        return [self._row(stop) for stop in self._stops]

    def _row(self, stop: Stop) -> DatedStop:
        def after_ms(t_s: float | None) -> float | None:
            return None if t_s is None else round((t_s - stop.began_s) * 1000, 1)

        topics: dict[str, TopicOutage] = {}
        for outage in sorted(stop.outages, key=lambda one: (one.began_s - one.ended_s, one.effect, one.key)):
            (topic, number), ms = outage.key, round((outage.ended_s - outage.began_s) * 1000, 1)
            longest = TopicOutage(topic=topic, partitions=[], ms=ms, effect=outage.effect, is_ongoing=False)
            row = topics.setdefault(topic, longest)
            row["partitions"] = sorted({*row["partitions"], number})
            row["is_ongoing"] |= self._ongoing.get(outage.key) is outage
        return DatedStop(
            at=stop.at,
            starts=stop.starts,
            broker=stop.broker,
            action=stop.action,
            down_ms=after_ms(stop.down_s),
            back_ms=after_ms(stop.back_s),
            in_sync_ms=after_ms(stop.in_sync_s),
            outages=list(topics.values()),
        )
