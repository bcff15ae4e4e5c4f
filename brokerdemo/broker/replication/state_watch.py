"""Follows the state znodes of all partitions, for one session.

One recursive watch on /topics reports the changes, and one task reads them in batches, so an election costs a broker
one request for hundreds of partitions. ZooKeeper before 3.6 has no recursive watches, so there each partition gets a
watch and a task of its own.

In a large failover, the partitions are read in the order of their `Urgency`, so that the new leaders act first.
"""

import enum
import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

import trio

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.event_channel import Channel
from brokerdemo.broker.metadata.controller_context import in_batches
from coordination.client.watches import TreeWatch
from coordination.errors import MarshallingError

type Apply = Callable[[str, int, tuple[bytes, coordination.Stat] | None], None]

# Up to this many changes are read together, because a second request would take longer than they do.
FEW_CHANGES = 100
# A postponed change waits this long for each such change, which is about what a failover needs for the others.
POSTPONE_EACH_S, POSTPONE_MAX_S = 0.0003, 0.8


class Urgency(enum.IntEnum):
    """How soon a broker must read the change of a partition. It is a guess, which only decides about the order."""

    ACT = 0
    """This broker may have to lead, to follow another leader, or to stop waiting for a follower."""
    TELL = 1
    """It has no replica, but its clients need the new leader."""
    LATER = 2
    """Another broker's partition has only lost a follower, so no write waits for this broker to read that."""


@dataclass(eq=False)
class _FollowedTopic:
    """The followed partitions of a topic. A recreated topic gets a new instance, which tells their reads apart."""

    numbers: set[int] = field(default_factory=set)
    own_watches: dict[int, trio.CancelScope] = field(default_factory=dict)


type _Unread = tuple[tuple[str, int], _FollowedTopic]


class StateWatch:
    """Calls `apply` with each followed partition and its state znode, at first and after each change."""

    def __init__(
        self, zk: coordination.Client, channel: Channel, apply: Apply, urgency: Callable[[str, int], Urgency]
    ) -> None:
        self._zk = zk
        self._channel = channel
        self._apply = apply
        self._urgency = urgency
        self._topics: dict[str, _FollowedTopic] = {}
        self._unread: dict[tuple[str, int], _FollowedTopic] = {}
        self._postponed: list[tuple[str, int]] = []
        self._has_unread = trio.Event()
        self._tree: TreeWatch | None = None

    def follow(self, topic: str, numbers: Iterable[int]) -> None:
        """Read these partitions of a topic, even if they were followed before, and follow them."""
        followed = self._topics.setdefault(topic, _FollowedTopic())
        added = sorted(numbers)
        followed.numbers.update(added)
        self._read_soon((topic, number) for number in added)

    def forget(self, topic: str) -> None:
        """Stop following a topic, and discard its reads that are on their way."""
        for scope in self._topics.pop(topic, _FollowedTopic()).own_watches.values():
            scope.cancel()

    def read_postponed(self) -> None:
        """Judge the postponed changes again, because the brokers have changed."""
        postponed, self._postponed = self._postponed, []
        self._read_soon(postponed)

    @property
    def is_caught_up(self) -> bool:
        """True if every change that the server has reported has been applied. Never true without a recursive watch."""
        is_reader_idle = self._has_unread.statistics().tasks_waiting > 0 and not self._postponed
        return self._tree is not None and self._tree.is_caught_up and is_reader_idle

    async def run(self) -> None:
        """Run until cancelled. Raise `SessionExpiredError` if the session expires."""
        try:
            await self._watch_tree()
        except* coordination.UnimplementedError, MarshallingError:  # the second comes from WatchManagerOptimized
            self._tree, self._postponed = None, []
        self._read_all_soon()  # the session may have come from a server that has recursive watches
        await self._watch_each()

    def _read_soon(self, partitions: Iterable[tuple[str, int]]) -> None:
        for topic, number in partitions:
            followed = self._topics.get(topic)
            if followed is not None and number in followed.numbers:
                self._unread[topic, number] = followed
        if self._unread:
            self._has_unread.set()

    def _read_all_soon(self) -> None:
        self._read_soon((name, number) for name, topic in self._topics.items() for number in topic.numbers)

    async def _take_unread(self) -> list[_Unread]:
        await self._has_unread.wait()
        unread = list(self._unread.items())
        self._unread, self._has_unread = {}, trio.Event()
        return unread

    async def _watch_tree(self) -> None:
        async with self._zk.watch_tree(znodes.TOPICS) as changes, trio.open_nursery() as nursery:
            self._tree = changes
            await anext(changes)  # sets the watch, which must precede the first read
            nursery.start_soon(self._read_changes)
            async for paths in changes:
                if paths is None:  # after a reconnect, anything may have changed
                    self._read_all_soon()
                else:
                    self._read_soon(sorted(filter(None, map(znodes.partition_of_state_path, paths))))

    async def _read_changes(self) -> None:
        postponed_s = math.inf
        while True:
            with trio.move_on_at(postponed_s + min(POSTPONE_EACH_S * len(self._postponed), POSTPONE_MAX_S)) as delay:
                await self._has_unread.wait()
            if delay.cancelled_caught:
                self.read_postponed()
            unread = await self._take_unread() if self._unread else []
            if len(unread) > FEW_CHANGES and not delay.cancelled_caught:
                unread = self._without_postponed(unread)
            postponed_s = min(postponed_s, trio.current_time()) if self._postponed else math.inf
            for batch in in_batches(unread):
                items = await self._zk.get_many([znodes.state_path(*where) for where, _ in batch])
                with self._channel.batch():
                    for ((topic, number), followed), item in zip(batch, items, strict=True):
                        if self._topics.get(topic) is followed:
                            self._apply(topic, number, item)

    def _without_postponed(self, unread: list[_Unread]) -> list[_Unread]:
        """Postpone the changes that can wait, and return the others, the most urgent first."""
        groups: dict[Urgency, list[_Unread]] = {urgency: [] for urgency in Urgency}
        for where, followed in unread:
            groups[self._urgency(*where)].append((where, followed))
        self._postponed += (where for where, _ in groups[Urgency.LATER])
        return groups[Urgency.ACT] + groups[Urgency.TELL]

    async def _watch_each(self) -> None:
        async with trio.open_nursery() as nursery:
            while True:
                for (topic, number), followed in await self._take_unread():
                    if self._topics.get(topic) is followed:
                        if number in followed.own_watches:
                            followed.own_watches[number].cancel()
                        scope = followed.own_watches[number] = trio.CancelScope()
                        nursery.start_soon(self._watch_one, topic, number, scope)

    async def _watch_one(self, topic: str, number: int, scope: trio.CancelScope) -> None:
        with scope:
            async with self._zk.watch_data(znodes.state_path(topic, number)) as changes:
                async for item in changes:
                    if not scope.cancel_called:
                        self._apply(topic, number, item)
