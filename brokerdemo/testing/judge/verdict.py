"""The one rule by which scenarios, `certify`, `explore`, `watch` and their fixtures turn evidence into a verdict.

A run passes only if no row of `RULES` applies, apart from the findings that the user has accepted by name. The fields
of `Evidence` that a pass requires, such as `is_triggered`, have no default value, so a caller cannot make a run pass by
forgetting one of them.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple

from brokerdemo.common.errors import ClusterError, Code


class Verdict(StrEnum):
    FAILED = "failed"
    NOT_JUDGED = "not judged"
    PASSED = "passed"


class Rule(NamedTuple):
    symptom: str
    verdict: Verdict
    applies: Callable[[Evidence], object]


RULES: Final = (
    Rule("lost", Verdict.FAILED, lambda run: run.lost),
    Rule("at-risk", Verdict.FAILED, lambda run: run.at_risk),
    Rule("twice", Verdict.FAILED, lambda run: run.twice),
    Rule("changed", Verdict.FAILED, lambda run: run.changed),
    Rule("reordered", Verdict.FAILED, lambda run: run.reordered),
    Rule("check", Verdict.FAILED, lambda run: run.check_failed),
    Rule("stuck", Verdict.FAILED, lambda run: not run.is_finished and not run.has_crashed),
    Rule("crashed", Verdict.FAILED, lambda run: run.has_crashed),
    Rule("not reached", Verdict.NOT_JUDGED, lambda run: not run.is_triggered),
    Rule("not compared", Verdict.NOT_JUDGED, lambda run: not run.is_compared),
)
"""The first row that applies, and that the user has not accepted, decides."""

ACCEPTABLE: Final = ("lost", "at-risk", "crashed", "stuck")
"""The findings that a user can accept by name. The other failures break a promise that the user has made."""
assert {rule.verdict for rule in RULES if rule.symptom in ACCEPTABLE} == {Verdict.FAILED}

SHARED_STATE: Final = "shared-state"

VOCABULARY: Final = frozendict(
    service=ACCEPTABLE,
    explore=(*ACCEPTABLE, SHARED_STATE),
    run=("rejected",),
    test=("rejected", "no-effect", "outside-chroot"),
    scenario=("lost", "stuck", "outage", "rejected", "no-effect", "untimed", "low-load"),
)
"""The names to accept for a service under test, in `explore` and `run`, in the marker `brokers`, and in a scenario."""


def parse_accepted(texts: str | Iterable[str], of: str = "service") -> frozenset[str]:
    """Return the findings that `--accept` or `accept=` names. A text may list several, separated by commas.

    Raises:
        ClusterError: With `Code.USAGE`, if a name is not in that row of `VOCABULARY`.
    """
    items = [texts] if isinstance(texts, str) else texts
    names = frozenset(name.strip() for text in items if text for name in str(text).split(","))
    if unknown := sorted(names.difference(VOCABULARY[of])):
        do = f"accept one of {', '.join(VOCABULARY[of])}"
        raise ClusterError(Code.USAGE, f"there is no finding {unknown[0]!r} to accept", "", do)
    return names


def how_to_accept(finding: str) -> str:
    return f'if that is intended, declare accept="{finding}"'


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
    at_risk: int = 0
    """The number of inputs that were committed before their output was safe, so that a crash would have lost them."""
    twice: int = 0
    """The number of repeated records of a program that promises to write each record once."""
    changed: int = 0
    """The number of records that have the wrong content."""
    reordered: int = 0
    """The number of records that came after a later one of their key, if the program promises to keep the order."""
    check_failed: bool = False
    """True if `--check` failed, or the assertions of an explored test did."""
    has_crashed: bool = False
    accepted: frozenset[str] = frozenset()
    """The findings that the user tolerates, whether or not they have occurred. See `parse_accepted`."""

    def __post_init__(self) -> None:
        assert self.accepted.issubset(ACCEPTABLE), "accepting must never make up for a lack of evidence"

    @property
    def verdict(self) -> Verdict:
        deciding = (rule for rule in RULES if rule.symptom not in self.accepted and rule.applies(self))
        return next((rule.verdict for rule in deciding), Verdict.PASSED)

    @property
    def symptoms(self) -> list[str]:
        """Everything that has gone wrong, accepted or not, most serious first."""
        return [rule.symptom for rule in RULES if rule.verdict is Verdict.FAILED and rule.applies(self)]

    @property
    def failures(self) -> list[str]:
        """The symptoms that fail the run, most serious first."""
        return [symptom for symptom in self.symptoms if symptom not in self.accepted]

    @property
    def accepted_findings(self) -> list[str]:
        """The symptoms that have occurred, and that the user has accepted. A verdict's line must state them."""
        return [symptom for symptom in self.symptoms if symptom in self.accepted]

    @property
    def shows_loss(self) -> bool:
        """True if records are lost or the check has failed, which is how a loss outside Kafka shows."""
        return bool(self.lost) or self.check_failed


def accepted_findings(runs: Iterable[Evidence]) -> tuple[str, ...]:
    """Return the accepted findings that have occurred in any of the runs, most serious first."""
    occurred = {finding for run in runs for finding in run.accepted_findings}
    return tuple(name for name in ACCEPTABLE if name in occurred)
