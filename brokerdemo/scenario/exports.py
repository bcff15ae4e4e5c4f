"""Results for other programs: JUnit XML, runs.csv, a Markdown summary, and the JSON of an experiment.

A user's text, such as the name of a metric, stays text in each of them.
"""

import csv
import io
import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final

from brokerdemo.common.visible_text import visible_line
from brokerdemo.observe.junit import Case, CaseResult, Suite, document
from brokerdemo.scenario import report
from brokerdemo.scenario.intervals import CONFIDENCE_MIN
from brokerdemo.scenario.result import Result, worst_of
from brokerdemo.scenario.table import Table, tables_of, verdict_word
from brokerdemo.scenario.thresholds import ThresholdVerdict
from brokerdemo.testing.judge.verdict import Verdict

EXPERIMENT_SCHEMA: Final = "brokerdemo.experiment/1"
CSV_START: Final = ("scenario", "checkout", "seed", "run", "fault", "fault_kind", "metric", "value", "unit", "missing")
"""The first columns of runs.csv. One for each name that is varied follows, and with readers `records`."""


def junit(*results: Result) -> str:
    """Return JUnit XML with one test suite for each result. Another checkout has one only if it could not run."""
    judged = (result for result in results if result.trouble or not result.checkout)
    return document(map(_test_suite, judged))


def _case(name: str, result: CaseResult, text: str, seconds: float = 0, output: str = "") -> Case:
    """Return a test case whose message is the first line of its text."""
    return Case(name, result, text.splitlines()[0] if text else "", text, seconds, output)


def _test_suite(result: Result) -> Suite:
    """Return a suite with one test case for the scenario's function and one for each threshold."""
    took_s = sum(run.story_ms for run in result.runs) / 1000
    story = result.trouble if result.trouble and result.trouble.phase != "thresholds" else None
    story = story or next((run.trouble for run in result.runs if run.trouble), None)
    tag: CaseResult = "" if story is None else "error" if story.kind in ("could_not_run", "not_judged") else "failure"
    accepted = [f"accepted: {sentence}" for sentence in result.accepted().values()]
    output = "\n".join([*report.metric_lines(result, result.samples()), *report.alert_lines(result), *accepted])
    others = [f"run {run.number}: {run.trouble.message}" for run in result.runs if run.trouble and run.trouble != story]
    cases = [_case("story", tag, "\n\n".join([story.message, *others]) if story else "", took_s, output)]
    cases += [_threshold_case(result, verdict) for verdict in result.verdicts]
    for verdict in result.skipped_verdicts():
        cases.append(_case(verdict.threshold.label, "skipped", f"{report.SKIPPED}; {_measured(result, verdict)}"))
    not_judged = {name: why for run in result.runs if run.alerts for name, why in run.alerts["not_judged"].items()}
    cases += [_case(f"alert {name}", "skipped", f"not judged: {why}") for name, why in not_judged.items()]
    if result.not_restored:
        cases.append(_case("cleanup", "error", result.not_restored))
    properties = {"seed": result.seed, "repeat": result.repeat, **result.environment}
    return Suite(f"brokerdemo.{result.name}", cases, took_s, properties)


def _threshold_case(result: Result, verdict: ThresholdVerdict) -> Case:
    threshold, measured = verdict.threshold, _measured(result, verdict)
    note = f"; {verdict.note}" if verdict.note else ""
    if verdict.passed:
        return _case(threshold.label, "", "", output=measured + note)
    if not verdict.is_judged:
        return _case(threshold.label, "error", f"not judged: {measured}{note}", output=measured)
    is_beyond_limit = verdict.value is not None and not threshold.is_met_by(verdict.value)
    text = f"{measured} does not meet {threshold.expr}" if is_beyond_limit else measured
    return _case(threshold.label, "failure", text + note, output=measured)


def _measured(result: Result, verdict: ThresholdVerdict) -> str:
    return f"measured {result.value_of(verdict)} (n={verdict.n})"


def runs_csv(results: Sequence[Result]) -> str:
    """Return a row for each value, and for each reason why one is missing."""
    names = list(dict.fromkeys(name for result in results for name in result.scenario.variant))
    has_records = any(result.scenario.readers for result in results)
    text = io.StringIO()
    writer = csv.writer(text, lineterminator="\n")
    writer.writerow([*CSV_START, *(_spreadsheet_text(f"vary:{name}") for name in names), *["records"] * has_records])
    for result in results:
        variant = [result.scenario.variant.get(name, "") for name in names]
        for *row, records in _rows(result):
            cells = [*row, *variant, *[records] * has_records]
            writer.writerow([_spreadsheet_text(cell) if isinstance(cell, str) else cell for cell in cells])
    return text.getvalue()


