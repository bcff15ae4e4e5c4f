"""Thresholds on metrics, in k6's syntax: `max<500`, `p(95)<=200`, `count==0`.

* A threshold on an unknown metric is rejected before anything runs.
* A threshold fails if its metric has no samples, or lacks one for a fault that the scenario waited for.
* p(N) uses the nearest-rank method, so it is always a measured value. With few samples it equals the maximum, and the
  verdict notes this.
"""

import math
import operator
import re
import statistics
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass

from brokerdemo.observe import metrics as measured
from brokerdemo.observe.metrics import Kind

BUILT_IN: Mapping[str, tuple[Kind, str]] = {
    name: (metric.kind, f"from {metric.begins} until {metric.ends}") for name, metric in measured.BUILT_IN.items()
}
"""The kind and description of each built-in metric, by name."""

_AGGREGATIONS = "min avg med max count rate p(N)"
_EXPRESSION = re.compile(r"\s*(min|avg|med|max|count|rate|p\(\s*(\d+(?:\.\d+)?)\s*\))\s*(<=|>=|==|!=|<|>)\s*(\S+)\s*")
_OPERATORS: Mapping[str, Callable[[float, float], bool]] = {
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
    "==": operator.eq,
    "!=": operator.ne,
}


class ThresholdError(ValueError):
    """A threshold has invalid syntax or an unknown metric. The message suggests a correction."""


@dataclass(frozen=True, slots=True)
class Sample:
    """One measured value, with the run and the fault that it belongs to."""

    value: float
    run: int = 1
    fault: str = ""


@dataclass(frozen=True, slots=True)
class NoValue:
    """A sample that could not be measured, with the reason."""

    why: str
    run: int = 1
    fault: str = ""


@dataclass(frozen=True, slots=True)
class Threshold:
    """A parsed threshold, such as `recovery_ms: p(95)<200`. `expr` keeps the original text for reports."""

    metric: str
    expr: str
    aggregation: str
    percentile: float
    op: str
    limit: float

    @property
    def label(self) -> str:
        """The name of the threshold in reports, such as `recovery_ms max<500`."""
        return f"{self.metric} {self.expr}"

    def impossible(self) -> "Threshold":
        """Return a copy with a limit that no value can meet, for `--self-test`."""
        op, limit = (">", math.inf) if self.op in (">", ">=") else ("<", -math.inf)
        return Threshold(self.metric, f"{self.aggregation}{op}{limit}", self.aggregation, self.percentile, op, limit)


@dataclass(frozen=True, slots=True)
class ThresholdVerdict:
    """The outcome of one threshold. `value` is None without samples; `worst` is the least favourable sample."""

    threshold: Threshold
    value: float | None
    n: int
    passed: bool
    note: str = ""
    worst: Sample | None = None

    def as_json(self) -> dict[str, object]:
        row: dict[str, object] = {
            "metric": self.threshold.metric,
            "expr": self.threshold.expr,
            "value": self.value,
            "n": self.n,
            "passed": self.passed,
        }
        if self.note:
            row["note"] = self.note
        if self.worst is not None:
            row["worst"] = {"run": self.worst.run, "fault": self.worst.fault, "value": self.worst.value}
        return row


def parse_threshold(metric: str, expr: str) -> Threshold:
    """Parse an expression such as `p(95)<200`. Raise ThresholdError if it is invalid."""
    match = _EXPRESSION.fullmatch(expr)
    if match is None:
        raise ThresholdError(
            f"{metric}: {expr!r} is not a threshold: write AGGREGATION OPERATOR NUMBER, as in 'p(95)<200'; "
            f"aggregations are {_AGGREGATIONS}"
        )
    aggregation, percentile, op, number = match.groups()
    try:
        limit = float(number)
    except ValueError:
        hint = re.fullmatch(r"(\d+(?:\.\d+)?)(ms|s|m)", number)
        scale = {"ms": 1, "s": 1000, "m": 60_000}
        advice = f"write {float(hint[1]) * scale[hint[2]]:g}" if hint else "write a plain number"
        raise ThresholdError(f"{metric}: {number!r} in {expr!r} is not a number: {advice}") from None
    if percentile is not None and not 0 < float(percentile) <= 100:
        raise ThresholdError(f"{metric}: p({percentile}) does not exist: write p(0.1) to p(100)")
    return Threshold(
        metric, expr.strip(), re.sub(r"\s", "", aggregation), float(percentile) if percentile else 0.0, op, limit
    )


def parse_flag(text: str) -> Threshold:
    """Parse the value of `--threshold`, such as `recovery_ms:p(95)<200`."""
    metric, colon, expr = text.partition(":")
    if not colon or not metric.strip():
        raise ThresholdError(f"{text!r}: write METRIC:EXPRESSION, as in 'recovery_ms:max<500'")
    return parse_threshold(metric.strip(), expr)


