"""The table of some results, with a row for each variant, or for each kind of fault of a soak.

The terminal, the Markdown summary, the HTML report and the picture all show this one table. A column is headed by a
metric and an aggregation, so its values can be typed as thresholds.
"""

import statistics
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from brokerdemo.common.visible_text import visible_line
from brokerdemo.faults.kinds import GROUPS
from brokerdemo.observe.metrics import OF_READERS, Kind
from brokerdemo.observe.statements.conditions import grouped
from brokerdemo.scenario import comparison
from brokerdemo.scenario.failover_stages import STAGES, Stages
from brokerdemo.scenario.intervals import CONFIDENCE, CONFIDENCE_MIN, Estimate, median_of_runs
from brokerdemo.scenario.result import Result
from brokerdemo.scenario.run import INTERRUPTED
from brokerdemo.scenario.thresholds import RATIO, Threshold, aggregate, missing_note, shown, unit_of, without_tags

MISSING: Final = "missing"
NOT_ENDED: Final = "not ended"
_USUAL_AGGREGATION: Final[dict[Kind, str]] = {"ms": "med", "count": "count", "rate": "rate"}


class Column(NamedTuple):
    """The two lines of a column's heading."""

    name: str
    aggregation: str = ""
    is_text: bool = False


class Row(NamedTuple):
    """One row. The numbers are those of the table's main metric."""

    result: Result
    fault_kind: str
    labels: list[str]
    """The cells that say which row this is."""
    cells: list[str]
    """The other cells."""
    median: Estimate | None
    worst: float | None
    unended_ms: float | None
    """The longest time that something had lasted without an end."""
    stages: Stages | None
    """The median of each stage, if there has been a failover."""


class Table(NamedTuple):
    metric: str
    """The main metric, which has the interval and the picture."""
    kind: Kind
    label_names: list[str]
    columns: list[Column]
    rows: list[Row]
    notes: list[str]
    """Why values are missing."""

    def by_scenario(self) -> dict[str, tuple[Row, ...]]:
        return dict(grouped((row.result.scenario.name, row) for row in self.rows))


class _Source(NamedTuple):
    """The values of one row."""

    result: Result
    fault_kind: str = ""

    def has(self, metric: str) -> bool:
        return bool(self.result.samples_of(metric, self.fault_kind) or self.result.missing_of(metric, self.fault_kind))

    def thresholds(self, metric: str, *, of_ratio: bool = False) -> list[Threshold]:
        on_metric = (threshold for threshold in self.result.scenario.thresholds if threshold.metric == metric)
        return [it for it in on_metric if it.is_ratio == of_ratio and it.fault_kind in ("", self.fault_kind)]

    def cell(self, metric: str, aggregation: str, *, counts_missing: bool = True) -> str:
        if aggregation == RATIO:
            ratio = self.ratio(metric)
            return shown(ratio.value, "", self.thresholds(metric, of_ratio=True)) if ratio else self._no_ratio(metric)
        samples = self.result.samples_of(metric, self.fault_kind)
        missing = self.result.missing_of(metric, self.fault_kind)
        unended = self.unended_ms(metric)
        if unended and aggregation == "max":
            return f">{shown(max(unended + self.values(metric)), 'ms')}"
        if not samples and unended:
            return f">{shown(min(unended), 'ms')} ({NOT_ENDED})"
        if not samples:
            return MISSING if missing and counts_missing else ""
        kind = self.result.scenario.kind_of(metric)
        text = shown(aggregate(aggregation, samples, kind), unit_of(aggregation, kind), self.thresholds(metric))
        counts = {NOT_ENDED: len(unended), MISSING: len(missing) - len(unended)}
        lacking = ", ".join(f"{count} {word}" for word, count in counts.items() if count)
        return f"{text} ({lacking})" if lacking and counts_missing else text

    def unended_ms(self, metric: str) -> list[float]:
        return [it.at_least_ms for it in self.result.missing_of(metric, self.fault_kind) if it.at_least_ms]

    def median(self, metric: str) -> Estimate | None:
        """Return the median. It has no confidence if the longest values are lacking, because they have not ended."""
        runs = [run.samples_of(metric, self.fault_kind) for run in self.result.measured_runs]
        if not any(runs):
            return None
        median = median_of_runs([[aggregate("med", [it], "ms") for it in run] for run in runs if run])
        return median._replace(confidence=0) if self.unended_ms(metric) else median

    def ratio(self, metric: str) -> Estimate | None:
        limits = [threshold.limit for threshold in self.thresholds(metric, of_ratio=True) if threshold.limit > 0]
        kind = self.result.scenario.kind_of(metric)
        return comparison.ratio(self.result.pairs, metric, kind, self.fault_kind, *limits[:1])[0]

    def _no_ratio(self, metric: str) -> str:
        return MISSING if self.result.baseline and self.has(metric) else ""

    def values(self, metric: str) -> list[float]:
        return [sample.value for sample in self.result.samples_of(metric, self.fault_kind)]

    def stages(self, metric: str) -> Stages | None:
        """Return the median stages of the faults that have a value of this metric, or else of all failovers."""
        if not self.values(metric):
            return None
        runs, no_failover = self.result.measured_runs, dict.fromkeys(STAGES, 0.0)
        timed = [(run, it.fault) for run in runs for it in run.samples_of(metric, self.fault_kind) if it.fault]
        failovers = [run.stages.get(fault, no_failover) for run, fault in timed]
        failovers = failovers or [stages for run in runs for stages in run.failovers(self.fault_kind)]
        medians = {stage: statistics.median(it[stage] for it in failovers) for stage in STAGES if failovers}
        if not any(medians.values()):
            return None
        if metric != "writable_ms":
            return medians
        # The medians of the parts need not add up to the median of the whole, but a bar should end there.
        scale = statistics.median(self.values(metric)) / sum(medians.values())
        return {stage: ms * scale for stage, ms in medians.items()} if scale else None


