"""report.html: the table and the picture of some results, their verdict, and the replays of their faults."""

import base64
import json
import sys
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from html import escape
from typing import Any, Final
from urllib.parse import quote

from brokerdemo.cluster.external import drill_report
from brokerdemo.common.visible_text import visible_line
from brokerdemo.dashboard.recording import Recording, page_with
from brokerdemo.scenario import picture, report, rerun
from brokerdemo.scenario.failover_stages import STAGES
from brokerdemo.scenario.result import Result, worst_of
from brokerdemo.scenario.run import Run
from brokerdemo.scenario.runner import RunOptions
from brokerdemo.scenario.table import Row, Table, tables_of, verdict_word

REPLAYS_MAX: Final = 10
"""A report of more runs replays only the worst. events.ndjson has them all."""
_STYLE: Final = """<style>
#summary { padding: 0.8rem 1.4rem 0; overflow-x: auto; }
#summary table { border-collapse: collapse; margin-bottom: 0.5rem; }
#summary :is(th, td) { padding: 0.15rem 0.7rem; text-align: right; white-space: nowrap; vertical-align: bottom; }
#summary thead { border-bottom: 1px solid var(--line); }
#summary .text { text-align: left; }
#summary p { margin: 0.3rem 0; overflow-wrap: anywhere; }
#summary a { color: var(--blue); }
#summary p, #summary small { color: var(--soft); }
#summary img { display: block; width: 52rem; max-width: 100%; margin: 0.8rem 0; border-radius: 8px; }
#summary i { display: inline-block; height: 0.75rem; }
#summary p i { width: 0.75rem; margin: 0 0.3rem 0 0.8rem; }
</style>"""
_BAR_REM: Final = 14


def of_result(result: Result, options: RunOptions | None = None) -> str:
    """Return the report of one result."""
    runs = result.worst_runs()[:REPLAYS_MAX]
    recordings = _recordings(result, runs)
    return page_with(
        result.name,
        list(recordings.values()),
        runs=list(recordings),
        fault=_fault_to_blame(result),
        run=runs[0].number if runs else None,
        status=_status(result),
        message="\n".join(_messages(result)),
        comparison="\n".join(
            [
                *report.soak_lines(result),
                *report.changes(result),
                *drill_report.lines(result.drills(), most_topics=sys.maxsize),
            ]
        ),
        external="bootstrap" in result.environment,
        thresholds=[*map(result.threshold_json, result.verdicts), *result.skipped_json()],
        preface=_summary([result], options or RunOptions()),
    )


def of_experiment(results: Sequence[Result], options: RunOptions) -> str:
    """Return the report of several results. It replays the worst run of each, and links to their own reports."""
    ours = [result for result in results if not result.checkout]
    by_severity = sorted(ours, key=lambda result: -result.severity)[:REPLAYS_MAX]
    worst = {f"{run.number} of {it.name}": (it, run) for it in by_severity for run in it.worst_runs()[:1]}
    recordings = {name: it for name, (result, run) in worst.items() for it in _recordings(result, [run]).values()}
    first = next(iter(recordings), None)
    thresholds = [
        result.threshold_json(verdict) | {"metric": f"{result.name}: {verdict.threshold.name}", "worst": None}
        for result in ours
        for verdict in result.verdicts
        if verdict.threshold.is_ratio or not verdict.passed
    ]
    return page_with(
        ", ".join(dict.fromkeys(result.scenario.name for result in results)),
        list(recordings.values()),
        runs=list(recordings),
        fault=_fault_to_blame(worst[first][0]) if first else None,
        run=first,
        status=_status(worst_of([*ours, *results])),
        message="\n".join(f"{result.name}: {message}" for result in results for message in _messages(result)),
        external="bootstrap" in results[0].environment,
        thresholds=thresholds,
        preface=_summary(results, options),
    )


def _status(result: Result) -> str:
    return str(result.verdict) if result.could_not_run and not result.is_interrupted else verdict_word(result)


def _messages(result: Result) -> list[str]:
    trouble = result.trouble.message if result.trouble and result.trouble.phase != "thresholds" else ""
    accepted = [f"accepted: {sentence}" for sentence in result.accepted().values()]
    warnings = [f"warning: {sentence}" for sentence in result.warnings()]
    outages = drill_report.outage_lines(result.drills())
    messages = [trouble, result.not_restored, *accepted, *outages, *warnings, *report.not_applied(result)]
    return list(filter(None, dict.fromkeys(messages)))


