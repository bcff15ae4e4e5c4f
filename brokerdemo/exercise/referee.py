"""The referee: runs a student's program in several processes, answers their requests, and pauses or kills them.

A program can survive random faults by chance. The referee knows what each process is doing, because every relevant step
is a request to the check or passes through the proxy, so it can inject a fault at the worst moment.

Verdicts do not depend on the load of the machine. Session timeouts are long, and the referee expires a victim's session
itself. Its time limits count only the time in which the processes get to run.
"""

import json
import signal
import socket
import sys
import tempfile
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Literal, NamedTuple

import trio

from brokerdemo.exercise import causes
from brokerdemo.exercise.judge import Trial
from brokerdemo.exercise.texts import Failed
from brokerdemo.testing.harness.zookeeper.proxy import Proxy
from coordination.client.close_session import close_session
from coordination.testing.process import Process
from coordination.testing.server import serve

WITHIN_S = 10
"""A program that makes no progress for this long counts as stuck."""
EXPIRING_TIMEOUT_MAX_MS = 10_000
"""The referee does not expire a session with a longer timeout, because users would not wait that long."""
TICK_S = 0.25
SILENT_S = 2
"""A process must have sent nothing for this long before its current line is reported as the place where it is stuck."""
POSITION_WITHIN_S = 1
WATCHES_WITHIN_S = 2
CLOCKS_DIFFER_S = 600


class _RequestCount(NamedTuple):
    """How many requests a process has sent to the server and the check."""

    requests: int
    changed_at_s: float


class Position(NamedTuple):
    """A process's current line in the student's file. `line` is 0 if there is no such line, or if there are several."""

    line: int
    code: str
    is_running: bool
    """True if the line is executing, False if it waits at an `await`."""


