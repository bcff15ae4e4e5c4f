"""Adds up what the brokers report about users' producers: their rates, their errors, and the gaps in their writes.

A gap is measured for each partition, because a producer goes on writing to the other partitions during a failover. It
runs from one acknowledgement to the next, whichever brokers sent them, without the time in which the producer had
nothing to write. A gap that an earlier fault has begun counts whole.
"""

from collections import Counter, deque
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from brokerdemo.durations import NS_PER_MS, NS_PER_S
from brokerdemo.observe.model.fault import Fault
from brokerdemo.observe.model.injections import slows_records
from brokerdemo.observe.model.outages import Interval, Outages
from brokerdemo.observe.moments import STALL_NS
from brokerdemo.topic_partition import TopicPartition

if TYPE_CHECKING:
    from brokerdemo.observe.samples import Gap, ProducerSample, Writes

RATE_WINDOW_NS: Final = (NS_PER_S, 10 * NS_PER_S)
"""The shortest and the longest period over which a rate is averaged."""
RETRIES_WITHIN_NS: Final = 250 * NS_PER_MS
"""A record that is created this soon after an outage may be another attempt at a write that failed during it."""
OVERDUE_INTERVALS: Final = 3
"""An acknowledgement is overdue after this many of the producer's usual intervals."""
RETURNS_WITHIN_NS: Final = 60 * NS_PER_S
"""A producer that has not written for this long after the recovery may have exited, so it has no ongoing gap."""
FORGET_AFTER_NS: Final = 300 * NS_PER_S
PRODUCERS_MAX: Final = 100
NAMED_PARTITIONS_MAX: Final = 50


