"""The faults that can hit any simulated machine, whether it runs a broker or a coordination server."""

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from fnmatch import fnmatchcase
from functools import partial

import trio

from .system.disk import Crash, Disk
from .system.kernel import Process, kernel
from .system.network import LinkFault, Socket, network
from .system.trio_process import until

DURATIONS = (0.01, 0.1, 0.4, 0.75, 0.75, 1.3, 1.3, 2.2)
"""In session timeouts. A broker is fenced after two thirds of one, and loses its session after one."""


class Impairments:
    """The base of the classes of faults. It has no public method, because each of those is taken for a fault."""

    def __init__(self, session_s: float) -> None:
        self._session_s = session_s
        self._random = kernel.random

    def _duration_s(self) -> float:
        return self._random.choice(DURATIONS) * self._session_s * self._random.uniform(0.9, 1.1)

    async def _wait(self) -> None:
        await trio.sleep(self._duration_s())

    def _some_connections(self, process: Process) -> list[Socket]:
        return [socket for socket in process.sockets if socket.remote is not None and self._random.random() < 0.4]

    async def _impair_link(self, one: str, others: Iterable[str], delay_s: float, rounds: int = 1) -> None:
        """Delay or cut the links between one host and others, in one direction or in both."""
        there = [LinkFault(one, other, delay_s) for other in others]
        back = [LinkFault(fault.target, one, delay_s) for fault in there]
        await self._impair(*self._random.choice((there, back, there + back, there + back)), rounds=rounds)

    async def _impair(self, *faults: LinkFault, rounds: int = 1) -> None:
        with impaired(*faults):
            for _ in range(rounds):
                await self._wait()

    async def _crash_first(
        self, disks: Mapping[int, Disk], trigger: tuple[str, str], stop: Callable[[int], None]
    ) -> int | None:
        """Call `stop` for the first machine that gets a few file operations past `trigger`, and return its id.

        `trigger` is the name of a call and a pattern for the end of its path. An empty text matches all.
        """
        call, suffix = trigger
        crashed = []

        def crash(machine: int) -> None:
            stop(machine)
            crashed.append(machine)
            disarm()

        def is_trigger(name: str, path: str) -> bool:
            return call in (name, "") and fnmatchcase(path, f"*{suffix}")

        def disarm() -> None:
            for disk, armed in crashes.items():
                if disk.crash is armed:
                    disk.crash = None

        skipped = self._random.randrange(8)
        crashes = {disk: Crash(is_trigger, skipped, partial(crash, machine)) for machine, disk in disks.items()}
        for disk, armed in crashes.items():
            disk.crash = armed
        with trio.move_on_after(2 * self._session_s):
            await until(lambda: crashed)
        disarm()
        return crashed[0] if crashed else None


def public_methods(provider: object) -> list[Callable[[int], Awaitable[None]]]:
    """Return the faults or operations that an object offers."""
    return [getattr(provider, name) for name in dir(provider) if not name.startswith("_")]


@contextmanager
def impaired(*faults: LinkFault) -> Iterator[None]:
    for fault in faults:
        kernel.note("network", f"delays {fault.source} -> {fault.target} by {fault.delay_s:.3f} s")
        network.add_fault(fault)
    yield
    for fault in faults:
        kernel.note("network", f"heals {fault.source} -> {fault.target}")
        network.remove_fault(fault)


@contextmanager
def paused(process: Process) -> Iterator[None]:
    kernel.note(process.name, "is paused")
    process.pause()
    yield
    kernel.note(process.name, "is resumed")
    process.resume()
