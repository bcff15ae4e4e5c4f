"""Compares the runs of a variant or a checkout with those of its baseline, pair by pair.

The two runs of a pair have the same number, so they make the same random choices, and one follows the other.
"""

import math
import statistics
from collections.abc import Sequence
from typing import Final, NamedTuple

from brokerdemo.observe.metrics import Kind
from brokerdemo.scenario.failover_stages import STAGES
from brokerdemo.scenario.intervals import Estimate, ratio_of, ratio_of_means
from brokerdemo.scenario.run import Run
from brokerdemo.scenario.thresholds import Threshold, ThresholdVerdict, aggregate, missing_note, number

type Pairs = Sequence[tuple[Run, Run]]
"""Each run, with the baseline's run of the same number."""
PAIRS_MIN: Final = 8
"""Fewer pairs give no interval, however clear they are."""
STEADY_SPREAD: Final = 1.25
"""A count is steady if its greatest value on each side is at most so many times its least."""
STAGE_METRICS: Final = ("recovery_ms", "writable_ms", "first_ack_ms", "unavailable_ms")
"""The metrics that span the stages of a failover."""


class StageChange(NamedTuple):
    stage: str
    before_ms: float
    after_ms: float
    growth_ms: float
    """The median of the pairs' differences, which other load changes less than the difference of the medians."""


def paired(runs: Sequence[Run], baseline: Sequence[Run]) -> Pairs:
    by_number = {run.number: run for run in baseline if run.is_complete}
    return [(run, by_number[run.number]) for run in runs if run.is_complete and run.number in by_number]


def ratio(
    pairs: Pairs, metric: str, kind: Kind, fault_kind: str = "", limit: float = math.inf
) -> tuple[Estimate | None, int]:
    """Return the ratio and its number of pairs. A run that has several values counts with their total or mean.

    The typical ratio within a pair is robust against a busy moment, because it discounts the unusual runs. For a rate,
    a count that varies, or a time that is sometimes 0, those runs are what matters. They get the ratio of the means.
    """
    aggregation = "avg" if kind == "ms" else kind
    samples = [[run.samples_of(metric, fault_kind) for run in pair] for pair in pairs]
    values = [(aggregate(aggregation, a, kind), aggregate(aggregation, b, kind)) for a, b in samples if a and b]
    telling = [pair for pair in values if any(pair)]  # two zeros fit every ratio
    if not telling or min(map(min, telling)) < 0:
        return None, len(values)
    is_steady = all(max(side) <= STEADY_SPREAD * min(side) for side in zip(*values, strict=True))
    is_typical = all(map(all, telling)) and (kind == "ms" or (kind == "count" and is_steady))
    return ratio_of(telling, limit) if is_typical else ratio_of_means(telling), len(values)


def judge_ratio(threshold: Threshold, pairs: Pairs, kind: Kind) -> ThresholdVerdict:
    """Pass if the whole interval meets the limit, and fail if none of it does. Otherwise judge nothing.

    A missing value fails, as for any threshold, unless it is the baseline that lacks it.
    """
    metric, fault_kind = threshold.metric, threshold.fault_kind
    estimate, n = ratio(pairs, metric, kind, fault_kind, threshold.limit)

    def verdict(note: str, *, passed: bool = False, is_judged: bool = True) -> ThresholdVerdict:
        value = estimate.value if estimate else None
        return ThresholdVerdict(threshold, value, n, passed, note, is_judged=is_judged, ratio=estimate)

    if missing := [value for run, _ in pairs for value in run.missing_of(metric, fault_kind)]:
        return verdict(missing_note(missing, n))
    if missing := [value for _, run in pairs for value in run.missing_of(metric, fault_kind)]:
        return verdict(f"in the baseline, {missing_note(missing, n)}", is_judged=False)
    if estimate is None:
        why = "values that are all 0, or negative, have no ratio; limit the value, or raise --repeat"
        return verdict(why if n else "no pair of runs has measured it", is_judged=False)
    interval = f"{estimate.confidence:.0%} interval {interval_text(estimate, '', [threshold])}"
    ends_met = [threshold.is_met_by(estimate.low), threshold.is_met_by(estimate.high)]
    if all(ends_met):
        return verdict(interval, passed=True)
    if any(ends_met):
        return verdict(interval, is_judged=False)
    changes = stage_changes(pairs, fault_kind) if kind == "ms" and metric in STAGE_METRICS else []
    if changes and threshold.is_upper_limit and (most := max(changes, key=lambda it: it.growth_ms)).growth_ms > 0:
        grown = f"the stage `{most.stage}` has grown from {number(most.before_ms)} to {number(most.after_ms)} ms"
        return verdict(f"{interval}; {grown}")
    return verdict(interval)


def needs_more_pairs(verdict: ThresholdVerdict, pairs: Pairs) -> bool:
    """Return True if further runs could decide a threshold."""
    threshold = verdict.threshold
    if verdict.is_judged or any(run.missing_of(threshold.metric, threshold.fault_kind) for _, run in pairs):
        return False
    return verdict.ratio is not None or verdict.n == 0


def interval_text(estimate: Estimate, unit: str = "", thresholds: Sequence[Threshold] = ()) -> str:
    return f"{number(estimate.low, unit, thresholds)} to {number(estimate.high, unit, thresholds)}"


def stage_changes(pairs: Pairs, fault_kind: str = "") -> list[StageChange]:
    """Return each stage's median in the baseline and here, or nothing if no pair has had a failover in both runs."""
    failovers = [(run.failovers(fault_kind), baseline.failovers(fault_kind)) for run, baseline in pairs]
    failovers = [pair for pair in failovers if all(pair)]
    changes = []
    for stage in STAGES if failovers else ():
        after_ms = [statistics.fmean(stages[stage] for stages in ours) for ours, _ in failovers]
        before_ms = [statistics.fmean(stages[stage] for stages in theirs) for _, theirs in failovers]
        growth_ms = statistics.median(after - before for after, before in zip(after_ms, before_ms, strict=True))
        changes.append(StageChange(stage, statistics.median(before_ms), statistics.median(after_ms), growth_ms))
    return changes
