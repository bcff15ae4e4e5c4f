"""Draws the table of some results, or the course of a soak, with matplotlib from the extra `plot`."""

import importlib.util
import io
import textwrap
import warnings
from collections.abc import Mapping, Sequence
from itertools import cycle
from typing import Any, Final

lazy import matplotlib
lazy from matplotlib.axes import Axes
lazy from matplotlib.figure import Figure

from brokerdemo.common.visible_text import visible_line
from brokerdemo.faults.kinds import GROUPS
from brokerdemo.scenario import comparison, report
from brokerdemo.scenario.alert_report import harm_ms
from brokerdemo.scenario.failover_stages import STAGES
from brokerdemo.scenario.intervals import CONFIDENCE_MIN
from brokerdemo.scenario.result import Result
from brokerdemo.scenario.table import MISSING, NOT_ENDED, Row, Table, tables_of, verdict_word
from brokerdemo.scenario.thresholds import RATIO, ThresholdVerdict

FORMATS: Final = ("svg", "png", "pdf")
_COLOURS: Final = (
    "#e69f00",
    "#cc79a7",
    "#009e73",
    "#0072b2",
    "#56b4e9",
    "#d55e00",
    "#f0e442",
    "#999999",
    "#7b2fb5",
    "#6b4226",
)
"""Okabe and Ito's, which people with a colour vision deficiency can tell apart, and two more."""
_INK, _PLAIN, _ALARM = "#15191d", "#b8bec5", "#c1121f"
_WIDTH_IN, _LINE_IN, _PANEL_IN = 9.0, 0.17, 1.05
_LIMIT_REACH: Final = 2
"""A limit beyond so many times the greatest value would squash the bars, and is only named."""
_CAPTION_WIDTH, _THRESHOLDS_MAX = 48, 3
_STYLE: Final[dict[Any, Any]] = {
    "text.parse_math": False,  # a user's `$` stays a dollar
    "svg.fonttype": "none",
    "svg.hashsalt": "brokerdemo",
    "font.size": 10,
    "axes.spines.top": False,
    "axes.spines.right": False,
    "axes.titlelocation": "left",
    "legend.frameon": False,
}


def is_available() -> bool:
    return importlib.util.find_spec("matplotlib") is not None


def colour_of(stage: str) -> str:
    return _COLOURS[STAGES.index(stage)]


def drawn(results: Sequence[Result], file_format: str) -> bytes:
    """Return the picture of these results in one of the `FORMATS`."""
    content = io.BytesIO()
    with matplotlib.rc_context(_STYLE), warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Glyph .* missing from font")  # an SVG viewer uses its own fonts
        figure = Figure(layout="constrained")
        if all(result.soak for result in results):
            _draw_soaks(figure, results)
        elif len(results) == 1 and (reports := [run.alerts for run in results[0].worst_runs() if run.alerts]):
            _draw_alerts(figure, reports[0])
        else:
            _draw_tables(figure, tables_of(results))
        handles = {
            label: handle
            for axes in figure.axes
            for handle, label in zip(*axes.get_legend_handles_labels(), strict=True)
        }
        if handles:
            figure.legend(handles.values(), handles, loc="outside lower center", ncols=min(len(handles), 7), fontsize=9)
        figure.savefig(content, format=file_format, dpi=150, metadata={"Date": None} if file_format == "svg" else None)
    return content.getvalue()


