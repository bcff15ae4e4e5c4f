"""A program that uses recipes: a process with one client, whose tasks repeat the steps of the workloads."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress

import trio

import coordination
from tests.simulation.system.kernel import kernel
from tests.simulation.system.trio_process import TrioProcess

from .workload import Step
from .world import Stage, World


class Program(TrioProcess):
    """One incarnation of a program. An exception that a recipe does not document fails the history.

    Attributes:
        zk: The client, or None until it has connected.
        unfinished: The steps that the program still repeats.
        is_paused: True from a pause until the program has had the time to run its timers.
        cancel_at_write: The scope of a call that a fault may cancel while the call's write is in flight.
    """

    def __init__(self, world: World, name: str, host: str, steps: Iterable[Step]) -> None:
        super().__init__(name, host, self._main)
        self.zk: coordination.Client | None = None
        self.unfinished = list(steps)
        self.is_paused = False
        self.cancel_at_write: trio.CancelScope | None = None
        self._world = world
        self._ending = trio.Event()

    async def _main(self) -> None:
        parameters = self._world.parameters
        hosts = self._world.service.address + parameters.chroot
        while True:
            with suppress(coordination.NotConnectedError):
                async with coordination.connect(hosts, session_timeout_ms=int(parameters.session_s * 1000)) as self.zk:
                    async with trio.open_nursery() as nursery:
                        for step in self.unfinished:
                            nursery.start_soon(self._repeat, step)
                    await trio.sleep_forever()  # closing the session would hide a leaked ephemeral znode

    async def _repeat(self, step: Step) -> None:
        while self._world.stage is not Stage.ENDING:
            try:
                await self.zk.ensure_session()
                await step(self)
            except (coordination.SessionExpiredError, coordination.NotConnectedError) as error:
                self.note(f"{name_of(step)} raises {type(error).__name__}")
                kernel.situations["a step loses its session"] += 1
                if kernel.now > self._world.calm_since_s:
                    kernel.fail(f"{name_of(step)} of {self.name} raises {error!r} without a fault")
                await self.rest()
        self.unfinished.remove(step)

    def note(self, text: str) -> None:
        kernel.note(self.name, text)

    def end(self) -> None:
        """Wake the steps that wait in `linger`. Other processes may call this."""
        self.call_soon(self._ending.set)

    async def rest(self) -> None:
        """Wait for a random time, which is sometimes an idle period."""
        idle_s = self._world.parameters.idle_s
        await trio.sleep(kernel.random.choice((0, 0.03, 0.3, 0.6, idle_s, 2 * idle_s)) * kernel.random.uniform(1, 1.3))

    async def linger(self) -> None:
        """Rest, and while the history is idle, stay here until it ends."""
        await self.rest()
        await self.stay_while_idle()

    async def stay_while_idle(self) -> None:
        if self._world.stage is Stage.IDLE:
            await self._ending.wait()

    @contextmanager
    def impatient(self, least_chance: float = 0) -> Iterator[trio.CancelScope]:
        """Open a scope that may be cancelled at a random moment: within a few round trips, later, or by a fault."""
        rng, parameters = kernel.random, self._world.parameters
        with trio.CancelScope() as scope:
            if self._world.stage is Stage.ACTIVE and rng.random() < max(parameters.cancel_chance, least_chance):
                if parameters.has_faults and rng.random() < 0.5:
                    self.cancel_at_write = scope
                else:
                    scope.relative_deadline = rng.uniform(0, rng.choice((16 * parameters.latency_s + 0.01, 1)))
            try:
                yield scope
            finally:
                if self.cancel_at_write is scope:
                    self.cancel_at_write = None
        kernel.situations["a call is cancelled"] += scope.cancelled_caught


def name_of(step: Callable[..., object]) -> str:
    return f"{type(step.__self__).__name__}.{step.__name__.lstrip('_')}"
