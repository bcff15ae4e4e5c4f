"""Adds up what the brokers report about users' producers: their rates, their errors, their waits and their silences.

A wait is that of one record, which a broker has seen. A silence is a time without an acknowledgement, from the start of
an outage or a cut. No broker can tell whether a silent producer has anything to write, so a silence is never a wait.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.common.moments import STALL_NS
from brokerdemo.common.samples import (
    NAMED_PARTITIONS_MAX,
    Acked,
    Delays,
    Gap,
    ProducerSample,
    Silence,
    SilenceState,
    Unanswered,
    Wait,
    Writes,
    first_partitions,
    longest_with_others,
)
from brokerdemo.observe.model.disruptions import Disruptions
from brokerdemo.observe.model.fault import Fault
from brokerdemo.observe.model.incident import Member

RATE_WINDOW_NS: Final = (NS_PER_S, 10 * NS_PER_S)
"""The shortest and the longest period over which a rate is averaged."""
SENT_WITHIN_NS: Final = 500 * NS_PER_MS
"""How far a timestamp may be from the time at which a producer sends its record, and still be that of its creation."""
RETURNS_WITHIN_NS: Final = 60 * NS_PER_S
"""For how long after the recovery a silence keeps the longest wait from being final."""
FORGET_AFTER_NS: Final = 300 * NS_PER_S
KNOWN_MAX, IDLE_MAX = 10_000, 100
"""How many producers are followed, and how many a sample has besides all that a fault or a stop has delayed."""


@dataclass(slots=True)
class _Longest:
    """The longest times of a producer during one fault or stop, in nanoseconds by partition."""

    from_stamp: Counter[str] = field(default_factory=Counter)
    from_arrival: Counter[str] = field(default_factory=Counter)
    silences: Counter[str] = field(default_factory=Counter)
    sets_timestamps: bool = False
    has_tried: bool = False


class _Total(NamedTuple):
    sampled_ns: int
    records: int


@dataclass(slots=True)
class _Producer:
    name: str
    answered_ns: int = 0
    acks: str = ""
    records: int = 0
    errors: Counter[str] = field(default_factory=Counter)
    acked_ns: dict[str, int] = field(default_factory=dict)
    """The time of the last acknowledgement, by partition."""
    fresh_ns: int = 0
    """When a record last had the time of its arrival as its timestamp, or else the first acknowledgement."""
    totals: deque[_Total] = field(default_factory=deque)
    longest: dict[str, _Longest] = field(default_factory=dict)
    """By the id of each fault and stop in which the producer has taken part."""

    def join(self, member: Member) -> _Longest:
        # Example: a replay of events that are 5 s old has sent no fresh record, although nothing has held it up.
        is_stale = min(max(self.acked_ns.values(), default=0), member.incident_ns) - self.fresh_ns > 2 * STALL_NS
        return self.longest.setdefault(member.id, _Longest(sets_timestamps=is_stale))

    def rate_per_s(self, now_ns: int) -> float | None:
        """Record a sample, and return the rate since the latest one within `RATE_WINDOW_NS`, or None without one."""
        shortest_ns, longest_ns = RATE_WINDOW_NS
        totals = self.totals
        totals.append(_Total(now_ns, self.records))
        while now_ns - totals[0].sampled_ns > longest_ns:
            totals.popleft()
        while len(totals) > 1 and now_ns - totals[1].sampled_ns >= shortest_ns:  # the next one is old enough too
            totals.popleft()
        since_ns, records = totals[0]
        if now_ns - since_ns < shortest_ns:
            return None
        return round((self.records - records) * NS_PER_S / (now_ns - since_ns), 1)


class Producers:
    """The producers of a cluster, by client id. `measured` always has the faults and stops to measure, oldest first."""

    def __init__(self) -> None:
        self._producers: dict[str, _Producer] = {}

    def begin(self, member: Member, connected: Collection[str]) -> None:
        """Note which producers were running when a fault or a stop began. Others take part once they write."""
        for name, producer in self._producers.items():
            # An overlapping fault may be why a producer has no connection.
            if name in connected or (member.incident_ns < member.t0_ns and producer.longest):
                producer.join(member)

    def add(self, reports: Iterable[Writes], measured: Sequence[Disruptions]) -> None:
        """Add the brokers' latest reports."""
        for writes in sorted(reports, key=lambda writes: writes["answered_ns"]):
            name, partition = writes["client_id"], writes["partition"]
            producer = self._producers.setdefault(name, _Producer(name))
            producer.answered_ns, producer.acks = max(producer.answered_ns, writes["answered_ns"]), writes["acks"]
            producer.records += writes["records"]
            producer.errors.update(writes["errors"])
            acked = writes["acked"]
            for during in (measurement for measurement in measured if writes["answered_ns"] > measurement.member.t0_ns):
                if acked is not None:
                    _measure(producer, partition, acked, during)
                if (rejected := writes["rejected"]) and rejected["arrived_ns"] < during.over_ns:
                    producer.join(during.member).has_tried = True
                    _note_waits(producer, partition, rejected, rejected, during.member)
            if acked is not None:
                producer.acked_ns[partition] = max(acked["last_ns"], producer.acked_ns.get(partition, 0))
                is_fresh = acked["least_age_ns"] < SENT_WITHIN_NS
                producer.fresh_ns = acked["last_ns"] if is_fresh else producer.fresh_ns or acked["first_ns"]

    def sample(
        self, now_ns: int, measured: Sequence[Disruptions], unanswered: Sequence[Unanswered], departed: Collection[str]
    ) -> dict[str, ProducerSample]:
        """Return the delayed producers and the most recent ones. The `departed` have closed their connections."""
        waits = defaultdict[str, dict[str, Wait]](dict)
        for batch in unanswered:
            waits[batch["client_id"]][batch["partition"]] = batch["wait"]
            self._producers.setdefault(batch["client_id"], _Producer(batch["client_id"], now_ns))
        ranked = sorted(self._producers.items(), key=lambda item: (bool(item[1].longest), item[1].answered_ns))
        latest = ranked[-KNOWN_MAX:]
        is_lasting = any(during.over_ns > now_ns for during in measured)
        self._producers = {
            name: producer for name, producer in latest if is_lasting or now_ns - producer.answered_ns < FORGET_AFTER_NS
        }
        samples: dict[str, ProducerSample] = {}
        for name, producer in self._producers.items():
            sample = samples[name] = ProducerSample(
                records_per_s=producer.rate_per_s(now_ns),
                errors=dict(producer.errors),
                longest_gap=None,
                acks=producer.acks,
                partitions=first_partitions(producer.acked_ns),
            )
            for during in measured:
                _add_delays(sample, producer, during, waits[name], has_left=name in departed)
            producer.longest = {key: producer.longest[key] for key in sample.get("delays", ())}
        for name in [name for name, sample in samples.items() if "delays" not in sample][:-IDLE_MAX]:
            del samples[name]
        return samples


