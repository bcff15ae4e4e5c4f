"""The workloads of the recipes that grant something exclusively. `Holders` checks all of them."""

import itertools
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, suppress

import trio

from coordination.recipes import (
    Election,
    Lease,
    LeaseExpiredError,
    Lock,
    Partitioner,
    ReadWriteLock,
    Semaphore,
    SimpleLock,
)
from coordination.recipes.lock import Grant, ReadLock
from coordination.tools import recipe_commands
from tests.simulation.system.kernel import kernel
from tests.simulation.system.network import ANY_HOST

from .faults import cut
from .holders import Holders
from .program import Program
from .workload import Step, Workload
from .world import Stage, World


class Locks(Workload):
    """Locks, read-write locks and elections on one path. Their tokens also show that they are granted in order.

    An attempt with a timeout fails only after that time, and never if the lock is free and nothing disturbs it.
    """

    limit = 1

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._holders = Holders(world, self.path, self.limit)
        self._serials = itertools.count()

    def steps(self) -> Iterable[Step]:
        return [self._contend] * self.random.choice((1, 1, 2))

    def new_lock(self, program: Program, path: str) -> Grant:
        zk, both = program.zk, ReadWriteLock(program.zk, path)
        name = program.name.encode()
        return self.random.choice(
            (Lock(zk, path, name), Election(zk, path, name), both.write(), both.read(), both.read())
        )

    async def _contend(self, program: Program) -> None:
        lock, began_s = self.new_lock(program, f"{self.path}/shared"), kernel.now
        choice = self.random.random() if self.world.stage is Stage.ACTIVE else 1
        with program.impatient():
            if choice > 0.3:
                async with lock:
                    await self._hold(program, lock)
            elif await lock.acquire(timeout_ms := self.random.choice((0, 20, 500))):
                async with lock.holding():
                    await self._hold(program, lock)
            elif kernel.now < began_s + timeout_ms / 1000:
                self.fail(f"{program.name} gives up before its timeout of {timeout_ms} ms")
        await program.rest()

    async def _hold(self, program: Program, lock: Grant) -> None:
        token = lock.fencing_token if self.limit == 1 else None
        with self._holders.holding(program, token, is_shared=isinstance(lock, ReadLock)):
            if (
                isinstance(lock, Election)
                and (leader := await lock.leader()) != program.name.encode()
                and lock.is_owner
            ):
                self.fail(f"{program.name} is elected, but is told that {leader} leads")
            if self.random.random() < 0.3:
                with program.impatient():
                    await self._try_free_lock(program)  # its writes must not delay the end of the block
            await program.linger()

    async def _try_free_lock(self, program: Program) -> None:
        lock, began_s = self.new_lock(program, f"{self.path}/free/{next(self._serials)}"), kernel.now
        if await lock.acquire(timeout_ms=0):
            await lock.release()
        elif self.world.calm_since_s < began_s:
            self.fail(f"{program.name} does not get a lock that nobody else uses")

    def problems(self) -> Iterator[str]:
        if len(self._holders.programs) < self.limit:
            yield f"there are only {len(self._holders.programs)} holders"


class SimpleLocks(Locks):
    def new_lock(self, program: Program, path: str) -> Grant:
        return SimpleLock(program.zk, path)


class Semaphores(Locks):
    limit = 2

    def new_lock(self, program: Program, path: str) -> Grant:
        return Semaphore(program.zk, path, self.limit)


class Commands(Workload):
    """`coordination lock` ends its command before the next one starts, even if that ignores SIGTERM."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._holders = Holders(world, self.path)
        recipe_commands.run_group = self._run_group

    def steps(self) -> Iterable[Step]:
        return [self._lock]

    async def _lock(self, program: Program) -> None:
        lock = Lock(program.zk, self.path)
        await recipe_commands.run_while(program.zk, lock, [], lambda: lock.fencing_token)
        await program.rest()

    async def _run_group(self, _command: list[str], environ: dict[str, str], termination_s: float) -> int:
        program = kernel.current
        with self._holders.holding(program, int(environ["COORDINATION_FENCING_TOKEN"])):
            try:
                parameters = self.world.parameters
                if parameters.has_faults and self.world.stage is Stage.ACTIVE and self.random.random() < 0.3:
                    cut(self.world, program.host, ANY_HOST, 1.5 * parameters.session_s)
                    await trio.sleep(2 * parameters.session_s)
                await program.linger()
                await program.linger()
            except trio.Cancelled:
                if not program.is_paused:  # a paused program cannot send the signal in time
                    with trio.CancelScope(shield=True):
                        await trio.sleep(termination_s)
                raise
        return 0


class Leases(Workload):
    """Nobody gets a lease while another holder's block runs, or within the term that `obtain` has confirmed."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._holders = Holders(world, self.path)
        self._duration_s = self.random.choice((1.5, 5, 5))
        self._confirmed_until_s: dict[Program, float] = {}

    def steps(self) -> Iterable[Step]:
        return [self._use]

    async def _use(self, program: Program) -> None:
        lease = Lease(program.zk, self.path, program.name, duration_ms=int(self._duration_s * 1000))
        if self.random.random() < 0.2:
            await self._obtain(program, lease)
        else:
            with program.impatient(), suppress(LeaseExpiredError):
                async with lease:
                    self._check_terms(program)
                    with self._holders.holding(program, lease.fencing_token, has_lapsed=lambda: True):
                        for _ in range(self.random.randint(1, 4)):
                            await self._obtain(program, lease)
                            await program.rest()
        await program.linger()

    async def _obtain(self, program: Program, lease: Lease) -> None:
        end_s = kernel.now + self._duration_s
        # Few histories have leases, and only the undo of a cancelled renewal can cut a confirmed term short.
        is_renewal = kernel.now < self._confirmed_until_s.get(program, 0)
        with program.impatient(least_chance=0.7 if is_renewal else 0):
            if await lease.obtain() and kernel.now < end_s:
                self._check_terms(program)
                self._confirmed_until_s[program] = end_s

    def _check_terms(self, program: Program) -> None:
        for holder, end_s in self._confirmed_until_s.items():
            if holder is not program and kernel.now < end_s:
                self.fail(
                    f"{program.name} gets the lease {end_s - kernel.now:.3f} s before the term of {holder.name} ends"
                )

    def may_remain(self, path: str) -> bool:
        return path == self.path


class Partitions(Workload):
    """Each item of a `Partitioner` has at most one owner, and exactly one once the group is stable."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._owners = {item: Holders(world, f"{self.path}/{item}") for item in "abc"}

    def steps(self) -> Iterable[Step]:
        return [self._take_part]

    async def _take_part(self, program: Program) -> None:
        with program.impatient():
            async with Partitioner(program.zk, self.path, list(self._owners)) as partitioner:
                rests = self.random.randint(2, 6)
                while rests:
                    async with partitioner.share() as tokens:
                        with ExitStack() as held:
                            for item, token in tokens.items():
                                held.enter_context(self._owners[item].holding(program, token))
                            while rests:
                                await program.linger()
                                rests -= 1
        await program.rest()

    def problems(self) -> Iterator[str]:
        owners = [program for holders in self._owners.values() for program in holders.programs]
        if len(set(owners)) != len(self._owners):
            yield f"the three items belong to {[program.name for program in owners]}"
