"""Disk fault injection for this process: writes become slow, or fail with ENOSPC or EIO.

All code that writes or syncs a log, an index, a checkpoint or a snapshot calls `before_write` first. A slow disk blocks
the calling thread, as a real one would. A broker's writes run in `with writing:`, so that its watchdog sees either.
"""

import errno
import os
import time
from collections.abc import Callable
from threading import get_ident
from typing import Literal, TypedDict

_ERRORS = {"full": errno.ENOSPC, "failing": errno.EIO}


class DiskFault(TypedDict):
    """An injected disk fault. For a slow disk, `delay_ms` is the delay added to each write."""

    kind: Literal["slow", "full", "failing"]
    delay_ms: float


class _Writing:
    """A reentrant context manager that marks the current thread as waiting for the disk."""

    def __init__(self) -> None:
        self._threads: list[int] = []
        self._after_write: dict[int, Callable[[], None]] = {}

    def __enter__(self) -> None:
        self._threads.append(get_ident())

    def __exit__(self, *_error: object) -> None:
        self._threads.remove(thread := get_ident())
        if after_write := self._after_write.get(thread):
            after_write()

    def observe_this_thread(self, after_write: Callable[[], None]) -> Callable[[], bool]:
        """Have the current thread call `after_write`, and return a function that tells others whether it is writing."""
        thread = get_ident()
        self._after_write[thread] = after_write
        return lambda: thread in self._threads


writing = _Writing()
_current_fault: DiskFault | None = None


def apply(fault: DiskFault | None) -> None:
    """Set this process's disk fault, or clear it with None. It takes effect with the next write."""
    global _current_fault
    _current_fault = fault


def before_write() -> None:
    """Simulate the current disk fault, if any: sleep, or raise `OSError` with ENOSPC or EIO."""
    if _current_fault is None:
        return
    if _current_fault["kind"] == "slow":
        with writing:
            time.sleep(_current_fault["delay_ms"] / 1000)
    else:
        code = _ERRORS[_current_fault["kind"]]
        raise OSError(code, f"{os.strerror(code)} (a fault that was injected)")
