"""Watches as async iterators over a znode's value, Stat or children, and the table of a session's watches.

kazoo counterparts: DataWatch, ChildrenWatch. Curator counterpart: NodeCache.

Every read also sets the watch for the next change, so no change goes unnoticed. Watches do not survive a lost
connection, so every iterator reads again after a reconnect.
"""

from collections.abc import Awaitable, Callable, Hashable
from typing import Any, Protocol, Self

import trio
from kazoo.protocol.serialization import Exists, GetChildren2, GetData

from coordination import paths
from coordination.client.operations import AddWatch, RemoveWatches
from coordination.connect_string import ConnectString
from coordination.errors import NoNodeError
from coordination.wire import opcodes
from coordination.wire.records import Stat

ONCE = -1  # the mode of a one-shot watch; lower than all addWatch modes
DATA, CHILDREN = "data", "children"  # the two kinds of one-shot watches
# The kinds of one-shot watches that each event type consumes.
_FIRED_BY = {
    opcodes.EVENT_CREATED: {DATA},
    opcodes.EVENT_DELETED: {DATA, CHILDREN},
    opcodes.EVENT_DATA_CHANGED: {DATA},
    opcodes.EVENT_CHILDREN_CHANGED: {CHILDREN},
}


class Session(Protocol):
    """The part of `KazooSession` that watches use."""

    @property
    def watches(self) -> WatchTable: ...

    async def call(self, path: str, request: Any, *fields: Any) -> Any: ...

    async def until_answered[T](self, call: Callable[..., Awaitable[T]], *arguments: Any) -> T: ...

    def raise_if_over(self, path: str = "") -> None: ...


class Reader(Protocol):
    """A watch iterator as seen by `WatchTable`: its path, the watch mode it needs, and its callbacks."""

    @property
    def path(self) -> str: ...

    @property
    def mode(self) -> int: ...

    def changed(self, path: str, event: int) -> None: ...

    def recheck(self) -> None: ...


class _PathWatches:
    """The watches that are set on the server for one path, and the iterators that share them."""

    def __init__(self) -> None:
        self.readers: set[Reader] = set()
        self.once: set[str] = set()
        self.mode = ONCE


class WatchTable:
    """Tracks the watches of one session and routes their events to iterators. Use it only in the trio thread.

    A server stores watches per session and path, not per iterator. Up to ZooKeeper 3.8 it even stores only one kind per
    path: setting a watch replaces the others, and removing one removes all. The iterators of a path therefore share
    their watches, and no one-shot watch is set while the path has a persistent one. The last iterator that needs a
    watch removes it, and the remaining iterators then read again to set the watches they need.
    """

    def __init__(self, send: Callable[..., object], servers: ConnectString) -> None:
        self._send = send  # sends a request without waiting for the reply
        self._servers = servers
        self._by_path: dict[str, _PathWatches] = {}

    def __len__(self) -> int:
        return len(self._by_path)

    def enter(self, reader: Reader) -> None:
        self._by_path.setdefault(reader.path, _PathWatches()).readers.add(reader)

    def leave(self, reader: Reader) -> None:
        watches = self._by_path.get(reader.path)
        if watches is None or reader not in watches.readers:
            return
        watches.readers.remove(reader)
        if not watches.readers:
            del self._by_path[reader.path]
        if watches.mode > max((other.mode for other in watches.readers), default=ONCE) or (
            watches.once and not watches.readers
        ):
            self._send(reader.path, RemoveWatches, opcodes.WATCHES_ANY)
            self._reset(watches)

    def set_once(self, path: str, kind: str) -> bool:
        """Return whether the next read of `path` must set a one-shot watch, and if so record that watch."""
        watches = self._by_path.get(path)
        if watches is None or watches.mode != ONCE:
            return False
        watches.once.add(kind)
        return True

    def not_set(self, path: str, kind: str) -> None:
        """Forget a one-shot watch that the server did not set because the znode does not exist."""
        if path in self._by_path:
            self._by_path[path].once.discard(kind)

    def set_persistent(self, path: str) -> int:
        """Record and return the mode of the persistent watch to set: the strongest that any iterator of
        `path` needs.
        """
        watches = self._by_path[path]
        watches.mode = max(reader.mode for reader in watches.readers)
        return watches.mode

    def persistent_was_set(self, path: str) -> None:
        """Make the one-shot iterators of `path` read again, in case they read before the server had this watch."""
        for reader in self._by_path[path].readers:
            if reader.mode == ONCE:
                reader.recheck()

    def fired(self, event: int, server_path: str) -> None:
        """Deliver a watch event to the znode's iterators, and to those of ancestors with a recursive watch."""
        top = path = self._servers.client_path(server_path)
        while True:
            watches = self._by_path.get(top)
            if watches is not None and (top == path or watches.mode == opcodes.MODE_PERSISTENT_RECURSIVE):
                if top == path:
                    watches.once -= _FIRED_BY.get(event, set())
                for reader in watches.readers:
                    reader.changed(path, event)
            if top == "/":
                return
            top = paths.parent_of(top)

    def recheck(self) -> None:
        """Forget all watches and make every iterator read again. Called when the connection or session ends."""
        for watches in self._by_path.values():
            self._reset(watches)

    def _reset(self, watches: _PathWatches) -> None:
        watches.once.clear()
        watches.mode = ONCE
        for reader in watches.readers:
            reader.recheck()


