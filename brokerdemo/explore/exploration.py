"""Schedules an exploration: clean (fault-free) runs, then one run per fault point, in parallel on several clusters."""

import os
import shutil
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, nullcontext
from dataclasses import dataclass, field, replace
from itertools import count
from pathlib import Path

import trio

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket.client import AsyncControlClient
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.durations import NS_PER_S
from brokerdemo.errors import ClusterError, Code, cause
from brokerdemo.explore.clean_runs import CleanRuns
from brokerdemo.explore.evidence import doubts, evidence_of, may_depend_on_timing
from brokerdemo.explore.outcomes import Outcome, Results, Status
from brokerdemo.explore.plan import instalments
from brokerdemo.explore.points import points_of
from brokerdemo.explore.run import Run
from brokerdemo.explore.runner import Runner, Subject
from brokerdemo.explore.zookeeper.causes import classic_cause, may_be_harmless
from brokerdemo.explore.zookeeper.points import zookeeper_points
from brokerdemo.harness.cluster import Cluster
from brokerdemo.harness.fresh_cluster import fresh_cluster
from brokerdemo.judge.known_bugs import hangs_by_chance, known_bug
from brokerdemo.judge.reference import Reference
from brokerdemo.kafka.request_faults import INPUT, ODD_INPUTS, Point

EXTRA_CLEAN_RUNS_MAX = 2
IDLE_CORE_S = 0.25
ATTEMPTS_TO_REACH = 3
"""Which requests an instance sends depends on its races with the others, so a ZooKeeper point may need several runs."""


@dataclass(slots=True, kw_only=True)
class Exploration(Results[Run]):
    """The options of `brokerdemo explore`, its progress and its result.

    If `points` is empty, they are derived from a clean run. `directory` receives a folder for each clean run and each
    failed run.
    """

    subject: Subject
    clean: CleanRuns
    cluster: UpOptions
    directory: Path
    first: bool = False
    odd_input: bool = False
    jobs: int = 1
    """The most runs at once. Each has its own cluster, unless the program uses only ZooKeeper."""
    zookeeper_jobs: int = 1
    """`jobs` for a program that uses ZooKeeper, if its clean runs also pass in parallel."""
    cores: int = 1
    notes: list[str] = field(default_factory=list)
    runs: int = 0
    seconds: float = 0


Notify = Callable[[Outcome[Run] | None], None]
"""A progress callback. It gets the outcome of each point, and None whenever a method of comparison has been chosen."""


def explore(exploration: Exploration, notify: Notify) -> None:
    """Run a program once per fault point. Raises ClusterError if its clean runs allow no verdict."""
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
        with ThreadPoolExecutor() as threads:
            list(threads.map(ExitStack.close, explorer.clusters))


