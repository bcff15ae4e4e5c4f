"""Kills masters and workers, makes one program lose every election, and checks who writes the assignments.

Some kills happen between a program's read and its watch, and one is cancelled out by a new worker.
"""

import json
from collections.abc import Callable
from contextlib import suppress
from typing import Any, ClassVar

import coordination
from brokerdemo.exercise.texts import Failed

FUNCTION = "member"
SESSION_TIMEOUT_MS = 10_000
WORKERS = ("worker 1", "worker 2", "worker 3")
NEWCOMER = "worker 4"
TASKS = ("a", "b", "c", "d", "e", "f", "g")
ELECTIONS_LOST = 4
QUIET_S = 0.5


async def call(member: Any, zk: Any, ask: Any) -> None:
    def run(tasks: list[str]) -> None:
        ask("run", list(tasks))

    await member(zk, ask("name"), run)


class Tasks:
    SHOWN: ClassVar = {"run": "run {0}"}

    def __init__(self, programs: Any) -> None:
        self.workers = list(WORKERS)
        self.running: dict[str, list[str]] = {}
        """The tasks of each live worker."""
        self.master = ""
        """The program that wrote the assignments last."""
        self._mandate: set[Any] = set()
        """The ephemeral znodes that the current master owned when it wrote the assignments."""
        self._killed = ""
        self._before_watch: tuple[str, Callable[[str], str]] | None = None
        """A path, and a function that names whom to kill just before a given program sets a watch on that path."""
        self._programs = programs
        self._history = programs.history

    async def name(self, worker: str) -> str:
        return worker

    async def run(self, worker: str, tasks: list[str]) -> None:
        if worker in self.running:
            self.running[worker] = tasks

    def claims(self, worker: str) -> set[Any]:
        """Return the ephemeral znodes with which a program stands for election: `/master`, or those of a recipe."""
        own = self._history.ephemerals_of(worker)
        return {create for create in own if "/workers/" not in create.path and "/exactly_once/" not in create.path}

    async def before_request(self, call: Any) -> None:
        for operation in call.operations:
            if operation.verb == "set" and operation.path == "/assignments":
                call.step.result = described(operation.value)
        path, choose = self._before_watch or ("", str)
        if path in call.watched and (victim := choose(call.program)):
            self._before_watch = None
            await self.kill(victim)
            self._programs.proxy.on_change()

    async def before_reply(self, call: Any) -> None:
        is_assignment = any(path.endswith("/assignments") for path in call.paths("set") + call.paths("create"))
        if call.error or not is_assignment or call.session not in self._history.sessions:
            return
        if not self.claims(call.program):
            raise Failed("not_elected", program=call.program)
        if self.master not in ("", call.program) and self._mandate <= self.claims(self.master):
            raise Failed("two_masters", first=self.master, second=call.program)
        self.master, self._mandate = call.program, self.claims(call.program)

    def runners(self, task: str) -> list[str]:
        return [worker for worker, tasks in self.running.items() if task in tasks]

    def misplaced(self) -> list[str]:
        return [task for task in TASKS if len(self.runners(task)) != 1]

    def has_candidate(self) -> bool:
        return any(map(self.claims, self.running))

    async def until_each_runs_once(self) -> None:
        try:
            await self._programs.until(lambda: not self.misplaced(), "stuck")
        except Failed as late:
            task = self.misplaced()[0]
            self.show_master()
            if runners := self.runners(task):
                raise Failed("twice", task=task, first=runners[0], second=runners[1]) from None
            verdict = "not_run" if self._killed else "not_at_first"
            raise Failed(verdict, task=task, killed=self._killed, also=late.also) from None

    def show_master(self) -> None:
        """Add to the diagram the master's last read of `/workers`, its last assignments, and its watch."""
        master = self.current_master()
        if master not in self.running:
            self._history.add("server", None, "no live program is the master")
            return
        for verb, path in (("children", "/workers"), ("set", "/assignments")):
            for call in [call for call in self._history.calls[master] if path in call.paths(verb)][-1:]:
                call.step.is_pinned = True
        has_watch = "/workers" in self._history.watched_by(master)
        self._history.add(master, None, f"is the master, {'with a' if has_watch else 'without a'} watch on /workers")

    def kill_before_watch(self, path: str, choose: Callable[[str], str]) -> None:
        self._before_watch = path, choose

    async def until_killed_before_watch(self) -> None:
        """Wait briefly for the watch, which a program may have set earlier, and then until the tasks are divided."""
        await self._programs.wait(lambda: self._before_watch is None, 2)
        self._before_watch = None
        await self.until_each_runs_once()

    def other_than(self, worker: str) -> str:
        return next((other for other in self.running if other != worker), "")

    async def kill(self, worker: str) -> None:
        self._killed = worker
        del self.running[worker]
        await self._programs.strike(worker, "killed")

    def start(self, worker: str) -> None:
        self.running[worker] = []
        self._programs.start(worker)

    async def start_missing(self) -> None:
        """Start the workers that are not running, and wait until the tasks are divided."""
        for worker in self.workers:
            if worker not in self.running:
                self.start(worker)
        await self._programs.wait(lambda: all(map(self._history.watched_by, self.workers)), 2)
        await self.until_each_runs_once()
        if not self.master:
            raise Failed("no_master")

    def current_master(self) -> str:
        """Return the owner of `/master`, even if it has not written the assignments yet, or else their last writer."""
        owners = (worker for worker in self.workers if any(create.path == "/master" for create in self.claims(worker)))
        return next(owners, self.master)


