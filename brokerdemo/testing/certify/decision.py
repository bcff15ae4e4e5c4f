"""Decides whether missing outputs are lost, and whether the others are right, by controls: runs without faults.

No control runs if the run itself, or the brokers, leave no doubt.
"""

from collections.abc import Callable

from brokerdemo.testing.certify.by_content import compare_by_content
from brokerdemo.testing.certify.by_input import compare_by_input
from brokerdemo.testing.certify.pending import Pending
from brokerdemo.testing.certify.stages import Control, Observed, Plan
from brokerdemo.testing.certify.without_control import conclude_without_control, decide_without_control, proof_of_loss
from brokerdemo.testing.judge.suggestion import Advice


def decide(run: Observed, run_control: Callable[[Plan], Control], *, is_checked: bool) -> None:
    """Complete each outcome that awaits a control. `is_checked` means that the user's check has got the outputs."""
    pending = Pending(run, run_control, is_checked=is_checked)
    ledger = pending.ledger
    # If outputs are only counted, the ledger cannot tell which stage an input without an output belongs to.
    lacking = pending.lacking & pending.in_faults if ledger.is_exact else pending.lacking
    may_hide_loss = ledger.count([]).may_hide_loss
    if not lacking and not may_hide_loss:  # the outputs were only late, or not needed
        _decide_even_count(pending)
    elif proof := proof_of_loss(pending):
        conclude_without_control(pending, proof)
    else:
        failure = _compare(pending)
        if failure:
            decide_without_control(pending, failure)
    if not pending.run.options.counted_topic:  # no request shows the loss of an input that did not come from a topic
        for fault in pending.faults:
            if fault.outcome.count and fault.outcome.count.missing:
                why = "accept an input only when its record is acknowledged, or keep it until a retry succeeds"
                fault.outcome.advice.append(Advice("", why))


def _decide_even_count(pending: Pending) -> None:
    """Compare the contents of a run in which no output is missing, unless they are as before the first fault."""
    if pending.is_steady:
        pending.conclude((), "")
        return
    failure = _compare(pending)
    if failure:
        pending.conclude((), "")
        pending.leave_uncompared(failure)


def _compare(pending: Pending) -> str:
    """Decide by controls. Return why that is impossible, or ""."""
    return compare_by_input(pending) if pending.ledger.is_exact else compare_by_content(pending)
