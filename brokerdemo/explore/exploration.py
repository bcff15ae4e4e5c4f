"""Schedules an exploration: clean (fault-free) runs, then one run per fault point, in parallel on several clusters."""

import os
import shutil
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from itertools import count
from pathlib import Path

import trio

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket.client import AsyncControlClient
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.errors import ClusterError, Code, cause
from brokerdemo.explore.clean_runs import CleanRuns
from brokerdemo.explore.outcomes import Outcome, Results
from brokerdemo.explore.points import points_of
from brokerdemo.explore.run import Run
from brokerdemo.explore.runner import Runner, Subject
from brokerdemo.harness.cluster import Cluster
from brokerdemo.harness.fresh_cluster import fresh_cluster
from brokerdemo.judge.known_bugs import known_bug
from brokerdemo.kafka.request_faults import Point

EXTRA_CLEAN_RUNS_MAX = 2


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
    jobs: int = 1
    notes: list[str] = field(default_factory=list)
    runs: int = 0
    seconds: float = 0


Notify = Callable[[Outcome[Run] | None], None]
"""A progress callback. It gets the outcome of each point, and None whenever a method of comparison has been chosen."""


def explore(exploration: Exploration, notify: Notify) -> None:
    """Run a program once per fault point. Raises ClusterError if its clean runs allow no verdict."""
    jobs = min(exploration.jobs, max(2, len(exploration.points))) if exploration.points else exploration.jobs
    options = [replace(exploration.cluster, name=f"explore-{os.getpid()}-{number}") for number in range(jobs)]
    with ExitStack() as clusters:
        with ThreadPoolExecutor(jobs) as starter:
            names = list(starter.map(lambda one: clusters.enter_context(fresh_cluster(one)), options))
        controls = (AsyncControlClient(state_dir.layout(name).socket_path) for name in names)
        runners, began_s = [Runner(Cluster(control), exploration.subject) for control in controls], time.monotonic()
        try:
            trio.run(_Explorer(exploration, runners, notify).run)
        except BaseExceptionGroup as group:
            if group.subgroup(KeyboardInterrupt):
                raise KeyboardInterrupt from None
            raise cause(group) or group from None
        finally:
            exploration.seconds = time.monotonic() - began_s
            exploration.outcomes.sort(key=lambda outcome: exploration.points.index(outcome.point))


class _Explorer:
    def __init__(self, exploration: Exploration, runners: list[Runner], notify: Notify) -> None:
        self._exploration = exploration
        self._clean = exploration.clean
        self._runners = runners
        self._notify = notify
        self._samples = count()
        self._extra_clean_runs = 0

    async def run(self) -> None:
        exploration, clean = self._exploration, await self._clean_runs()
        first_instalment_ns = clean.feeds_ns[1] if len(clean.feeds_ns) > 1 else None
        exploration.points = exploration.points or points_of(clean.history, until_ns=first_instalment_ns)
        self._notify(None)
        remaining = iter(exploration.points)
        async with trio.open_nursery() as nursery:
            for runner in self._runners:
                nursery.start_soon(self._work, runner, remaining, nursery.cancel_scope)

    async def _run(self, runner: Runner, point: Point | int) -> Run:
        self._exploration.runs += 1
        directory = self._exploration.directory / f"run-{self._exploration.runs}"
        return await runner.run(point, directory, self._clean.habits, self._clean.references)

    async def _clean_runs(self) -> Run:
        """Run the program without a fault on all clusters in parallel, at least twice in total, and return one run.

        If a parallel run crashes, the program may not support two instances at once, so only one cluster is used from
        then on.
        """
        runs: dict[int, Run] = {}

        async def first_run(runner: Runner, sample: int) -> None:
            await runner.prepare()
            runs[sample] = await self._clean_run(runner, sample)

        async with trio.open_nursery() as nursery:
            for runner in self._runners:
                nursery.start_soon(first_run, runner, next(self._samples))
        if len(runs) > 1 and any(run.crashes for run in runs.values()):
            del self._runners[1:]
            runs.clear()
            self._exploration.notes.append("two instances of the program cannot run at once, so the runs take turns")
        while len(runs) < 2 and not any(map(self._clean.problem, runs.values())):
            runs[len(runs)] = await self._clean_run(self._runners[0], len(runs))
        self._samples = count(len(runs))
        if problem := next(filter(None, map(self._clean.problem, runs.values())), None):
            raise problem
        self._clean.add(*runs.values())
        if not any(self._clean.methods.values()) and not self._exploration.subject.check:
            do = "judge its effects with --check COMMAND, or give it input with --topic orders --feed 12"
            what = "a loss could not be noticed in this program's output"
            raise ClusterError(Code.SCENARIO_BROKEN, what, self._clean.doubt, do)
        return runs[0]

    async def _clean_run(self, runner: Runner, sample: int) -> Run:
        while not self._clean.learn(run := await self._run(runner, sample)):
            pass
        return run

    async def _work(self, runner: Runner, points: Iterator[Point], everything: trio.CancelScope) -> None:
        exploration = self._exploration
        for point in points:
            outcome = await self._attempt(runner, point)
            if not exploration.are_chosen:
                repeats = [outcome]
                while (again := exploration.to_repeat(repeats)) is not None:
                    repeats.append(await self._attempt(runner, again))
                outcome = exploration.confirmed(repeats)
            exploration.outcomes.append(outcome)
            self._notify(outcome)
            if exploration.first and exploration.is_failure(outcome):
                everything.cancel()

    async def _attempt(self, runner: Runner, point: Point) -> Outcome[Run]:
        """Run a fault point once, and judge the run."""
        run, clean = await self._run(runner, point), self._clean
        # The clean runs may have agreed by accident, as on a coarse timestamp, so take another sample.
        while run.may_depend_on_timing and self._extra_clean_runs < EXTRA_CLEAN_RUNS_MAX:
            self._extra_clean_runs += 1
            methods = clean.methods
            if not clean.problem(sample := await self._clean_run(runner, next(self._samples))):
                clean.add(sample)
            if clean.methods != methods:
                self._notify(None)
            run.compare(clean.references, time.monotonic_ns())
        run.compare(clean.references, time.monotonic_ns())  # another runner may have added a sample
        evidence = run.evidence(is_compared=not clean.doubt)
        if not evidence.failures and not run.doubts:
            shutil.rmtree(run.directory, ignore_errors=True)
        return self._exploration.outcome(
            point, evidence, run, known_bug(run.history, evidence.failures, run.last_output)
        )
