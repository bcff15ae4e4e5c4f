"""Decides whether missing outputs are lost, and whether the others are right, by controls: runs without faults.

If each output names one input, one control shows which inputs need an output, and `contents.py` compares the fields.
Otherwise `comparison.py` compares by key and value, or by the last value of each key. No control runs if the run
itself, or the brokers, leave no doubt.
"""

from collections import Counter
from collections.abc import Callable, Collection, Hashable, Sequence
from dataclasses import replace
from itertools import accumulate, pairwise
from math import inf
from typing import NamedTuple

from brokerdemo.certify import hints
from brokerdemo.certify.comparison import Comparison
from brokerdemo.certify.contents import Contents, WrongResult, is_steady
from brokerdemo.certify.early_commits import add_late_outputs
from brokerdemo.certify.faults import FAULTS
from brokerdemo.certify.ledger import Ledger
from brokerdemo.certify.omissions import describe_omissions
from brokerdemo.certify.outcome import Missing, Outcome
from brokerdemo.certify.stages import Control, Observed, Plan, Stage
from brokerdemo.judge.content import masked
from brokerdemo.judge.findings import Findings
from brokerdemo.judge.identifiers import is_binary
from brokerdemo.judge.matching import TopicRecord
from brokerdemo.judge.reference import BY_LAST_VALUE, Records
from brokerdemo.judge.suggestion import Advice
from brokerdemo.plurals import listed, plural

SPEEDS = (inf, 10, 1)
"""How much faster than the run each control gets its inputs.

The backlog of the first shows whether the service merges updates, as it may after an outage. The second runs only if
the first differs from the run, and the third only if that difference could still depend on timing.
"""
EXPECTED_OMISSIONS = 20
"""A filter that would have dropped this many inputs of the other stages, and has dropped none, does not exist."""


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
    outcome.coverage.shows_losses = not missing
    if missing and not outcome.count.is_exact:  # outputs were paired with inputs by their number
        outcome.count = replace(outcome.count, longest_wait_ms=None)
    _set_lost(outcome, [])


