"""Distributed queues: the FIFO `Queue`, `PriorityQueue`, `DelayQueue` and `LockingQueue`.

The first three remove an item when it is taken, so the item is lost if its consumer dies while processing it.
`LockingQueue` removes an item only after it has been processed.

An item's name is unique only while its parent exists, because the sequence numbers of a new parent start at 0 again.
Parents are therefore persistent. Those that earlier releases created are containers, which the server deletes when
they are empty. A multi cannot check a czxid, so the znode that replaces one gets the version 1 instead of 0, and each
write to an item checks the version of the parent in which the item was found.
"""

import math
import time
from collections import deque
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from itertools import islice
from typing import NamedTuple, Self

import trio

from coordination import paths
from coordination.client.client import Client
from coordination.client.exactly_once import Executed, exactly_once, uninterrupted
from coordination.client.operations import Check, Create, Delete, Operation, Set
from coordination.errors import BadVersionError, NodeExistsError, NoNodeError
from coordination.recipes.base import OwnZnode, absent, children_of, values_below
from coordination.wire.records import Stat

PREFIX = "qn-"
# The number of item values to prefetch. Other consumers may take some of those items first.
READ_AHEAD = 20
# A consumer that was away for longer checks that nobody has deleted and recreated the queue since it was listed.
AWAY_S = 0.001


class NoSuchElement(LookupError):
    """The queue is empty. Java counterpart: NoSuchElementException."""


def items_in_order(names: list[str]) -> list[str]:
    """Return the item names in queue order.

    Their prefixes have equal length within a queue, so a text sort suffices.
    """
    return sorted(name for name in names if name.startswith(PREFIX))


async def _add(
    zk: Client, prefix: str, value: bytes, unclaimed: Callable[[str], Sequence[Operation]] = lambda _name: ()
) -> None:
    """Create an item, and its parent if that is missing.

    After a cancellation the item is removed again, provided that the operations `unclaimed(name)` succeed.
    """
    directory = paths.parent_of(prefix)

    async def take_back(executed: Executed) -> None:
        parent = await zk.exists(directory)
        item = await zk.exists(executed.created)
        if parent is not None and item is not None and item.czxid == executed.zxid:
            conditions = [Check(directory, parent.version), *unclaimed(paths.name_of(executed.created))]
            await exactly_once(zk, [*conditions, Delete(executed.created)])

    while True:
        with suppress(NoNodeError):
            await exactly_once(zk, [Create(prefix, value, sequence=True)], take_back)
            return
        await zk.ensure_path(paths.parent_of(directory))
        with suppress(NodeExistsError, NoNodeError):
            await exactly_once(zk, [Create(directory), Set(directory, b"")])


class _Listing:
    """The listed items that were not tried yet. One listing serves many takes, because newer items sort last."""

    def __init__(self, names: list[str], parent: Stat) -> None:
        self.names = deque(names)
        self.parent = parent
        self.values: dict[str, bytes | None] = {}  # prefetched; None if the item is already gone
        self.used_s = trio.current_time()


class _Taken(NamedTuple):
    """An item that was removed from the queue, and the parent in which it was found."""

    name: str
    value: bytes
    parent: Stat


