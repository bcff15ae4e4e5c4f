"""Lets input arrive just before the periodic commit at which a program is killed.

A client with `enable.auto.commit=true` commits every 5 s whatever it has polled. If the program hands its records to a
thread pool, a crash just after a commit loses the tasks that are still running. In production some always are. In a
run, the 12 records are long finished by then, unless we predict the next commit and feed the records just before it.
"""

from typing import Final

from brokerdemo.common.durations import NS_PER_MS, NS_PER_S
from brokerdemo.kafka.request_faults import KILL_CLIENT_AFTER_MS, Action, Point
from brokerdemo.testing.explore.planning.plan import Baseline, Plan
from brokerdemo.testing.explore.state.run_context import RunContext
from brokerdemo.testing.judge.history import ProgramHistory

LEADS_NS: Final = tuple(ms * NS_PER_MS for ms in (400, 200, 100, 50, 25))
"""How long before the predicted commit single records are fed.

A record is caught if the program polls it before the commit and has not finished it at the kill. We know neither time,
so each lead is half of the previous one.
"""
INTERVAL_NS_MIN: Final = 300 * NS_PER_MS
"""A program that commits more often than this also commits while the first half of its input is in progress."""


def commit_interval_ns(history: ProgramHistory, pause_ns: int) -> int:
    """Return the interval of a clean run's commits if a timer causes them, or else 0.

    A timer shows in that the program is idle for most of the interval; `pause_ns` is its longest idle time.
    """
    commits = history.sent("OffsetCommit")
    if len(commits) < 2:
        return 0
    interval_ns = commits[-1].arrived_ns - commits[-2].arrived_ns
    was_mostly_idle = interval_ns < 2 * pause_ns
    return interval_ns if was_mostly_idle and interval_ns >= INTERVAL_NS_MIN else 0


def is_quick_kill_at_later_commit(point: Point | None) -> bool:
    """Return whether a point kills the program right after a commit that an earlier commit lets us predict.

    Example: `OffsetCommit#2:after:kill_client=1ms`. The default delay, which `ms == 0` selects, would give the
    program's other threads the time to finish their work.
    """
    if point is None or (point.request, point.action, point.after) != ("OffsetCommit", Action.KILL_CLIENT, True):
        return False
    return point.nth > 1 and 0 < point.ms < KILL_CLIENT_AFTER_MS


def leads_ns(plan: Plan, baseline: Baseline, point: Point | None) -> dict[int, int]:
    """Return the lead of each input batch that precedes the commit of `point`, by the number of records fed after it.

    With 12 records, the result has the keys 7 to 11, because the last record follows the fault. It is empty unless the
    program is a service that commits on a timer.
    """
    if not baseline.is_service_with_timed_commits or not is_quick_kill_at_later_commit(point):
        return {}
    # The first half is fed as usual. Of the later records, at most one for each lead gets its own input batch.
    sizes = range(plan.half + 1, len(plan.inputs))[-len(LEADS_NS) :]
    unused_leads = len(LEADS_NS) - len(sizes)  # with fewer records, the middle leads are used
    return dict(zip(sizes, LEADS_NS[unused_leads // 2 :], strict=False))


def is_aimed_at_commit(run: RunContext) -> bool:
    """Return whether a run feeds records just before the periodic commit at which it kills the program."""
    return bool(leads_ns(run.plan, run.baseline, run.point))


def predicted_ns(run: RunContext) -> int | None:
    """Return when the commit is due at which a run is aimed, or None unless that is the program's next commit."""
    if run.point is None or not is_aimed_at_commit(run):
        return None
    assert run.point.nth > 1
    commits = run.history.sent("OffsetCommit")
    # The commit is next if the fault has not been triggered, and exactly the commits before it have been sent.
    if run.history.first_trigger or len(commits) != run.point.nth - 1:
        return None
    return commits[-1].arrived_ns + run.baseline.commit_interval_ns


def is_commit_imminent(run: RunContext, now_ns: int) -> bool:
    """Return whether the predicted commit is less than half a second away, so that the run must be polled quickly."""
    commit_ns = predicted_ns(run)
    # Half a second covers the longest of `LEADS_NS`. It also applies after the predicted time, as a commit may be late.
    return commit_ns is not None and abs(commit_ns - now_ns) < NS_PER_S // 2


def records_fetched_before_commit(history: ProgramHistory) -> int:
    """Count the records that the program fetched within the longest lead before the commit at which it was killed."""
    if history.first_trigger is None:
        return 0
    commit_ns = history.first_trigger.t_ns
    fetches = (entry for entry in history.requests if commit_ns - LEADS_NS[0] < entry.t_ns < commit_ns)
    # `next_offset` is 0 for a partition from which the fetch got no records.
    results = (result for entry in fetches for result in entry.fetched if result.next_offset)
    return sum(result.next_offset - result.offset for result in results)
