"""Decides on missing outputs by the run alone: if that leaves no doubt, or if no control could reproduce it."""

from collections import Counter
from collections.abc import Collection

from brokerdemo.common.plurals import plural
from brokerdemo.testing.certify import hints
from brokerdemo.testing.certify.ledger import Ledger
from brokerdemo.testing.certify.outcome import Missing, Outcome
from brokerdemo.testing.certify.pending import Pending, leave_undecided, set_lost
from brokerdemo.testing.certify.stages import Stage
from brokerdemo.testing.judge.matching import TopicRecord

EXPECTED_OMISSIONS = 20
"""A filter that would have dropped this many inputs of the other stages, and has dropped none, does not exist."""


def proof_of_loss(pending: Pending) -> str:
    """Return why every missing output is lost, whatever a control would write, or ""."""
    lacking = pending.lacking & pending.in_faults
    if pending.lacking & pending.baseline or not lacking:
        return ""
    outputs = pending.run.options.service.output_topics
    failed = [batch for fault in pending.faults for batch in fault.outcome.findings.lost]
    gone = sum(batch.records for batch in failed if batch.partition.topic in outputs)
    if gone >= len(lacking):
        return f"the brokers have lost {plural(gone, 'acknowledged output')}"
    if pending.ledger.is_exact and pending.is_steady and _is_confined_to_faults(pending, lacking):
        return "such inputs have their outputs at all other times"
    return ""


def _is_confined_to_faults(pending: Pending, lacking: set[TopicRecord]) -> bool:
    """Return whether so many outputs are missing in some faults, and none elsewhere, that it is no filter."""
    ledger, answered = pending.ledger, pending.ledger.outputs_by_input()
    keys = [output.key for output in ledger.outputs_ns if output.key]
    has_given_up = any(fault.outcome.findings.given_up for fault in pending.faults)
    may_merge_updates = 2 * len({*keys}) < len(keys) and not has_given_up
    are_lines_due = {*map(ledger.line_of, lacking)} <= {*map(ledger.line_of, answered)}
    if may_merge_updates or not are_lines_due or lacking & pending.after_recovery:
        return False
    affected = [
        record for stage in pending.run.stages if not lacking.isdisjoint(stage.inputs) for record in stage.inputs
    ]
    answered_there = len(answered.keys() & affected)
    omitted_share = len(lacking) / (len(lacking) + answered_there)
    return omitted_share * (len(answered) - answered_there) >= EXPECTED_OMISSIONS


def conclude_without_control(pending: Pending, proof: str) -> None:
    control = f"none was needed, because {proof}"
    pending.leave_uncompared()
    if pending.ledger.is_exact:
        pending.conclude(pending.lacking, control)
        return
    for _, _, outcome in pending.faults:
        outcome.decision.control, outcome.decision.missing_are = control, Missing.UNKNOWN
        outcome.decision.awaits_control = False


def decide_without_control(pending: Pending, failure: str) -> None:
    """Decide by the run alone. A missing output is lost only if nothing suggests that the service omits some."""
    control = f"it decides nothing, because {failure}"
    missing = pending.lacking - _never_answered(pending.ledger, pending.lacking)
    after_recovery = pending.after_recovery
    # A filter omits some outputs at any time. A service that omits most of them after a fault has broken.
    may_filter = missing & pending.baseline or 0 < 2 * len(missing & after_recovery) < len(after_recovery)
    if pending.ledger.is_exact and not may_filter and not _may_be_rare_lines(pending, missing):
        pending.conclude(missing, control)
        pending.leave_uncompared(failure)
        return
    for _, stage, outcome in pending.faults:
        pending.recount(stage, outcome)
        outcome.decision.control = control
        _doubt(pending, stage, outcome, "no control shows whether they need one")


def _may_be_rare_lines(pending: Pending, missing: Collection[TopicRecord]) -> bool:
    """Return whether these inputs are scattered, and from lines of the feed that have had no other chance."""
    lines = {pending.ledger.line_of(record) for record in missing}
    due_lines = set(map(pending.ledger.line_of, pending.ledger.outputs_by_input()))
    are_adjacent = any(line is not None and line + 1 in lines for line in lines)
    return bool(lines) and lines.isdisjoint(due_lines) and not are_adjacent


def _doubt(pending: Pending, stage: Stage, outcome: Outcome, why: str) -> None:
    """Leave a fault unjudged, or to the user's check."""
    assert outcome.count is not None
    if outcome.count.may_hide_loss and not outcome.count.missing:
        why = "surplus outputs may hide a loss"
    elif not outcome.count.missing and outcome.count.is_exact:
        set_lost(outcome, [])
        return
    if pending.is_checked:
        outcome.coverage.is_left_to_check = True
        outcome.coverage.shows_losses = outcome.coverage.is_only_counted = False
        set_lost(outcome, [], stage.advise)
        return
    if outcome.count.missing:
        outcome.decision.hint = hints.on_undecided_outputs(pending.run.options)
    leave_undecided(outcome, why)


def _never_answered(ledger: Ledger, lacking: set[TopicRecord]) -> set[TopicRecord]:
    """Return the inputs from each line of the feed that was fed more than once and never had an output."""
    fed, unanswered = Counter(map(ledger.line_of, ledger.inputs_ns)), Counter(map(ledger.line_of, lacking))
    return {record for record in lacking if unanswered[ledger.line_of(record)] == fed[ledger.line_of(record)] > 1}
