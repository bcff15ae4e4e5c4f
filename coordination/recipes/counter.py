"""A shared counter whose updates are never lost or applied twice."""

from contextlib import suppress
from functools import partial

from coordination import paths
from coordination.client.client import Client
from coordination.client.connection_state import Changes
from coordination.client.exactly_once import Executed, exactly_once, uninterrupted
from coordination.client.operations import Set
from coordination.errors import BadVersionError, NodeExistsError, NoNodeError, UnreadableError
from coordination.recipes.base import OwnZnode
from coordination.recipes.cache import CacheView, Change, Kind, NodeCache


class Counter(CacheView[int]):
    """A shared integer with atomic updates: `await Counter(zk, "/visits").add(1)`.

    The znode stores the number as decimal text, like kazoo's Counter. Only `changes` needs an `async with` block.

    Args:
        zk: The client.
        path: The counter's znode. It is created by the first `add`.
        default: The value while the znode is missing or empty.
    """

    def __init__(self, zk: Client, path: str, default: int = 0) -> None:
        self._zk = zk
        self._path = paths.validate(path)
        self._default = default
        self._last: int | None = None
        super().__init__(NodeCache(zk, path))

    async def get(self) -> int:
        """Return the current value.

        Raises:
            UnreadableError: The znode does not contain an integer.
        """
        try:
            return self._parse((await self._zk.get(self._path))[0])
        except NoNodeError:
            return self._default

    async def add(self, number: int) -> int:
        """Add `number` exactly once and return the new value. Conflicts with other clients are retried.

        If the call is cancelled and the addition succeeds anyway, it is reverted in the background.

        Raises:
            UnreadableError: The znode does not contain an integer.
        """
        while True:
            try:
                value, stat = await self._zk.get(self._path)
                new = self._parse(value) + number
                undo = partial(self._subtract, number, stat.czxid)
                await exactly_once(self._zk, [Set(self._path, b"%d" % new, stat.version)], undo)
                return new
            except BadVersionError:
                pass
            except NoNodeError:
                # The creation is never undone, because other clients may add to the znode at once.
                create = partial(OwnZnode.create, self._zk, self._path, b"%d" % self._default, ephemeral=False)
                with suppress(NodeExistsError):
                    await uninterrupted(self._zk, create)

    async def _subtract(self, number: int, czxid: int, _addition: Executed) -> None:
        """Undo an addition, unless its znode has been deleted since."""
        while True:
            value, stat = await self._zk.get(self._path)
            with suppress(BadVersionError):
                if stat.czxid == czxid:
                    await exactly_once(self._zk, [Set(self._path, b"%d" % (self._parse(value) - number), stat.version)])
                return

    def changes(self) -> Changes[int]:
        """Return an async iterator over the current value and later ones. Use it inside `async with counter:`.

        Values that change faster than they are read may be skipped.
        """
        return self._publisher.follow([self._default if self._last is None else self._last])

    def _parse(self, value: bytes) -> int:
        try:
            return int(value) if value else self._default
        except ValueError:
            raise UnreadableError(self._path, f"{value[:40]!r} is not a whole number") from None

    def _changed(self, change: Change) -> None:
        if change.kind is Kind.REMOVED:
            self._last = None
            return
        with suppress(UnreadableError):  # not an integer: keep the previous value
            self._last = self._parse(change.znode.value)
            self._publisher.publish(self._last)
