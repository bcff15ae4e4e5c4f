"""When a fault point is run again, and when its failure counts as confirmed.

A point is run until its result is established, or until it has used up the runs that are allowed for that result:

* A void run shows nothing about the point, so it is repeated, up to `VOID_RUNS_MAX` runs in all.
* A failure is confirmed when a second run shows one of the same symptoms. The point gets up to `CHANCES` more runs for
  that, or `RACING_RUNS` if it lost records, failed the check or stalled. A timeout is confirmed while no other run is
  active, because the load of parallel runs may have caused it. A failure that is not confirmed is not judged.
* A record that is certainly lost fails its point at once. One more run looks for a shorter reproducer.
* A failure at a point that the user has named with `--at` counts at once, unless it needs a control (see below) or is a
  timeout beside other runs. It then gets up to `SPARE_RUNS` more runs if it lost records or stalled.
* If the program survives a point that the user has named with `--at`, a race may have hidden the bug. So the point gets
  `RACING_RUNS` runs if its result depends on timing, and as many of `SPARE_RUNS` as fit into `spare_seconds`.
* Any other result is established by the first run.

If an idle program has failed only because output is missing, we may have ended its run too soon, for example while it
was backing off before a retry. Such a failure is confirmed by a *control*: a run of the same point with a long wait. A
control that passes proves nothing by itself, because a real loss need not happen in every run. The failure is dismissed
only if the wait is shown to make the difference, in one of two ways:

* In a control, the missing records arrive after the time at which an ordinary run would have ended.
* If only `--check` has failed, we cannot see when the missing effects arrive. Ordinary runs and controls then
  alternate. The check must fail in `SHORT_FAILURES` ordinary runs, and pass in all of the controls.

All further runs then wait longer, and the point is tried again from the beginning.
"""

from collections.abc import Sequence
from dataclasses import replace

from brokerdemo.kafka.request_faults import KILL_CLIENT_AFTER_MS, SIGNALS_CLIENT, Point
from brokerdemo.testing.explore.state.timed_commit import is_quick_kill_at_later_commit
from brokerdemo.testing.judge.verdict import Evidence, Verdict

VOID_RUNS_MAX = 3
"""The most runs that a point gets if all of them are void.

For example, a request may be sent only if instance 1 loses a race with instance 2. That happens in about half of the
runs, so three runs reach most such points.
"""
CHANCES = 2
"""How many more runs are made to reproduce a failure.

If a failure shows in half of all runs, two more runs reproduce it with a probability of 75%.
"""
RACING_RUNS = 5
"""Five runs find a failure that shows in half of them with a probability of 97%."""
SPARE_RUNS = 10
"""Ten runs find a failure that shows in a quarter of them with a probability of 94%."""
SHORT_FAILURES = 3
"""How often `--check` must fail after the ordinary wait, and pass after a long wait, before we blame the wait.

With 3, the runs of a point must go: fail, pass, fail, pass, fail, pass, where every second run has the long wait. A
real loss that happens at random, however long we wait, produces this sequence with a probability below 10%.
"""
SHORT_RUN_S = 10
"""A run that takes less than this is cheap to repeat: `RACING_RUNS` such runs take under a minute."""
SPARE_S, SPARE_S_MIN = 60, 20
"""How long a user who tries a fix can be expected to wait for more runs, and the least time for each named point."""


def spare_seconds(named_points: int) -> float:
    """Return how long each named point may be repeated. A user who tries a fix names one, and a CI job names many."""
    return max(SPARE_S_MIN, SPARE_S / max(1, named_points))


def runs_allowed(point: Point, evidence: Evidence, seconds: float, *, is_named: bool, spare_s: float) -> int:
    """Return how many runs a point may have as long as none of them fails.

    A derived point gets one run. A point that the user has named with `--at` may get more, because the user is probably
    testing a fix, and the way in which records happen to be batched can hide a failure in any one run.

    Args:
        point: The fault point.
        evidence: What its latest run has shown.
        seconds: The duration of that run.
        is_named: Whether the user has named the point.
        spare_s: The time to spend on a named point that the program survives. With 20 s, it gets five runs of 4 s.
    """
    if not is_named:
        return 1
    allowed = 1
    # A run with larger batches has fewer requests, so the next run may reach a `Produce#2` that this one has not.
    may_be_reached_next_time = point.nth > 1 and not evidence.is_triggered
    if _races_with_program(point, seconds) or may_be_reached_next_time:
        allowed = RACING_RUNS
    if evidence.verdict is Verdict.PASSED and spare_s:
        allowed = max(allowed, min(SPARE_RUNS, int(spare_s / seconds)))
    return allowed


def point_to_confirm(failed: Point, evidence: Evidence, repeats: Sequence[Point], *, is_named: bool) -> Point | None:
    """Return the point at which to try to reproduce a failure, or None to give up.

    `repeats` are the points of the earlier attempts, none of which has reproduced it. The first attempt moves the fault
    to the first request of its type, for example from `Produce#2` to `Produce#1`, because that gives the shortest
    reproducer. A point that the user has named with `--at` (`is_named`) is never moved.
    """
    # The number of such a request selects a moment, as in `Fetch#5`, so the first request would be another fault.
    does_number_matter = _is_periodic(failed) or is_quick_kill_at_later_commit(failed)
    if not repeats and not is_named and not does_number_matter:
        return replace(failed, nth=1)
    has_stalled = "stuck" in evidence.failures  # it usually takes a race, such as between a commit and a rebalance
    if is_named and (evidence.lost or has_stalled):
        chances = SPARE_RUNS
    elif evidence.shows_loss or has_stalled:
        chances = RACING_RUNS
    else:
        chances = CHANCES
    # An attempt that was moved to the first request was at another point, and so uses up no chance.
    return failed if repeats.count(failed) < chances else None


def is_same_failure(first: Evidence, second: Evidence) -> bool:
    """Return whether two failed runs have a symptom in common."""
    return not set(first.failures).isdisjoint(second.failures)


def _races_with_program(point: Point, seconds: float) -> bool:
    """Return whether the result at a point can vary between runs, because the fault hits the program in varying states.

    This is the case for three kinds of point:

    * A request that is sent periodically, such as a Heartbeat, can come at any stage of the program's work.
    * Which records the third or a later request of a type carries depends on how the earlier ones were batched.
    * A kill that follows its request after only a few milliseconds may or may not let other threads finish their work.

    The effect of any other kill, stop or pause of the program also depends on batching, but only rarely. Such a point
    counts only if it is cheap to repeat, that is, if a run takes fewer `seconds` than `SHORT_RUN_S`.

    An outage is never such a point, because it lasts long enough to meet every stage of the program's work.
    """
    if point.outage_ms:
        return False
    # `ms` is 0 if the point names no duration. A kill then waits for `KILL_CLIENT_AFTER_MS`, which avoids the race.
    if _is_periodic(point) or point.nth > 2 or 0 < point.ms < KILL_CLIENT_AFTER_MS:
        return True
    return point.action in SIGNALS_CLIENT and seconds < SHORT_RUN_S


def _is_periodic(point: Point) -> bool:
    """Return whether a client sends the request of a point all the time, whatever the program is doing."""
    return point.request in ("Fetch", "Heartbeat", "ConsumerGroupHeartbeat")