def tables_of(results: Sequence[Result]) -> list[Table]:
    """Return the table of these results. Scenarios that have different main metrics get separate tables."""
    if len(results) == 1 and results[0].soak:
        return [table_by_fault_kind(results[0])]
    by_metric: dict[str, list[_Source]] = {}
    for result in results:
        same_scenario = [other for other in results if other.scenario.story is result.scenario.story]
        by_metric.setdefault(_main_metric(same_scenario), []).append(_Source(result))
    return [_table(metric, sources) for metric, sources in by_metric.items()]


def table_by_fault_kind(result: Result) -> Table:
    kinds = {kind for run in result.measured_runs for kind in run.fault_kinds.values()}
    sources = [_Source(result, kind) for kind in GROUPS if kind in kinds]
    return _table(_main_metric([result]), sources or [_Source(result)])


def _main_metric(results: Sequence[Result]) -> str:
    """Return what a scenario is about: the metric of its first ratio, or else its first time."""
    scenario = results[-1].scenario  # a baseline has no ratio
    measured = {metric for result in results for run in result.runs for metric in (*run.samples, *run.missing)}
    named = [*(threshold.metric for threshold in scenario.thresholds), *scenario.metrics]
    candidates = [
        *(threshold.metric for threshold in scenario.thresholds if threshold.is_ratio),
        *(metric for metric in named if without_tags(metric) in OF_READERS and scenario.kind_of(metric) == "ms"),
        *(metric for metric in named if scenario.kind_of(metric) == "ms"),
        *(["writable_ms"] if "writable_ms" in measured else []),
        *scenario.metrics,
        *named,
    ]
    return next(iter(candidates), "writable_ms")


def _table(metric: str, sources: Sequence[_Source]) -> Table:
    kind = sources[0].result.scenario.kind_of(metric)
    medians = [source.median(metric) if kind != "rate" else None for source in sources]
    cells = _sample_sizes(sources)
    first = "rate" if kind == "rate" else "med"
    cells[Column(metric, first)] = [source.cell(metric, first) or MISSING for source in sources]
    cells |= _intervals(metric, kind, sources, medians)
    for aggregation in _further_aggregations(metric, kind, sources):
        cells[Column("", aggregation)] = [source.cell(metric, aggregation, counts_missing=False) for source in sources]
    cells |= _ratios(metric, sources)
    for column in _other_columns(metric, sources):
        cells[column] = [source.cell(column.name, column.aggregation) for source in sources]
    if not _are_fault_kinds(sources):
        cells[Column("verdict", is_text=True)] = [verdict_word(source.result) for source in sources]
    labels = _labels(sources)
    rows = [
        Row(
            *source,
            labels=[visible_line(column[at]) for column in labels.values()],
            cells=[column[at] for column in cells.values()],
            median=medians[at],
            worst=max(source.values(metric), default=None),
            unended_ms=max(source.unended_ms(metric), default=None),
            stages=source.stages(metric if metric in comparison.STAGE_METRICS else "writable_ms"),
        )
        for at, source in enumerate(sources)
    ]
    return Table(metric, kind, list(labels), list(cells), rows, _notes(metric, sources))


def _are_fault_kinds(sources: Sequence[_Source]) -> bool:
    """Return whether the rows are the kinds of fault of one soak, and not results with a verdict each."""
    return any(source.fault_kind for source in sources)


def _sample_sizes(sources: Sequence[_Source]) -> dict[Column, list[str]]:
    """Return the column with the number of faults, or with that of runs if the rows differ in it."""
    if _are_fault_kinds(sources):
        return {Column("faults"): [str(_faults_of(source)) for source in sources]}
    counts = [str(len(source.result.measured_runs)) for source in sources]
    return {Column("runs"): counts} if len(set(counts)) > 1 else {}


