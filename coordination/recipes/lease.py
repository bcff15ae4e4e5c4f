"""A lease: an exclusive right that lasts for a fixed time, independent of its holder's session."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial

import trio

from coordination import paths
from coordination.client.client import Client
from coordination.client.exactly_once import Executed, exactly_once, limiting_waits, uninterrupted
from coordination.client.operations import Set
from coordination.errors import BadVersionError, CoordinationError, NodeExistsError, NoNodeError
from coordination.recipes.base import Block, OwnZnode

# How often `async with` obtains a lease that has already expired when the reply arrives.
LATE_TRIES = 3


class LeaseExpiredError(CoordinationError):
    """A `Lease` expired before its block finished. The block was cancelled, and the lease may have a new holder."""


def lease_value(holder: str, duration_ms: int) -> bytes:
    return json.dumps({"holder": holder, "duration_ms": duration_ms}).encode()


def term_of(value: bytes, written_at_ms: int) -> tuple[object, int]:
    """Return the holder of the lease stored in `value`, and its end on the server's clock.

    A malformed value counts as a free lease.
    """
    try:
        lease = json.loads(value)
        return lease["holder"], written_at_ms + min(int(lease["duration_ms"]), 1 << 63)
    except ValueError, LookupError, TypeError, OverflowError, RecursionError:
        return None, 0


def free_in_ms(value: bytes, written_at_ms: int, now_ms: int, holder: str) -> int:
    """Return the milliseconds until `holder` may take the lease stored in `value`, or 0 if it may take it now."""
    current_holder, end_ms = term_of(value, written_at_ms)
    return 0 if current_holder == holder else max(end_ms - now_ms, 0)


class Lease(Block):
    """An exclusive right that lasts for a fixed time, even if the holder's session or process ends.

        if await Lease(zk, "/cleanup", "host1", duration_ms=3_600_000).obtain():
            ...

    `async with lease:` waits for the lease, and cancels the block if the lease expires. Exiting the block does not
    release the lease. Expiry is decided by the server's clock, so the clients' clocks need not agree. kazoo
    counterpart: NonBlockingLease.

    Args:
        zk: The client.
        path: The lease's znode.
        holder: Identifies this holder. Clients that use the same name share the lease.
        duration_ms: How long the lease lasts after each successful `obtain`.
        raise_on_expiry: Raise `LeaseExpiredError` from `async with` when the lease expires inside the block. If false,
            execution continues after the block, as with `trio.move_on_after`; check `cancelled_caught`.

    Attributes:
        fencing_token: A number that increases each time any holder obtains or renews the lease; 0 until this one does.
        cancelled_caught: True if the most recent `async with` block was cancelled because the lease expired.
    """

    def __init__(self, zk: Client, path: str, holder: str, *, duration_ms: int, raise_on_expiry: bool = True) -> None:
        self.fencing_token = 0
        self.cancelled_caught = False
        self._zk = zk
        self._path = paths.validate(path)
        self._holder = holder
        self._duration_ms = duration_ms
        self._raise_on_expiry = raise_on_expiry
        self._ends_at_s = 0.0
        self._blocks: set[trio.CancelScope] = set()

    async def obtain(self) -> bool:
        """Try to obtain or renew the lease for `duration_ms`, without waiting for another holder.

        Inside `async with lease:`, a renewal also extends the block's deadline. A cancelled renewal leaves the current
        term in place.

        Returns:
            True on success, False if another holder has the lease.
        """
        return await self._try() == 0

    async def _try(self) -> int:
        """Try once to obtain the lease. Return 0 on success, or else the milliseconds until it expires."""
        new = lease_value(self._holder, self._duration_ms)
        while True:
            began_s = trio.current_time()
            now_ms = (await exactly_once(self._zk, [])).time_ms
            try:
                value, stat = await self._zk.get(self._path)
                wait_ms = free_in_ms(value, stat.mtime_ms, now_ms, self._holder)
                if wait_ms:
                    return wait_ms
                undo = partial(self._give_back, term_of(value, stat.mtime_ms)[1])
                executed = await exactly_once(self._zk, [Set(self._path, new, stat.version)], undo)
            except NoNodeError:
                free = lease_value(self._holder, 0)
                with suppress(NodeExistsError):  # never undone, because another client may obtain the lease at once
                    await uninterrupted(self._zk, partial(OwnZnode.create, self._zk, self._path, free, ephemeral=False))
                continue
            except BadVersionError:
                continue  # lost a race with another client
            self.fencing_token = executed.zxid
            self._ends_at_s = began_s + self._duration_ms / 1000
            for block in self._blocks:
                block.deadline = self._ends_at_s
            return 0

    async def _give_back(self, previous_end_ms: int, executed: Executed) -> None:
        """Undo the write of a cancelled call. What remains of the term that it has renewed stays with this holder."""
        _, stat = await self._zk.get(self._path)
        if stat.mzxid == executed.zxid:
            remaining_ms = max(previous_end_ms - executed.time_ms, 0)
            await exactly_once(self._zk, [Set(self._path, lease_value(self._holder, remaining_ms), stat.version)])

    async def _wait_and_obtain(self) -> None:
        if not await self._try():
            return
        async with self._zk.watch_exists(self._path) as changes:
            while True:
                await changes.read()  # sets the watch first, so that no change after the attempt is missed
                if not (wait_ms := await self._try()):
                    return
                with trio.move_on_after(wait_ms / 1000):
                    await changes.wait()

    @asynccontextmanager
    async def _run(self) -> AsyncIterator[None]:
        self.cancelled_caught = False
        for _ in range(LATE_TRIES):
            await self._wait_and_obtain()
            if trio.current_time() < self._ends_at_s:
                break
        else:
            self._report_expiry()  # even a cancelled block would run up to its first checkpoint
        with trio.CancelScope(deadline=self._ends_at_s) as block:
            self._blocks.add(block)
            try:
                with limiting_waits(lambda: block.deadline - trio.current_time()):
                    yield
            finally:
                self._blocks.remove(block)
        self.cancelled_caught = block.cancelled_caught
        if block.cancelled_caught:
            self._report_expiry()

    def _report_expiry(self) -> None:
        self.cancelled_caught = True
        if self._raise_on_expiry:
            raise LeaseExpiredError(
                f"the lease {self._path} expired after {self._duration_ms} ms, so its block was cancelled; "
                "increase duration_ms, renew the lease with obtain() inside the block, "
                "or pass raise_on_expiry=False to continue after the block"
            )
