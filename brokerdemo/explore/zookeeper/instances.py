"""Runs the instances of a program behind the ZooKeeper proxy, and restarts one that a fault has ended."""

import os
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from pathlib import Path

import trio

from brokerdemo.durations import NS_PER_S
from brokerdemo.explore.zookeeper.interference import Interference
from brokerdemo.explore.zookeeper.run import FIRST, ZooKeeperRun
from brokerdemo.explore.zookeeper.server import LazyProxy, Server
from brokerdemo.harness.program import Program

CONNECT_VARIABLE = "ZOOKEEPER_CONNECT"
ABANDONED_NS = 5 * NS_PER_S
"""A session expires after this long without a connection. The timeout that the server grants is much longer."""

NewProgram = Callable[[str, str, Mapping[str, str]], Program]
"""Returns a program, given the name of its output file, its connect string and further environment variables."""


class Instances:
    """The instances of a program in one run. `evict` removes a dead or paused instance from its Kafka groups."""

    def __init__(
        self,
        run: ZooKeeperRun,
        server: Server,
        nursery: trio.Nursery,
        new_program: NewProgram,
        evict: Callable[[], Awaitable[None]],
    ) -> None:
        self._run = run
        self._evict = evict
        self._proxy = LazyProxy(server, run.history, nursery)
        self.programs = {
            name: new_program("output.txt" if name == FIRST else f"output-{number}.txt", *self.access(name, number))
            for number, name in enumerate(run.names, 1)
        }
        self._interference = Interference(run, self._proxy, self.programs[FIRST], nursery, evict)
        self._connected_ns: dict[int, int] = {}
        self._files: object = []

    def access(self, name: str, number: int = 1) -> tuple[str, dict[str, str]]:
        """Return the connect string and the environment variables of an instance, or of another command of the run."""
        address = self._proxy.address_for(name)
        variable = os.environ.get(CONNECT_VARIABLE) or address
        return address, {CONNECT_VARIABLE: variable, "BROKERDEMO_INSTANCE": str(number)}

    async def start(self, *names: str) -> None:
        for name in names:
            await self.close_sessions(name)
            self._run.started(name, time.monotonic_ns())
            await self.programs[name].start()

    async def poll(self, directory: Path, *, ignores_first: bool) -> None:
        """Handle exits and abandoned sessions, and note changed files. The caller may handle instance 1 itself."""
        run, now_ns = self._run, time.monotonic_ns()
        ignored = run.exited | ({FIRST} if ignores_first or run.is_injecting or not run.is_active else set())
        for name, program in self.programs.items():
            if name not in ignored and not run.crash and (code := program.exit_code) is not None:
                await self.close_sessions(name)
                if run.ended(name, code, now_ns):
                    await self._evict()
                    await self.start(name)
        self._connected_ns |= {connection.session: now_ns for connection in self._proxy.connections}
        for session_id in list(run.history.sessions):
            if now_ns > self._connected_ns.setdefault(session_id, now_ns) + ABANDONED_NS:
                await self._proxy.close_session(session_id)
                run.progressed("expiry", now_ns)
        if run.is_used and self._files != (files := _file_versions(directory)):
            self._files = files
            run.progressed("file", now_ns)

    def exit_code(self, *, of_first: bool) -> int | None:
        """Return 0 once all instances have finished, or the exit code of instance 1 if `poll` does not handle it."""
        if of_first or not self._run.is_active:
            return self.programs[FIRST].exit_code
        return 0 if len(self._run.exited) == len(self.programs) else None

    def last_output(self) -> str:
        """Return the last output of the instance that crashed, or else of instance 1."""
        return self.programs[self._run.crash.instance if self._run.crash else FIRST].last_output()

    async def stop(self, within_s: float) -> None:
        """Send SIGTERM to all instances, kill them after `within_s`, and end their sessions."""
        self._run.stopped_ns, self._run.is_injecting = time.monotonic_ns(), False
        self._proxy.before_request = self._proxy.before_reply = None
        async with trio.open_nursery() as nursery:
            for program in self.programs.values():
                nursery.start_soon(program.stop, within_s)
        for name in self.programs:
            await self.close_sessions(name)

    async def close_sessions(self, name: str) -> None:
        for session_id in self._run.history.sessions_of(name):
            await self._proxy.close_session(session_id)


def _file_versions(directory: Path) -> list[tuple[Path, int, int]]:
    with suppress(OSError):
        return [(path, (stat := path.lstat()).st_mtime_ns, stat.st_size) for path in directory.rglob("*")]
    return []  # a file has just been renamed, which is a change too
