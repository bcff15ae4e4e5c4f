"""Ends a blocking wait inside trio early if only another task could make its condition true.

    nursery.start_soon(run_for_election, leaders)
    zookeeper.until(lambda: leaders)  # the candidate never runs

A blocking wait inside trio is not wrong as such, because the threads of kazoo and other processes continue meanwhile.
So in any doubt, the wait continues until its timeout.
"""

import sys
import threading
from collections.abc import Callable
from types import FrameType, ModuleType
from typing import Any

import trio

from brokerdemo.client import real_time as time
from brokerdemo.harness.observation.waiting import NotInTime

GRACE_S = 0.5
"""The time in which one of our own threads may still change a condition."""
OWN_THREAD = "brokerdemo"
_OWN_THREADS = (OWN_THREAD, "coordination-client", "pytest_timeout", "Trio thread")
"""How the names of threads begin that run no code of a test. trio's workers have that name while they are idle."""


def unless_blocked(holds: Callable[[], object], what: str, alternative: str) -> Callable[[], object]:
    """Return a condition like `holds` that raises NotInTime, and names the `alternative`, once waiting is futile."""
    began_s = time.monotonic()

    def checked() -> object:
        waited_s = time.monotonic() - began_s
        if waited_s < GRACE_S or not _only_blocked_tasks_have_work() or sys.getprofile() is not None:
            return holds()
        result, modules = _traced(holds)
        if result or not modules <= {"builtins", "collections"}:  # it may read a clock, a file or a socket
            return result
        error = NotInTime(what, waited_s * 1000, [])
        error.args = (f"this wait for {what} blocks the trio tasks that could end it; use: {alternative}",)
        raise error

    return checked


def _only_blocked_tasks_have_work() -> bool:
    """Return True if the caller keeps trio from doing its work, and the test has no thread of its own."""
    if not trio.lowlevel.in_trio_task():
        return False
    loop = trio.lowlevel.current_statistics()
    has_work = loop.tasks_runnable or loop.run_sync_soon_queue_size or loop.seconds_to_next_deadline <= 0
    others = set(threading.enumerate()) - {threading.current_thread()}
    return bool(has_work) and all(thread.name.startswith(_OWN_THREADS) for thread in others)


def _traced(holds: Callable[[], object]) -> tuple[object, set[str]]:
    """Call `holds`. Return its result, and the modules of the C functions that it has called."""
    modules: set[str] = set()

    def note(_frame: FrameType, event: str, function: Any) -> None:
        if event == "c_call" and function is not sys.setprofile:
            owner = function.__self__  # a module, or the class or object of a method
            kind = owner if isinstance(owner, type) else type(owner)
            modules.add(owner.__name__ if isinstance(owner, ModuleType) else kind.__module__)

    sys.setprofile(note)
    try:
        return holds(), modules
    finally:
        sys.setprofile(None)
