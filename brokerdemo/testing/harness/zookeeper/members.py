"""The processes of the `zookeeper` fixture's ensemble: finds them by role, signals them, and waits for elections."""

import asyncio
import inspect
import shutil
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

import trio

from brokerdemo.cluster.processes.coordination_server import INIT_TICKS, SYNC_TICKS, TICK_MS
from brokerdemo.common.durations import format_ms, parse_ms
from brokerdemo.kafka.client import real_time as time
from brokerdemo.testing.harness.control.asyncio_bridge import in_asyncio
from brokerdemo.testing.harness.observation.waiting import NotInTime
from coordination.testing import apache, server

_POLL_S = 0.02
_LEADING = ("leader", "standalone")
SETTLES_WITHIN = "30s"


class Members:
    """The members of an ensemble by id. The ids begin at 1, and observers have the highest."""

    def __init__(self, processes: Iterable[apache.Member], voters: int) -> None:
        self._processes = dict(enumerate(processes, 1))
        self._voters = voters
        self._paused: set[int] = set()
        self.note_fault: Callable[[str], None] = lambda text: None
        self.has_lost_data = False
        """True if a member has lost its disk, and the test's chroot may not have been created again yet."""

    def logs(self) -> dict[str, Path]:
        """Return the log of each member, by a name for its copy."""
        return {f"member-{member}": process.output for member, process in self._processes.items()}

    def states(self) -> dict[int, str]:
        """Return each member's role, or else `dead`, `paused`, `looking` or `read-only`."""
        return {
            member: self._fault_of(member) or process.mode() or "looking" for member, process in self._processes.items()
        }

    def _fault_of(self, member: int) -> str:
        if not self._processes[member].is_running:
            return "dead"
        return "paused" if member in self._paused else ""

    def describe(self) -> str:
        return ", ".join(f"member {member}: {state}" for member, state in self.states().items())

    @property
    def has_quorum(self) -> bool:
        """True if a majority of the voters is neither dead nor paused."""
        return 2 * sum(not self._fault_of(member) for member in range(1, self._voters + 1)) > self._voters

    def at_port(self, port: int | None) -> int | None:
        """Return the member that has this client port, unless it is dead."""
        for member, process in self._processes.items():
            if process.port == port and process.is_running:
                return member
        return None

    def responsive_hosts(self) -> str:
        """Return the connect string of all members, with the dead and paused ones last."""
        return ",".join(self._processes[member].connect for member in sorted(self._processes, key=self._fault_of))

    def leader(self, within: str = SETTLES_WITHIN) -> int:
        """Wait until one member leads and all others serve, apart from dead and paused ones. Return the leader."""

        def elected() -> int | None:
            states = self.states()
            leaders = [member for member, state in states.items() if state in _LEADING]
            is_settled = {"looking", "read-only"}.isdisjoint(states.values())
            # A leader that has been replaced during a pause, or has lost its quorum, keeps its role for a moment.
            return leaders[0] if len(leaders) == 1 and is_settled and self.has_quorum else None

        return poll(elected, "a leader of the ensemble", within, self)

    def select(self, target: object, chosen: Collection[int] = ()) -> list[int]:
        """Return the members that a target names. A role selects one member that is not already `chosen`."""
        word = str(target).removeprefix("coordination-").removeprefix("coordination:")  # as `brokers` spells them
        if word in ("all", "coordination"):
            return list(self._processes)
        if word == "dead":
            return [member for member in self._processes if self._fault_of(member) == "dead"]
        if word.isdecimal() and int(word) in self._processes:
            return [int(word)]
        if word not in ("leader", "follower", "observer"):
            raise ValueError(
                f"{target!r} is not a member of the ensemble: "
                f"use 1 to {len(self._processes)}, 'leader', 'follower', 'observer', 'dead', 'all' or a client"
            )
        if not self.has_quorum:
            raise ValueError(f"there is no {word} without a quorum ({self.describe()}): use an id or 'all'")
        leader = self.leader()
        if word == "leader":
            return [leader]
        for member, state in self.states().items():
            if state == word and member not in chosen:
                return [member]
        raise ValueError(f"there is no {'further ' if chosen else ''}{word} ({self.describe()})")

    def kill(self, members: Iterable[int], *, lose_disk: bool = False) -> None:
        for member in members:
            process = self._processes[member]
            self.note_fault(f"kill member {member}{', and delete its data' if lose_disk else ''}")
            process.kill()
            self._paused.discard(member)
            if lose_disk:  # `myid` stays, because a deployment writes it with the configuration
                shutil.rmtree(process.data_dir / "version-2", ignore_errors=True)
                self.has_lost_data = True

    def pause(self, member: int) -> None:
        if self._fault_of(member) == "dead":
            raise ValueError(f"member {member} cannot be paused, because it is dead: restart it first")
        self.note_fault(f"pause member {member}")
        self._processes[member].pause()
        self._paused.add(member)

    def resume(self, members: Iterable[int]) -> None:
        """Resume the members that are paused. If there is a quorum, wait until the ensemble serves."""
        for member in members:
            if member in self._paused:
                self.note_fault(f"resume member {member}")
            self._processes[member].resume()
            self._paused.discard(member)
        if self.has_quorum:
            self.leader()

    def revive(self, members: list[int]) -> None:
        """Start the members that are dead, and then continue as `resume` does."""
        for member in members:
            if not self._processes[member].is_running:
                self.note_fault(f"start member {member}")
                self._processes[member].start()
        self.resume(members)
        for member in members:
            if not self._processes[member].is_running:
                raise self._processes[member].died(f"member {member} did not start")


