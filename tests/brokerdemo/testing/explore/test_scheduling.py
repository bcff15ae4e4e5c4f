"""How many runs are active at once, with a simulated service that commits on a timer and uses a database."""

from collections import Counter
from contextlib import ExitStack, asynccontextmanager, nullcontext
from types import SimpleNamespace

import pytest
import trio
from trio.testing import MockClock

from brokerdemo.common.durations import NS_PER_S
from brokerdemo.common.errors import Code
from brokerdemo.testing.explore import exploration
from brokerdemo.testing.explore.exploration import Exploration
from brokerdemo.testing.explore.planning.destination import parse_point
from brokerdemo.testing.explore.planning.plan import Plan
from brokerdemo.testing.explore.running.execution import SetupError, Subject
from brokerdemo.testing.explore.scheduling import capacity, runner_pool
from brokerdemo.testing.explore.state.run_states import Step
from brokerdemo.testing.explore.verdicts.clean_runs import CleanRuns
from brokerdemo.testing.explore.verdicts.outcomes import Status
from brokerdemo.testing.harness.control.cluster_spec import ClusterSpec
from brokerdemo.testing.judge.verdict import Verdict
from tests.brokerdemo.testing.explore.simulated_service import ORDERS, Service

POINTS = [parse_point(f"Produce#{nth}:after:drop") for nth in range(1, 41)]
RUN_S, USUAL_JOBS, WAITING_JOBS = 10, 4, 12


class SimulatedPool(runner_pool.RunnerPool):
    """Runs the service for `RUN_S`. The setup empties its table, and it exits if it gets no connection."""

    connections_max, has_one_table, loses_once_at = 100, False, ()

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.uses_zookeeper, self.connections, self.most_connections, self.tables = False, 0, 0, {}
        self.attempts = Counter()

    @property
    def is_waiting(self):
        return bool(self.turns.active)

    async def _start_cluster(self):
        await trio.sleep(1)
        self._stack_of[cluster := object()] = ExitStack()
        return cluster

    @asynccontextmanager
    async def prepared(self, runner, run, references):
        table, run.seconds, run.directory = self.has_one_table or run, RUN_S, next(self._directories)
        await trio.sleep(0.1 if run.point else 0.01)
        if self.subject.setup and self.connections == self.connections_max:
            raise SetupError(Code.SCENARIO_BROKEN, "too many connections")
        self.tables[table] = False

        async def check():
            assert not (run.point and self.head_start), "this check could erase what the test of isolation looks for"
            run.check_failure = "no rows" if run.plan.has_check and not self.tables[table] else ""

        async def execute(before_end=trio.lowlevel.checkpoint, around_check=None):
            if self.head_start and not run.point:
                assert self.tables.keys() >= {self.has_one_table or active for active in self.turns.active}, (
                    "a late setup"
                )
            service = Service(self.clean, run=run)
            service.join()
            if run.point:
                service.trigger_fault(str(run.point))
            if self.connections == self.connections_max:
                while service.exit(1) is Step.START:
                    service.start()
                return
            self.connections += 1
            self.most_connections = max(self.connections, self.most_connections)
            try:
                await trio.sleep(RUN_S)
                self.attempts[run.point] += 1
                is_lost = run.point in self.loses_once_at and self.attempts[run.point] == 1
                service.work(skip=[3] if is_lost else [])
                self.tables[table] = True
                await before_end()
            finally:
                self.connections -= 1
            service.compare()
            async with around_check or nullcontext():
                await check()

        yield SimpleNamespace(execute=execute, check_without_program=check)