class Queue:
    """A distributed FIFO queue that delivers each item to one consumer.

    `async for item in queue` takes items indefinitely. Taking an item removes it, so it is lost if the consumer then
    dies; see `LockingQueue` for at-least-once processing. ZooKeeper's DistributedQueue can share the same queue.

    Args:
        zk: The client.
        path: The parent znode of the items. It is created by the first `offer`.
    """

    def __init__(self, zk: Client, path: str) -> None:
        self._zk = zk
        self._path = paths.validate(path)
        self._listing: _Listing | None = None

    async def offer(self, value: bytes) -> None:
        """Append an item to the queue, exactly once.

        If the call is cancelled and the item is added anyway, it is removed again unless it has already been taken.
        """
        await self._add(PREFIX, value)

    async def element(self) -> bytes:
        """Return the first item without removing it.

        Raises:
            NoSuchElement: The queue is empty.
        """
        for name in self._due(await children_of(self._zk, self._path)):
            for value in (await values_below(self._zk, self._path, [name])).values():
                return value  # skipped if another consumer has just taken the item
        raise NoSuchElement(self._path)

    async def remove(self) -> bytes:
        """Remove and return the first item, without waiting.

        Raises:
            NoSuchElement: The queue is empty.
        """
        item = await self.poll()
        if item is None:
            raise NoSuchElement(self._path)
        return item

    async def poll(self) -> bytes | None:
        """Remove and return the first item, or return None if the queue is empty."""
        with suppress(NoSuchElement):
            while True:
                if (taken := await self._attempt()) is not None:
                    return taken.value
        return None

    async def take(self) -> bytes:
        """Remove and return the first item, waiting for one if the queue is empty.

        Cancellation loses no item: if the removal succeeds after the caller was cancelled, the item is put back.
        """
        item = await self.poll()
        if item is not None:
            return item
        async with self._zk.watch_children_with_stat(self._path) as changes:
            while True:
                children = await changes.read()
                if children is None or not self._list(*children).names:
                    with trio.move_on_after(self._next_due_s(children[0] if children else [])):
                        await changes.wait()
                elif (item := await self.poll()) is not None:
                    return item

    async def items(self) -> list[bytes]:
        """Return all items in order, without removing them."""
        names = items_in_order(await children_of(self._zk, self._path))
        return list((await values_below(self._zk, self._path, names)).values())

    async def size(self) -> int:
        """Return the number of items in the queue."""
        return len(items_in_order(await children_of(self._zk, self._path)))

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        return await self.take()

    def _due(self, names: list[str]) -> list[str]:
        """Return the names of the items that may be taken now, in queue order."""
        return items_in_order(names)

    def _next_due_s(self, _names: list[str]) -> float:
        """Return the seconds until an item becomes available without any change to the znodes."""
        return math.inf

    def _list(self, names: list[str], parent: Stat) -> _Listing:
        """Replace the listing, and return the new one."""
        self._listing = _Listing(self._due(names), parent)
        return self._listing

    async def _add(self, prefix: str, value: bytes) -> None:
        await _add(self._zk, paths.join(self._path, prefix), value)

    async def _attempt(self) -> _Taken | None:
        """Try to remove one item. Return None if a rival was faster, and raise `NoSuchElement` if there is none.

        An attempt takes several round trips. Only an outage lets a cancellation interrupt them, because a consumer
        with a shorter timeout would never get an item.
        """
        await trio.lowlevel.checkpoint_if_cancelled()
        scope = trio.CancelScope()

        async def remove() -> _Taken | None:
            with scope:
                return await self._remove_first(await self._current_listing())
            return None

        try:
            return await uninterrupted(self._zk, remove, self._put_back)
        finally:
            scope.cancel()

    async def _current_listing(self) -> _Listing:
        """Return a listing that has an item, or raise `NoSuchElement`."""
        listing = self._listing
        if listing is not None and listing.names and trio.current_time() > listing.used_s + AWAY_S:
            parent = await self._zk.exists(self._path)
            if parent is None or parent.czxid != listing.parent.czxid:
                listing.names.clear()
        if listing is None or not listing.names:
            with suppress(NoNodeError):
                listing = self._list(*await self._zk.children_with_stat(self._path))
        if listing is None or not listing.names:
            raise NoSuchElement(self._path)
        return listing

    async def _remove_first(self, listing: _Listing) -> _Taken | None:
        """Try to remove the first listed item that is not known to be gone."""
        if listing.names[0] not in listing.values:
            ahead = list(islice(listing.names, READ_AHEAD))
            listing.values = dict.fromkeys(ahead) | await values_below(self._zk, self._path, ahead)
        taken = None
        while listing.names and listing.names[0] in listing.values:  # other tasks may have taken some of them
            name = listing.names.popleft()
            if (value := listing.values.pop(name)) is not None:
                taken = await self._remove(listing, _Taken(name, value, listing.parent))
                break
        listing.used_s = trio.current_time()
        return taken

    async def _remove(self, listing: _Listing, item: _Taken) -> _Taken | None:
        """Delete an item and return it, or None if another consumer took it first."""
        path, same_parent = paths.join(self._path, item.name), Check(self._path, item.parent.version)
        try:
            await exactly_once(self._zk, [same_parent, Delete(path)], lambda _executed: self._put_back(item))
        except NoNodeError:
            return None
        except BadVersionError:
            listing.names.clear()
            return None
        except BaseException:
            listing.names.appendleft(item.name)  # not removed, so it is still first
            listing.values[item.name] = item.value
            raise
        return item

    async def _put_back(self, item: _Taken | None) -> None:
        """Undo a removal whose caller was cancelled."""
        if item is None:
            return
        parent = await self._zk.exists(self._path)
        if parent is not None and parent.czxid == item.parent.czxid:
            create = Create(paths.join(self._path, item.name), item.value)
            with suppress(BadVersionError, NodeExistsError, NoNodeError):
                await exactly_once(self._zk, [Check(self._path, item.parent.version), create])
                self._listing = None  # it may lack this item
                return
        await self._add(item.name[: -paths.SEQUENCE_DIGITS], item.value)  # a later offer would collide with its name


