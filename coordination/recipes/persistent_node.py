"""A znode that is recreated whenever it is deleted or its session is lost."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

import trio

from coordination import paths
from coordination.client.client import Client
from coordination.client.operations import Set, checked_bytes
from coordination.recipes.base import Block, OwnZnode, as_bytes, background_task, in_each_session


class PersistentNode(Block):
    """Keeps a znode in existence while the `async with` block runs, and deletes it on exit.

    The znode exists when the block starts, and is recreated if it is deleted or the session is lost. At the start of
    each session it replaces any existing znode at `path`, which is usually a leftover from before this process
    restarted. Curator counterpart: PersistentNode.

    Args:
        zk: The client.
        path: The znode to maintain. Missing parents are created.
        value: Its initial value.
        ephemeral: Create an ephemeral znode, which disappears if the process dies.

    Attributes:
        path: The znode to maintain.
        value: The current value. Change it with `set`.
    """

    def __init__(self, zk: Client, path: str, value: bytes | str = b"", *, ephemeral: bool = True) -> None:
        self.path = paths.validate(path)
        self.value = as_bytes(value)
        self._zk = zk
        self._ephemeral = ephemeral
        self._own: OwnZnode | None = None
        self._present = trio.Event()

    async def set(self, value: bytes) -> None:
        """Update the znode's value. The new value is also used whenever the znode is recreated."""
        self.value = checked_bytes(value)
        if self._own is not None:
            await self._own.change(lambda version: Set(self.path, self.value, version))

    @asynccontextmanager
    async def _run(self) -> AsyncIterator[None]:
        self._present = trio.Event()
        try:
            async with background_task(partial(in_each_session, self._zk, self._keep)):
                await self._present.wait()
                yield
        finally:
            if self._own is not None:
                await self._own.delete()

    async def _keep(self) -> None:
        while True:
            value = self.value
            self._own = await OwnZnode.put(self._zk, self.path, value, ephemeral=self._ephemeral)
            if value == self.value:  # otherwise `set` was called meanwhile
                self._present.set()
                await self._zk.wait_until_deleted(self.path)
