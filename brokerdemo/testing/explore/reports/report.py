"""Formats the result of an exploration as text, JSON, JUnit XML and HTML."""

import os
import shlex
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from brokerdemo.common.durations import NS_PER_S, format_ms
from brokerdemo.common.plurals import plural, some
from brokerdemo.common.redaction import shown_command, shown_output
from brokerdemo.common.visible_text import visible_line, visible_lines
from brokerdemo.kafka.request_faults import KAFKA_OUTAGE_MS
from brokerdemo.observe import sequence_diagram
from brokerdemo.observe.junit import Case, junit_xml
from brokerdemo.observe.sequence_diagram import Section
from brokerdemo.observe.waterfall import Paint, unpainted
from brokerdemo.testing.explore.exploration import Exploration
from brokerdemo.testing.explore.reports.description import Description
from brokerdemo.testing.explore.reports.failure_details import RECORDS_NAMED
from brokerdemo.testing.explore.reports.not_tried import not_covered, not_tried
from brokerdemo.testing.explore.verdicts.outcomes import Outcome, Status
from brokerdemo.testing.judge.findings import records_were
from brokerdemo.testing.judge.result import Result, opening_line, qualifications
from brokerdemo.testing.judge.verdict import Verdict

SCHEMA = "brokerdemo.exploration/1"
POINTS_SCHEMA = "brokerdemo.exploration_points/1"
OUTPUT_BYTES_IN_PAGE = 16_000
"""How much of the end of each output file the page shows: about 200 lines."""
_SYMPTOMS = {
    "lost": "records lost",
    "at-risk": "records at risk",
    "twice": "records written twice",
    "changed": "unexpected results",
    "reordered": "records out of order",
    "check": "the check failed",
    "stuck": "stuck",
    "crashed": "crashed",
}
"""The words of the verdict for each of `Evidence.failures`, most serious first."""
_ROLES = {"survived": "good", "passed": "good", "FAILED": "bad"}


def opening(exploration: Exploration) -> str:
    """Return the first line of an exploration, which is printed before its clean runs."""
    plan = exploration.subject.plan
    faults = "one in each run, at each type of request"
    if exploration.are_chosen:
        faults = some(map(str, exploration.points), RECORDS_NAMED)
    timing = exploration.cluster.timing
    if not exploration.cluster.fails_over_slowly and not exploration.are_chosen:
        timing += f", and outages of {format_ms(KAFKA_OUTAGE_MS)}"
    promises = {"--once": plan.once, "--ordered": plan.ordered, "--check": plan.has_check}
    judged_by = ["a comparison with runs without a fault", *(option for option in promises if promises[option])]
    return opening_line(faults=faults, timing=timing, judged_by=judged_by, accepted=exploration.accepted)


def result(exploration: Exploration) -> Result:
    """Return the result. All runs get the same input, so each count is that of the run in which it is highest."""
    outcomes = exploration.outcomes
    lost = max((outcome.evidence.lost for outcome in outcomes), default=0)
    # A check does not say how many records are missing, and a run that was not compared may have lost some.
    is_counted = bool(exploration.clean.outputs) and not exploration.clean.relies_on_check
    is_zero_known = is_counted and bool(outcomes) and not _has_uncounted_run(exploration)
    repeated = [outcome.duplicates for outcome in outcomes if outcome.duplicates is not None]
    return Result(
        verdict=exploration.verdict,
        lost=lost if lost or is_zero_known else None,
        at_risk=exploration.at_risk,
        duplicates=max(repeated, default=None),
        accepted=exploration.accepted_findings,
        not_covered=tuple(not_covered(exploration)),
    )


def _has_uncounted_run(exploration: Exploration) -> bool:
    runs = (outcome.evidence for outcome in exploration.outcomes)
    return any(run.check_failed or (run.is_triggered and not run.is_compared) for run in runs)


def introduction(exploration: Exploration) -> list[str]:
    """Return the report's opening lines, which state how each output topic is compared."""
    lines = [
        f"{topic} is compared with the clean runs {method}" if method else f"{topic} varies too much to be judged"
        for topic, method in exploration.clean.methods.items()
    ]
    lines += [f"compared: {text}" for text in _tree_comparison(exploration)]
    lines += filter(None, [_counts(exploration)])
    return [*map(visible_line, lines), *exploration.notes, *exploration.clean.notes]


def _tree_comparison(exploration: Exploration) -> list[str]:
    """Return the lines on how the tree of ZooKeeper is compared. With `--check`, it is not."""
    if not (tree := exploration.clean.zookeeper.tree) or exploration.subject.check:
        return []
    lines = ["the final tree of ZooKeeper, where the clean runs agree"]
    if tree.unjudged:
        lines.append(f"the znodes {some(tree.unjudged, RECORDS_NAMED)}: not judged")
    return lines


