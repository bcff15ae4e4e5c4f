"""Kills masters and workers, makes one program lose every election, and checks who writes the assignments."""

from typing import Any, ClassVar

import coordination
from brokerdemo.exercise.texts import Failed

FUNCTION = "member"
SESSION_TIMEOUT_MS = 10_000
WORKERS = ("worker 1", "worker 2", "worker 3")
TASKS = ("a", "b", "c", "d", "e", "f", "g")
ELECTIONS_LOST = 4


async def call(member: Any, zk: Any, ask: Any) -> None:
    def run(tasks: list[str]) -> None:
        ask("run", list(tasks))

    await member(zk, ask("name"), run)


class Tasks:
    SHOWN: ClassVar = {"run": "run {0}"}

    def __init__(self, programs: Any) -> None:
        self.running: dict[str, list[str]] = {}
        """The tasks of each live worker."""
        self.master = ""
        """The program that wrote the assignments last."""
        self._mandate: set[Any] = set()
        """The ephemeral znodes that the current master owned when it wrote the assignments."""
        self._killed = ""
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
            if runners := self.runners(task):
                raise Failed("twice", task=task, first=runners[0], second=runners[1]) from None
            verdict = "not_run" if self._killed else "not_at_first"
            raise Failed(verdict, task=task, killed=self._killed, also=late.also) from None

    async def kill(self, worker: str) -> None:
        self._killed = worker
        del self.running[worker]
        await self._programs.strike(worker, "killed")

    async def start_missing(self) -> None:
        """Start the workers that are not running, and wait until the tasks are divided."""
        for worker in WORKERS:
            if worker not in self.running:
                self.running[worker] = []
                self._programs.start(worker)
        await self._programs.wait(lambda: all(map(self._history.watched_by, WORKERS)), 2)
        await self.until_each_runs_once()
        if not self.master:
            raise Failed("no_master")

    def current_master(self) -> str:
        """Return the owner of `/master`, even if it has not written the assignments yet, or else their last writer."""
        owners = (worker for worker in WORKERS if any(create.path == "/master" for create in self.claims(worker)))
        return next(owners, self.master)


async def check(trial: Any) -> dict[str, Any]:
    from brokerdemo.exercise.referee import running

    async with running(trial, (), None) as programs, coordination.connect(programs.hosts) as zk:
        for path in ("/tasks", "/workers", *(f"/tasks/{task}" for task in TASKS)):
            await zk.create(path)
        await zk.create("/assignments", b"{}")
        programs.world = tasks = Tasks(programs)
        programs.proxy.before_reply = tasks.before_reply
        await tasks.start_missing()

        # The master is killed, and then a worker that has tasks.
        for is_master in (True, False):
            master = tasks.current_master()
            others = [worker for worker in WORKERS if worker != master]
            busy = [worker for worker in others if tasks.running[worker]]
            await tasks.kill(master if is_master else trial.rng.choice(busy or others))
            await tasks.until_each_runs_once()
            await tasks.start_missing()

        # One program loses election after election, because its `create` is delayed.
        loser = ""
        for _ in range(ELECTIONS_LOST):
            master = tasks.current_master()
            if loser in ("", master):  # a fair election eventually makes it the master
                loser = trial.rng.choice([worker for worker in WORKERS if worker != master])
            programs.proxy.hold(loser, lambda call: "/master" in call.paths("create"))
            await tasks.kill(master)
            await programs.wait(tasks.has_candidate, 2)
            programs.proxy.release(loser)
            await tasks.until_each_runs_once()
            await tasks.start_missing()

        # Kill all other programs, so that the loser must become the master.
        for worker in sorted(set(WORKERS) - {loser}, key=lambda worker: worker == tasks.current_master()):
            await tasks.kill(worker)
        await programs.until(tasks.has_candidate, "gave_up", program=loser)
        await tasks.start_missing()
    return {"tasks": len(TASKS)}
