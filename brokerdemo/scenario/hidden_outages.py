"""Applies a scenario's limit on outages to those that its metrics have missed.

A metric covers only the faults that the scenario waits for, or only the prober's topic. The outages here come from the
cluster's model, so they cover every partition for as long as the scenario's function runs.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.events import JSON
from brokerdemo.observe.model.cluster_model import ClusterModel
from brokerdemo.observe.model.outages import Cause
from brokerdemo.observe.model.state import State
from brokerdemo.observe.statements.types import OutageLasted
from brokerdemo.observe.statements.wording import say
from brokerdemo.scenario.run import Run, RunOutage
from brokerdemo.scenario.thresholds import Sample, Threshold, judge

_WHOLE_RECOVERY: Final = ("writable_ms", "unavailable_ms", "replicated_ms", "first_ack_ms", "recovery_ms")
"""The metrics that a reader takes for the length of an outage, the closest first. The others time something else."""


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


def limits_among(thresholds: Iterable[Threshold]) -> list[Threshold]:
    """Return the thresholds that limit outages: the upper limits on the first such metric that has any."""
    limits = [threshold for threshold in thresholds if threshold.is_upper_limit and not threshold.is_ratio]
    by_metric = ([limit for limit in limits if limit.metric == metric] for metric in _WHOLE_RECOVERY)
    return next(filter(None, by_metric), [])


def why_exceeded(limit: Threshold, runs: Sequence[Run]) -> str:
    """Return a sentence if a threshold would fail, had the scenario measured every outage. Otherwise return "".

    An outage that is longer than each value of its run counts as a further value, so `min` still judges the best one.
    """
    samples: list[Sample] = []
    missed: list[tuple[OutageLasted, int, bool]] = []
    for run in runs:
        samples += run.samples_of(limit.metric, limit.fault_kind)
        if limit.fault_kind not in ("", run.kind_of("")):
            continue  # a limit for one kind of fault says nothing about the outages of the others
        known_ms = max((sample.value for sample in run.samples_of(limit.metric)), default=0)
        outages = [outage for group in _overlapping(run.outages) for outage in _clearest(group)]
        for group in _overlapping(outage for outage in outages if outage.length_ms > known_ms):
            longest = max(group, key=lambda outage: outage.length_ms)
            partitions = tuple({outage.partition for outage in group})
            lasted = OutageLasted(partitions, longest.began_ms, longest.length_ms, longest.is_slow)
            missed.append((lasted, run.number, longest.is_over))
            samples.append(Sample(longest.length_ms))
    if not missed or judge(limit, samples, "ms").passed:
        return ""
    lasted, number, is_over = max(missed, key=lambda entry: entry[0].ms)
    where = f" in run {number}" if len(runs) > 1 else ""
    return f"{say(lasted)}{where}{'' if is_over else ' until the run ended'}, which exceeds {limit.label}"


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
