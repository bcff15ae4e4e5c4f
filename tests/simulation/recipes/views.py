"""The workloads of shared state and its local views: the counter, caches, groups and service discovery."""

import itertools
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

from coordination import ConnectionLossError, NodeExistsError, NoNodeError, NotEmptyError
from coordination.discovery import ServiceDiscovery, ServiceInstance, ServiceProvider, ServiceType
from coordination.recipes import (
    Change,
    ChildrenCache,
    ConfigWatcher,
    Counter,
    Kind,
    NodeCache,
    Party,
    PersistentNode,
    TreeCache,
)
from coordination.recipes.base import Block

from .program import Program
from .workload import Step, Workload
from .world import World


class Views(Workload):
    """The base of the workloads whose open views must show what `expected` returns, once the programs are idle."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.serials = itertools.count()
        self._open: dict[Block, tuple[Program, Callable[[], object], Callable[[], object]]] = {}

    async def keep_open(
        self, program: Program, view: Block, shown: Callable[[], object], expected: Callable[[], object]
    ) -> None:
        """Keep a view that has been entered for a while."""
        self._open[view] = program, shown, expected
        try:
            for _ in range(self.random.choice((2, 10))):
                await program.linger()
        finally:
            del self._open[view]

    def problems(self) -> Iterator[str]:
        for view, (program, shown, expected) in self._open.items():
            if program.is_alive and shown() != expected():
                yield f"the {type(view).__name__} of {program.name} shows {shown()}, not {expected()}"


class Counters(Views):
    """A counter equals its acknowledged additions. A call that did not return counts only if its session has ended.

    Each addition is a bit of its own.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._acknowledged = 0
        self._unacknowledged: dict[int, int] = {}  # the session of each such addition

    def steps(self) -> Iterable[Step]:
        return self._add, self._follow

    async def _add(self, program: Program) -> None:
        bit, earlier = 1 << 2 * next(self.serials), self._acknowledged  # a second addition sets the bit in between
        self._unacknowledged[bit] = program.zk.session_id
        with program.impatient():
            value = await Counter(program.zk, self.path).add(bit)
            del self._unacknowledged[bit]
            self._acknowledged |= bit
            if (earlier | bit) & ~value:
                self.fail(f"adding {bit:#x} returns {value:#x}, which lacks some of {earlier:#x}")
        await program.linger()

    async def _follow(self, program: Program) -> None:
        async with Counter(program.zk, self.path) as counter:
            await self.keep_open(program, counter, lambda: counter.changes()._unread[0], self._value)

    def _value(self) -> int:
        return int(node.data) if (node := self.world.node(self.path)) is not None else 0

    def problems(self) -> Iterator[str]:
        yield from super().problems()
        unknown = sum(bit for bit, session_id in self._unacknowledged.items() if self.world.has_ended(session_id))
        if self._value() & ~unknown != self._acknowledged:
            yield f"the value is {self._value():#x}, but the acknowledged additions are {self._acknowledged:#x}"

    def may_remain(self, path: str) -> bool:
        return path == self.path


