"""The verdict on one run of a program, as a table. `explore`, its marker, `certify` and `watch()` all decide here.

A run passes only if no row of `RULES` applies. The fields of `Evidence` that a pass requires, such as `is_triggered`,
have no default value, so a caller cannot make a run pass by forgetting one of them.
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple


class Verdict(StrEnum):
    FAILED = "failed"
    NOT_JUDGED = "not judged"
    PASSED = "passed"


class Rule(NamedTuple):
    symptom: str
    verdict: Verdict
    applies: Callable[["Evidence"], object]


RULES: Final = (
    Rule("lost", Verdict.FAILED, lambda run: run.lost),
    Rule("twice", Verdict.FAILED, lambda run: run.twice),
    Rule("changed", Verdict.FAILED, lambda run: run.changed),
    Rule("reordered", Verdict.FAILED, lambda run: run.reordered),
    Rule("check", Verdict.FAILED, lambda run: run.check_failed),
    Rule("stuck", Verdict.FAILED, lambda run: not run.is_finished and not run.has_crashed),
    Rule("crashed", Verdict.FAILED, lambda run: run.has_crashed),
    Rule("not reached", Verdict.NOT_JUDGED, lambda run: not run.is_triggered),
    Rule("not compared", Verdict.NOT_JUDGED, lambda run: not run.is_compared),
)
"""The first row that applies decides."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Evidence:
    """What is known about one run."""

    is_triggered: bool
    """True if the fault took effect."""
    is_finished: bool
    """True if the program completed or resumed its work."""
    is_compared: bool
    """True if a missing record would have been noticed, by a comparison or by the user's own check."""
    lost: int = 0
    """The number of committed inputs and acknowledged writes that have no record."""
    twice: int = 0
    """The number of repeated records of a program that promises to write each record once."""
    changed: int = 0
    """The number of records that have the wrong content."""
    reordered: int = 0
    """The number of records that came after a later one of their key, if the program promises to keep the order."""
    check_failed: bool = False
    """True if `--check` failed, or the assertions of an explored test did."""
    has_crashed: bool = False

    @property
    def verdict(self) -> Verdict:
        return next((rule.verdict for rule in RULES if rule.applies(self)), Verdict.PASSED)

    @property
    def shows_loss(self) -> bool:
        """True if records are lost or the check has failed, which is how a loss outside Kafka shows."""
        return bool(self.lost) or self.check_failed

    @property
    def is_only_unavailable(self) -> bool:
        """True if the program has crashed or stalled after its fault, and nothing is wrong with its records."""
        return self.is_triggered and self.failures in (["crashed"], ["stuck"])

    @property
    def failures(self) -> list[str]:
        """The symptoms of a failed run, most serious first."""
        return [rule.symptom for rule in RULES if rule.verdict is Verdict.FAILED and rule.applies(self)]
