"""Thresholds on metrics, in k6's syntax: `max<500`, `p(95)<=200ms`, `count==0`, and `ratio<1.3` for a comparison.

* A threshold on an unknown metric, or one that cannot fail as its author meant, is rejected before anything runs.
* A threshold fails if its metric has no samples, or lacks one for a fault that the scenario waited for.
* p(N) uses the nearest-rank method, so it is always a measured value. With few samples it equals the maximum, and the
  verdict notes this.
"""

import math
import operator
import re
import statistics
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from itertools import accumulate
from typing import Final

from brokerdemo.faults.kinds import GROUPS
from brokerdemo.observe.metrics import BUILT_IN, OF_ALERTS, OF_GROUPS, Kind
from brokerdemo.scenario.intervals import Estimate

RATIO: Final = "ratio"
_AGGREGATIONS = "min avg med max count rate ratio p(N)"
_EXPRESSION = re.compile(
    r"\s*(?P<aggregation>min|avg|med|max|count|rate|ratio|p\s*\(\s*(?P<rank>\d+(\.\d+)?)\s*\)|p(?P<bare_rank>\d+))"
    r"\s*(?P<op><=|>=|==|!=|<|>)\s*(?P<number>\S+?)\s*(?P<unit>ms|s|m|%)?\s*"
)
_NAME = re.compile(
    r"(?P<metric>.*?)(\{\s*(?P<fault_kind>[^{}]*?)\s*((?<=[{\s,])(?P<tag>group|alert)=(?P<of>.+?)\s*)?\})?", re.DOTALL
)
_UNITS: Final[Mapping[str, int | Decimal]] = {"": 1, "ms": 1, "s": 1000, "m": 60_000, "%": Decimal("0.01")}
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
    period_ms: float | None = None
    """If the value is a share of some time: the length of that time."""
    spread: tuple[tuple[float, int], ...] = ()
    """If it stands for many records: each value, with its number of records. `value` is then the greatest."""


@dataclass(frozen=True, slots=True)
class NoValue:
    """A sample that could not be measured, with the reason."""

    why: str
    run: int = 1
    fault: str = ""
    at_least_ms: float | None = None
    """If it is the length of something that had not ended: how long that had lasted."""
    is_judged: bool = True
    """False if its absence is no evidence against the threshold."""

    def as_json(self) -> dict[str, object]:
        return {"fault": self.fault, "why": self.why} | ({"at_least_ms": self.at_least_ms} if self.at_least_ms else {})


@dataclass(frozen=True, slots=True)
class Threshold:
    """A parsed threshold, such as `recovery_ms: p(95)<200`. `expr` keeps the original text for reports."""

    metric: str
    expr: str
    aggregation: str
    percentile: float
    op: str
    limit: float
    unit: str = ""
    """The unit in which the limit was written. `limit` is converted already."""
    fault_kind: str = ""
    """If set, only the values of this kind of fault count."""

    @property
    def group(self) -> str:
        """The user's consumer group that the threshold is about, or "". It is a part of `metric`."""
        return self.metric.partition("{group=")[2].removesuffix("}")

    @property
    def alert(self) -> str:
        """The name of the alert that the threshold is about, or "". It is a part of `metric`."""
        return self.metric.partition("{alert=")[2].removesuffix("}")

    @property
    def name(self) -> str:
        """The metric as it was written, such as `writable_ms{kill}`."""
        if self.fault_kind and (self.group or self.alert):
            return self.metric.replace("{", f"{{{self.fault_kind},", 1)
        return f"{self.metric}{{{self.fault_kind}}}" if self.fault_kind else self.metric

    @property
    def label(self) -> str:
        """The name of the threshold in reports, such as `recovery_ms max<500`."""
        return f"{self.name} {self.expr}"

    @property
    def is_ratio(self) -> bool:
        return self.aggregation == RATIO

    @property
    def is_upper_limit(self) -> bool:
        return self.op in ("<", "<=")

    def is_met_by(self, value: float) -> bool:
        return _OPERATORS[self.op](value, self.limit)

    def impossible(self) -> Threshold:
        """Return a copy with a limit that no value can meet, for `--self-test`."""
        op, limit = (">", math.inf) if self.op in (">", ">=") else ("<", -math.inf)
        return replace(self, expr=f"{self.aggregation}{op}{limit}", op=op, limit=limit)


