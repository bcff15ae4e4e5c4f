"""The outcome of each fault point, and the verdict on a whole exploration.

The command and the pytest marker share this module. They differ only in how they execute a run and gather its evidence.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from fnmatch import fnmatchcase
from itertools import dropwhile

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.plurals import plural
from brokerdemo.kafka.request_faults import Action, Point
from brokerdemo.testing.explore.planning.destination import DESTINATION
from brokerdemo.testing.explore.verdicts.confirmation import (
    SHORT_FAILURES,
    VOID_RUNS_MAX,
    is_same_failure,
    point_to_confirm,
    runs_allowed,
)
from brokerdemo.testing.judge.verdict import RULES, Evidence, Verdict, parse_accepted


class Status(StrEnum):
    SURVIVED = "survived"
    FAILED = "failed"
    ACCEPTED = "accepted"
    NOT_REPEATED = "not repeated"
    """The point failed once, and the failure could not be reproduced. That is neither a failure nor a pass."""
    TREE_DIFFERS = "tree differs"
    """A crash or an expiry left surplus znodes or other values, and only a check could say if that is harmless."""
    WARNING = "warning"
    """The program has survived an outage such as `kill_broker=10s`, but rejected input meanwhile, which is a pass."""
    NOT_REACHED = "not reached"
    NOT_JUDGED = "not judged"


UNDECIDED = (Status.NOT_REPEATED, Status.TREE_DIFFERS)
"""The statuses that leave an exploration not judged, and that `--strict` turns into failures."""
NTH_SLACK = 3
"""How much higher the request number of a named point may be than that of a derived point that it stands for.