# A function that reads a znode and sets a watch. It returns the item (None if the znode is missing) and a marker that
# changes whenever the znode does.
type Look[T] = Callable[[Session, str], Awaitable[tuple[T | None, Hashable]]]
_NO_MARK = sentinel("_NO_MARK")


class WatchStream[T]:
    """An async context manager and iterator that yields the state of a znode now and after each change.

    Create one with `Client.watch_data`, `Client.watch_exists` or `Client.watch_children`, and iterate over it inside
    its `async with` block. The item is None while the znode does not exist.

    The latest state is always delivered, but changes that happen faster than they are read are merged into one item. A
    reconnect alone yields no item, and neither does a znode that is created and deleted again between two reads.
    Deleting and recreating it does. Cancelling the wait for an item loses nothing. When the session ends, iterating
    raises SessionExpiredError, or ConnectionClosedError if the client was closed.

    Attributes:
        path: The watched znode.
        mode: The kind of server-side watch that the stream needs; for internal use.
    """

    mode = ONCE

    def __init__(self, session: Session, path: str, look: Look[T]) -> None:
        self.path = path
        self._session = session
        self._look = look
        self._entered = False
        self._left = False
        self._stale = trio.Event()
        self._last_mark: Hashable = _NO_MARK

    def changed(self, path: str, event: int | None = None) -> None:
        """Handle a watch event for `path`. The client calls this; applications need not."""
        if self._look not in (look_at_children, look_at_children_with_stat):
            is_affected = path == self.path and event != opcodes.EVENT_CHILDREN_CHANGED
        else:  # a shared recursive watch reports the child that was created or deleted, and all other descendants
            is_affected = self.path in (path, paths.parent_of(path)) and event != opcodes.EVENT_DATA_CHANGED
        if is_affected:
            self._stale.set()

    def recheck(self) -> None:
        """Make the stream read the znode again. It yields an item only if the znode has changed."""
        self._stale.set()

    async def __aenter__(self) -> WatchStream[T]:
        self._session.watches.enter(self)
        self._entered = True
        self._stale.set()
        return self

    async def __aexit__(self, *_exc: object) -> None:
        self._session.watches.leave(self)
        self._left = True
        self._stale.set()  # ends the loop of any task that is still iterating

    def __aiter__(self) -> WatchStream[T]:
        return self

    @property
    def is_caught_up(self) -> bool:
        """True if a task is waiting for the next item, and no change has been reported since the last one.

        A server sends a watch event before any later reply. If this is true after `Client.sync`, the task has
        therefore processed every change that was committed before that call.
        """
        return self._stale.statistics().tasks_waiting > 0

    async def wait(self) -> None:
        """Wait until a new item may be available, without reading it."""
        await self._stale.wait()

    async def __anext__(self) -> T | None:
        """Wait for the next change and return the znode's state.

        Raises:
            SessionExpiredError: The session has ended.
            StopAsyncIteration: The `async with` block has exited.
        """
        self._raise_unless_entered()
        while True:
            await self._stale.wait()
            if self._left:
                raise StopAsyncIteration
            last_mark = self._last_mark
            item = await self.read()
            if self._last_mark != last_mark:
                return item

    async def read(self) -> T | None:
        """Return the znode's current state, whether or not it has changed.

        To limit the wait for a change, put the timeout around `wait`, and call this afterwards. A timeout around the
        iteration also cancels the read, which then never completes if the timeout is shorter than a round trip.
        """
        self._raise_unless_entered()
        # Reset the event before reading, so that a change during the read triggers another read.
        if self._stale.is_set():
            self._stale = trio.Event()
        try:
            item, self._last_mark = await self._session.until_answered(self._look, self._session, self.path)
        except BaseException:
            self._stale.set()
            raise
        return item

    def _raise_unless_entered(self) -> None:
        if not self._entered:
            raise RuntimeError("a watch can only be iterated inside its `async with` block")


