"""The faults of a finished run whose counts are still to be decided, and the ways to record a decision."""

from collections.abc import Callable, Collection
from dataclasses import replace
from math import inf
from typing import NamedTuple

from brokerdemo.common.plurals import plural
from brokerdemo.testing.certify import hints
from brokerdemo.testing.certify.contents import is_steady
from brokerdemo.testing.certify.early_commits import add_late_outputs
from brokerdemo.testing.certify.ledger import Ledger
from brokerdemo.testing.certify.omissions import describe_omissions
from brokerdemo.testing.certify.outcome import Outcome
from brokerdemo.testing.certify.stages import Control, Observed, Plan, Stage
from brokerdemo.testing.judge.findings import Findings
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.reference import Records
from brokerdemo.testing.judge.suggestion import Advice

SPEEDS = (inf, 10, 1)
"""How much faster than the run each control gets its inputs.

The backlog of the first shows whether the service merges updates, as it may after an outage. The second runs only if
the first differs from the run, and the third only if that difference could still depend on timing.
"""


def leave_undecided(outcome: Outcome, why: str) -> None:
    """Turn the missing outputs of a fault into a lack of evidence."""
    assert outcome.count is not None
    if missing := outcome.count.missing:
        what = f"{plural(len(missing), 'input')} had no output of their own"
        why = f"{what} ({outcome.name_records(missing)}), but {why}" if outcome.count.is_exact else f"{what}, but {why}"
    outcome.not_judged = outcome.not_judged or why
    outcome.coverage.shows_losses = not missing
    if missing and not outcome.count.is_exact:  # outputs were paired with inputs by their number
        outcome.count = replace(outcome.count, longest_wait_ms=None)
    set_lost(outcome, [])


def set_lost(outcome: Outcome, lost: Records, advise: Callable[[Findings], list[Advice]] = lambda _: []) -> None:
    """Store the decision on a fault, and drop the findings and the advice that concern other inputs."""
    assert outcome.count is not None
    findings, count = outcome.findings, outcome.count
    outcome.count = replace(count, missing=list(lost))
    outcome.decision.awaits_control = False
    if {*lost} != {*count.missing}:
        outdated = advise(findings) if count.missing else []
        outcome.limit_findings()
        if not lost:  # nobody has waited for their retries
            findings.given_up = []
        if not count.is_exact:  # commits were paired with outputs by their number
            findings.comparisons = []
        kept = [advice for advice in outcome.advice if advice not in outdated and outcome.conduct.has_broken_down]
        outcome.advice = kept + advise(findings)


class PendingFault(NamedTuple):
    """A stage that awaits the decision."""

    number: int
    stage: Stage
    outcome: Outcome


