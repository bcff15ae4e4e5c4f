"""Local copies of znodes that follow the server: `NodeCache`, `ChildrenCache` and `TreeCache`; `ConfigWatcher` on top.

A cache reads what may have changed after each watch event, and everything after a lost connection, and tells the
differences. So no final state is missed; values that follow each other faster than they are read are told as one.

Curator counterpart: CuratorCache. One persistent watch at the server serves a whole cache (servers from 3.6 on).
"""

import math
from abc import abstractmethod
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from enum import Enum
from functools import partial
from typing import Generic, NamedTuple, TypeVar

import trio

from coordination import paths
from coordination.client.client import Client
from coordination.client.connection_state import Changes, Publisher
from coordination.client.operations import Stat
from coordination.errors import NoAuthError, NoNodeError
from coordination.recipes.base import Block, all_at_once, beside, in_each_session

T = TypeVar("T")


class Kind(Enum):
    ADDED = "added"
    CHANGED = "changed"
    REMOVED = "removed"


class Znode(NamedTuple):
    path: str
    value: bytes
    stat: Stat


class Change(NamedTuple):
    """What happened to a znode; with REMOVED, `znode` is the last that was known of it."""

    kind: Kind
    znode: Znode


def differences(old: Znode | None, new: Znode | None) -> Iterator[Change]:
    """The changes that lead from one state of a znode to another. A znode that was deleted and created again between
    two looks has another czxid, and is told as removed and added.
    """
    if old is not None and new is not None and old.stat.czxid == new.stat.czxid:
        if old.stat.mzxid != new.stat.mzxid:
            yield Change(Kind.CHANGED, new)
        return
    if old is not None:
        yield Change(Kind.REMOVED, old)
    if new is not None:
        yield Change(Kind.ADDED, new)


class TreeCache(Block):
    """A znode and everything below it, down to `max_depth` levels.

    async with TreeCache(zk, "/config") as cache:
        cache.get("/config/a")
        async for change in cache.changes(): ...

    The cache is complete when the block begins, and goes on in a new session when its session is lost. A znode that the
    client may not read counts as absent.
    """

    def __init__(self, zk: Client, path: str, *, max_depth: float = math.inf) -> None:
        self.path = paths.validate(path)
        self._zk = zk
        self._max_depth = max_depth
        self._znodes: dict[str, Znode] = {}
        self._publisher: Publisher[Change] = Publisher()
        self._updates: list[Callable[[], object]] = []
        self._loaded = trio.Event()

    def get(self, path: str) -> Znode | None:
        """The znode at `path` as last read; None if there is none."""
        return self._znodes.get(path)

    def __iter__(self) -> Iterator[Znode]:
        return iter(sorted(self._znodes.values()))

    def __len__(self) -> int:
        return len(self._znodes)

    def changes(self) -> Changes[Change]:
        """Return everything that is cached, as added, and then each change until the cache's block ends."""
        return self._publisher.follow([Change(Kind.ADDED, znode) for znode in self])

    def listen(self, listener: Callable[[Change], object]) -> None:
        """Calls `listener(change)` for each change from now on."""
        self._publisher.listen(listener)

    def on_update(self, function: Callable[[], object]) -> None:
        """Calls `function()` from now on, once after all changes that arrived together."""
        self._updates.append(function)

    @asynccontextmanager
    async def _run(self) -> AsyncIterator[None]:
        self._loaded = trio.Event()
        with self._publisher.publishing():
            async with beside(partial(in_each_session, self._zk, self._follow)):
                await self._loaded.wait()
                yield

    async def _follow(self) -> None:
        async with self._zk.watch_tree(self.path, recursive=self._max_depth > 0) as changes:
            async for changed in changes:
                if changed is None:
                    self._apply(await self._read_all())
                    self._loaded.set()
                else:
                    self._apply(await self._read([path for path in changed if self._depth(path) <= self._max_depth]))

    def _depth(self, path: str) -> int:
        return path.rstrip("/").count("/") - self.path.rstrip("/").count("/")

    def _apply(self, found: dict[str, Znode | None]) -> None:
        """Parents are added before their children and removed after them."""
        removed = sorted((path for path, znode in found.items() if znode is None), reverse=True)
        for path in [*removed, *sorted(path for path, znode in found.items() if znode is not None)]:
            new = found[path]
            changes = list(differences(self._znodes.get(path), new))
            if new is None:
                self._znodes.pop(path, None)
            else:
                self._znodes[path] = new
            for change in changes:
                self._publisher.publish(change)
        for function in self._updates:
            function()

    async def _read_all(self) -> dict[str, Znode | None]:
        """Level by level, because a level's names are known only from the level above it."""
        found: dict[str, Znode | None] = dict.fromkeys(self._znodes)
        level = [self.path]
        while level:
            znodes = await self._read(level)
            found |= znodes
            parents = [znode.path for znode in znodes.values() if znode is not None and znode.stat.num_children]
            if not parents or self._depth(parents[0]) >= self._max_depth:
                break
            level = [paths.join(parent, name) for parent, names in await self._names(parents) for name in names]
        return found

    async def _read(self, wanted: list[str]) -> dict[str, Znode | None]:
        async def read(path: str) -> Znode | None:
            try:
                return Znode(path, *await self._zk.get(path))
            except (NoNodeError, NoAuthError):
                return None

        return dict(await all_at_once(read, wanted))

    async def _names(self, parents: list[str]) -> list[tuple[str, list[str]]]:
        async def read(path: str) -> list[str]:
            try:
                return await self._zk.children(path)
            except (NoNodeError, NoAuthError):
                return []

        return await all_at_once(read, parents)


