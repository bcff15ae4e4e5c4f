"""Distributed locks: the fair `Lock`, the textbook `SimpleLock`, `ReadWriteLock` and `Semaphore`."""

import math
from abc import abstractmethod
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Self

import trio

from coordination import paths
from coordination.client.client import Client
from coordination.errors import NodeExistsError, NoNodeError
from coordination.recipes.base import Block, OwnZnode, as_bytes, children_of, in_order, move_on_in_outage, values_below


class Grant(Block):
    """The base class of the locks, the semaphore and the election.

    `async with lock:` acquires the lock and releases it when the block exits. If the session is lost, the block is
    cancelled and SessionExpiredError is raised; if another client deletes the lock's znode, NoNodeError is raised.

    A paused process does not notice that its session has expired. Any resource that the block writes to must therefore
    reject a `fencing_token` lower than the highest that it has seen (see docs/client.md).

    Tasks that share one object queue up locally, so the object has at most one znode on the server.
    """

    def __init__(self, zk: Client) -> None:
        self._zk = zk
        self._own: OwnZnode | None = None
        self._turn = trio.Semaphore(1)  # not a trio.Lock, so that a different task may release it
        self._holder: trio.lowlevel.Task | None = None

    @abstractmethod
    async def _obtain(self, deadline_s: float) -> OwnZnode | None:
        """Acquire the lock on the server and return this client's znode, or return None at `deadline_s`.

        An implementation must leave no other znode behind.
        """

    async def acquire(self, timeout_ms: float | None = None) -> bool:
        """Acquire the lock.

        Prefer `async with`, which also cancels the block if the session is lost. If this call is cancelled or times
        out, the client leaves the queue.

        Args:
            timeout_ms: How long to wait for other holders. None waits without limit, and 0 tries once. After this time,
                the call still waits for the server's replies, unless the server is silent for about a second.

        Returns:
            True if the lock was acquired, False on timeout.

        Raises:
            SessionExpiredError: The session ended while waiting.
            RuntimeError: The calling task already holds this object. Locks are not reentrant.
        """
        if self._holder is trio.lowlevel.current_task():
            raise RuntimeError(f"this task holds the {type(self).__name__} already, and would wait for itself")
        deadline_s = math.inf if timeout_ms is None else trio.current_time() + timeout_ms / 1000
        with move_on_in_outage(self._zk, deadline_s):
            try:
                self._turn.acquire_nowait()
            except trio.WouldBlock:
                with trio.CancelScope(deadline=deadline_s) as waiting:
                    await self._turn.acquire()
                if waiting.cancelled_caught:
                    return False
            try:
                own = await self._obtain(deadline_s)
                if own is not None:
                    own.raise_if_lost()
                    self._own, self._holder = own, trio.lowlevel.current_task()
                    return True
            finally:
                if self._own is None:
                    self._turn.release()
        return False

    async def release(self) -> None:
        """Release the lock.

        This works even in a cancelled scope. While disconnected, the release continues in the background.

        Raises:
            RuntimeError: The lock is not held.
        """
        own = self._held()
        self._own = self._holder = None
        try:
            await own.delete()
        finally:
            self._turn.release()

    @asynccontextmanager
    async def holding(self) -> AsyncIterator[Self]:
        """Guard a block with a lock that was already acquired with `acquire`.

        As with `async with lock:`, the block is cancelled if the lock is lost, and the lock is released on exit.

        Raises:
            RuntimeError: The lock is not held.
        """
        try:
            async with self._held().cancel_when_lost():
                yield self
        finally:
            await self.release()

    @property
    def is_owner(self) -> bool:
        """True if the lock is held and the session cannot have expired yet."""
        return self._own is not None and self._own.is_certain

    @property
    def id(self) -> str | None:
        """The path of this client's znode while the lock is held, otherwise None."""
        return None if self._own is None else self._own.path

    @property
    def fencing_token(self) -> int:
        """A number higher than the token of every earlier holder: the czxid of this client's znode.

        Raises:
            RuntimeError: The lock is not held.
        """
        return self._held().czxid

    def _held(self) -> OwnZnode:
        if self._own is None:
            raise RuntimeError(f"this {type(self).__name__} is not held")
        return self._own

    @asynccontextmanager
    async def _run(self) -> AsyncIterator[None]:
        await self.acquire()
        async with self.holding():
            yield