def parse_all(
    declared: Mapping[str, str | Sequence[str]], extra: Iterable[str] = (), *, metrics: Mapping[str, Kind]
) -> tuple[Threshold, ...]:
    """Parse and validate the `declared` thresholds and the `extra` ones from `--threshold`.

    `metrics` are the scenario's custom metrics, which may be used in addition to the built-in ones.
    """
    thresholds: list[Threshold] = []
    for metric, written in declared.items():
        expressions = [str(written)] if isinstance(written, (str, int, float)) else list(written)
        thresholds += [parse_threshold(metric, expr) for expr in expressions]
    thresholds += [parse_flag(text) for text in extra]
    for threshold in thresholds:
        check_known(threshold, metrics)
    return tuple(thresholds)


def check_known(threshold: Threshold, metrics: Mapping[str, Kind]) -> None:
    """Raise ThresholdError if the metric is unknown, or does not support the threshold's aggregation."""
    known: dict[str, Kind] = {name: kind for name, (kind, _) in BUILT_IN.items()} | dict(metrics)
    kind = known.get(threshold.metric)
    if kind is None:
        raise ThresholdError(
            f"{threshold.metric}: nothing records this metric; there are {', '.join(sorted(known))}, "
            f"and a scenario adds its own with metrics={{'{threshold.metric}': 'ms'}}"
        )
    if threshold.aggregation == "rate" and kind != "rate":
        raise ThresholdError(f"{threshold.metric}: 'rate' needs a metric of kind 'rate', not {kind!r}")


def nearest_rank(values: Sequence[float], percentile: float) -> float:
    """Return the smallest value that is greater than or equal to `percentile` percent of the values."""
    ordered = sorted(values)
    # The epsilon keeps p(95) of 20 values at rank 19 despite floating-point rounding.
    rank = math.ceil(percentile / 100 * len(ordered) - 1e-9)
    return ordered[max(rank, 1) - 1]


def aggregate(threshold: Threshold, values: Sequence[float], kind: Kind) -> float:
    """Apply the threshold's aggregation. `count` sums a metric of kind `count`, and counts the samples of others."""
    assert values
    match threshold.aggregation:
        case "min":
            return min(values)
        case "max":
            return max(values)
        case "avg":
            return statistics.fmean(values)
        case "med":
            return statistics.median(values)
        case "rate":
            return sum(1 for value in values if value) / len(values)
        case "count":
            return sum(values) if kind == "count" else len(values)
        case _:
            return nearest_rank(values, threshold.percentile)


def judge(
    threshold: Threshold, samples: Sequence[Sample], kind: Kind, missing: Sequence[NoValue] = ()
) -> ThresholdVerdict:
    """Evaluate a threshold against the samples. It fails if there are none, or if any are `missing`."""
    notes = [_missing_note(missing, len(samples))] if missing else []
    if not samples:
        return ThresholdVerdict(
            threshold, None, 0, passed=False, note="; ".join(notes) or "nothing in the run measured it"
        )
    values = [sample.value for sample in samples]
    value = aggregate(threshold, values, kind)
    if threshold.percentile and is_maximum(values, threshold.percentile):
        notes.append(f"{threshold.aggregation} of {len(values)} = max")
    pick = min if threshold.op in (">", ">=") else max
    worst = pick(samples, key=lambda sample: sample.value)
    passed = not missing and _OPERATORS[threshold.op](value, threshold.limit)
    return ThresholdVerdict(threshold, value, len(values), passed, "; ".join(notes), worst)


def _missing_note(missing: Sequence[NoValue], measured: int) -> str:
    first = missing[0]
    of = f"{len(missing)} of {measured + len(missing)} values missing"
    return f"{of}: run {first.run}{f', fault {first.fault}' if first.fault else ''}: {first.why}"


def is_maximum(values: Sequence[float], percentile: float) -> bool:
    """Return True if there are several values and this percentile equals their maximum."""
    return len(values) > 1 and nearest_rank(values, percentile) == max(values)


def summary(samples: Sequence[Sample], kind: Kind) -> dict[str, object]:
    """Return a metric's entry for result.json: n, min, med, p95, max and unit, plus `total` or `rate` by kind."""
    values = [sample.value for sample in samples]
    if not values:
        return {"n": 0, "unit": kind}
    row: dict[str, object] = {
        "n": len(values),
        "min": min(values),
        "med": statistics.median(values),
        "p95": nearest_rank(values, 95),
        "max": max(values),
        "unit": kind,
    }
    if kind == "count":
        row["total"] = sum(values)
    if kind == "rate":
        row["rate"] = sum(1 for value in values if value) / len(values)
    return row
