"""Runs a command in its own process group, and terminates the group if this process is interrupted or dies."""

import os
import signal
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

import trio

from coordination.process_guard import ProcessGuard
from coordination.recipes.base import background_task

PASSED_ON = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT)
KILL_S = 1.0
# Errors that mean the group has already exited. macOS raises PermissionError for unreaped processes.
_GONE = (ProcessLookupError, PermissionError)


class Guard(ProcessGuard):
    """A `ProcessGuard` for a command that trio starts."""

    async def open_process(self, command: list[str], **options: Any) -> trio.Process:
        """Start a guarded command. Raise OSError if it cannot be started. This cannot be cancelled.

        `options` are those of `subprocess.Popen`, and must make the command the leader of a new process group.
        """
        with trio.CancelScope(shield=True), self.starting() as announce:
            process = await trio.lowlevel.open_process(command, preexec_fn=announce, **options)
        return process  # noqa: RET504 - mypy cannot know that the scope is never cancelled


async def run_group(
    command: list[str], environ: Mapping[str, str], termination_s: float, *, always_end_group: bool = False
) -> int:
    """Run a command and return its exit status as a shell would. Raise OSError if it cannot be started.

    * The command gets its own process group, to which this process forwards termination signals.
    * After a cancellation or a signal, the remaining processes get SIGTERM, and SIGKILL after `termination_s`. After a
      normal exit they keep running, because the command may have started a service, unless `always_end_group` is set.
    * A `Guard` terminates the group if this process dies.
    * At a terminal, the group runs in the foreground. Ctrl-Z is ignored, because a suspended command could resume after
      it has lost its lock.
    """
    with _at_terminal() as give_terminal:
        guard = Guard()
        process = await guard.open_process(command, env=environ, process_group=0)
        signals: list[int] = []
        exited_normally = False
        try:
            give_terminal(process.pid)
            async with background_task(partial(_pass_signals_on, process.pid, signals)):
                status = await process.wait()
            exited_normally = status >= 0 and not signals
        finally:
            with trio.CancelScope(shield=True):
                if always_end_group or not exited_normally:
                    await _end_group(process, termination_s)
            guard.release()
    return status if status >= 0 else 128 - status


async def _pass_signals_on(group: int, signals: list[int]) -> None:
    with trio.open_signal_receiver(*PASSED_ON) as received:
        async for number in received:
            signals.append(number)
            with suppress(*_GONE):
                os.killpg(group, number)


async def _end_group(process: trio.Process, termination_s: float) -> None:
    with suppress(*_GONE):
        for number, patience_s in ((signal.SIGTERM, termination_s), (signal.SIGKILL, KILL_S)):
            os.killpg(process.pid, number)
            with trio.move_on_after(patience_s):
                while True:
                    process.poll()  # reap it, because a zombie still counts as a member of its group
                    os.killpg(process.pid, 0)
                    await trio.sleep(0.01)
    await process.wait()


@contextmanager
def _at_terminal() -> Iterator[Callable[[int], None]]:
    """Yield a function that makes a process group the terminal's foreground group, and restore it on exit.

    The function does nothing if there is no terminal or this process is not in the foreground.
    """
    try:
        terminal = os.open("/dev/tty", os.O_RDWR)
    except OSError:
        yield lambda _group: None
        return
    ignored = {number: signal.signal(number, signal.SIG_IGN) for number in (signal.SIGTTOU, signal.SIGTSTP)}
    own = os.getpgrp()
    was_mine = os.tcgetpgrp(terminal) == own

    def give(group: int) -> None:
        if was_mine:
            with suppress(OSError):
                os.tcsetpgrp(terminal, group)
                os.killpg(group, signal.SIGCONT)  # it may have been stopped for reading in the background

    try:
        yield give
    finally:
        give(own)
        for number, handler in ignored.items():
            signal.signal(number, handler)
        os.close(terminal)