@dataclass(frozen=True, slots=True)
class ThresholdVerdict:
    """The outcome of one threshold. `value` is None without samples; `worst` is the least favourable sample."""

    threshold: Threshold
    value: float | None
    n: int
    passed: bool
    note: str = ""
    worst: Sample | None = None
    is_judged: bool = True
    """False if there is too little evidence for either verdict. Such a threshold has not `passed`."""
    ratio: Estimate | None = None

    @property
    def has_failed(self) -> bool:
        return self.is_judged and not self.passed

    def as_json(self) -> dict[str, object]:
        row: dict[str, object] = {
            "metric": self.threshold.name,
            "expr": self.threshold.expr,
            "value": finite(self.value),
            "n": self.n,
            "passed": self.passed if self.is_judged else None,
        }
        if self.note:
            row["note"] = self.note
        if self.worst is not None:
            row["worst"] = {"run": self.worst.run, "fault": self.worst.fault, "value": self.worst.value}
        if self.ratio is not None:
            row["interval"] = [finite(self.ratio.low), finite(self.ratio.high)]
        return row


def for_group(metric: str, group: str) -> str:
    """Return the name under which a metric of a user's consumer group is recorded."""
    return f"{metric}{{group={group}}}"


def for_alert(metric: str, alert: str) -> str:
    """Return the name under which a metric of one alert is recorded, or that of all alerts."""
    return f"{metric}{{alert={alert}}}" if alert else metric


def without_tags(name: str) -> str:
    return name.partition("{")[0]


def finite(value: float | None) -> float | None:
    """Replace infinity, which JSON lacks, by None."""
    return value if value is not None and math.isfinite(value) else None


def parse_threshold(name: str, expr: str) -> Threshold:
    """Parse an expression such as `p(95)<200` on a metric. Raise ThresholdError if it is invalid."""
    parts, named = _EXPRESSION.fullmatch(expr), _NAME.fullmatch(name)
    assert named is not None
    if parts is None:
        raise ThresholdError(
            f"{name}: {expr!r} is not a threshold: write AGGREGATION OPERATOR NUMBER, as in 'p(95)<200'; "
            f"aggregations are {_AGGREGATIONS}"
        )
    unit, rank = parts["unit"] or "", parts["rank"] or parts["bare_rank"]
    try:
        limit = float(Decimal(parts["number"]) * _UNITS[unit])  # not in floats, in which 7% is more than 0.07
    except ArithmeticError:
        limit = math.nan
    if not math.isfinite(limit):
        raise ThresholdError(f"{name}: {parts['number'] + unit!r} in {expr!r} is not a number: write one such as 1500")
    if rank is not None and not 0 < float(rank) <= 100:
        raise ThresholdError(f"{name}: p({rank}) does not exist: write p(0.1) to p(100)")
    if rank is not None and 0.5 <= float(rank) < 1:  # as a percentile, it would let nearly any result pass
        raise ThresholdError(f"{name}: p({rank}) looks like a quantile: write it as a percentile, such as p(99)")
    metric, tag, fault_kind = named["metric"], named["tag"], (named["fault_kind"] or "").rstrip(", ")
    if tag == "alert" and metric not in OF_ALERTS:
        raise ThresholdError(f"{name}: the metrics of an alert are {' and '.join(OF_ALERTS)}")
    if tag == "group" and metric not in OF_GROUPS:
        raise ThresholdError(f"{name}: of your own group, the brokers can measure only {', '.join(OF_GROUPS)}")
    if fault_kind not in GROUPS and (fault_kind or (name != metric and not tag)):
        raise ThresholdError(f"{name}: there is no such kind of fault; there are {', '.join(GROUPS)}")
    return Threshold(
        metric=f"{metric}{{{tag}={named['of']}}}" if tag else metric,
        expr=expr.strip(),
        aggregation=f"p({rank})" if rank else parts["aggregation"],
        percentile=float(rank or 0),
        op=parts["op"],
        limit=limit,
        unit=unit,
        fault_kind=fault_kind,
    )


