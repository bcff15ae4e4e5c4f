"""Decides on outputs that name no input, by comparing them with controls at the end of each stage."""

from collections import Counter
from collections.abc import Hashable, Sequence
from dataclasses import replace
from itertools import accumulate, pairwise

from brokerdemo.testing.certify.comparison import Comparison, Differences
from brokerdemo.testing.certify.outcome import Missing
from brokerdemo.testing.certify.pending import SPEEDS, Pending, PendingFault, set_lost
from brokerdemo.testing.certify.stages import Control, Observed, Plan
from brokerdemo.testing.judge.content import masked
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.reference import BY_LAST_VALUE, Records


def compare_by_content(pending: Pending) -> str:
    """Decide by the contents that several controls agree on. Return why that is impossible, or ""."""
    run = pending.run
    controls: list[Control] = []
    comparison = None
    for speed in SPEEDS:
        control = pending.run_control(_plan_by_content(pending, speed))
        if control.failure or not control.outputs[-1]:
            return control.failure or "the new instance wrote nothing"
        controls.append(control)
        if len(controls) == 1:
            comparison = _agreement_with(pending, control)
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
    _conclude_by_content(pending, comparison)
    return ""


def _plan_by_content(pending: Pending, speed: float) -> Plan:
    run, ledger, outputs_of_run = pending.run, pending.ledger, list(pending.ledger.outputs_ns)
    fed = [set(run.all_inputs[: stage.fed]) for stage in run.stages]

    def is_complete(stage: int, outputs: Records) -> bool:
        return ledger.missing_among(outputs).isdisjoint(fed[stage])

    def is_enough(stage: int, outputs: Records) -> bool:
        in_run = outputs_of_run[: run.stages[stage].written]
        return all(record.key for record in outputs) and _last_values(pending, outputs) == _last_values(pending, in_run)

    def is_futile(_stage: int, outputs: Records) -> bool:
        return not outputs

    return Plan(
        run.inputs_by_stage,
        speed,
        ends_with_sigterm=False,
        is_complete=is_complete,
        is_enough=is_enough,
        is_futile=is_futile,
    )


def _masked(pending: Pending, outputs: Records) -> list[Hashable]:
    return [(record.topic, masked(pending.run.identifiers.readable(record))) for record in outputs]


def _last_values(pending: Pending, outputs: Records) -> set[Hashable]:
    return set(_masked(pending, list({(record.topic, record.key): record for record in outputs}.values())))


def _agreement_with(pending: Pending, control: Control) -> Comparison | None:
    """Return the comparison with a single control, if the run agrees with it so that no second is needed.

    Either both have written the same, or the control has reached the same last values with fewer updates.
    """
    run, outputs, clean = pending.run, list(pending.ledger.outputs_ns), control.outputs[-1]
    is_same = Counter(_masked(pending, outputs)) == Counter(_masked(pending, clean))
    has_merged = len(clean) < len(set(_masked(pending, outputs))) and all(record.key for record in outputs)
    has_only_merged = has_merged and _last_values(pending, outputs) == _last_values(pending, clean)
    if not is_same and not has_only_merged:
        return None
    itself = Control([*(outputs[: stage.written] for stage in run.stages[:-1]), outputs])
    comparison = Comparison(run, [control, itself])
    return comparison if comparison.method and not comparison.final.is_wrong else None


def _conclude_by_content(pending: Pending, comparison: Comparison) -> None:
    """Blame each difference that remains at the end on the fault since which it has lasted."""
    # What is missing after the last fault shows only in the final stage.
    differences = [*(comparison.at(fault.number) for fault in pending.faults[:-1]), comparison.final]
    lost = _by_stage([difference.missing for difference in differences])
    twice = _by_stage([difference.twice for difference in differences])
    for outcome in pending.outcomes:  # the comparison covers them all
        assert outcome.count is not None
        outcome.count = replace(outcome.count, matched=[])
        outcome.coverage.is_only_counted = comparison.is_counted
    for fault, its_lost, its_twice in zip(pending.faults, lost, twice, strict=True):
        _recount(pending.run, comparison, fault, its_lost, its_twice)
    _blame_wrong_results(pending, differences, lost)
    if BY_LAST_VALUE not in comparison.method:
        _describe_omissions(pending)


