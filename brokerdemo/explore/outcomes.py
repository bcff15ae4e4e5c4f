"""The outcome of each fault point, the confirmation of failures, and the verdict on a whole exploration.

The command and the pytest marker share this module. They differ only in how they execute a run and gather its evidence.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from fnmatch import fnmatchcase
from typing import Generic, TypeVar

from brokerdemo.judge.verdict import Evidence, Verdict
from brokerdemo.kafka.request_faults import KILL_CLIENT_AFTER_MS, SIGNALS_CLIENT, Action, Point
from brokerdemo.plurals import plural

RACING_RUNS = 5
SHORT_RUN_S = 10
SPARE_RUNS, SPARE_S = 10, 20
R = TypeVar("R")
"""The record of one run."""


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

    def outcome(self, point: Point, evidence: Evidence, run: R, known_bug: str) -> Outcome[R]:
        """Classify a single run. `known_bug` is the client bug whose signature it shows, if any."""
        if evidence.verdict is Verdict.PASSED:
            status = Status.SURVIVED
        elif not evidence.failures and not evidence.is_triggered:
            status = Status.NOT_REACHED
        elif not evidence.failures:
            status = Status.NOT_JUDGED
        elif any(fnmatchcase(_without_numbers(str(point)), _without_numbers(one)) for one in self.accept):
            status = Status.ACCEPTED
        else:
            status = Status.KNOWN_BUG if known_bug else Status.FAILED
        return Outcome(point, point, status, evidence, run, known_bug if status is Status.KNOWN_BUG else "")

    def needs_another_run(self, point: Point, evidence: Evidence, runs: int, seconds: float) -> bool:
        """Return whether a run at a point that the user has named may have missed a failure because of a race.

        What the program has done when a signal arrives depends on how its records were batched. That race is rarely
        decisive, so it is worth another run only if the last one took few `seconds`.
        """
        is_racing = _is_timed(point) or point.nth > 2 or 0 < point.ms < KILL_CLIENT_AFTER_MS
        is_racing |= point.action in SIGNALS_CLIENT and seconds < SHORT_RUN_S
        may_differ = is_racing or (point.nth > 1 and not evidence.is_triggered)
        return self.are_chosen and may_differ and not evidence.failures and runs < RACING_RUNS

    def has_time_for_another_run(self, evidence: Evidence, runs: int, seconds: float) -> bool:
        """Return whether another run of a named point that has survived fits into `SPARE_RUNS` and `SPARE_S`.

        A failure at any point may depend on how the records were batched, so a single run can miss it.
        """
        is_cheap = runs < SPARE_RUNS and (runs + 1) * seconds <= SPARE_S
        return self.are_chosen and is_cheap and evidence.verdict is Verdict.PASSED

    def to_repeat(self, outcomes: Sequence[Outcome[R]]) -> Point | None:
        """Return the point to run next in order to reproduce a failure, or None. `outcomes` are the runs so far.

        The first request of its type is tried first, because it gives the shortest reproducer. If it does not fail,
        the point itself gets two more chances, or more if it has lost records.
        """
        first, *repeats = outcomes
        if self.confirmed(outcomes).status is not Status.NOT_REPEATED:
            return None
        if not (self.are_chosen or _is_timed(first.point) or repeats):
            return replace(first.point, nth=1)
        chances = RACING_RUNS if first.evidence.lost else 2
        return first.point if sum(one.point == first.point for one in repeats) < chances else None

    def confirmed(self, outcomes: Sequence[Outcome[R]]) -> Outcome[R]:
        """Return the outcome of the point of the first run.

        A failure counts if a second run shows it, or if its cause is that of a confirmed failure.
        """
        first, last = outcomes[0], outcomes[-1]
        if first.status is not Status.FAILED:
            return first
        if earlier := next((one for one in self.failures if first.cause and one.cause == first.cause), None):
            return replace(first, repeats=earlier.point)
        is_alike = not set(first.evidence.failures).isdisjoint(last.evidence.failures)
        if len(outcomes) > 1 and last.status is Status.FAILED and is_alike:
            return replace(last, point=first.point)
        return replace(first, status=Status.NOT_REPEATED)

    def is_failure(self, outcome: Outcome[R]) -> bool:
        return outcome.status is Status.FAILED or (self.strict and outcome.status in WARNINGS)

    @property
    def failures(self) -> list[Outcome[R]]:
        return [outcome for outcome in self.outcomes if self.is_failure(outcome)]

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
        return Verdict.FAILED if self.failures else Verdict.NOT_JUDGED if self.doubt else Verdict.PASSED

    def row(self, outcome: Outcome[R]) -> tuple[str, str]:
        """Return the point, padded to the width of its column, and the label of its outcome."""
        width = max(len(str(point)) for point in self.points)
        return f"{outcome.point!s:<{width}}", "FAILED" if self.is_failure(outcome) else outcome.status.value


def _is_timed(point: Point) -> bool:
    """Return whether the request is periodic, so that what the program has done by the nth one depends on timing."""
    return point.request in ("Fetch", "Heartbeat", "ConsumerGroupHeartbeat")


def _without_numbers(point: str) -> str:
    """Remove `#NTH` and the duration, which `--accept` ignores."""
    return re.sub(r"#\d+|=[^@]*", "", point)
