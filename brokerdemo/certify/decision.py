"""Decides whether missing outputs are lost: only if the same inputs have them in a control, a run without faults.

If each output names one input, one control shows which inputs need an output. Otherwise `comparison.py` uses several
controls, and compares by key and value, or by the last value of each key.
"""

import re
from collections import Counter
from collections.abc import Callable, Collection, Hashable, Sequence
from dataclasses import replace
from itertools import accumulate, pairwise
from math import inf
from typing import NamedTuple

from brokerdemo.certify import hints
from brokerdemo.certify.comparison import Comparison
from brokerdemo.certify.ledger import Ledger
from brokerdemo.certify.outcome import Missing, Outcome
from brokerdemo.certify.stages import Control, Observed, Plan, Stage
from brokerdemo.judge.findings import Findings
from brokerdemo.judge.identifiers import Identifiers
from brokerdemo.judge.matching import TopicRecord
from brokerdemo.judge.reference import Records
from brokerdemo.judge.suggestion import Advice
from brokerdemo.plurals import plural

SPEEDS = (10, inf, 1)
"""How much faster than the run each control gets its inputs.

The backlog of the second shows whether the service merges updates, as it may after an outage. The third runs only if
the first two leave a difference that could depend on timing.
"""


def decide(run: Observed, run_control: Callable[[Plan], Control], *, is_checked: bool) -> None:
    """Complete each outcome that awaits a control. `is_checked` means that the user's check has got the outputs."""
    _Decision(run, run_control, is_checked).make()


def leave_undecided(outcome: Outcome, why: str) -> None:
    """Turn the missing outputs of a fault into a lack of evidence."""
    assert outcome.count is not None
    if missing := outcome.count.missing:
        what = f"{plural(len(missing), 'input')} had no output of their own"
        why = f"{what} ({outcome.name_records(missing)}), but {why}" if outcome.count.is_exact else f"{what}, but {why}"
    outcome.not_judged = outcome.not_judged or why
    outcome.is_loss_known = not missing
    if missing and not outcome.count.is_exact:  # outputs were paired with inputs by their number
        outcome.count = replace(outcome.count, longest_wait_ms=None)
    _set_lost(outcome, [])


def _set_lost(outcome: Outcome, lost: Records, advise: Callable[[Findings], list[Advice]] = lambda _: []) -> None:
    """Store the decision on a fault, and drop the findings and the advice that concern other inputs."""
    assert outcome.count is not None
    findings, count = outcome.findings, outcome.count
    if {*lost} != {*count.missing}:
        outdated = advise(findings) if count.missing else []
        findings.limit_losses_to({*lost}, {batch.partition.topic for batch in findings.lost})
        if not count.is_exact:  # commits were paired with outputs by their number
            findings.comparisons = []
        kept = [advice for advice in outcome.advice if advice not in outdated and (outcome.ended or outcome.missing)]
        outcome.advice = kept + advise(findings)
    outcome.count, outcome.awaits_control = replace(count, missing=list(lost)), False


class _Fault(NamedTuple):
    """A stage that awaits the decision."""

    number: int
    stage: Stage
    outcome: Outcome


