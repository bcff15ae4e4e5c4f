"""A right that ends at a set time and outlives its holder's session, for work that one program does at a time."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio

from coordination import paths
from coordination.client.client import Client
from coordination.client.exactly_once import Executed, exactly_once
from coordination.client.operations import Set
from coordination.errors import BadVersionError, CoordinationError, NodeExistsError, NoNodeError
from coordination.recipes.base import Block, OwnZnode


class LeaseExpiredError(CoordinationError):
    """The lease ran out before its block ended. The block was cancelled, and another holder may have the lease."""


def lease_value(holder: str, duration_ms: int) -> bytes:
    return json.dumps({"holder": holder, "duration_ms": duration_ms}).encode()


def free_in_ms(value: bytes, written_at_ms: int, now_ms: int, holder: str) -> int:
    """How long another holder's lease lasts; 0 for a lease that `holder` may take. Both times are the server's. What no
    holder can have written is free.
    """
    try:
        lease = json.loads(value)
        return 0 if lease["holder"] == holder else max(written_at_ms + int(lease["duration_ms"]) - now_ms, 0)
    except (ValueError, LookupError, TypeError, OverflowError, RecursionError):
        return 0


class Lease(Block):
    """`if await Lease(zk, "/cleanup", holder, duration_ms=3_600_000).obtain(): ...`

    The holder keeps the lease until its time is over, also when its program ends; `obtain` again renews it. All times
    are taken from the server's clock, so the clients' clocks may differ. `async with lease:` waits for the lease, and
    when the time is over it cancels the block and raises `LeaseExpiredError`. kazoo counterpart: NonBlockingLease.
    """

    def __init__(self, zk: Client, path: str, holder: str, *, duration_ms: int) -> None:
        self.fencing_token = 0
        self._zk = zk
        self._path = paths.validate(path)
        self._holder = holder
        self._duration_ms = duration_ms
        self._ends_at_s = 0.0
        self._blocks: set[trio.CancelScope] = set()

    async def obtain(self) -> bool:
        """True if the lease is this holder's for `duration_ms` from now on."""
        return await self._try() == 0

    async def _try(self) -> int:
        """0 if the lease was obtained, otherwise how long to wait before the next try, in ms."""
        new = lease_value(self._holder, self._duration_ms)
        while True:
            began_s = trio.current_time()
            now_ms = (await exactly_once(self._zk, [])).time_ms
            try:
                value, stat = await self._zk.get(self._path)
                wait_ms = free_in_ms(value, stat.mtime_ms, now_ms, self._holder)
                if wait_ms:
                    return wait_ms
                executed = await exactly_once(self._zk, [Set(self._path, new, stat.version)], self._give_back)
            except NoNodeError:
                try:
                    own = await OwnZnode.create(self._zk, self._path, new, ephemeral=False)
                except NodeExistsError:
                    continue
                executed = Executed(own.czxid, 0, 0, "")
            except BadVersionError:
                continue  # another client was quicker
            self.fencing_token = executed.zxid
            self._ends_at_s = began_s + self._duration_ms / 1000
            for block in self._blocks:
                block.deadline = self._ends_at_s
            return 0

    async def _give_back(self, executed: Executed) -> None:
        """For a caller that was cancelled before it could know that it has the lease."""
        _, stat = await self._zk.get(self._path)
        if stat.mzxid == executed.zxid:
            await self._zk.set(self._path, lease_value(self._holder, 0), stat.version)

    @asynccontextmanager
    async def _run(self) -> AsyncIterator[None]:
        while wait_ms := await self._try():
            with trio.move_on_after(wait_ms / 1000):
                async with self._zk.watch_exists(self._path) as changes:
                    await anext(changes)
                    await anext(changes)  # it was renewed or deleted
        with trio.CancelScope(deadline=self._ends_at_s) as block:
            self._blocks.add(block)
            try:
                yield
            finally:
                self._blocks.remove(block)
        if block.cancelled_caught:
            raise LeaseExpiredError(
                f"the lease {self._path} expired after {self._duration_ms} ms, so its block was cancelled; "
                "raise duration_ms, or renew the lease with obtain() inside the block"
            )