Request numbers vary with timing: one exploration may list a fault at `Fetch#5`, and the next one at `Fetch#3`.
"""


@dataclass(frozen=True, slots=True)
class Outcome[R]:
    """The result of one fault point. `run` was made at `smallest`, the earliest request that reproduces a failure."""

    point: Point
    smallest: Point
    status: Status
    evidence: Evidence
    run: R
    known_bug: str = ""
    """The bug of a client library that explains a failure, if any. It does not excuse the failure."""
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
    early_commits: int = 0
    """The number of inputs that the run committed before their output was safe."""
    has_recovered_early_commit: bool = False
    """True if the program was killed after such a commit, and wrote the output after its restart all the same."""
    duplicates: int | None = None
    """The number of outputs that the run repeated, or None if its outputs do not show that."""


@dataclass(slots=True, kw_only=True)
class Results[R]:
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
    accepted: frozenset[str] = frozenset()
    """The findings that `--accept` names, which are tolerated at every point."""
    strict: bool = False
    """True if failures that cannot be reproduced and differing trees fail the exploration."""
    early_commits: int | None = None
    """The most inputs that a clean run committed before their output was safe, or None if the outputs do not tell."""
    spare_s: float = 0
    """How much time a named point that survives may take for further runs."""

    def check_patterns(self) -> None:
        """Raise ClusterError (usage) if a pattern of `accept` matches no point, whether named or derived."""
        points = [*self.points, *self.derived]
        for pattern in self.accept:
            if not any(_is_accepted(point, pattern) for point in points):
                what = f"{pattern} is accepted, but the program has no such point"
                raise ClusterError(Code.USAGE, what, "", "correct it, or leave it out")

    def outcome[A](self, point: Point, evidence: Evidence, run: A, known_bug: str) -> Outcome[A]:
        """Classify a single run. `known_bug` is the client bug whose signature it shows, if any."""
        evidence = replace(evidence, accepted=self.accepted)
        return Outcome(point, point, self._status(point, evidence), evidence, run, known_bug)

    def _status(self, point: Point, evidence: Evidence) -> Status:
        """Return the status of a single run. Only the user can excuse a failure, by its name or by its point."""
        if evidence.verdict is Verdict.PASSED:
            return Status.ACCEPTED if evidence.accepted_findings else Status.SURVIVED
        if evidence.verdict is Verdict.NOT_JUDGED:
            # A loss could have gone unnoticed, or the fault was never triggered.
            is_unreached = not evidence.is_triggered and not evidence.symptoms
            return Status.NOT_REACHED if is_unreached else Status.NOT_JUDGED
        if any(_is_accepted(point, pattern) for pattern in self.accept):
            return Status.ACCEPTED
        return Status.FAILED

    def next_point[A](self, outcomes: Sequence[Outcome[A]]) -> Point | None:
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

    def result[A](self, outcomes: Sequence[Outcome[A]]) -> Outcome[A]:
        """Return the outcome of a point for which `next_point` asks for no more runs."""
        since_failure = _since_failure(outcomes)
        if not since_failure:
            decisive = outcomes[-1]
        elif self._counts_at_once(since_failure[0]):
            decisive = since_failure[0]
        else:
            decisive = self.confirmed(since_failure)
        return replace(decisive, runs=len(outcomes))

    def _counts_at_once[A](self, failure: Outcome[A]) -> bool:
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

    def to_repeat[A](self, outcomes: Sequence[Outcome[A]]) -> Point | None:
        """Return the point to run next in order to reproduce the failure of the first of `outcomes`, or None."""
        first, *repeats = outcomes
        # A certain loss has failed its point, but one more run may find an earlier request that reproduces it.
        may_find_reproducer = first.status is Status.FAILED and not repeats and not self._same_cause(first)
        if self.confirmed(outcomes).status is not Status.NOT_REPEATED and not may_find_reproducer:
            return None
        if _alternates(first):
            if not is_control_due(outcomes):
                return first.point  # the ordinary run between two controls
            repeats = repeats[::2]  # the controls
        tried = [repeat.point for repeat in repeats]
        return point_to_confirm(first.point, first.evidence, tried, is_named=self.are_chosen)

    def confirmed[A](self, outcomes: Sequence[Outcome[A]]) -> Outcome[A]:
        """Return the outcome of a point, given its first run and the runs that tried to reproduce its failure.

        The failure is confirmed if a second run shows it, or if another point has already failed with the same cause.
        A record that is certainly lost needs no confirmation. Otherwise the status is `NOT_REPEATED`.
        """
        first, last = outcomes[0], outcomes[-1]
        # Nothing needs confirming if the run has not failed, or if its failure is excused, as by `--accept`.
        if first.status is not Status.FAILED:
            return first
        if earlier_point := self._same_cause(first):
            return replace(first, repeats=earlier_point)
        failed = [outcome for outcome in outcomes if outcome.status is Status.FAILED]
        if last.status is Status.FAILED and any(_confirms(last, earlier) for earlier in failed[:-1]):
            # `last` may have been made at an earlier request, which it keeps in `smallest`.
            return replace(last, point=first.point)
        if certain := next((outcome for outcome in failed if _is_certain_loss(outcome)), None):
            return replace(certain, point=first.point)
        worst = next((outcome for outcome in failed if outcome.evidence.shows_loss), first)
        return replace(worst, point=first.point, status=Status.NOT_REPEATED)

    def _same_cause[A](self, outcome: Outcome[A]) -> Point | None:
        """Return the first point that has failed with the classic cause of an outcome, if any."""
        same = (failure.point for failure in self.failures if outcome.cause and failure.cause == outcome.cause)
        return next(same, None)

    def is_failure(self, outcome: Outcome[R]) -> bool:
        """Return whether an outcome fails the exploration."""
        return outcome.status is Status.FAILED or (self.strict and outcome.status in UNDECIDED)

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
    def doubt_before_points(self) -> str:
        """Why no point can show that the program passes, or an empty string."""
        return ""

    @property
    def doubt(self) -> str:
        """Why the exploration cannot pass even without a failure, or an empty string."""
        if self.doubt_before_points:
            return self.doubt_before_points
        if len(self.outcomes) < len(self.points):
            return "not all points were tried"
        if not self._reached or self._has_missed_named_point:
            missed = ", ".join(map(str, self.with_status(Status.NOT_REACHED))) if self._reached else ""
            return f"the program never sent a request to which {missed or 'the fault'} applies"
        if unjudged := self.with_status(Status.NOT_JUDGED):
            return f"a loss could have gone unnoticed at {plural(len(unjudged), 'point')}"
        if once := self.with_status(Status.NOT_REPEATED):
            return f"a run failed at {once[0]}, but not reproducibly"
        if differing := self.with_status(Status.TREE_DIFFERS):
            return (
                f"the tree differs at {plural(len(differing), 'point')}, and only --check can say if that is harmless"
            )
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

    def _is_derived(self, point: Point) -> bool:
        """Return whether `--list` could have printed a point. Its numbers vary a little with the clean runs' timing."""
        fault = _without_numbers(str(point))
        # There is no lower limit, because a program that sends `Fetch#5` has also sent `Fetch#1`.
        same_faults = (listed for listed in self.derived if _without_numbers(str(listed)) == fault)
        return any(point.nth <= listed.nth + NTH_SLACK for listed in same_faults)

    @property
    def at_risk(self) -> int | None:
        """The most inputs that one run committed before their output was safe, or None if the outputs do not tell.

        A program may keep such an input elsewhere, as in an outbox table. No input is at risk if a crash after an early
        commit has shown that.
        """
        if self.early_commits is None:
            return None
        is_refuted = any(outcome.has_recovered_early_commit for outcome in self.outcomes)
        if is_refuted and not any(outcome.evidence.lost for outcome in self.outcomes):
            return 0
        return max([self.early_commits, *(outcome.early_commits for outcome in self.outcomes)])

    @property
    def overall(self) -> Evidence:
        """The evidence that belongs to no single point. Who accepts a point that loses records accepts the risk too."""
        accepts_loss = any(
            outcome.status is Status.ACCEPTED and "lost" in outcome.evidence.failures for outcome in self.outcomes
        )
        return Evidence(
            is_triggered=True,
            is_finished=True,
            is_compared=not self.doubt,
            at_risk=self.at_risk or 0,
            accepted=self.accepted | {"at-risk"} if accepts_loss else self.accepted,
        )

    @property
    def accepted_findings(self) -> tuple[str, ...]:
        """The symptoms that have occurred, and that the user has accepted by their name or by their point."""
        occurred = set(self.overall.accepted_findings)
        for outcome in self.outcomes:
            evidence = outcome.evidence
            occurred.update(evidence.symptoms if outcome.status is Status.ACCEPTED else evidence.accepted_findings)
        return tuple(rule.symptom for rule in RULES if rule.symptom in occurred)

    @property
    def verdict(self) -> Verdict:
        return Verdict.FAILED if self.failures else self.overall.verdict

    def row(self, outcome: Outcome[R]) -> tuple[str, str]:
        """Return the point, padded to the width of its column, and the label of its outcome."""
        width = max(len(str(point)) for point in self.points)
        return f"{outcome.point!s:<{width}}", "FAILED" if self.is_failure(outcome) else outcome.status.value


