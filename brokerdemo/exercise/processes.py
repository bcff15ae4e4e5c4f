"""The processes that run a student's program. A check answers their questions, and stops or kills them meanwhile.

A test that breaks something at random can be passed by luck. A check knows instead what each process is doing, because
every step that counts is a question to it, and so it can choose the worst moment.
"""

import json
import signal
import socket
import sys
import tempfile
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import trio

from brokerdemo.exercise.judge import Trial
from brokerdemo.exercise.texts import Failed
from coordination.testing.process import Process
from coordination.testing.server import serve

WITHIN_S = 10
"""A wait that takes longer never ends: no right program needs a tenth of it, also on a busy machine."""
TELL_LINE_WITHIN_S = 2
CLOCKS_DIFFER_S = 600


class Programs:
    """Processes by name. `world` has a method for each question: `async def buy(self, name, *args)`."""

    def __init__(self, trial: Trial, world: object, hosts: str, folder: Path, nursery: trio.Nursery) -> None:
        self.hosts = hosts
        """Connects to the coordination server."""
        self._trial = trial
        self.world = world
        self._folder = folder
        self._nursery = nursery
        self._processes: dict[str, Process] = {}
        self._paused: set[str] = set()
        self._starting: set[str] = set()
        self._asked = trio.Event()
        self._service_error = ""
        """The last error of the coordination service that the program did not handle."""
        self._reached: list[tuple[int, str]] = []

    def start(self, name: str, hosts: str = "") -> None:
        """Start a process, or start it again after its death. `hosts` may be a proxy's address."""
        here, there = socket.socketpair()
        folder = self._folder / name
        folder.mkdir(exist_ok=True)
        ahead_s = self._trial.rng.uniform(-CLOCKS_DIFFER_S, CLOCKS_DIFFER_S)
        process = Process(
            [
                *(sys.executable, "-P", "-m", "brokerdemo.exercise.program"),
                *(str(self._trial.file), str(self._trial.exercise.directory / "check.py"), hosts or self.hosts),
                *("--folder", str(folder), "--check-fd", str(there.fileno()), "--clock-ahead-s", str(ahead_s)),
            ],
            self._trial.output,
        )
        process.start(pass_fds=[there.fileno()])
        there.close()
        self._processes[name] = process
        self._starting.add(name)
        self._nursery.start_soon(self._serve, name, process, trio.SocketStream(trio.socket.from_stdlib_socket(here)))

    def pause(self, name: str) -> None:
        self._paused.add(name)
        self._processes[name].pause()

    def resume(self, name: str) -> None:
        self._paused.discard(name)
        self._processes[name].resume()

    def kill(self, name: str) -> None:
        self._starting.discard(name)
        self._processes.pop(name).kill()

    def stop(self) -> None:
        for process in self._processes.values():
            process.kill()

    async def until(self, holds: Callable[[], object], verdict: str, **values: object) -> None:
        """Wait for what the processes do next; Failed with the verdict if it does not come.

        The time that Python takes to start does not count, because it says nothing about the program.
        """
        while self._starting - self._paused and not holds():
            await self._asked.wait()
        with trio.move_on_after(WITHIN_S):
            while not holds():
                await self._asked.wait()
            return
        raise Failed(verdict, **values, also=await self._why_stuck())

    async def metric(self, name: str) -> int:
        """A metric of the coordination server, by its name in the four letter word `mntr`."""
        host, _, port = self.hosts.rpartition(":")
        async with await trio.open_tcp_stream(host, int(port)) as stream:
            await stream.send_all(b"mntr")
            answer = b"".join([data async for data in stream]).decode()
        return int(next(line.split("\t")[1] for line in answer.splitlines() if line.startswith(f"zk_{name}\t")))

    async def _why_stuck(self) -> str:
        """The line at which most processes are, and the last error that the program left to the check."""
        running = self._processes.keys() - self._paused
        for name in running:
            self._processes[name].signal(signal.SIGUSR1)
        with trio.move_on_after(TELL_LINE_WITHIN_S):
            while len(self._reached) < len(running):
                await self._asked.wait()
        also = f" The last error was {self._service_error}." * bool(self._service_error)
        for (line, code), _ in Counter(at for at in self._reached if at[0]).most_common(1):
            also += f" Your program has reached line {line} and does not go on: {code}"
        return also

    async def _serve(self, name: str, process: Process, stream: trio.SocketStream) -> None:
        buffer = b""
        with suppress(trio.BrokenResourceError):
            async with stream:
                while data := await stream.receive_some():
                    *lines, buffer = (buffer + data).split(b"\n")
                    for line in lines:
                        verb, *args = json.loads(line)
                        answer = None
                        if verb == "started":
                            self._starting.discard(name)
                        elif verb == "reached":
                            self._reached.append((args[0], args[1]))
                        else:
                            answer = await self._answer(name, verb, args)
                        self._asked.set()
                        self._asked = trio.Event()
                        if answer is not None:
                            await stream.send_all(
                                json.dumps(answer).encode() + b"\n"
                            )  # fails if it was killed just now
        if self._processes.get(name) is process:  # the check has not killed it
            raise Failed("ended")

    async def _answer(self, name: str, verb: str, args: list[object]) -> tuple[object, str]:
        """The answer to a question, and an error."""
        if verb == "crashed":
            raise Failed("crashed", error=args[0])
        if verb == "service_error":
            self._service_error = str(args[0])
            return None, ""
        try:
            return await getattr(self.world, verb)(name, *args), ""
        except ValueError as error:
            return None, str(error)


@asynccontextmanager
async def running(trial: Trial, names: Iterable[str], world: object) -> AsyncIterator[Programs]:
    """Run the program in a process for each name until the end of the block, with a coordination server."""
    with serve(options=["--4lw", "mntr"]) as server, tempfile.TemporaryDirectory(prefix="exercise-") as folder:
        async with trio.open_nursery() as nursery:
            programs = Programs(trial, world, server.connect, Path(folder), nursery)
            try:
                for name in names:
                    programs.start(name)
                yield programs
                nursery.cancel_scope.cancel()
            finally:
                programs.stop()
