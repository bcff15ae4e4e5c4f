"""Group membership with one ephemeral znode per member (`Party`), and dividing work among members (`Partitioner`)."""

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from uuid import uuid4

import trio

from coordination import paths
from coordination.client.client import Client
from coordination.client.connection_state import Changes
from coordination.recipes.base import Block
from coordination.recipes.cache import CacheView, Change, ChildrenCache
from coordination.recipes.lock import Lock
from coordination.recipes.persistent_node import PersistentNode


class Party(CacheView[list[bytes]]):
    """A live view of a group's members, optionally with this client as one of them.

        async with Party(zk, "/party", b"host:port") as party:
            print(list(party))
            async for members in party.changes():
                ...

    Iterating yields the members' identifiers in the order in which they joined, and `len` counts them. After a lost
    session, this client rejoins automatically.

    Args:
        zk: The client.
        path: The parent znode of the members.
        identifier: Identifies this member to others. With None, the client observes the group without joining.

    Attributes:
        name: The name of this member's znode, chosen at random.
    """

    def __init__(self, zk: Client, path: str, identifier: bytes | str | None = None) -> None:
        self.name = uuid4().hex
        self._members = ChildrenCache(zk, path)
        self._node = None if identifier is None else PersistentNode(zk, paths.join(path, self.name), identifier)
        super().__init__(self._members)

    def names(self) -> list[str]:
        """Return the names of the members' znodes, in the order in which the members joined."""
        children = self._members.children
        return sorted(children, key=lambda name: children[name].stat.czxid)

    def __iter__(self) -> Iterator[bytes]:
        """Iterate over the members' identifiers, in the order in which the members joined."""
        children = self._members.children
        return iter([children[name].value for name in self.names()])

    def __len__(self) -> int:
        return len(self._members.children)

    def changes(self) -> Changes[list[bytes]]:
        """Return an async iterator that yields the list of identifiers now and after every change."""
        return self._publisher.follow([list(self)])

    def listen(self, listener: Callable[[list[bytes]], object]) -> None:
        """Register a callback that receives the list of identifiers after every change. It must not block."""
        self._publisher.listen(listener)

    @asynccontextmanager
    async def _run(self) -> AsyncIterator[None]:
        async with self._node or nullcontext(), super()._run():
            yield

    def _changed(self, change: Change) -> None:
        if change.znode.path != self._cache.path:
            self._publisher.publish(list(self))


def share_of(items: Sequence[str], members: Sequence[str], member: str) -> list[str]:
    """Return the items assigned to `member`. Each item has one owner, and the shares differ in size by at most one."""
    if member not in members:
        return []
    return sorted(items)[sorted(members).index(member) :: len(members)]


class Partitioner(Block):
    """Divides a fixed set of items evenly among the clients of a group.

        async with Partitioner(zk, "/shards", ["a", "b", "c"]) as partitioner:
            while True:
                async with partitioner.share() as items:
                    await work(items)

    Each item is guarded by a lock, so its new owner starts only after the previous owner has stopped. kazoo
    counterpart:
    SetPartitioner.

    Args:
        zk: The client.
        path: The parent znode of the group and its locks.
        items: The names to divide. All clients must pass the same items.
    """

    def __init__(self, zk: Client, path: str, items: Sequence[str]) -> None:
        self._zk = zk
        self._path = paths.validate(path)
        self._items = items
        self._party = Party(zk, paths.join(path, "party"), b"")
        self._party.listen(lambda _members: self._changed.cancel())
        self._changed = trio.CancelScope()

    @asynccontextmanager
    async def share(self) -> AsyncIterator[dict[str, int]]:
        """Acquire this client's items and hold them for the block.

        When a member joins or leaves, the block is cancelled without an exception. Call `share` again to get the new
        assignment.

        Yields:
            A dict that maps each of this client's items to its fencing token.

        Raises:
            SessionExpiredError: The session was lost, and the block was cancelled.
        """
        await trio.lowlevel.checkpoint()  # a loop over empty shares must let other tasks run
        has_begun = False
        while not has_begun:
            self._changed = trio.CancelScope()
            with self._changed:
                async with AsyncExitStack() as held:
                    tokens = {}
                    for item in share_of(self._items, self._party.names(), self._party.name):
                        lock = Lock(self._zk, paths.join(paths.join(self._path, "locks"), item))
                        await held.enter_async_context(lock)
                        tokens[item] = lock.fencing_token
                    has_begun = True
                    yield tokens

    @asynccontextmanager
    async def _run(self) -> AsyncIterator[None]:
        async with self._party:
            yield
