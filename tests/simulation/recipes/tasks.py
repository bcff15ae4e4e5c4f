"""The workload of master and workers."""

import itertools
import json
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from coordination import NodeExistsError, NoNodeError
from coordination.recipes import MasterWorker
from coordination.recipes.base import background_task
from tests.simulation.system.kernel import kernel

from .holders import Holders
from .program import Program
from .workload import Step, Workload
from .world import World

TASKS_MAX = 4


class Run(NamedTuple):
    """A task that a worker runs."""

    task: str
    program: Program
    session_id: int
    since_s: float


@dataclass
class Submission:
    """One life of a task's znode, with the workers that the master has named for it."""

    since_s: float
    workers: set[str] = field(default_factory=set)
    has_group_changed: bool = False


class Participant(MasterWorker):
    """Reports to `Holders` for how long `is_master` is True."""

    def __init__(self, workload: Tasks, program: Program) -> None:
        self._workload, self._program, self._term = workload, program, ExitStack()
        super().__init__(program.zk, workload.path, program.name)

    def __setattr__(self, name: str, value: object) -> None:
        super().__setattr__(name, value)
        if name == "is_master":
            self._term.close()
            if value:
                self._term.enter_context(self._workload.masters.holding(self._program))


class Tasks(Workload):
    """There is at most one master, and no worker runs a task after its session has ended, unless it is paused.

    A task that moves between two live workers may run on both until the first has read the new assignments. That takes
    a few round trips, or under faults a session timeout more. In the end each task runs on one worker, evenly spread.

    A task may be finished and submitted again under its name. A worker is given each submission once, unless there is a
    fault, a change of the participants, or a move to another worker.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.masters = Holders(world, f"{self.path}/master")
        self._serials = itertools.count()
        self._runs: list[Run] = []
        self._submissions: dict[bytes, Submission] = {}  # by their data, which is unique
        world.on_commit(self._on_commit)
        world.resume_listeners.append(self._check_sessions)

    def steps(self) -> Iterable[Step]:
        return self._take_part, self._change_tasks

    async def _take_part(self, program: Program) -> None:
        with program.impatient():
            async with Participant(self, program) as me, background_task(partial(self._work, program, me)):
                for _ in range(self.random.choice((3, 15))):
                    await program.linger()
        await program.rest()

    async def _change_tasks(self, program: Program) -> None:
        group, tasks = MasterWorker(program.zk, self.path, ""), list(self.world.children(f"{self.path}/tasks"))
        with program.impatient(), suppress(NoNodeError, NodeExistsError):
            serial = next(self._serials)
            if tasks and self.random.random() < 0.4:
                await group.finish(task := self.random.choice(tasks))
                await group.submit(task, b"%d" % serial)
            elif len(tasks) < TASKS_MAX:
                await group.submit(f"task-{serial}", b"%d" % serial)
            else:
                await group.finish(self.random.choice(tasks))
        for _ in range(4):
            await program.linger()

    async def _work(self, program: Program, me: MasterWorker) -> None:
        running, started = set(), set()
        try:
            async for tasks in me.assignments():
                for data in sorted(started.intersection(tasks.values()) - running):
                    self._check_second_start(program, data)
                running = set(tasks.values())
                started |= running
                self._switch(program, set(tasks))
        finally:
            self._switch(program, set())

    def _on_commit(self, path: str, _session_id: int) -> None:
        is_participant = path.startswith((f"{self.path}/workers/", f"{self.path}/master"))
        assignments = self.world.node(path) if path == f"{self.path}/assignments" else None
        for task, node in self.world.children(f"{self.path}/tasks").items():
            submission = self._submissions.setdefault(node.data, Submission(kernel.now))
            submission.has_group_changed |= is_participant
            if assignments is not None:
                submission.workers |= {name for name, tasks in json.loads(assignments.data).items() if task in tasks}

    def _check_second_start(self, program: Program, data: bytes) -> None:
        submission = self._submissions[data]
        is_calm = self.world.calm_since_s < submission.since_s and not submission.has_group_changed
        if is_calm and len(submission.workers) <= 1:
            self.fail(f"{program.name} is given submission {data.decode()} for the second time")

    def _switch(self, program: Program, tasks: set[str]) -> None:
        program.note(f"runs {sorted(tasks)}")
        self._runs = [run for run in self._runs if run.program is not program or run.task in tasks]
        for task in sorted(tasks - {run.task for run in self._runs if run.program is program}):
            new, parameters = Run(task, program, program.zk.session_id, kernel.now), self.world.parameters
            for old in (run for run in self._live_runs() if run.task == task):
                kernel.call_later(parameters.reaction_s, self._check_overlap, old, new, False)
                kernel.call_later(parameters.reaction_s + 2 * parameters.session_s, self._check_overlap, old, new, True)
            self._runs.append(new)
        self._check_sessions()

    def _live_runs(self) -> list[Run]:
        return [run for run in self._runs if run.program.is_alive and not run.program.is_paused]

    def _check_sessions(self) -> None:
        for run in self._live_runs():
            if self.world.has_ended(run.session_id):
                self.fail(f"{run.program.name} runs {run.task} after its session has ended")

    def _check_overlap(self, old: Run, new: Run, despite_faults: bool) -> None:
        runs = self._live_runs()
        if old in runs and new in runs and (despite_faults or self.world.calm_since_s < new.since_s):
            self.fail(
                f"{old.program.name} and {new.program.name} both run {new.task} for {kernel.now - new.since_s:.1f} s"
            )

    async def intervene(self, operator: Program) -> None:
        """Depose the master by hand. The next one may begin before the old one hears of that."""
        self.masters = Holders(self.world, f"{self.path}/master")
        await operator.zk.delete(f"{self.path}/master")

    def problems(self) -> Iterator[str]:
        runs, workers = self._live_runs(), self.world.children(f"{self.path}/workers")
        if sorted(run.task for run in runs) != list(self.world.children(f"{self.path}/tasks")):
            yield f"the workers run {[(run.program.name, run.task) for run in runs]}"
        loads = [sum(run.session_id == node.owner for run in runs) for node in workers.values()]
        if not self.masters.programs or not loads or max(loads) - min(loads) > 1:
            yield f"there are {len(self.masters.programs)} masters, and the workers have {loads} tasks"

    def may_remain(self, path: str) -> bool:
        return path.startswith((f"{self.path}/tasks/", f"{self.path}/assignments"))
