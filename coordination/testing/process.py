"""A child process that tests can start, pause, kill and restart.

The child does not outlive its parent. It is stopped at interpreter exit, and a guard ends it if the parent is killed.
"""

import atexit
import os
import select
import subprocess
from collections.abc import Sequence
from pathlib import Path
from signal import SIGCONT, SIGSTOP, Signals

from coordination.process_guard import ProcessGuard

READY_TIMEOUT_S = 20.0
STOP_TIMEOUT_S = 10.0
# How many trailing bytes of a failed child's output to include in the error.
QUOTED_BYTES = 2000


class ServerDied(Exception):
    """A server exited before it was ready, or did not become ready in time. The message includes its output."""


class Process:
    """A restartable child process whose output is written to a file.

    Args:
        command: The program and its arguments.
        output: The file to which stdout and stderr are appended.

    Attributes:
        command: The program and its arguments.
        output: The file to which stdout and stderr are appended.
    """

    def __init__(self, command: Sequence[str], output: Path) -> None:
        self.command = list(command)
        self.output = output
        self._child: subprocess.Popen[bytes] | None = None
        self._guard = ProcessGuard()

    @property
    def pid(self) -> int:
        """The process id from the most recent start. Raises RuntimeError if the process was never started."""
        if self._child is None:
            raise RuntimeError("not running")
        return self._child.pid

    @property
    def is_running(self) -> bool:
        """True if the process has been started and has not exited. A paused process counts as running."""
        return not self.ended_within(0)

    def start(self, *, pass_fds: Sequence[int] = (), extra: Sequence[str] = ()) -> None:
        """Start the process without waiting for it to become ready.

        Args:
            pass_fds: File descriptors for the child to inherit.
            extra: Arguments to append to `command` for this start only.

        Raises:
            RuntimeError: The process is already running.
        """
        if self.is_running:
            raise RuntimeError(f"already running as {self.pid}")
        atexit.register(self.stop)
        with self.output.open("ab") as output, self._guard.starting() as announce:
            self._child = subprocess.Popen(
                [*self.command, *extra],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                pass_fds=tuple(pass_fds),
                start_new_session=True,
                preexec_fn=announce,
            )

    def start_until_ready(self, *arguments: str) -> str:
        """Start the process and wait until it writes a line to a readiness pipe.

        Args:
            *arguments: Appended to `command`, followed by the number of the pipe's file descriptor.

        Returns:
            The line that the process wrote.

        Raises:
            ServerDied: The process exited first, or wrote nothing within 20 seconds.
        """
        ready, ready_fd = os.pipe()  # the child gets the write end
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
        """Wait up to `seconds` for the process to exit, and return whether it did."""
        if self._child is None:
            return True
        try:
            self._child.wait(seconds)
        except subprocess.TimeoutExpired:
            return False
        self._guard.release()
        return True

    def signal(self, number: Signals) -> None:
        """Send a signal to the process, if it is running."""
        if self.is_running:
            os.kill(self.pid, number)

    def kill(self) -> None:
        """Send SIGKILL and wait for the process to exit."""
        if self._child is not None:
            self._child.kill()
            self._child.wait()
            self._guard.release()

    def pause(self) -> None:
        """Suspend the process with SIGSTOP."""
        self.signal(SIGSTOP)

    def resume(self) -> None:
        """Resume a paused process with SIGCONT."""
        self.signal(SIGCONT)

    def stop(self) -> int | None:
        """Stop the process with SIGTERM, followed by SIGKILL if it is still running after 10 seconds.

        Returns:
            The exit status, or None if the process was never started.
        """
        atexit.unregister(self.stop)
        child = self._child
        if child is None:
            return None
        if self.is_running:
            child.send_signal(SIGCONT)  # a stopped process does not react to SIGTERM
            child.terminate()
            if not self.ended_within(STOP_TIMEOUT_S):
                self.kill()
        return child.wait()

    def died(self, what: str) -> ServerDied:
        """Kill the process, and return a ServerDied error with the message `what` and the end of the
        process's output.
        """
        self.kill()
        output = self.output.read_bytes()[-QUOTED_BYTES:].decode(errors="replace") if self.output.exists() else ""
        status = self._child.returncode if self._child is not None else None
        return ServerDied(f"{what} (exit status {status}): {' '.join(self.command[:6])} ...\n{output}")


def environment_path(variable: str, default: Path) -> Path:
    """Return the path in an environment variable, or `default` if it is unset.

    As in the XDG specification, an empty or relative value counts as unset.
    """
    value = os.environ.get(variable, "")
    return Path(value) if value.startswith("/") else default