class _Explorer:
    def __init__(self, exploration: Exploration, notify: Notify) -> None:
        self.clusters: list[ExitStack] = []
        self._exploration = exploration
        self._clean = exploration.clean
        self._notify = notify
        self._cores = trio.CapacityLimiter(max(2, exploration.cores))
        self._runners: list[Runner] = []
        self._cleanup = AsyncExitStack()
        self._remaining: deque[Point] = deque()
        self._samples = count(2)
        self._extra_clean_runs = 0
        self._sampling = trio.Lock()
        self._has_lingered = False
        self._confirming = 0
        """With `first`, the number of failures that are being reproduced. No new point competes with them."""

    async def run(self) -> None:
        async with self._cleanup:
            await self._explore()

    async def _explore(self) -> None:
        exploration, clean = self._exploration, await self._clean_runs()
        may_gain = exploration.zookeeper_jobs > exploration.jobs and len(exploration.points) != 1
        if self._clean.zookeeper.tree and may_gain:
            await self._try_parallel_runs()
        elif may_gain:
            hint = f"if all state is in the working directory, --jobs {exploration.zookeeper_jobs} is faster"
            exploration.notes.append(f"the runs take turns because of --check; {hint}")
        exploration.points = exploration.points or self._points(clean)
        self._remaining.extend(exploration.points)
        self._notify(None)
        async with trio.open_nursery() as nursery:
            for runner in self._runners:
                nursery.start_soon(self._work, runner, nursery.cancel_scope)
            # Most runs wait most of the time, so add a cluster whenever a core is idle.
            while len(self._runners) < exploration.jobs and len(self._remaining) > len(self._runners) // 2:
                await trio.sleep(IDLE_CORE_S)
                if self._cores.available_tokens and self._remaining and not self._confirming:
                    async with self._cores:
                        nursery.start_soon(self._work, await self._start_runner(), nursery.cancel_scope)

    def _points(self, clean: Run) -> list[Point]:
        habits = self._clean.habits
        self._compare(clean)
        points = points_of(
            clean.history, until_ns=clean.first_part_done_ns, comparisons=clean.findings.comparisons,
            is_service=not habits.is_finite, may_run_twice=not habits.runs_alone, pause_ns=habits.pause_ns,
        )  # fmt: skip
        points[:0] = zookeeper_points(self._clean.zookeeper.runs)
        return points + [Point(INPUT, action) for action in ODD_INPUTS if self._exploration.odd_input]

    async def _start_runner(self) -> Runner:
        runner = await self._start_cluster() if self._clean.uses_kafka else self._runners[0].sharing_its_cluster()
        self._cleanup.push_async_callback(runner.server.stop)
        self._runners.append(runner)
        return runner

    async def _start_cluster(self) -> Runner:
        options = replace(self._exploration.cluster, name=f"explore-{os.getpid()}-{len(self.clusters)}")
        self.clusters.append(stack := ExitStack())
        name = await trio.to_thread.run_sync(stack.enter_context, fresh_cluster(options))
        cluster = Cluster(AsyncControlClient(state_dir.layout(name).socket_path))
        runner = Runner(cluster, self._exploration.subject, self._cores)
        await runner.prepare()
        return runner

    async def _run(self, runner: Runner, point: Point | None, sample: int | None = None) -> Run:
        """Run the program. Repeat a run in which its library hangs for a reason unrelated to the fault."""
        for _ in range(ATTEMPTS_TO_REACH):
            run = await self._run_once(runner, point, sample)
            if not (run.is_stuck and hangs_by_chance(run.history)):
                break
        return run

    async def _run_once(self, runner: Runner, point: Point | None, sample: int | None, linger_ns: int = 0) -> Run:
        self._exploration.runs += 1
        directory, habits = self._exploration.directory / f"run-{self._exploration.runs}", self._clean.habits
        plan = self._clean.plan.with_odd_input(point)
        zookeeper = self._clean.zookeeper.new_run(plan, point, sample)
        run = Run(plan, habits, point, instalments(plan, habits, sample), directory, zookeeper, linger_ns)
        await runner.run(run, self._references(run), uses_kafka=self._clean.uses_kafka)
        return run

    def _references(self, run: Run) -> list[Reference]:
        return self._clean.references if run.plan is self._clean.plan else self._clean.references_for(run.plan.inputs)

    async def _clean_runs(self) -> Run:
        """Run the program without a fault twice, in parallel if possible, and return the first run.

        If a parallel run crashes, the program may not support two instances at once, so only one cluster is used from
        then on.
        """
        runs: dict[int, Run] = {}

        async def first_run(sample: int) -> None:
            runs[sample] = await self._clean_run(await self._start_runner(), sample)

        async with trio.open_nursery() as nursery:
            for sample in range(min(2, self._exploration.jobs)):
                nursery.start_soon(first_run, sample)
        if len(runs) > 1 and any(run.has_crashed for run in runs.values()):
            del self._runners[1:]
            runs.clear()
            self._exploration.jobs = self._exploration.zookeeper_jobs = 1
            self._clean.zookeeper.needs_first_ahead = False
            self._clean.habits = replace(self._clean.habits, runs_alone="two instances cannot run at once")
            self._exploration.notes.append("two instances of the program cannot run at once, so the runs take turns")
        while len(runs) < 2 and not any(map(self._clean.problem, runs.values())):
            runs[len(runs)] = await self._clean_run(self._runners[0], len(runs))
        if problem := next(filter(None, map(self._clean.problem, runs.values())), None):
            raise problem
        self._clean.add(*runs.values())
        if (
            not any(self._clean.methods.values())
            and not self._exploration.subject.check
            and not self._clean.zookeeper.tree
        ):
            do = "judge its effects with --check COMMAND"
            do += "" if self._clean.plan.inputs else ", or give it input with --topic orders --feed 12"
            what = "a loss could not be noticed in this program's output"
            raise ClusterError(Code.SCENARIO_BROKEN, what, "\n".join([self._clean.doubt, *self._clean.notes]), do)
        return runs[0]

    async def _try_parallel_runs(self) -> None:
        """Allow parallel runs if two clean runs pass at once, which suggests that they share no state."""
        runs = []

        async def clean_run(runner: Runner) -> None:
            runs.append(await self._run(runner, None, 0))

        await self._start_runner()
        async with trio.open_nursery() as nursery:
            for runner in self._runners:
                nursery.start_soon(clean_run, runner)
        if any(map(self._clean.problem, runs)):
            del self._runners[1:]
            self._exploration.notes.append("two runs of the program disturb each other, so the runs take turns")
        else:
            self._exploration.jobs = self._exploration.zookeeper_jobs

    async def _clean_run(self, runner: Runner, sample: int) -> Run:
        while not self._clean.learn(run := await self._run(runner, None, sample)):
            pass
        return run

    async def _work(self, runner: Runner, everything: trio.CancelScope) -> None:
        exploration = self._exploration
        while self._remaining:
            if self._confirming:
                await trio.sleep(IDLE_CORE_S)
                continue
            outcome = await self._attempt(runner, self._remaining.popleft())
            if not exploration.are_chosen:
                repeats = [outcome]
                self._confirming += exploration.first
                while (again := exploration.to_repeat(repeats)) is not None:
                    repeats.append(await self._attempt(runner, again))
                self._confirming -= exploration.first
                outcome = exploration.confirmed(repeats)
            exploration.outcomes.append(outcome)
            self._notify(outcome)
            if exploration.first and exploration.is_failure(outcome):
                everything.cancel()

    async def _attempt(self, runner: Runner, point: Point) -> Outcome[Run]:
        """Run a fault point, again if the run may have missed it, and judge the run."""
        exploration, clean = self._exploration, self._clean
        for runs in count(1):
            run = await self._run(runner, point)
            evidence = evidence_of(run, is_compared=True)
            has_missed = run.zookeeper.has_missed_point and not evidence.failures and runs < ATTEMPTS_TO_REACH
            is_void = has_missed or (evidence.has_crashed and await self._is_batch_job(runner, run))
            has_time = not run.zookeeper.is_used and exploration.has_time_for_another_run(evidence, runs, run.seconds)
            if not (is_void or has_time or exploration.needs_another_run(point, evidence, runs, run.seconds)):
                break
            shutil.rmtree(run.directory, ignore_errors=True)
        # The clean runs may have agreed by accident, as on a coarse timestamp, so take another sample.
        async with self._sampling if run.wrong_znodes else nullcontext():  # a sample in progress may explain the tree
            while may_depend_on_timing(run) and self._extra_clean_runs < EXTRA_CLEAN_RUNS_MAX:
                self._extra_clean_runs += 1
                methods = clean.methods
                if not clean.problem(sample := await self._clean_run(runner, next(self._samples))):
                    clean.add(sample)
                if clean.methods != methods:
                    self._notify(None)
                self._compare(run)
        self._compare(run)  # another runner may have added a sample
        evidence = evidence_of(run, is_compared=not clean.doubt)
        if not evidence.failures and not doubts(run):
            shutil.rmtree(run.directory, ignore_errors=True)
        bug = known_bug(run.history, evidence.failures, run.last_output)
        outcome = exploration.outcome(point, evidence, run, bug)
        if outcome.status is not Status.FAILED:
            return outcome
        if may_be_harmless(point, run.zookeeper, evidence):
            return replace(outcome, status=Status.TREE_DIFFERS)
        return replace(outcome, cause=classic_cause(run.zookeeper, evidence))

    async def _is_batch_job(self, runner: Runner, run: Run) -> bool:
        """Return whether the program exits whenever it lacks input, so that its exit in `run` was no crash.

        The first call finds out with a clean run that leaves the program idle for as long as `run` took.
        """
        if not run.may_be_batch_job:
            return False
        async with self._sampling:
            if not self._has_lingered:
                self._has_lingered = True
                linger_ns = min(round(run.seconds * NS_PER_S), run.pause_ns_max)
                self._clean.learn(await self._run_once(runner, None, 0, linger_ns))
                self._clean.add()
        return self._clean.habits.is_finite

    def _compare(self, run: Run) -> None:
        run.zookeeper.reference = self._clean.zookeeper.tree
        run.compare(self._references(run), run.compared_ns)