class Programs:
    """The processes that run the student's program during a check, by name.

    `world` simulates their environment. It has a method for each request that a process can send with `ask`, such as
    `async def buy(self, name, *args)`. Its optional `SHOWN` maps the requests that appear in the sequence diagram to
    their labels, such as `{"buy": "buy {0} items"}`.
    """

    def __init__(self, trial: Trial, world: object, hosts: str, folder: Path, nursery: trio.Nursery) -> None:
        self.hosts = hosts
        """The connect string of the coordination server, for the check's own client."""
        self.world = world
        self.history = trial.history
        self.proxy = Proxy(hosts, trial.history, nursery, self._wake)
        self._trial = trial
        self._folder = folder
        self._nursery = nursery
        self._processes: dict[str, Process] = {}
        self._paused: set[str] = set()
        self._starting: set[str] = set()
        self._changed = trio.Event()
        self._clock_ahead_s = trial.rng.uniform(-CLOCKS_DIFFER_S, 0)
        self._clocks_ahead_s: dict[str, float] = {}
        self._unexpired: defaultdict[str, list[int]] = defaultdict(list)
        """The sessions of killed and paused processes whose timeout is too long for the referee to expire them."""
        self._questions = Counter[str]()
        self._positions: dict[str, Position] = {}
        self._request_counts: dict[str, _RequestCount] = {}

    # --- starting processes and injecting faults

    def start(self, name: str, hosts: str = "") -> None:
        """Start a process, or restart it after a kill. Its clock is ahead of the clocks of all earlier processes."""
        here, there = socket.socketpair()
        folder = self._folder / name
        folder.mkdir(exist_ok=True)
        self._clock_ahead_s += CLOCKS_DIFFER_S
        self._clocks_ahead_s[name] = self._clock_ahead_s
        process = Process(
            [
                *(sys.executable, "-u", "-P", "-m", "brokerdemo.exercise.program"),
                *(str(self._trial.file), str(self._trial.exercise.directory / "check.py")),
                hosts or self.proxy.address_for(name),
                *("--folder", str(folder), "--check-fd", str(there.fileno()), f"--clock-ahead-s={self._clock_ahead_s}"),
            ],
            self._trial.output,
        )
        process.start(pass_fds=[there.fileno()])
        there.close()
        self._processes[name] = process
        self._starting.add(name)
        self._nursery.start_soon(self._serve, name, process, trio.SocketStream(trio.socket.from_stdlib_socket(here)))

    async def start_with_newest_ahead(self, names: Sequence[str], has_begun: Callable[[], object]) -> None:
        """Start processes, and hold back the requests of all but the last one until `has_begun()` is true.

        The last process has the highest session id, the highest process id and the latest clock, and gets the lock
        first. This exposes a program that uses one of those values as its fencing token.
        """
        *others, newest = names
        for name in others:
            self.proxy.hold(name)
            self.start(name)
        await self.wait(lambda: all(map(self.history.sessions_of, others)), WITHIN_S)
        self.start(newest)
        await self.wait(has_begun, 2)
        self.proxy.release(*others)

    async def abandon_before_watch(self, name: str) -> bool:
        """Start a process, and kill all others between its first reads and its first watch.

        What the process wants to wait for has then already happened, and nothing else will trigger its watch. Return
        False, without killing any process, if it sets no watch.
        """
        self.proxy.hold(name, lambda call: bool(call.watched))
        self.start(name)
        is_held = await self.wait(lambda: name in self.proxy.held, WATCHES_WITHIN_S)
        if is_held:
            others = sorted(self._processes.keys() - {name})
            for other in others:
                self.kill(other)
            for other in others:
                await self.expire(other)
            for call in self.history.calls[name][-1:]:
                call.step.is_pinned = True
        self.proxy.release(name)
        return is_held

    def pause(self, name: str) -> None:
        self._paused.add(name)
        self._processes[name].pause()
        self._record_fault(name, "is paused")

    def resume(self, name: str) -> None:
        self._paused.discard(name)
        self._unexpired.pop(name, None)
        self._processes[name].resume()
        self.history.note(name, "resumes")

    def kill(self, name: str) -> None:
        self._starting.discard(name)
        self._processes.pop(name).kill()
        self._record_fault(name, "is killed")

    async def strike(self, name: str, fault: Literal["paused", "killed"]) -> None:
        """Pause or kill a process, and expire its sessions as the server would after the session timeout."""
        (self.pause if fault == "paused" else self.kill)(name)
        self._trial.report(f"the session timeout of {name} runs out")
        await self.expire(name)

    async def expire(self, name: str, timeout_max_ms: int = EXPIRING_TIMEOUT_MAX_MS) -> None:
        for session_id in self.history.sessions_of(name):
            session = self.history.sessions.get(session_id)
            if session and session.timeout_ms <= timeout_max_ms:
                del self.history.sessions[session_id]
                self.history.note(name, "its session expires")
                await close_session(self.hosts, session_id, session.password, timeout_s=60)
            else:
                self._unexpired[name].append(session_id)

    def _record_fault(self, name: str, text: str) -> None:
        self.history.begin_excerpt(name)
        self.history.note(name, text)
        self._trial.report(f"{name} {text}")

    def stop(self) -> None:
        """Kill all processes. Nothing that they still report affects the verdict."""
        while self._processes:
            _name, process = self._processes.popitem()
            process.kill()

    # --- waiting

    async def until(self, holds: Callable[[], object], verdict: str, **values: Any) -> None:
        """Wait until `holds()` is true. Raise `Failed` with the verdict if that takes longer than WITHIN_S."""
        if not await self.wait(holds, WITHIN_S):
            raise Failed(verdict, **values, also=self._why_stuck() + self.where_stuck())

    async def wait(self, holds: Callable[[], object], seconds: float) -> bool:
        """Wait until `holds()` is true, for at most `seconds`, and return its final value.

        The start-up time of the processes does not count. After each tick the referee waits for every process to report
        its position, so the limit stretches on a machine that is too busy to run them.
        """
        await self._wait_for(lambda: not self._starting - self._paused or holds())
        for tick in range(round(seconds / TICK_S)):
            with trio.move_on_after(TICK_S):
                await self._wait_for(holds)
                return True
            await self._ask_for_positions()
            if tick * TICK_S == 4:
                self._trial.report(f"still waiting, for up to {seconds:g} s")
        return bool(holds())

    async def polling(self, seconds: float) -> Counter[str]:
        """Return how many requests each program sends during `seconds` in which nothing changes.

        A program may still be finishing its work, so if there are any requests, a second period is measured instead.
        """
        for _ in range(2):
            before = self._requests()
            await self.wait(lambda: False, seconds)
            if self._requests() == before:
                break
        return self._requests() - before

    def _requests(self) -> Counter[str]:
        return Counter({name: len(calls) for name, calls in self.history.calls.items()})

    async def metric(self, name: str) -> int:
        """Return the metric `zk_<name>` from the coordination server's four letter word `mntr`."""
        lines = await self._four_letter_word(b"mntr")
        return int(next(line.split("\t")[1] for line in lines if line.startswith(f"zk_{name}\t")))

    async def has_timed_out(self, name: str) -> bool:
        """Ask the server whether a session in which the process created ephemeral znodes has timed out."""
        sessions = {
            call.session
            for call in self.history.calls[name]
            if any(operation.ephemeral for operation in call.operations)
        }
        lines = await self._four_letter_word(b"dump")
        return any(f"\t{session:#x}" not in lines for session in sessions & self.history.sessions.keys())

    async def _four_letter_word(self, word: bytes) -> list[str]:
        host, _, port = self.hosts.rpartition(":")
        async with await trio.open_tcp_stream(host, int(port)) as stream:
            await stream.send_all(word)
            return b"".join([data async for data in stream]).decode().splitlines()

    def _wake(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    async def _wait_for(self, holds: Callable[[], object]) -> None:
        while not holds():
            await self._changed.wait()

    async def _ask_for_positions(self) -> None:
        running = self._processes.keys() - self._paused - self._starting
        self._positions.clear()
        for name in running:
            self._processes[name].signal(signal.SIGUSR1)
            activity = self._questions[name] + len(self.history.calls[name])
            if name not in self._request_counts or self._request_counts[name].requests != activity:
                self._request_counts[name] = _RequestCount(activity, trio.current_time())
        with trio.move_on_after(POSITION_WITHIN_S):
            await self._wait_for(lambda: (running & self._processes.keys()) - self._paused <= self._positions.keys())

    def _why_stuck(self) -> str:
        unexpired = [session for sessions in self._unexpired.values() for session in sessions]
        history = self.history
        return causes.znode_outlives_its_owner(history) or causes.session_outlasts_the_check(history, unexpired)

    def where_stuck(self) -> str:
        """Return a sentence that names the line at which the program is stuck, or "" if that line is not certain.

        A line is named if a process keeps executing it without sending a request, or if all processes wait at it.
        """
        since_s = trio.current_time() - min(SILENT_S, WITHIN_S / 2)
        silent = [
            position for name, position in self._positions.items() if self._request_counts[name].changed_at_s <= since_s
        ]
        stuck = [position for position in silent if position.is_running]
        if not stuck and len(silent) == len(self._positions) and len(set(silent)) == 1:
            stuck = silent
        return f" Your program is stuck at line {stuck[0].line}: {stuck[0].code}" if stuck and stuck[0].line else ""

    # --- requests from a process to the check

    def token(self, name: str, number: int) -> causes.Token:
        """Describe the fencing token in the request of a process that the `world` is handling, and `SHOWN` lists."""
        ahead_s, sessions = self._clocks_ahead_s[name], self.history.sessions_of(name)
        source = causes.source_of(number, clock_ahead_s=ahead_s, sessions=sessions, pid=self._processes[name].pid)
        return causes.Token(name, source, ahead_s, self.history.steps[-1])

    async def _serve(self, name: str, process: Process, stream: trio.SocketStream) -> None:
        buffer = b""
        with suppress(trio.BrokenResourceError):  # the process was killed
            async with stream:
                while data := await stream.receive_some():
                    *lines, buffer = (buffer + data).split(b"\n")
                    for line in lines:
                        if self._processes.get(name) is not process:
                            return  # a killed process must not act after its session has expired
                        answer = await self._answer(name, *json.loads(line))
                        self._wake()
                        if answer is not None:
                            await stream.send_all(json.dumps(answer).encode() + b"\n")
        if self._processes.get(name) is process:  # the check has not killed it
            raise Failed("ended")

    async def _answer(self, name: str, verb: str, *args: Any) -> tuple[object, str] | None:
        """Handle one request from a process. Return the answer and an error text, or None if it expects no answer."""
        if verb == "started":
            self._starting.discard(name)
        elif verb == "position":
            self._positions[name] = Position(*args)
        elif verb == "advice":
            self._trial.advice[args[0]] = args[1]
        elif verb == "crashed":
            raise Failed("crashed", error=args[0])
        else:
            self._questions[name] += 1
            step = None
            if text := getattr(self.world, "SHOWN", {}).get(verb):
                step = self.history.add(name, type(self.world).__name__.lower(), text.format(*args))
            try:
                answer = await getattr(self.world, verb)(name, *args)
            except ValueError as error:
                return None, str(error)
            if step and answer is not None:
                step.result = "" if answer is True else "rejected" if answer is False else str(answer)
            return answer, ""
        return None


@asynccontextmanager
async def running(trial: Trial, names: Iterable[str], world: object) -> AsyncIterator[Programs]:
    """Start a coordination server and one process for each name, and stop all of them after the block."""
    with serve(options=["--4lw", "mntr,dump"]) as server, tempfile.TemporaryDirectory(prefix="exercise-") as folder:
        async with trio.open_nursery() as nursery:
            programs = Programs(trial, world, server.connect, Path(folder), nursery)
            try:
                for name in names:
                    programs.start(name)
                yield programs
                nursery.cancel_scope.cancel()
            finally:
                programs.stop()
