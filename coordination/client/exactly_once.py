"""Writes that are executed exactly once, also when the connection is lost before their reply has come.

After a lost connection a client cannot know whether its last write was executed. Reading back does not always tell: a
queue item that is not there was never added, or another client has taken it already. So each write goes into a `multi`
whose first operation sets a znode of the writer's own, its request counter, at the version that the writer knows. After
a lost reply the version of the counter says whether the write was executed. If it was not, the write is sent again, and
the version check makes sure that only one of the two is executed, however late the first one arrives.

Kafka counterpart: the producer id and sequence number of an idempotent producer. ZooKeeper has none; Curator's
protected creates search for the znode instead, which cannot tell "taken" from "never there".

A counter is an ephemeral znode in `/exactly_once`, one for each write that a client has under way at the same time.

`RetryPolicy` is for operations that may be executed twice.
"""

import random
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple, TypeVar
from uuid import uuid4
from weakref import WeakKeyDictionary

import outcome
import trio

from coordination import paths
from coordination.client.client import Client
from coordination.client.connection_state import ConnectionState
from coordination.client.operations import Create, Operation, Set, Stat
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

T = TypeVar("T")

COUNTERS = "/exactly_once"
# How long the cancelled callers of a client wait in all for writes that they have begun; the writes themselves go on.
CANCELLED_WAIT_S = 1.0