def parse_flag(text: str) -> Threshold:
    """Parse the value of `--threshold`, such as `recovery_ms:p(95)<200`."""
    metric, colon, expr = text.rpartition(":")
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
        kind_of(without_tags(metric), metrics)  # a misspelt name is refused even without a limit
        expressions = [str(written)] if isinstance(written, (str, int, float)) else list(written)
        thresholds += [parse_threshold(metric, expr) for expr in expressions]
    thresholds += [parse_flag(text) for text in extra]
    for threshold in thresholds:
        if mistake := _mistake_in(threshold, kind_of(threshold.metric, metrics)):
            raise ThresholdError(f"{threshold.name}: {mistake}")
    return tuple(dict.fromkeys(thresholds))


def kind_of(metric: str, own: Mapping[str, Kind]) -> Kind:
    """Return the kind of one of a scenario's `own` metrics, or of a built-in one. Raise ThresholdError for another."""
    if metric in own:
        return own[metric]
    if without_tags(metric) in BUILT_IN:
        return BUILT_IN[without_tags(metric)].kind
    raise ThresholdError(
        f"{metric}: nothing records this metric; there are {', '.join(sorted({*BUILT_IN, *own}))}, "
        f"and a scenario adds its own with metrics={{'{metric}': 'ms'}}"
    )


def _mistake_in(threshold: Threshold, kind: Kind) -> str:
    """Return why a threshold does not suit a metric of this kind, or an empty string."""
    unit, written = unit_of(threshold.aggregation, kind), threshold.expr.partition(threshold.op)[2].strip()
    if threshold.aggregation == "rate" and kind != "rate":
        return f"'rate' needs a metric of kind 'rate', not {kind!r}"
    if threshold.aggregation == "count" and kind == "ms" and threshold.is_upper_limit:
        return f"`{threshold.expr}` limits the number of values; to limit the time, write `max{threshold.op}{written}`"
    if threshold.is_ratio and (threshold.op in ("==", "!=") or threshold.limit <= 0):
        return "a ratio needs `<` or `>` and a positive limit, as in `ratio<1.3`"
    if threshold.unit and unit != ("%" if threshold.unit == "%" else "ms"):
        return f"`{threshold.aggregation}` of this metric is not measured in {threshold.unit}"
    if unit == "%" and not 0 <= threshold.limit <= 1:
        return f"a rate lies between 0 and 1; write `{written}%` for a percentage"
    return ""


def unit_of(aggregation: str, kind: Kind) -> str:
    """Return the unit of an aggregated metric: `ms`, `%`, or an empty string for a plain number."""
    if aggregation == "rate":
        return "%"
    return "ms" if kind == "ms" and aggregation not in ("count", RATIO) else ""


def counts_of(samples: Iterable[Sample]) -> Counter[float]:
    """Return how often each value was measured."""
    counts = Counter[float]()
    for sample in samples:
        for value, times in sample.spread or [(sample.value, 1)]:
            counts[value] += times
    return counts


def nearest_rank(values: Sequence[float] | Counter[float], percentile: float) -> float:
    """Return the smallest value that is greater than or equal to `percentile` percent of the values."""
    counts = Counter(values)
    ordered = sorted(counts)
    # The epsilon keeps p(95) of 20 values at rank 19 despite floating-point rounding.
    rank = math.ceil(percentile / 100 * counts.total() - 1e-9)
    return ordered[bisect_left(list(accumulate(counts[value] for value in ordered)), rank)]


def aggregate(aggregation: str, samples: Sequence[Sample], kind: Kind) -> float:
    """Reduce the samples to one number. `count` sums a metric of kind `count`, and counts the samples of others."""
    values, counts = [sample.value for sample in samples], counts_of(samples)
    assert values
    match aggregation:
        case "min":
            return min(counts)
        case "max":
            return max(values)
        case "avg":
            return statistics.fmean(counts.keys(), counts.values())
        case "med":
            return nearest_rank(counts, 50) if samples[0].spread else statistics.median(values)
        case "rate":  # a value between 0 and 1 is a share already, and any other counts as true
            shares = [value if 0 <= value <= 1 else 1 for value in values]
            return statistics.fmean(shares, [sample.period_ms or 1 for sample in samples])
        case "count":
            return sum(values) if kind == "count" else counts.total()
        case _:
            return nearest_rank(counts, float(aggregation.strip("p()")))


