"""Disk fault injection for this process: writes become slow, or fail with ENOSPC or EIO.

All code that writes or syncs a log, an index, a checkpoint or a snapshot calls `before_write` first. A slow disk blocks
the calling thread, as a real one would.
"""

import errno
import os
import time
from typing import Literal, TypedDict

_ERRORS = {"full": errno.ENOSPC, "failing": errno.EIO}


class DiskFault(TypedDict):
    """An injected disk fault. For a slow disk, `delay_ms` is the delay added to each write."""

    kind: Literal["slow", "full", "failing"]
    delay_ms: float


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
        time.sleep(_current_fault["delay_ms"] / 1000)
    else:
        code = _ERRORS[_current_fault["kind"]]
        raise OSError(code, f"{os.strerror(code)} (a fault that was injected)")