class Pending:
    """The faults that await a decision, with a ledger in which the late outputs count too."""

    def __init__(self, run: Observed, run_control: Callable[[Plan], Control], *, is_checked: bool) -> None:
        self.run = run
        self.run_control = run_control
        self.is_checked = is_checked
        """True if the user's check has got the outputs."""
        self.faults = [
            PendingFault(index, stage, stage.outcome)
            for index, stage in enumerate(run.stages)
            if stage.outcome and stage.outcome.decision.awaits_control
        ]
        self.outcomes = [stage.outcome for stage in run.stages if stage.outcome]
        self._skipped_repeats = _skipped_repeats(run.ledger)
        self.ledger = run.ledger.reopened(without=self._skipped_repeats)
        self.in_faults = {record for fault in self.faults for record in fault.stage.inputs}
        self.baseline = {*run.stages[0].inputs}
        self.after_recovery = {record for fault in self.faults for record in fault.stage.after_recovery}
        self.lacking = set(self.ledger.missing())
        """The inputs that need an output and have none at the end of the run."""
        self.is_steady = is_steady(run._replace(ledger=self.ledger))

    def conclude(self, lost: Collection[TopicRecord], control: str) -> None:
        """Count each fault again with all outputs, of which some have come late. Only the `lost` inputs are missing."""
        ledger = self.ledger
        ledger.omit_unanswered_lines(self.lacking.difference(lost))
        omitted = (self.lacking | self._skipped_repeats | ledger.omitted).difference(lost)
        others = (self.lacking & self.in_faults).difference(lost, ledger.omitted)
        for _, stage, outcome in self.faults:
            self.recount(stage, outcome)
            set_lost(outcome, sorted(record for record in stage.inputs if record in lost), stage.advise)
            assert outcome.count is not None
            outcome.count = replace(outcome.count, without_output=len(omitted.intersection(stage.inputs)))
            outcome.decision.control = control
            if outcome.count.outputs == 0:
                outcome.not_judged = outcome.not_judged or "none of the inputs of this fault has an output"
        self.note_omissions(len(others))

    def recount(self, stage: Stage, outcome: Outcome) -> None:
        assert outcome.count is not None
        if self.ledger.is_exact:
            again = self.ledger.count(stage.inputs)
            outcome.count = replace(
                outcome.count,
                outputs=again.outputs,
                longest_wait_ms=again.longest_wait_ms,
                matched=again.matched,
                is_exact=True,
                may_hide_loss=False,
            )
            outcome.coverage.is_only_counted, outcome.decision.hint = False, ""
            if outcome.coverage.shows_early_commits and not stage.has_relay:
                answered = self.ledger.outputs_by_input().keys() - self.lacking - self.ledger.omitted
                add_late_outputs(outcome.findings, answered)

    def note_omissions(self, others: int) -> None:
        """Say which inputs rightly have no output. `others` are not explained by their line of the feed.

        If those are our bare numbers, their faults are not judged, even if a control agrees.
        """
        options = self.run.options
        for outcome in self.outcomes:
            outcome.decision.omission = describe_omissions(options, self.ledger, others)
        may_filter = options.is_filter or not options.has_bare_numbers
        if not others or may_filter or self.is_checked:
            return
        for _, _, outcome in self.faults:
            assert outcome.count is not None
            if omitted := outcome.count.without_output:
                what = f"{plural(omitted, 'input')} had no output, as without a fault"
                outcome.not_judged = f"{what}, but plain numbers give it nothing to filter by"
                outcome.decision.hint = hints.on_undeclared_filter(options)
                outcome.coverage.shows_losses = bool(outcome.count.missing)

    def leave_uncompared(self, failure_of_control: str = "") -> None:
        """Note that no control has confirmed the contents, unless the start of the run has."""
        if self.is_steady:
            return
        why = f", because in a control {failure_of_control}" if failure_of_control else ""
        for fault in self.faults:
            fault.outcome.coverage.uncompared = f"the contents of the outputs{why}"

    def doubt_totals(self, outcome: Outcome, example: str) -> None:
        """Leave totals that are too high unjudged, or to the user's check."""
        outcome.coverage.shows_losses, outcome.coverage.is_left_to_check = False, self.is_checked
        outcome.decision.hint = ""
        if not self.is_checked:
            outcome.not_judged = f"it may have processed inputs twice, which can hide a loss: {example}"


def _skipped_repeats(ledger: Ledger) -> set[TopicRecord]:
    """Return the inputs that repeat an earlier one, if the service skips those, as an idempotent consumer does."""
    # In reverse order, the earliest of equal inputs is the one that stays in the dictionary.
    firsts = {(record.key, record.value, record.headers): record for record in reversed(ledger.inputs_ns)}.values()
    if not (repeats := ledger.inputs_ns.keys() - firsts):
        return set()
    # A fault may make it process a few repeats. A filter or an aggregate has outputs for a part of them at all times.
    missing = set(ledger.reopened().missing())
    is_skipping = 10 * len(repeats - missing) <= len({*firsts} - missing)
    return repeats if is_skipping and ledger.reopened(without=repeats).is_exact else set()