class DeliveringQueue(Queue):
    """A `Queue` that passes each item that it takes to `deliver`, and puts the item back in its place if that fails.

    The item is absent meanwhile, because ZooKeeper's queue has no other way to keep rivals from delivering it too.
    """

    def __init__(self, zk: Client, path: str, deliver: Callable[[bytes], None]) -> None:
        super().__init__(zk, path)
        self._deliver = deliver

    async def _attempt(self) -> _Taken | None:
        if (taken := await super()._attempt()) is not None:
            try:
                self._deliver(taken.value)
            except BaseException:
                with trio.CancelScope(shield=True):
                    await self._put_back(taken)
                raise
        return taken


class PriorityQueue(Queue):
    """A `Queue` that delivers items by priority, and items of equal priority in order of arrival.

    Args:
        zk: The client.
        path: The parent znode of the items.
    """

    async def offer(self, value: bytes, priority: int = 100) -> None:
        """Add an item.

        Args:
            value: The item.
            priority: From 0 to 999. Lower numbers are delivered first.

        Raises:
            ValueError: `priority` is out of range.
        """
        await self._add(f"{PREFIX}{_priority_digits(priority)}-", value)

    def _list(self, names: list[str], parent: Stat) -> _Listing:
        return super()._list(self._due(names)[:1], parent)  # only the first: a newer item may outrank the second

    async def _attempt(self) -> _Taken | None:
        try:
            return await super()._attempt()
        finally:
            self._listing = None


def _priority_digits(priority: int) -> str:
    if not 0 <= priority <= 999:
        raise ValueError(f"priority {priority} is not between 0 and 999")
    return f"{priority:03d}"


class DelayQueue(Queue):
    """A `Queue` whose items become available after a delay.

    The due time is set by the producer's clock and checked against the consumer's, so the clocks should be
    synchronized.

    Args:
        zk: The client.
        path: The parent znode of the items.
    """

    async def offer(self, value: bytes, delay_ms: int = 0) -> None:
        """Add an item that consumers can take after `delay_ms` milliseconds."""
        await self._add(f"{PREFIX}{_now_ms() + delay_ms:015d}-", value)

    def _due(self, names: list[str]) -> list[str]:
        now_ms = _now_ms()
        return [name for name in items_in_order(names) if _due_ms(name) <= now_ms]

    def _next_due_s(self, names: list[str]) -> float:
        items = items_in_order(names)
        return max(_due_ms(items[0]) - _now_ms(), 1) / 1000 if items else math.inf


