"""Schedules an exploration: two runs without a fault, then one run per fault point, in parallel on several clusters.

A failure is reported only if it can be reproduced. The fault is first retried at the first request of its type, which
gives the shortest reproducer.
"""

import os
import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from enum import StrEnum
from pathlib import Path

import trio

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket.client import AsyncControlClient
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.errors import ClusterError, Code, cause
from brokerdemo.explore.known_bugs import known_bug
from brokerdemo.explore.points import points_of
from brokerdemo.explore.reference import Outputs, Reference
from brokerdemo.explore.runner import Knowledge, Runner, Subject
from brokerdemo.explore.verdict import Run, Verdict, is_accepted, judge
from brokerdemo.harness.cluster import Cluster
from brokerdemo.harness.fresh_cluster import fresh_cluster
from brokerdemo.judge.matching import UnknownFieldError
from brokerdemo.kafka.request_faults import Point


class Status(StrEnum):
    """The result of trying one fault point."""

    SURVIVED = "survived"
    FAILED = "failed"
    KNOWN_BUG = "known client bug"
    ACCEPTED = "accepted"
    NOT_REPEATED = "not repeated"
    """The point failed once, and the failure could not be reproduced."""
    NOT_REACHED = "not reached"


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of one fault point.

    If an earlier request reproduces the failure, `run` and `verdict` show that run.
    """

    point: Point
    status: Status
    run: Run
    verdict: Verdict
    known_bug: str = ""

    @property
    def smallest(self) -> Point:
        return self.run.point or self.point


@dataclass(frozen=True, slots=True, kw_only=True)
class ExploreOptions:
    """The options of `brokerdemo explore`.

    `at` lists the fault points to try instead of those derived from the clean run. With `strict`, known client bugs and
    failures that cannot be reproduced also fail the exploration.
    """

    subject: Subject
    cluster: UpOptions
    at: tuple[Point, ...] = ()
    accept: tuple[str, ...] = ()
    id_field: str | None = None
    first: bool = False
    strict: bool = False
    jobs: int = 1


@dataclass(slots=True)
class Exploration:
    """The progress of an exploration, and its result once it has finished."""

    options: ExploreOptions
    directory: Path
    points: list[Point] = field(default_factory=list)
    outcomes: list[Outcome] = field(default_factory=list)
    methods: dict[str, str] = field(default_factory=dict)
    """For each output topic, the method by which its records are compared with the fault-free runs."""
    notes: list[str] = field(default_factory=list)
    runs: int = 0
    seconds: float = 0

    def is_failure(self, outcome: Outcome) -> bool:
        is_doubtful = outcome.status in (Status.KNOWN_BUG, Status.NOT_REPEATED)
        return outcome.status is Status.FAILED or (self.options.strict and is_doubtful)

    @property
    def failures(self) -> list[Outcome]:
        return [outcome for outcome in self.outcomes if self.is_failure(outcome)]

    @property
    def is_judged(self) -> bool:
        """False if no fault was triggered, or if a fault that the user named with `--at` was not triggered."""
        reached = [outcome.status is not Status.NOT_REACHED for outcome in self.outcomes]
        return all(reached) if self.options.at else any(reached)


Notify = Callable[[Exploration, Outcome | None], None]
"""A progress callback. It gets None once the fault points are known, and then the outcome of each point."""


def explore(options: ExploreOptions, directory: Path, notify: Notify) -> Exploration:
    """Run a program once per fault point. `directory` receives a folder for each fault-free run and each failed run.

    Raises ClusterError if the program does not finish its work even without a fault.
    """
    exploration = Exploration(options, directory)
    knowledge = Knowledge()
    count = min(options.jobs, max(2, len(options.at))) if options.at else options.jobs
    names = [f"explore-{os.getpid()}-{number}" for number in range(count)]
    with ExitStack() as clusters:
        with ThreadPoolExecutor(count) as starter:
            list(
                starter.map(
                    lambda name: clusters.enter_context(fresh_cluster(replace(options.cluster, name=name))), names
                )
            )
        controls = (AsyncControlClient(state_dir.layout(name).socket_path) for name in names)
        runners = [Runner(Cluster(control), options.subject, knowledge) for control in controls]
        try:
            trio.run(_Explorer(exploration, runners, knowledge, notify).run)
        except BaseExceptionGroup as group:
            if group.subgroup(KeyboardInterrupt):
                raise KeyboardInterrupt from None
            raise cause(group) or group from None
    exploration.outcomes.sort(key=lambda outcome: exploration.points.index(outcome.point))
    return exploration


class _Explorer:
    def __init__(self, exploration: Exploration, runners: list[Runner], knowledge: Knowledge, notify: Notify) -> None:
        self._exploration = exploration
        self._options = exploration.options
        self._runners = runners
        self._knowledge = knowledge
        self._notify = notify
        self._samples: list[Outputs] = []
        self._idle, self._next_idle = trio.open_memory_channel[Runner](len(runners))

    async def run(self) -> None:
        exploration, began_s = self._exploration, trio.current_time()
        clean = await self._clean_runs()
        exploration.points = list(dict.fromkeys(self._options.at or points_of(clean.trace)))
        self._notify(exploration, None)
        remaining = iter(exploration.points)
        async with trio.open_nursery() as nursery:
            for runner in self._runners:
                self._idle.send_nowait(runner)
                nursery.start_soon(self._work, remaining, nursery.cancel_scope)
        exploration.seconds = trio.current_time() - began_s

    async def _run(self, runner: Runner, point: Point | None) -> Run:
        self._exploration.runs += 1
        return await runner.run(point, self._exploration.directory / f"run-{self._exploration.runs}")

    # --- without a fault

    async def _clean_runs(self) -> Run:
        """Run the program without a fault on all clusters in parallel, at least twice in total, and return one run.

        If a parallel run crashes, the program may not support two instances at once, so only one cluster is used from
        then on.
        """
        runs: list[Run] = []

        async def first_run(runner: Runner) -> None:
            await runner.prepare()
            runs.append(await self._clean_run(runner))

        async with trio.open_nursery() as nursery:
            for runner in self._runners:
                nursery.start_soon(first_run, runner)
        if len(runs) > 1 and any(run.crashes for run in runs):
            del self._runners[1:], runs[:]
            self._exploration.notes.append("two instances of the program cannot run at once, so the runs take turns")
        while len(runs) < 2 and not any(map(self._problem, runs)):
            runs.append(await self._clean_run(self._runners[0]))
        for run in runs:
            if problem := self._problem(run):
                raise problem
        self._knowledge.is_service = not any(run.ended_by_itself for run in runs)
        self._knowledge.commits_everything = not any(run.ended_uncommitted for run in runs)
        if not self._knowledge.commits_everything:
            self._exploration.notes.append(
                "the program does not commit all of its input, so a run ends when it is idle"
            )
        if self._knowledge.starts_at_end:
            self._exploration.notes.append("the program starts at the end of its input (auto.offset.reset=latest)")
        self._add_samples(*runs)
        return runs[0]

    async def _clean_run(self, runner: Runner) -> Run:
        run = await self._run(runner, None)
        if run.has_input and run.trace.starts_at_end(self._options.subject.topics[0].name):
            self._knowledge.starts_at_end = True
            run = await self._run(runner, None)
        return run

    def _add_samples(self, *runs: Run) -> None:
        self._samples += [run.outputs for run in runs]
        try:
            reference = Reference(self._runners[0].inputs, self._samples, self._options.id_field)
        except UnknownFieldError as error:
            raise ClusterError(Code.USAGE, f"--id-field: {error}", "", "leave it out") from None
        self._knowledge.reference, self._exploration.methods = reference, reference.methods
        if not any(reference.methods.values()) and not self._options.subject.check:
            why = "its clean runs wrote different numbers of records" if reference.methods else "it committed no record"
            do = "judge its effects with --check COMMAND, or give it input with --topic orders --feed 12"
            raise ClusterError(Code.SCENARIO_BROKEN, "a loss could not be noticed in this program's output", why, do)

    def _problem(self, run: Run) -> ClusterError | None:
        """Return the error that makes a fault-free run unusable as a reference, or None if it is usable."""
        output = run.last_output or "it printed nothing"
        if run.crashes:
            what = f"the program ended with exit code {run.crashes[0]} without any fault"
            do = "it runs in an empty directory: name its files by path, or begin the command with 'cd . && '"
        elif not run.trace.lines:
            what = "the program sent no request"
            do = "give it the address with {bootstrap} or $KAFKA_BOOTSTRAP_SERVERS"
        elif run.stuck and run.has_input:
            what = f"the program did not read all of {self._options.subject.topics[0].name} without any fault"
            do = "name its input in the first --topic, or allow more time with --within"
        elif run.stuck:
            what = "the program did not end without any fault"
            do = "give a service input with --topic orders --feed 12; test an endless producer with brokerdemo certify"
        elif run.check_failure:
            what, output = "the check failed without any fault", run.check_failure
            do = "the check runs in the program's working directory, and has to exit with 0 if all is well"
        else:
            return None
        return ClusterError(Code.SCENARIO_BROKEN, what, f"{output}\nsee {run.directory}", do)

    # --- with a fault

    async def _work(self, points: Iterator[Point], everything: trio.CancelScope) -> None:
        for point in points:
            outcome = await self._try(point)
            self._exploration.outcomes.append(outcome)
            self._notify(self._exploration, outcome)
            if self._options.first and self._exploration.is_failure(outcome):
                everything.cancel()
                return

    async def _try(self, point: Point) -> Outcome:
        """Run a fault point. If it fails, reproduce the failure, preferably at the first request of its type."""
        outcome = await self._attempt(point)
        if outcome.status is not Status.FAILED or self._options.at:
            return outcome
        for candidate in dict.fromkeys((replace(point, nth=1), point)):
            repeats = await self._repeat(candidate)
            alike = [one for one in repeats if not set(one.verdict.symptoms).isdisjoint(outcome.verdict.symptoms)]
            failed = [one for one in alike if one.status is Status.FAILED]
            if len(failed) + (candidate == point) >= 2:
                return replace(failed[0], point=point)
            if alike and alike[0].known_bug:
                return replace(alike[0], point=point)
        return replace(outcome, status=Status.NOT_REPEATED)

    async def _repeat(self, point: Point) -> list[Outcome]:
        """Run a fault point twice, in parallel if there are several clusters."""
        outcomes: list[Outcome] = []

        async def attempt() -> None:
            outcomes.append(await self._attempt(point))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(attempt)
            nursery.start_soon(attempt)
        return outcomes

    async def _attempt(self, point: Point) -> Outcome:
        """Run a fault point on the next idle cluster, and judge the run."""
        runner = await self._next_idle.receive()
        run = await self._run(runner, point)
        # Outputs may contain a coarse timestamp that was equal in the first clean runs, so take another sample.
        if self._judge(run).changed and not self._problem(clean := await self._clean_run(runner)):
            self._add_samples(clean)
        self._idle.send_nowait(runner)
        verdict = self._judge(run)
        if not verdict.symptoms:
            shutil.rmtree(run.directory, ignore_errors=True)
            return Outcome(point, Status.SURVIVED if run.trace.strike else Status.NOT_REACHED, run, verdict)
        if is_accepted(point, self._options.accept):
            return Outcome(point, Status.ACCEPTED, run, verdict)
        bug = known_bug(point, run.trace, verdict.symptoms, run.last_output)
        return Outcome(point, Status.KNOWN_BUG if bug else Status.FAILED, run, verdict, bug)

    def _judge(self, run: Run) -> Verdict:
        assert self._knowledge.reference is not None
        return judge(run, self._knowledge.reference, once=self._options.subject.once)
