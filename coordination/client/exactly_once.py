"""Writes that are applied exactly once, even if the connection is lost before the reply arrives.

After a lost connection a client cannot know whether its last write was applied. Reading back does not always help: a
missing queue item may never have been added, or may already have been consumed. So each write is wrapped in a `multi`
whose first operation updates the writer's own counter znode at an expected version. If the reply is lost, the counter's
version shows whether the write was applied. If it was not, the write is resent, and the version check ensures that only
one of the two attempts succeeds, however late the first one arrives.

Counters are ephemeral znodes under `/exactly_once`. A client has one for each write that it has in flight at a time.

Kafka counterpart: the producer id and sequence number of an idempotent producer. ZooKeeper has no equivalent. Curator's
protected creates search for the znode instead, which cannot distinguish "consumed" from "never created".

For idempotent operations, use `RetryPolicy` instead.
"""

import math
import random
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import NamedTuple
from uuid import uuid4
from weakref import WeakKeyDictionary

import outcome
import trio

from coordination import paths
from coordination.client.client import Client
from coordination.client.connection_state import ConnectionState
from coordination.client.operations import Create, Operation, Set
from coordination.errors import (
    ConnectionLossError,
    MultiError,
    NodeExistsError,
    NoNodeError,
    OperationTimeoutError,
    RequestTooLargeError,
    SessionExpiredError,
    ThrottledOpError,
)
from coordination.wire.records import Stat

COUNTERS = "/exactly_once"
WITHDRAWN = b"withdrawn"  # the value of a counter that was advanced without the operations


class Executed(NamedTuple):
    """The result of `exactly_once`.

    Attributes:
        zxid: The zxid of the transaction, which is also the czxid of any znode that it created.
        time_ms: The server's time of the transaction, in milliseconds since the Unix epoch.
        session_id: The session that made the write.
        created: The path of the created znode, if any. It lacks the sequence number if the reply was lost and the znode
            has already been deleted.
    """

    zxid: int
    time_ms: int
    session_id: int
    created: str


class _Counter:
    __slots__ = ("path", "session_id", "version")

    def __init__(self, session_id: int) -> None:
        self.path = f"{COUNTERS}/{uuid4().hex}"
        self.session_id = session_id
        self.version = 0


_unused: WeakKeyDictionary[Client, list[_Counter]] = WeakKeyDictionary()
_waiting_since_s: WeakKeyDictionary[Client, float] = WeakKeyDictionary()
_wait_limits: ContextVar[tuple[Callable[[], float], ...]] = ContextVar("wait_limits", default=())


async def exactly_once(
    zk: Client,
    operations: Sequence[Operation],
    undo: Callable[[Executed], Awaitable[object]] | None = None,
    session_id: int | None = None,
) -> Executed:
    """Apply `operations` atomically and exactly once, retrying after lost connections.

    The call waits for the connection without limit; use a cancel scope as the deadline. If the caller is cancelled,
    either nothing was applied, or the call still returns the result, or `undo` is called with the result later.

    Args:
        zk: The client.
        operations: The operations, as for `Client.multi`.
        undo: Reverts the write if it succeeds after the caller was cancelled.
        session_id: If given, apply the operations only in this session.

    Raises:
        KeeperError: The error of the operation that the server rejected.
        SessionExpiredError: The session ended. The operations may or may not have been applied.
    """
    await trio.lowlevel.checkpoint_if_cancelled()
    if zk.state is not ConnectionState.CONNECTED:
        await zk.wait_for(ConnectionState.CONNECTED)
    counter = await _take_counter(zk)
    is_cancelled = False  # whether the caller was cancelled

    async def execute() -> Executed | None:
        try:
            if session_id not in (None, counter.session_id):
                raise SessionExpiredError(operations[0].path)
            return await _execute(zk, counter, operations, lambda: is_cancelled)
        finally:
            _unused[zk].append(counter)

    async def undo_executed(executed: Executed | None) -> None:
        if executed is not None and undo is not None:
            await undo(executed)

    try:
        executed = await uninterrupted(zk, execute, undo_executed)
    except trio.Cancelled:
        is_cancelled = True
        raise
    assert executed is not None, "the result is None only after the caller was cancelled"
    return executed


