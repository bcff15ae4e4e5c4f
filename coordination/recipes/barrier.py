"""Barriers: `Barrier` blocks clients until it is removed, and `DoubleBarrier` makes them start and finish together."""

import re
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, suppress
from functools import partial

from coordination import paths
from coordination.client.client import Client
from coordination.client.exactly_once import exactly_once, to_its_end
from coordination.client.operations import Check, Create, Delete, Operation
from coordination.errors import NoAuthError, NodeExistsError, NoNodeError
from coordination.recipes.base import Block, OwnZnode, absent, children_of, in_each_session, in_order, sequence_of

MEMBER, READY = "member-", "ready-"
READY_NAME = re.compile(rf"{READY}(?P<first>\d+)-(?P<last>\d+)")


class Barrier(Block):
    """A barrier that blocks clients in `wait` for as long as its znode exists.

    `async with barrier:` creates the barrier and removes it when the block exits, unless it already existed. The znode
    is persistent, so the barrier stays in place if the process that created it dies.

    Args:
        zk: The client.
        path: The barrier's znode.
    """

    def __init__(self, zk: Client, path: str) -> None:
        self._zk = zk
        self._path = paths.validate(path)

    async def create(self) -> bool:
        """Create the barrier. Return False if it already existed."""
        while True:
            try:
                await exactly_once(self._zk, [Create(self._path)])
                return True
            except NodeExistsError:
                return False
            except NoNodeError:
                await self._zk.ensure_path(paths.parent_of(self._path))

    async def remove(self) -> bool:
        """Remove the barrier, which releases all waiting clients. Return False if it did not exist."""
        try:
            await exactly_once(self._zk, [Delete(self._path)])
        except NoNodeError:
            return False
        return True

    async def wait(self) -> None:
        """Wait until the barrier is removed, even if it is created again at once. Return if it does not exist."""
        try:
            async with self._zk.watch_exists(self._path) as changes:
                first = stat = await anext(changes)
                while first is not None and stat is not None and stat.czxid == first.czxid:
                    stat = await anext(changes)
        except NoAuthError:
            await self._zk.wait_until_deleted(self._path)

    @asynccontextmanager
    async def _run(self) -> AsyncIterator[None]:
        try:
            own = await OwnZnode.create(self._zk, self._path, ephemeral=False)
        except NodeExistsError:
            own = None  # the client that created the barrier removes it
        try:
            yield
        finally:
            if own is not None:
                await own.delete()


def round_of(names: Iterable[str], mine: str) -> tuple[int, int] | None:
    """Return the first and last sequence number of the round that member `mine` is in, or None if it has not
    started.
    """
    number = sequence_of(mine)
    for name in names:
        ready = READY_NAME.fullmatch(name)
        if ready and number is not None and int(ready["first"]) <= number <= int(ready["last"]):
            return int(ready["first"]), int(ready["last"])
    return None


def ended_rounds(names: Iterable[str]) -> dict[str, range]:
    """Return the `ready` znodes whose rounds have no members left, each with the sequence numbers of its round."""
    rounds = {round_of(names, name) for name in names if name.startswith(MEMBER)}
    matches = [ready for name in names if (ready := READY_NAME.fullmatch(name))]
    numbers = {ready.string: (int(ready["first"]), int(ready["last"])) for ready in matches}
    return {name: range(first, last + 1) for name, (first, last) in numbers.items() if (first, last) not in rounds}


def full_round(names: list[str], size: int) -> str | None:
    """Return the name of the `ready` znode that starts the next round, or None if fewer than `size` members wait."""
    waiting = [name for name in in_order(names) if name.startswith(MEMBER) and round_of(names, name) is None]
    return f"{READY}{sequence_of(waiting[0])}-{sequence_of(waiting[size - 1])}" if len(waiting) >= size else None


class DoubleBarrier(Block):
    """A barrier that makes a fixed number of clients start and finish a block together.

        async with DoubleBarrier(zk, "/step", 3):
            ...

    Entering waits until `size` clients have arrived, and a normal exit waits until all of them have finished. A client
    that dies or is cancelled counts as finished. The barrier is reusable: every `size` clients, in order of arrival,
    form one round. If the session is lost, the block is cancelled and SessionExpiredError is raised.

    Args:
        zk: The client.
        path: The parent znode of the members.
        size: The number of clients per round. All clients must use the same value.
    """

    def __init__(self, zk: Client, path: str, size: int) -> None:
        self._zk = zk
        self._path = paths.validate(path)
        self._size = size

    @asynccontextmanager
    async def _run(self) -> AsyncIterator[None]:
        own, (first, last) = await self._begin()
        try:
            async with own.cancel_when_lost():
                yield
        finally:
            await self._depart(own)
        async with self._zk.watch_children_with_stat(self._path) as changes:
            async for listing in changes:
                if listing is None or listing[1].czxid > own.czxid:
                    break  # the parent was empty, and the members of a new one reuse the numbers
                members = [sequence_of(name) or 0 for name in listing[0] if name.startswith(MEMBER)]
                if not any(first <= number <= last for number in members):
                    break
        await self._remove_ended_rounds()  # the last member may have died

    async def _begin(self) -> tuple[OwnZnode, tuple[int, int]]:
        while True:
            own = await OwnZnode.create(self._zk, paths.join(self._path, MEMBER), sequence=True)
            try:
                async with self._zk.watch_children(self._path) as changes:
                    async for names in changes:
                        if own.name not in (names or ()):
                            break  # another client deleted our znode: join again
                        mine = round_of(names or (), own.name)
                        if mine is not None:
                            return own, mine
                        ready = full_round(names or [], self._size)
                        if ready is not None:
                            await self._start_round(own, names or [], ready)
            except BaseException:
                await self._depart(own)
                raise

    async def _start_round(self, own: OwnZnode, names: list[str], ready: str) -> None:
        """Create the `ready` znode, unless a member has left. Other clients may then be forming a different round."""
        members = [name for name in names if name.startswith(MEMBER) and round_of([ready], name)]
        checks = [Check(paths.join(self._path, name)) for name in (own.name, *members)]
        with suppress(NodeExistsError, NoNodeError):
            await exactly_once(self._zk, [*checks, Create(paths.join(self._path, ready))], session_id=own.session_id)

    async def _depart(self, own: OwnZnode) -> None:
        await own.delete()
        # The `ready` znode is persistent, so remove it even if that takes a new session.
        await to_its_end(self._zk, partial(in_each_session, self._zk, self._remove_ended_rounds))

    async def _remove_ended_rounds(self) -> None:
        for name, numbers in ended_rounds(await children_of(self._zk, self._path)).items():
            # The delete may arrive after the parent has been recreated, when a new round has the same name.
            operations: list[Operation] = [Delete(paths.join(self._path, name))]
            for number in numbers[: self._size]:
                operations += absent(paths.join(self._path, f"{MEMBER}{number:0{paths.SEQUENCE_DIGITS}}"))
            with suppress(NodeExistsError, NoNodeError):
                await exactly_once(self._zk, operations)
