"""Appends the stacks of this process's threads and trio tasks to a file, when tests/hangs.py sends a signal."""

import faulthandler
import fcntl
import gc
import os
import signal
import sys

FILE_VARIABLE = "TEST_STACKS_FILE"
SIGNAL = signal.SIGURG  # a process without the handler ignores it
END = "(end of the stacks)\n"
FD_MIN = 100  # some tests start a process with closed standard streams, whose numbers must stay free


def install():
    """Handle `SIGNAL` in this process and in those that it forks, unless the file cannot be opened."""
    try:
        with open(os.environ[FILE_VARIABLE], "ab") as file:
            fd = fcntl.fcntl(file, fcntl.F_DUPFD_CLOEXEC, FD_MIN)
    except KeyError, OSError:
        return
    signal.signal(SIGNAL, lambda _number, _frame: write_tasks(fd))
    # Unlike a Python handler, this one also runs while the main thread is blocked in a C library.
    faulthandler.register(SIGNAL, fd, chain=True)


def write_tasks(fd):
    """Write each distinct stack of the trio tasks once, and then `END`."""
    stacks = []
    if lowlevel := sys.modules.get("trio.lowlevel"):
        gc.unfreeze()  # `get_objects` omits frozen objects
        stacks = [_stack_of(task) for task in gc.get_objects() if type(task) is lowlevel.Task]
    for stack in filter(None, dict.fromkeys(stacks)):
        os.write(fd, f"{stacks.count(stack)} trio task(s) (most recent call first):\n{stack}".encode())
    os.write(fd, END.encode())


def _stack_of(task):
    """Return the stack of a task without trio's own frames. That of a finished task is empty."""
    if getattr(task.coro, "cr_frame", None) is None:
        return ""
    return "".join(
        f'  File "{frame.f_code.co_filename}", line {line} in {frame.f_code.co_name}\n'
        for frame, line in reversed(list(task.iter_await_frames()))
        if not frame.f_globals.get("__name__", "").startswith("trio.")
    )