async def _take_counter(zk: Client) -> _Counter:
    unused = _unused.setdefault(zk, [])

    async def create() -> _Counter:
        return await _create(zk, _Counter(zk.session_id))

    async def keep(counter: _Counter) -> None:
        unused.append(counter)

    while True:
        # A task uses the counter that it has created. One that is never written would look like a leaked znode.
        counter = unused.pop() if unused else await uninterrupted(zk, create, keep)
        if counter.session_id == zk.session_id:
            return counter


async def _create(zk: Client, counter: _Counter) -> _Counter:
    while True:
        try:
            await zk.create(counter.path, ephemeral=True)
        except NodeExistsError:
            pass  # an earlier attempt succeeded, but its reply was lost
        except NoNodeError:
            await zk.ensure_path(COUNTERS, container=True)
            continue
        except ConnectionLossError, OperationTimeoutError:
            await zk.wait_for(ConnectionState.CONNECTED)
            continue
        return counter


async def _execute(
    zk: Client, counter: _Counter, operations: Sequence[Operation], caller_is_cancelled: Callable[[], bool]
) -> Executed | None:
    """Send the multi until its outcome is known. Return None if it was not applied and the caller was cancelled.

    An attempt that has not been applied yet may still be waiting for the server's disk. So giving up takes a write too,
    which advances the counter without the operations.
    """
    too_large: RequestTooLargeError | None = None
    withdraws = False
    while zk.session_id == counter.session_id:
        advance = Set(counter.path, WITHDRAWN if withdraws else b"", counter.version)
        try:
            results = await zk.multi([advance] if withdraws else [advance, *operations])
        except MultiError as rejection:
            if rejection.index > 0:
                raise rejection.error from None
            if isinstance(rejection.error, NoNodeError):  # another client deleted the counter
                await _create(zk, counter)
                counter.version = 0
                continue
            # The counter's version has advanced, so an earlier attempt succeeded after all.
        except ConnectionLossError, OperationTimeoutError:
            await zk.sync(counter.path)  # the new server may lag behind the one that applied the write
        except RequestTooLargeError as error:
            too_large = error  # raised below, unless the counter shows that the write was applied
            await zk.sync(counter.path)
        else:
            if not withdraws:
                counter.version += 1
                assert isinstance(results[0], Stat)
                created = next((result for result in results if isinstance(result, str)), "")
                return Executed(results[0].mzxid, results[0].mtime_ms, counter.session_id, created)
        stat = await zk.exists(counter.path)
        if stat is None:
            break
        if stat.version == counter.version:
            withdraws = too_large is not None or caller_is_cancelled()
            continue
        counter.version = stat.version
        if stat.data_length != len(WITHDRAWN):
            created = await _find_created(zk, operations, stat.mzxid)
            return Executed(stat.mzxid, stat.mtime_ms, counter.session_id, created)
        if too_large is not None:
            raise too_large
        return None
    raise SessionExpiredError(counter.path)


async def _find_created(zk: Client, operations: Sequence[Operation], zxid: int) -> str:
    """Return the path of the znode that transaction `zxid` created, searching by czxid if the znode is sequential."""
    create = next((operation for operation in operations if isinstance(operation, Create)), None)
    if create is None or not create.sequence:
        return "" if create is None else create.path
    directory, prefix = paths.parent_of(create.path + "0"), paths.name_of(create.path)
    try:
        names = [name for name in await zk.children(directory) if name.startswith(prefix)]
    except NoNodeError:
        names = []
    for name in sorted(names, key=lambda name: name[-paths.SEQUENCE_DIGITS :], reverse=True):  # newest first
        stat = await zk.exists(paths.join(directory, name))
        if stat is not None and stat.czxid == zxid:
            return paths.join(directory, name)
    return create.path


