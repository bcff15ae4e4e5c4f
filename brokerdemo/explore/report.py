"""Formats the result of an exploration as text, JSON, JUnit XML and HTML."""

import os
import shlex
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

from brokerdemo.durations import NS_PER_S, format_ms
from brokerdemo.explore.clean_runs import CHECK_CANNOT_FAIL
from brokerdemo.explore.description import Description
from brokerdemo.explore.exploration import Exploration
from brokerdemo.explore.failure_details import RECORDS_NAMED
from brokerdemo.explore.outcomes import WARNINGS, Outcome, Status
from brokerdemo.explore.plan import Kind
from brokerdemo.explore.points import OUTAGE_MS
from brokerdemo.judge.outages import headline
from brokerdemo.judge.verdict import Verdict
from brokerdemo.kafka.request_faults import EXPIRED_ID, INPUT
from brokerdemo.observe import sequence_diagram
from brokerdemo.observe.events import some
from brokerdemo.observe.junit import Case, junit_xml
from brokerdemo.observe.sequence_diagram import Paint, Section
from brokerdemo.observe.visible_text import visible_line, visible_lines
from brokerdemo.plurals import plural

SCHEMA = "brokerdemo.exploration/1"
POINTS_SCHEMA = "brokerdemo.exploration_points/1"
OUTPUT_BYTES_IN_PAGE = 16_000
"""How much of the end of each output file the page shows: about 200 lines."""
_ROLES = {"survived": "good", "passed": "good", "FAILED": "bad"}


def _plain(text: str, role: str) -> str:
    return text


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


def row(exploration: Exploration, outcome: Outcome[Description], paint: Paint = _plain) -> str:
    """Format a fault point and its outcome as one table row."""
    point, label = exploration.row(outcome)
    remark = outcome.run.symptoms
    if exploration.are_chosen and outcome.status is Status.SURVIVED:
        remark = plural(outcome.runs, "run")
    return f"{point}  {paint(label, _ROLES.get(label, 'warn'))}   {remark}".rstrip()


def summary(exploration: Exploration) -> str:
    counts = Counter(outcome.status for outcome in exploration.outcomes)
    names = {Status.WARNING: "with a warning"}
    parts = [f"{counts[status]} {names.get(status, status)}" for status in Status if counts[status]]
    if untried := len(exploration.points) - len(exploration.outcomes):
        parts.append(f"{untried} not tried")
    runs = f"{plural(exploration.runs, 'run')} in {exploration.seconds:.0f} s"
    return f"{plural(len(exploration.points), 'point')}: {', '.join(parts)} ({runs})"


def conclusion(exploration: Exploration, paint: Paint = _plain) -> list[str]:
    """Return the report's closing lines: the comparison that was used, what was not tried, and the verdict."""
    lines = []
    causes = Counter(one.cause for one in exploration.failures if one.cause)
    if causes.total() > 1:
        lines += [f"cause      {plural(count, 'point')}: {visible_line(cause)}" for cause, count in causes.items()]
    if counts := _counts(exploration):
        lines.append(f"clean run  {counts}")
    compared = [f"{topic}: {method or 'not judged'}" for topic, method in exploration.clean.methods.items()]
    compared += _tree_comparison(exploration)
    if exploration.subject.check and exploration.clean.baseline.can_check_fail:
        compared.append("the effects that --check verifies")
    lines += [f"compared   {visible_line(text)}" for text in compared]
    if (linger := exploration.clean.linger).for_output_ns:
        lines.append(f"waited     up to {linger.for_output_ns / NS_PER_S:.0f} s for missing records, as some came late")
    if linger.always_ns:
        lines.append(f"waited     {linger.always_ns / NS_PER_S:.0f} s before the check, as it failed after less")
    if not exploration.clean.baseline.can_check_fail:
        lines.append(f"warning    {CHECK_CANNOT_FAIL}")
    lines.append(f"not tried  {', '.join(_not_tried(exploration))}")
    label = "FAILED" if exploration.failures else exploration.verdict.value
    verdict = f"verdict    {paint(label, _ROLES.get(label, 'warn'))}"
    warnings = sum(one.status in (*WARNINGS, Status.WARNING) for one in exploration.outcomes)
    warnings += not exploration.clean.baseline.can_check_fail
    if doubt := _doubt(exploration):
        verdict += f": {doubt}"
    elif exploration.verdict is Verdict.PASSED and warnings:
        verdict += f", with {plural(warnings, 'warning')}"
        if on_outages := _on_outages(exploration):
            verdict += f": {on_outages}"
    return [*lines, verdict]