class _Decision:
    def __init__(self, run: Observed, run_control: Callable[[Plan], Control], is_checked: bool) -> None:
        self._run = run
        self._run_control = run_control
        self._is_checked = is_checked
        self._faults = [
            _Fault(index, stage, stage.outcome)
            for index, stage in enumerate(run.stages)
            if stage.outcome and stage.outcome.awaits_control
        ]
        self._skipped_repeats = _skipped_repeats(run.ledger)
        self._ledger = run.ledger.reopened(without=self._skipped_repeats)
        self._lacking = set(self._ledger.missing())
        self._in_faults = {record for fault in self._faults for record in fault.stage.inputs}
        self._baseline = {*run.stages[0].inputs}

    def make(self) -> None:
        is_exact = self._ledger.is_exact
        is_uneven = self._lacking & self._in_faults if is_exact else self._lacking
        if not is_uneven and not self._ledger.count([]).may_hide_loss:  # the outputs were only late, or not needed
            self._conclude((), "")
        elif failure := self._compare_by_input() if is_exact else self._compare_by_content():
            self._decide_without_control(failure)
        if not self._run.options.reads:  # no request shows the loss of an input that did not come from a topic
            for fault in self._faults:
                if fault.outcome.lost:
                    why = "accept an input only when its record is acknowledged, or keep it until a retry succeeds"
                    fault.outcome.advice.append(Advice("", why))

    def _conclude(self, lost: Collection[TopicRecord], control: str) -> None:
        """Count each fault again with all outputs, of which some have come late. Only the `lost` inputs are missing."""
        for _, stage, outcome in self._faults:
            self._recount(stage, outcome)
            assert outcome.count is not None
            its_lost = sorted(record for record in stage.inputs if record in lost)
            without_output = len({*stage.inputs} & (self._lacking | self._skipped_repeats)) - len(its_lost)
            _set_lost(outcome, its_lost, stage.advise)
            outcome.count, outcome.control = replace(outcome.count, without_output=without_output), control
            if outcome.count.outputs == 0:
                outcome.not_judged = outcome.not_judged or "none of the inputs of this fault has an output"

    def _recount(self, stage: Stage, outcome: Outcome) -> None:
        assert outcome.count is not None
        if self._ledger.is_exact:
            again = self._ledger.count(stage.inputs)
            outcome.count = replace(
                outcome.count, outputs=again.outputs, longest_wait_ms=again.longest_wait_ms, matched=again.matched,
                is_exact=True, may_hide_loss=False,
            )  # fmt: skip
            outcome.is_only_counted, outcome.exact_matching = False, ""

    # --- outputs that name their inputs

    def _compare_by_input(self) -> str:
        """Decide by the inputs that have an output in a control. Return why that is impossible, or ""."""
        ledger, judged = self._ledger, self._baseline | self._in_faults
        plan = Plan([self._run.all_inputs], inf, True, lambda outputs: not ledger.missing_among(outputs) & judged)
        control = self._run_control(plan)
        if control.failure:
            return control.failure
        lacking, in_control = self._lacking & judged, ledger.missing_among(control.outputs[-1]) & judged
        if unanswered := in_control - lacking:
            failure = f"the new instance left {plural(len(unanswered), 'input')} without the output that the run had"
            keys = [record.key for record in control.outputs[-1] if record.key]
            may_merge_updates = len({*keys}) < len(keys) or len(unanswered) > len(keys) > 0
            return failure if not may_merge_updates or self._compare_by_content() else ""
        if (lacking - in_control) & self._baseline:
            return "the run had omitted some of its outputs even before the first fault"
        omitted = len(in_control & self._in_faults)
        shown = f"{plural(omitted, 'of these inputs has', 'of these inputs have')} no output either"
        shown = shown if omitted else "every input has its output"
        self._conclude(lacking - in_control, f"on a healthy cluster, {shown}")
        return ""

    def _decide_without_control(self, failure: str) -> None:
        """Decide by the run alone. A missing output is lost only if nothing suggests that the service omits some."""
        control = f"it decides nothing, because {failure}"
        missing = self._lacking - _never_answered(self._ledger, self._lacking, self._run.identifiers)
        after_recovery = {record for fault in self._faults for record in fault.stage.after_recovery}
        # A filter omits some outputs at any time. A service that omits most of them after a fault has broken.
        may_filter = missing & self._baseline or 0 < 2 * len(missing & after_recovery) < len(after_recovery)
        if self._ledger.is_exact and not may_filter:
            self._conclude(missing, control)
            return
        for _, stage, outcome in self._faults:
            self._recount(stage, outcome)
            outcome.control = control
            self._doubt(stage, outcome, "no control shows whether they need one")

    def _doubt(self, stage: Stage, outcome: Outcome, why: str) -> None:
        """Leave a fault unjudged, or to the user's check."""
        assert outcome.count is not None
        if outcome.count.may_hide_loss and not outcome.count.missing:
            why = "surplus outputs may hide a loss"
        elif not outcome.count.missing and outcome.count.is_exact:
            _set_lost(outcome, [])
            return
        if self._is_checked:
            outcome.is_left_to_check, outcome.is_loss_known, outcome.is_only_counted = True, False, False
            _set_lost(outcome, [], stage.advise)
            return
        if outcome.count.missing:
            outcome.exact_matching = hints.on_undecided_outputs(self._run.options)
        leave_undecided(outcome, why)

    # --- other outputs

    def _compare_by_content(self) -> str:
        """Decide by the contents that several controls agree on. Return why that is impossible, or ""."""
        run, controls, comparison = self._run, [], None
        stages = [run.all_inputs[begin:end] for begin, end in pairwise([0, *(stage.fed for stage in run.stages)])]
        for speed in SPEEDS:
            control = self._run_control(Plan(stages, speed, ends_with_sigterm=False))
            if control.failure or not control.outputs[-1]:
                return control.failure or "the new instance wrote nothing"
            controls.append(control)
            if len(controls) == 1:
                continue
            # The first control may have found the state of the run on the disk.
            candidates = (Comparison(run, samples) for samples in (controls, controls[-2:]))
            comparison = next((candidate for candidate in candidates if candidate.method), None)
            if comparison and not comparison.final.may_depend_on_timing:
                break
        if comparison is None:
            return "the new instances wrote different results for the same inputs"
        if comparison.final.is_wrong and comparison.at(0).is_wrong:
            return "the run differed from the new instances even before the first fault"
        self._conclude_by_content(comparison)
        return ""

    def _conclude_by_content(self, comparison: Comparison) -> None:
        """Blame each difference that remains at the end on the fault since which it has lasted."""
        run, final = self._run, comparison.final
        # What is missing after the last fault shows only in the final stage.
        differences = [*(comparison.at(fault.number) for fault in self._faults[:-1]), final]
        lost = _by_stage([difference.missing for difference in differences])
        twice = _by_stage([difference.twice for difference in differences])
        first_wrong = len(differences)
        while first_wrong > 0 and differences[first_wrong - 1].changed:
            first_wrong -= 1
        for outcome in filter(None, (stage.outcome for stage in run.stages)):  # the comparison covers them all
            assert outcome.count is not None
            outcome.count, outcome.is_only_counted = replace(outcome.count, matched=[]), comparison.is_counted
        for position, (index, stage, outcome) in enumerate(self._faults):
            assert outcome.count is not None
            unmatched, its_lost = len(outcome.count.missing), lost[position]
            # The ledger has picked its missing inputs by their number, and the advice rests on that number too.
            _set_lost(outcome, outcome.count.missing if len(its_lost) == unmatched else its_lost, stage.advise)
            for by_commits in outcome.findings.comparisons:
                by_commits.gone = []
            if comparison.is_counted:
                outcome.missing_are = Missing.UNKNOWN
            elif not all(record in run.ledger.inputs_ns for record in its_lost):
                outcome.missing_are = Missing.OUTPUTS_OF_CONTROL
            outcome.control = f"the outputs were compared with those on a healthy cluster {comparison.method}"
            counted_twice = outcome.count.duplicates  # the comparison names a duplicate by the control's record
            its_twice = counted_twice if len(counted_twice) == len(twice[position]) else twice[position]
            outcome.shows_duplicates = comparison.shows_duplicates
            outcome.count = replace(
                outcome.count, outputs=stage.written - run.stages[index - 1].written, duplicates=its_twice,
                longest_wait_ms=None, is_exact=False, may_hide_loss=False,
                missing=its_lost, without_output=max(0, unmatched - len(its_lost)),
            )  # fmt: skip
            is_inconclusive = final.is_too_high and outcome.allows_duplicates and not final.missing
            if position >= first_wrong and is_inconclusive:
                outcome.is_loss_known, outcome.is_left_to_check = False, self._is_checked
                why = f"it may have processed inputs twice, which can hide a loss: {differences[position].changed[0]}"
                outcome.not_judged, outcome.exact_matching = outcome.not_judged if self._is_checked else why, ""
            elif position > first_wrong:
                outcome.is_loss_known = False
                outcome.not_judged = f"the results were wrong already after {self._faults[first_wrong].outcome.fault}"
            elif position == first_wrong:
                outcome.wrong_results, outcome.is_loss_known = differences[position].changed, bool(its_lost)
            elif final.doubt and not its_lost and not self._is_checked:
                outcome.not_judged = outcome.not_judged or final.doubt