def judge(
    threshold: Threshold, samples: Sequence[Sample], kind: Kind, missing: Sequence[NoValue] = ()
) -> ThresholdVerdict:
    """Evaluate a threshold against the samples. It fails if there are none, or if any are `missing`."""
    notes = [missing_note(missing, len(samples))] if missing else []
    if not samples and not missing and threshold.fault_kind:
        note = f"there was no fault of the kind {threshold.fault_kind}"
        return ThresholdVerdict(threshold, None, 0, passed=False, note=note, is_judged=False)
    is_undecided = bool(missing) and not any(it.is_judged for it in missing)
    if not samples:
        note = "; ".join(notes) or "nothing in the run measured it"
        return ThresholdVerdict(threshold, None, 0, passed=False, note=note, is_judged=not is_undecided)
    value = aggregate(threshold.aggregation, samples, kind)
    counts = counts_of(samples)
    if threshold.percentile and is_maximum(counts, threshold.percentile):
        notes.append(f"{threshold.aggregation} of {counts.total()} = max")
    pick = min if threshold.op in (">", ">=") else max
    worst = pick(samples, key=lambda sample: sample.value)
    passed = not missing and threshold.is_met_by(value)
    is_judged = not (is_undecided and threshold.is_met_by(value))
    return ThresholdVerdict(threshold, value, counts.total(), passed, "; ".join(notes), worst, is_judged)


def missing_note(missing: Sequence[NoValue], measured: int) -> str:
    first = max(missing, key=lambda it: (it.is_judged, it.at_least_ms or 0))
    of = f"{len(missing)} of {measured + len(missing)} values missing"
    return f"{of}: run {first.run}{f', fault {first.fault}' if first.fault else ''}: {first.why}"


def is_maximum(counts: Counter[float], percentile: float) -> bool:
    """Return True if there are several values and this percentile equals their maximum."""
    return counts.total() > 1 and nearest_rank(counts, percentile) == max(counts)


def summary(samples: Sequence[Sample], kind: Kind) -> dict[str, object]:
    """Return a metric's entry for result.json: n, min, med, p95, max and unit, plus `total` or `rate` by kind."""
    if not samples:
        return {"n": 0, "unit": kind}
    aggregations = {"min": "min", "med": "med", "p95": "p(95)", "max": "max"}
    aggregations |= {"count": {"total": "count"}, "rate": {"rate": "rate"}}.get(kind, {})
    values = {key: aggregate(aggregation, samples, kind) for key, aggregation in aggregations.items()}
    return {"n": counts_of(samples).total(), **values, "unit": kind}


def number(value: float, unit: str = "", thresholds: Iterable[Threshold] = ()) -> str:
    """Format a number without its unit. It gets three digits, or as many as it takes to agree with the thresholds."""
    if not math.isfinite(value):
        return str(value)
    scale = 100 if unit == "%" else 1
    checks: list[Callable[[float], bool]] = [threshold.is_met_by for threshold in thresholds]
    if unit == "%":
        checks.append(lambda share: share == 1)  # almost always is not always
    leading = math.floor(math.log10(abs(value * scale))) + 1 if value else 1
    for decimals in range(max(0, 3 - leading), 330):
        text = f"{value * scale:.{decimals}f}"
        if all(check(float(Decimal(text) / scale)) == check(value) for check in checks):
            break
    else:
        text = repr(value * scale)
    return text.rstrip("0").rstrip(".") if "." in text else text


def shown(value: float | None, unit: str = "", thresholds: Iterable[Threshold] = ()) -> str:
    """Format a value as `number` does, with its unit. The result can be typed as the limit of a threshold."""
    if value is None:
        return "no value"
    return number(value, unit, thresholds) + {"ms": " ms", "%": "%", "": ""}[unit]