def _on_outages(exploration: Exploration) -> str:
    warnings = [outcome.run.warning for outcome in exploration.outcomes if outcome.run.warning]
    return headline(warnings) if warnings else ""


def _doubt(exploration: Exploration) -> str:
    if exploration.verdict is not Verdict.NOT_JUDGED:
        return ""
    return exploration.clean.doubt or exploration.doubt


def _not_tried(exploration: Exploration) -> list[str]:
    plan, clean = exploration.subject.plan, exploration.clean
    items = ["the points that --at does not name"] if exploration.are_chosen else []
    items += [f"{point} (not reached)" for point in exploration.with_status(Status.NOT_REACHED)]
    items += [f"{topic} (no clean run wrote to it)" for topic in clean.unused_topics]
    items += _options_not_applied(exploration)
    if not clean.baseline.can_check_fail:
        items.append("effects outside Kafka (the check showed nothing)")
    if plan.has_destination:
        items += ["error replies of the destination", f"outages of the destination beyond {format_ms(OUTAGE_MS)}"]
    elif clean.relies_on_check:
        items.append("a slow or failing destination (--destination)")
    if _tree_comparison(exploration):
        items.append("effects outside ZooKeeper and Kafka (--check)")
        if clean.zookeeper.baseline.has_ephemerals:
            items.append("whether two holders of a lock, or two leaders, work at the same time (--check)")
    if clean.baseline.runs_alone and plan.instances == 1 and not exploration.are_chosen:
        items.append(f"a second instance ({clean.baseline.runs_alone})")
    if clean.would_use_transactions_v2 and exploration.cluster.kafka_version < 4:
        items.append("Kafka 4's transaction protocol (--kafka-version 4)")
    if clean.uses_kafka and not exploration.like_kafka:
        items.append("the other defaults of Apache Kafka (--like-kafka)")
    return [*items, *_faults_without_points(exploration), "pairs of faults"]


def _faults_without_points(exploration: Exploration) -> Iterator[str]:
    """Yield the faults that could strike this program, but for which `explore` derives no point."""
    clean, errors = exploration.clean, {point.error for point in exploration.points}
    if clean.uses_transactions and EXPIRED_ID not in errors:
        yield "an expired transactional id (transactional.id.expiration.ms)"
    if clean.uses_kafka and exploration.cluster.sasl and "SASL_AUTHENTICATION_FAILED" not in errors:
        yield "a failed authentication (SASL_AUTHENTICATION_FAILED)"
    if clean.uses_controller and "NOT_CONTROLLER" not in errors:
        yield "a change of the controller at an admin request (NOT_CONTROLLER)"
    if clean.uses_kafka:
        yield "the closing of all idle connections (connections.max.idle.ms)"
    if clean.references:
        yield "enough load to fill a producer's buffer during an outage (certify)"


