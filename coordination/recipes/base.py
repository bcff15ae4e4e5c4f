"""Building blocks of the recipes: context managers with background tasks, bulk reads, and znodes owned by one
client.
"""

import math
import re
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from operator import itemgetter
from types import TracebackType
from typing import NamedTuple, Self

import trio

from coordination import paths
from coordination.client.client import Client, all_at_once
from coordination.client.connection_state import ConnectionState
from coordination.client.exactly_once import (
    Executed,
    exactly_once,
    limiting_waits,
    to_its_end,
    uninterrupted,
    until_outage,
)
from coordination.client.operations import Create, Delete, Operation, Set
from coordination.errors import (
    BadVersionError,
    ConnectionClosedError,
    NodeExistsError,
    NoNodeError,
    NotConnectedError,
    SessionExpiredError,
)
from coordination.exception_groups import leaves

_NUMBERED = re.compile(rf".*[0-9]{{{paths.SEQUENCE_DIGITS}}}", re.DOTALL)
_digits_of = itemgetter(slice(-paths.SEQUENCE_DIGITS, None))


class _Entered(NamedTuple):
    task: trio.lowlevel.Task
    manager: AbstractAsyncContextManager[None]


class Block(ABC):
    """A base class for async context managers that are written as one generator method, `_run`.

    If several tasks enter the same object concurrently, each gets its own generator.
    """

    _running: tuple[_Entered, ...] = ()

    @abstractmethod
    def _run(self) -> AbstractAsyncContextManager[None]: ...

    async def __aenter__(self) -> Self:
        running = self._run()
        await running.__aenter__()
        # Register only after entering: if several tasks enter a lock at once, only one of them holds it.
        self._running = (*self._running, _Entered(trio.lowlevel.current_task(), running))
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool | None:
        mine = [entry for entry in self._running if entry.task is trio.lowlevel.current_task()] or self._running
        self._running = tuple(entry for entry in self._running if entry is not mine[-1])
        return await mine[-1].manager.__aexit__(kind, error, traceback)


async def in_each_session[T](zk: Client, work: Callable[[], Awaitable[T]]) -> T:
    """Run `work` and return its result, restarting it in a new session whenever the session is lost."""
    while True:
        try:
            await zk.ensure_session()
            return await work()
        except ConnectionClosedError:
            raise
        except SessionExpiredError, NotConnectedError:
            pass  # no backoff needed: ensure_session has already waited for the connect timeout


@asynccontextmanager
async def background_task(task: Callable[[], Awaitable[None]]) -> AsyncIterator[None]:
    """Run `task` in the background while the block runs.

    The first exception from either one cancels the other, and is raised without the ExceptionGroup that a plain nursery
    would add. For example, `sys.exit(3)` in the block exits the program with status 3.
    """
    errors: list[BaseException] = []
    try:
        async with trio.open_nursery() as nursery:

            async def run() -> None:
                try:
                    await task()
                except Exception as error:
                    errors.append(error)
                    nursery.cancel_scope.cancel()

            nursery.start_soon(run)
            try:
                yield
            except BaseException as error:
                errors.append(error)
            nursery.cancel_scope.cancel()
    except BaseExceptionGroup as group:
        errors += leaves(group)  # an outer cancellation, or Ctrl-C while the task was running
    if errors:
        raise next((error for error in errors if not isinstance(error, trio.Cancelled)), errors[0])


@contextmanager
def move_on_in_outage(zk: Client, deadline_s: float) -> Iterator[None]:
    """Cancel the block if the server stops replying after `deadline_s`.

    A timeout limits the wait for other clients. If it also cancelled requests, a distant server would make a free lock
    look taken.
    """
    scope, timer = trio.CancelScope(), trio.CancelScope()

    async def give_up() -> None:
        with timer:
            await trio.sleep_until(deadline_s)
            await until_outage(zk, deadline_s, trio.Event())
            scope.cancel()

    if deadline_s < math.inf:
        # The end of a nursery would be a checkpoint, at which a cancellation could discard what the block has acquired.
        trio.lowlevel.spawn_system_task(give_up)
    try:
        with scope:
            yield
    finally:
        timer.cancel()


