"""Threads as greenlets: the parts of `threading`, `select.poll` and `trio.to_thread` that the product uses.

A thread runs until it blocks. It is then resumed by the kernel, with the scheduling latency of its process.
"""

import math
import select
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import greenlet
import outcome
import trio

from .kernel import kernel
from .network import network

# The mean time of a blocking call in a worker thread, such as an fsync.
BLOCKING_CALL_S = 0.003
TIME_SLICE_S = 0.001


class Thread(greenlet.greenlet):
    """A thread of the current process."""

    def __init__(self, target: Callable[[], object], **_options: object) -> None:
        super().__init__()
        self._target = target
        self._process = kernel.current
        self._ended = Event()
        while self.parent.parent is not None:
            self.parent = self.parent.parent  # the greenlet of the kernel

    def run(self) -> None:
        self._target()
        self._ended.set()

    def start(self) -> None:
        self._process.schedule(self.switch)

    def join(self) -> None:
        self._ended.wait()


def get_ident() -> int:
    """Return the id of the current thread. A process's main thread has the id of the process object."""
    current = greenlet.getcurrent()
    return id(current if isinstance(current, Thread) else kernel.current)


class Event:
    """A `threading.Event` with at most one waiter."""

    def __init__(self) -> None:
        self._is_set = False
        self.wake_reader: Callable[[], None] = lambda: None

    def is_set(self) -> bool:
        return self._is_set

    def clear(self) -> None:
        self._is_set = False

    def set(self) -> None:
        self._is_set = True
        self.wake_reader()

    def wait(self, timeout: float | None = None) -> bool:
        if not self._is_set:
            kernel.current.block(timeout, self)
        elif isinstance(greenlet.getcurrent(), Thread):
            kernel.current.block(TIME_SLICE_S)  # nothing else could preempt a thread that loops around this call
        return self._is_set


class Poll:
    """A `select.poll` object for simulated sockets."""

    def __init__(self) -> None:
        self._masks: dict[Any, int] = {}

    def register(self, socket: Any, mask: int) -> None:
        self._masks[network.sockets[socket.fileno()]] = mask & (select.POLLIN | select.POLLOUT)

    def poll(self, timeout_ms: float) -> list[tuple[int, int]]:
        if timeout_ms > 0 and not self._ready():
            kernel.current.block(math.ceil(timeout_ms) / 1000, *self._masks)
        return self._ready()

    def _ready(self) -> list[tuple[int, int]]:
        return [
            (socket.fileno(), mask)
            for socket, mask in self._masks.items()
            if socket.is_readable or (mask == select.POLLOUT and socket.remote is not None)
        ]


async def run_in_thread(function: Callable[..., Any], *arguments: object, abandon_on_cancel: bool = False) -> Any:
    """Call `function` in a new thread after a random delay, like `trio.to_thread.run_sync`."""
    await trio.lowlevel.checkpoint_if_cancelled()
    token, finished, results = trio.lowlevel.current_trio_token(), trio.Event(), []

    def work() -> None:
        kernel.current.block(kernel.random.expovariate(1 / BLOCKING_CALL_S))
        results.append(outcome.capture(function, *arguments))
        with suppress(trio.RunFinishedError):  # the call was abandoned
            token.run_sync_soon(finished.set)

    Thread(work).start()
    with trio.CancelScope(shield=not abandon_on_cancel):
        await finished.wait()
    return results[0].unwrap()