class Caches(Views):
    """A cache equals the znodes, and so does the sum of its changes. A `ConfigWatcher` has the last valid value."""

    def steps(self) -> Iterable[Step]:
        return self._write, self.random.choice((self._cache, self._cache, self._watch_config))

    async def _write(self, program: Program) -> None:
        for _ in range(self.random.randint(1, 3)):
            path = self.path + self.random.choice(("", "", "/a", "/b", "/a/c"))
            value = self.random.choice((b"%d", b"%d", b"invalid %d")) % next(self.serials)
            with suppress(ConnectionLossError, NodeExistsError, NoNodeError, NotEmptyError):
                if self.world.node(path) is None:
                    await program.zk.create(path, value, makepath=True)
                elif self.random.random() < 0.5:
                    await program.zk.set(path, value)
                else:
                    await program.zk.delete(path, recursive=True)
        await program.linger()

    async def intervene(self, operator: Program) -> None:
        await operator.zk.delete(self.path, recursive=True)
        await operator.zk.create(self.path, b"-1", makepath=True)

    async def _cache(self, program: Program) -> None:
        kind, depth = self.random.choice(((NodeCache, 0), (ChildrenCache, 1), (TreeCache, 2)))
        cache, replayed = kind(program.zk, self.path), {}

        def replay(change: Change) -> None:
            if (change.znode.path in replayed) == (change.kind is Kind.ADDED):
                self.fail(f"the cache of {program.name} reports {change}, but has reported {replayed}")
            replayed[change.znode.path] = change.znode.value
            if change.kind is Kind.REMOVED:
                del replayed[change.znode.path]

        def expected() -> list[dict[str, bytes]]:
            paths = [path for path in self.world.paths() if path.startswith(self.path)]
            return [{path: self.world.node(path).data for path in paths if path.count("/") - 2 <= depth}] * 2

        cache.listen(replay)
        with program.impatient():
            async with cache:
                await self.keep_open(program, cache, lambda: [{z.path: z.value for z in cache}, replayed], expected)

    async def _watch_config(self, program: Program) -> None:
        valid = [None]

        def parse(value: bytes) -> int:
            valid.append(int(value))
            return valid[-1]

        def expected() -> int | None:
            with suppress(AttributeError, ValueError):  # missing or invalid
                return int(self.world.node(self.path).data)
            return valid[-1]

        with program.impatient():
            async with ConfigWatcher(program.zk, self.path, parse, default=None) as config:
                await self.keep_open(program, config, lambda: config.value, expected)

    def may_remain(self, _path: str) -> bool:
        return True


class Parties(Views):
    """A `Party` lists exactly the live members, and a `PersistentNode` exists, also after somebody has deleted them."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.members: dict[Program, bytes] = {}

    def steps(self) -> Iterable[Step]:
        return self._take_part, self._keep_node

    @asynccontextmanager
    async def as_member(self, program: Program, identifier: bytes) -> AsyncIterator[None]:
        self.members[program] = identifier
        try:
            yield
        finally:
            del self.members[program]

    def live_members(self) -> list[bytes]:
        return sorted(identifier for program, identifier in self.members.items() if program.is_alive)

    async def _take_part(self, program: Program) -> None:
        identifier = b"%d" % next(self.serials)
        with program.impatient():
            async with (
                Party(program.zk, f"{self.path}/party", identifier) as party,
                self.as_member(program, identifier),
            ):
                await self.keep_open(program, party, lambda: sorted(party), self.live_members)
        await program.rest()

    async def _keep_node(self, program: Program) -> None:
        path = f"{self.path}/nodes/{program.host}"  # a restarted program replaces the znode of its predecessor
        with program.impatient():
            async with PersistentNode(program.zk, path, b"first") as node:
                await program.rest()
                await node.set(program.name.encode())
                await self.keep_open(
                    program, node, lambda: getattr(self.world.node(path), "data", None), lambda: node.value
                )
        await program.rest()

    async def intervene(self, operator: Program) -> None:
        for directory in (f"{self.path}/party", f"{self.path}/nodes"):
            await operator.zk.delete(f"{directory}/{self.random.choice(list(self.world.children(directory)))}")


class Services(Parties):
    """A `ServiceProvider` offers exactly the instances that are registered, with their latest data."""

    def steps(self) -> Iterable[Step]:
        return [self._serve]

    async def _serve(self, program: Program) -> None:
        kind = self.random.choice((ServiceType.DYNAMIC, ServiceType.DYNAMIC_SEQUENTIAL))
        instance = ServiceInstance("shop", "first", id=program.host, service_type=kind)
        with program.impatient():
            async with (
                ServiceDiscovery(program.zk, self.path) as discovery,
                ServiceProvider(discovery, "shop") as shops,
            ):
                await discovery.register(instance)
                await program.rest()
                instance = replace(instance, address=program.name)
                await self.random.choice((discovery.register, discovery.update))(instance)
                with program.impatient():
                    await discovery.register(instance)  # a cancellation must not unregister it
                async with self.as_member(program, program.name.encode()):
                    await self.keep_open(
                        program,
                        shops,
                        lambda: sorted(each.address.encode() for each in shops.get_all_instances()),
                        self.live_members,
                    )
        await program.rest()

    async def intervene(self, operator: Program) -> None:
        """Register an instance and unregister it again."""
        discovery = ServiceDiscovery(operator.zk, self.path)
        await discovery.unregister(
            await discovery.register(ServiceInstance("shop", "x", service_type=ServiceType.STATIC))
        )