def _recount(
    run: Observed, comparison: Comparison, fault: PendingFault, lost: list[TopicRecord], twice: list[TopicRecord]
) -> None:
    """Replace the ledger's count of a fault with the records that the comparison has found lost or repeated."""
    number, stage, outcome = fault
    assert outcome.count is not None
    unmatched, counted_twice = outcome.count.missing, outcome.count.duplicates
    # The ledger has picked its missing inputs by their number, and the advice rests on that number too.
    set_lost(outcome, unmatched if len(lost) == len(unmatched) else lost, stage.advise)
    for by_commits in outcome.findings.comparisons:
        by_commits.gone = []
    if comparison.is_counted:
        outcome.decision.missing_are = Missing.UNKNOWN
    elif not all(record in run.ledger.inputs_ns for record in lost):
        outcome.decision.missing_are = Missing.OUTPUTS_OF_CONTROL
    outcome.decision.control = f"the outputs were compared with those on a healthy cluster {comparison.method}"
    outcome.coverage.shows_duplicates = comparison.shows_duplicates
    outcome.count = replace(
        outcome.count,
        outputs=stage.written - run.stages[number - 1].written,
        # The comparison names a duplicate by the control's record, and the ledger by the run's own.
        duplicates=counted_twice if len(counted_twice) == len(twice) else twice,
        longest_wait_ms=None,
        is_exact=False,
        may_hide_loss=False,
        missing=lost,
        without_output=max(0, len(unmatched) - len(lost)),
    )


def _blame_wrong_results(pending: Pending, differences: Sequence[Differences], lost: Sequence[Records]) -> None:
    """Fail the fault since which the results have been wrong. The later ones may only have inherited them."""
    final = differences[-1]
    first_wrong = len(differences)
    while first_wrong > 0 and differences[first_wrong - 1].changed:
        first_wrong -= 1
    may_be_repeated_inputs = final.is_too_high and not final.missing
    has_open_doubt = bool(final.doubt) and not pending.is_checked
    for position, (_, _, outcome) in enumerate(pending.faults):
        if position < first_wrong:
            if has_open_doubt and not lost[position]:
                outcome.not_judged = outcome.not_judged or final.doubt
        elif may_be_repeated_inputs and outcome.allows_duplicates:
            pending.doubt_totals(outcome, differences[position].changed[0])
        elif position == first_wrong:
            outcome.decision.wrong_results = differences[position].changed
            outcome.coverage.shows_losses = bool(lost[position])
        else:
            outcome.coverage.shows_losses = False
            outcome.not_judged = f"the results were wrong already after {pending.faults[first_wrong].outcome.fault}"


def _describe_omissions(pending: Pending) -> None:
    """Say which inputs have no output of their own, although the outputs equal those of the controls."""
    counts = [fault.outcome.count for fault in pending.faults if fault.outcome.count]
    if not any(count.missing for count in counts):
        pending.ledger.omit_unanswered_lines(pending.lacking)
    by_line = len(pending.ledger.omitted & pending.lacking & pending.in_faults)
    others = max(0, sum(count.without_output for count in counts) - by_line)
    pending.note_omissions(others)


def _by_stage(so_far: Sequence[Records]) -> list[list[TopicRecord]]:
    """Divide the last list of records among the stages, given each stage's list up to its end.

    Example: 2, 0, 1 and 3 records are missing after four stages. The first two were only late, so the third stage gets
    one of the final records, and the fourth gets two.
    """
    lasting = [*accumulate(map(len, reversed(so_far)), min)][::-1]
    final = sorted(so_far[-1], key=lambda record: record.offset)
    return [final[begin:end] for begin, end in pairwise([0, *lasting])]
