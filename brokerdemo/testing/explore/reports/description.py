"""Reduces the run of a finished point to what the reports show of it, so that it can be saved and loaded again."""

from dataclasses import dataclass, replace
from typing import Any, cast

from brokerdemo.observe.sequence_diagram import Message
from brokerdemo.testing.explore.planning.plan import FIRST
from brokerdemo.testing.explore.reports.failure_details import (
    advice,
    affected,
    committed_in_outage,
    details,
    symptoms,
)
from brokerdemo.testing.explore.reports.failure_diagram import diagram
from brokerdemo.testing.explore.state.run import Run
from brokerdemo.testing.explore.verdicts.outcomes import Outcome
from brokerdemo.testing.judge.matching import TopicRecord

RECORDS_IN_JSON = 20
VALUE_BYTES_IN_JSON = 1000


@dataclass(frozen=True, slots=True, kw_only=True)
class Description:
    """What the reports show of one point. It is saved for `--resume`, so its fields are a stored format."""

    symptoms: str
    details: list[str]
    diagram: list[Message]
    """Empty unless the run has failed."""
    folder: str
    """The name of the run's folder within that of the exploration."""
    fields: dict[str, Any]
    """The element of `points` in the JSON result."""


def described(outcome: Outcome[Run]) -> Outcome[Description]:
    """Return the outcome with a description in place of its run."""
    description = Description(
        symptoms=symptoms(outcome),
        details=details(outcome),
        diagram=diagram(outcome) if outcome.evidence.failures else [],
        folder=outcome.run.directory.name,
        fields=_point_json(outcome),
    )
    return replace(cast("Outcome[Description]", outcome), run=description)


def _point_json(outcome: Outcome[Run]) -> dict[str, Any]:
    """Return the element of `points` in the JSON result."""
    evidence, failures = outcome.evidence, outcome.evidence.failures
    return {
        "at": str(outcome.point),
        "status": outcome.status.value,
        "runs": outcome.runs,
        "struck": evidence.is_triggered,
        "lost": evidence.lost,
        "twice": evidence.twice,
        "unexpected": evidence.changed,
        "reordered": evidence.reordered,
        "stuck": "stuck" in evidence.symptoms,
        "crashed": evidence.has_crashed,
        "check_failed": evidence.check_failed,
        "exit_codes": outcome.run.instances[FIRST].exit_codes,
        "smallest": str(outcome.smallest) if failures else None,
        # `as_python` is empty for a fault that no fixture injects, such as one at the destination.
        "test": (outcome.smallest.as_python() or None) if failures else None,
        "cause": outcome.cause or None,
        "znodes": outcome.run.wrong_znodes[:RECORDS_IN_JSON],
        "known_bug": outcome.known_bug or None,
        "advice": [suggestion._asdict() for suggestion in advice(outcome)],
        "records": {
            name: [_record_json(record) for record in records[:RECORDS_IN_JSON]] for name, records in affected(outcome)
        },
        "committed_in_outage": [_record_json(record) for record in committed_in_outage(outcome.run)[:RECORDS_IN_JSON]],
        "directory": str(outcome.run.directory) if failures else None,
    }


def _record_json(record: TopicRecord) -> dict[str, Any]:
    """Return a record for the JSON result, with the beginning of its value as text."""
    if record.value is None:
        return record.as_json() | {"value": None}
    return record.as_json() | {"value": record.value[:VALUE_BYTES_IN_JSON].decode(errors="backslashreplace")}
