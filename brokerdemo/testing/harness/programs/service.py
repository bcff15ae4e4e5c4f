"""A service under test, started by `brokers.service(...)` and stopped when its test ends."""

import os
import shlex
import signal
import threading
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from brokerdemo.common.durations import parse_ms
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.redaction import shown_command
from brokerdemo.testing.harness.control.cluster import Cluster
from brokerdemo.testing.harness.observation.waiting import run_in_real_time
from brokerdemo.testing.harness.programs.program import STOPPED, client_access
from brokerdemo.testing.harness.programs.service_rejections import ServiceRejections
from brokerdemo.testing.harness.programs.service_runner import OUTPUT, Launch, ServiceRunner

CRASHED, REJECTED = "crashed", "rejected"
_NO_CRASH = (-signal.SIGKILL, *STOPPED)
"""An exit by SIGKILL, SIGTERM or SIGINT is not a crash, because the test has probably sent that signal itself."""


@dataclass(slots=True)
class ServiceFailure:
    """A crash of a service, or its rejection by the brokers."""

    name: str
    """The name by which a test can accept it."""
    text: str
    is_expected: bool = False
    """True if the test has learned of the exit through `exit_code`."""


class Service:
    """A program that runs beside a test, in its own process group. Pass it to faults such as `kill_client`.

    The methods block, also in an async test.
    """

    def __init__(
        self,
        command: str | Sequence[str | os.PathLike[str]],
        cluster: Cluster,
        directory: Path,
        *,
        cwd: Path | None,
        env: Mapping[str, str],
        accept: str | Sequence[str] = (),
    ) -> None:
        self.command = command if isinstance(command, str) else shlex.join(os.fspath(word) for word in command)
        """The command line."""

        def place(launch: Launch) -> Launch:
            return launch._replace(directory=cwd, environment={**launch.environment, **env})

        # A service gets the addresses that the test's own clients use, even if the cluster advertises others.
        runner = ServiceRunner(self.command, directory, lambda **_: client_access(cluster), workspace=place)
        self._program = runner.instance()
        self._output = directory / OUTPUT
        self._secrets = self._program.secrets
        self._cluster = cluster
        self._accepted = _parse_accepted(accept)
        self._failures: list[ServiceFailure] = []
        self._crash: ServiceFailure | None = None
        """The crash of the current process, if it has been noticed."""
        self._rejections: ServiceRejections | None = None
        """None once there is nothing left to find out."""
        self._is_expected_to_run = False
        self._lock = threading.RLock()  # the `explore` marker restarts a service from another thread

    @property
    def pid(self) -> int:
        """The id of the current process."""
        return self._program.pid

    @property
    def exit_code(self) -> int | None:
        """The exit code, None while the service is running, or the negated number of the signal that killed it.

        A test that has read an exit code here expects that exit, and does not fail because of it.
        """
        if (code := self._poll()) is not None:
            self._note_crash()
            if self._crash:
                self._crash.is_expected = True
            self._rejections = None
        return code

    def _poll(self) -> int | None:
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
        if REJECTED not in self._accepted | self._cluster._accepted:  # the second are those of the marker `brokers`
            self._rejections = ServiceRejections(self._program, self._cluster, self._call(self._cluster.now))
        self._call(self._program.start)
        self._crash = None
        self._is_expected_to_run = True

    def stop(self, within: str = "30s") -> int | None:
        """Send SIGTERM, and SIGKILL if the service is still running after `within`. Return its exit code."""
        self._note_crash()
        self._is_expected_to_run = False
        self._call(partial(self._program.stop, parse_ms(within) / 1000))
        return self._poll()

    def kill(self) -> None:
        """Send SIGKILL, and wait until the service is gone."""
        self._note_crash()
        self._call(self._program.kill)

    def _note_crash(self) -> None:
        """Record a crash if the service has exited with an error although it should be running."""
        if self._is_expected_to_run and self._poll() not in (None, *_NO_CRASH):
            self._is_expected_to_run = False
            self._crash = ServiceFailure(CRASHED, "a service crashed: " + "\n".join(self._describe()))
            self._failures.append(self._crash)

    async def _raise_if_rejected(self, *, has_ended: bool = False) -> None:
        """Raise AssertionError, once, if the brokers have rejected the service.

        Pass `has_ended` only after the test, which until then may be waiting for a crash or a recovery.
        """
        rejections = self._rejections
        if rejections is None or rejections.is_at_work or self._program.exit_code in _NO_CRASH:
            self._rejections = None
        elif error := await rejections.error(has_ended=has_ended):
            self._rejections = None
            self._failures.insert(0, ServiceFailure(REJECTED, f"{shown_command(self.command)}: {error}"))
            raise AssertionError(self._failures[0].text)

    def _take_failures(self) -> list[ServiceFailure]:
        """Return what has gone wrong during a test, unless the service's `accept` names it."""
        self._note_crash()
        if self._rejections:
            # A rejection is among the failures below, and the cleanup reports a cluster that does not answer.
            with suppress(AssertionError, ClusterError, OSError):
                self._call(partial(self._raise_if_rejected, has_ended=True))
            self._rejections = None  # the rejections of a later test may be those of its own clients
        failures, self._failures = self._failures, []
        return [failure for failure in failures if failure.name not in self._accepted]

    def _describe(self) -> list[str]:
        """Return the lines for a failure report: the state of the service, and the end of its output."""
        exit_code = self._poll()
        state = "was running" if exit_code is None else f"had ended with exit code {exit_code}"
        return [
            f"{shown_command(self.command)} {state}",
            *(f"| {line}" for line in self._program.excerpt().splitlines()),
        ]

    def _call[T](self, work: Callable[[], Awaitable[T]]) -> T:
        with self._lock, ThreadPoolExecutor(1) as thread:  # the caller may be inside an event loop
            return thread.submit(run_in_real_time, work).result()


def _parse_accepted(accept: str | Sequence[str]) -> frozenset[str]:
    names = frozenset(name.strip() for name in ",".join([accept] if isinstance(accept, str) else accept).split(","))
    if unknown := sorted(names - {CRASHED, REJECTED, ""}):
        do = f"accept {CRASHED} or {REJECTED} here, and a finding about records in `watch`"
        raise ClusterError(Code.USAGE, f"there is no finding {unknown[0]!r} of a process to accept", "", do)
    return names
