"""When a fault point is run again, and when its failure counts as confirmed.

There is one rule: a point is run until its result is established, or until it has had the runs that this result allows.

| the result so far               | is established by            | runs allowed                                      |
|---------------------------------|------------------------------|---------------------------------------------------|
| void: the run shows nothing     | any other result             | `VOID_RUNS_MAX`                                   |
| failed                          | a second run with a symptom  | `CHANCES` more, or `RACING_RUNS` after a loss     |
| survived, at a point of `--at`  | nothing: a race may hide it  | `RACING_RUNS` if it races; more if they are cheap |
| anything else                   | the first run                | 1                                                 |

A run that is to confirm a timeout is made while no other run is active.

If a quiet program has failed only for missing output, its run may have ended too soon. The failure is then confirmed by
a *control*: a run of the same point with a long wait. A control that passes proves nothing by itself, because a real
loss need not happen in every run. The failure is excused only if the wait is shown to make the difference:

* missing records arrive in a control after the moment at which an ordinary run would have ended; or
* the check, which shows no such moment, fails in `SHORT_FAILURES` ordinary runs and in none of the controls between.

All further runs then wait longer, and the point is tried anew.
"""

from collections.abc import Sequence
from dataclasses import replace

from brokerdemo.judge.verdict import Evidence, Verdict
from brokerdemo.kafka.request_faults import KILL_CLIENT_AFTER_MS, SIGNALS_CLIENT, Point

VOID_RUNS_MAX = 3
"""An instance loses a race with another about every other time, so three runs reach most points."""
CHANCES = 2
"""How many more runs a failure gets. One that shows in half of the runs is then confirmed three times out of four."""
RACING_RUNS = 5
"""Five runs find a failure that shows in half of them with a probability of 97%."""
SPARE_RUNS = 10
"""Ten runs find a failure that shows in a quarter of them with a probability of 94%."""
SHORT_FAILURES = 3
"""As many controls must pass. A loss that does not depend on the wait shows this pattern less than once in ten."""
SHORT_RUN_S = 10
"""`RACING_RUNS` runs of this length take under a minute."""


def runs_allowed(point: Point, evidence: Evidence, seconds: float, *, is_named: bool, spare_s: float) -> int:
    """Return how many runs a point may have while none fails, given the evidence and the duration of the last one.

    A named point that has survived gets as many as fit into `spare_s`, because batching can hide any failure.
    """
    if not is_named:
        return 1
    allowed = 1
    if _races_with_program(point, seconds) or (point.nth > 1 and not evidence.is_triggered):
        allowed = RACING_RUNS
    if evidence.verdict is Verdict.PASSED and spare_s:
        allowed = max(allowed, min(SPARE_RUNS, int(spare_s / seconds)))
    return allowed


def point_to_confirm(failed: Point, evidence: Evidence, repeats: Sequence[Point], *, is_named: bool) -> Point | None:
    """Return the point at which to try to reproduce a failure, or None to give up. `repeats` have been tried in vain.

    The first request of the failed point's type is tried first, because it gives the shortest reproducer.
    """
    if not repeats and not is_named and not _is_periodic(failed):
        return replace(failed, nth=1)
    chances = RACING_RUNS if evidence.shows_loss else CHANCES
    if is_named and evidence.lost:
        chances = SPARE_RUNS
    return failed if repeats.count(failed) < chances else None


def is_same_failure(first: Evidence, second: Evidence) -> bool:
    return not set(first.failures).isdisjoint(second.failures)


def _races_with_program(point: Point, seconds: float) -> bool:
    """Return whether what the program has done at the fault depends on timing.

    That is so at periodic requests, at late requests and for quick kills. Any other signal also races with the way in
    which the records were batched. This rarely changes the result, so it counts only if a run takes few `seconds`.
    """
    if _is_periodic(point) or point.nth > 2 or 0 < point.ms < KILL_CLIENT_AFTER_MS:
        return True
    return point.action in SIGNALS_CLIENT and seconds < SHORT_RUN_S


def _is_periodic(point: Point) -> bool:
    return point.request in ("Fetch", "Heartbeat", "ConsumerGroupHeartbeat")