class NodeCache(TreeCache):
    """One znode: `cache.znode` is None while there is none."""

    def __init__(self, zk: Client, path: str) -> None:
        super().__init__(zk, path, max_depth=0)

    @property
    def znode(self) -> Znode | None:
        return self.get(self.path)


class ChildrenCache(TreeCache):
    """The children of a znode with their values, and the znode itself. Curator counterpart: PathChildrenCache."""

    def __init__(self, zk: Client, path: str) -> None:
        super().__init__(zk, path, max_depth=1)

    @property
    def children(self) -> dict[str, Znode]:
        """By name, sorted."""
        return {paths.name_of(znode.path): znode for znode in self if znode.path != self.path}


class CacheView(Block, Generic[T]):
    """What another recipe makes of a cache: its block is that of the cache, and its changes end with it."""

    def __init__(self, cache: TreeCache) -> None:
        self._cache = cache
        self._cache.listen(self._changed)
        self._publisher: Publisher[T] = Publisher()

    @abstractmethod
    def _changed(self, change: Change) -> None: ...

    @asynccontextmanager
    async def _run(self) -> AsyncIterator[None]:
        with self._publisher.publishing():
            async with self._cache:
                yield


class ConfigWatcher(CacheView[T]):
    """A znode that is read as settings; the last good value stays while the znode is absent or cannot be parsed.

    async with ConfigWatcher(zk, "/config/limits", json.loads, default={}) as config:
        config.value["clients"]
        async for value in config.changes(): ...

    `parse` gets the znode's value, and any error that it raises means that the value is bad; `config.error` is that
    error until a good value comes.
    """

    def __init__(self, zk: Client, path: str, parse: Callable[[bytes], T], default: T) -> None:
        self.value = default
        self.error: Exception | None = None
        self._parse = parse
        super().__init__(NodeCache(zk, path))

    def changes(self) -> Changes[T]:
        """The present value, and then each good one."""
        return self._publisher.follow([self.value])

    def _changed(self, change: Change) -> None:
        if change.kind is Kind.REMOVED:
            return
        try:
            self.value = self._parse(change.znode.value)
        except Exception as error:
            self.error = error
        else:
            self.error = None
            self._publisher.publish(self.value)