def _set_lost(outcome: Outcome, lost: Records, advise: Callable[[Findings], list[Advice]] = lambda _: []) -> None:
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
            if stage.outcome and stage.outcome.decision.awaits_control
        ]
        self._skipped_repeats = _skipped_repeats(run.ledger)
        self._ledger = run.ledger.reopened(without=self._skipped_repeats)
        self._in_faults = {record for fault in self._faults for record in fault.stage.inputs}
        self._baseline = {*run.stages[0].inputs}
        self._after_recovery = {record for fault in self._faults for record in fault.stage.after_recovery}
        self._lacking = set(self._ledger.missing())
        self._is_steady = is_steady(run._replace(ledger=self._ledger))

    def make(self) -> None:
        ledger = self._ledger
        is_uneven = bool(self._lacking & self._in_faults if ledger.is_exact else self._lacking)
        is_uneven |= ledger.count([]).may_hide_loss
        if not is_uneven:  # the outputs were only late, or not needed
            self._decide_even_count()
        elif proof := self._proof_of_loss():
            self._conclude_without_control(proof)
        elif failure := self._compare_by_input() if ledger.is_exact else self._compare_by_content():
            self._decide_without_control(failure)
        if not self._run.options.counted_topic:  # no request shows the loss of an input that did not come from a topic
            for fault in self._faults:
                if fault.outcome.count and fault.outcome.count.missing:
                    why = "accept an input only when its record is acknowledged, or keep it until a retry succeeds"
                    fault.outcome.advice.append(Advice("", why))

    def _decide_even_count(self) -> None:
        """Compare the contents of a run in which no output is missing, unless they are as before the first fault."""
        if self._is_steady:
            self._conclude((), "")
        elif failure := self._compare_by_input() if self._ledger.is_exact else self._compare_by_content():
            self._conclude((), "")
            self._leave_uncompared(f"the contents of the outputs, because in a control {failure}")

    def _leave_uncompared(self, what: str) -> None:
        for fault in self._faults:
            fault.outcome.coverage.uncompared = what

    def _conclude(self, lost: Collection[TopicRecord], control: str) -> None:
        """Count each fault again with all outputs, of which some have come late. Only the `lost` inputs are missing."""
        ledger = self._ledger
        ledger.omit_unanswered_lines(self._lacking.difference(lost))
        omitted = (self._lacking | self._skipped_repeats | ledger.omitted).difference(lost)
        others = (self._lacking & self._in_faults).difference(lost, ledger.omitted)
        omission = describe_omissions(self._run.options, ledger, len(others))
        for _, stage, outcome in self._faults:
            self._recount(stage, outcome)
            _set_lost(outcome, sorted(record for record in stage.inputs if record in lost), stage.advise)
            assert outcome.count is not None
            outcome.count = replace(outcome.count, without_output=len(omitted.intersection(stage.inputs)))
            outcome.decision.control, outcome.decision.omission = control, omission
            if outcome.count.outputs == 0:
                outcome.not_judged = outcome.not_judged or "none of the inputs of this fault has an output"
        if others:
            self._require_declared_filter()

    def _require_declared_filter(self) -> None:
        """Leave the faults unjudged in which some of our bare numbers have no output, even if a control agrees."""
        options = self._run.options
        if not options.has_bare_numbers or options.is_filter or self._is_checked:
            return
        for _, _, outcome in self._faults:
            assert outcome.count is not None
            if omitted := outcome.count.without_output:
                what = f"{plural(omitted, 'input')} had no output, as without a fault"
                outcome.not_judged = f"{what}, but plain numbers give it nothing to filter by"
                outcome.decision.hint = hints.on_undeclared_filter(options)
                outcome.coverage.shows_losses = bool(outcome.count.missing)

    def _recount(self, stage: Stage, outcome: Outcome) -> None:
        assert outcome.count is not None
        if self._ledger.is_exact:
            again = self._ledger.count(stage.inputs)
            outcome.count = replace(
                outcome.count, outputs=again.outputs, longest_wait_ms=again.longest_wait_ms, matched=again.matched,
                is_exact=True, may_hide_loss=False,
            )  # fmt: skip
            outcome.coverage.is_only_counted, outcome.decision.hint = False, ""
            if outcome.coverage.shows_early_commits and not stage.has_relay:
                answered = self._ledger.outputs_by_input().keys() - self._lacking - self._ledger.omitted
                add_late_outputs(outcome.findings, answered)

    # --- losses that need no control

    def _proof_of_loss(self) -> str:
        """Return why every missing output is lost, whatever a control would write, or ""."""
        lacking = self._lacking & self._in_faults
        if self._lacking & self._baseline or not lacking:
            return ""
        outputs = self._run.options.service.output_topics
        failed = [batch for fault in self._faults for batch in fault.outcome.findings.lost]
        gone = sum(batch.records for batch in failed if batch.partition.topic in outputs)
        if gone >= len(lacking):
            return f"the brokers have lost {plural(gone, 'acknowledged output')}"
        if self._ledger.is_exact and self._is_steady and self._is_confined_to_faults(lacking):
            return "such inputs have their outputs at all other times"
        return ""

    def _is_confined_to_faults(self, lacking: set[TopicRecord]) -> bool:
        """Return whether so many outputs are missing in some faults, and none elsewhere, that it is no filter."""
        ledger, answered = self._ledger, self._ledger.outputs_by_input()
        keys = [output.key for output in ledger.outputs_ns if output.key]
        has_given_up = any(fault.outcome.findings.given_up for fault in self._faults)
        may_merge_updates = 2 * len({*keys}) < len(keys) and not has_given_up
        are_lines_due = {*map(ledger.line_of, lacking)} <= {*map(ledger.line_of, answered)}
        if may_merge_updates or not are_lines_due or lacking & self._after_recovery:
            return False
        affected = [
            record for stage in self._run.stages if not lacking.isdisjoint(stage.inputs) for record in stage.inputs
        ]
        answered_there = len(answered.keys() & affected)
        omitted_share = len(lacking) / (len(lacking) + answered_there)
        return omitted_share * (len(answered) - answered_there) >= EXPECTED_OMISSIONS

    def _conclude_without_control(self, proof: str) -> None:
        control = f"none was needed, because {proof}"
        self._leave_uncompared("" if self._is_steady else "the contents of the outputs")
        if self._ledger.is_exact:
            self._conclude(self._lacking, control)
            return
        for _, _, outcome in self._faults:
            outcome.decision.control, outcome.decision.missing_are = control, Missing.UNKNOWN
            outcome.decision.awaits_control = False

    # --- outputs that name their inputs

    def _compare_by_input(self) -> str:
        """Decide by the inputs that have an output in a control. Return why that is impossible, or ""."""
        ledger, judged = self._ledger, self._baseline | self._in_faults
        control = self._run_control(self._plan_by_input(inf))
        if control.failure:
            return control.failure
        lacking, in_control = self._lacking & judged, ledger.missing_among(control.outputs[-1])
        if unanswered := in_control - self._lacking:
            keys = [record.key for record in control.outputs[-1] if record.key]
            may_merge_updates = len({*keys}) < len(keys) or len(unanswered) > len(keys) > 0
            if may_merge_updates and not self._compare_by_content():
                return ""
            return "the new instance left inputs without the output that the run had"
        if (lacking - in_control) & self._baseline:
            return "the run had omitted some of its outputs even before the first fault"
        omitted = len((in_control | ledger.omitted) & self._in_faults)
        shown = f"{plural(omitted, 'of these inputs has', 'of these inputs have')} no output either"
        shown = shown if omitted else "every input has its output"
        self._conclude(lacking - in_control, f"on a healthy cluster, {shown}")
        if self._is_steady:
            return ""
        if lacking - in_control:  # a lost input changes the results of the later ones
            self._leave_uncompared("the contents of the outputs")
        else:
            self._compare_contents(control)
        return ""

    def _plan_by_input(self, speed: float) -> Plan:
        """Return a control that ends each stage when it has the outputs of the run, and the last when it has all."""
        run, ledger = self._run, self._ledger
        stages = [run.all_inputs] if self._is_steady else run.inputs_by_stage
        fed = [set(run.all_inputs[:end]) for end in accumulate(map(len, stages))]
        undecided = self._lacking & (self._baseline | self._in_faults)

        def lacks_outputs(stage: int, outputs: Records) -> bool:
            return bool((ledger.missing_among(outputs) - self._lacking) & fed[stage])

        def is_complete(stage: int, outputs: Records) -> bool:
            if lacks_outputs(stage, outputs):
                return False
            return stage < len(stages) - 1 or undecided.isdisjoint(ledger.missing_among(outputs))

        return Plan(stages, speed, ends_with_sigterm=bool(undecided), is_complete=is_complete, is_futile=lacks_outputs)

    def _compare_contents(self, first: Control) -> None:
        """Compare the fields of the outputs with a control. A second one must confirm a difference."""
        run, ledger = self._run, self._ledger
        outcomes = [stage.outcome for stage in run.stages if stage.outcome]
        was_restarted = any(each.conduct.has_broken_down or not FAULTS[each.fault].hits_brokers for each in outcomes)
        contents = Contents(run, ledger, [first.outputs[-1]], was_restarted=was_restarted)
        if contents.wrong:
            second = self._run_control(self._plan_by_input(SPEEDS[1]))
            if second.failure or ledger.missing_among(second.outputs[-1]) - self._lacking:
                for _, _, outcome in self._faults:
                    doubt = f"no second control could confirm that {contents.wrong[0].description}"
                    outcome.not_judged = outcome.not_judged or doubt
                return
            contents = Contents(run, ledger, [first.outputs[-1], second.outputs[-1]], was_restarted=was_restarted)
        if contents.uncompared:
            is_undecoded = any(is_binary(run.identifiers.decoded(output).value) for output in ledger.outputs_ns)
            advice = f" ({run.options.service.written('--decode', 'decode=')} shows its fields)" if is_undecoded else ""
            self._leave_uncompared(f"{listed(contents.uncompared)}, which can vary without a fault{advice}")
        if contents.wrong:
            self._blame(contents.wrong)

    def _blame(self, wrong: Sequence[WrongResult]) -> None:
        """Fail the first fault that has wrong results. A later one with wrong results may only have inherited them."""
        positions = {record: position for position, record in enumerate(self._run.all_inputs)}
        by_fault: dict[int, list[WrongResult]] = {}
        for result in sorted(wrong, key=lambda result: positions[result.source]):
            later = (at for at, fault in enumerate(self._faults) if positions[result.source] < fault.stage.fed)
            by_fault.setdefault(next(later, len(self._faults) - 1), []).append(result)
        (first, results), *inherited = by_fault.items()
        outcome = self._faults[first].outcome
        if outcome.allows_duplicates and all(result.is_too_high for result in wrong):
            self._doubt_totals(outcome, results[0].description)
        else:
            outcome.decision.wrong_results = [result.description for result in results]
            outcome.coverage.shows_losses = False
            for position, _ in inherited:
                later_outcome = self._faults[position].outcome
                later_outcome.not_judged = f"the results were wrong already after {outcome.fault}"
                later_outcome.coverage.shows_losses = False

    def _doubt_totals(self, outcome: Outcome, example: str) -> None:
        """Leave totals that are too high unjudged, or to the user's check."""
        outcome.coverage.shows_losses, outcome.coverage.is_left_to_check = False, self._is_checked
        outcome.decision.hint = ""
        if not self._is_checked:
            outcome.not_judged = f"it may have processed inputs twice, which can hide a loss: {example}"

    def _decide_without_control(self, failure: str) -> None:
        """Decide by the run alone. A missing output is lost only if nothing suggests that the service omits some."""
        control = f"it decides nothing, because {failure}"
        missing = self._lacking - _never_answered(self._ledger, self._lacking)
        after_recovery = self._after_recovery
        # A filter omits some outputs at any time. A service that omits most of them after a fault has broken.
        may_filter = missing & self._baseline or 0 < 2 * len(missing & after_recovery) < len(after_recovery)
        if self._ledger.is_exact and not may_filter and not self._may_be_rare_lines(missing):
            self._conclude(missing, control)
            self._leave_uncompared(
                "" if self._is_steady else f"the contents of the outputs, because in a control {failure}"
            )
            return
        for _, stage, outcome in self._faults:
            self._recount(stage, outcome)
            outcome.decision.control = control
            self._doubt(stage, outcome, "no control shows whether they need one")

    def _may_be_rare_lines(self, missing: Collection[TopicRecord]) -> bool:
        """Return whether these inputs are scattered, and from lines of the feed that have had no other chance."""
        lines = {self._ledger.line_of(record) for record in missing}
        due_lines = set(map(self._ledger.line_of, self._ledger.outputs_by_input()))
        are_adjacent = any(line is not None and line + 1 in lines for line in lines)
        return bool(lines) and lines.isdisjoint(due_lines) and not are_adjacent

    def _doubt(self, stage: Stage, outcome: Outcome, why: str) -> None:
        """Leave a fault unjudged, or to the user's check."""
        assert outcome.count is not None
        if outcome.count.may_hide_loss and not outcome.count.missing:
            why = "surplus outputs may hide a loss"
        elif not outcome.count.missing and outcome.count.is_exact:
            _set_lost(outcome, [])
            return
        if self._is_checked:
            outcome.coverage.is_left_to_check, outcome.coverage.shows_losses, outcome.coverage.is_only_counted = (
                True,
                False,
                False,
            )
            _set_lost(outcome, [], stage.advise)
            return
        if outcome.count.missing:
            outcome.decision.hint = hints.on_undecided_outputs(self._run.options)
        leave_undecided(outcome, why)

    # --- other outputs

    def _compare_by_content(self) -> str:
        """Decide by the contents that several controls agree on. Return why that is impossible, or ""."""
        run, controls, comparison = self._run, [], None
        for speed in SPEEDS:
            control = self._run_control(self._plan_by_content(speed))
            if control.failure or not control.outputs[-1]:
                return control.failure or "the new instance wrote nothing"
            controls.append(control)
            if len(controls) == 1:
                comparison = self._agreement_with(control)
                if comparison:
                    break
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

    def _plan_by_content(self, speed: float) -> Plan:
        run, ledger, outputs_of_run = self._run, self._ledger, list(self._ledger.outputs_ns)
        fed = [set(run.all_inputs[: stage.fed]) for stage in run.stages]

        def is_complete(stage: int, outputs: Records) -> bool:
            return ledger.missing_among(outputs).isdisjoint(fed[stage])

        def is_enough(stage: int, outputs: Records) -> bool:
            has_keys = all(record.key for record in outputs)
            return has_keys and self._last_values(outputs) == self._last_values(
                outputs_of_run[: run.stages[stage].written]
            )

        def is_futile(_stage: int, outputs: Records) -> bool:
            return not outputs

        return Plan(run.inputs_by_stage, speed, False, is_complete, is_enough, is_futile)

    def _masked(self, outputs: Records) -> list[Hashable]:
        return [(record.topic, masked(self._run.identifiers.readable(record))) for record in outputs]

    def _last_values(self, outputs: Records) -> set[Hashable]:
        return set(self._masked(list({(record.topic, record.key): record for record in outputs}.values())))

    def _agreement_with(self, control: Control) -> Comparison | None:
        """Return the comparison with a single control, if the run agrees with it so that no second is needed.

        Either both have written the same, or the control has reached the same last values with fewer updates.
        """
        run, outputs, clean = self._run, list(self._ledger.outputs_ns), control.outputs[-1]
        is_same = Counter(self._masked(outputs)) == Counter(self._masked(clean))
        has_merged = len(clean) < len(set(self._masked(outputs))) and all(record.key for record in outputs)
        if not is_same and not (has_merged and self._last_values(outputs) == self._last_values(clean)):
            return None
        itself = Control([*(outputs[: stage.written] for stage in run.stages[:-1]), outputs])
        comparison = Comparison(run, [control, itself])
        return comparison if comparison.method and not comparison.final.is_wrong else None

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
            outcome.count, outcome.coverage.is_only_counted = replace(outcome.count, matched=[]), comparison.is_counted
        for position, (index, stage, outcome) in enumerate(self._faults):
            assert outcome.count is not None
            unmatched, its_lost = len(outcome.count.missing), lost[position]
            # The ledger has picked its missing inputs by their number, and the advice rests on that number too.
            _set_lost(outcome, outcome.count.missing if len(its_lost) == unmatched else its_lost, stage.advise)
            for by_commits in outcome.findings.comparisons:
                by_commits.gone = []
            if comparison.is_counted:
                outcome.decision.missing_are = Missing.UNKNOWN
            elif not all(record in run.ledger.inputs_ns for record in its_lost):
                outcome.decision.missing_are = Missing.OUTPUTS_OF_CONTROL
            outcome.decision.control = f"the outputs were compared with those on a healthy cluster {comparison.method}"
            counted_twice = outcome.count.duplicates  # the comparison names a duplicate by the control's record
            its_twice = counted_twice if len(counted_twice) == len(twice[position]) else twice[position]
            outcome.coverage.shows_duplicates = comparison.shows_duplicates
            outcome.count = replace(
                outcome.count, outputs=stage.written - run.stages[index - 1].written, duplicates=its_twice,
                longest_wait_ms=None, is_exact=False, may_hide_loss=False,
                missing=its_lost, without_output=max(0, unmatched - len(its_lost)),
            )  # fmt: skip
            is_inconclusive = final.is_too_high and outcome.allows_duplicates and not final.missing
            if position >= first_wrong and is_inconclusive:
                self._doubt_totals(outcome, differences[position].changed[0])
            elif position > first_wrong:
                outcome.coverage.shows_losses = False
                outcome.not_judged = f"the results were wrong already after {self._faults[first_wrong].outcome.fault}"
            elif position == first_wrong:
                outcome.decision.wrong_results, outcome.coverage.shows_losses = (
                    differences[position].changed,
                    bool(its_lost),
                )
            elif final.doubt and not its_lost and not self._is_checked:
                outcome.not_judged = outcome.not_judged or final.doubt
        if BY_LAST_VALUE not in comparison.method:
            self._describe_omissions()

    def _describe_omissions(self) -> None:
        """Say which inputs have no output of their own, although the outputs equal those of the controls."""
        counts = [fault.outcome.count for fault in self._faults if fault.outcome.count]
        if not any(count.missing for count in counts):
            self._ledger.omit_unanswered_lines(self._lacking)
        by_line = len(self._ledger.omitted & self._lacking & self._in_faults)
        others = max(0, sum(count.without_output for count in counts) - by_line)
        for fault in self._faults:
            fault.outcome.decision.omission = describe_omissions(self._run.options, self._ledger, others)
        if others:
            self._require_declared_filter()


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


def _never_answered(ledger: Ledger, lacking: set[TopicRecord]) -> set[TopicRecord]:
    """Return the inputs from each line of the feed that was fed more than once and never had an output."""
    fed, unanswered = Counter(map(ledger.line_of, ledger.inputs_ns)), Counter(map(ledger.line_of, lacking))
    return {record for record in lacking if unanswered[ledger.line_of(record)] == fed[ledger.line_of(record)] > 1}
