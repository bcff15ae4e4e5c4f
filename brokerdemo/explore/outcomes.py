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

from brokerdemo.explore.confirmation import (
    SHORT_FAILURES,
    VOID_RUNS_MAX,
    is_same_failure,
    point_to_confirm,
    runs_allowed,
)
from brokerdemo.explore.destination import DESTINATION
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
    WARNING = "warning"
    """The program exited, stalled or rejected input in an outage such as `kill_broker=10s`, and lost nothing."""
    NOT_REACHED = "not reached"
    NOT_JUDGED = "not judged"


WARNINGS = (Status.KNOWN_BUG, Status.NOT_REPEATED, Status.TREE_DIFFERS)
"""The warnings that `--strict` turns into failures. For `Status.WARNING`, only `--like-kafka` does that."""
NTH_SLACK = 3
"""How much higher the request number of a named point may be than that of a derived point that it stands for.

Request numbers vary with timing: one exploration may list a fault at `Fetch#5`, and the next one at `Fetch#3`.
"""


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
    """True if the run should be repeated because, by chance, it has shown nothing about its point."""
    rests_on_timeout: bool = False
    """True if the failure might go away if the program had more time."""
    was_alone: bool = True
    """False if another run was active at the same time."""
    needs_control: bool = False
    """True if the run has failed only for missing output, and did not have the long wait of a control."""
    was_late: bool = False
    """True if records arrived after an ordinary run would have ended."""
    runs: int = 1
    """How many runs the point has had."""


