"""Adds up what the brokers report about users' producers: their rates, their errors, and the gaps in their writes.

A gap is measured for each partition, because a producer goes on writing to the other partitions during a failover.
It runs from one acknowledgement to the next, whichever brokers sent them, and begins no earlier than the fault.
"""

from collections import Counter, deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from brokerdemo.durations import NS_PER_MS, NS_PER_S
from brokerdemo.observe.model.fault import Fault

if TYPE_CHECKING:
    from brokerdemo.observe.samples import Gap, ProducerSample, Writes

RATE_WINDOW_NS: Final = (NS_PER_S, 10 * NS_PER_S)
"""The shortest and the longest period over which a rate is averaged."""
ACTIVE_WITHIN_NS: Final = 5 * NS_PER_S
"""A producer that has not written to a partition for this long before a fault has no gap there."""
ONGOING_AFTER_MS: Final = 1_000
RETURNS_WITHIN_NS: Final = 10 * NS_PER_S
"""A producer that has not written for this long after the recovery may have exited, so it has no ongoing gap."""
FORGET_AFTER_NS: Final = 300 * NS_PER_S
PRODUCERS_MAX: Final = 100


@dataclass(slots=True)
class _Producer:
    answered_ns: int = 0
    records: int = 0
    errors: Counter[str] = field(default_factory=Counter)
    acked_ns: dict[str, int] = field(default_factory=dict)
    """The time of the last acknowledgement, by partition."""
    totals: deque[tuple[int, int]] = field(default_factory=deque)
    """The time of each recent sample, and `records` at that time."""
    longest_gap: "Gap | None" = None

    def rate_per_s(self, now_ns: int) -> float | None:
        shortest_ns, longest_ns = RATE_WINDOW_NS
        totals = self.totals
        totals.append((now_ns, self.records))
        while now_ns - totals[0][0] > longest_ns or (len(totals) > 1 and now_ns - totals[1][0] >= shortest_ns):
            totals.popleft()
        since_ns, records = totals[0]
        if now_ns - since_ns < shortest_ns:
            return None
        return round((self.records - records) * NS_PER_S / (now_ns - since_ns), 1)


class Producers:
    """The producers of a cluster, by client id."""

    def __init__(self) -> None:
        self._producers: dict[str, _Producer] = {}
        self._fault: Fault | None = None

    def measure_gaps_after(self, fault: Fault | None) -> None:
        """Reset each producer's longest gap between acknowledged writes, and measure it from `fault` on.

        Pass None if no sample was taken before the fault, because a gap that began then cannot be measured.
        """
        self._fault = fault
        for producer in self._producers.values():
            producer.longest_gap = None

    def add(self, reports: Iterable["Writes"]) -> None:
        """Add the brokers' latest reports."""
        for writes in sorted(reports, key=lambda writes: writes["acks_ns"]):
            producer = self._producers.setdefault(writes["client_id"], _Producer())
            producer.answered_ns = max(producer.answered_ns, writes["answered_ns"])
            producer.records += writes["records"]
            producer.errors.update(writes["errors"])
            if not writes["acks_ns"]:
                continue
            partition, (first_ns, last_ns) = writes["partition"], writes["acks_ns"]
            previous_ns = producer.acked_ns.get(partition)
            if previous_ns is not None:
                self._note_gap(producer, partition, previous_ns, first_ns)
            if writes["gap_ns"]:
                self._note_gap(producer, partition, *writes["gap_ns"])
            producer.acked_ns[partition] = max(last_ns, previous_ns or 0)

    def _note_gap(self, producer: _Producer, partition: str, from_ns: int, to_ns: int) -> None:
        producer.longest_gap = _longest([producer.longest_gap, self._gap(partition, from_ns, to_ns)])

    def _gap(self, partition: str, from_ns: int, to_ns: int) -> "Gap | None":
        fault = self._fault
        if fault is None or to_ns <= max(fault.t0_ns, from_ns) or from_ns < fault.t0_ns - ACTIVE_WITHIN_NS:
            return None
        writable_ns = fault.moments.writable_ns
        if not fault.is_lasting and writable_ns is not None and from_ns > max(writable_ns, fault.t0_ns):
            return None  # the producer has paused for a reason of its own
        ms = round((to_ns - max(from_ns, fault.t0_ns)) / NS_PER_MS, 1)
        return {"fault": fault.id, "partition": partition, "ms": ms}

    def _ongoing_gaps(self, producer: _Producer, now_ns: int) -> Iterator["Gap"]:
        """Yield the gaps that no acknowledgement has ended yet, on the partitions of the faults' targets."""
        fault = self._fault
        if not fault or (not fault.is_lasting and now_ns - (fault.moments.writable_ns or now_ns) > RETURNS_WITHIN_NS):
            return
        faults = [one.injected for one in fault.incident]
        held = {name for one in faults for name in (*one.get("led", producer.acked_ns), *one.get("follows", ()))}
        for partition in sorted(held & producer.acked_ns.keys()):
            if (gap := self._gap(partition, producer.acked_ns[partition], now_ns)) and gap["ms"] > ONGOING_AFTER_MS:
                yield {**gap, "is_ongoing": True}

    def sample(self, now_ns: int) -> dict[str, "ProducerSample"]:
        """Return the producers that were active most recently, and forget the others."""
        latest = sorted(self._producers.items(), key=lambda item: item[1].answered_ns)[-PRODUCERS_MAX:]
        self._producers = {name: one for name, one in latest if now_ns - one.answered_ns < FORGET_AFTER_NS}
        return {
            name: {
                "records_per_s": one.rate_per_s(now_ns),
                "errors": dict(one.errors),
                "longest_gap": _longest([one.longest_gap, *self._ongoing_gaps(one, now_ns)]),
            }
            for name, one in self._producers.items()
        }


def _longest(gaps: Iterable["Gap | None"]) -> "Gap | None":
    return max((gap for gap in gaps if gap), key=lambda gap: gap["ms"], default=None)
