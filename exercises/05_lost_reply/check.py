"""Drops a request or reply of the front door's program, and lets the back door count before the front door retries."""

import itertools
import re
from collections import Counter
from typing import Any

import trio

import coordination
from brokerdemo.exercise.texts import Failed
from brokerdemo.testing.harness.zookeeper.proxy import Lose

FUNCTION = "add_one"
SESSION_TIMEOUT_MS = 10_000
FRONT, BACK = "front door", "back door"
VISITORS_AT_ONCE = 20
OVERTAKES_WITHIN_S = 1
"""A correct program may use a lock, in which case the back door cannot overtake the front door."""
LOST_RETRIES = (
    [("request", 0), ("reply", 0)],
    [("request", 0), ("reply", 1)],
    [("request", 0), ("request", 0), ("reply", 0)],
    [("reply", 0), ("reply", 0)],
)
"""Several losses for one visitor, in the format of `Museum.to_lose`."""


async def call(add_one: Any, zk: Any, ask: Any) -> None:
    while not ask("has_visitor"):  # noqa: ASYNC110 (the check is another process)
        await trio.sleep(0.005)
    try:
        await add_one(zk)
    except* coordination.CoordinationError as errors:
        ask("gave_up", type(errors.exceptions[0]).__name__)
    ask("was_counted")


class Museum:
    def __init__(self, programs: Any, zk: Any) -> None:
        self.came = Counter[str]()
        self.to_lose: list[tuple[str, int]] = []
        """What to drop next on the front door's connection, `request` or `reply`, each after so many other writes."""
        self.losses = 0
        self._waiting = Counter[str]()
        self._counted = Counter[str]()
        self._doomed: Any = None
        self._programs = programs
        self._zk = zk

    async def has_visitor(self, door: str) -> bool:
        comes = self._waiting[door] > 0
        self._waiting[door] -= comes
        return comes

    async def was_counted(self, door: str) -> None:
        self._counted[door] += 1

    async def gave_up(self, _door: str, error: str) -> None:
        raise Failed("gave_up", error=error)

    async def before_request(self, call: Any) -> None:
        if not self.to_lose or call.program != FRONT or not call.is_write:
            return
        part, writes_before = self.to_lose.pop(0)
        if writes_before:
            self.to_lose.insert(0, (part, writes_before - 1))
        elif part == "request":
            self._lose(f"request is lost: {call.step.text}")
        else:
            self._doomed = call

    async def before_reply(self, call: Any) -> None:
        if call is self._doomed:
            self._lose("the reply is lost")

    def _lose(self, note: str) -> None:
        self.losses += 1
        self._programs.history.note(FRONT, note)
        self._programs.proxy.hold(FRONT)
        raise Lose

    def let_in(self, door: str, visitors: int = 1) -> None:
        self.came[door] += visitors
        self._waiting[door] += visitors

    def is_idle(self, *doors: str) -> bool:
        return all(self._counted[door] == self.came[door] for door in doors)

    async def admit_at_front(self, *, is_overtaken: bool) -> None:
        """Admit a visitor at the front door.

        With `is_overtaken`, the back door counts one while the front is first held back.
        """
        programs = self._programs
        programs.history.begin_excerpt()
        self.let_in(FRONT)
        while True:
            await programs.until(lambda: FRONT in programs.proxy.held or self.is_idle(FRONT), "stuck")
            if is_overtaken:
                self.let_in(BACK)
                await programs.wait(lambda: self.is_idle(BACK), OVERTAKES_WITHIN_S)
            programs.proxy.release(FRONT)
            if self.is_idle(FRONT):
                self.to_lose = []
                return
            is_overtaken = False

    async def compare(self, verdict: str) -> None:
        while not self.is_idle(FRONT, BACK):
            counted = self._counted.total()
            await self._programs.until(lambda counted=counted: self._counted.total() > counted, "stuck")
        number = re.match(rb"\d*", (await self._zk.get("/visitors"))[0])
        says = number[0].decode() if number else ""
        if says != str(self.came.total()):
            raise Failed(verdict, total=self.came.total(), says=says or "nothing")


async def check(trial: Any) -> dict[str, Any]:
    from brokerdemo.exercise.referee import running

    faults = list(itertools.product(("request", "reply"), ("", "_other"), (0, 1, 2)))
    trial.rng.shuffle(faults)
    async with running(trial, (), None) as programs, coordination.connect(programs.hosts) as zk:
        await zk.create("/visitors", b"0")
        await zk.create("/counted")
        programs.world = museum = Museum(programs, zk)
        programs.proxy.before_request, programs.proxy.before_reply = museum.before_request, museum.before_reply
        for door in (FRONT, BACK):
            programs.start(door)
        programs.proxy.hold(FRONT, lambda call: "/visitors" in call.paths("set"))
        await museum.admit_at_front(is_overtaken=True)
        await museum.compare("race")
        for door in (FRONT, BACK):
            museum.let_in(door, VISITORS_AT_ONCE)
        await museum.compare("race")
        trial.report("the front door loses requests and replies")
        for lose, other, writes in faults:
            museum.to_lose = [(lose, writes)]
            await museum.admit_at_front(is_overtaken=bool(other))
            await museum.compare(lose + other)
        trial.report("the front door loses its retries, too")
        for losses, is_overtaken in itertools.product(LOST_RETRIES, (False, True)):
            museum.to_lose = list(losses)
            await museum.admit_at_front(is_overtaken=is_overtaken)
            await museum.compare("retry")
    return {"total": museum.came.total(), "lost": museum.losses}