@pytest.fixture
def explored(monkeypatch, tmp_path):
    monkeypatch.setattr(exploration, "RunnerPool", SimulatedPool)
    monkeypatch.setattr(exploration._Explorer, "_points", lambda *_: POINTS)
    monkeypatch.setattr(runner_pool, "_cpu_seconds", lambda _: 0)
    monkeypatch.setattr(
        "brokerdemo.testing.explore.scheduling.controls.cpu_seconds", lambda: 1 + trio.current_time() / 1000
    )
    monkeypatch.setattr(capacity.Load, "per_core", 0)
    monkeypatch.setattr(capacity, "waiting_jobs", lambda *_: WAITING_JOBS)

    def explore(*, has_setup, options=(), **database):
        plan = Plan(inputs=ORDERS, partitions=1, within_ns=15 * NS_PER_S, has_check=has_setup, has_setup=has_setup)
        result = Exploration(
            subject=Subject(command="app", plan=plan, setup="setup" if has_setup else ""),
            clean=CleanRuns(plan),
            cluster=ClusterSpec(),
            directory=tmp_path,
            cores=2,
            **{"jobs": USUAL_JOBS, **dict(options)},
        )
        explorer = exploration._Explorer(result, lambda _: None)
        vars(explorer.pool).update(database, clean=result.clean)
        trio.run(explorer.run, clock=(clock := MockClock(autojump_threshold=0)))
        result.seconds = clock.current_time()
        return result, explorer.pool

    return explore


@pytest.mark.parametrize("has_setup", [False, True])
@pytest.mark.parametrize("options", [{}, {"are_jobs_chosen": True}, {"strict": True}])
def test_runs_that_wait_exceed_the_usual_limit_unless_the_user_has_set_it(explored, has_setup, options):
    result, pool = explored(has_setup=has_setup, options=options)
    assert result.verdict == Verdict.PASSED
    assert pool.most_connections == (USUAL_JOBS if options else WAITING_JOBS)


def test_the_clusters_start_during_the_clean_runs_and_the_first_points_during_the_test_of_isolation(explored):
    result, _ = explored(has_setup=True)
    clean_runs, rounds = 2, (len(POINTS) + 3) // WAITING_JOBS + 1
    assert result.seconds < (clean_runs + rounds) * RUN_S + 2


def test_the_first_points_are_discarded_if_runs_share_their_table(explored):
    result, pool = explored(has_setup=True, has_one_table=True)
    assert result.verdict == Verdict.PASSED
    assert len(result.outcomes) == 40
    assert "take turns" in result.notes[0]
    assert len(pool._stack_of) == 1


def test_a_program_passes_if_its_setup_shows_that_the_database_has_room_for_only_the_usual_runs(explored):
    result, _ = explored(has_setup=True, connections_max=USUAL_JOBS + 2)
    assert result.verdict == Verdict.PASSED
    assert result.jobs == USUAL_JOBS
    assert result.notes == []


def test_an_exit_in_an_oversubscribed_run_is_not_judged_until_jobs_limits_the_runs(explored):
    result, _ = explored(has_setup=False, connections_max=USUAL_JOBS + 2)
    assert result.verdict == Verdict.NOT_JUDGED
    assert result.jobs == USUAL_JOBS
    for outcome in (outcome for outcome in result.outcomes if outcome.status is not Status.SURVIVED):
        assert outcome.status is Status.NOT_REPEATED
        assert "--jobs helps" in "".join(outcome.run.details)
    limited, _ = explored(has_setup=False, connections_max=USUAL_JOBS + 2, options={"are_jobs_chosen": True})
    assert limited.verdict == Verdict.PASSED


def test_a_loss_in_an_oversubscribed_run_is_not_dismissed(explored):
    result, _ = explored(has_setup=True, loses_once_at=[POINTS[20]])
    statuses = Counter(outcome.status for outcome in result.outcomes)
    assert result.verdict == Verdict.NOT_JUDGED
    assert statuses[Status.NOT_REPEATED] == 1


@pytest.mark.parametrize(("named", "jobs", "runs"), [(1, USUAL_JOBS, 10), (1, 1, 6), (8, USUAL_JOBS, 2)])
def test_a_named_point_with_slow_runs_is_repeated(explored, named, jobs, runs):
    result, pool = explored(has_setup=False, options={"points": POINTS[:named], "are_chosen": True, "jobs": jobs})
    assert pool.attempts[POINTS[0]] == result.outcomes[0].runs == runs
