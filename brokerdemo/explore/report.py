"""Formats the result of an exploration as text, JSON, JUnit XML and HTML."""

import re
import shlex
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from math import inf
from typing import Any

from brokerdemo.explore.evidence import doubts, surplus, twice
from brokerdemo.explore.exploration import Exploration
from brokerdemo.explore.outcomes import WARNINGS, Outcome, Status
from brokerdemo.explore.run import Run
from brokerdemo.explore.zookeeper.run import FIRST
from brokerdemo.explore.zookeeper.tree import shortened
from brokerdemo.judge.advice import Advice, advise_on_losses
from brokerdemo.judge.content import mask
from brokerdemo.judge.matching import TopicRecord
from brokerdemo.judge.verdict import Verdict
from brokerdemo.kafka.request_faults import INPUT, Action
from brokerdemo.observe import sequence_diagram
from brokerdemo.observe.events import some
from brokerdemo.observe.junit import Case, junit_xml
from brokerdemo.observe.request_diagram import PROGRAM, request_diagram
from brokerdemo.observe.sequence_diagram import Kind, Message, Paint, Section
from brokerdemo.observe.visible_text import visible_line
from brokerdemo.observe.waterfall import cut
from brokerdemo.plurals import plural

SCHEMA = "brokerdemo.exploration/1"
RECORDS_NAMED = 3
RECORDS_IN_JSON = 20
VALUE_WIDTH = 60
ZOOKEEPER_STEPS_SHOWN = 22
TRANSACTIONS_V2 = {"Java": (4, 0), "franz-go": (1, 19)}
"""The libraries that use version 2 of the transaction protocol (KIP-890) on Kafka 4, and since which version."""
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
    return [*map(visible_line, lines), *exploration.notes, *exploration.clean.notes]


def _tree_comparison(exploration: Exploration) -> list[str]:
    if not (tree := exploration.clean.zookeeper.tree) or exploration.subject.check:
        return []
    unjudged = [f"the znodes {some(tree.unjudged, RECORDS_NAMED)}: not judged"] * bool(tree.unjudged)
    return ["the final tree of ZooKeeper, where the clean runs agree", *unjudged]


def row(exploration: Exploration, outcome: Outcome[Run], paint: Paint = _plain) -> str:
    """Format a fault point and its outcome as one table row."""
    point, label = exploration.row(outcome)
    return f"{point}  {paint(label, _ROLES.get(label, 'warn'))}   {_symptoms(outcome)}".rstrip()


def _symptoms(outcome: Outcome[Run]) -> str:
    evidence = outcome.evidence
    texts = {
        "lost": f"{plural(evidence.lost, 'record')} lost",
        "twice": f"{plural(evidence.twice, 'record')} twice",
        "changed": "the tree differs"
        if outcome.run.wrong_znodes
        else f"{plural(evidence.changed, 'record')} unexpected",
        "reordered": f"{plural(evidence.reordered, 'record')} out of order",
        "check": "the check failed",
    }
    return ", ".join(texts.get(name, name) for name in evidence.failures)


