"""Whether a failed run may have ended too soon, how long its control waits, and how long later runs wait.

`confirmation.py` says when a control is made, and what it has to show.
"""

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.testing.explore.planning.plan import GracePeriod
from brokerdemo.testing.explore.planning.time_limits import FLUSH_NS
from brokerdemo.testing.explore.state.run import Run
from brokerdemo.testing.explore.state.run_states import RunState
from brokerdemo.testing.explore.verdicts.evidence import twice
from brokerdemo.testing.judge.verdict import Evidence

LEASE_NS = 60 * NS_PER_S
"""The usual time for which a relay of a transactional outbox locks the rows that it is about to send.

If the relay crashes, its next process can send those rows only when this lease has expired.
"""


def may_have_ended_too_soon(run: Run, evidence: Evidence) -> bool:
    """Return whether a run failed only because output is missing, which the idle program might still have written.

    This does not apply to a program that uses ZooKeeper, because its results are checked repeatedly while it runs.
    """
    # Only in FINISHED have we ended the run of a program that seemed done, and that might have written more.
    if run.state is not RunState.FINISHED or run.zookeeper.is_used:
        return False
    output = run.kafka.output
    is_beyond_repair = bool(
        output.findings.lost_writes or output.findings.skipped or twice(run) or output.findings.reordered
    )
    if is_beyond_repair or evidence.has_crashed:
        return False  # no further output would undo that
    return _lacks_records(run) or evidence.check_failed


def control_grace(run: Run) -> GracePeriod:
    """Return the grace period of a control: as long as the program may be idle before it would count as stuck.

    A program that does not commit offsets already gets that much time for missing records in an ordinary run. Its
    control therefore waits longer still, so that a lease that the killed process held can expire (`LEASE_NS`).
    """
    within_ns = run.kafka.pause_ns_max
    # Four times the default `--within` of 15 s is the whole lease. A shorter `--within` shortens this wait too.
    lease_ns = 0 if run.kafka.finishes_by_commit else min(LEASE_NS, 4 * run.plan.within_ns)
    # Nothing shows when the effects that a check verifies have arrived, so with a check the whole time is spent.
    return GracePeriod(always_ns=within_ns if run.plan.has_check else 0, for_output_ns=within_ns + lease_ns)


def has_waited_long(run: Run) -> bool:
    """Return whether a run that lacks output has waited as long as a control would."""
    # A run that ends without its records has used up `for_output_ns`, which `longer_grace` may have raised.
    if _lacks_records(run):
        return run.kafka.grace.period.for_output_ns >= control_grace(run).for_output_ns
    # Only the check has failed, so what counts is how long the program had been idle before it.
    return run.kafka.grace.final_idle_ns >= control_grace(run).always_ns


def longer_grace(grace_period: GracePeriod, too_short: Run) -> GracePeriod:
    """Return the grace period for all further runs, after the run `too_short` has been shown to have ended too soon.

    If records were missing, the wait for them is raised to that of a control at once. This costs little, because the
    wait ends when they arrive. If only the check failed, every run has to spend the whole wait before its check, so
    that wait is only doubled.
    """
    longest = control_grace(too_short)
    if _lacks_records(too_short):
        return grace_period._replace(for_output_ns=longest.for_output_ns)
    # A run can end right after a commit, so doubling alone may add almost nothing. And another point may have raised
    # `grace_period` since `too_short` began, which must not be undone.
    doubled_ns = max(FLUSH_NS, 2 * too_short.kafka.grace.final_idle_ns, grace_period.always_ns)
    return grace_period._replace(always_ns=min(doubled_ns, longest.always_ns))


def _lacks_records(run: Run) -> bool:
    """Return whether records were missing when a run ended, even if one more start then brought them."""
    return run.kafka.output.lacks_records or run.needed_restart