def _counts(exploration: Exploration) -> str:
    """Return how many inputs have an output in the clean runs, or an empty string for a program without input."""
    clean = exploration.clean
    if not clean.plan.inputs:
        return ""
    inputs = plural(len(clean.plan.inputs), "input")
    if clean.inputs_with_output is None:
        return f"{inputs}, {plural(clean.outputs_written, 'output')} that cannot be tied to them"
    if not clean.outputs:
        return f"{inputs}, none with an output in Kafka"
    return f"{inputs}, {clean.inputs_with_output} with an output"


def row(exploration: Exploration, outcome: Outcome[Description], paint: Paint = unpainted) -> str:
    """Format a fault point and its outcome as one table row. A surviving point of `--at` shows its number of runs."""
    point, label = exploration.row(outcome)
    remark = outcome.run.symptoms
    if exploration.are_chosen and outcome.status is Status.SURVIVED:
        remark = plural(outcome.runs, "run")
    return f"{point}  {paint(label, _ROLES.get(label, 'warn'))}   {remark}".rstrip()


def summary(exploration: Exploration) -> str:
    """Return the number of points with each status, such as `63 points: 61 survived, 2 failed (67 runs in 90 s)`."""
    counts = Counter(outcome.status for outcome in exploration.outcomes)
    names = {Status.WARNING: "with a warning"}
    parts = [f"{counts[status]} {names.get(status, status)}" for status in Status if counts[status]]
    if untried := len(exploration.points) - len(exploration.outcomes):
        parts.append(f"{untried} not tried")
    runs = f"{plural(exploration.runs, 'run')} in {exploration.seconds:.0f} s"
    return f"{plural(len(exploration.points), 'point')}: {', '.join(parts)} ({runs})"


def conclusion(exploration: Exploration, paint: Paint = unpainted) -> list[str]:
    """Return the report's closing lines: the comparison that was used, what was not tried, and the verdict."""
    return [
        *_on_causes(exploration),
        *(f"at risk    {text}" for text in _on_early_commits(exploration)),
        *_on_comparison(exploration),
        f"not tried  {', '.join(not_tried(exploration))}",
        _verdict_line(exploration, paint),
    ]


def _on_causes(exploration: Exploration) -> list[str]:
    """Return how many points have failed for each classic cause. A single failure needs no such summary."""
    causes = Counter(failure.cause for failure in exploration.failures if failure.cause)
    if causes.total() <= 1:
        return []
    return [f"cause      {plural(count, 'point')}: {visible_line(cause)}" for cause, count in causes.items()]


def _on_early_commits(exploration: Exploration) -> list[str]:
    """Explain the records at risk, if they fail the exploration although no crash has lost one."""
    if "at-risk" not in exploration.overall.failures or any(outcome.evidence.lost for outcome in exploration.failures):
        return []
    early = (f"at {outcome.point}" for outcome in exploration.outcomes if outcome.early_commits)
    where = "without any fault" if exploration.early_commits else next(early)
    return [
        f"{records_were(exploration.overall.at_risk)} committed before the output was acknowledged, {where}",
        "commit only after the delivery, also in a retry topic; if they are safe outside Kafka, pass --accept at-risk",
    ]


def _on_comparison(exploration: Exploration) -> list[str]:
    """Return what the runs were compared with, and how long they waited if that was longer than usual."""
    lines = []
    if counts := _counts(exploration):
        lines.append(f"clean run  {counts}")
    compared = [f"{topic}: {method or 'not judged'}" for topic, method in exploration.clean.methods.items()]
    compared += _tree_comparison(exploration)
    if exploration.subject.check and exploration.clean.baseline.can_check_fail:
        compared.append("the effects that --check verifies")
    lines += [f"compared   {visible_line(text)}" for text in compared]
    grace = exploration.clean.grace_period
    if grace.for_output_ns:
        lines.append(f"waited     up to {grace.for_output_ns / NS_PER_S:.0f} s for missing records, as some came late")
    if grace.always_ns:
        lines.append(f"waited     {grace.always_ns / NS_PER_S:.0f} s before the check, as it failed after less")
    return lines


def _verdict_line(exploration: Exploration, paint: Paint) -> str:
    """Return the verdict, with the symptoms of a failure, the reason for a doubt, or the limits of a pass."""
    label = "FAILED" if exploration.verdict is Verdict.FAILED else exploration.verdict.value
    verdict = f"verdict    {paint(label, _ROLES.get(label, 'warn'))}"
    if reason := _on_symptoms(exploration) or _doubt(exploration) or _on_outages(exploration):
        verdict += f": {reason}"
    return verdict + qualifications(result(exploration))


def _on_symptoms(exploration: Exploration) -> str:
    """Return at how many failed points each symptom has shown, such as `records lost at 6 points, stuck at 1 point`."""
    points = Counter(symptom for outcome in exploration.failures for symptom in outcome.evidence.failures)
    assert points.keys() <= _SYMPTOMS.keys()
    texts = [f"{text} at {plural(points[name], 'point')}" for name, text in _SYMPTOMS.items() if points[name]]
    if _on_early_commits(exploration):
        texts.append(_SYMPTOMS["at-risk"])
    return ", ".join(filter(None, [*texts, _on_second_ahead(exploration)]))