def details(outcome: Outcome[Run]) -> list[str]:
    """Return the evidence for a failed run, and how to reproduce it from the shell and in a test."""
    run, failures = outcome.run, outcome.evidence.failures
    if not failures or outcome.status is Status.ACCEPTED:
        reasons = [] if failures else filter(None, [run.skipped, *doubts(run)])
        return [f"because:   {visible_line(reason)}" for reason in reasons]
    if outcome.repeats:
        return [f"cause:     the same as at {visible_line(str(outcome.repeats))}"]
    lines = [(name, _named(records)) for name, records in _affected(outcome)]
    counted = [one.topic for one in run.findings.differences if one.is_counted and one.missing and "lost" in failures]
    lines += [("note", f"{topic} is only counted, so the lost records may be others than these") for topic in counted]
    lines += [("tree", text) for text in run.wrong_znodes[:RECORDS_NAMED]]
    changed = [pair for one in run.findings.differences for pair in one.changed if "changed" in failures]
    lines += [("wrong", _change(record, clean)) for record, clean in changed[:RECORDS_NAMED]]
    if changed and any(one.matches and one.changed for one in run.findings.differences):
        lines.append(("note", "if this difference is correct, compare only an identifier with --id-field NAME"))
    lines += [("surplus", _named(surplus(run)))] if "changed" in failures else []
    lines += [("order", f"{late} came before {early}") for late, early in run.reordered[:RECORDS_NAMED]]
    if crash := run.zookeeper.crash:
        when = "after its restart" if crash.is_after_restart else "although the fault did not end its session"
        lines.append(("crashed", f"{crash.instance} with exit code {crash.code}, {when}"))
    elif "crashed" in failures and not run.crashes:
        lines.append(("crashed", f"the second instance, with exit code {run.second_exit_code}"))
    elif "crashed" in failures:
        when = (
            "after its restart"
            if run.crashes[-1]
            else "at odd input"
            if outcome.point.request == INPUT
            else "at a transient fault"
        )
        lines.append(("crashed", f"with exit code {run.exit_codes[run.crashes[-1]]}, {when}"))
    if "stuck" in failures:
        lines.append(
            ("stuck", "it ended with work left" if run.has_exited else "it kept running, and made no more progress")
        )
    if "stuck" in failures or ("check" in failures and not run.has_exited):
        lines += [("tree", text) for text in run.zookeeper.explain_ephemerals()]
    if "check" in failures:
        lines += [("check", line) for line in run.check_failure.splitlines()]
    if "crashed" in failures or "stuck" in failures:
        lines += [("output", line) for line in run.last_output.splitlines()]
    lines += [("cause", outcome.known_bug)] if outcome.known_bug else [("advice", str(one)) for one in _advice(outcome)]
    lines.append(("cause", outcome.cause))
    libraries = {client.library for client in run.history.clients.values()}
    if (
        run.history.strike
        and outcome.point.action is Action.EXPIRE
        and any(v >= TRANSACTIONS_V2.get(name, (inf,)) for name, v in libraries)
    ):
        lines.append(("note", "this is version 1 of the transaction protocol; on Kafka 4 the client uses version 2"))
    if outcome.status is Status.NOT_REPEATED:
        lines.append(("warning", f"it did not fail again; the run that failed is in {run.directory}"))
    elif outcome.status is Status.TREE_DIFFERS:
        lines.append(("warning", f"this may be harmless; decide with --check and --at '{outcome.point}'"))
    else:
        lines += [("again", f"--at '{outcome.smallest}'"), ("in a test", outcome.smallest.as_python())]
    return [f"{label + ':':<11}{visible_line(text)}" for label, text in lines if text]


def _advice(outcome: Outcome[Run]) -> list[Advice]:
    return advise_on_losses(outcome.run.findings, outcome.run.history) if outcome.evidence.failures else []


def _affected(outcome: Outcome[Run]) -> list[tuple[str, Sequence[TopicRecord]]]:
    named = (("lost", outcome.run.findings.gone), ("twice", twice(outcome.run)))
    return [(name, records) for name, records in named if records]


def _change(record: TopicRecord, clean: TopicRecord) -> str:
    """Describe how a record differs from that of the clean runs. A long value begins at the first differing field."""
    if mask(record.key) != mask(clean.key):
        return f"{record} should have {'no key' if clean.key is None else f'the key {_text(clean.key)!r}'}"
    headers = [[(name, mask(value)) for name, value in one.headers] for one in (record, clean)]
    if mask(record.value) == mask(clean.value) and headers[0] != headers[1]:
        return f"{record} has the headers {dict(record.headers)}, not {dict(clean.headers)}"
    new, old = (re.split(b"(?<=,)", one.value or b"") for one in (record, clean))
    differing = (at for at, (one, other) in enumerate(zip(new, old, strict=False)) if mask(one) != mask(other))
    first = next(differing, 0) if len(record.value or b"") > VALUE_WIDTH else 0
    shown, expected = (_text(b"..." * bool(first) + b"".join(parts[first:])) for parts in (new, old))
    return f"{record} is {shown}, not {expected}"


