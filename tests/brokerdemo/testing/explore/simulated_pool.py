"""A pool of runners that simulates its runs."""

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.testing.explore.exploration import Exploration
from brokerdemo.testing.explore.planning.plan import Plan
from brokerdemo.testing.explore.running.execution import Subject
from brokerdemo.testing.explore.scheduling.controls import Controls
from brokerdemo.testing.explore.verdicts.clean_runs import CleanRuns
from brokerdemo.testing.harness.control.cluster_spec import ClusterSpec
from brokerdemo.testing.harness.programs.service_spec import ServiceSpec
from tests.brokerdemo.testing.explore.simulated_service import ORDERS, Service


class SimulatedPool:
    def __init__(self, subject, clean, work, control_fails):
        self.subject, self.runners, self.lingered, self.controls = subject, [None], [], 0
        self._clean, self._work, self._control_fails = clean, work, control_fails

    async def execute(self, runner, run, references):
        service = Service(self._clean, run=run)
        service.gets_zookeeper_variable, run.seconds = self.subject.gets_zookeeper_variable, 1
        service.join()
        self._work(service)
        service.compare()
        self.lingered.append(round(run.kafka.grace.period.always_ns / NS_PER_S))

    async def check_without_program(self, runner, run):
        self.controls += 1
        run.check_failure = "no rows" if self._control_fails else ""


async def calibrated(work, *, command="app", control_fails=True, **options):
    plan = Plan(inputs=ORDERS, partitions=1, within_ns=15 * NS_PER_S, **options)
    subject, clean = (
        Subject(command=command, plan=plan, service=ServiceSpec(check="check" if plan.has_check else "")),
        CleanRuns(plan),
    )
    exploration = Exploration(subject=subject, clean=clean, cluster=ClusterSpec(), directory=None)
    pool = SimulatedPool(subject, clean, work, control_fails)
    await Controls(pool, clean, exploration.notes).establish_baseline()
    return exploration, pool


def sink(service):
    service.work(skip=range(12))
