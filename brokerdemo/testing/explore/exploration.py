"""Schedules an exploration: clean (fault-free) runs, then one run per fault point, in parallel on several clusters.

The number of parallel runs has two limits. The *usual* one follows from the cores, or from `--jobs`. Runs that mostly
wait, for example for a commit on a timer, may exceed it as far as CPU time and memory allow, and are then
*oversubscribed*. Other limits are unknown to us, such as the connections that the user's database accepts. So the first
failure of such a run restores the usual limit, and only a run within that limit can confirm a failure.
"""

import shutil
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

import trio

from brokerdemo.common.errors import ClusterError, cause
from brokerdemo.kafka.request_faults import INPUT, ODD_INPUTS, Point
from brokerdemo.testing.explore.planning.plan import GracePeriod, Kind
from brokerdemo.testing.explore.planning.points import (
    destination_points,
    early_commit_points,
    early_commit_points_at_destination,
    mid_batch_points,
    points_of,
)
from brokerdemo.testing.explore.reports.description import Description, described
from brokerdemo.testing.explore.running.execution import Subject
from brokerdemo.testing.explore.scheduling import capacity
from brokerdemo.testing.explore.scheduling.controls import ISOLATION_RUNNERS, Controls
from brokerdemo.testing.explore.scheduling.runner_pool import HeadStart, Runner, RunnerPool
from brokerdemo.testing.explore.state.run import Run
from brokerdemo.testing.explore.verdicts.clean_runs import CleanRuns
from brokerdemo.testing.explore.verdicts.confirmation import SPARE_RUNS, spare_seconds
from brokerdemo.testing.explore.verdicts.evidence import (
    doubts,
    duplicates,
    evidence_of,
    has_crashed_after_early_commit,
    has_recovered_early_commit,
    is_void,
    refusals_in_outage,
    rests_on_timeout,
)
from brokerdemo.testing.explore.verdicts.long_waits import (
    control_grace,
    has_waited_long,
    longer_grace,
    may_have_ended_too_soon,
)
from brokerdemo.testing.explore.verdicts.outcomes import Outcome, Results, Status, ended_too_soon, is_control_due
from brokerdemo.testing.explore.zookeeper.causes import classic_cause, may_be_harmless
from brokerdemo.testing.explore.zookeeper.points import zookeeper_points
from brokerdemo.testing.harness.control.cluster_spec import ClusterSpec
from brokerdemo.testing.judge.known_bugs import known_bug
from brokerdemo.testing.judge.verdict import SHARED_STATE, Evidence

IDLE_CORE_S = 0.25
"""How often to look for an idle core. A cluster takes about that long to start."""
CLUSTER_STARTS_MAX = 2
"""How many clusters are started at once during the clean runs."""
REPEATS_AT_ONCE = 5
"""How many runs of a single point of `--at` may be active. Its ten runs then take three turns: 1, 5 and 4."""


@dataclass(slots=True, kw_only=True)
class Exploration(Results[Description]):
    """The options of `brokerdemo explore`, its progress and its result.

    If `points` is empty, they are derived from a clean run. `directory` receives a folder for each clean run and each
    failed run. Points that already have an outcome are not tried again.
    """

    subject: Subject
    clean: CleanRuns
    cluster: ClusterSpec
    directory: Path
    first: bool = False
    only_lists: bool = False
    """True if the points are only listed, and get no verdict."""
    odd_input: bool = False
    jobs: int = 1
    """The most runs at once. Each has its own cluster, unless the program uses only ZooKeeper.

    After the clean runs, it is replaced by the number that is actually used. That is 1 if runs disturb each other, and
    may be higher than before if they mostly wait.
    """
    zookeeper_jobs: int = 1
    """`jobs` for a program that uses ZooKeeper, if its clean runs also pass in parallel."""
    are_jobs_chosen: bool = False
    """True if the user has set `jobs`, so that the CPU time of the program does not change it."""
    cores: int = 1
    notes: list[str] = field(default_factory=list)
    runs: int = 0
    seconds: float = 0
    head_start_s: float = 0
    """How long the first points had been running when progress was first reported."""

    @property
    def doubt_before_points(self) -> str:
        if not self.clean.runs:
            return ""
        is_unconfirmed = len(failures := self.clean.zookeeper.failures_with_second_ahead) == 1
        if is_unconfirmed and failures[0] not in self.accepted:
            return "a run without a fault failed when instance 2 got ahead, but not reproducibly"
        return self.clean.doubt

    @property
    def overall(self) -> Evidence:
        zookeeper = self.clean.zookeeper
        symptoms = zookeeper.failures_with_second_ahead if zookeeper.needs_first_ahead else []
        return replace(
            super().overall,
            has_crashed="crashed" in symptoms,
            is_finished="stuck" not in symptoms,
            check_failed="check" in symptoms,
        )

    @property
    def accepted_findings(self) -> tuple[str, ...]:
        shares_state = self.clean.may_share_state and self.clean.leak
        return (*super().accepted_findings, *([SHARED_STATE] if shares_state else []))