@dataclass(slots=True, kw_only=True)
class Results(Generic[R]):
    """The outcomes of an exploration so far."""

    points: list[Point] = field(default_factory=list)
    outcomes: list[Outcome[R]] = field(default_factory=list)
    are_chosen: bool = False
    """True if the user named the points."""
    derived: Sequence[Point] = ()
    """The points that were derived from the clean runs, which `--list` prints.

    A point of `--at` that is among them may stay unreached, as it may in a full exploration. Any other point of `--at`
    must be reached, or there is no verdict.
    """
    needs_crash: bool = False
    """True if the exploration passes only if the program was killed at one of its points."""
    needs_destination: bool = False
    """True if the exploration passes only if a fault of the destination was injected."""
    accept: Sequence[str] = ()
    """The glob patterns of `--accept`: the points at which the user knows and tolerates a failure."""
    strict: bool = False
    """True if known client bugs, failures that cannot be reproduced and differing trees fail the exploration."""
    like_kafka: bool = False
    """True if an exit or a stall in an outage fails the exploration, as at any other death of a broker."""
    spare_s: float = 0
    """How much time a named point that survives may take for further runs."""

    def outcome(self, point: Point, evidence: Evidence, run: A, known_bug: str) -> Outcome[A]:
        """Classify a single run. `known_bug` is the client bug whose signature it shows, if any."""
        status = self._status(point, evidence, known_bug)
        # A failure in an outage gets `WARNING` even if a client bug explains it, and that bug is still named.
        is_excused = status in (Status.KNOWN_BUG, Status.WARNING)
        return Outcome(point, point, status, evidence, run, known_bug if is_excused else "")

    def _status(self, point: Point, evidence: Evidence, known_bug: str) -> Status:
        """Return the status of a single run. A failure has three possible excuses, which are tried in order."""
        if evidence.verdict is Verdict.PASSED:
            return Status.SURVIVED
        if not evidence.failures:
            # Neither passed nor failed: a loss could have gone unnoticed, or the fault was never triggered.
            return Status.NOT_JUDGED if evidence.is_triggered else Status.NOT_REACHED
        if any(_is_accepted(point, pattern) for pattern in self.accept):
            return Status.ACCEPTED
        if point.outage_ms and evidence.is_only_unavailable and not self.like_kafka:
            return Status.WARNING
        if known_bug:
            return Status.KNOWN_BUG
        return Status.FAILED

    def next_point(self, outcomes: Sequence[Outcome[A]]) -> Point | None:
        """Return the point to run next, or None if the runs so far establish a result. See `confirmation.py`."""
        last = outcomes[-1]
        void_runs = sum(outcome.is_void for outcome in outcomes)
        if last.is_void and void_runs < VOID_RUNS_MAX:
            return last.point
        if since_failure := _since_failure(outcomes):
            if self._counts_at_once(since_failure[0]) or ended_too_soon(outcomes):
                return None
            return self.to_repeat(since_failure)
        # No run has failed. So a void run has used up its repeats, and a warning is for input rejected in an outage.
        if last.is_void or last.status is Status.WARNING:
            return None
        if self.needs_another_run(last.point, last.evidence, len(outcomes), last.seconds):
            return last.point
        return None

    def result(self, outcomes: Sequence[Outcome[A]]) -> Outcome[A]:
        """Return the outcome of a point for which `next_point` asks for no more runs."""
        since_failure = _since_failure(outcomes)
        if not since_failure:
            decisive = outcomes[-1]
        elif self._counts_at_once(since_failure[0]):
            decisive = since_failure[0]
        else:
            decisive = self.confirmed(since_failure)
        return replace(decisive, runs=len(outcomes))

    def _counts_at_once(self, failure: Outcome[A]) -> bool:
        """Return whether a failure needs no second run to confirm it.

        That is the case if the user has named its point with `--at`, unless the run may have ended too soon, or has
        timed out while other runs were competing for the CPU.
        """
        may_be_due_to_load = failure.rests_on_timeout and not failure.was_alone
        return self.are_chosen and not failure.needs_control and not may_be_due_to_load

    def needs_another_run(self, point: Point, evidence: Evidence, runs: int, seconds: float) -> bool:
        """Return whether a point is run again although none of its `runs` has failed. The last took `seconds`."""
        if evidence.failures:
            return False  # the pytest marker asks after a failed run too; `to_repeat` decides about that
        return runs < runs_allowed(point, evidence, seconds, is_named=self.are_chosen, spare_s=self.spare_s)

    def to_repeat(self, outcomes: Sequence[Outcome[A]]) -> Point | None:
        """Return the point to run next in order to reproduce the failure of the first of `outcomes`, or None."""
        first, *repeats = outcomes
        if self.confirmed(outcomes).status is not Status.NOT_REPEATED:
            return None
        if _alternates(first):
            if not is_control_due(outcomes):
                return first.point  # the ordinary run between two controls
            repeats = repeats[::2]  # the controls
        tried = [repeat.point for repeat in repeats]
        return point_to_confirm(first.point, first.evidence, tried, is_named=self.are_chosen)

    def confirmed(self, outcomes: Sequence[Outcome[A]]) -> Outcome[A]:
        """Return the outcome of a point, given its first run and the runs that tried to reproduce its failure.

        The failure is confirmed if a second run shows it, or if another point has already failed with the same cause.
        Otherwise the status is `NOT_REPEATED`.
        """
        first, last = outcomes[0], outcomes[-1]
        # Nothing needs confirming if the run has not failed, or if its failure is excused, as by `--accept`.
        if first.status is not Status.FAILED:
            return first
        with_same_cause = [failure for failure in self.failures if failure.cause == first.cause]
        if first.cause and with_same_cause:
            return replace(first, repeats=with_same_cause[0].point)
        failed = [outcome for outcome in outcomes if outcome.status is Status.FAILED]
        if last.status is Status.FAILED and any(_confirms(last, earlier) for earlier in failed[:-1]):
            # `last` may have been made at an earlier request, which it keeps in `smallest`.
            return replace(last, point=first.point)
        # If any run has lost records, report that one, because an unconfirmed loss keeps the exploration from passing.
        worst = next((outcome for outcome in failed if outcome.evidence.shows_loss), first)
        return replace(worst, point=first.point, status=Status.NOT_REPEATED)

    def is_failure(self, outcome: Outcome[R]) -> bool:
        """Return whether an outcome fails the exploration."""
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
        if len(self.outcomes) < len(self.points):
            return "not all points were tried"
        if not self._reached or self._has_missed_named_point:
            return "the program never sent a request to which the fault applies"
        if unjudged := self.with_status(Status.NOT_JUDGED):
            return f"a loss could have gone unnoticed at {plural(len(unjudged), 'point')}"
        for outcome in self.outcomes:
            if self._is_unconfirmed_loss(outcome):
                # Without lost records, the check has failed, or output was missing at a point of `--at`.
                symptom = "records were lost" if outcome.evidence.lost else "a run failed"
                return f"{symptom} at {outcome.point}, but not reproducibly"
        if self.needs_destination and not any(point.request == DESTINATION for point in self._reached):
            return "no fault of the destination was injected"
        if self.needs_crash and not any(point.action is Action.KILL_CLIENT for point in self._reached):
            return "no crash was among the points that were reached"
        return ""

    @property
    def _reached(self) -> list[Point]:
        """The points whose fault has taken effect."""
        return [outcome.point for outcome in self.outcomes if outcome.evidence.is_triggered]

    @property
    def _has_missed_named_point(self) -> bool:
        """True if a point of `--at` was not reached, unless `--list` could have printed it.

        Example: `--at EndTxn:after:drop` for a program without transactions tests nothing. But a CI job may be given
        any of the listed points, and some of those are not reached in every exploration.
        """
        if not self.are_chosen:
            return False
        reached = self._reached
        return any(point not in reached and not self._is_derived(point) for point in self.points)

    def _is_unconfirmed_loss(self, outcome: Outcome[R]) -> bool:
        """Return whether a point has failed once in a way that further runs cannot refute.

        Example: one run loses a record, and the next six do not. The record was lost all the same, while a single run
        that was stuck may have been starved of CPU time. At a point of `--at`, any missing output counts as a loss.
        """
        if outcome.status is not Status.NOT_REPEATED:
            return False
        return outcome.evidence.shows_loss or (self.are_chosen and outcome.needs_control)

    def _is_derived(self, point: Point) -> bool:
        """Return whether `--list` could have printed a point. Its numbers vary a little with the clean runs' timing."""
        fault = _without_numbers(str(point))
        # There is no lower limit, because a program that sends `Fetch#5` has also sent `Fetch#1`.
        same_faults = (listed for listed in self.derived if _without_numbers(str(listed)) == fault)
        return any(point.nth <= listed.nth + NTH_SLACK for listed in same_faults)

    @property
    def verdict(self) -> Verdict:
        if self.failures:
            return Verdict.FAILED
        return Verdict.NOT_JUDGED if self.doubt else Verdict.PASSED

    def row(self, outcome: Outcome[R]) -> tuple[str, str]:
        """Return the point, padded to the width of its column, and the label of its outcome."""
        width = max(len(str(point)) for point in self.points)
        return f"{outcome.point!s:<{width}}", "FAILED" if self.is_failure(outcome) else outcome.status.value


