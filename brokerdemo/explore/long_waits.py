"""Whether a failed run may have ended too soon, how long its control waits, and how long later runs wait.

`confirmation.py` says when a control is made, and what it has to show.
"""

from brokerdemo.durations import NS_PER_S
from brokerdemo.explore.evidence import twice
from brokerdemo.explore.kafka_observations import FLUSH_NS
from brokerdemo.explore.plan import Linger
from brokerdemo.explore.run import Run
from brokerdemo.explore.run_states import State
from brokerdemo.judge.verdict import Evidence

LEASE_NS = 60 * NS_PER_S
"""The usual lease on a row of an outbox. After a crash, the row is sent only when its lease has run out."""


def may_have_ended_too_soon(run: Run, evidence: Evidence) -> bool:
    """Return whether all that is wrong with a run is missing output, which its quiet program might yet have written.

    This does not apply to a program that uses ZooKeeper, which is checked repeatedly while it runs.
    """
    if run.state is not State.FINISHED or run.zookeeper.is_used:
        return False
    is_beyond_repair = bool(run.kafka.findings.lost or run.kafka.findings.skipped or twice(run) or run.kafka.reordered)
    return (_lacks_records(run) or evidence.check_failed) and not is_beyond_repair and not evidence.has_crashed


def control_linger(run: Run) -> Linger:
    """Return the wait of a control, which is `--within`.

    A program that does not commit has already had that long for its missing records, so it also gets time for a lease.
    """
    within_ns, is_committing = run.kafka.pause_ns_max, run.baseline.commits and not run.kafka.ends_when_idle
    lease_ns = 0 if is_committing else min(LEASE_NS, 4 * run.plan.within_ns)
    return Linger(within_ns if run.plan.has_check else 0, within_ns + lease_ns)


def has_waited_long(run: Run) -> bool:
    """Return whether a run that lacks output has waited as long as a control would."""
    if _lacks_records(run):
        return run.kafka.linger.for_output_ns >= control_linger(run).for_output_ns
    return run.kafka.final_idle_ns >= control_linger(run).always_ns


def longer_linger(linger: Linger, too_short: Run) -> Linger:
    """Return the wait that replaces `linger` after a run has been shown to have ended too soon.

    The wait for records ends when they arrive. The wait for a check is spent in every run, so it grows in steps.
    """
    longest = control_linger(too_short)
    if _lacks_records(too_short):
        return linger._replace(for_output_ns=longest.for_output_ns)
    doubled_ns = max(FLUSH_NS, 2 * too_short.kafka.final_idle_ns, linger.always_ns)
    return linger._replace(always_ns=min(doubled_ns, longest.always_ns))


def _lacks_records(run: Run) -> bool:
    return run.kafka.lacks_records or run.needed_restart
