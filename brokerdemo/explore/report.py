"""Formats the result of an exploration as text, JSON, JUnit XML and HTML."""

import shlex
from collections import Counter
from collections.abc import Sequence
from typing import Any
from xml.etree import ElementTree

from brokerdemo.explore.exploration import Exploration, Outcome, Status
from brokerdemo.judge.matching import TopicRecord
from brokerdemo.observe import sequence_diagram
from brokerdemo.observe.events import some
from brokerdemo.observe.request_diagram import PROGRAM, request_diagram
from brokerdemo.observe.sequence_diagram import Kind, Message, Paint, Section
from brokerdemo.observe.visible_text import visible_lines
from brokerdemo.observe.waterfall import cut

SCHEMA = "brokerdemo.exploration/1"
RECORDS_NAMED = 3
RECORDS_IN_JSON = 20
_ROLES = {Status.SURVIVED: "good", Status.FAILED: "bad"}


def _plain(text: str, role: str) -> str:
    return text


def introduction(exploration: Exploration) -> list[str]:
    """Return the report's opening lines, which state how each output topic is compared."""
    lines = [
        f"{topic} is compared with the clean runs {method}" if method else f"{topic} varies too much to be judged"
        for topic, method in exploration.methods.items()
    ]
    return [*lines, *exploration.notes]


def row(exploration: Exploration, outcome: Outcome, paint: Paint = _plain) -> str:
    """Format a fault point and its outcome as one table row."""
    width = max(len(str(point)) for point in exploration.points)
    label = "FAILED" if exploration.is_failure(outcome) else outcome.status.value
    role = "bad" if exploration.is_failure(outcome) else _ROLES.get(outcome.status, "warn")
    return f"{outcome.point!s:<{width}}  {paint(label, role)}   {outcome.verdict}".rstrip()


def details(outcome: Outcome) -> list[str]:
    """Return the evidence for a failed run, and how to reproduce it from the shell and in a test."""
    run, verdict = outcome.run, outcome.verdict
    if not verdict.symptoms or outcome.status is Status.ACCEPTED:
        return []
    lines = [f"{name + ':':<11}{_named(records)}" for name, records in _affected(outcome)]
    if verdict.crashed:
        lines.append(f"crashed:   with exit code {run.crashes[0]}, at a transient fault")
    if verdict.stuck:
        lines.append("stuck:     it kept running, and made no more progress")
    if verdict.check_failed:
        lines += [f"check:     {line}" for line in run.check_failure.splitlines()]
    if verdict.crashed or verdict.stuck:
        lines += [f"output:    {line}" for line in run.last_output.splitlines()[-3:]]
    if outcome.known_bug:
        lines.append(f"cause:     {outcome.known_bug}")
    if outcome.status is Status.NOT_REPEATED:
        lines.append(f"warning:   it did not fail again; the run that failed is in {run.directory}")
    else:
        lines.append(f"again:     --at '{outcome.smallest}'")
        lines.append(f"in a test: {outcome.smallest.as_python()}")
    return lines


def _affected(outcome: Outcome) -> list[tuple[str, Sequence[TopicRecord]]]:
    named = (("lost", outcome.verdict.lost), ("twice", outcome.verdict.twice))
    return [(name, records) for name, records in named if records]


def _named(records: Sequence[TopicRecord]) -> str:
    def name(record: TopicRecord) -> str:
        value = (record.value or b"").decode(errors="backslashreplace")
        return f"{record} ({cut(value, 24, unicode=False)})" if record.key is None and value else str(record)

    return some(dict.fromkeys(map(name, records)), RECORDS_NAMED)


def diagram(outcome: Outcome) -> list[Message]:
    """Return a sequence diagram of the requests around the fault, followed by the affected records."""
    messages = request_diagram(outcome.run.trace.lines, outcome.run.notes, one_program=True)
    results = [
        f"{name}: {some(dict.fromkeys(map(str, records)), RECORDS_NAMED)}" for name, records in _affected(outcome)
    ]
    results = results or [str(outcome.verdict)]
    return messages + [Message(PROGRAM, "", text, Kind.NOTE, marked=True) for text in results]


