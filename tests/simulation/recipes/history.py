"""A history of the recipes: programs use a few of them under faults, become idle, and finish."""

import itertools
import random
from collections.abc import Awaitable, Callable, Iterator

import trio

from coordination.client.exactly_once import COUNTERS
from coordination.paths import is_under
from tests.simulation.director import direct, expect
from tests.simulation.ensemble.faults import ServerFaults
from tests.simulation.impairments import public_methods
from tests.simulation.system.kernel import kernel
from tests.simulation.system.network import ANY_HOST, LinkFault, Socket, network
from tests.simulation.system.trio_process import until

from . import barriers, locks, queues, tasks, views
from .faults import ProgramFaults
from .program import Program, name_of
from .workload import Workload
from .world import Parameters, Stage, World

WORKLOADS = (
    *(locks.Locks, locks.SimpleLocks, locks.Semaphores, locks.Commands, locks.Leases, locks.Partitions),
    *(queues.Fifo, queues.Priorities, queues.Delays, queues.Claims),
    *(barriers.Barriers, barriers.DoubleBarriers, tasks.Tasks),
    *(views.Counters, views.Caches, views.Parties, views.Services),
)
PROGRAMS = 3
ACTIVE_S = 10
SETTLE_WITHIN_S = 60
"""Long enough for every program to wait for a lease, or for the consumers to rest after each remaining item."""
PING = bytes.fromhex("00000008 fffffffe 0000000b")


def simulate(seed: int) -> None:
    """Run the history of a seed, with the servers' data in the current directory. The result is in `kernel`."""
    kernel.random.seed(seed)
    rng = random.Random(f"recipes {seed}")
    # The first workload goes round, so that a short range of seeds has them all.
    kinds = dict.fromkeys((WORKLOADS[seed % len(WORKLOADS)], *rng.sample(WORKLOADS, rng.random() < 0.25)))
    direct(lambda: History(World(Parameters.draw(rng), rng), list(kinds)).run())


class History:
    """The course of one history. Once the faults have stopped, it checks for all recipes that:

    * each workload's `problems` end without help, also after its intervention;
    * idle programs send nothing but pings for longer than a session timeout;
    * every step finishes when the others release what they hold;
    * no znode is left over, although the sessions stay open.
    """

    def __init__(self, world: World, kinds: list[type[Workload]]) -> None:
        kernel.note("history", f"uses {' and '.join(kind.__name__ for kind in kinds)}")
        kernel.situations.update({f"a history uses {kind.__name__}": kind in kinds for kind in WORKLOADS})
        self._world, self._parameters, self._random = world, world.parameters, kernel.random
        self._workloads = [kind(world) for kind in kinds]
        self._incarnations = itertools.count(1)
        self._programs: list[Program] = []
        self._last_request = kernel.now, ""
        network.send_listeners.append(self._sent)

    async def run(self) -> None:
        await self._as_operator(lambda workload: workload.prepare)
        for number in range(PROGRAMS):
            latency_s = self._parameters.latency_s * (self._random.choice((0.1, 1)) if number == 0 else 1)
            for ends in ((f"host {number}", ANY_HOST), (ANY_HOST, f"host {number}")):
                network.add_fault(LinkFault(*ends, latency_s))
            self._programs.append(self._start(number))
        async with trio.open_nursery() as nursery:
            if self._parameters.has_faults:
                self._start_faults(nursery)
            await trio.sleep(ACTIVE_S)
        self._world.stage = Stage.IDLE
        await expect("the programs are idle", self._problems_of_idling, SETTLE_WITHIN_S)
        await self._as_operator(lambda workload: workload.intervene)
        await expect("the programs are idle again", self._problems_of_idling, SETTLE_WITHIN_S)
        self._world.stage = Stage.ENDING
        for program in self._programs:
            program.end()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._as_operator, lambda workload: lambda operator: self._unblock(workload, operator))
            await expect("every step finishes", self._unfinished_steps, SETTLE_WITHIN_S)
        await expect("no znode is left over", self._leftovers, SETTLE_WITHIN_S)

    # --- processes

    def _start(self, number: int) -> Program:
        steps = [step for workload in self._workloads for step in workload.steps()]
        return Program(self._world, f"program {next(self._incarnations)}", f"host {number}", steps)

    def _restart(self, number: int) -> None:
        self._programs[number] = self._start(number)

    async def _as_operator(self, action_of: Callable[[Workload], Callable[[Program], Awaitable[None]]]) -> None:
        """Run an action of every workload in a program of its own, and wait for their end."""
        operator = Program(self._world, "operator", "operator", ())
        actions = [action_of(workload) for workload in self._workloads]

        async def act(action: Callable[[Program], Awaitable[None]]) -> None:
            await action(operator)
            actions.remove(action)

        await until(lambda: operator.zk is not None)
        for action in actions:
            operator.call_soon(lambda action=action: trio.lowlevel.spawn_system_task(act, action))
        await expect("the operator has finished", lambda: map(str, actions), SETTLE_WITHIN_S)
        operator.call_soon(lambda: trio.lowlevel.spawn_system_task(operator.zk.aclose))

    async def _unblock(self, workload: Workload, operator: Program) -> None:
        while any(step.__self__ is workload for program in self._programs for step in program.unfinished):
            await workload.unblock(operator)
            await trio.sleep(self._parameters.idle_s)

    # --- faults

    def _start_faults(self, nursery: trio.Nursery) -> None:
        rng, service = self._random, self._world.service
        of_programs = ProgramFaults(self._world, self._programs, self._restart)
        of_servers = public_methods(ServerFaults(service, self._parameters.session_s / 2))

        async def inject(fault: Callable[[int], Awaitable[None]], target: int) -> None:
            await trio.sleep(rng.uniform(0.5, ACTIVE_S - 2))
            kernel.note("history", f"{type(fault.__self__).__name__}.{fault.__name__}({target})")
            with self._world.disturbed():
                await fault(target)

        for _ in range(rng.randint(1, 4)):
            fault = rng.choice([of_programs.cut_off, of_programs.pause, *public_methods(of_programs)])
            nursery.start_soon(inject, fault, rng.randrange(PROGRAMS))
        for _ in range(rng.choice((0, 0, 1)) + service.is_ensemble):
            nursery.start_soon(inject, rng.choice(of_servers), rng.choice(list(service.servers)))

    # --- checks

    def _sent(self, socket: Socket, data: bytes) -> None:
        if isinstance(socket.process, Program) and data != PING:
            self._last_request = kernel.now, f"{socket.process.name} sends {data[:80]!r}"

    def _problems_of_idling(self) -> Iterator[str]:
        for workload in self._workloads:
            yield from (f"{type(workload).__name__}: {problem}" for problem in workload.problems())
        sent_s, request = self._last_request
        if kernel.now < sent_s + max(self._parameters.session_s, 3 * self._parameters.idle_s) + 1:
            yield request

    def _unfinished_steps(self) -> Iterator[str]:
        for program in self._programs:
            yield from (f"{name_of(step)} of {program.name} still waits" for step in program.unfinished)

    def _leftovers(self) -> Iterator[str]:
        paths = [path for path in self._world.paths() if path != "/" and not is_under(path, "/zookeeper")]
        kept = [COUNTERS]
        for workload in self._workloads:
            kept += [path for path in paths if is_under(path, workload.path) and workload.may_remain(path)]
        for path in reversed(paths):
            if not is_under(path, COUNTERS) and not any(is_under(each, path) for each in kept):
                yield f"{path} exists"
        if self._parameters.chroot and self._world.node("") is None:
            yield "the chroot is missing"
