"""A child process that serves a port: start it, wait for it, kill it, start it again.

A child does not outlive its parent: it is stopped at exit, and on Linux the kernel kills it if the parent is killed.
The latter needs the program setpriv, and a start from the main thread, because the kernel ties the child to the thread.
"""

import atexit
import os
import select
import shutil
import subprocess
import sys
import threading
from collections.abc import Sequence
from pathlib import Path
from signal import SIGCONT, SIGSTOP, Signals

READY_TIMEOUT_S = 20.0
STOP_TIMEOUT_S = 10.0
# The part of a failed child's output that the error quotes.
QUOTED_BYTES = 2000


class ServerDied(Exception):
    """A server ended before it was ready. The message quotes its output."""


class Process:
    """A child process with its output in a file. `start` may be called again after its end."""

    def __init__(self, command: Sequence[str], output: Path) -> None:
        self.command = list(command)
        self.output = output
        self._child: subprocess.Popen[bytes] | None = None
        atexit.register(self.stop)

    @property
    def pid(self) -> int:
        if self._child is None:
            raise RuntimeError("not running")
        return self._child.pid

    @property
    def is_running(self) -> bool:
        return self._child is not None and self._child.poll() is None

    def start(self, *, pass_fds: Sequence[int] = (), extra: Sequence[str] = ()) -> None:
        if self.is_running:
            raise RuntimeError(f"already running as {self.pid}")
        guard: list[str] = []
        setpriv = shutil.which("setpriv") if sys.platform == "linux" else None
        if setpriv and threading.current_thread() is threading.main_thread():
            guard = [setpriv, "--pdeathsig", "KILL", "--"]
        with self.output.open("ab") as output:
            self._child = subprocess.Popen(
                [*guard, *self.command, *extra],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                pass_fds=tuple(pass_fds),
                start_new_session=True,
            )

    def start_until_ready(self, *arguments: str) -> str:
        """Start the child with a pipe as its last argument. Return the line that it writes there when it is ready."""
        ready, ready_fd = os.pipe()  # the second end is for the child
        with open(ready) as reader:
            try:
                self.start(pass_fds=[ready_fd], extra=[*arguments, str(ready_fd)])
            finally:
                os.close(ready_fd)
            if not select.select([reader], [], [], READY_TIMEOUT_S)[0]:
                raise self.died(f"it was not ready within {READY_TIMEOUT_S:g} s")
            line = reader.readline()
        if not line:
            raise self.died("it ended before it was ready")
        return line

    def ended_within(self, seconds: float) -> bool:
        """Wait for the end of the child for at most `seconds`, and tell whether it came."""
        if self._child is None:
            return True
        try:
            self._child.wait(seconds)
        except subprocess.TimeoutExpired:
            return False
        return True

    def signal(self, number: Signals) -> None:
        if self._child is not None:
            self._child.send_signal(number)

    def kill(self) -> None:
        """Send SIGKILL and wait for the end of the process."""
        if self._child is not None:
            self._child.kill()
            self._child.wait()

    def pause(self) -> None:
        self.signal(SIGSTOP)

    def resume(self) -> None:
        self.signal(SIGCONT)

    def stop(self) -> int | None:
        """Send SIGTERM, and SIGKILL if that is not enough. Return the exit status, or None if it never ran."""
        atexit.unregister(self.stop)
        child = self._child
        if child is None:
            return None
        if child.poll() is None:
            child.send_signal(SIGCONT)  # a stopped process does not react to SIGTERM
            child.terminate()
            if not self.ended_within(STOP_TIMEOUT_S):
                self.kill()
        return child.wait()

    def died(self, what: str) -> ServerDied:
        """Return the error for a child that did not start, with the end of its output."""
        self.kill()
        output = self.output.read_bytes()[-QUOTED_BYTES:].decode(errors="replace") if self.output.exists() else ""
        status = self._child.returncode if self._child is not None else None
        return ServerDied(f"{what} (exit status {status}): {' '.join(self.command[:6])} ...\n{output}")


def environment_path(variable: str, default: Path) -> Path:
    """Return a directory from an environment variable.

    An empty or relative value counts as unset (source: XDG rules).
    """
    value = os.environ.get(variable, "")
    return Path(value) if value.startswith("/") else default