def _fault_to_blame(result: Result) -> str | None:
    fault = result.fault_to_blame()
    return fault["fault"] if fault else None


def _recordings(result: Result, runs: Collection[Run]) -> dict[int, Recording]:
    events: defaultdict[int, list[Any]] = defaultdict(list)
    starts = tuple(f'{{"run": {run.number}, ' for run in runs)
    with suppress(OSError, ValueError), (result.directory / "events.ndjson").open(encoding="utf-8") as file:
        for event in (json.loads(line) for line in file if line.startswith(starts)):
            events[event["run"]].append(event)
    before = {run.number: run.before and run.before.copy() for run in runs}
    return {number: Recording(of_run, state=before[number]) for number, of_run in events.items()}


def _about(results: Sequence[Result], options: RunOptions) -> Iterator[str]:
    """Say what each scenario does, with which load and seed, and how to repeat it."""
    for name in dict.fromkeys(result.scenario.name for result in results):
        same = [result for result in results if result.scenario.name == name]
        rates = dict.fromkeys(f"{it.scenario.load_per_s}/s" if it.scenario.load_per_s else "none" for it in same)
        yield f"<p><b>{_text(name)}</b> {_text(same[0].scenario.title)}</p>"
        yield f"<p>Load: {', '.join(rates)}. Seed {same[0].seed}. "
        yield f"Repeat with <code>{_text(rerun.command(same, options))}</code></p>"
    yield from (f"<p>{_text(line)}</p>" for line in report.code_lines(results))


def _summary(results: Sequence[Result], options: RunOptions) -> str:
    has_picture = len(results) > 1 or results[0].soak is not None
    tables = tables_of(results) if has_picture or len(results[0].runs) > 1 else []
    parts = [*_about(results, options), *(it for table in tables for it in _table(table, has_links=len(results) > 1))]
    if alerts := [_text(line) for line in report.alert_lines(results[0]) if len(results) == 1]:
        parts.append(f"<pre>{'\n'.join(alerts)}</pre>")
        has_picture = True
    if has_picture and picture.is_available():
        data = base64.b64encode(picture.drawn(results, "svg")).decode()
        parts.append(f'<img alt="A chart of these results" src="data:image/svg+xml;base64,{data}">')
    elif has_picture:
        parts.append("<p>For a picture here, install <code>brokerdemo[plot]</code>.</p>")
    return f'{_STYLE}<section id="summary" aria-label="Summary" tabindex="0">{"".join(parts)}</section>\n'


def _table(table: Table, *, has_links: bool) -> Iterator[str]:
    has_stages = any(row.stages for row in table.rows)
    yield "<table><thead><tr>"
    yield from (f'<th class="text">{_text(name)}</th>' for name in ["scenario", *table.label_names])
    for column in table.columns:
        below = f"<br><small>{column.aggregation}</small>" if column.aggregation else ""
        yield f"<th{' class=text' * column.is_text}>{_text(column.name)}{below}</th>"
    yield '<th class="text">stages</th>' * has_stages + "</tr></thead><tbody>"
    for rows in table.by_scenario().values():
        longest_ms = max(sum(row.stages.values()) if row.stages else 0 for row in rows)
        for row in rows:
            yield f'<tr><td class="text">{_name(row, has_links)}</td>'
            yield from (f'<td class="text">{_text(label)}</td>' for label in row.labels)
            for column, cell in zip(table.columns, row.cells, strict=True):
                yield f'<td class="text {cell}"><b>{cell}</b></td>' if column.is_text else f"<td>{_text(cell)}</td>"
            yield f'<td class="text">{_bar(row, longest_ms)}</td>' * has_stages + "</tr>"
    yield "</tbody></table>"
    if has_stages:
        legend = (f'<i style="background: {picture.colour_of(stage)}"></i>{stage}' for stage in STAGES)
        yield f"<p>stages:{''.join(legend)}</p>"
    yield from (f"<p>{_text(note)}</p>" for note in table.notes)


def _name(row: Row, has_link: bool) -> str:
    name = _text(row.result.scenario.name)
    if has_link and not row.result.checkout:
        return f'<a href="./{quote(row.result.directory.name)}/report.html">{name}</a>'
    return name


def _bar(row: Row, longest_ms: float) -> str:
    return "".join(
        f'<i title="{stage}: {ms:.1f} ms" '
        f'style="width: {ms / longest_ms * _BAR_REM:.2f}rem; background: {picture.colour_of(stage)}"></i>'
        for stage, ms in (row.stages or {}).items()
    )


def _text(text: str) -> str:
    return escape(visible_line(text))