async def _read(session: Session, path: str, kind: str, request: Any) -> Any:
    is_set = session.watches.set_once(path, kind)
    try:
        return await session.call(path, request, is_set)
    except NoNodeError:
        if is_set:
            session.watches.not_set(path, kind)
        raise


async def look_at_data(session: Session, path: str) -> tuple[tuple[bytes, Stat] | None, Hashable]:
    """Read a znode's value and Stat, and watch for its creation, modification or deletion."""
    while True:
        try:
            value, stat = await _read(session, path, DATA, GetData)
            return (value or b"", Stat._make(stat)), stat.mzxid
        except NoNodeError:
            # Only `exists` can watch a missing znode. If the znode was created in between, read it again.
            if await _read(session, path, DATA, Exists) is None:
                return None, None


async def look_at_stat(session: Session, path: str) -> tuple[Stat | None, Hashable]:
    """Read a znode's Stat, and watch for its creation, modification or deletion."""
    stat = await _read(session, path, DATA, Exists)
    return (Stat._make(stat), stat.mzxid) if stat is not None else (None, None)


async def look_at_children(session: Session, path: str) -> tuple[list[str] | None, Hashable]:
    """Read a znode's sorted child names, and watch for changes to them. The item is None if the znode is missing."""
    item, mark = await look_at_children_with_stat(session, path)
    return None if item is None else item[0], mark


async def look_at_children_with_stat(session: Session, path: str) -> tuple[tuple[list[str], Stat] | None, Hashable]:
    """Do the work of `look_at_children`, and also return the znode's Stat."""
    while True:
        try:
            names, stat = await _read(session, path, CHILDREN, GetChildren2)
            return (sorted(names), Stat._make(stat)), (stat.czxid, stat.pzxid)
        except NoNodeError:
            if await _read(session, path, DATA, Exists) is None:
                return None, None


async def look_until_deleted(session: Session, path: str) -> tuple[Stat | None, Hashable]:
    """Read a znode's Stat, and watch for its modification or deletion.

    Unlike `look_at_stat`, this leaves no watch behind if the znode is missing.
    """
    try:
        _, stat = await _read(session, path, DATA, GetData)
    except NoNodeError:
        return None, None
    return Stat._make(stat), stat.czxid


class TreeWatch:
    """An async context manager and iterator over a persistent watch, created by `Client.watch_tree`.

    Each item is the set of paths that may have changed since the previous item. The first item, and the first after
    each reconnect, is None: anything may have changed, and the caller should read everything again.

    One persistent watch covers a whole subtree, whereas one-shot watches would take two per znode and a request after
    every change. ZooKeeper counterparts: AddWatchMode.PERSISTENT and PERSISTENT_RECURSIVE (3.6 and later).
    """

    def __init__(self, session: Session, path: str, *, recursive: bool) -> None:
        self.path = path
        self.mode = opcodes.MODE_PERSISTENT_RECURSIVE if recursive else opcodes.MODE_PERSISTENT
        self._session = session
        self._changed: set[str] = set()
        self._is_set = False
        self._woken = trio.Event()

    async def __aenter__(self) -> Self:
        self._session.watches.enter(self)
        return self

    async def __aexit__(self, *_exc: object) -> None:
        self._session.watches.leave(self)

    def __aiter__(self) -> TreeWatch:
        return self

    async def __anext__(self) -> set[str] | None:
        while True:
            await trio.lowlevel.checkpoint_if_cancelled()
            self._session.raise_if_over(self.path)
            if not self._is_set:
                # Set the flag before the request, so that a connection loss during the request clears it.
                self._is_set = True
                self._changed.clear()
                try:
                    await self._session.until_answered(self._set)
                except BaseException:
                    self._is_set = False
                    raise
                return None
            if self._changed:
                changed, self._changed = self._changed, set()
                return changed
            self._woken = trio.Event()
            await self._woken.wait()

    @property
    def is_caught_up(self) -> bool:
        """True if a task is waiting for the next item, as for `WatchStream.is_caught_up`."""
        return self._woken.statistics().tasks_waiting > 0

    def changed(self, path: str, event: int | None = None) -> None:
        """Record a change to `path`, which is the watched znode or one of its descendants."""
        if self.mode == opcodes.MODE_PERSISTENT_RECURSIVE:
            self._changed.add(path)
        elif path == self.path or paths.parent_of(path) == self.path:
            # A shared recursive watch reports the child that changed; this iterator expects the parent.
            self._changed.add(self.path)
        self._woken.set()

    def recheck(self) -> None:
        self._is_set = False
        self._woken.set()

    async def _set(self) -> None:
        await self._session.call(self.path, AddWatch, self._session.watches.set_persistent(self.path))
        self._session.watches.persistent_was_set(self.path)