def _due_ms(name: str) -> int:
    """Return the due time in an item's name, in milliseconds since the Unix epoch, or 0 if the name has none."""
    due = name.removeprefix(PREFIX).partition("-")[0]
    return int(due) if due.isascii() and due.isdigit() else 0


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


class Item(NamedTuple):
    """An item claimed from a `LockingQueue`.

    Attributes:
        name: The name of the item's znode.
        value: The bytes that were passed to `offer`.
        fencing_token: A number that is higher for each later claim of the same item.
    """

    name: str
    value: bytes
    fencing_token: int


def free_items(entries: list[str], taken: list[str]) -> list[str]:
    """Return the names of the unclaimed items, sorted by priority and then by arrival."""
    return sorted(set(entries) - set(taken))


class LockingQueue:
    """A priority queue that removes an item only after it has been processed successfully.

        async with queue.take() as item:
            await process(item.value)

    If the block raises or the consumer dies, the item is delivered again, so each item is processed at least once.
    kazoo's LockingQueue can share the same queue.

    Args:
        zk: The client.
        path: The queue's parent znode.
    """

    def __init__(self, zk: Client, path: str) -> None:
        self._zk = zk
        self._path = paths.validate(path)
        self._entries = paths.join(path, "entries")
        self._taken = paths.join(path, "taken")

    async def offer(self, value: bytes, priority: int = 100) -> None:
        """Add an item.

        Args:
            value: The item.
            priority: From 0 to 999. Lower numbers are delivered first.

        Raises:
            ValueError: `priority` is out of range.
        """
        entry = f"{self._entries}/entry-{_priority_digits(priority)}-"
        await _add(self._zk, entry, value, lambda name: absent(paths.join(self._taken, name)))

    async def size(self) -> int:
        """Return the number of items, including those that are being processed."""
        return len(await children_of(self._zk, self._entries))

    @asynccontextmanager
    async def take(self) -> AsyncIterator[Item]:
        """Wait for an item and claim it for the block.

        The item is removed if the block exits normally, and released for other consumers if it raises or is cancelled.

        Yields:
            The claimed `Item`.

        Raises:
            SessionExpiredError: The session was lost, which releases the item. The block was cancelled.
        """
        item, claim = await self._next()
        try:
            async with claim.cancel_when_lost():
                yield item
            done = [Delete(claim.path), Delete(paths.join(self._entries, item.name))]
            await exactly_once(self._zk, done, session_id=claim.session_id)
        except BaseException:
            await claim.delete()
            raise

    async def _next(self) -> tuple[Item, OwnZnode]:
        claimed = await self._claim_free()
        if claimed is not None:
            return claimed
        async with self._zk.watch_tree(self._path) as changes:
            async for _ in changes:
                claimed = await self._claim_free()
                if claimed is not None:
                    return claimed
        raise AssertionError("a tree watch only ends by raising")

    async def _claim_free(self) -> tuple[Item, OwnZnode] | None:
        try:
            entries, parent = await self._zk.children_with_stat(self._entries)
        except NoNodeError:
            return None
        for name in free_items(entries, await children_of(self._zk, self._taken) if entries else []):
            claim = await self._claim(name, parent)
            if claim is not None:
                return claim
        return None

    async def _claim(self, name: str, parent: Stat) -> tuple[Item, OwnZnode] | None:
        entry, claim = paths.join(self._entries, name), paths.join(self._taken, name)
        try:
            checks = [Check(self._entries, parent.version), Check(entry)]
            own = await OwnZnode.made_by(self._zk, [*checks, Create(claim, ephemeral=True)])
        except NodeExistsError, BadVersionError:
            return None  # another consumer claimed it first
        except NoNodeError as error:
            if error.path != claim:
                return None  # another consumer has finished it
            await self._zk.ensure_path(self._taken)
            return await self._claim(name, parent)
        try:
            value, _ = await self._zk.get(entry)  # until it is claimed, its name may pass to a newer item
        except BaseException as error:
            await own.delete()
            if isinstance(error, NoNodeError):
                return None
            raise
        return Item(name, value, own.czxid), own