def _by_stage(so_far: Sequence[Records]) -> list[list[TopicRecord]]:
    """Divide the last list of records among the stages, given each stage's list up to its end.

    Example: 2, 0, 1 and 3 records are missing after four stages. The first two were only late, so the third stage gets
    one of the final records, and the fourth gets two.
    """
    lasting = [*accumulate(map(len, reversed(so_far)), min)][::-1]
    final = sorted(so_far[-1], key=lambda record: record.offset)
    return [final[begin:end] for begin, end in pairwise([0, *lasting])]


def _skipped_repeats(ledger: Ledger) -> set[TopicRecord]:
    """Return the inputs that repeat an earlier one, if the service skips those, as an idempotent consumer does."""
    firsts = {(record.key, record.value, record.headers): record for record in reversed(ledger.inputs_ns)}.values()
    if not (repeats := ledger.inputs_ns.keys() - firsts):
        return set()
    # A fault may make it process a few repeats. A filter or an aggregate has outputs for a part of them at all times.
    missing = set(ledger.reopened().missing())
    is_skipping = 10 * len(repeats - missing) <= len({*firsts} - missing)
    return repeats if is_skipping and ledger.reopened(without=repeats).is_exact else set()


def _never_answered(ledger: Ledger, lacking: set[TopicRecord], identifiers: Identifiers) -> set[TopicRecord]:
    """Return the inputs from each line of the feed that was fed more than once and never had an output."""

    def line_of(record: TopicRecord) -> Hashable:
        return tuple(re.sub(rb"\d{6,}", b"", data or b"") for data in identifiers.readable(record)[3:5])

    fed, unanswered = Counter(map(line_of, ledger.inputs_ns)), Counter(map(line_of, lacking))
    return {record for record in lacking if unanswered[line_of(record)] == fed[line_of(record)] > 1}