def _measure(producer: _Producer, partition: str, acked: Acked, during: Disruptions) -> None:
    """Note the longest waits among some acknowledgements, and the silence that the first of them has ended."""
    member, previous_ns = during.member, producer.acked_ns.get(partition, 0)
    by_stamp, by_arrival = acked["from_stamp"], acked["from_arrival"]
    is_own_stamp = _is_own_stamp(by_stamp, previous_ns, member) or acked["least_age_ns"] < -SENT_WITHIN_NS
    has_joined = member.id in producer.longest
    silence_ns = during.silence_ns(producer.name, partition, previous_ns, acked["first_ns"]) if has_joined else 0
    # The first write after an outage counts however late it comes, because the producer may look for the old leader.
    began_ns = by_arrival["arrived_ns"] if is_own_stamp else min(by_stamp["stamped_ns"], by_arrival["arrived_ns"])
    if began_ns > during.over_ns and not silence_ns:
        return
    longest = producer.join(member)
    longest.sets_timestamps |= is_own_stamp and by_stamp["until_ns"] > member.t0_ns
    _note_waits(producer, partition, by_stamp, by_arrival, member)
    if silence_ns and during.was_long(producer.name, partition, previous_ns, acked["first_ns"]):
        longest.silences[partition] = max(longest.silences[partition], silence_ns)


def _note_waits(producer: _Producer, partition: str, by_stamp: Wait, by_arrival: Wait, member: Member) -> None:
    """Note the batches that have waited longest for a response, from their timestamp and from their arrival."""
    longest = producer.join(member)
    if by_stamp["until_ns"] > member.t0_ns:
        longest.sets_timestamps |= _is_own_stamp(by_stamp, producer.acked_ns.get(partition, 0), member)
        longest.from_stamp[partition] = max(longest.from_stamp[partition], _waited_ns(by_stamp, member))
    waited_ns = _waited_ns(by_arrival, member, from_arrival=True)
    longest.from_arrival[partition] = max(longest.from_arrival[partition], waited_ns)


def _is_own_stamp(wait: Wait, previous_ack_ns: int, member: Member) -> bool:
    """Return True if a record is stamped so early that it would have been sent, and acknowledged, before the fault."""
    return wait["stamped_ns"] < min(previous_ack_ns or member.incident_ns, member.incident_ns) - SENT_WITHIN_NS