@dataclass(slots=True)
class _Pace:
    """When a producer's last write to a partition was acknowledged, and the usual time between two."""

    acked_ns: int
    """0 until the first acknowledgement."""
    interval_ns: int | None = None

    def is_overdue(self, now_ns: int) -> bool:
        # There is no usual interval until the second acknowledgement.
        return self.interval_ns is not None and now_ns - self.acked_ns > OVERDUE_INTERVALS * self.interval_ns

    @property
    def due_ns(self) -> int:
        """When the next write is expected."""
        return self.acked_ns + (self.interval_ns or 0)

    def add(self, first_ns: int, last_ns: int, batches: int) -> None:
        """Add a report of this many acknowledgements, with the times of the first and the last one."""
        # A single batch is measured from the previous report, if there is one. After a change of leader, the old
        # leader's report can come after the new one's, so `last_ns` can be before `acked_ns`.
        if batches > 1:
            self._add_interval((last_ns - first_ns) // (batches - 1))
        elif self.acked_ns:
            self._add_interval(max(0, last_ns - self.acked_ns))
        self.acked_ns = max(last_ns, self.acked_ns)

    def _add_interval(self, interval_ns: int) -> None:
        # A single report says little: after an outage, the batches come late and in a burst.
        self.interval_ns = interval_ns if self.interval_ns is None else (interval_ns + self.interval_ns) // 2


@dataclass(slots=True)
class _Producer:
    answered_ns: int = 0
    acks: str = ""
    records: int = 0
    errors: Counter[str] = field(default_factory=Counter)
    paces: dict[str, _Pace] = field(default_factory=dict)
    """By partition."""
    totals: deque[tuple[int, int]] = field(default_factory=deque)
    """The time of each recent sample, and `records` at that time."""
    longest_gap: "Gap | None" = None
    stalled: set[str] = field(default_factory=set)
    """The partitions in which a gap of more than a second has ended since the latest fault."""
    may_have_exited: bool = False
    """True if it had no connection when the present incident began, and has not written since."""

    def rate_per_s(self, now_ns: int) -> float | None:
        """Record a sample, and return the rate since the latest one within `RATE_WINDOW_NS`, or None without one."""
        shortest_ns, longest_ns = RATE_WINDOW_NS
        totals = self.totals
        totals.append((now_ns, self.records))
        while now_ns - totals[0][0] > longest_ns:
            totals.popleft()
        while len(totals) > 1 and now_ns - totals[1][0] >= shortest_ns:  # the next one is old enough too
            totals.popleft()
        since_ns, records = totals[0]
        if now_ns - since_ns < shortest_ns:
            return None
        return round((self.records - records) * NS_PER_S / (now_ns - since_ns), 1)


class Producers:
    """The producers of a cluster, by client id."""

    def __init__(self, outages: Outages) -> None:
        self._outages = outages
        self._producers: dict[str, _Producer] = {}
        self._fault: Fault | None = None

    def measure_gaps_after(self, fault: Fault, connected: Collection[str]) -> None:
        """Reset each producer's longest gap, and measure it for `fault`. `connected` has the producers' client ids."""
        self._fault = fault
        for name, producer in self._producers.items():
            producer.longest_gap, producer.stalled = None, set()
            if fault is fault.incident[0]:  # later on, a fault may be why it has no connection
                producer.may_have_exited = name not in connected

    def add(self, reports: Iterable["Writes"]) -> None:
        """Add the brokers' latest reports."""
        # The old and the new leader may both report a partition, and a gap runs from the earlier report to the later.
        # `acks_ns` is empty in a report that has only errors.
        for writes in sorted(reports, key=lambda writes: writes["acks_ns"]):
            producer = self._producers.setdefault(writes["client_id"], _Producer())
            producer.answered_ns, producer.acks = max(producer.answered_ns, writes["answered_ns"]), writes["acks"]
            producer.records += writes["records"]
            producer.errors.update(writes["errors"])
            # The first report after the fault may hold only responses from before it, which show no return.
            if producer.may_have_exited and self._fault is not None and writes["answered_ns"] > self._fault.t0_ns:
                producer.may_have_exited = False
                producer.paces.clear()  # they were those of an earlier process
            if writes["acks_ns"]:
                self._add_acks(producer, writes)

    def _add_acks(self, producer: _Producer, writes: "Writes") -> None:
        """Measure the gap before a report's first acknowledgement, and the longest gap within the report."""
        partition, (first_ns, last_ns) = writes["partition"], writes["acks_ns"]
        pace = producer.paces.setdefault(partition, _Pace(0))
        gaps = [self._ended_gap(partition, pace, first_ns, writes["first_age_ns"])]
        if writes["gap_ns"]:
            from_ns, to_ns = writes["gap_ns"]
            gaps.append(self._ended_gap(partition, _Pace(from_ns, pace.interval_ns), to_ns, writes["gap_age_ns"]))
        producer.longest_gap = _longest([producer.longest_gap, *gaps])
        producer.stalled |= _stalled(gaps)
        pace.add(first_ns, last_ns, writes["batches"])

    def _ended_gap(self, partition: str, before: _Pace, acked_ns: int, age_ns: int) -> "Gap | None":
        """Return the gap between two acknowledgements. `age_ns` is the age of the record that got the second.

        The producer has waited since it created that record. Example: it writes to a partition every 6 s, and a
        failover of 100 ms falls in between. That is no gap of 6 s.
        """
        if self._fault is None or acked_ns <= self._fault.t0_ns:
            return None
        waiting_ns, outage = acked_ns - age_ns, self._outage_between(partition, before.acked_ns, acked_ns)
        if outage is not None and before.is_overdue(waiting_ns) and waiting_ns < outage.ended_ns + RETRIES_WITHIN_NS:
            # It has given up on earlier records. Example: it writes every 20 ms, but after an outage of 9 s its first
            # record is only 1 s old.
            waiting_ns = min(waiting_ns, max(before.due_ns, outage.began_ns))
        # A record may have been created before the previous acknowledgement, but the gap begins only with that.
        from_ns = max(before.acked_ns, waiting_ns)
        # A producer that wrote here before the outage is affected by it, however late its next write comes.
        is_first_since_outage = outage is not None and before.acked_ns != 0
        if _is_over(self._fault, from_ns) and not is_first_since_outage:
            return None  # the wait has nothing to do with the fault, such as that of a producer that was started later
        return _gap(self._fault, partition, from_ns, acked_ns)

    def _outage_between(self, partition: str, from_ns: int, to_ns: int) -> Interval | None:
        """Return the partition's latest outage, if it overlaps both this period and the present incident."""
        assert self._fault is not None
        outage = self._outages.latest_of(TopicPartition.parse(partition), to_ns)
        from_ns = max(from_ns, self._fault.incident[0].t0_ns)
        return outage if outage is not None and outage.began_ns < to_ns and outage.ended_ns > from_ns else None

    def _active_paces(self, producer: _Producer, now_ns: int) -> dict[str, _Pace]:
        """Return the partitions to which a producer was writing regularly before the fault, unless it has exited."""
        fault = self._fault
        if fault is None or producer.may_have_exited or _is_over(fault, now_ns - RETURNS_WITHIN_NS):
            return {}
        regular = {name: pace for name, pace in producer.paces.items() if pace.interval_ns is not None}
        # If a write was already overdue a second before the incident, the producer had stopped writing on its own.
        return {name: pace for name, pace in regular.items() if not pace.is_overdue(fault.incident[0].t0_ns - STALL_NS)}

    def _has_yet_to_return(self, producer: _Producer, now_ns: int) -> bool:
        """Return True if a partition has been out since the producer's last write to it, so a longer gap may follow."""
        paces = self._active_paces(producer, now_ns)
        return any(self._outage_between(partition, pace.acked_ns, now_ns) for partition, pace in paces.items())

    def _ongoing_gaps(self, producer: _Producer, now_ns: int) -> Iterator["Gap"]:
        """Yield the gaps that no acknowledgement has ended yet, where the producer would have written by now."""
        if (fault := self._fault) is None:
            return
        is_slowed = any(one.is_lasting and slows_records(one.injected) for one in fault.incident)
        for partition, pace in self._active_paces(producer, now_ns).items():
            if not pace.is_overdue(now_ns):
                continue
            # In an outage, the producer has waited since its first write was due in it. The state shows no outage for
            # a slow link or disk, so that wait is counted from the last acknowledgement. With neither, the producer is
            # taken to have nothing to write.
            if (outage := self._outage_between(partition, pace.acked_ns, now_ns)) is not None:
                yield {**_gap(fault, partition, max(pace.due_ns, outage.began_ns), now_ns), "is_ongoing": True}
            elif is_slowed and now_ns - pace.acked_ns > STALL_NS:
                yield {**_gap(fault, partition, pace.acked_ns, now_ns), "is_ongoing": True}

    def _sample_of(self, producer: _Producer, now_ns: int) -> "ProducerSample":
        ongoing = {gap["partition"]: gap for gap in self._ongoing_gaps(producer, now_ns)}
        gaps = [gap for gap in (producer.longest_gap, *ongoing.values()) if gap]
        longest = longest_with_others(gaps, producer.stalled) if gaps else None
        if longest and not longest.get("is_ongoing") and self._has_yet_to_return(producer, now_ns):
            longest = {**longest, "may_grow": True}
        sample: ProducerSample = {
            "records_per_s": producer.rate_per_s(now_ns),
            "errors": dict(producer.errors),
            "longest_gap": longest,
            "acks": producer.acks,
            "partitions": _first(producer.paces),
        }
        if ongoing:
            sample["ongoing_gaps"] = {name: ongoing[name]["ms"] for name in _first(ongoing)}
        return sample

    def sample(self, now_ns: int) -> dict[str, "ProducerSample"]:
        """Return the producers that were active most recently, and forget the others."""
        latest = sorted(self._producers.items(), key=lambda item: item[1].answered_ns)[-PRODUCERS_MAX:]
        self._producers = {name: one for name, one in latest if now_ns - one.answered_ns < FORGET_AFTER_NS}
        return {name: self._sample_of(one, now_ns) for name, one in self._producers.items()}


def longest_with_others(gaps: Sequence["Gap"], stalled: Iterable[str] = ()) -> "Gap":
    """Return the longest of a producer's gaps. It names every other partition that had one of more than a second."""
    longest = max(gaps, key=lambda gap: gap["ms"])
    # A gap has `others` if it is itself a result of this function, as when the gaps of several faults are merged.
    others = _stalled(gaps).union(stalled, *(gap.get("others", ()) for gap in gaps)) - {longest["partition"]}
    return {**longest, "others": _first(others)} if others else longest


def _is_over(fault: Fault, t_ns: int) -> bool:
    """Return True if by this time the fault had ended, and clients could write again."""
    if not fault.has_moments:  # a request fault, such as one dropped response
        # Nothing measures when its effect ends, so it is taken to last as long as a write may wait without an outage.
        return t_ns > fault.t0_ns + STALL_NS
    if fault.moments.writable_ns is None or any(one.is_lasting for one in fault.incident):
        return False
    # A slow link can be healed long after clients could write again. A fault such as a kill has no `healed`.
    return t_ns > max(fault.moments.writable_ns, fault.failover.seen.healed or 0)


def _gap(fault: Fault, partition: str, from_ns: int, to_ns: int) -> "Gap":
    """Return the gap between two times, without the part before the fault's incident."""
    from_ns = max(from_ns, fault.incident[0].t0_ns)
    return {"fault": fault.id, "partition": partition, "ms": round(max(0, to_ns - from_ns) / NS_PER_MS, 1)}


def _first(partitions: Iterable[str]) -> list[str]:
    """Return as many partitions as a sample may name, in the order of topic and number."""
    return sorted(partitions, key=TopicPartition.parse)[:NAMED_PARTITIONS_MAX]


def _stalled(gaps: Iterable["Gap | None"]) -> set[str]:
    """Return the partitions of the gaps that have lasted for more than a second."""
    return {gap["partition"] for gap in gaps if gap and gap["ms"] * NS_PER_MS > STALL_NS}


def _longest(gaps: Iterable["Gap | None"]) -> "Gap | None":
    return max((gap for gap in gaps if gap), key=lambda gap: gap["ms"], default=None)