def _rows(result: Result) -> Iterator[list[object]]:
    for run in result.measured_runs:
        start = [result.scenario.name, result.checkout, run.seed, run.number]
        for metric in dict.fromkeys([*run.samples, *run.missing]):
            unit = result.scenario.kind_of(metric)
            for sample in run.samples_of(metric):
                for value, records in sample.spread or [(sample.value, "")]:
                    yield [*start, sample.fault, run.kind_of(sample.fault), metric, value, unit, "", records]
            for missing in run.missing_of(metric):
                yield [*start, missing.fault, run.kind_of(missing.fault), metric, "", unit, missing.why, ""]


def _spreadsheet_text(text: str) -> str:
    """Keep a spreadsheet from taking a text for a formula."""
    text = visible_line(text)
    is_number = re.fullmatch(r"-\d+(\.\d+)?", text)
    return f"'{text}" if text.lstrip().startswith(("=", "+", "-", "@")) and not is_number else text


def markdown(results: Sequence[Result]) -> str:
    """Return a summary for a pull request: the verdict, the table, and each threshold with its value and reason."""
    names = ", ".join(map(_code, dict.fromkeys(result.scenario.name for result in results)))
    blocks = [f"### {verdict_word(worst_of(results[::-1])).capitalize()}: {names}"]
    for table in tables_of(results):
        blocks += [_markdown_table(table), *map(_code, table.notes)]
    thresholds = [
        [_code(result.name), _code(verdict.threshold.label), result.value_of(verdict), _outcome(verdict, result)]
        for result in results
        if report.shows_thresholds(result)
        for verdict in result.verdicts
    ]
    if thresholds:
        blocks.append(_pipe_table(["scenario", "threshold", "value", "verdict"], "llrl", thresholds))
    for result in results:
        blocks += map(_code, report.soak_lines(result))
        if alerts := report.alert_lines(result):
            blocks += [_code(result.name), "\n".join(f"    {line}" for line in alerts)]  # an indented block of code
        if result.trouble or result.accepted() or result.warnings():
            blocks.append(_code(report.verdict_line(result, lambda text, _role: text)))
    return "\n\n".join([*blocks, *map(_code, report.code_lines(results))]) + "\n"


def _outcome(verdict: ThresholdVerdict, result: Result) -> str:
    word = "passed" if verdict.passed else "**failed**" if verdict.is_judged else "**not judged**"
    word += " so far" if result.is_interrupted else ""
    return f"{word} {_code(verdict.note)}".rstrip()


def _markdown_table(table: Table) -> str:
    stages = list(next((row.stages for row in table.rows if row.stages), ()))
    head = ["scenario", *map(_code, table.label_names)]
    head += [f"{_code(it.name)} {it.aggregation}".strip() if it.aggregation else it.name for it in table.columns]
    alignments = "l" * (1 + len(table.label_names)) + "".join("l" if it.is_text else "r" for it in table.columns)
    rows = []
    for row in table.rows:
        cells = [_code(row.result.scenario.name), *map(_code, row.labels), *row.cells]
        rows.append(cells + [report.ms_text(row.stages[stage]) if row.stages else "" for stage in stages])
    return _pipe_table([*head, *stages], alignments + "r" * len(stages), rows)


def _pipe_table(head: Sequence[str], alignments: str, rows: Sequence[Sequence[str]]) -> str:
    rule = ["---:" if alignment == "r" else "---" for alignment in alignments]
    # A pipe ends a cell even inside a code span.
    escaped = ([cell.replace("|", r"\|") for cell in row] for row in [head, rule, *rows])
    return "\n".join(f"| {' | '.join(row)} |" for row in escaped)


def _code(text: str) -> str:
    """Return a code span, in which neither markup nor a mention or a link is recognized."""
    text = visible_line(text).strip()
    fence = "`" * (1 + max(map(len, re.findall("`+", text)), default=0))
    padding = " " if len(fence) > 1 or text.endswith("\\") else ""
    return f"{fence}{padding}{text}{padding}{fence}" if text else ""


def experiment_json(directory: Path, results: Sequence[Result]) -> dict[str, Any]:
    """Return the rows of the table. Each names the directory that has its own result.json."""
    failed = [result for result in results if result.is_interrupted and result.verdict is Verdict.FAILED]
    worst = worst_of(failed or results)
    outcome = worst.as_json(has_runs=False)
    rows = []
    for table in tables_of(results):
        for row in table.rows:
            median = row.median and row.median._asdict()
            if median and median["confidence"] < CONFIDENCE_MIN:
                median |= {"low": None, "high": None}
            summary = {"main_metric": table.metric, "median": median, "stages_ms": row.stages}
            rows.append(row.result.as_json(has_runs=False) | summary)
    return {
        "schema": EXPERIMENT_SCHEMA,
        **{key: outcome[key] for key in ("status", "verdict", "exit_code")},
        "results": rows,
        "directory": str(directory),
    }