type Notify = Callable[[Outcome[Description] | None], None]
"""A progress callback. It gets the outcome of each point, and None whenever a method of comparison has been chosen."""


def explore(exploration: Exploration, notify: Notify) -> None:
    """Run a program once per fault point. Raises ClusterError if its clean runs allow no verdict."""
    exploration.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    explorer, began_s = _Explorer(exploration, notify), time.monotonic()
    try:
        trio.run(explorer.run)
    except BaseExceptionGroup as group:
        if group.subgroup(KeyboardInterrupt):
            raise KeyboardInterrupt from None
        raise cause(group) or group from None
    finally:
        exploration.seconds = time.monotonic() - began_s
        exploration.outcomes.sort(key=lambda outcome: exploration.points.index(outcome.point))
        exploration.runs = explorer.pool.runs
        explorer.pool.stop_clusters()


class _Explorer:
    """Carries out one exploration, and stores its results in `exploration`."""

    def __init__(self, exploration: Exploration, notify: Notify) -> None:
        self.pool = RunnerPool(exploration.subject, exploration.cluster, exploration.directory, exploration.cores)
        self._exploration = exploration
        self._clean = exploration.clean
        self._controls = Controls(self.pool, exploration.clean, exploration.notes)
        self._notify = notify
        self._remaining: deque[Point] = deque()
        self._methods: dict[str, str] = {}
        """The methods of comparison that `notify` was last called for."""
        self._early_commits: dict[Point, list[int]] = {}
        """The points that kill the program between the commit of an input and the write of its output.

        Each point was derived from a clean run that committed too early, and is mapped to the `batch_ends` of that
        run. The run with the fault splits its input in the same way, so that the same write has the same request
        number.
        """
        self._confirming = 0
        """With `--first`, the number of failures that are being reproduced. No new point is started meanwhile."""
        self._usual_jobs = exploration.jobs
        self._slots = trio.CapacityLimiter(exploration.jobs)
        """One token for each run that may be active."""
        self._free_bytes = capacity.free_bytes()
        self._load = capacity.Load()
        self._needs_spare_clusters = not exploration.only_lists

    async def run(self) -> None:
        """Explore, while clusters for the points are started in the background."""
        try:
            async with trio.open_nursery() as nursery:
                for _ in range(min(self._exploration.cores, CLUSTER_STARTS_MAX)):
                    nursery.start_soon(self._start_spare_clusters)
                await self._explore()
                nursery.cancel_scope.cancel()
        finally:
            await self.pool.stop_servers()

    async def _explore(self) -> None:
        """Make the clean runs, derive the points, and try or list them."""
        exploration, pool = self._exploration, self.pool
        # The first two clean runs are made in parallel, unless they may share state, such as the user's database.
        await pool.grow_to(1 if pool.subject.needs_isolation else min(2, exploration.jobs))
        clean_run = await self._controls.establish_baseline()
        self._needs_spare_clusters = False
        pool.uses_kafka = self._clean.uses_kafka
        pool.uses_zookeeper = self._clean.zookeeper.tree is not None
        exploration.derived = self._points(clean_run)
        if not exploration.outcomes:  # `--resume` cannot change the patterns
            exploration.check_patterns()
        exploration.early_commits = self._clean.early_commits()
        if exploration.only_lists:
            if not exploration.points:
                exploration.points = [point for point in exploration.derived if await self._applies(point)]
        else:
            exploration.points = exploration.points or list(exploration.derived)
            await self._try_all_points()

    async def _try_all_points(self) -> None:
        """Choose how many runs are active at once, and try the points that have no outcome yet."""
        pool = self.pool
        self._methods = self._clean.methods
        self._usual_jobs = await self._choose_usual_jobs()
        if not pool.subject.needs_isolation:
            jobs = self._most_jobs()
        elif self._usual_jobs == 1 or len(self._exploration.remaining) <= 1:
            jobs = 1  # a test of isolation would gain nothing
        elif await self._try_points_with_head_start():
            return
        else:
            await pool.grow_to(ISOLATION_RUNNERS)
            jobs = self._usual_jobs if await self._controls.are_runs_isolated() else 1
        await self._use_runners(jobs)
        async with trio.open_nursery() as nursery:
            await self._try_points(pool.runners, nursery)

    # --- how many runs are active

    async def _choose_usual_jobs(self) -> int:
        """Return the usual limit of parallel runs, which the test of isolation may still lower.

        With `--check`, runs take turns by default, because the check may look at state that they share. A program that
        uses ZooKeeper gets up to `zookeeper_jobs` nevertheless, if two of its clean runs pass at once. For any other
        program, a note suggests that number for `--jobs`.
        """
        exploration = self._exploration
        if not self._clean.runs_in_parallel:
            return 1
        affordable = capacity.affordable_jobs(self._controls.cores_per_run, exploration.cores, self._load.per_core)
        jobs = exploration.jobs if exploration.are_jobs_chosen else min(affordable, exploration.jobs)
        isolated_jobs = min(affordable, exploration.zookeeper_jobs)
        # `zookeeper_jobs` exceeds `jobs` only if the runs take turns by default. Runs that need isolation have a test
        # of their own, in `_try_all_points`, and a single remaining point gains nothing from more jobs.
        may_be_more = isolated_jobs > exploration.jobs and not exploration.subject.needs_isolation
        if may_be_more and len(exploration.remaining) > 1:
            if not self._clean.zookeeper.tree:
                hint = f"if all state is in the working directory, --jobs {isolated_jobs} is faster"
                exploration.notes.append(f"the runs take turns because of --check; {hint}")
            elif await self._controls.allows_parallel_runs():
                return isolated_jobs
        return jobs

    def _most_jobs(self) -> int:
        """Return how many runs may be active at once, by what the clean runs have used so far.

        Runs are never oversubscribed with `--at` or `--strict`, where a single failure counts, or if the program uses
        ZooKeeper, where many results rest on timeouts.
        """
        exploration, controls = self._exploration, self._controls
        is_fixed = exploration.are_jobs_chosen or exploration.are_chosen or exploration.strict
        is_measured = bool(controls.cores_per_run)  # once the first clean run has ended
        # A usual limit of 1 may mean that runs share state, which no amount of idle CPU time changes.
        may_share_state = self._usual_jobs == 1
        if is_fixed or may_share_state or self._clean.zookeeper.tree or not is_measured:
            return self._usual_jobs
        jobs = capacity.waiting_jobs(
            controls.cores_per_run + controls.cluster_cores_per_run,
            exploration.cores,
            self._load.per_core,
            capacity.program_bytes(),
            self._free_bytes,
        )
        return max(self._usual_jobs, jobs)

    async def _start_spare_clusters(self) -> None:
        """Sample the load during the clean runs, and start the clusters for the points while the cores are idle."""
        exploration, pool = self._exploration, self.pool
        # Points that are yet to be derived from the clean runs cannot limit the number of clusters.
        points = len(exploration.remaining) if exploration.points else capacity.WAITING_JOBS_MAX
        while self._needs_spare_clusters:
            self._load.sample()
            has_room = self._load.per_core <= capacity.USUAL_LOAD_PER_CORE
            if pool.is_waiting and has_room and pool.size < min(points, self._most_jobs()):
                await pool.add_spare_cluster()
            else:
                await trio.sleep(IDLE_CORE_S)

    async def _use_runners(self, jobs: int) -> None:
        """Set the limit of parallel runs, give each cluster within it a runner, and stop the others."""
        self._exploration.jobs = self._slots.total_tokens = jobs
        self._exploration.spare_s = spare_seconds(len(self._exploration.points)) * self._parallel_repeats
        self._remaining = deque(self._exploration.remaining)
        await self.pool.shrink_to(jobs)
        await self.pool.grow_to(self.pool.size)

    async def _try_points(self, idle_runners: Sequence[Runner], nursery: trio.Nursery) -> None:
        """Report the start, and try the remaining points in `nursery`, which `--first` may cancel."""
        pool = self.pool
        self._notify(None)
        for runner in idle_runners:
            nursery.start_soon(self._work, runner, nursery.cancel_scope)
        # Most runs wait most of the time, so add a runner whenever a core is idle.
        # A new runner may have to start a cluster, which does not pay if the others are about to take the last points.
        # Half a point for each runner is only a rough threshold for that.
        while len(pool.runners) < self._exploration.jobs and len(self._remaining) > len(pool.runners) // 2:
            await trio.sleep(IDLE_CORE_S)
            # The entrance is locked while a run is made alone, or waits for that. The cores then only seem to be idle.
            has_idle_core = pool.cores.available_tokens and not pool.turns.entrance.locked()
            if has_idle_core and self._remaining and not self._confirming:
                async with pool.cores:
                    nursery.start_soon(self._work, await pool.add_runner(), nursery.cancel_scope)

    async def _try_points_with_head_start(self) -> bool:
        """Try the points, the first of them during the test of isolation. Return False if they have not been tried.

        This needs spare clusters. If the test fails, the points that have begun are discarded. If it passes, it has
        also shown how many runs the user's database accepts, and no more than these become oversubscribed.

        It is not done for the points of `--at`, whose number of runs depends on their duration, or for a program that
        uses ZooKeeper, which is checked while it runs.
        """
        exploration, pool = self._exploration, self.pool
        size = min(pool.size, self._most_jobs(), len(exploration.remaining))
        if size <= ISOLATION_RUNNERS or exploration.are_chosen or pool.uses_zookeeper:
            return False
        await self._use_runners(max(size, self._usual_jobs))
        began_s, head_start = trio.current_time(), HeadStart(len(pool.runners[ISOLATION_RUNNERS:size]))
        pool.head_start = head_start
        try:
            async with trio.open_nursery() as nursery:
                for runner in pool.runners[ISOLATION_RUNNERS:size]:
                    nursery.start_soon(self._work, runner, nursery.cancel_scope)
                if await self._controls.are_runs_isolated_beside(head_start):
                    pool.head_start, exploration.head_start_s = None, trio.current_time() - began_s
                    head_start.has_passed.set()
                    await self._try_points(pool.runners[:ISOLATION_RUNNERS] + pool.runners[size:], nursery)
                else:
                    nursery.cancel_scope.cancel()
        except* ClusterError:  # for example, a setup has failed
            if head_start.has_passed.is_set():
                raise
        if not head_start.has_passed.is_set():
            pool.head_start = None
            await pool.shrink_to(ISOLATION_RUNNERS)  # the other clusters may be in the middle of a fault
        return head_start.has_passed.is_set()

    # --- the points

    def _points(self, clean_run: Run) -> list[Point]:
        """Derive the points from the clean runs, in the order in which they are tried."""
        baseline, kafka = self._clean.baseline, clean_run.kafka
        self._find_early_commits()
        points: list[Point] = []
        if self._clean.plan.has_destination:
            points += destination_points(self._clean.probed_destination.probe_requests, baseline.pause_ns)
            points += mid_batch_points(self._clean.probed_destination)
        points += zookeeper_points(self._clean.zookeeper.runs)
        points += self._early_commits
        points += points_of(
            kafka.history,
            until_ns=kafka.input.first_batch_done_ns,
            is_service=baseline.kind is not Kind.BATCH_JOB,
            may_run_twice=not baseline.runs_alone,
            pause_ns=baseline.pause_ns,
            commits_on_timer=baseline.is_service_with_timed_commits,
        )
        if self._exploration.odd_input:
            points += [Point(INPUT, action) for action in ODD_INPUTS]
        return list(dict.fromkeys(points))

    def _find_early_commits(self) -> None:
        """Fill `_early_commits` from all clean runs, because each splits the input differently."""
        pause_ns = self._clean.baseline.pause_ns
        for run in self._clean.runs:
            self._clean.compare(run)
            crashes = early_commit_points(run.kafka.history, self._clean.commit_comparisons(run))
            crashes += early_commit_points_at_destination(run.kafka.history, run.destination, pause_ns)
            for point in crashes:
                self._early_commits.setdefault(point, run.kafka.input.batch_ends)

    async def _applies(self, point: Point) -> bool:
        """Return whether `--list` should print a point, which it should not if this program can never reach it.

        A CI job that is given only an unreachable point would end without a verdict. The one such case is
        FENCED_LEADER_EPOCH, which needs a client that sends leader epochs. The request log does not show whether a
        client does, so the point is run once to find out.
        """
        if point.error != "FENCED_LEADER_EPOCH":
            return True
        return (await self._attempt(self.pool.runners[0], point)).evidence.is_triggered

    async def _work(self, runner: Runner, everything: trio.CancelScope) -> None:
        """Try one remaining point after another on a runner. With `--first`, a failure cancels `everything`."""
        exploration = self._exploration
        while self._remaining:
            if self._confirming:
                await trio.sleep(IDLE_CORE_S)
                continue
            outcome = described(await self._try_point(runner, self._remaining.popleft()))
            exploration.outcomes.append(outcome)
            self._notify(outcome)
            if exploration.first and exploration.is_failure(outcome):
                everything.cancel()

    async def _try_point(self, runner: Runner, point: Point) -> Outcome[Run]:
        """Run a fault point until its result is established."""
        exploration = self._exploration
        grace_at_start = self._clean.grace_period
        first, was_oversubscribed = await self._first_attempt(runner, point)
        holds_up_other_points = exploration.first and first.status is Status.FAILED
        if holds_up_other_points:
            self._confirming += 1
        outcomes = await self._repeat_point(runner, first, grace_at_start)
        if holds_up_other_points:
            self._confirming -= 1
        result = exploration.result(outcomes)
        if ended_too_soon(outcomes):
            self._clean.grace_period = longer_grace(self._clean.grace_period, result.run)
        if result.needs_control and self._clean.grace_period != grace_at_start:
            return await self._try_point(runner, point)  # from the beginning, with the longer wait
        if was_oversubscribed and result.status is Status.NOT_REPEATED:
            hint = f"more than {self._usual_jobs} runs were active; --jobs helps if a server limits its connections"
            return replace(result, cause=result.cause or hint)
        return result

    async def _repeat_point(self, runner: Runner, first: Outcome[Run], grace: GracePeriod) -> list[Outcome[Run]]:
        """Repeat a point until its result is established, and return all of its outcomes, beginning with `first`.

        `grace` is the grace period that all runs had when the first run of this point began.
        """
        outcomes = [first]
        while (point := self._exploration.next_point(outcomes)) is not None:
            is_control = is_control_due(outcomes)
            if is_control and self._clean.grace_period != grace:
                break  # another point has shown that runs were ending too soon
            if repeats := self._repeats_at_once(outcomes):
                outcomes += await self._attempts(point, repeats)
                continue
            # The load of other runs may have caused a timeout.
            # A control gets more time instead. Made alone, its long wait would hold up all other runs.
            alone = not is_control and any(outcome.rests_on_timeout for outcome in outcomes)
            outcomes.append(await self._attempt(runner, point, alone=alone, is_control=is_control))
        return outcomes

    def _repeats_at_once(self, outcomes: Sequence[Outcome[Run]]) -> int:
        """Return how many runs to make in parallel for a point that has survived so far, or 0 for a single run."""
        # After any other outcome, `next_point` decides on each further run from the result of the previous one.
        has_survived = all(outcome.status is Status.SURVIVED and not outcome.is_void for outcome in outcomes)
        if self._parallel_repeats == 1 or not has_survived:
            return 0
        return min(self._parallel_repeats, SPARE_RUNS - len(outcomes))

    @property
    def _parallel_repeats(self) -> int:
        """The number of runners for each point. Several are free if `--at` names only one point."""
        exploration = self._exploration
        is_single = exploration.are_chosen and len(exploration.points) == 1 and not self.pool.uses_zookeeper
        return min(exploration.jobs, REPEATS_AT_ONCE) if is_single else 1

    async def _attempts(self, point: Point, runs: int) -> list[Outcome[Run]]:
        """Run a point several times at once. Return the outcomes of the survived runs, and then the worst other one."""
        outcomes: list[Outcome[Run]] = []

        async def attempt(runner: Runner) -> None:
            outcomes.append(await self._attempt(runner, point))

        await self.pool.grow_to(runs)
        async with trio.open_nursery() as nursery:
            for runner in self.pool.runners[:runs]:
                nursery.start_soon(attempt, runner)
        # Two runs that have timed out side by side must not confirm each other.
        others = [outcome for outcome in outcomes if outcome.status is not Status.SURVIVED]
        others.sort(key=lambda outcome: (outcome.evidence.shows_loss, bool(outcome.evidence.failures)))
        return [outcome for outcome in outcomes if outcome.status is Status.SURVIVED] + others[-1:]

    async def _first_attempt(self, runner: Runner, point: Point) -> tuple[Outcome[Run], bool]:
        """Run a point once, and return its outcome and whether the run was oversubscribed.

        The failure of such a run restores the usual limit. If it cannot be made at all, for example because its setup
        cannot connect, it is repeated.
        """
        exploration = self._exploration
        limit_at_start = exploration.jobs

        def is_oversubscribed() -> bool:
            # Runners are added gradually, so there may be fewer than the limit. The limit at the start counts, because
            # the failure of another run may have lowered it since.
            return min(limit_at_start, len(self.pool.runners)) > self._usual_jobs

        outcome = None
        try:
            outcome = await self._attempt(runner, point)
        except* ClusterError:
            # During a head start, `_try_points_with_head_start` takes the error as a failed test of isolation.
            if self.pool.head_start or not is_oversubscribed():
                raise
        has_failed = outcome is None or outcome.status is Status.FAILED
        if has_failed and is_oversubscribed():
            exploration.jobs = self._slots.total_tokens = self._usual_jobs
        if outcome is None:
            return await self._attempt(runner, point), False
        return outcome, is_oversubscribed()

    async def _attempt(
        self, runner: Runner, point: Point, *, alone: bool = False, is_control: bool = False
    ) -> Outcome[Run]:
        """Run a fault point once, and judge the run."""
        clean, run = self._clean, self._clean.new_run(point)
        if point in self._early_commits:
            run.kafka.input.batch_ends = self._early_commits[point]
        if is_control:
            run.kafka.grace.period = control_grace(run)
        async with self._slots:
            await self.pool.execute(runner, run, clean.references_of(run), alone=alone)
            await self._controls.compare_with_more_samples(runner, run)
        # The further clean runs may have changed how a topic is compared. `--list` reports no progress.
        if clean.methods != self._methods and not self._exploration.only_lists:
            self._methods = clean.methods
            self._notify(None)
        evidence = replace(evidence_of(run, is_compared=not clean.doubt), accepted=self._exploration.accepted)
        is_invalid = await self._is_void(runner, point, run, evidence)
        # The directory is kept only if the user may need it: for a failure, or for a loss that could go unnoticed.
        if not evidence.failures and not doubts(run):
            shutil.rmtree(run.directory, ignore_errors=True)
        bug = known_bug(run.kafka.history, evidence.symptoms, run.last_output) if evidence.symptoms else ""
        outcome = self._exploration.outcome(point, evidence, run, bug)
        outcome = replace(
            outcome,
            seconds=run.seconds,
            is_void=is_invalid,
            was_alone=run.was_alone,
            was_late=run.kafka.grace.was_late,
            early_commits=clean.inputs_at_risk(run),
            has_recovered_early_commit=has_recovered_early_commit(run),
            duplicates=duplicates(run) if clean.shows_duplicates else None,
        )
        if outcome.status is Status.SURVIVED and refusals_in_outage(run):
            return replace(outcome, status=Status.WARNING)
        if outcome.status is not Status.FAILED:
            return outcome
        if may_be_harmless(point, run.zookeeper, evidence):
            return replace(outcome, status=Status.TREE_DIFFERS)
        return replace(
            outcome,
            cause=classic_cause(run, evidence),
            rests_on_timeout=rests_on_timeout(run, evidence),
            needs_control=may_have_ended_too_soon(run, evidence) and not is_control and not has_waited_long(run),
        )

    async def _is_void(self, runner: Runner, point: Point, run: Run, evidence: Evidence) -> bool:
        """Return whether a run shows nothing about its point, by itself or in the light of the clean runs."""
        if is_void(run):
            return True
        if evidence.has_crashed:
            is_batch_job = await self._controls.is_batch_job(runner, run)  # this may make a control run
            if is_batch_job:
                return True  # its exit was no crash, and the next run treats it as a batch job
        # A derived point that kills the program between an early commit and its write passes only if it hit that gap.
        # The other early-commit points are at the destination, whose writes we cannot match with their input. A point
        # of `--at` only names a request, and does not have to hit the gap.
        is_aimed_at_write = point in self._early_commits and point.request == "Produce"
        if not is_aimed_at_write or self._exploration.are_chosen or evidence.symptoms:
            return False
        # If the records came in another order than in the clean run, the crash has hit another write.
        return not has_crashed_after_early_commit(run)