def _waited_ns(wait: Wait, member: Member, from_arrival: bool = False) -> int:
    """Return the length of a wait, without the part before the incident."""
    began_ns = wait["arrived_ns"] if from_arrival else min(wait["stamped_ns"], wait["arrived_ns"])
    return wait["until_ns"] - max(began_ns, member.incident_ns)


def _add_delays(
    sample: ProducerSample, producer: _Producer, during: Disruptions, waits: dict[str, Wait], *, has_left: bool
) -> None:
    """Add a producer's longest wait and its silence to its sample. `waits` has its unanswered batches."""
    member = during.member
    waits = {partition: wait for partition, wait in waits.items() if wait["arrived_ns"] < during.over_ns}
    if member.id not in producer.longest and not waits:
        return
    longest = producer.join(member)
    longest.has_tried |= bool(waits)
    for partition, wait in waits.items():
        longest.sets_timestamps |= _is_own_stamp(wait, producer.acked_ns.get(partition, 0), member)
    state = _state_of(producer, during, has_left=has_left)
    silent = during.ongoing_silences(producer.name, producer.acked_ns)
    gap = _longest_wait(longest, waits, member)
    delays = Delays(wait=gap, silence=_reported_silence(producer, during, state, silent))
    may_return = state != "disconnected" and during.now_ns <= during.over_ns + RETURNS_WITHIN_NS
    if not may_return:
        silent.clear()  # no further write to these partitions is expected
    awaits_more = bool(silent or waits)
    if awaits_more and gap and not gap.get("is_ongoing"):
        gap["may_grow"] = True
    sample.setdefault("delays", {})[member.id] = delays
    if isinstance(member, Fault):
        sample["longest_gap"] = gap
    if stalled := first_partitions(name for name, ns in silent.most_common(NAMED_PARTITIONS_MAX) if ns > STALL_NS):
        sample["ongoing_gaps"] = {partition: _ms(silent[partition]) for partition in stalled}


def _quiet_ns(producer: _Producer, during: Disruptions) -> int:
    """Return for how long of the incident no partition has acknowledged a write of the producer."""
    return during.now_ns - max([during.member.incident_ns, *producer.acked_ns.values()])


def _state_of(producer: _Producer, during: Disruptions, *, has_left: bool) -> SilenceState:
    """Return the state that a silence has, if the producer is silent now."""
    if _quiet_ns(producer, during) > STALL_NS and during.is_cut_off(producer.name):
        return "cut_off"
    if has_left and during.now_ns - producer.answered_ns > STALL_NS:
        return "disconnected"
    return "ongoing"


def _reported_silence(
    producer: _Producer, during: Disruptions, state: SilenceState, silent: Counter[str]
) -> Silence | None:
    """Return the silence that goes on, or else the longest that has ended. `silent` has the former by partition."""
    longest = producer.longest[during.member.id]
    quiet_ns = _quiet_ns(producer, during)
    everywhere = Silence(ms=_ms(quiet_ns), partitions=[], state=state, has_tried=longest.has_tried)
    ended = _silence(longest.silences, "ended", longest)
    if state == "cut_off":
        return everywhere
    if state == "disconnected":
        has_left_before_recovery = not ended and producer.answered_ns < during.over_ns
        return everywhere if silent or has_left_before_recovery else ended
    ongoing = _silence(silent, "ongoing", longest)
    if ongoing is None:
        return ended
    has_written_elsewhere = max(silent.values()) - quiet_ns >= SENT_WITHIN_NS
    return ongoing if has_written_elsewhere else everywhere


def _longest_wait(longest: _Longest, unanswered: dict[str, Wait], member: Member) -> Gap | None:
    is_own = longest.sets_timestamps
    ended = longest.from_arrival if is_own else longest.from_stamp | longest.from_arrival
    gap = partial(Gap, fault=member.id, counts_from="arrival" if is_own else "creation")
    gaps = [gap(partition=name, ms=_ms(ns)) for name, ns in ended.items() if ns > 0]
    for name, wait in unanswered.items():
        gaps.append(gap(partition=name, ms=_ms(_waited_ns(wait, member, is_own)), is_ongoing=True))
    return longest_with_others(gaps) if gaps else None


def _silence(lengths_ns: Counter[str], state: SilenceState, longest: _Longest) -> Silence | None:
    if not (names := [name for name, ns in lengths_ns.most_common(NAMED_PARTITIONS_MAX) if ns > STALL_NS]):
        return None
    return Silence(ms=_ms(lengths_ns[names[0]]), partitions=names, state=state, has_tried=longest.has_tried)


def _ms(ns: int) -> float:
    return round(ns / NS_PER_MS, 1)
