"""A simulated process that runs an unmodified trio program. This is the only module that uses trio's private names.

trio's run loop is a generator, which yields its timeout whenever it would wait for I/O. Each process has a run loop of
its own, and one step of the process is one iteration of that loop. A single `trio.run` with a mock clock would not do:
it cannot pause some of its tasks, or end them without running their `finally` blocks.
"""

import contextvars
import errno
import heapq
import itertools
import math
import random
import traceback
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any
from unittest import mock

import outcome
import trio
import trio.testing
from trio._core import _entry_queue, _run

from .kernel import Process, kernel
from .network import Pipe, Socket, network

TRIO_VERSION = "0.35"
SOCKET_DRAINS_S = 0.001
POLL_S = 0.1


def make_trio_deterministic() -> None:
    """Remove the dependence of trio's scheduler on memory addresses. Raise SystemExit for an unknown trio."""
    if not trio.__version__.startswith(f"{TRIO_VERSION}."):
        raise SystemExit(
            f"The simulation uses private parts of trio {TRIO_VERSION}, and trio {trio.__version__} is installed. "
            f"Install the version in constraints.txt, or adapt {__file__}."
        )
    order = itertools.count()

    def add_deadline(deadlines: _run.Deadlines, deadline: float, scope: trio.CancelScope) -> None:
        heapq.heappush(deadlines._heap, (deadline, next(order), scope))
        deadlines._active += 1

    _run.Deadlines.add = add_deadline
    _run._r = kernel.random
    _run.Task.__hash__ = lambda task: task._counter


ORDERED_BY_ADDRESS = (_run.CancelStatus,)
"""The other classes whose instances trio keeps in sets."""


def run_with_seed(seed: int, main: Callable[[], Awaitable[None]]) -> None:
    """Run `main` with a mock clock and a seeded scheduler. This is for tests that need no simulated processes."""
    with mock.patch.multiple(_run, _r=random.Random(seed), _ALLOW_DETERMINISTIC_SCHEDULING=True):
        trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


async def until(condition: Callable[[], object]) -> None:
    """Wait for a condition on other processes. They cannot wake a task of this one, so it polls."""
    while not condition():  # noqa: ASYNC110
        await trio.sleep(POLL_S)


class TrioProcess(Process):
    """A process that runs `main`. It is also the clock and the I/O manager of its run loop."""

    def __init__(self, name: str, host: str, main: Callable[[], Awaitable[Any]]) -> None:
        super().__init__(name, host)
        self._readers: dict[Socket, trio.lowlevel.Task] = {}
        self._signalled: list[Socket] = []
        self._runner = _run.Runner(
            clock=self,
            instruments=_run.Instruments([]),
            io_manager=self,
            system_context=contextvars.Context(),
            ki_manager=_run.KIManager(),
            strict_exception_groups=True,
            entry_queue=_entry_queue.EntryQueue(wakeup=_Wakeup(self)),
            asyncgens=_NoAsyncGenerators(),
        )
        self._loop = _run.unrolled_run(self._runner, main, (), host_uses_signal_set_wakeup_fd=True)

    def step(self) -> float:
        _run.GLOBAL_RUN_CONTEXT.runner = self._runner
        try:
            if self.steps == 1:
                return next(self._loop)
            signalled, self._signalled = self._signalled, []
            return self._loop.send(signalled)
        except StopIteration:
            self.kill()
            self.exited(self._runner.main_task_outcome)
            return math.inf

    def block(self, timeout_s: float | None, *waitables: Any) -> None:
        context = vars(_run.GLOBAL_RUN_CONTEXT)  # the current runner and task, which other processes overwrite
        saved = dict(context)
        super().block(timeout_s, *waitables)
        context.update(saved)

    def exited(self, result: outcome.Outcome) -> None:
        """Handle the end of `main`. An exception fails the history."""
        if isinstance(result, outcome.Error):
            kernel.fail(f"{self.name} crashed\n{''.join(traceback.format_exception(result.error))}")

    def call_soon(self, function: Callable[[], object]) -> None:
        """Call `function` in this process's run loop. Other processes use this as they would a signal."""
        if self.is_alive:
            with suppress(trio.RunFinishedError):  # it is in its last steps
                self._runner.entry_queue.run_sync_soon(function)

    # --- trio.abc.Clock

    def start_clock(self) -> None:
        pass

    def current_time(self) -> float:
        return kernel.now

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return deadline - kernel.now

    # --- trio's I/O manager

    async def wait_readable(self, socket: Socket | int) -> None:
        if isinstance(socket, int):
            socket = network.sockets[socket]
        if socket.fileno() < 0:
            raise OSError(errno.EBADF, "the socket is closed")
        if socket in self._readers:
            raise trio.BusyResourceError
        self._readers[socket] = trio.lowlevel.current_task()

        def signal() -> None:
            if socket in self._readers:
                self._signalled.append(socket)
                self.wake()

        def abort(_raise_cancel: object) -> trio.lowlevel.Abort:
            del self._readers[socket]
            return trio.lowlevel.Abort.SUCCEEDED

        socket.wake_reader = signal
        if socket.is_readable:
            signal()
        await trio.lowlevel.wait_task_rescheduled(abort)

    async def wait_writable(self, _socket: Socket) -> None:
        await trio.sleep(SOCKET_DRAINS_S)

    def notify_closing(self, socket: Socket) -> None:
        if socket in self._readers:
            self._runner.reschedule(self._readers.pop(socket), outcome.Error(trio.ClosedResourceError()))

    def process_events(self, signalled: list[Socket]) -> None:
        for socket in signalled:
            if socket in self._readers and socket.is_readable:
                self._runner.reschedule(self._readers.pop(socket))

    def close(self) -> None:
        pass


class _Wakeup:
    """The socket pair with which other threads wake a run loop."""

    def __init__(self, process: Process) -> None:
        self._pipe = Pipe(process=process)

    def wakeup_thread_and_signal_safe(self) -> None:
        self._pipe.send(b"\0")

    async def wait_woken(self) -> None:
        await trio.lowlevel.wait_readable(self._pipe)
        self._pipe.recv(1 << 20)

    def close(self) -> None:
        pass


class _NoAsyncGenerators:
    """Replaces trio's finalization of async generators, which needs hooks that all processes would have to share."""

    async def finalize_remaining(self, _runner: _run.Runner) -> None:
        pass

    def close(self) -> None:
        pass
