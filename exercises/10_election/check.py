"""Simulates the diary that the leader writes to, and pauses or kills the leader while it writes a line."""

from collections import Counter
from typing import Any, ClassVar

import trio

import coordination
from brokerdemo.common.plurals import plural
from brokerdemo.exercise.causes import Token, tokens_are_unordered
from brokerdemo.exercise.texts import Failed

FUNCTION = "lead"
SESSION_TIMEOUT_MS = 10_000
PROGRAMS = ("Program 1", "Program 2", "Program 3")
REJECTED_MAX = 5
LINES = 5
STEPS_DOWN_WITHIN_S = 3
WINNERS = ("newest", "newest", "oldest", "newest", "oldest")
"""Which candidate is to win each election. An old one that follows a newer one exposes an epoch chosen too early."""
WINS_WITHIN_S = 1
"""A fair election does not let the newest candidate win, so the others are held back for no longer than this."""


async def call(lead: Any, zk: Any, diary: Any) -> None:
    session = zk.session_id

    async def write(epoch: int | None = None) -> bool:
        await trio.sleep(0.005)
        diary("begin_line")  # the leader may be paused or killed here
        return diary("write", epoch, zk.state is coordination.ConnectionState.LOST or zk.session_id != session)

    await lead(zk, write)


class Diary:
    SHOWN: ClassVar = {"write": "write (epoch {0})"}

    def __init__(self, programs: Any) -> None:
        self.lines = 0
        self.leaders = 0
        self.rejected = 0
        self.fault = ""
        """The fault to inject into the next program that begins a line: `paused` or `killed`."""
        self.victim = ""
        self.is_back = False
        """Whether the paused program has resumed and tried to write its line."""
        self._ignored = Counter[str]()
        """For each program, the consecutive rejected writes since its client noticed that the session had expired."""
        self.leader = ""
        self._epoch: int | None = None
        self._newest: Token
        """Where that epoch came from."""
        self._deposed: dict[str, int | None] = {}
        """The programs that were replaced as leader since the last fault, and their epochs."""
        self._programs = programs

    async def begin_line(self, program: str) -> None:
        if self.fault and self._programs.history.sessions_of(program):
            fault, self.fault, self.victim = self.fault, "", program
            self._deposed.clear()
            await self._programs.strike(program, fault)

    async def write(self, program: str, epoch: int | None, knows_of_expiry: bool) -> bool:
        if epoch is not None and type(epoch) is not int:
            raise ValueError(f"an epoch must be a whole number, not {epoch!r}")
        is_stale = not self._programs.history.sessions_of(program)
        self.is_back |= program == self.victim
        involved = (program, self.leader)
        if epoch is not None and self._epoch is not None and epoch < self._epoch:
            if not is_stale and not self._ignored[program]:
                about = {"program": program, "epoch": epoch, "old": self.leader, "newest": self._epoch}
                cause = tokens_are_unordered(self._programs.history, self._programs.token(program, epoch), self._newest)
                raise Failed("low_epoch", **about, involved=involved, also=cause)
            self.rejected += 1
            self._ignored[program] += knows_of_expiry
            if self._ignored[program] == REJECTED_MAX:
                raise Failed("deaf", times=REJECTED_MAX, program=program, involved=involved)
            return False
        if program != self.leader:
            if is_stale:
                raise Failed("old_leader", old=program, new=self.leader, involved=involved)
            if program != self.victim and self._deposed.get(program, "none") == epoch:
                raise Failed("two_leaders", old=self.leader, new=program, involved=involved)
            self._deposed[self.leader] = self._epoch
            self.leaders += 1
        self.leader = program
        if epoch is not None:
            self._epoch, self._newest = epoch, self._programs.token(program, epoch)
        self._ignored[program] = 0
        self.lines += 1
        return True


async def check(trial: Any) -> dict[str, Any]:
    from brokerdemo.exercise.referee import running

    faults = ["paused", *trial.rng.sample(["killed", "killed", "killed", "paused"], 4)]
    async with running(trial, (), None) as programs:
        programs.world = diary = Diary(programs)

        async def until_more_lines(why: str) -> None:
            for _ in range(LINES):
                await programs.until(lambda lines=diary.lines: diary.lines > lines, "nobody", why=why)

        await programs.start_with_newest_ahead(PROGRAMS, lambda: diary.lines)
        why = "No program has been killed or paused."
        by_age = list(PROGRAMS)  # in the order in which they last called `lead`
        for fault, winner in zip(faults, WINNERS, strict=True):
            await until_more_lines(why)
            candidates = [program for program in by_age if program != diary.leader]
            loser = candidates[0] if winner == "newest" else candidates[-1]
            programs.proxy.hold(loser)
            diary.victim, diary.is_back, diary.fault = "", False, fault
            await programs.until(lambda: diary.victim, "nobody", why=why)
            await programs.wait(lambda: diary.leader != diary.victim, WINS_WITHIN_S)
            programs.proxy.release(loser)
            by_age.sort(key=lambda program: program == diary.victim)
            why = f"{diary.victim} was the leader, and was {fault}."
            await until_more_lines(why)
            if fault == "killed":
                programs.start(diary.victim)
            else:
                programs.resume(diary.victim)
                await programs.until(lambda: diary.is_back, "nobody", why=why)
                await programs.wait(lambda: trial.history.sessions_of(diary.victim), STEPS_DOWN_WITHIN_S)
        await until_more_lines(why)
        last = trial.rng.choice([program for program in PROGRAMS if program != diary.leader])
        await programs.strike(last, "killed")
        if await programs.abandon_before_watch(last):
            await until_more_lines(f"The other programs were killed just before {last} set its watch.")
    return {"leaders": diary.leaders, "lines": diary.lines, "rejected": plural(diary.rejected, "late line")}