def _draw_tables(figure: Figure, tables: Sequence[Table]) -> None:
    panels = [(table, name, rows) for table in tables for name, rows in table.by_scenario().items()]
    lines = [max(_caption(row, table).count("\n") + 1 for row in rows) for table, _, rows in panels]
    heights_in = [
        _PANEL_IN + _LINE_IN * (max(2, n) + 1) * len(panel[2]) for n, panel in zip(lines, panels, strict=True)
    ]
    figure.set_size_inches(_WIDTH_IN, sum(heights_in) + 0.3)
    all_axes = figure.subplots(len(panels), squeeze=False, height_ratios=heights_in)[:, 0]
    for axes, (table, name, rows) in zip(all_axes, panels, strict=True):
        axes.set_title(visible_line(name), fontweight="bold")
        lacks_unit = table.kind == "ms" and not table.metric.endswith("_ms")
        axes.set_xlabel(visible_line(table.metric) + (", ms" if lacks_unit else ""))
        axes.set_ylabel(", ".join(map(visible_line, table.label_names)))
        axes.set_yticks(range(len(rows)), [", ".join(row.labels) for row in rows])
        axes.set_ylim(len(rows) - 0.5, -0.5)
        axes.grid(axis="x", alpha=0.3)
        axes.set_axisbelow(True)
        for at, row in enumerate(rows):
            _draw_row(axes, at, row, table)
        reach = _LIMIT_REACH * axes.get_xlim()[1]
        for at, row in enumerate(rows):
            _draw_limits(axes, at, row, table.metric, reach)
        if all(row.median is None or row.median.low >= 0 for row in rows):
            axes.set_xlim(left=0)


def _draw_row(axes: Axes, at: int, row: Row, table: Table) -> None:
    if row.stages and table.metric in comparison.STAGE_METRICS:
        began_ms = 0.0
        stages = STAGES[:-1] if table.metric == "recovery_ms" else STAGES
        for stage in stages:
            axes.barh(at, row.stages[stage], left=began_ms, height=0.6, color=colour_of(stage), label=stage)
            began_ms += row.stages[stage]
    elif row.median:
        axes.barh(at, row.median.value, height=0.6, color=_PLAIN)
    if median := row.median:
        has_interval = median.confidence >= CONFIDENCE_MIN
        if has_interval:
            axes.hlines(at, median.low, median.high, color=_INK)
        if row.worst is not None and row.worst != median.value:
            axes.plot([row.worst], [at], "x", color=_INK, clip_on=False, label="max")
        label = "median and interval" if has_interval else "median"
        axes.plot([median.value], [at], "o", color=_INK, markersize=5, clip_on=False, label=label)
    if row.unended_ms:
        axes.barh(at, row.unended_ms, height=0.6, fill=False, hatch="//", edgecolor=_ALARM, zorder=0.9, label=NOT_ENDED)
    beside = {"xycoords": ("axes fraction", "data"), "xytext": (10, 0), "textcoords": "offset points"}
    axes.annotate(_caption(row, table), (1, at), va="center", fontsize=9, **beside)  # type: ignore[arg-type]


def _draw_limits(axes: Axes, at: int, row: Row, metric: str, reach: float) -> None:
    for verdict in row.result.verdicts:
        threshold = verdict.threshold
        is_on_axis = threshold.name == metric and threshold.aggregation not in ("count", "rate", RATIO)
        if is_on_axis and abs(threshold.limit) <= reach:
            axes.vlines(threshold.limit, at - 0.42, at + 0.42, color=_ALARM, linestyle="dashed", label="limit")
            if verdict.value is not None:
                axes.plot(verdict.value, at, "D", color=_ALARM, fillstyle="none", markersize=9, label="judged value")


def _caption(row: Row, table: Table) -> str:
    """Return the verdict with what it rests on, and the first of the other cells, each under its own name."""
    said = {(it.threshold.name, it.threshold.aggregation) for it in _shown_verdicts(row.result)}
    names = [(column.name.strip() or table.metric, column.aggregation) for column in table.columns]
    cells = [
        visible_line(" ".join([*name, cell]))
        for name, column, cell in zip(names, table.columns, row.cells, strict=True)
        if cell and column.aggregation and name not in said and (column.name.strip() or column.aggregation == RATIO)
    ]
    return "\n".join([*_verdict_lines(row.result), *cells[:3]])


def _shown_verdicts(result: Result) -> list[ThresholdVerdict]:
    """Return the thresholds that have not passed, or else all, with ratios first."""
    verdicts = result.verdicts if report.shows_thresholds(result) else []
    return sorted([it for it in verdicts if not it.passed] or verdicts, key=lambda it: not it.threshold.is_ratio)