def _on_second_ahead(exploration: Exploration) -> str:
    """Return how the program fails if its instances run in another order, or an empty string."""
    symptoms = [_SYMPTOMS[name] for name in exploration.overall.failures if name != "at-risk"]
    return f"{' and '.join(symptoms)} without a fault when instance 2 got ahead" if symptoms else ""


def _on_outages(exploration: Exploration) -> str:
    """Return one sentence if the program rejects input in an outage, and otherwise an empty string."""
    outages_ms = [point.outage_ms for point in exploration.with_status(Status.WARNING)]
    return f"it rejects input if a failover takes {format_ms(min(outages_ms))}" if outages_ms else ""


def _doubt(exploration: Exploration) -> str:
    """Return why there is no verdict, or an empty string if there is one."""
    if exploration.verdict is not Verdict.NOT_JUDGED:
        return ""
    return exploration.doubt


def as_json(exploration: Exploration) -> dict[str, Any]:
    """Return the fields of a `brokerdemo.exploration/1` object."""
    return {
        "command": shown_command(exploration.subject.command),
        "survived": exploration.verdict is Verdict.PASSED,
        "verdict": exploration.verdict.value,
        "result": result(exploration).as_json(),
        "not_judged": _doubt(exploration) or None,
        "outage_warning": _on_outages(exploration) or None,
        "not_tried": not_tried(exploration),
        "runs": exploration.runs,
        "seconds": round(exploration.seconds, 1),
        "directory": str(exploration.directory),
        "compared": exploration.clean.methods,
        "inputs": len(exploration.clean.plan.inputs),
        "inputs_with_output": exploration.clean.inputs_with_output,
        "points": [outcome.run.fields for outcome in exploration.outcomes],
    }


def junit(exploration: Exploration, error: str = "") -> str:
    """Return JUnit XML with a test case for each point. A point that neither fails nor survives is skipped.

    An exploration that ended with `error`, or without a verdict, gets one more test case with an error.
    """
    cases = []
    for outcome in exploration.outcomes:
        case = Case(str(outcome.point), seconds=outcome.seconds)
        if exploration.is_failure(outcome):
            text = "\n".join([*outcome.run.details, "", *sequence_diagram.render(outcome.run.diagram)])
            case = case._replace(result="failure", message=outcome.run.symptoms, text=text)
        elif outcome.status not in (Status.SURVIVED, Status.WARNING):
            case = case._replace(result="skipped", message=outcome.status.value)
        cases.append(case)
    if lines := _on_early_commits(exploration):
        cases.append(Case("at-risk", "failure", lines[0], "\n".join(lines)))
    if text := _on_second_ahead(exploration):
        cases.append(Case("instance 2 ahead", "failure", text, text))
    return junit_xml("brokerdemo.explore", cases, exploration.seconds, error or _doubt(exploration))


def page(exploration: Exploration) -> str:
    """Return an HTML page with the diagram and the program's output of each failed run, and the table of all points."""
    # A failure that `repeats` the cause of an earlier one gets only its row in the table.
    # So does one that `--accept` tolerates, which has no `details`.
    detailed = (outcome for outcome in exploration.outcomes if outcome.run.details and not outcome.repeats)
    failed = [outcome for outcome in detailed if outcome.evidence.failures]
    sections = []
    commands = f"{exploration.subject.command}; {exploration.subject.check}"
    passwords = [user.partition(":")[2] for user in exploration.cluster.options.sasl.split(",")]
    for outcome in sorted(failed, key=exploration.is_failure, reverse=True):  # undecided points come last
        heading = f"{outcome.smallest}: {outcome.run.symptoms}"
        sections.append(Section(heading, "\n".join(outcome.run.details), outcome.run.diagram))
        sections += _output_sections(exploration.directory / outcome.run.folder, commands, passwords)
    rows = [row(exploration, outcome) for outcome in exploration.outcomes]
    table = Section(summary(exploration), "\n".join([*conclusion(exploration), "", *rows]))
    title = f"brokerdemo explore {shlex.quote(shown_command(exploration.subject.command))}"
    return sequence_diagram.page(title, [*sections, table], exploration.verdict)


def _output_sections(directory: Path, commands: str, passwords: list[str]) -> Iterator[Section]:
    """Yield the end of what each instance and the check have printed."""
    # By stem, output.txt of instance 1 comes before output-2.txt. check.txt is missing if no check has run.
    for path in (*sorted(directory.glob("output*.txt"), key=lambda path: path.stem), directory / "check.txt"):
        with suppress(OSError), path.open("rb") as file:
            size = file.seek(0, os.SEEK_END)
            start = file.seek(max(0, size - OUTPUT_BYTES_IN_PAGE))
            output = file.read().decode(errors="replace").rstrip()
            text = visible_lines(shown_output(output, commands, passwords)) or "(empty)"
            yield Section(f"{directory.name}/{path.name}", f"...{text}" if start else text)
