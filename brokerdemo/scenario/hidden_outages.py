"""Finds the outages that last longer than a time threshold which a scenario has passed.

A metric covers only the faults that the scenario waits for, or only the prober's topic. The outages here come from the
cluster's model, so they cover every partition for as long as the scenario's function runs.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from brokerdemo.common.durations import NS_PER_MS, readable_ms
from brokerdemo.common.events import JSON
from brokerdemo.observe.model.cluster_model import ClusterModel
from brokerdemo.observe.model.outages import Cause
from brokerdemo.observe.model.state import State
from brokerdemo.observe.statements.types import OutageLasted
from brokerdemo.observe.statements.wording import say
from brokerdemo.scenario.thresholds import Threshold

OUTAGES_SHOWN: Final = 3
_WHOLE_RECOVERY: Final = ("recovery_ms", "writable_ms", "replicated_ms", "first_ack_ms", "unavailable_ms")
"""The metrics that a reader takes for the length of an outage. The others time one stage, or something else."""


class RunOutage(NamedTuple):
    """The outage of one partition. Its times count from the call of the scenario's function."""

    began_ms: float
    ended_ms: float
    partition: str
    is_over: bool = True
    """False if the scenario's function returned during the outage, at `ended_ms`."""
    is_slow: bool = False
    """True if only the prober shows it, with writes that waited for more than a second. They may have succeeded."""

    @property
    def length_ms(self) -> float:
        return self.ended_ms - self.began_ms


def measure(before: State, events: Iterable[JSON], began_ns: int, ended_ns: int) -> list[RunOutage]:
    """Return the outages between two times. `before` is the state that the first of the `events` meets."""
    outages = ClusterModel((event for event in events if event["t_ns"] <= ended_ns), before.copy()).outages
    return [
        RunOutage(
            max(0, outage.began_ns - began_ns) / NS_PER_MS,
            ((ended_ns if outage.is_ongoing else outage.ended_ns) - began_ns) / NS_PER_MS,
            str(outage.key),
            is_over=not outage.is_ongoing,
            is_slow=outage.cause is Cause.STALLED,
        )
        for outage in [*outages.ended, *outages.ongoing()]
        if outage.is_ongoing or outage.ended_ns > began_ns
    ]


def total_ms(outages: Iterable[RunOutage]) -> float:
    """Return for how long at least one partition was out."""
    return sum(max(outage.ended_ms for outage in group) - group[0].began_ms for group in _overlapping(outages))


def warnings(by_run: Mapping[int, Sequence[RunOutage]], passed: Iterable[Threshold]) -> Iterator[str]:
    """Yield a sentence for each of the longest outages that exceed one of the `passed` thresholds on times."""
    upper_limits = [threshold for threshold in passed if threshold.is_upper_limit]
    limits = [threshold for threshold in upper_limits if threshold.metric in _WHOLE_RECOVERY] or upper_limits
    if not limits:
        return
    lowest_ms = min(threshold.limit for threshold in limits)
    too_long = [
        (number, max(group, key=lambda outage: outage.length_ms), {outage.partition for outage in group})
        for number, outages in by_run.items()
        for group in map(_clearest, _overlapping(outage for outage in outages if outage.length_ms > lowest_ms))
    ]
    too_long.sort(key=lambda entry: -entry[1].length_ms)
    for number, longest, partitions in too_long[:OUTAGES_SHOWN]:
        too_low = (threshold for threshold in limits if threshold.limit < longest.length_ms)
        exceeded = max(too_low, key=lambda threshold: threshold.limit)
        lasted = OutageLasted(tuple(partitions), longest.began_ms, longest.length_ms, longest.is_slow)
        run = f" in run {number}" if len(by_run) > 1 else ""
        end = "" if longest.is_over else " until the scenario ended"
        yield f"{say(lasted)}{run}{end}, although {exceeded.label} passed"
    if len(too_long) > OUTAGES_SHOWN:
        yield f"{len(too_long)} outages in all lasted longer than {readable_ms(lowest_ms)}"


def _clearest(outages: list[RunOutage]) -> list[RunOutage]:
    """Leave out the prober's slow writes if the state shows an outage at the same time."""
    return [outage for outage in outages if not outage.is_slow] or outages


def _overlapping(outages: Iterable[RunOutage]) -> list[list[RunOutage]]:
    """Group the outages that overlap in time."""
    groups: list[list[RunOutage]] = []
    ended_ms = -1.0
    for outage in sorted(outages):
        if outage.began_ms > ended_ms:
            groups.append([])
        groups[-1].append(outage)
        ended_ms = max(ended_ms, outage.ended_ms)
    return groups