def _text(data: bytes, width: int = VALUE_WIDTH) -> str:
    return cut(data.decode(errors="backslashreplace"), width, unicode=False)


def _named(records: Sequence[TopicRecord]) -> str:
    names = (f"{one} ({_text(one.value, 24)})" if one.key is None and one.value else str(one) for one in records)
    return some(dict.fromkeys(names), RECORDS_NAMED)


def diagram(outcome: Outcome[Run]) -> list[Message]:
    """Return a sequence diagram of the requests around the fault, followed by the affected records."""
    run, program = outcome.run, FIRST if outcome.run.zookeeper.point else PROGRAM
    if run.zookeeper.point:
        steps = run.zookeeper.history.excerpt(ZOOKEEPER_STEPS_SHOWN, run.zookeeper.names)
        messages = [replace(step, text=shortened(step.text)) for step in steps if step.sender != "check"]
    else:
        messages = request_diagram(run.history.requests, run.notes, one_program=True)
    results = [f"{name}: {some(dict.fromkeys(records), RECORDS_NAMED)}" for name, records in _affected(outcome)]
    results = results or [_symptoms(outcome)]
    return messages + [Message(program, "", text, Kind.NOTE, marked=True) for text in results]


def summary(exploration: Exploration) -> str:
    counts = Counter(outcome.status for outcome in exploration.outcomes)
    parts = [f"{counts[status]} {status}" for status in Status if counts[status]]
    if untried := len(exploration.points) - len(exploration.outcomes):
        parts.append(f"{untried} not tried")
    runs = f"{plural(exploration.runs, 'run')} in {exploration.seconds:.0f} s"
    return f"{plural(len(exploration.points), 'point')}: {', '.join(parts)} ({runs})"


def conclusion(exploration: Exploration, paint: Paint = _plain) -> list[str]:
    """Return the report's closing lines: the comparison that was used, what was not tried, and the verdict."""
    compared = [f"{topic}: {method or 'not judged'}" for topic, method in exploration.clean.methods.items()]
    compared += _tree_comparison(exploration)
    compared += ["the effects that --check verifies"] * bool(exploration.subject.check)
    label = "FAILED" if exploration.failures else exploration.verdict.value
    remark = f": {doubt}" if (doubt := _doubt(exploration)) else ""
    if exploration.verdict is Verdict.PASSED and (
        warnings := sum(one.status in WARNINGS for one in exploration.outcomes)
    ):
        remark = f", with {plural(warnings, 'warning')}"
    causes = Counter(one.cause for one in exploration.failures if one.cause)
    return [
        *(
            f"cause      {plural(count, 'point')}: {visible_line(cause)}"
            for cause, count in causes.items()
            if causes.total() > 1
        ),
        *(f"compared   {visible_line(text)}" for text in compared),
        f"not tried  {', '.join(_not_tried(exploration))}",
        f"verdict    {paint(label, _ROLES.get(label, 'warn'))}{remark}",
    ]


def _doubt(exploration: Exploration) -> str:
    return "" if exploration.verdict is not Verdict.NOT_JUDGED else exploration.clean.doubt or exploration.doubt


