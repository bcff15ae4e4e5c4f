"""What the clean runs have shown about a program's use of ZooKeeper: its habits, its requests and its final tree."""

from dataclasses import dataclass, field, replace

from brokerdemo.explore.plan import Plan
from brokerdemo.explore.zookeeper.points import lead_for
from brokerdemo.explore.zookeeper.run import FIRST, ZooKeeperHabits, ZooKeeperRun
from brokerdemo.explore.zookeeper.tree import TreeReference
from brokerdemo.harness.zookeeper_points import ZooKeeperPoint
from brokerdemo.kafka.request_faults import Point

SLOW_SAMPLE = 2
"""The number of the clean run in which instance 1 is as late as a fault can make it."""


@dataclass(slots=True)
class ZooKeeperCleanRuns:
    habits: ZooKeeperHabits = field(default_factory=ZooKeeperHabits)
    runs: list[ZooKeeperRun] = field(default_factory=list)
    tree: TreeReference | None = None
    """None unless the program uses ZooKeeper."""
    needs_first_ahead: bool = False
    """True if the program failed without a fault when instance 2 got ahead."""

    def new_run(self, plan: Plan, point: Point | None, sample: int | None) -> ZooKeeperRun:
        """Prepare a run with a fault, or the clean run number `sample`. The instances take turns as the lead."""
        run = ZooKeeperRun(plan.instances, plan.within_ns, self.habits, self.tree)
        run.is_clean, run.has_check = point is None, plan.has_check
        if isinstance(point, ZooKeeperPoint):
            run.point, run.lead = point, lead_for(point, self.runs)
        elif point is not None:
            run.may_exit = set(run.names if point.is_lasting else ())  # any instance may have sent the Kafka request
        elif sample in (1, SLOW_SAMPLE) and plan.instances > 1 and not self.needs_first_ahead:
            run.lead, run.is_first_slow = run.names[1], sample == SLOW_SAMPLE
        return run

    def learn(self, run: ZooKeeperRun, *, check_failed: bool) -> bool:
        """Learn the program's habits from a clean run. Return False if the run must be repeated with them."""
        has_failed = bool(run.crash) or run.is_stuck or check_failed
        if not run.is_used:
            self.habits = replace(self.habits, exiting=self.habits.exiting | run.exited)
        if not run.is_used or (has_failed and self.runs):
            return True
        if has_failed and run.lead != FIRST:
            self.needs_first_ahead = True
        elif check_failed and len(run.exited) < run.instances and not run.habits.is_checked_late:
            self.habits = ZooKeeperHabits(is_checked_late=True)
        elif has_failed:
            return True
        else:
            self.habits = habits = run.learned(self.habits)
            return run.habits.is_known or not (habits.routine or (run.instances > 1 and not habits.has_ephemerals))
        return False

    def add(self, *runs: ZooKeeperRun) -> None:
        self.runs += runs
        if self.habits.is_known:
            self.tree = TreeReference([run.tree for run in self.runs], runs[0].instances, self.habits.changing)

    @property
    def notes(self) -> list[str]:
        notes = {
            "the program does not exit, so a run ends when it has settled": (
                self.habits.is_known and not self.habits.is_finite
            ),
            "warning: the program failed without a fault when instance 2 got ahead, so instance 1 always leads": (
                self.needs_first_ahead
            ),
        }
        return [note for note, applies in notes.items() if applies]
