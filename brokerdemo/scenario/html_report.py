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
from brokerdemo.scenario import picture, report
from brokerdemo.scenario.failover_stages import STAGES
from brokerdemo.scenario.result import Result, worst_of
from brokerdemo.scenario.run import Run
from brokerdemo.scenario.table import Row, Table, tables_of, verdict_word

REPLAYS_MAX: Final = 10
"""A report of more runs replays only the worst. events.ndjson has them all."""
_STYLE: Final = """<style>
#summary { padding: 0.8rem 1.4rem 0; overflow-x: auto; }
#summary table { border-collapse: collapse; margin-bottom: 0.5rem; }
#summary :is(th, td) { padding: 0.15rem 0.7rem; text-align: right; white-space: nowrap; vertical-align: bottom; }
#summary thead { border-bottom: 1px solid var(--line); }
#summary .text { text-align: left; }
#summary a { color: var(--blue); }
#summary p, #summary small { color: var(--soft); }
#summary img { display: block; width: 52rem; max-width: 100%; margin: 0.8rem 0; border-radius: 8px; }
#summary i { display: inline-block; height: 0.75rem; }
#summary p i { width: 0.75rem; margin: 0 0.3rem 0 0.8rem; }
</style>"""
_BAR_REM: Final = 14


def of_result(result: Result, *, has_picture: bool = False) -> str:
    """Return the report of one result."""
    recordings = _recordings(result, _worst_runs(result)[:REPLAYS_MAX])
    worst = result.soak and result.soak.worst and result.soak.worst.fault
    return page_with(
        result.name,
        list(recordings.values()),
        runs=list(recordings),
        fault=worst["fault"] if worst else None,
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
        thresholds=[*_thresholds(result), *result.skipped_json()],
        preface=_summary([result], has_picture) if len(result.runs) > 1 or result.soak else "",
    )


def of_experiment(results: Sequence[Result]) -> str:
    """Return the report of several results. It replays the worst run of each, and links to their own reports."""
    ours = [result for result in results if not result.checkout]
    recordings = {
        f"{number} of {result.name}": recording
        for result in sorted(ours, key=lambda result: -result.severity)[:REPLAYS_MAX]
        for number, recording in _recordings(result, _worst_runs(result)[:1]).items()
    }
    thresholds = [
        row | {"metric": f"{result.name}: {row['metric']}", "worst": None}
        for result in ours
        for verdict, row in zip(result.verdicts, _thresholds(result), strict=True)
        if verdict.threshold.is_ratio or not verdict.passed
    ]
    return page_with(
        ", ".join(dict.fromkeys(result.scenario.name for result in results)),
        list(recordings.values()),
        runs=list(recordings),
        status=_status(worst_of([*ours, *results])),
        message="\n".join(f"{result.name}: {message}" for result in results for message in _messages(result)),
        external="bootstrap" in results[0].environment,
        thresholds=thresholds,
        preface=_summary(results, has_picture=True),
    )


def _status(result: Result) -> str:
    return str(result.verdict) if result.could_not_run and not result.is_interrupted else verdict_word(result)


def _thresholds(result: Result) -> list[dict[str, object]]:
    return [result.threshold_json(verdict) for verdict in result.verdicts]


def _messages(result: Result) -> list[str]:
    trouble = result.trouble.message if result.trouble and result.trouble.phase != "thresholds" else ""
    accepted = [f"accepted: {sentence}" for sentence in result.accepted().values()]
    warnings = [f"warning: {sentence}" for sentence in result.warnings()]
    outages = drill_report.outage_lines(result.drills())
    messages = [trouble, result.not_restored, *accepted, *outages, *warnings, *report.not_applied(result)]
    return list(filter(None, dict.fromkeys(messages)))


def _worst_runs(result: Result) -> list[Run]:
    named = {verdict.worst.run for verdict in result.verdicts if verdict.worst and not verdict.passed}

    def badness(run: Run) -> tuple[bool, bool, float]:
        writable_ms = max((sample.value for sample in run.samples_of("writable_ms")), default=0)
        return run.trouble is not None, run.number in named, writable_ms

    return sorted(result.runs, key=badness, reverse=True)


def _recordings(result: Result, runs: Collection[Run]) -> dict[int, Recording]:
    if result.soak:
        worst = result.soak.worst
        return {worst.run.number: Recording(worst.events, state=worst.before.copy())} if worst else {}
    events: defaultdict[int, list[dict[str, Any]]] = defaultdict(list)
    starts = tuple(f'{{"run": {run.number}, ' for run in runs)
    with suppress(FileNotFoundError), (result.directory / "events.ndjson").open(encoding="utf-8") as file:
        for event in (json.loads(line) for line in file if line.startswith(starts)):
            events[event["run"]].append(event)
    return {number: Recording(of_run) for number, of_run in events.items()}


def _summary(results: Sequence[Result], has_picture: bool) -> str:
    parts = [part for table in tables_of(results) for part in _table(table, has_links=len(results) > 1)]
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
                yield f'<td class="text {cell}"><b>{cell}</b></td>' if column.is_text else f"<td>{cell}</td>"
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