def _further_aggregations(metric: str, kind: Kind, sources: Sequence[_Source]) -> Iterator[str]:
    """Yield the aggregations of the main metric that say more than its first column."""
    has_several = any(len(source.values(metric) + source.unended_ms(metric)) > 1 for source in sources)
    if kind != "rate" and (has_several or metric == "delivery_ms"):
        yield from ["p(99)"] if metric == "delivery_ms" else []
        yield "max"
    has_several_per_run = any(len(source.values(metric)) > len(source.result.measured_runs) for source in sources)
    if kind == "count" and has_several_per_run:
        yield "count"


def _faults_of(source: _Source) -> int:
    return sum(list(run.fault_kinds.values()).count(source.fault_kind) for run in source.result.measured_runs)


def _labels(sources: Sequence[_Source]) -> dict[str, list[str]]:
    """Return the columns that tell the rows of one scenario apart."""
    if _are_fault_kinds(sources):
        return {"fault": [source.fault_kind for source in sources]}
    results = [source.result for source in sources]
    names = dict.fromkeys(name for result in results for name in result.scenario.variant)
    labels = {name: [result.scenario.variant.get(name, "") for result in results] for name in names}
    if any(result.checkout for result in results):
        labels["checkout"] = [result.checkout or "here" for result in results]
    return labels


def _intervals(
    metric: str, kind: Kind, sources: Sequence[_Source], medians: Sequence[Estimate | None]
) -> dict[Column, list[str]]:
    usable = [median if median and median.confidence >= CONFIDENCE_MIN else None for median in medians]
    if not any(usable):
        return {}
    confidence = min(median.confidence for median in usable if median)
    cells = [
        comparison.interval_text(median, unit_of("med", kind), source.thresholds(metric)) if median else ""
        for source, median in zip(sources, usable, strict=True)
    ]
    return {Column("", f"{int(confidence * 100)}% interval"): cells}


def _ratios(metric: str, sources: Sequence[_Source]) -> dict[Column, list[str]]:
    if not any(source.result.checkout or source.thresholds(metric, of_ratio=True) for source in sources):
        return {}
    intervals = []
    for source in sources:
        ratio, thresholds = source.ratio(metric), source.thresholds(metric, of_ratio=True)
        intervals.append(comparison.interval_text(ratio, "", thresholds) if ratio else "")
    # The name is a space, because the median's interval has the same heading.
    return {
        Column("", RATIO): [source.cell(metric, RATIO) for source in sources],
        Column(" ", f"{CONFIDENCE:.0%} interval"): intervals,
    }


def _other_columns(main: str, sources: Sequence[_Source]) -> list[Column]:
    """Return columns for the scenarios' own metrics, their ratios, the losses, and failovers if their number varies."""
    # The bars of the stages belong to this column, unless the main metric spans them too.
    has_failover = main not in comparison.STAGE_METRICS and any(source.values("writable_ms") for source in sources)
    columns = [Column("writable_ms", "med")] if has_failover else []
    for source in sources:
        scenario = source.result.scenario
        columns += [Column(metric, _USUAL_AGGREGATION[kind]) for metric, kind in scenario.metrics.items()]
        columns += [Column(it.metric, RATIO) for it in scenario.thresholds if it.is_ratio and not it.fault_kind]
        columns += [Column(metric, "max") for metric in ("caught_up_ms", "peak_lag") if source.values(metric)]
        columns += [
            Column(it.metric, it.aggregation) for it in scenario.thresholds if "{" in it.metric and not it.fault_kind
        ]
        if source.fault_kind and source.values("unavailable_ms"):
            columns.append(Column("unavailable_ms", "max"))
    of_variants = [source for source in sources if source.result.scenario.variant and not source.fault_kind]
    if len({any(source.values("leader_moves")) for source in of_variants}) > 1:
        columns.append(Column("leader_moves", "count"))
    if any(source.values("acked_lost") for source in sources):
        columns.append(Column("acked_lost", "count"))
    return [column for column in dict.fromkeys(columns) if column.name != main]


def _notes(metric: str, sources: Sequence[_Source]) -> list[str]:
    notes = []
    for source in sources:
        if missing := source.result.missing_of(metric, source.fault_kind):
            name = source.fault_kind or source.result.name
            notes.append(visible_line(f"{name}: {metric}: {missing_note(missing, len(source.values(metric)))}"))
    return notes


def verdict_word(result: Result) -> str:
    """Return the verdict of a result in a word or two."""
    if result.trouble == INTERRUPTED:
        return "stopped"
    if result.could_not_run:
        return "could not run"
    if result.trouble:
        return str(result.verdict)
    if result.checkout:
        return "baseline"
    return "passed" if result.verdicts else "measured"
