"""A service under test, started by `brokers.service(...)` and stopped when its test ends."""

import os
import shlex
import signal
import socket
import stat
import threading
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path

from brokerdemo.common.durations import parse_ms
from brokerdemo.common.redaction import shown_command
from brokerdemo.testing.harness.observation.observer import ClusterObserver
from brokerdemo.testing.harness.observation.waiting import run_in_real_time
from brokerdemo.testing.harness.programs.program import STOPPED, client_access
from brokerdemo.testing.harness.programs.service_runner import OUTPUT, Launch, ServiceRunner


class Service:
    """A program that runs beside a test, in its own process group. Pass it to faults such as `kill_client`.

    The methods block, also in an async test.
    """

    def __init__(
        self,
        command: str | Sequence[str | os.PathLike[str]],
        cluster: ClusterObserver,
        directory: Path,
        *,
        cwd: Path | None,
        env: Mapping[str, str],
    ) -> None:
        self.command = command if isinstance(command, str) else shlex.join(os.fspath(word) for word in command)
        """The command line."""

        def place(launch: Launch) -> Launch:
            return launch._replace(directory=cwd, environment={**launch.environment, **env})

        # A service gets the addresses that the test's own clients use, even if the cluster advertises others.
        runner = ServiceRunner(self.command, directory, lambda **_: client_access(cluster), workspace=place)
        self._program = runner.instance()
        self._output = directory / OUTPUT
        self._crashes: list[str] = []
        self._is_expected_to_run = False
        self._lock = threading.RLock()  # the `explore` marker restarts a service from another thread

    @property
    def pid(self) -> int:
        """The id of the current process."""
        return self._program.pid

    @property
    def exit_code(self) -> int | None:
        """The exit code, None while the service is running, or the negated number of the signal that killed it."""

        async def poll() -> int | None:
            return self._program.exit_code  # trio can reap a process only inside an event loop

        return self._call(poll)

    @property
    def output(self) -> str:
        """Everything that the service has written to stdout and stderr, over all its starts."""
        return self._output.read_text(encoding="utf-8", errors="replace")

    def start(self) -> None:
        """Start the service again. If it is still running, it is killed first."""
        self._note_crash()
        self._call(self._program.start)
        self._is_expected_to_run = True

    def stop(self, within: str = "30s") -> int | None:
        """Send SIGTERM, and SIGKILL if the service is still running after `within`. Return its exit code."""
        self._note_crash()
        self._is_expected_to_run = False
        self._call(partial(self._program.stop, parse_ms(within) / 1000))
        return self.exit_code

    def kill(self) -> None:
        """Send SIGKILL, and wait until the service is gone."""
        self._note_crash()
        self._call(self._program.kill)

    def _note_crash(self) -> None:
        """Record a crash if the service has exited with an error although it should be running.

        An exit by SIGKILL, SIGTERM or SIGINT is not a crash, because the test has probably sent that signal itself.
        """
        if self._is_expected_to_run and self.exit_code not in (None, -signal.SIGKILL, *STOPPED):
            self._is_expected_to_run = False
            self._crashes.append("\n".join(self._describe()))

    def _take_crashes(self) -> list[str]:
        """Return a description of each crash since the last call, with the service's last lines."""
        self._note_crash()
        crashes, self._crashes = self._crashes, []
        return crashes

    def _describe(self) -> list[str]:
        """Return the lines for a failure report: the state of the service, and the end of its output."""
        exit_code = self.exit_code
        state = "was running" if exit_code is None else f"had ended with exit code {exit_code}"
        return [
            f"{shown_command(self.command)} {state}",
            *(f"| {line}" for line in self._program.excerpt().splitlines()),
        ]

    def _call[T](self, work: Callable[[], Awaitable[T]]) -> T:
        with self._lock, ThreadPoolExecutor(1) as thread:  # the caller may be inside an event loop
            return thread.submit(run_in_real_time, work).result()


def own_addresses() -> set[str]:
    """Return the `host:port` of each socket of this process, as a broker sees it."""
    addresses = set()
    for descriptor in map(int, os.listdir("/dev/fd")):
        with suppress(OSError):
            if not stat.S_ISSOCK(os.fstat(descriptor).st_mode):
                continue
            with socket.socket(fileno=os.dup(descriptor)) as copy:
                if isinstance(address := copy.getsockname(), tuple):
                    addresses.add(f"{address[0]}:{address[1]}")
    return addresses
