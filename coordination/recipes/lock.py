"""Locks: a fair `Lock`, the `SimpleLock` of courses, and `ReadWriteLock` and `Semaphore` for several holders."""

import math
from abc import abstractmethod
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Self

import trio

from coordination import paths
from coordination.client.client import Client
from coordination.errors import NodeExistsError, NoNodeError
from coordination.recipes.base import Block, OwnZnode, children_of, in_order, values_below

# A timeout limits the wait for other clients. The server's answers may take this much longer.
ANSWERS_S = 1.0


class Grant(Block):
    """`async with grant:` waits for its turn, and cancels the block when the session is lost.

    A paused process does not notice the end of its session. So whatever the block writes to must reject a
    `fencing_token` that is lower than one it has seen (see docs/recipes.md).

    Tasks that share an object take turns in the program itself; each client has one znode in the queue.
    """

    def __init__(self, zk: Client) -> None:
        self._zk = zk
        self._own: OwnZnode | None = None
        self._turn = trio.Semaphore(1)  # and no trio.Lock, so that another task may release the grant
        self._holder: trio.lowlevel.Task | None = None

    @abstractmethod
    async def _obtain(self, deadline_s: float) -> OwnZnode | None:
        """Returns this client's znode once the grant is this client's, and None if that is not so at `deadline_s`.
        Leaves no other znode behind.
        """

    async def acquire(self, timeout_ms: float | None = None) -> bool:
        """True once the grant is held, False if others have it for longer than `timeout_ms`; 0 tries without waiting.
        Raises `SessionExpiredError`.

        Prefer `async with`, which also ends the work when the session is lost.
        """
        if self._holder is trio.lowlevel.current_task():
            raise RuntimeError(f"this task holds the {type(self).__name__} already, and would wait for itself")
        deadline_s = math.inf if timeout_ms is None else trio.current_time() + timeout_ms / 1000
        with trio.CancelScope(deadline=deadline_s + ANSWERS_S):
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
        """Gives the grant back."""
        own = self._held()
        self._own = self._holder = None
        try:
            await own.delete()
        finally:
            self._turn.release()

    @asynccontextmanager
    async def holding(self) -> AsyncIterator[Self]:
        """The block of `async with`, for a grant that `acquire` has obtained."""
        try:
            async with self._held().cancel_when_lost():
                yield self
        finally:
            await self.release()

    @property
    def is_owner(self) -> bool:
        """Is the grant certainly held? False as soon as the server may have given it to another client."""
        return self._own is not None and self._own.is_certain

    @property
    def id(self) -> str | None:
        """The path of this client's znode while the grant is held."""
        return None if self._own is None else self._own.path

    @property
    def fencing_token(self) -> int:
        """A number that is higher than that of every earlier holder: the czxid of this client's znode."""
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
    """A name that other libraries order like their own: ZooKeeper's WriteLock by the number after the last hyphen,
    Curator's InterProcessMutex by the one after `lock-`.
    """
    return f"x-{session_id}-lock-"