def is_control_due(outcomes: Sequence[Outcome[R]]) -> bool:
    """Return whether the next run of a point with these outcomes is a control, which has a long wait."""
    since_failure = _since_failure(outcomes)
    if not since_failure or not since_failure[0].needs_control:
        return False
    if _alternates(since_failure[0]):
        return len(since_failure) % 2 == 1  # the runs go: the failure, a control, an ordinary run, a control, ...
    return True


def ended_too_soon(outcomes: Sequence[Outcome[R]]) -> bool:
    """Return whether the runs of a point show that it fails only because an ordinary run does not wait long enough."""
    since_failure = _since_failure(outcomes)
    if not since_failure:
        return False
    first, last = since_failure[0], since_failure[-1]
    if not first.needs_control or last.status is not Status.SURVIVED:
        return False
    if not _alternates(first):
        return last.was_late  # the control has seen the missing records arrive
    ordinary_runs, controls = since_failure[::2], since_failure[1::2]
    # A failure despite the long wait shows that the short wait is not the cause.
    if any(control.evidence.failures for control in controls):
        return False
    failures = sum(run.needs_control for run in ordinary_runs)
    # The first control may have been made at an earlier request, and then shows nothing about this point.
    passes = sum(control.point == first.point and control.status is Status.SURVIVED for control in controls)
    return failures >= SHORT_FAILURES and passes >= SHORT_FAILURES


def _confirms(later: Outcome[R], earlier: Outcome[R]) -> bool:
    """Return whether a later failed run confirms an earlier one.

    They must share a symptom. Two runs that may both have ended too soon do not confirm each other.
    """
    return is_same_failure(earlier.evidence, later.evidence) and not (earlier.needs_control and later.needs_control)


def _alternates(failure: Outcome[R]) -> bool:
    """Return whether a failure is tested by alternating controls and ordinary runs, as `SHORT_FAILURES` describes.

    This is necessary if only the check has failed, because a check does not show when the missing effects arrive.
    """
    return failure.needs_control and failure.evidence.failures == ["check"]


def _since_failure(outcomes: Sequence[Outcome[R]]) -> list[Outcome[R]]:
    """Return the outcomes from the first failure on, without the void runs that were repeated.

    Once `VOID_RUNS_MAX` runs have been void, the last of them is not repeated, and counts like any other run.
    """
    repeated = [index for index, outcome in enumerate(outcomes) if outcome.is_void][: VOID_RUNS_MAX - 1]
    valid = [outcome for index, outcome in enumerate(outcomes) if index not in repeated]
    return list(dropwhile(lambda outcome: not outcome.evidence.failures, valid))


def _is_accepted(point: Point, pattern: str) -> bool:
    """Return whether a glob pattern of `--accept` matches a point.

    A znode path may contain `[`, as in `/jobs[eu]`, so the pattern is also tried with `[` as a literal character.
    """
    text, pattern = _without_numbers(str(point)), _without_numbers(pattern)
    return fnmatchcase(text, pattern) or fnmatchcase(text, pattern.replace("[", "[[]"))


def _without_numbers(point: str) -> str:
    """Remove `#NTH` and the duration, which `--accept` ignores."""
    fault, at, path = point.partition("@")
    return re.sub(r"#\d+|=.*", "", fault) + at + path