def _options_not_applied(exploration: Exploration) -> Iterator[str]:
    """Yield the checks that the user has not asked for, and those that could not be applied to this program."""
    plan, clean = exploration.subject.plan, exploration.clean
    if plan.once:
        if uncounted := [reference.topic for reference in clean.outputs if not reference.shows_duplicates]:
            yield f"--once for {', '.join(uncounted)} (its duplicates cannot be recognised)"
        if not clean.outputs:
            yield "--once (there is no output topic)"
        elif not plan.inputs and clean.baseline.kind is not Kind.SOURCE:
            yield "--once after a restart (a program without input starts from scratch)"
    elif clean.uses_kafka:
        yield "duplicates (--once)"
    if plan.ordered:
        if unordered := [reference.topic for reference in clean.outputs if not reference.shows_order]:
            yield f"--ordered for {', '.join(unordered)} (its order cannot be checked)"
    elif clean.uses_kafka:
        yield "the order of records (--ordered)"
    if clean.id_field and not (clean.references and plan.inputs):
        yield "--id-field (there are no inputs and outputs to match)"
    if not any(point.request == INPUT for point in exploration.points):
        if exploration.odd_input:
            yield "--odd-input (--at names none of its points)"
        elif plan.inputs and not plan.has_feed_command and not exploration.are_chosen:
            yield "odd input (--odd-input)"


def as_json(exploration: Exploration) -> dict[str, Any]:
    """Return the fields of a `brokerdemo.exploration/1` object."""
    return {
        "command": exploration.subject.command,
        "survived": exploration.verdict is Verdict.PASSED,
        "verdict": exploration.verdict.value,
        "not_judged": _doubt(exploration) or None,
        "outage_warning": _on_outages(exploration) or None,
        "not_tried": _not_tried(exploration),
        "runs": exploration.runs,
        "seconds": round(exploration.seconds, 1),
        "directory": str(exploration.directory),
        "compared": exploration.clean.methods,
        "inputs": len(exploration.clean.plan.inputs),
        "inputs_with_output": exploration.clean.inputs_with_output,
        "points": [outcome.run.fields for outcome in exploration.outcomes],
    }


def junit(exploration: Exploration, error: str = "") -> str:
    """Return JUnit XML with a test case for each point. A warning or a point that was not reached is skipped.

    An exploration that ended with `error`, or without a verdict, gets one more test case with an error.
    """
    cases = []
    for outcome in exploration.outcomes:
        case = Case(str(outcome.point), seconds=outcome.seconds)
        if exploration.is_failure(outcome):
            text = "\n".join([*outcome.run.details, "", *sequence_diagram.render(outcome.run.diagram)])
            case = case._replace(result="failure", message=outcome.run.symptoms, text=text)
        elif outcome.status is not Status.SURVIVED:
            reason = headline([outcome.run.warning]) if outcome.run.warning else outcome.status.value
            case = case._replace(result="skipped", message=outcome.known_bug or reason)
        cases.append(case)
    return junit_xml("brokerdemo.explore", cases, exploration.seconds, error or _doubt(exploration))


def page(exploration: Exploration) -> str:
    """Return an HTML page with the diagram and the program's output of each failed run, and the table of all points."""
    failed = [one for one in exploration.outcomes if one.evidence.failures and one.run.details and not one.repeats]
    sections = []
    for outcome in sorted(failed, key=lambda one: not exploration.is_failure(one)):
        heading = f"{outcome.smallest}: {outcome.run.symptoms}"
        sections.append(Section(heading, "\n".join(outcome.run.details), outcome.run.diagram))
        sections += _output_sections(exploration.directory / outcome.run.folder)
    rows = [row(exploration, outcome) for outcome in exploration.outcomes]
    table = Section(summary(exploration), "\n".join([*conclusion(exploration), "", *rows]))
    title = f"brokerdemo explore {shlex.quote(exploration.subject.command)}"
    return sequence_diagram.page(title, [*sections, table], exploration.verdict)


def _output_sections(directory: Path) -> Iterator[Section]:
    """Yield the end of what each instance and the check have printed."""
    for path in (*sorted(directory.glob("output*.txt"), key=lambda path: path.stem), directory / "check.txt"):
        with suppress(OSError), path.open("rb") as file:
            start = file.seek(max(0, file.seek(0, os.SEEK_END) - OUTPUT_BYTES_IN_PAGE))
            text = visible_lines(file.read().decode(errors="replace").rstrip()) or "(empty)"
            yield Section(f"{directory.name}/{path.name}", f"...{text}" if start else text)
