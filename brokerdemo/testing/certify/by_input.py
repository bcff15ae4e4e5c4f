"""Decides on outputs that name their inputs: a control shows which inputs need one, and what it must contain."""

from collections.abc import Sequence
from itertools import accumulate
from math import inf

from brokerdemo.common.plurals import listed, plural
from brokerdemo.testing.certify.by_content import compare_by_content
from brokerdemo.testing.certify.contents import Contents, WrongResult
from brokerdemo.testing.certify.faults import FAULTS
from brokerdemo.testing.certify.pending import SPEEDS, Pending
from brokerdemo.testing.certify.stages import Control, Plan
from brokerdemo.testing.judge.identifiers import is_binary
from brokerdemo.testing.judge.reference import Records


def compare_by_input(pending: Pending) -> str:
    """Decide by the inputs that have an output in a control. Return why that is impossible, or ""."""
    ledger, judged = pending.ledger, pending.baseline | pending.in_faults
    control = pending.run_control(_plan_by_input(pending, inf))
    if control.failure:
        return control.failure
    lacking, in_control = pending.lacking & judged, ledger.missing_among(control.outputs[-1])
    if unanswered := in_control - pending.lacking:
        keys = [record.key for record in control.outputs[-1] if record.key]
        # A control gets its inputs as a backlog, in which a service may merge the updates of one key.
        may_merge_updates = len({*keys}) < len(keys) or len(unanswered) > len(keys) > 0
        if may_merge_updates:
            failure = compare_by_content(pending)
            if not failure:
                return ""
        return "the new instance left inputs without the output that the run had"
    if (lacking - in_control) & pending.baseline:
        return "the run had omitted some of its outputs even before the first fault"
    omitted = len((in_control | ledger.omitted) & pending.in_faults)
    shown = f"{plural(omitted, 'of these inputs has', 'of these inputs have')} no output either"
    shown = shown if omitted else "every input has its output"
    pending.conclude(lacking - in_control, f"on a healthy cluster, {shown}")
    if pending.is_steady:
        return ""
    if lacking - in_control:  # a lost input changes the results of the later ones
        pending.leave_uncompared()
    else:
        _compare_contents(pending, control)
    return ""


def _plan_by_input(pending: Pending, speed: float) -> Plan:
    """Return a control that ends each stage when it has the outputs of the run, and the last when it has all."""
    run, ledger = pending.run, pending.ledger
    stages = [run.all_inputs] if pending.is_steady else run.inputs_by_stage
    fed = [set(run.all_inputs[:end]) for end in accumulate(map(len, stages))]
    undecided = pending.lacking & (pending.baseline | pending.in_faults)

    def lacks_outputs(stage: int, outputs: Records) -> bool:
        return bool((ledger.missing_among(outputs) - pending.lacking) & fed[stage])

    def is_complete(stage: int, outputs: Records) -> bool:
        if lacks_outputs(stage, outputs):
            return False
        return stage < len(stages) - 1 or undecided.isdisjoint(ledger.missing_among(outputs))

    return Plan(stages, speed, ends_with_sigterm=bool(undecided), is_complete=is_complete, is_futile=lacks_outputs)


def _compare_contents(pending: Pending, first: Control) -> None:
    """Compare the fields of the outputs with a control. A second one must confirm a difference."""
    run, ledger = pending.run, pending.ledger
    was_restarted = any(
        each.conduct.has_broken_down or not FAULTS[each.fault].hits_brokers for each in pending.outcomes
    )
    contents = Contents(run, ledger, [first.outputs[-1]], was_restarted=was_restarted)
    if contents.wrong:
        second = pending.run_control(_plan_by_input(pending, SPEEDS[1]))
        if second.failure or ledger.missing_among(second.outputs[-1]) - pending.lacking:
            for _, _, outcome in pending.faults:
                doubt = f"no second control could confirm that {contents.wrong[0].description}"
                outcome.not_judged = outcome.not_judged or doubt
            return
        contents = Contents(run, ledger, [first.outputs[-1], second.outputs[-1]], was_restarted=was_restarted)
    if contents.uncompared:
        is_undecoded = any(is_binary(run.identifiers.decoded(output).value) for output in ledger.outputs_ns)
        advice = f" ({run.options.service.written('--decode', 'decode=')} shows its fields)" if is_undecoded else ""
        for _, _, outcome in pending.faults:
            outcome.coverage.uncompared = f"{listed(contents.uncompared)}, which can vary without a fault{advice}"
    if contents.wrong:
        _blame(pending, contents.wrong)


def _blame(pending: Pending, wrong: Sequence[WrongResult]) -> None:
    """Fail the first fault that has wrong results. A later one with wrong results may only have inherited them."""
    positions = {record: position for position, record in enumerate(pending.run.all_inputs)}
    by_fault: dict[int, list[WrongResult]] = {}
    for result in sorted(wrong, key=lambda result: positions[result.source]):
        later = (at for at, fault in enumerate(pending.faults) if positions[result.source] < fault.stage.fed)
        by_fault.setdefault(next(later, len(pending.faults) - 1), []).append(result)
    (first, results), *inherited = by_fault.items()
    outcome = pending.faults[first].outcome
    if outcome.allows_duplicates and all(result.is_too_high for result in wrong):
        pending.doubt_totals(outcome, results[0].description)
    else:
        outcome.decision.wrong_results = [result.description for result in results]
        outcome.coverage.shows_losses = False
        for position, _ in inherited:
            later_outcome = pending.faults[position].outcome
            later_outcome.not_judged = f"the results were wrong already after {outcome.fault}"
            later_outcome.coverage.shows_losses = False