class Executed(NamedTuple):
    """`zxid` is the txn, and so the czxid of the znode that it created, whose path is `created`. The number of a
    sequential one is missing if the reply was lost and the znode is gone already. `time_ms` is the server's clock then.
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


async def exactly_once(
    zk: Client,
    operations: Sequence[Operation],
    undo: Callable[[Executed], Awaitable[object]] | None = None,
    session_id: int | None = None,
) -> Executed:
    """Executes all operations in one txn, or raises the error of the one that was rejected.

    Waits for the connection if it is lost; the caller's cancel scope is the deadline. A cancelled caller has sent
    nothing, or gets the result, or `undo` is called with it as soon as it is known. After `SessionExpiredError` the
    operations may have been executed. With `session_id` they are executed in that session or not at all.
    """
    await zk.wait_for(ConnectionState.CONNECTED)
    counter = await _take_counter(zk)
    has_gone = False  # the caller

    async def execute() -> Executed | None:
        try:
            if session_id not in (None, counter.session_id):
                raise SessionExpiredError(operations[0].path)
            return await _execute(zk, counter, operations, lambda: has_gone)
        finally:
            _unused[zk].append(counter)

    async def undo_executed(executed: Executed | None) -> None:
        if executed is not None and undo is not None:
            await undo(executed)

    try:
        executed = await uninterrupted(zk, execute, undo_executed)
    except trio.Cancelled:
        has_gone = True
        raise
    assert executed is not None, "only a caller that has gone gets nothing"
    return executed


async def _take_counter(zk: Client) -> _Counter:
    unused = _unused.setdefault(zk, [])
    while True:
        while unused:
            counter = unused.pop()
            if counter.session_id == zk.session_id:
                return counter

        async def add() -> None:
            unused.append(await _create(zk, _Counter(zk.session_id)))

        await uninterrupted(zk, add)


async def _create(zk: Client, counter: _Counter) -> _Counter:
    while True:
        try:
            await zk.create(counter.path, ephemeral=True)
        except NodeExistsError:
            pass  # created by the try whose reply was lost
        except NoNodeError:
            await zk.ensure_path(COUNTERS, container=True)
            continue
        except (ConnectionLossError, OperationTimeoutError):
            await zk.wait_for(ConnectionState.CONNECTED)
            continue
        return counter


async def _execute(
    zk: Client, counter: _Counter, operations: Sequence[Operation], caller_has_gone: Callable[[], bool]
) -> Executed | None:
    """None if nothing was executed, and nobody waits for it any more."""
    too_large: RequestTooLargeError | None = None
    while zk.session_id == counter.session_id:
        try:
            results = await zk.multi([Set(counter.path, b"", counter.version), *operations])
        except MultiError as rejection:
            if rejection.index > 0:
                raise rejection.error from None
            if isinstance(rejection.error, NoNodeError):  # somebody has deleted the counter
                await _create(zk, counter)
                counter.version = 0
                continue
            # The counter has moved on: an earlier try was executed after all.
        except (ConnectionLossError, OperationTimeoutError):
            await zk.sync(counter.path)  # another server of an ensemble may be behind the one that has executed it
        except RequestTooLargeError as error:
            too_large = error  # unless the counter shows that the connection was lost for another reason
            await zk.sync(counter.path)
        else:
            counter.version += 1
            assert isinstance(results[0], Stat)
            created = next((result for result in results if isinstance(result, str)), "")
            return Executed(results[0].mzxid, results[0].mtime_ms, counter.session_id, created)
        stat = await zk.exists(counter.path)
        if stat is None:
            break
        if stat.version > counter.version:
            counter.version = stat.version
            created = await _find_created(zk, operations, stat.mzxid)
            return Executed(stat.mzxid, stat.mtime_ms, counter.session_id, created)
        if too_large is not None:
            raise too_large
        if caller_has_gone():
            return None
    raise SessionExpiredError(counter.path)


async def _find_created(zk: Client, operations: Sequence[Operation], zxid: int) -> str:
    """The path that the server gave to the new znode: the txn tells it from all others."""
    create = next((operation for operation in operations if isinstance(operation, Create)), None)
    if create is None or not create.sequence:
        return "" if create is None else create.path
    directory, prefix = paths.parent_of(create.path + "0"), paths.name_of(create.path)
    try:
        names = [name for name in await zk.children(directory) if name.startswith(prefix)]
    except NoNodeError:
        names = []
    for name in sorted(names, key=lambda name: name[-paths.SEQUENCE_DIGITS :], reverse=True):  # the last ones are new
        stat = await zk.exists(paths.join(directory, name))
        if stat is not None and stat.czxid == zxid:
            return paths.join(directory, name)
    return create.path


async def uninterrupted(
    zk: Client, work: Callable[[], Awaitable[T]], undo: Callable[[T], Awaitable[object]] | None = None
) -> T:
    """The result of `work`, which a cancellation of the caller does not interrupt.

    A write that was sent may be executed, whether or not its sender is cancelled. So a cancelled caller gets the result
    if it comes within a second, and learns of the cancellation at its next checkpoint. Without a connection it may take
    longer: then the caller goes, and `undo(result)` runs as soon as there is a result. ZooKeeper clients in other
    languages do the same on a background thread (Curator's guaranteed deletes); here it is a system task of trio.
    """
    results: list[outcome.Outcome[T]] = []
    finished = trio.Event()
    abandoned = False

    async def run() -> None:
        results.append(await outcome.acapture(work))
        _waiting_since_s.pop(zk, None)
        finished.set()
        if abandoned and undo is not None and isinstance(results[0], outcome.Value):
            await outcome.acapture(undo, results[0].value)  # an error means that the end of the session has undone it

    trio.lowlevel.spawn_system_task(run)
    try:
        await finished.wait()
    except trio.Cancelled:
        # A program that ends during an outage gives back all that it holds, and the second is for all of that.
        began_s = _waiting_since_s.setdefault(zk, trio.current_time())
        with trio.CancelScope(deadline=began_s + CANCELLED_WAIT_S, shield=True):
            await finished.wait()
        if not results:
            abandoned = True
            raise
    return results[0].unwrap()


async def to_its_end(zk: Client, work: Callable[[], Awaitable[object]]) -> None:
    """Runs `work` also in a cancelled scope, and waits a second for its end. Without a connection it goes on alone."""
    with trio.CancelScope() as scope:
        scope.cancel()
        await uninterrupted(zk, work)


PASSING = (ConnectionLossError, OperationTimeoutError, ThrottledOpError)


@dataclass(frozen=True)
class RetryPolicy:
    """`await RetryPolicy(tries=5).call(lambda: zk.set("/a", b"x"))`

    Only for operations that may be executed twice, because a lost reply does not say whether they were. Pauses grow
    from `first_ms` by `growth` up to `max_ms`, and up to `jitter` of each is left out by chance, so that many clients
    do not come back at the same moment. kazoo counterpart: KazooRetry; Curator counterpart: ExponentialBackoffRetry.
    """

    tries: int = 5
    first_ms: float = 20
    growth: float = 2
    max_ms: float = 2000
    jitter: float = 0.3

    def pauses_ms(self, chance: Callable[[], float]) -> Iterator[float]:
        """The pause after each failed try but the last; `chance` gives numbers from 0 to 1."""
        pause_ms = self.first_ms
        for _ in range(self.tries - 1):
            yield min(pause_ms, self.max_ms) * (1 - self.jitter * chance())
            pause_ms *= self.growth

    async def call(self, operation: Callable[[], Awaitable[T]]) -> T:
        """The result of the first try that succeeds. Raises the error of the last try, and any that will not pass."""
        for pause_ms in self.pauses_ms(random.random):
            try:
                return await operation()
            except PASSING:
                await trio.sleep(pause_ms / 1000)
        return await operation()