async def uninterrupted[T](
    zk: Client, work: Callable[[], Awaitable[T]], undo: Callable[[T], Awaitable[object]] | None = None
) -> T:
    """Run `work` to completion even if the caller is cancelled, and return its result.

    A write that was sent may be applied whether or not its sender is cancelled. So a cancelled caller still gets the
    result, and sees the cancellation at its next checkpoint. Only if `until_outage` gives up is the caller cancelled
    first, and `undo(result)` then runs once the result arrives.

    `work` runs in a trio system task. Other clients use a background thread for this (Curator's guaranteed deletes).
    """
    results: list[outcome.Outcome[T]] = []
    finished = trio.Event()
    abandoned = False

    async def run() -> None:
        results.append(await outcome.acapture(work))
        _waiting_since_s.pop(zk, None)
        finished.set()
        if abandoned and undo is not None and isinstance(results[0], outcome.Value):
            await outcome.acapture(undo, results[0].value)  # on error, the session's end has already undone it

    trio.lowlevel.spawn_system_task(run)
    try:
        await finished.wait()
    except trio.Cancelled:
        # A program that exits during an outage releases many znodes. They share one deadline, so that it exits fast.
        began_s = _waiting_since_s.setdefault(zk, trio.current_time())
        with trio.CancelScope(shield=True):
            await until_outage(zk, began_s, finished)
        if not results:
            abandoned = True
            raise
    return results[0].unwrap()


async def until_outage(zk: Client, began_s: float, finished: trio.Event) -> None:
    """Wait for `finished`, or until the server has been silent since `began_s` for a second plus two round trips.

    The wait also ends with the time of an enclosing `limiting_waits`.
    """
    while not finished.is_set():
        limits_s = [remaining_s() for remaining_s in _wait_limits.get()]
        if (patience_s := min([zk._session.patience_s(trio.current_time() - began_s), *limits_s])) <= 0:
            return
        with trio.move_on_after(patience_s):
            await finished.wait()


@contextmanager
def limiting_waits(remaining_s: Callable[[], float]) -> Iterator[None]:
    """Keep `uninterrupted` from delaying a cancellation of the block beyond the seconds that `remaining_s` returns.

    A block that holds a lock or a lease must end in time, even while it waits for the result of a write.
    """
    is_open = True  # a task that the block starts inherits the limit, and may outlive the block
    token = _wait_limits.set((*_wait_limits.get(), lambda: remaining_s() if is_open else math.inf))
    try:
        yield
    finally:
        is_open = False
        _wait_limits.reset(token)


async def to_its_end(zk: Client, work: Callable[[], Awaitable[object]]) -> None:
    """Run cleanup `work` even in a cancelled scope. During an outage, leave it in the background."""
    with trio.CancelScope() as scope:
        scope.cancel()
        await uninterrupted(zk, work)


PASSING = (ConnectionLossError, OperationTimeoutError, ThrottledOpError)


@dataclass(frozen=True)
class RetryPolicy:
    """Retries an idempotent operation after transient errors, with exponential backoff and jitter.

        await RetryPolicy(tries=5).call(lambda: zk.set("/a", b"x"))

    Use it only for operations that are safe to run twice, because an attempt whose reply was lost may have been
    applied.
    kazoo counterpart: KazooRetry. Curator counterpart: ExponentialBackoffRetry.

    Attributes:
        tries: The maximum number of attempts, including the first.
        first_ms: The delay after the first failed attempt.
        growth: The factor by which the delay grows after each attempt.
        max_ms: The longest delay.
        jitter: Each delay is shortened by a random fraction up to this value, so that clients do not retry in lockstep.
    """

    tries: int = 5
    first_ms: float = 20
    growth: float = 2
    max_ms: float = 2000
    jitter: float = 0.3

    def pauses_ms(self, chance: Callable[[], float]) -> Iterator[float]:
        """Yield the delays between attempts, in milliseconds.

        Args:
            chance: Returns a random number between 0 and 1, like `random.random`.
        """
        pause_ms = self.first_ms
        for _ in range(self.tries - 1):
            yield min(pause_ms, self.max_ms) * (1 - self.jitter * chance())
            pause_ms *= self.growth

    async def call[T](self, operation: Callable[[], Awaitable[T]]) -> T:
        """Call `operation` until it succeeds, and return its result.

        ConnectionLossError, OperationTimeoutError and ThrottledOpError are retried, and raised only from the last
        attempt. Any other exception is raised immediately.
        """
        for pause_ms in self.pauses_ms(random.random):
            try:
                return await operation()
            except PASSING:
                await trio.sleep(pause_ms / 1000)
        return await operation()
