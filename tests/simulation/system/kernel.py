"""The simulated clock, the event queue and the scheduling of processes.

Nothing runs except from `Kernel.run`, one event at a time, and an event takes no simulated time. A process runs only
when the kernel calls it. So SIGSTOP postpones its calls, SIGKILL drops them without running any `finally` block, and a
busy machine makes them late. Its event loop runs in a greenlet, so that a turn can block like a thread.
"""

import heapq
import itertools
import math
import random
import zlib
from collections import Counter
from collections.abc import Callable
from typing import Any, NamedTuple

import greenlet

START_S = 1000.0

_suspended: set[greenlet.greenlet] = set()
"""The blocked turns and threads, also of dead processes. The garbage collector would otherwise unwind them."""


class Load(NamedTuple):
    """How busy the machine is: the chance that a runnable thread has to wait, and the mean of that wait."""

    chance: float = 0.0
    mean_s: float = 0.0


class Kernel:
    """The state of one history. `failure` is the first violation, and `checksum` covers all events and all bytes."""

    def __init__(self) -> None:
        self.now = START_S
        self.random = random.Random()
        self.load = Load()
        self.current: Any = None
        """The process that is running."""
        self.processes: list[Process] = []
        """Every process that has ever run. Dead ones stay referenced, so that Python finalizes nothing of theirs."""
        self.trace: list[str] = []
        self.checksum = 0
        self.failure = ""
        self.excused: list[str] = []
        """The losses that the faults made unavoidable."""
        self.situations = Counter[str]()
        """How often each rare situation has occurred; see `situations.py`."""
        self._events: list[tuple[float, int, Callable[..., object], tuple[object, ...]]] = []
        self._order = itertools.count()

    def call_later(self, delay_s: float, function: Callable[..., object], *arguments: object) -> None:
        self.call_at(self.now + delay_s, function, *arguments)

    def call_at(self, when_s: float, function: Callable[..., object], *arguments: object) -> None:
        heapq.heappush(self._events, (when_s, next(self._order), function, arguments))

    def run(self, main: Process) -> None:
        """Run events in the order of their times, until `main` has exited or a check has failed."""
        while main.is_alive and not self.failure:
            self.now, _, function, arguments = heapq.heappop(self._events)
            function(*arguments)

    def note(self, source: str, text: str) -> None:
        """Add a line to the trace."""
        if not self.failure:
            line = f"{self.now - START_S:10.6f}  {source:<12} {text}"
            self.trace.append(line)
            self.record(line.encode())

    def record(self, data: bytes) -> None:
        """Add data to the checksum."""
        self.checksum = zlib.crc32(data, self.checksum)

    def fail(self, reason: str) -> None:
        """End the history as failed. This raises no exception, because the code under test could catch it."""
        self.failure = self.failure or reason


kernel = Kernel()
"""The only kernel. Each seed runs in a forked child, which gets a fresh copy of it and of every other module."""


class Process:
    """A process with an event loop. A subclass implements `step`. `host` names the process's end of a network link."""

    send_buffer_bytes: float = math.inf
    """How much each socket of this process can send that its peer has not read yet."""

    def __init__(self, name: str, host: str) -> None:
        self.name = name
        self.host = host
        self.is_alive = True
        self.steps = 0
        self.sockets: dict[Any, None] = {}
        self._turns: greenlet.greenlet | None = None
        self._pauses = 0
        self._postponed: list[Callable[[], object]] = []
        self._is_woken = self._is_in_turn = False
        kernel.processes.append(self)
        self.wake()

    def step(self) -> float:
        """Run one turn of the event loop, and return how long it would then wait for I/O, in seconds."""
        raise NotImplementedError

    def latency_s(self) -> float:
        """Return how long a thread of this process waits for a CPU."""
        chance = kernel.random.random()
        if chance < kernel.load.chance:
            return kernel.random.expovariate(1 / kernel.load.mean_s)
        return 0.00002 + 0.0002 * chance

    def schedule(self, function: Callable[[], object]) -> None:
        """Call `function` as a thread of this process, once it gets a CPU."""
        kernel.call_later(self.latency_s(), self._run, function)

    def wake(self) -> None:
        """Schedule a turn of the event loop."""
        if not self._is_woken:
            self._is_woken = True
            if not self._is_in_turn:
                self.schedule(self._start_turn)

    def pause(self) -> None:
        self._pauses += 1

    def resume(self) -> None:
        """Undo one `pause`. The process continues when no other pause is in effect."""
        self._pauses -= 1
        postponed, self._postponed = self._postponed, []
        for function in postponed:
            self.schedule(function)

    def kill(self) -> None:
        """End the process and close its sockets."""
        self.is_alive = False
        for socket in list(self.sockets):
            socket.release()

    def block(self, timeout_s: float | None, *waitables: Any) -> None:
        """Suspend the current turn or thread until a waitable calls its `wake_reader`, or until the timeout."""
        current, is_waiting = greenlet.getcurrent(), True

        def wake() -> None:
            nonlocal is_waiting
            if is_waiting:
                is_waiting = False
                self.schedule(current.switch)

        readers = [(waitable, waitable.wake_reader) for waitable in waitables]
        for waitable in waitables:
            waitable.wake_reader = wake
        if timeout_s is not None:
            kernel.call_later(timeout_s, wake)
        _suspended.add(current)
        current.parent.switch()
        _suspended.remove(current)
        for waitable, wake_reader in readers:
            waitable.wake_reader = wake_reader

    def abandon_turn(self) -> None:
        """Return to the kernel from the middle of a turn or a thread, for ever."""
        self.block(None)

    def _run(self, function: Callable[[], object]) -> None:
        if self._pauses:
            self._postponed.append(function)
        elif self.is_alive:
            kernel.current = self
            function()

    def _start_turn(self) -> None:
        self._turns = self._turns or greenlet.greenlet(self._take_turns)  # its parent must be the kernel's greenlet
        self._turns.switch()

    def _take_turns(self) -> None:
        while True:
            self._take_turn()
            self._turns.parent.switch()

    def _take_turn(self) -> None:
        self.steps += 1
        self._is_woken, self._is_in_turn = False, True
        timeout_s = self.step()
        self._is_in_turn = False
        if self._is_woken or timeout_s == 0:
            self._is_woken = True
            self.schedule(self._start_turn)
        elif timeout_s < math.inf:
            kernel.call_later(math.ceil(timeout_s * 1000) / 1000, self._time_out, self.steps)  # as epoll rounds

    def _time_out(self, step: int) -> None:
        if step == self.steps:
            self.wake()
