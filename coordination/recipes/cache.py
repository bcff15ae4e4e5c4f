"""Local copies of znodes that stay up to date: `NodeCache`, `ChildrenCache`, `TreeCache` and `ConfigWatcher`.

After a watch event, a cache rereads the affected znodes and reports the differences. After a lost connection it rereads
everything. The latest state is therefore never missed, but changes in quick succession may be reported as one.

Each cache uses one persistent watch, which needs ZooKeeper 3.6 or later. Curator counterpart: CuratorCache.
"""

import math
from abc import abstractmethod
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from enum import Enum
from functools import partial
from typing import NamedTuple

import trio

from coordination import paths
from coordination.client.client import Client, all_at_once
from coordination.client.connection_state import Changes, Publisher
from coordination.errors import NoAuthError, NoNodeError
from coordination.recipes.base import Block, background_task, in_each_session
from coordination.wire.records import Stat


class Kind(Enum):
    """The kind of a change that a cache reports.

    Attributes:
        ADDED: The znode was created, or has just been loaded into the cache.
        CHANGED: Its value was modified.
        REMOVED: It was deleted.
    """

    ADDED = "added"
    CHANGED = "changed"
    REMOVED = "removed"


class Znode(NamedTuple):
    """A cached copy of a znode.

    Attributes:
        path: The full path.
        value: The value when it was last read.
        stat: The Stat when it was last read.
    """

    path: str
    value: bytes
    stat: Stat


class Change(NamedTuple):
    """A change to a cached znode.

    Attributes:
        kind: Whether the znode was added, changed or removed.
        znode: The new state, or for REMOVED the last known state.
    """

    kind: Kind
    znode: Znode


def differences(old: Znode | None, new: Znode | None) -> Iterator[Change]:
    """Yield the changes between two cached states of a znode.

    A znode that was deleted and recreated in between has a new czxid, and is reported as removed and then added.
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
    """A local copy of a subtree that is kept up to date while the `async with` block runs.

        async with TreeCache(zk, "/config") as cache:
            cache.get("/config/a")
            async for change in cache.changes():
                ...

    The cache is fully loaded when the block starts, and continues in a new session if the session is lost. Znodes that
    the client may not read are treated as missing. Iterating yields each `Znode` in path order, and `len` counts them.

    Args:
        zk: The client.
        path: The root of the subtree. It need not exist.
        max_depth: The number of levels below `path` to cache. By default there is no limit.

    Attributes:
        path: The root of the subtree.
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
        """Return the cached znode with the full path `path`, or None if it is not in the cache."""
        return self._znodes.get(path)

    def __iter__(self) -> Iterator[Znode]:
        return iter(sorted(self._znodes.values()))

    def __len__(self) -> int:
        return len(self._znodes)

    def changes(self) -> Changes[Change]:
        """Return an async iterator that yields every cached znode as ADDED, and then every `Change`.

        The iterator ends when the cache's `async with` block exits.
        """
        return self._publisher.follow([Change(Kind.ADDED, znode) for znode in self])

    def listen(self, listener: Callable[[Change], object]) -> None:
        """Register a callback that receives every future `Change`. It must not block."""
        self._publisher.listen(listener)

    def on_update(self, function: Callable[[], object]) -> None:
        """Register a callback that is called without arguments after each batch of changes. It must not block."""
        self._updates.append(function)

    @asynccontextmanager
    async def _run(self) -> AsyncIterator[None]:
        self._loaded = trio.Event()
        with self._publisher.publishing():
            async with background_task(partial(in_each_session, self._zk, self._follow)):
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

    def _apply(self, znodes: dict[str, Znode | None]) -> None:
        """Update the cache and publish the changes. Parents are added before their children and removed after them."""
        removed = sorted((path for path, znode in znodes.items() if znode is None), reverse=True)
        for path in [*removed, *sorted(path for path, znode in znodes.items() if znode is not None)]:
            new = znodes[path]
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
        """Read the whole subtree, breadth first. Cached paths that no longer exist map to None."""
        subtree: dict[str, Znode | None] = dict.fromkeys(self._znodes)
        level = [self.path]
        while level:
            znodes = await self._read(level)
            subtree |= znodes
            parents = [znode.path for znode in znodes.values() if znode is not None and znode.stat.num_children]
            if not parents or self._depth(parents[0]) >= self._max_depth:
                break
            level = [paths.join(parent, name) for parent, names in await self._names(parents) for name in names]
        return subtree

    async def _read(self, wanted: list[str]) -> dict[str, Znode | None]:
        async def read(path: str) -> Znode | None:
            try:
                return Znode(path, *await self._zk.get(path))
            except NoNodeError, NoAuthError:
                return None

        return dict(await all_at_once(read, wanted))

    async def _names(self, parents: list[str]) -> list[tuple[str, list[str]]]:
        async def read(path: str) -> list[str]:
            try:
                return await self._zk.children(path)
            except NoNodeError, NoAuthError:
                return []

        return await all_at_once(read, parents)


class NodeCache(TreeCache):
    """A `TreeCache` of a single znode.

    Args:
        zk: The client.
        path: The znode to cache. It need not exist.
    """

    def __init__(self, zk: Client, path: str) -> None:
        super().__init__(zk, path, max_depth=0)

    @property
    def znode(self) -> Znode | None:
        """The cached znode, or None if it does not exist."""
        return self.get(self.path)


class ChildrenCache(TreeCache):
    """A `TreeCache` of a znode and its direct children. Curator counterpart: PathChildrenCache.

    Args:
        zk: The client.
        path: The parent znode. It need not exist.
    """

    def __init__(self, zk: Client, path: str) -> None:
        super().__init__(zk, path, max_depth=1)

    @property
    def children(self) -> dict[str, Znode]:
        """The cached children, keyed and sorted by name."""
        return {paths.name_of(znode.path): znode for znode in self if znode.path != self.path}


class CacheView[T](Block):
    """The base class of recipes that derive their state from a cache. Entering the recipe starts the cache."""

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


class ConfigWatcher[T](CacheView[T]):
    """Keeps a parsed copy of a configuration znode, and retains the last valid value if the znode is missing or
    invalid.

        async with ConfigWatcher(zk, "/config/limits", json.loads, default={}) as config:
            config.value["clients"]
            async for value in config.changes():
                ...

    Args:
        zk: The client.
        path: The configuration znode.
        parse: Converts the znode's bytes to a value. Any exception that it raises marks the bytes as invalid.
        default: The value to use until a valid one has been read.

    Attributes:
        value: The last valid value, or `default`.
        error: The exception from the most recent call of `parse`, or None if that call succeeded.
    """

    def __init__(self, zk: Client, path: str, parse: Callable[[bytes], T], default: T) -> None:
        self.value = default
        self.error: Exception | None = None
        self._parse = parse
        super().__init__(NodeCache(zk, path))

    def changes(self) -> Changes[T]:
        """Return an async iterator that yields the current value and then every new valid value."""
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