def is_control_due[R](outcomes: Sequence[Outcome[R]]) -> bool:
    """Return whether the next run of a point with these outcomes is a control, which has a long wait."""
    since_failure = _since_failure(outcomes)
    if not since_failure or not since_failure[0].needs_control:
        return False
    if _alternates(since_failure[0]):
        return len(since_failure) % 2 == 1  # the runs go: the failure, a control, an ordinary run, a control, ...
    return True


def ended_too_soon[R](outcomes: Sequence[Outcome[R]]) -> bool:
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


def _is_certain_loss[R](outcome: Outcome[R]) -> bool:
    """Return whether a run has lost records for certain, so that waiting longer would not have produced them."""
    return "lost" in outcome.evidence.failures and not outcome.needs_control and not outcome.rests_on_timeout


def _confirms[R](later: Outcome[R], earlier: Outcome[R]) -> bool:
    """Return whether a later failed run confirms an earlier one.

    They must share a symptom. Two runs that may both have ended too soon do not confirm each other.
    """
    return is_same_failure(earlier.evidence, later.evidence) and not (earlier.needs_control and later.needs_control)


def _alternates[R](failure: Outcome[R]) -> bool:
    """Return whether a failure is tested by alternating controls and ordinary runs, as `SHORT_FAILURES` describes.

    This is necessary if only the check has failed, because a check does not show when the missing effects arrive.
    """
    return failure.needs_control and failure.evidence.failures == ["check"]


def _since_failure[R](outcomes: Sequence[Outcome[R]]) -> list[Outcome[R]]:
    """Return the outcomes from the first failure on, without the void runs that were repeated.

    Once `VOID_RUNS_MAX` runs have been void, the last of them is not repeated, and counts like any other run.
    """
    repeated = [index for index, outcome in enumerate(outcomes) if outcome.is_void][: VOID_RUNS_MAX - 1]
    valid = [outcome for index, outcome in enumerate(outcomes) if index not in repeated]
    return list(dropwhile(lambda outcome: not outcome.evidence.failures, valid))


def split_accepted(texts: Iterable[str], of: str = "service") -> tuple[frozenset[str], list[str]]:
    """Split the values of `--accept` into findings and patterns of points. Raises ClusterError for a wrong name."""
    listed = list(texts)
    patterns = [text for text in listed if ":" in text or "*" in text]
    return parse_accepted((text for text in listed if text not in patterns), of), patterns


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
