"""The outcome of each fault point, and the verdict on a whole exploration.

The command and the pytest marker share this module. They differ only in how they execute a run and gather its evidence.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from fnmatch import fnmatchcase
from itertools import dropwhile
from typing import Generic, TypeVar

from brokerdemo.explore.confirmation import VOID_RUNS_MAX, is_same_failure, point_to_confirm, runs_allowed
from brokerdemo.judge.verdict import Evidence, Verdict
from brokerdemo.kafka.request_faults import Action, Point
from brokerdemo.plurals import plural

R = TypeVar("R")
"""The record of one run."""
A = TypeVar("A")
"""The detailed record of a run. Once its point has been judged, only a smaller record of type `R` is kept."""


class Status(StrEnum):
    SURVIVED = "survived"
    FAILED = "failed"
    KNOWN_BUG = "known client bug"
    ACCEPTED = "accepted"
    NOT_REPEATED = "not repeated"
    """The point failed once, and the failure could not be reproduced."""
    TREE_DIFFERS = "tree differs"
    """A crash or an expiry left surplus znodes or other values, which is harmless in many programs."""
    NOT_REACHED = "not reached"
    NOT_JUDGED = "not judged"


WARNINGS = (Status.KNOWN_BUG, Status.NOT_REPEATED, Status.TREE_DIFFERS)


@dataclass(frozen=True, slots=True)
class Outcome(Generic[R]):
    """The result of one fault point. `run` was made at `smallest`, the earliest request that reproduces a failure."""

    point: Point
    smallest: Point
    status: Status
    evidence: Evidence
    run: R
    known_bug: str = ""
    cause: str = ""
    """The classic cause of a failure, if the requests show it."""
    repeats: Point | None = None
    """The point of an earlier failure with the same cause."""
    seconds: float = 0
    is_void: bool = False
    """True if the run says nothing about the program, for a reason that another run may not have."""
    rests_on_timeout: bool = False
    """True if the failure might go away if the program had more time."""
    was_alone: bool = True
    """False if another run was active at the same time."""


@dataclass(slots=True, kw_only=True)
class Results(Generic[R]):
    """The outcomes of an exploration so far."""

    points: list[Point] = field(default_factory=list)
    outcomes: list[Outcome[R]] = field(default_factory=list)
    are_chosen: bool = False
    """True if the user named the points, so that each of them must be reached."""
    needs_crash: bool = False
    accept: Sequence[str] = ()
    strict: bool = False
    """True if known client bugs, failures that cannot be reproduced and differing trees fail the exploration."""
    spare_s: float = 0
    """How much time a named point that survives may take for further runs."""

    def outcome(self, point: Point, evidence: Evidence, run: A, known_bug: str) -> Outcome[A]:
        """Classify a single run. `known_bug` is the client bug whose signature it shows, if any."""
        if evidence.verdict is Verdict.PASSED:
            status = Status.SURVIVED
        elif not evidence.failures and not evidence.is_triggered:
            status = Status.NOT_REACHED
        elif not evidence.failures:
            status = Status.NOT_JUDGED
        elif any(_is_accepted(point, pattern) for pattern in self.accept):
            status = Status.ACCEPTED
        else:
            status = Status.KNOWN_BUG if known_bug else Status.FAILED
        return Outcome(point, point, status, evidence, run, known_bug if status is Status.KNOWN_BUG else "")

    def next_point(self, outcomes: Sequence[Outcome[A]]) -> Point | None:
        """Return the point to run next, or None if the runs so far establish a result. See `confirmation.py`."""
        last = outcomes[-1]
        if last.is_void and sum(one.is_void for one in outcomes) < VOID_RUNS_MAX:
            return last.point
        if failure := _since_failure(outcomes):
            return None if self._counts_at_once(failure[0]) else self.to_repeat(failure)
        if last.is_void:
            return None
        return last.point if self.needs_another_run(last.point, last.evidence, len(outcomes), last.seconds) else None

    def result(self, outcomes: Sequence[Outcome[A]]) -> Outcome[A]:
        """Return the outcome of a point for which `next_point` asks for no more runs."""
        failure = _since_failure(outcomes)
        if not failure:
            return outcomes[-1]
        return failure[0] if self._counts_at_once(failure[0]) else self.confirmed(failure)

    def _counts_at_once(self, failure: Outcome[A]) -> bool:
        """Return whether a failure needs no second run: the user expects it, and other runs cannot have caused it."""
        return self.are_chosen and (failure.was_alone or not failure.rests_on_timeout)

    def needs_another_run(self, point: Point, evidence: Evidence, runs: int, seconds: float) -> bool:
        """Return whether a point is run again although none of its `runs` has failed. The last took `seconds`."""
        if evidence.failures:
            return False
        return runs < runs_allowed(point, evidence, seconds, is_named=self.are_chosen, spare_s=self.spare_s)

    def to_repeat(self, outcomes: Sequence[Outcome[A]]) -> Point | None:
        """Return the point to run next in order to reproduce the failure of the first of `outcomes`, or None."""
        first, *repeats = outcomes
        if self.confirmed(outcomes).status is not Status.NOT_REPEATED:
            return None
        return point_to_confirm(first.point, first.evidence, [one.point for one in repeats], is_named=self.are_chosen)

    def confirmed(self, outcomes: Sequence[Outcome[A]]) -> Outcome[A]:
        """Return the outcome of the point of the first run.

        A failure counts if a second run shows it, or if its cause is that of a confirmed failure.
        """
        first, last = outcomes[0], outcomes[-1]
        if first.status is not Status.FAILED:
            return first
        if earlier := next((one for one in self.failures if first.cause and one.cause == first.cause), None):
            return replace(first, repeats=earlier.point)
        if len(outcomes) > 1 and last.status is Status.FAILED and is_same_failure(first.evidence, last.evidence):
            return replace(last, point=first.point)
        return replace(first, status=Status.NOT_REPEATED)

    def is_failure(self, outcome: Outcome[R]) -> bool:
        return outcome.status is Status.FAILED or (self.strict and outcome.status in WARNINGS)

    @property
    def failures(self) -> list[Outcome[R]]:
        return [outcome for outcome in self.outcomes if self.is_failure(outcome)]

    @property
    def remaining(self) -> list[Point]:
        """The points that have no outcome yet."""
        finished = {outcome.point for outcome in self.outcomes}
        return [point for point in self.points if point not in finished]

    def with_status(self, status: Status) -> list[Point]:
        return [outcome.point for outcome in self.outcomes if outcome.status is status]

    @property
    def doubt(self) -> str:
        """Why the exploration cannot pass even without a failure, or an empty string."""
        reached = [outcome.point for outcome in self.outcomes if outcome.evidence.is_triggered]
        if len(self.outcomes) < len(self.points):
            return "not all points were tried"
        if not reached or (self.are_chosen and len(reached) < len(self.points)):
            return "the program never sent a request to which the fault applies"
        if unjudged := self.with_status(Status.NOT_JUDGED):
            return f"a loss could have gone unnoticed at {plural(len(unjudged), 'point')}"
        if once := [one.point for one in self.outcomes if one.status is Status.NOT_REPEATED and one.evidence.lost]:
            return f"records were lost at {once[0]}, but only in one run"
        if self.needs_crash and all(point.action is not Action.KILL_CLIENT for point in reached):
            return "no crash was among the points that were reached"
        return ""

    @property
    def verdict(self) -> Verdict:
        if self.failures:
            return Verdict.FAILED
        return Verdict.NOT_JUDGED if self.doubt else Verdict.PASSED

    def row(self, outcome: Outcome[R]) -> tuple[str, str]:
        """Return the point, padded to the width of its column, and the label of its outcome."""
        width = max(len(str(point)) for point in self.points)
        return f"{outcome.point!s:<{width}}", "FAILED" if self.is_failure(outcome) else outcome.status.value


def _since_failure(outcomes: Sequence[Outcome[R]]) -> list[Outcome[R]]:
    """Return the first failure and the outcomes after it, without the void runs that were repeated."""
    repeated = [index for index, outcome in enumerate(outcomes) if outcome.is_void][: VOID_RUNS_MAX - 1]
    valid = [outcome for index, outcome in enumerate(outcomes) if index not in repeated]
    return list(dropwhile(lambda outcome: not outcome.evidence.failures, valid))


def _is_accepted(point: Point, pattern: str) -> bool:
    """Return whether a pattern of `--accept` matches a point. A path may contain the characters of a pattern."""
    text, pattern = _without_numbers(str(point)), _without_numbers(pattern)
    return fnmatchcase(text, pattern) or fnmatchcase(text, pattern.replace("[", "[[]"))


def _without_numbers(point: str) -> str:
    """Remove `#NTH` and the duration, which `--accept` ignores."""
    fault, at, path = point.partition("@")
    return re.sub(r"#\d+|=.*", "", fault) + at + path