def summary(exploration: Exploration) -> str:
    counts = Counter(outcome.status for outcome in exploration.outcomes)
    parts = [f"{counts[status]} {status}" for status in Status if counts[status]]
    if untried := len(exploration.points) - len(exploration.outcomes):
        parts.append(f"{untried} not tried")
    points = f"{len(exploration.points)} point{'' if len(exploration.points) == 1 else 's'}"
    return f"{points}: {', '.join(parts)} ({exploration.runs} runs in {exploration.seconds:.0f} s)"


def as_json(exploration: Exploration) -> dict[str, Any]:
    """Return the fields of a `brokerdemo.exploration/1` object."""
    return {
        "command": exploration.options.subject.command,
        "survived": exploration.is_judged and not exploration.failures,
        "runs": exploration.runs,
        "seconds": round(exploration.seconds, 1),
        "directory": str(exploration.directory),
        "compared": exploration.methods,
        "points": [_point_json(outcome) for outcome in exploration.outcomes],
    }


def _point_json(outcome: Outcome) -> dict[str, Any]:
    verdict, has_failed = outcome.verdict, bool(outcome.verdict.symptoms)
    return {
        "at": str(outcome.point),
        "status": outcome.status.value,
        "struck": outcome.run.trace.strike is not None,
        "lost": len(verdict.lost),
        "twice": len(verdict.twice),
        "unexpected": verdict.changed,
        "stuck": verdict.stuck,
        "crashed": verdict.crashed,
        "check_failed": verdict.check_failed,
        "exit_codes": outcome.run.exit_codes,
        "smallest": str(outcome.smallest) if has_failed else None,
        "test": outcome.smallest.as_python() if has_failed else None,
        "known_bug": outcome.known_bug or None,
        "records": {name: [one.as_json() for one in records[:RECORDS_IN_JSON]] for name, records in _affected(outcome)},
        "directory": str(outcome.run.directory) if has_failed else None,
    }


def junit(exploration: Exploration) -> str:
    """Return JUnit XML with a test case for each point. A warning or a point that was not reached is skipped."""
    suite = ElementTree.Element("testsuite", name="brokerdemo.explore", time=f"{exploration.seconds:.3f}")
    for outcome in exploration.outcomes:
        case = ElementTree.SubElement(
            suite,
            "testcase",
            classname="brokerdemo.explore",
            name=str(outcome.point),
            time=f"{outcome.run.seconds:.3f}",
        )
        if exploration.is_failure(outcome):
            text = "\n".join([*details(outcome), "", *sequence_diagram.render(diagram(outcome))])
            ElementTree.SubElement(case, "failure", message=str(outcome.verdict)).text = text
        elif outcome.status is not Status.SURVIVED:
            ElementTree.SubElement(case, "skipped", message=outcome.known_bug or outcome.status.value)
    for attribute, tag in (("tests", "testcase"), ("failures", "failure"), ("skipped", "skipped"), ("errors", "error")):
        suite.set(attribute, str(len(list(suite.iter(tag)))))
    root = ElementTree.Element("testsuites")
    root.append(suite)
    return f'<?xml version="1.0" encoding="utf-8"?>\n{visible_lines(ElementTree.tostring(root, encoding="unicode"))}\n'


def page(exploration: Exploration) -> str:
    """Return an HTML page with the diagram of each failed run, and the table of all points."""
    failed = sorted(
        (one for one in exploration.outcomes if details(one)), key=lambda one: not exploration.is_failure(one)
    )
    sections = [Section(f"{one.smallest}: {one.verdict}", "\n".join(details(one)), diagram(one)) for one in failed]
    rows = [row(exploration, outcome) for outcome in exploration.outcomes]
    table = Section(summary(exploration), "\n".join([*introduction(exploration), "", *rows]))
    return sequence_diagram.page(
        f"brokerdemo explore {shlex.quote(exploration.options.subject.command)}", [*sections, table]
    )
