"""What the clean runs have shown about a program's use of ZooKeeper: its baseline, its requests and its final tree."""

from dataclasses import dataclass, field

from brokerdemo.kafka.request_faults import Point
from brokerdemo.testing.explore.planning.plan import FIRST, Plan
from brokerdemo.testing.explore.zookeeper.observations import ZooKeeperBaseline, ZooKeeperObservations
from brokerdemo.testing.explore.zookeeper.points import winner_for
from brokerdemo.testing.explore.zookeeper.tree import TreeReference
from brokerdemo.testing.harness.zookeeper.points import ZooKeeperPoint

SLOW_SAMPLE = 2
"""The number of the clean run in which the other instances get a long head start over instance 1.

A fault can delay instance 1 as much, so this run shows which differences such a delay alone causes. Clean runs are
numbered from 0, so it is made only if the first two do not explain a difference.
"""


@dataclass(slots=True)
class ZooKeeperCleanRuns:
    baseline: ZooKeeperBaseline = field(default_factory=ZooKeeperBaseline)
    runs: list[ZooKeeperObservations] = field(default_factory=list)
    tree: TreeReference | None = None
    """None unless the program uses ZooKeeper."""
    failures_with_second_ahead: list[str] = field(default_factory=list)
    """The symptom of each run that failed without a fault when instance 2 got ahead, such as `crashed`."""

    @property
    def needs_first_ahead(self) -> bool:
        """True once such a failure has been reproduced. It fails the exploration, in which instance 1 then leads."""
        return len(self.failures_with_second_ahead) > 1

    def new_run(self, plan: Plan, point: Point | None, sample: int | None) -> ZooKeeperObservations:
        """Prepare a run with a fault, or the clean run number `sample`.

        The clean runs differ in which instance wins a contested znode, so that the requests of both roles are seen.
        """
        run = ZooKeeperObservations(plan, self.baseline, self.tree)
        may_second_win = plan.instances > 1 and not self.needs_first_ahead
        if isinstance(point, ZooKeeperPoint):
            run.point = point
            run.winner = winner_for(point, self.runs)
        # Instance 2 wins in the second clean run and in the slow one. In the others, instance 1 wins by default.
        elif may_second_win and sample in (1, SLOW_SAMPLE):
            run.winner = plan.names[1]
            run.is_first_slow = sample == SLOW_SAMPLE
        return run

    def learn(self, run: ZooKeeperObservations, symptom: str) -> bool:
        """Update the baseline from a clean run, which has a `symptom` if it has failed. Return False to repeat it."""
        if not run.is_used:
            return True
        if symptom:
            return not self._has_another_way_to_run(run, symptom)
        self.baseline = run.learned(self.baseline)
        if run.baseline.is_known:
            return True
        # The first run is made without a baseline. It is a valid sample only if later runs are made in the same way.
        # Example: two instances increment a persistent counter. The first run held them back only at ephemeral creates,
        # so we never made them race. Later runs do that at their writes; see `Interference._is_new_claim`.
        if run.plan.instances > 1 and not self.baseline.has_ephemerals:
            return False
        # Example: a service writes a heartbeat. The first run took that for work, and lasted until its time limit.
        # Later runs end once the other work is done, so they have far fewer requests.
        return not self.baseline.periodic

    def _has_another_way_to_run(self, failed: ZooKeeperObservations, symptom: str) -> bool:
        """Return whether a failed clean run should be repeated under other conditions, and set those conditions.

        If the check of a service failed while the service was running, all further runs stop the service before the
        check. Otherwise, a run that let instance 2 win the contested znodes is repeated; see `needs_first_ahead`.
        """
        if self.runs:
            return False  # earlier clean runs have passed under the current conditions
        is_service = len(failed.exited) < failed.plan.instances
        # The first two clean runs may be parallel. If the other has just set `self.baseline.is_checked_late`, this one
        # was still made without it, and is repeated too.
        if symptom == "check" and is_service and not failed.baseline.is_checked_late:
            # The rest of the baseline is dropped, so the repeat learns it anew with the longer waits.
            self.baseline = ZooKeeperBaseline(is_checked_late=True)
            return True
        if failed.winner != FIRST:
            self.failures_with_second_ahead.append(symptom)
            return True
        return False

    def add(self, *runs: ZooKeeperObservations) -> None:
        """Add clean runs to the samples, and find out again what their trees have in common."""
        self.runs += runs
        # The baseline stays unknown if the program does not use ZooKeeper. There is then no tree to compare.
        if self.baseline.is_known:
            trees = [run.tree for run in self.runs]
            self.tree = TreeReference(trees, self.runs[0].plan.instances, self.baseline.changing)

    @property
    def notes(self) -> list[str]:
        """What the user should know about the way in which the instances are run."""
        notes = []
        if self.tree and self.baseline.exits < self.runs[0].plan.instances:
            notes.append("the program does not exit, so a run ends when it has settled")
        if self.needs_first_ahead:
            notes.append("the program failed without a fault when instance 2 got ahead, so instance 1 always leads")
        return notes
