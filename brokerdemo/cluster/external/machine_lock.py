"""Keeps this user's drills on one machine from using a cluster at the same time, whatever their state directories.

There is one file lock for each broker's address, because a run that begins while a broker is down does not see all of
them, and because clusters that were made from one container image have the same id. The kernel releases the locks
however the process ends.
"""

import fcntl
import hashlib
import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import trio
lazy import psutil

OWNERS = "BROKERDEMO_DRILL_OWNERS"
"""The variable with the pids of the enclosing runs. A process that was started with `&` may have lost its parent."""


class MachineLock:
    """The file locks of one run. `holder` names the run to those who wait, and `pid` is the process that started it."""

    def __init__(self, directory: Path, holder: str, pid: int) -> None:
        self.enclosing: set[str] = set()
        """The holders that have started this run, as a test that calls `scenario run` has. They would wait for ever."""
        self._directory = directory
        self._holder = holder
        self._pid = pid
        self._held: ExitStack | None = None

    @property
    def is_held(self) -> bool:
        return self._held is not None

    async def acquire(self, addresses: Iterable[str], on_wait: Callable[[str], None]) -> None:
        """Take the locks unless they are held. Call `on_wait` with each holder that is waited for."""
        if self._held is None:
            with ExitStack() as held:
                for address in sorted(addresses):
                    await self._acquire(address, held, on_wait)
                self._held = held.pop_all()

    async def _acquire(self, key: str, held: ExitStack, on_wait: Callable[[str], None]) -> None:
        while True:
            path = self._directory / f"drill-{hashlib.sha256(key.encode()).hexdigest()[:16]}.lock"
            with ExitStack() as attempt:
                attempt.callback(os.close, fd := os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600))
                try:
                    fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
                except BlockingIOError:
                    pid, _, holder = os.pread(fd, 1024, 0).decode(errors="replace").partition(" ")
                    if pid in map(str, _lineage(self._pid)) or pid in os.environ.get(OWNERS, "").split():
                        self.enclosing.add(holder)
                        key += holder  # the runs that one test starts still exclude each other
                        continue
                    on_wait(holder)
                    await trio.to_thread.run_sync(fcntl.flock, fd, fcntl.LOCK_EX, abandon_on_cancel=True)
                if os.fstat(fd).st_nlink:  # or else its holder has deleted this file, and others lock a new one
                    attempt.callback(path.unlink, missing_ok=True)
                    os.ftruncate(fd, 0)
                    os.write(fd, f"{self._pid} {self._holder}".encode())
                    held.push(attempt.pop_all())
                    return

    def release(self) -> None:
        if self._held is not None:
            self._held.close()
            self._held = None


@contextmanager
def as_owner() -> Iterator[None]:
    """Let the runs that this process starts during a block know that they must not wait for it."""
    before = os.environ.get(OWNERS)
    os.environ[OWNERS] = f"{before or ''} {os.getpid()}".strip()
    try:
        yield
    finally:
        os.environ.pop(OWNERS, None)
        os.environ.update({OWNERS: before} if before else {})


def _lineage(pid: int) -> Iterator[int]:
    """Yield a pid, those of its ancestors, and that of its group's leader, which an orphan still knows."""
    with suppress(OSError, psutil.Error):  # a process has exited
        yield from (os.getpgid(pid), pid)
        yield from (parent.pid for parent in psutil.Process(pid).parents())