async def children_of(zk: Client, path: str) -> list[str]:
    """Return the names of a znode's children, or an empty list if the znode does not exist."""
    try:
        return await zk.children(path)
    except NoNodeError:
        return []


def as_bytes(value: bytes | str) -> bytes:
    """Return the value of a recipe's own znode. As in kazoo's recipes, a `str` is encoded as UTF-8."""
    return value.encode() if isinstance(value, str) else value


async def values_below(zk: Client, directory: str, names: Iterable[str]) -> dict[str, bytes]:
    """Read the named children of `directory`, and return their values by name, in order. Skip missing children."""

    async def read(path: str) -> bytes | None:
        try:
            return (await zk.get(path))[0]
        except NoNodeError:
            return None

    values = await all_at_once(read, [paths.join(directory, name) for name in names])
    return {paths.name_of(path): value for path, value in values if value is not None}


@dataclass(frozen=True)
class OwnZnode:
    """A handle to a znode that this client created.

    The handle identifies the znode by `czxid` as well as by path. It therefore never modifies or deletes a znode that
    another client created at the same path later, and it does nothing to an ephemeral znode once its session has ended.

    `czxid` also serves as a fencing token, because every later znode has a larger one.
    """

    zk: Client
    path: str
    czxid: int
    session_id: int | None  # None for a persistent znode, which outlives the session

    @classmethod
    async def create(
        cls, zk: Client, path: str, value: bytes = b"", *, ephemeral: bool = True, sequence: bool = False
    ) -> OwnZnode:
        """Create a znode exactly once and return its handle. Raise NodeExistsError if it already exists.

        Missing parents are created as containers, which the server deletes once they are empty.
        """
        create = partial(cls.made_by, zk, [Create(path, value, ephemeral=ephemeral, sequence=sequence)])

        async def create_with_parents() -> OwnZnode:
            while True:
                await zk.ensure_path(paths.parent_of(path + "0"), container=True)
                with suppress(NoNodeError):
                    return await create()

        with suppress(NoNodeError):
            return await create()
        # A cancellation must not separate the two steps: the server keeps a container that has never had a child.
        return await uninterrupted(zk, create_with_parents, cls._take_back)

    @classmethod
    async def put(cls, zk: Client, path: str, value: bytes, *, ephemeral: bool = True) -> OwnZnode:
        """Create a znode, replacing any existing znode at `path`, and return its handle.

        The new znode gets a different version from the old one, so that a concurrent versioned delete of the old znode
        cannot remove it.
        """
        while True:
            old = await zk.exists(path)
            try:
                if old is None:
                    return await cls.create(zk, path, value, ephemeral=ephemeral)
                if not ephemeral and not old.ephemeral_owner:  # update in place, to keep any children
                    adopted = cls(zk, path, old.czxid, None)
                    if await adopted.change(lambda version: Set(path, value, version)):
                        return adopted
                    continue
                operations: list[Operation] = [Delete(path, old.version), Create(path, value, ephemeral=ephemeral)]
                return await cls.made_by(zk, operations if old.version else [*operations, Set(path, value)])
            except NodeExistsError, NoNodeError, BadVersionError:
                pass  # lost a race with another client: retry

    @classmethod
    async def made_by(cls, zk: Client, operations: Sequence[Operation]) -> OwnZnode:
        """Apply `operations` and return a handle to the znode that they create.

        If the caller is cancelled, the znode is deleted again.
        """
        is_ephemeral = any(isinstance(operation, Create) and operation.ephemeral for operation in operations)

        def own(executed: Executed) -> OwnZnode:
            return cls(zk, executed.created, executed.zxid, executed.session_id if is_ephemeral else None)

        return own(await exactly_once(zk, operations, lambda executed: own(executed)._take_back()))

    async def _take_back(self) -> None:
        """Undo the creation, unless the znode is persistent and a later write has made it another call's."""
        if self.session_id is not None:
            await self.delete()
        elif (stat := await self.zk.exists(self.path)) is not None and stat.mzxid == self.czxid:
            await exactly_once(self.zk, [Delete(self.path, stat.version)])

    @property
    def name(self) -> str:
        return paths.name_of(self.path)

    @property
    def is_certain(self) -> bool:
        """True if the znode's session is certainly still alive on the server; see `Client.alive_until`."""
        return self.session_id in (None, self.zk.session_id) and time.monotonic() < self.zk.alive_until()

    def raise_if_lost(self) -> None:
        """Raise SessionExpiredError if the client has moved on to a new session.

        The znode may still exist at that point, because the server may not have expired the old session yet.
        """
        if self.session_id not in (None, self.zk.session_id):
            raise SessionExpiredError(self.path, "the session that created this znode has ended")

    async def delete(self) -> None:
        """Delete the znode if it still exists.

        While disconnected, this continues in the background until it succeeds.
        """

        async def delete() -> None:
            try:
                await self.change(lambda version: Delete(self.path, version))
            except SessionExpiredError:
                if self.session_id is None:
                    raise  # a persistent znode outlives the session, so retry in the next one

        await to_its_end(self.zk, partial(in_each_session, self.zk, delete) if self.session_id is None else delete)

    async def change(self, operation: Callable[[int], Operation]) -> bool:
        """Apply `operation(version)` at the znode's current version. Return False if the znode no longer exists."""
        while True:
            try:
                self.raise_if_lost()
                stat = await self.zk.exists(self.path)
                if stat is None or stat.czxid != self.czxid:
                    return False
                await exactly_once(self.zk, [operation(stat.version)], session_id=self.session_id)
                return True
            except BadVersionError:
                pass  # modified concurrently: retry
            except NoNodeError:
                return False

    @asynccontextmanager
    async def cancel_when_lost(self) -> AsyncIterator[None]:
        """Cancel the block if the znode is lost, because another client may then hold the lock or item it represents.

        Raises:
            SessionExpiredError: The session ended.
            NoNodeError: Another client deleted the znode.
        """
        if self.is_certain:  # even a cancelled block would run up to its first checkpoint
            with self.zk.while_connected(ends_on=ConnectionState.LOST) as scope, limiting_waits(self._remaining_s):
                async with background_task(self._until_gone):
                    yield
            if not scope.cancelled_caught:
                return
        raise SessionExpiredError(
            self.path, "the session has ended, so another client may have taken over this znode's role"
        )

    def _remaining_s(self) -> float:
        """Return the seconds until the session may expire. Once it is lost, cleanup may wait for a new session."""
        return math.inf if self.zk.state is ConnectionState.LOST else self.zk.alive_until() - time.monotonic()

    async def _until_gone(self) -> None:
        async with self.zk.watch_exists(self.path) as changes:
            async for stat in changes:
                if stat is None or stat.czxid != self.czxid:
                    raise NoNodeError(
                        self.path, "the znode was deleted, so another client may have taken over its role"
                    )


def absent(path: str) -> list[Operation]:
    """Return operations that fail a multi with NodeExistsError if a znode exists. `Check` cannot express this."""
    return [Create(path), Delete(path)]


def sequence_of(name: str) -> int | None:
    """Return the sequence number at the end of a znode name, or None if there is none."""
    return int(_digits_of(name)) if _NUMBERED.fullmatch(name) else None


def in_order(names: Iterable[str]) -> list[str]:
    """Return the names that have a sequence number, sorted by that number regardless of their prefixes."""
    numbered = sorted(filter(_NUMBERED.fullmatch, names))  # the name decides between equal numbers
    return sorted(numbered, key=_digits_of)