def lock_prefix(session_id: int) -> str:
    """Return a name prefix for lock znodes that other libraries sort correctly.

    ZooKeeper's WriteLock sorts by the number after the last hyphen, and Curator's InterProcessMutex by the one after
    `lock-`.
    """
    return f"x-{session_id}-lock-"


class Lock(Grant):
    """A fair distributed lock. Clients acquire it in order of arrival, and a release wakes only the next one.

        async with Lock(zk, "/locks/stock") as lock:
            await write(stock, fencing_token=lock.fencing_token)

    If the session is lost, the block is cancelled and SessionExpiredError is raised. ZooKeeper counterpart: WriteLock.

    Args:
        zk: The client.
        path: The parent znode of the contenders. It is created if missing.
        value: Stored in this client's znode to identify it; see `contenders`.
    """

    def __init__(self, zk: Client, path: str, value: bytes | str = b"") -> None:
        super().__init__(zk)
        self._directory = paths.validate(path)
        self._value = as_bytes(value)

    async def contenders(self) -> list[bytes]:
        """Return the `value` of the holder, followed by the values of the waiting clients in queue order."""
        names = in_order(await children_of(self._zk, self._directory))
        return list((await values_below(self._zk, self._directory, names)).values())

    def _prefix(self) -> str:
        return lock_prefix(self._zk.session_id)

    def _ahead_of(self, names: list[str], mine: str) -> str | None:
        """Return the contender that `mine` must wait for, or None if `mine` holds the lock.

        `names` is in queue order.
        """
        place = names.index(mine)
        return names[place - 1] if place else None

    async def _obtain(self, deadline_s: float) -> OwnZnode | None:
        """Join the queue with a sequential znode, and wait until no contender is ahead of it.

        Each waiter watches only the znode that it waits for, so a release wakes one client instead of all.
        """
        while True:
            own = await OwnZnode.create(
                self._zk, paths.join(self._directory, self._prefix()), self._value, sequence=True
            )
            try:
                while (names := await self._members(own)) is not None:
                    ahead = self._ahead_of(names, own.name)
                    if ahead is None:
                        return own
                    if trio.current_time() >= deadline_s:
                        break
                    with trio.CancelScope(deadline=deadline_s):
                        await self._zk.wait_for_change(paths.join(self._directory, ahead))
                else:
                    continue  # another client deleted our znode: join the queue again
            except BaseException:
                await own.delete()
                raise
            await own.delete()
            return None

    async def _members(self, own: OwnZnode) -> list[str] | None:
        """Return the contenders in queue order, or None if `own` is no longer one of them.

        If the parent was deleted and recreated, sequence numbers restart at 0 and another client may have the same
        name. The parent's czxid reveals that.
        """
        try:
            names, stat = await self._zk.children_with_stat(self._directory)
        except NoNodeError:
            return None
        own.raise_if_lost()
        return in_order(names) if own.name in names and stat.czxid < own.czxid else None


class SimpleLock(Grant):
    """A lock that is a single ephemeral znode. Clients that fail to create it wait for its deletion and retry.

    It is not fair, and a release wakes all waiters although only one can win (the herd effect). It is meant for
    teaching; prefer `Lock`.

    Args:
        zk: The client.
        path: The lock's znode.
        value: Stored in the znode to identify the holder.
    """

    def __init__(self, zk: Client, path: str, value: bytes | str = b"") -> None:
        super().__init__(zk)
        self._path = paths.validate(path)
        self._value = as_bytes(value)

    async def _obtain(self, deadline_s: float) -> OwnZnode | None:
        while True:
            try:
                return await OwnZnode.create(self._zk, self._path, self._value)
            except NodeExistsError:
                if trio.current_time() >= deadline_s:
                    return None
                with trio.CancelScope(deadline=deadline_s):
                    await self._zk.wait_for_change(self._path)


