"""Distributed queues: the FIFO `Queue`, `PriorityQueue`, `DelayQueue` and `LockingQueue`.

The first three remove an item when it is taken, so the item is lost if its consumer dies while processing it.
`LockingQueue` removes an item only after it has been processed.
"""

import math
import time
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from itertools import islice
from typing import NamedTuple, Self

import trio

from coordination import paths
from coordination.client.client import Client
from coordination.client.exactly_once import exactly_once, uninterrupted
from coordination.client.operations import Check, Create, Delete
from coordination.errors import NodeExistsError, NoNodeError
from coordination.recipes.base import OwnZnode, all_at_once, children_of, values_below

PREFIX = "qn-"
# The number of item values to prefetch. Other consumers may take some of those items first.
READ_AHEAD = 20


class NoSuchElement(LookupError):
    """The queue is empty. Java counterpart: NoSuchElementException."""


def items_in_order(names: list[str]) -> list[str]:
    """Return the item names in queue order.

    Their prefixes have equal length within a queue, so a text sort suffices.
    """
    return sorted(name for name in names if name.startswith(PREFIX))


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
        # Items that were listed but not tried yet. One listing serves many takes, because newer items sort after them.
        self._listed: deque[str] = deque()
        self._values: dict[str, bytes | None] = {}  # prefetched values; None if the item is already gone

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
        while True:
            item = await self._take_listed()
            if item is not None:
                return item
            # Let the read finish even if the caller is cancelled, so that a loop with short timeouts makes progress.
            self._list(await uninterrupted(self._zk, partial(children_of, self._zk, self._path)))
            if not self._listed:
                return None

    async def take(self) -> bytes:
        """Remove and return the first item, waiting for one if the queue is empty.

        Cancellation loses no item: if the removal succeeds after the caller was cancelled, the item is put back.
        """
        item = await self.poll()
        if item is not None:
            return item
        async with self._zk.watch_children(self._path) as changes:
            names: list[str] = []
            while True:
                with trio.move_on_after(self._next_due_s(names)):
                    present = await anext(changes)
                    names = present or []
                self._list(names)
                item = await self._take_listed()
                if item is not None:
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

    def _list(self, names: list[str]) -> None:
        self._listed = deque(self._due(names))

    async def _add(self, prefix: str, value: bytes) -> None:
        await OwnZnode.create(self._zk, paths.join(self._path, prefix), value, ephemeral=False, sequence=True)

    async def _take_listed(self) -> bytes | None:
        while self._listed:
            if self._listed[0] not in self._values:
                ahead = list(islice(self._listed, READ_AHEAD))
                read = partial(values_below, self._zk, self._path, ahead)
                self._values = dict.fromkeys(ahead) | await uninterrupted(self._zk, read)
                continue  # other tasks may have taken some of them
            name = self._listed.popleft()
            value = self._values.pop(name)
            if value is not None and await self._remove(name, value):
                return value
        return None

    async def _remove(self, name: str, value: bytes) -> bool:
        """Delete an item. Return False if another consumer took it first."""
        path = paths.join(self._path, name)
        put_back = partial(OwnZnode.create, self._zk, path, value, ephemeral=False)
        try:
            await exactly_once(self._zk, [Delete(path)], lambda _executed: put_back())
        except NoNodeError:
            return False
        except BaseException:
            self._listed.appendleft(name)  # not removed, so it is still first
            self._values[name] = value
            raise
        return True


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

    def _list(self, names: list[str]) -> None:
        self._listed = deque(self._due(names)[:1])  # only the first: a newer item may outrank the second

    async def _take_listed(self) -> bytes | None:
        try:
            return await super()._take_listed()
        finally:
            self._listed.clear()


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
        await OwnZnode.create(self._zk, entry, value, ephemeral=False, sequence=True)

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
        (_, entries), (_, taken) = await all_at_once(partial(children_of, self._zk), [self._entries, self._taken])
        for name in free_items(entries, taken):
            claim = await self._claim(name)
            if claim is not None:
                return claim
        return None

    async def _claim(self, name: str) -> tuple[Item, OwnZnode] | None:
        entry, claim = paths.join(self._entries, name), paths.join(self._taken, name)
        try:
            value, _ = await self._zk.get(entry)
            await self._zk.ensure_path(self._taken)
            own = await OwnZnode.made_by(self._zk, [Check(entry), Create(claim, ephemeral=True)])
        except (NoNodeError, NodeExistsError):
            return None  # another consumer claimed it first
        return Item(name, value, own.czxid), own