def _not_tried(exploration: Exploration) -> list[str]:
    plan, runs_alone = exploration.subject.plan, exploration.clean.habits.runs_alone
    uses_kafka = exploration.clean.uses_kafka
    written = {*exploration.clean.methods, *(one.topic for one in plan.inputs[:1])}
    return [
        *(["the points that --at does not name"] if exploration.are_chosen else []),
        *(f"{point} (not reached)" for point in exploration.with_status(Status.NOT_REACHED)),
        *(f"{spec.name} (no clean run wrote to it)" for spec in exploration.subject.topics if spec.name not in written),
        *([] if plan.once or not uses_kafka else ["duplicates (--once)"]),
        *([] if plan.ordered or not uses_kafka else ["the order of records (--ordered)"]),
        *(["effects outside ZooKeeper and Kafka (--check)"] if _tree_comparison(exploration) else []),
        *([] if exploration.odd_input or exploration.are_chosen or not plan.inputs else ["odd input (--odd-input)"]),
        *(
            [f"a second instance ({runs_alone})"]
            if runs_alone and plan.instances == 1 and not exploration.are_chosen
            else []
        ),
        "pairs of faults",
    ]


def as_json(exploration: Exploration) -> dict[str, Any]:
    """Return the fields of a `brokerdemo.exploration/1` object."""
    return {
        "command": exploration.subject.command,
        "survived": exploration.verdict is Verdict.PASSED,
        "verdict": exploration.verdict.value,
        "not_judged": _doubt(exploration) or None,
        "not_tried": _not_tried(exploration),
        "runs": exploration.runs,
        "seconds": round(exploration.seconds, 1),
        "directory": str(exploration.directory),
        "compared": exploration.clean.methods,
        "points": [_point_json(outcome) for outcome in exploration.outcomes],
    }


def _point_json(outcome: Outcome[Run]) -> dict[str, Any]:
    evidence, failures = outcome.evidence, outcome.evidence.failures
    return {
        "at": str(outcome.point),
        "status": outcome.status.value,
        "struck": evidence.is_triggered,
        "lost": evidence.lost,
        "twice": evidence.twice,
        "unexpected": evidence.changed,
        "reordered": evidence.reordered,
        "stuck": "stuck" in failures,
        "crashed": evidence.has_crashed,
        "check_failed": evidence.check_failed,
        "exit_codes": outcome.run.exit_codes,
        "smallest": str(outcome.smallest) if failures else None,
        "test": (outcome.smallest.as_python() or None) if failures else None,
        "cause": outcome.cause or None,
        "znodes": outcome.run.wrong_znodes[:RECORDS_IN_JSON],
        "known_bug": outcome.known_bug or None,
        "advice": [advice._asdict() for advice in _advice(outcome)],
        "records": {name: [one.as_json() for one in records[:RECORDS_IN_JSON]] for name, records in _affected(outcome)},
        "directory": str(outcome.run.directory) if failures else None,
    }


def junit(exploration: Exploration, error: str = "") -> str:
    """Return JUnit XML with a test case for each point. A warning or a point that was not reached is skipped.

    An exploration that ended with `error`, or without a verdict, gets one more test case with an error.
    """
    cases = []
    for outcome in exploration.outcomes:
        case = Case(str(outcome.point), seconds=outcome.run.seconds)
        if exploration.is_failure(outcome):
            text = "\n".join([*details(outcome), "", *sequence_diagram.render(diagram(outcome))])
            case = case._replace(result="failure", message=_symptoms(outcome), text=text)
        elif outcome.status is not Status.SURVIVED:
            case = case._replace(result="skipped", message=outcome.known_bug or outcome.status.value)
        cases.append(case)
    return junit_xml("brokerdemo.explore", cases, exploration.seconds, error or _doubt(exploration))


def page(exploration: Exploration) -> str:
    """Return an HTML page with the diagram of each failed run, and the table of all points."""
    failed = [one for one in exploration.outcomes if one.evidence.failures and details(one) and not one.repeats]
    sections = [
        Section(f"{one.smallest}: {_symptoms(one)}", "\n".join(details(one)), diagram(one))
        for one in sorted(failed, key=lambda one: not exploration.is_failure(one))
    ]
    rows = [row(exploration, outcome) for outcome in exploration.outcomes]
    table = Section(summary(exploration), "\n".join([*conclusion(exploration), "", *rows]))
    title = f"brokerdemo explore {shlex.quote(exploration.subject.command)}"
    return sequence_diagram.page(title, [*sections, table], exploration.verdict)
