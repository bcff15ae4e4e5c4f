"""A diary outside of the coordination service. It stops or kills the leader while that is writing a line."""

from collections import Counter
from typing import Any

import trio

from brokerdemo.exercise.texts import Failed

FUNCTION = "lead"
SESSION_TIMEOUT_MS = 1_000
PROGRAMS = ("1", "2", "3")
REJECTED_MAX = 5
LINES = 10


async def call(lead: Any, zk: Any, diary: Any) -> None:
    async def write(epoch: int | None = None) -> bool:
        await trio.sleep(0.005)
        diary("begin_line")  # a leader may stand still here, or die
        return diary("write", epoch)

    await lead(zk, write)


class Diary:
    def __init__(self) -> None:
        self.lines: list[str] = []
        """Who wrote each line."""
        self.leaders = 1
        self.rejected = 0
        self._in_a_row = Counter[str]()
        self.strike: Any = None
        self.victim = ""
        self.is_back = False
        self._epoch = 0
        self._deposed: dict[str, int | None] = {}
        """Leaders of the past, with their epochs."""
        self._last: tuple[str, int | None] = ("", None)

    async def begin_line(self, program: str) -> None:
        if self.strike:
            strike, self.strike, self.victim = self.strike, None, program
            self._deposed.clear()
            strike(program)

    async def write(self, program: str, epoch: int | None) -> bool:
        if epoch is not None and type(epoch) is not int:
            raise ValueError(f"an epoch is a whole number, and not {epoch!r}")
        woke_up = program == self.victim and not self.is_back
        self.is_back = self.is_back or woke_up
        if epoch is not None and epoch < self._epoch:
            self.rejected += 1
            self._in_a_row[program] += 1
            if self._in_a_row[program] == REJECTED_MAX:
                raise Failed("deaf", times=REJECTED_MAX, program=program)
            return False
        leader, its_epoch = self._last
        if leader not in ("", program):
            self._deposed[leader] = its_epoch
            self.leaders += 1
            if woke_up:
                raise Failed("old_leader", old=program, new=leader)
            if program in self._deposed and self._deposed[program] == epoch and program != self.victim:
                raise Failed("two_leaders", old=leader, new=program)
        self._epoch = max(self._epoch, epoch or 0)
        self._last = (program, epoch)
        self._in_a_row[program] = 0
        self.lines.append(program)
        return True


async def check(trial: Any) -> dict[str, Any]:
    from brokerdemo.exercise.processes import running

    diary = Diary()
    faults = ["stood still", "died", "stood still"]
    trial.rng.shuffle(faults)
    async with running(trial, PROGRAMS, diary) as programs:
        why = "No program has become the leader."
        for fault in faults:
            enough = len(diary.lines) + LINES
            await programs.until(lambda enough=enough: len(diary.lines) > enough, "nobody", why=why)
            diary.victim, diary.is_back = "", False
            diary.strike = programs.kill if fault == "died" else programs.pause
            await programs.until(lambda: diary.victim, "nobody", why=why)
            why = f"Program {diary.victim} led, and {fault}."
            enough = len(diary.lines) + LINES
            await programs.until(lambda enough=enough: len(diary.lines) > enough, "nobody", why=why)
            if fault == "died":
                programs.start(diary.victim)
            else:
                programs.resume(diary.victim)
                await programs.until(lambda: diary.is_back, "nobody", why=why)
        enough = len(diary.lines) + LINES
        await programs.until(lambda: len(diary.lines) > enough, "nobody", why=why)
    return {"leaders": diary.leaders, "lines": len(diary.lines), "rejected": diary.rejected}