def poll[T](result_of: Callable[[], T | None], what: str, within: str, members: Members | None) -> T:
    """Return the first true result of a function. Raise NotInTime, with the states of the members, after `within`."""
    __tracebackhide__ = True
    within_ms = parse_ms(within)
    deadline = time.monotonic() + within_ms / 1000
    while not (result := result_of()):
        if time.monotonic() > deadline:
            error = _not_in_time(what, within_ms, members)
            # The wait cannot fail any sooner, because a thread or another process may still make its condition true.
            if in_asyncio() or trio.lowlevel.in_trio_task():
                advice = "no other task of the test ran during this wait; use: await zookeeper.until_async(...)"
                error.args = (f"{error}\n{advice}",)
            raise error
        time.sleep(_POLL_S)
    return result


async def poll_async(holds: Callable[[], object], what: str, within: str, members: Members | None) -> None:
    """Wait as `poll` does for a condition that may be async, under trio or asyncio."""
    __tracebackhide__ = True
    within_ms, sleep = parse_ms(within), asyncio.sleep if in_asyncio() else trio.sleep
    deadline = time.monotonic() + within_ms / 1000
    while not (await result if inspect.isawaitable(result := holds()) else result):
        if time.monotonic() > deadline:
            raise _not_in_time(what, within_ms, members)
        await sleep(_POLL_S)


def _not_in_time(what: str, within_ms: float, members: Members | None) -> NotInTime:
    error = NotInTime(what, within_ms, [])
    states = f" ({members.describe()})" if members else ""
    error.args = (f"waited {format_ms(within_ms)} for {what}{states}",)  # there is no event log to quote
    return error


@contextmanager
def running(voters: int, observers: int) -> Iterator[tuple[str, Members]]:
    """Run an ensemble with the time limits of `brokerdemo up`, and yield its connect string and its members."""
    settings = {"initLimit": str(INIT_TICKS), "syncLimit": str(SYNC_TICKS), "readonlymode.enabled": "true"}
    with apache.ensemble(
        voters, observers=observers, tick_time_ms=TICK_MS, settings=settings, program=server.member_command
    ) as ensemble:
        yield ensemble.connect, Members(ensemble.members, voters)
        ensemble.kill()  # its data is deleted next