class Lock(Grant):
    """A fair lock: clients get it in the order in which they asked, and a release wakes one of them.

    async with Lock(zk, "/locks/stock") as lock:
        await write(stock, fencing_token=lock.fencing_token)

    ZooKeeper counterpart: WriteLock. `value` is for people who look at the znodes.
    """

    def __init__(self, zk: Client, path: str, value: bytes = b"") -> None:
        super().__init__(zk)
        self._directory = paths.validate(path)
        self._value = value

    async def contenders(self) -> list[bytes]:
        """The values of the holder and of the clients that wait, in the order of their turns."""
        names = in_order(await children_of(self._zk, self._directory))
        return list((await values_below(self._zk, self._directory, names)).values())

    def _prefix(self) -> str:
        return lock_prefix(self._zk.session_id)

    def _ahead_of(self, names: list[str], mine: str) -> str | None:
        """Which of the `names` in order must be gone before it is this client's turn: the one right before `mine`."""
        place = names.index(mine)
        return names[place - 1] if place else None

    async def _obtain(self, deadline_s: float) -> OwnZnode | None:
        """Locks and elections are ordered groups of clients, each with one sequential znode. Each waiter watches only
        the znode that it waits for, so that a departure wakes one client and not all of them.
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
                    continue  # somebody has deleted this client's place, so it asks for another one
            except BaseException:
                await own.delete()
                raise
            await own.delete()
            return None

    async def _members(self, own: OwnZnode) -> list[str] | None:
        """The members in order; None if `own` is not among them any more.

        The numbers of a directory that was deleted and created again begin at 0, so another client may have the name.
        """
        try:
            names, stat = await self._zk.children_with_stat(self._directory)
        except NoNodeError:
            return None
        own.raise_if_lost()
        return in_order(names) if own.name in names and stat.czxid < own.czxid else None


class SimpleLock(Grant):
    """One ephemeral znode is the lock: a client that cannot create it waits until it is gone, and tries again.

    It is not fair, and a release wakes all N waiters, of which N - 1 wait again (the herd effect). Use it to teach;
    `Lock` wakes one.
    """

    def __init__(self, zk: Client, path: str, value: bytes = b"") -> None:
        super().__init__(zk)
        self._path = paths.validate(path)
        self._value = value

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


def last_writer_before(names: list[str], mine: str) -> str | None:
    """What a reader waits for: readers that stand between do not matter to it."""
    return next((name for name in reversed(names[: names.index(mine)]) if name.startswith(WRITE)), None)


class ReadWriteLock:
    """async with ReadWriteLock(zk, "/catalog").read(): ..., and likewise `write()`.

    Requests are granted in their order, so a waiting writer comes before readers that ask later.
    """

    def __init__(self, zk: Client, path: str) -> None:
        self._zk = zk
        self._path = paths.validate(path)

    def read(self) -> "ReadLock":
        return ReadLock(self._zk, self._path)

    def write(self) -> "WriteLock":
        return WriteLock(self._zk, self._path)


class WriteLock(Lock):
    """Held by one client, and by no reader."""

    def _prefix(self) -> str:
        return WRITE


class ReadLock(Lock):
    """Held by any number of clients, and by no writer."""

    def _prefix(self) -> str:
        return READ

    def _ahead_of(self, names: list[str], mine: str) -> str | None:
        return last_writer_before(names, mine)


class Semaphore(Grant):
    """`async with Semaphore(zk, "/printers", 3)`: up to 3 clients hold it. All clients must give the same limit.

    A lock makes it fair: only the client that holds the lock waits for a free place, and the others wait for the lock.
    Curator counterpart: InterProcessSemaphoreV2.
    """

    def __init__(self, zk: Client, path: str, limit: int, value: bytes = b"") -> None:
        super().__init__(zk)
        self._leases = paths.join(paths.validate(path), "leases")
        self._lock = Lock(zk, paths.join(path, "locks"))
        self._limit = limit
        self._value = value

    async def _obtain(self, deadline_s: float) -> OwnZnode | None:
        own = None
        while own is None:
            if not await self._lock.acquire((deadline_s - trio.current_time()) * 1000):
                return None
            try:
                async with self._lock.holding(), self._zk.watch_children(self._leases) as changes:
                    while own is None:
                        names: list[str] | None = await anext(changes)
                        if len(in_order(names or ())) < self._limit:
                            lease = paths.join(self._leases, "lease-")
                            own = await OwnZnode.create(self._zk, lease, self._value, sequence=True)
                            continue
                        with trio.CancelScope(deadline=deadline_s) as waiting:
                            await changes.wait()
                        if waiting.cancelled_caught:
                            return None
            except BaseException as error:
                if own is not None:
                    await own.delete()
                    own = None
                if not isinstance(error, NoNodeError):  # somebody has deleted the directory with the lock
                    raise
        return own