READ, WRITE = "read-", "write-"
FOREIGN_READERS = ("__rlock__", "__READ__")  # in the names of kazoo's and Curator's readers


def is_reader(name: str) -> bool:
    """Return True if a contender asks for shared access. Any unknown contender counts as exclusive."""
    return name.startswith(READ) or any(marker in name for marker in FOREIGN_READERS)


def last_writer_before(names: list[str], mine: str) -> str | None:
    """Return the nearest writer queued ahead of reader `mine`, or None. Readers do not wait for other readers."""
    return next((name for name in reversed(names[: names.index(mine)]) if not is_reader(name)), None)


class ReadWriteLock:
    """A lock that is held by either one writer or any number of readers.

        async with ReadWriteLock(zk, "/catalog").read():
            ...

    Requests are granted in order of arrival, so a waiting writer blocks readers that arrive after it. A `Lock` or an
    `Election` on the same path counts as a writer.

    Args:
        zk: The client.
        path: The parent znode of the contenders. It is created if missing.
    """

    def __init__(self, zk: Client, path: str) -> None:
        self._zk = zk
        self._path = paths.validate(path)

    def read(self) -> ReadLock:
        """Return a new `Lock` object for shared access."""
        return ReadLock(self._zk, self._path)

    def write(self) -> WriteLock:
        """Return a new `Lock` object for exclusive access."""
        return WriteLock(self._zk, self._path)


class WriteLock(Lock):
    """The exclusive side of a `ReadWriteLock`."""

    def _prefix(self) -> str:
        return WRITE


class ReadLock(Lock):
    """The shared side of a `ReadWriteLock`."""

    def _prefix(self) -> str:
        return READ

    def _ahead_of(self, names: list[str], mine: str) -> str | None:
        return last_writer_before(names, mine)


class Semaphore(Grant):
    """A fair distributed semaphore that up to `limit` clients can hold at once.

        async with Semaphore(zk, "/printers", 3):
            ...

    Waiting clients queue on an internal `Lock`, and only its holder waits for a free slot. If the session is lost, the
    block is cancelled and SessionExpiredError is raised. Curator counterpart: InterProcessSemaphoreV2.

    Args:
        zk: The client.
        path: The semaphore's parent znode. It is created if missing.
        limit: The maximum number of holders. All clients must use the same value.
        value: Stored in this client's znode to identify it.
    """

    def __init__(self, zk: Client, path: str, limit: int, value: bytes | str = b"") -> None:
        super().__init__(zk)
        self._leases = paths.join(paths.validate(path), "leases")
        self._lock = Lock(zk, paths.join(path, "locks"))
        self._limit = limit
        self._value = as_bytes(value)

    async def _obtain(self, deadline_s: float) -> OwnZnode | None:
        own = None
        while own is None:
            if not await self._lock.acquire((deadline_s - trio.current_time()) * 1000):
                return None
            try:
                async with self._lock.holding(), self._zk.watch_children(self._leases) as changes:
                    while len(in_order(await changes.read() or ())) >= self._limit:
                        if trio.current_time() >= deadline_s:
                            return None
                        with trio.CancelScope(deadline=deadline_s):
                            await changes.wait()
                    lease = paths.join(self._leases, "lease-")
                    own = await OwnZnode.create(self._zk, lease, self._value, sequence=True)
            except BaseException as error:
                if own is not None:
                    await own.delete()
                    own = None
                if not isinstance(error, NoNodeError):  # NoNodeError means that the lock's znode was deleted: retry
                    raise
        return own
