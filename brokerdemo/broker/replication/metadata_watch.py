"""Keeps a broker's metadata cache and its replicas up to date from the znodes, for one session.

Every broker watches the state of every partition, because clients may ask any broker for the leader. For partitions
with a local replica, the state also tells the broker to lead or follow. Only the latest state matters, so missing an
intermediate one is harmless.

One watch per partition is the fastest way to learn of an election, but costs a task, and a read for each change. A
large topic, and any topic beyond `OWN_WATCHES_MAX` partitions in all, gets one recursive watch instead, and a single
task reads the changes in batches. ZooKeeper before 3.6 has no recursive watches, so there each partition keeps its own.

Kafka counterpart: KafkaApis.handleLeaderAndIsrRequest and handleUpdateMetadataRequest. Kafka's controller pushes this
state to the brokers; here they read it themselves.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.event_channel import Channel
from brokerdemo.broker.metadata.controller_context import in_batches
from brokerdemo.broker.metadata.metadata_cache import LiveBroker, MetadataCache, topic_id_bytes
from brokerdemo.broker.replication.replica_manager import ReplicaManager
from brokerdemo.broker.znode_value import ZnodeValueError
from brokerdemo.broker.znodes import Master, PartitionState, Topic, Worker

# A broker's departure takes effect immediately. The check for brokers that re-registered between two watch events is
# postponed by this long, so that it does not delay a failover.
READ_AGAIN_S = 0.1
OWN_WATCHES_MAX = 500
LARGE_TOPIC_PARTITIONS = 100
# Long loops let other tasks run after this many steps.
STEPS_PER_TURN = 100
UNREAD = Topic("")

StateRead = Callable[[str, int, PartitionState, int], None]


class MetadataWatch:
    """The metadata watches of one session. `state_read` is called with each partition state and its data version.

    The settings of the topics that existed at the broker's registration must be in effect already. For a later topic,
    `wait_for_settings` is awaited with its name, so that its logs are never opened with other settings.
    """

    def __init__(
        self,
        zk: "coordination.Client",
        cache: MetadataCache,
        replicas: ReplicaManager,
        channel: Channel,
        state_read: StateRead,
        wait_for_settings: Callable[[str], Awaitable[None]],
    ) -> None:
        self._zk = zk
        self._cache = cache
        self._replicas = replicas
        self._channel = channel
        self._state_read = state_read
        self._wait_for_settings = wait_for_settings
        self._topics: dict[str, trio.CancelScope] = {}
        self._states: dict[tuple[str, int], tuple[PartitionState, int]] = {}
        self._own_watches = 0
        self._has_tree_watches: bool | None = None
        self._probing = trio.Lock()
        self._changed_states: dict[tuple[str, int], trio.CancelScope] = {}
        """Partitions reported as changed by a recursive watch and not yet read, each with that watch's scope."""
        self._state_changed = trio.Event()
        self._unread: set[tuple[str, int | None]] = {(znodes.WORKERS, None), (znodes.TOPICS, None)}
        """Still to be read in this session: the lists of brokers and topics, each topic, and each partition state."""
        self._listed: set[int] = set()
        """The ids under /workers, as last read."""
        self._worker_mzxids: dict[int, int] = {}
        self._changes_seen = 0
        """The number of broker arrivals and departures seen, for comparison with the cversion of /workers."""

    async def run(self) -> None:
        """Run until cancelled. Raise `SessionExpiredError` if the session expires."""
        self._cache.complete = False
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch_topics)
            nursery.start_soon(self._read_changed_states)
            nursery.start_soon(self._watch_brokers)
            nursery.start_soon(self._watch_registration_changes)
            nursery.start_soon(self._watch_joined)
            nursery.start_soon(self._watch_controller)

    def _was_read(self, name: str, number: int | None = None) -> None:
        self._unread.discard((name, number))
        if not self._unread and not self._cache.complete:
            self._cache.complete = True
            self._cache.notify()

    # --- topics

    async def _watch_topics(self) -> None:
        replicated = {topic for topic, _ in self._replicas.replicas}  # left by an earlier session
        async with trio.open_nursery() as nursery, self._zk.watch_children(znodes.TOPICS) as changes:
            async for names in changes:
                if names is None:
                    continue  # someone deleted /topics itself by mistake: do not delete any records
                present = set(names)
                for name in self._topics.keys() - present:
                    self._topics.pop(name).cancel()
                    self._unread.discard((name, None))
                await self._forget({*self._cache.topics, *replicated} - present)
                replicated.clear()
                for count, name in enumerate(present - self._topics.keys(), 1):
                    self._unread.add((name, None))
                    self._topics[name] = trio.CancelScope()
                    nursery.start_soon(self._watch_topic, name, self._topics[name])
                    if count % STEPS_PER_TURN == 0:
                        await self._zk.exists(znodes.TOPICS)  # flow control: the reply follows those for these topics
                self._was_read(znodes.TOPICS)

    async def _forget(self, names: set[str]) -> None:
        """Remove deleted topics and their replicas. The caller must have cancelled their watches."""
        for name in names:
            for number in self._cache.partitions_of(name):
                self._unread.discard((name, number))
                self._states.pop((name, number), None)
        deleted = [where for where in self._replicas.replicas if where[0] in names] if names else []
        for count, (topic, number) in enumerate(deleted, 1):
            self._replicas.remove(topic, number, along_with=names)
            if count % STEPS_PER_TURN == 0:
                await trio.lowlevel.checkpoint()
        self._cache.remove_topic(*sorted(names))

    async def _watch_topic(self, name: str, scope: trio.CancelScope) -> None:
        path = znodes.topic_path(name)
        watches: dict[int | None, trio.CancelScope] = {}  # by partition; None is the recursive one
        before = UNREAD
        with scope:
            async with trio.open_nursery() as nursery, self._zk.watch_data(path) as changes:
                async for item in changes:
                    cached = self._cache.topics.get(name)  # perhaps from an earlier session
                    if item is None:
                        if cached is not None:
                            cached.watch = None
                        continue  # the watch on /topics will cancel this task
                    value, stat = item
                    try:
                        topic = Topic.decode(value, path)
                    except ZnodeValueError as error:
                        self._rejected(error)
                        self._was_read(name)
                        continue
                    if cached is not None and cached.topic_id != topic_id_bytes(topic.topic_id):  # it was recreated
                        _cancel_all(watches)
                        await self._forget({name})
                        before = UNREAD
                    if name not in self._cache.topics and stat.czxid > self._replicas.broker_epoch:
                        await self._wait_for_settings(name)
                    self._cache.put_topic(
                        name,
                        topic_id_bytes(topic.topic_id),
                        topic.partitions,
                        stat.version,
                        topic.first_leader_epoch,
                        topic.hashed_partitions,
                    )
                    self._cache.topics[name].watch = changes
                    self._replicas.topic_changed(name)
                    self._watch_states(name, topic.partitions.keys() - before.partitions.keys(), watches, nursery)
                    for number, assignment in topic.partitions.items():
                        if before.partitions.get(number) == assignment:
                            continue
                        if self._replicas.broker_id not in assignment.replicas:
                            self._replicas.remove(name, number)
                        elif (name, number) in self._states:
                            self._lead_or_follow(name, number)
                    before = topic
                    self._was_read(name)

    def _watch_states(
        self, topic: str, numbers: set[int], watches: dict[int | None, trio.CancelScope], nursery: trio.Nursery
    ) -> None:
        """Start watching the states of a topic's new partitions."""
        self._unread.update((topic, number) for number in numbers)
        is_small = len(watches) + len(numbers) < LARGE_TOPIC_PARTITIONS
        if is_small and None not in watches and self._own_watches + len(numbers) <= OWN_WATCHES_MAX:
            self._own_watches += len(numbers)
            for number in sorted(numbers):
                watches[number] = trio.CancelScope()
                nursery.start_soon(self._watch_state, topic, number, watches[number])
        elif numbers:
            _cancel_all(watches)
            watches[None] = trio.CancelScope()
            nursery.start_soon(self._watch_all_states, topic, watches[None])

    async def _watch_state(self, topic: str, number: int, scope: trio.CancelScope) -> None:
        try:
            with scope:
                async with self._zk.watch_data(znodes.state_path(topic, number)) as changes:
                    async for item in changes:
                        self._apply_state(topic, number, item)
        finally:
            self._own_watches -= 1

    async def _watch_all_states(self, topic: str, scope: trio.CancelScope) -> None:
        parent = znodes.partitions_path(topic)
        try:
            with scope:
                if not await self._supports_tree_watches(parent):
                    await self._watch_each_state(topic)
                    return
                async with self._zk.watch_tree(parent) as changes:
                    async for paths in changes:
                        if paths is None:  # anything may have changed
                            paths = set()
                            with suppress(coordination.NoNodeError):
                                paths = {f"{parent}/{child}/state" for child in await self._zk.children(parent)}
                            for number in self._cache.partitions_of(topic):
                                if znodes.state_path(topic, number) not in paths:
                                    self._apply_state(topic, number, None)
                        changed = sorted(filter(None, map(znodes.partition_of_state_path, paths)))
                        self._changed_states.update(dict.fromkeys(changed, scope))
                        self._state_changed.set()
        finally:
            scope.cancel()  # discard pending reads, even if it was the topic's scope that was cancelled

    async def _supports_tree_watches(self, path: str) -> bool:
        """Return whether the server has recursive watches. Ask it only once, because an old server disconnects."""
        async with self._probing:
            if self._has_tree_watches is None:
                try:
                    async with self._zk.watch_tree(path) as changes:
                        await anext(changes)
                    self._has_tree_watches = True
                except coordination.UnimplementedError:
                    self._has_tree_watches = False
            return self._has_tree_watches

    async def _watch_each_state(self, topic: str) -> None:
        async with trio.open_nursery() as nursery:
            for number in self._cache.partitions_of(topic):
                self._own_watches += 1
                nursery.start_soon(self._watch_state, topic, number, trio.CancelScope())

    async def _read_changed_states(self) -> None:
        while True:
            await self._state_changed.wait()
            changed, self._changed_states, self._state_changed = list(self._changed_states.items()), {}, trio.Event()
            for batch in in_batches(changed):
                items = await self._zk.get_many([znodes.state_path(*where) for where, _ in batch])
                with self._channel.batch():
                    for (where, watch), item in zip(batch, items, strict=True):
                        if not watch.cancel_called:
                            self._apply_state(*where, item)

    def _apply_state(self, topic: str, number: int, item: "tuple[bytes, coordination.Stat] | None") -> None:
        if item is None:
            self._cache.put_state(topic, number, None)
        elif self._cache.partition(topic, number) is not None:
            value, stat = item
            try:
                state = PartitionState.decode(value, znodes.state_path(topic, number))
            except ZnodeValueError as error:
                self._rejected(error)
            else:
                self._states[topic, number] = (state, stat.version)
                self._lead_or_follow(topic, number)
                self._cache.put_state(topic, number, state)
                self._state_read(topic, number, state, stat.version)
        self._was_read(topic, number)

    def _lead_or_follow(self, topic: str, number: int) -> None:
        """Pass the partition's state to the replica manager, if this broker is one of its replicas."""
        partition = self._cache.partition(topic, number)
        if partition is not None and self._replicas.broker_id in partition.replicas:
            state, version = self._states[topic, number]
            topic_id = self._cache.topics[topic].topic_id
            self._replicas.become_leader_or_follower(topic, topic_id, number, partition.assignment, state, version)

    def _rejected(self, error: ZnodeValueError) -> None:
        self._channel.log(
            "error", "znode_rejected", znode=error.znode, key=error.key, value=repr(error.value), reason=error.reason
        )

    # --- brokers

    async def _watch_brokers(self) -> None:
        look = trio.CancelScope()
        async with trio.open_nursery() as nursery, self._zk.watch_children(znodes.WORKERS) as changes:
            async for names in changes:
                present = set(znodes.parse_ids(names or ()))
                for broker_id in self._cache.brokers.keys() - present:
                    self._cache.remove_broker(broker_id)
                nursery.start_soon(self._read_brokers, present - self._listed)
                self._changes_seen += len(present ^ self._listed)
                self._listed = present
                look.cancel()  # when many brokers start together, one check after the last is enough
                look = trio.CancelScope()
                nursery.start_soon(self._recheck, present, look)

    async def _watch_registration_changes(self) -> None:
        """Read all registrations again whenever a broker has changed its own (`membership.update_registration`)."""
        async with self._zk.watch_data(znodes.WORKERS) as changes:
            async for item in changes:
                if item is not None and item[1].version > 0:
                    for broker_id in sorted(self._listed):
                        await self._read_broker(broker_id)

    async def _read_brokers(self, broker_ids: set[int]) -> None:
        """Read these brokers' registrations. Start after this broker's id, to spread the inter-broker connections."""
        own_id = self._replicas.broker_id
        for broker_id in sorted(broker_ids, key=lambda other: (other <= own_id, other)):
            await self._read_broker(broker_id)
        if self._cache.brokers:
            self._was_read(znodes.WORKERS)

    async def _recheck(self, broker_ids: set[int], scope: trio.CancelScope) -> None:
        """Read all registrations again if /workers has changed more often than the watch has reported."""
        with scope:
            await trio.sleep(READ_AGAIN_S)
            stat = await self._zk.exists(znodes.WORKERS)
            if stat is not None and stat.cversion != self._changes_seen:
                await self._read_brokers(broker_ids)
                self._changes_seen = stat.cversion

    async def _read_broker(self, broker_id: int) -> None:
        path = znodes.worker_path(broker_id)
        try:
            value, stat = await self._zk.get(path)
            worker = Worker.decode(value, path)
        except coordination.NoNodeError:
            return  # the watch reports the deletion
        except ZnodeValueError as error:
            self._rejected(error)
            return
        # Tasks whose replies arrive together run in any order, so another may have seen a later state already.
        if broker_id not in self._listed or stat.mzxid < self._worker_mzxids.get(broker_id, 0):
            return
        self._worker_mzxids[broker_id] = stat.mzxid
        self._cache.put_broker(broker_id, LiveBroker(stat.czxid, worker))
        if broker_id != self._replicas.broker_id:
            self._replicas.stay_connected(broker_id)

    async def _watch_joined(self) -> None:
        async with self._zk.watch_children(znodes.DATA_DIRECTORIES) as changes:
            async for names in changes:
                self._cache.joined = frozenset(znodes.parse_ids(names or ()))
                self._cache.notify()

    async def _watch_controller(self) -> None:
        async with self._zk.watch_data(znodes.MASTER) as changes:
            async for item in changes:
                try:
                    self._cache.controller = Master.decode(item[0]).broker if item is not None else -1
                except ZnodeValueError as error:
                    self._rejected(error)


def _cancel_all(watches: dict[int | None, trio.CancelScope]) -> None:
    while watches:
        watches.popitem()[1].cancel()