def _verdict_lines(result: Result) -> list[str]:
    """Return the verdict, why a run has failed, and the thresholds with their values."""
    verdicts = _shown_verdicts(result)
    reasons = [result.trouble.summary] if result.trouble and result.trouble.phase != "thresholds" else []
    for verdict in verdicts[:_THRESHOLDS_MAX]:
        is_beside_failure = not verdict.is_judged and any(other.has_failed for other in verdicts)
        reasons.append("not judged: " * is_beside_failure + result.reasons([verdict]))
    reasons += [f"and {len(verdicts) - _THRESHOLDS_MAX} more"] * (len(verdicts) > _THRESHOLDS_MAX)
    texts = [": ".join([verdict_word(result), *reasons[:1]]), *reasons[1:]]
    return [line for text in texts for line in textwrap.wrap(visible_line(text), _CAPTION_WIDTH, max_lines=5)]


def _draw_alerts(figure: Figure, alerts: Mapping[str, Any]) -> None:
    """Draw a row for the waits of the clients and one for each rule that was active, below the names of the faults."""
    names = list(dict.fromkeys(name for name, *_ in alerts["spans"]))
    figure.set_size_inches(_WIDTH_IN, 2.8 + 0.3 * len(names))
    axes = figure.subplots()
    axes.set_yticks(range(len(names) + 1), ["clients", *(visible_line(name)[:_CAPTION_WIDTH] for name in names)])
    axes.set(ylim=(len(names) + 0.5, -0.5), xlabel="seconds since the first fault")
    starts_s = [fault["began_ms"] / 1000 for fault in alerts["faults"]]
    titles = [visible_line(fault["name"])[:_CAPTION_WIDTH] for fault in alerts["faults"]]
    axes.secondary_xaxis("top").set_xticks(starts_s, titles, ha="left", rotation=35, rotation_mode="anchor")
    axes.vlines(starts_s, -0.5, len(names) + 0.5, color=_PLAIN, linestyle="dashed")
    axes.barh(0, [harm_ms(fault) / 1000 for fault in alerts["faults"]], 0.6, starts_s, color=_INK, label="longest wait")
    for state, colour, column in ("pending", _COLOURS[0], 1), ("firing", _ALARM, 2):
        for span in (span for span in alerts["spans"] if span[column] is not None):
            began_s, ended_s = span[column] / 1000, span[3] / 1000
            axes.barh(names.index(span[0]) + 1, ended_s - began_s, 0.6, began_s, color=colour, label=state)


def _draw_soaks(figure: Figure, results: Sequence[Result]) -> None:
    figure.set_size_inches(_WIDTH_IN, 0.4 + 3 * len(results))
    for axes, result in zip(figure.subplots(len(results), squeeze=False)[:, 0], results, strict=True):
        soak = result.soak
        assert soak is not None
        axes.set_title(visible_line(result.name), fontweight="bold")
        axes.set_title("\n".join(_verdict_lines(result)), loc="right", fontsize=9)
        axes.set_xlabel("seconds since the start")
        axes.set_ylabel("wait of a write, ms")
        for kind, colour in zip(GROUPS, cycle(_COLOURS)):
            if spans := [(it.began_s, it.ended_s - it.began_s) for it in soak.periods if it.kind == kind]:
                full_height = axes.get_xaxis_transform()
                axes.broken_barh(spans, (0, 1), transform=full_height, color=colour, alpha=0.35, lw=0.6, label=kind)
        waits = [(due_s, wait_ms) for due_s, wait_ms in soak.waits if wait_ms > 0]
        if waits:
            # As one image, the dots of an hour take no more space in the file than those of a minute.
            axes.plot(*zip(*waits, strict=True), ".", color=_INK, markersize=2.5, rasterized=True)
            axes.set_yscale("log")
            axes.yaxis.set_major_formatter("{x:g}")
            axes.yaxis.set_minor_formatter("")
        else:
            axes.text(0.5, 0.5, f"{MISSING}: there was no load", transform=axes.transAxes, ha="center")
        if soak.lags:
            of_lag = axes.twinx()
            of_lag.plot(*zip(*soak.lags, strict=True), color=_ALARM, lw=1, label="lag", rasterized=True)
            of_lag.set_ylabel("lag of the readers, records", color=_ALARM)
            of_lag.set_ylim(bottom=0)
        axes.set_xlim(0, max(soak.seconds, 1))