def described(assignments: bytes) -> str:
    """Shorten a value of `/assignments` for the diagram, as in `1: ac, 2: b`."""
    with suppress(ValueError, TypeError, AttributeError):
        shares = sorted(json.loads(assignments).items())
        return ", ".join(f"{worker.removeprefix('worker ')}: {''.join(tasks) or '-'}" for worker, tasks in shares)
    return ""


async def kill_before_watches(tasks: Tasks) -> None:
    """Kill a worker just before a new master watches `/workers`, and the master just before a worker watches it."""
    old_master = tasks.current_master()
    tasks.kill_before_watch("/workers", lambda program: tasks.other_than(program) if tasks.claims(program) else "")
    await tasks.kill(old_master)
    await tasks.until_killed_before_watch()
    master = tasks.current_master()
    for worker in tasks.running.keys() - {master}:
        await tasks.kill(worker)
    tasks.kill_before_watch("/master", lambda program: master if program == old_master else "")
    tasks.start(old_master)
    await tasks.until_killed_before_watch()
    await tasks.start_missing()


async def replace_worker(programs: Any, tasks: Tasks) -> None:
    """Replace a worker while the master is held back, so that the master never sees the number of workers change."""
    await programs.wait(lambda: all(map(programs.history.ephemerals_of, tasks.workers)), 2)
    await programs.polling(QUIET_S)  # lets the master see all workers first
    master = tasks.current_master()
    old = max((worker for worker in tasks.running if worker != master), key=lambda worker: len(tasks.running[worker]))
    tasks.workers[tasks.workers.index(old)] = NEWCOMER
    programs.proxy.hold(master)
    await tasks.kill(old)
    tasks.start(NEWCOMER)
    await programs.wait(lambda: programs.history.ephemerals_of(NEWCOMER), 2)
    programs.proxy.release(master)
    await tasks.until_each_runs_once()


async def check(trial: Any) -> dict[str, Any]:
    from brokerdemo.exercise.referee import running

    async with running(trial, (), None) as programs, coordination.connect(programs.hosts) as zk:
        for path in ("/tasks", "/workers", *(f"/tasks/{task}" for task in TASKS)):
            await zk.create(path)
        await zk.create("/assignments", b"{}")
        programs.world = tasks = Tasks(programs)
        programs.proxy.before_request, programs.proxy.before_reply = tasks.before_request, tasks.before_reply
        await tasks.start_missing()

        # The master is killed, and then a worker that has tasks.
        for is_master in (True, False):
            master = tasks.current_master()
            others = [worker for worker in tasks.workers if worker != master]
            busy = [worker for worker in others if tasks.running[worker]]
            await tasks.kill(master if is_master else trial.rng.choice(busy or others))
            await tasks.until_each_runs_once()
            await tasks.start_missing()

        # One program loses election after election, because its `create` is delayed.
        loser = ""
        for _ in range(ELECTIONS_LOST):
            master = tasks.current_master()
            if loser in ("", master):  # a fair election eventually makes it the master
                loser = trial.rng.choice([worker for worker in tasks.workers if worker != master])
            programs.proxy.hold(loser, lambda call: "/master" in call.paths("create"))
            await tasks.kill(master)
            await programs.wait(tasks.has_candidate, 2)
            programs.proxy.release(loser)
            await tasks.until_each_runs_once()
            await tasks.start_missing()

        # Kill all other programs, so that the loser must become the master.
        for worker in sorted(set(tasks.workers) - {loser}, key=lambda worker: worker == tasks.current_master()):
            await tasks.kill(worker)
        await programs.until(tasks.has_candidate, "gave_up", program=loser)
        await tasks.start_missing()

        await kill_before_watches(tasks)
        await replace_worker(programs, tasks)
    if "uncaught" in trial.advice:  # the advice names the error and its line
        raise Failed("restarted")
    return {"tasks": len(TASKS)}
