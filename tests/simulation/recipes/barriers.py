"""The workloads of the two barriers."""

from collections.abc import Iterable, Iterator

import trio

from coordination.recipes import Barrier, DoubleBarrier
from coordination.recipes.barrier import MEMBER, READY, round_of
from tests.simulation.system.kernel import kernel

from .holders import Holders
from .program import Program
from .workload import Step, Workload
from .world import World


class Barriers(Workload):
    """A waiter continues only once the barrier is gone. If nothing disturbs it, the first removal releases it."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._removals = 0
        self._waiting_since_s: dict[Program, float] = {}
        world.on_commit(self._committed)

    def steps(self) -> Iterable[Step]:
        return self._close, self._wait

    async def _close(self, program: Program) -> None:
        barrier = Barrier(program.zk, self.path)
        with program.impatient():
            for _ in range(self.random.randint(1, 3)):  # it is set again at once
                async with barrier:
                    await program.linger()
        await program.linger()

    async def _wait(self, program: Program) -> None:
        with program.impatient():
            was_set, removals = self.world.node(self.path) is not None, self._removals
            await program.zk.sync()
            self._waiting_since_s[program] = kernel.now
            try:
                await Barrier(program.zk, self.path).wait()
            finally:
                del self._waiting_since_s[program]
            if was_set and removals == self._removals:
                self.fail(f"{program.name} passes a barrier that has not been removed")
        await program.linger()

    def _committed(self, path: str, _session_id: int) -> None:
        if path == self.path and self.world.node(path) is None:
            self._removals += 1
            reaction_s = self.world.parameters.reaction_s
            for program, since_s in self._waiting_since_s.items():
                if since_s < kernel.now - reaction_s:
                    kernel.call_later(reaction_s, self._expect_release, program, since_s)

    def _expect_release(self, program: Program, since_s: float) -> None:
        is_waiting = program.is_alive and self._waiting_since_s.get(program) == since_s
        if is_waiting and self.world.calm_since_s < since_s:
            self.fail(f"{program.name} still waits, although the barrier was removed")

    def problems(self) -> Iterator[str]:
        if self.world.node(self.path) is None:
            yield from (f"{each.name} waits without a barrier" for each in self._waiting_since_s if each.is_alive)

    async def unblock(self, operator: Program) -> None:
        if self.world.parameters.has_faults:  # a barrier outlives its creator
            await Barrier(operator.zk, self.path).remove()


class DoubleBarriers(Workload):
    """A round has `size` members, each of which is in no other round. A block runs only within its round.

    No member continues after the barrier while a block of its round still runs; `Holders` has the one exception.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._size = self.random.choice((2, 2, 3))
        self._rounds: dict[int, Holders] = {}  # by the czxid of their `ready` znodes
        world.on_commit(self._committed)

    def steps(self) -> Iterable[Step]:
        return [self._take_part]

    async def _take_part(self, program: Program) -> None:
        with program.impatient():
            await self._pass_barrier(program)
        await program.rest()

    async def _pass_barrier(self, program: Program) -> None:
        async with DoubleBarrier(program.zk, self.path, self._size):
            blocks = self._round_of(program)
            with blocks.holding(program, is_shared=True):
                await program.linger()
        with blocks.holding(program):
            pass

    def _round_of(self, program: Program) -> Holders:
        children = self.world.children(self.path)
        member = max(name for name, node in children.items() if node.owner == program.zk.session_id)
        if (numbers := round_of(children, member)) is None:
            self.fail(f"{program.name} enters before its round is complete")
            return Holders(self.world, "no round")
        return self._rounds[children[f"{READY}{numbers[0]}-{numbers[1]}"].czxid]

    def _committed(self, path: str, _session_id: int) -> None:
        if path.startswith(f"{self.path}/{READY}") and (node := self.world.node(path)) is not None:
            self._rounds[node.czxid] = Holders(self.world, path)
            ready, names = path.rpartition("/")[2], list(self.world.children(self.path))
            names.remove(ready)
            members = [name for name in names if name.startswith(MEMBER) and round_of([ready], name)]
            if len(members) != self._size or any(round_of(names, name) for name in members):
                self.fail(f"the round {ready} begins among {names}")

    async def unblock(self, operator: Program) -> None:
        with trio.move_on_after(2 * self.world.parameters.idle_s):
            async with trio.open_nursery() as nursery:
                for _ in range(self._size - 1):
                    nursery.start_soon(self._fill_round, operator)

    async def _fill_round(self, operator: Program) -> None:
        async with DoubleBarrier(operator.zk, self.path, self._size):
            pass
