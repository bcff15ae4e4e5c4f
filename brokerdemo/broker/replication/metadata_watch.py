"""Keeps a broker's metadata cache and its replicas up to date from the znodes, for one session.

Every broker watches the state of every partition, because clients may ask any broker for the leader. For partitions
with a local replica, the state also tells the broker to lead or follow. Only the latest state matters, so missing an
intermediate one is harmless.

`state_watch.py` reads the partitions' states. A broker that becomes the controller elects the first leaders from what
these watches have read (`controller_view`), instead of reading it again.

Kafka counterpart: KafkaApis.handleLeaderAndIsrRequest, handleStopReplicaRequest and handleUpdateMetadataRequest.
Kafka's controller pushes this state to the brokers; here they read it themselves.
"""

from collections.abc import Awaitable, Callable
from typing import Any

import trio

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.core.controller.model import Broker, ControllerView, TopicView
from brokerdemo.broker.event_channel import Channel
from brokerdemo.broker.metadata.metadata_cache import LiveBroker, MetadataCache, topic_id_bytes
from brokerdemo.broker.replication.replica_manager import ReplicaManager
from brokerdemo.broker.replication.state_watch import StateWatch, Urgency
from brokerdemo.broker.znode_value import ZnodeValueError
from brokerdemo.broker.znodes import NO_LEADER, Master, PartitionState, Topic, Worker

# Long loops let other tasks run after this many steps.
STEPS_PER_TURN = 100
UNREAD = Topic("")

type StateRead = Callable[[str, int, PartitionState, int], None]


class MetadataWatch:
    """The metadata watches of one session. `state_read` is called with each partition state and its data version.

    The settings of the topics that existed at the broker's registration must be in effect already. For a later topic,
    `wait_for_settings` is awaited with its name, so that its logs are never opened with other settings.
    """

    def __init__(
        self,
        zk: coordination.Client,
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
        self._values: dict[str, tuple[Topic, int]] = {}
        """The value and the data version of each topic's znode, unless it is unreadable."""
        self._states: dict[str, dict[int, tuple[PartitionState, int]]] = {}
        """The same for the state znodes, by topic and partition."""
        self._state_watch = StateWatch(zk, channel, self._apply_state, self._urgency)
        self._list_watches: list[coordination.WatchStream[Any]] = []
        """The watches on the children of /workers and /topics."""
        self._unread: set[tuple[str, int | None]] = {(znodes.WORKERS, None), (znodes.TOPICS, None)}
        """Still to be read in this session: the lists of brokers and topics, each topic, and each partition state."""
        self._listed: set[int] = set()
        """The ids under /workers, as last read."""
        self._worker_mzxids: dict[int, int] = {}
        self._broker_reads = 0
        """The number of tasks that are reading registrations."""

    async def run(self) -> None:
        """Run until cancelled. Raise `SessionExpiredError` if the session expires."""
        self._cache.complete = False
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch_topics)
            nursery.start_soon(self._state_watch.run)
            nursery.start_soon(self._watch_brokers)
            nursery.start_soon(self._watch_registration_changes)
            nursery.start_soon(self._watch_joined)
            nursery.start_soon(self._watch_controller)

    def controller_view(self) -> ControllerView | None:
        """Return the brokers, topics and partition states, or None while a reported change has yet to be read.

        A server sends a watch event before any later reply, so the view is as recent as the session's latest reply.
        """
        cache = self._cache
        if not cache.complete or self._unread or self._broker_reads or not self._state_watch.is_caught_up:
            return None
        if not all(watch.is_caught_up for watch in self._list_watches) or not all(
            map(cache.is_caught_up, cache.topics)
        ):
            return None
        brokers = {broker_id: Broker(broker_id, live.epoch, live.worker) for broker_id, live in cache.brokers.items()}
        topics = {
            name: TopicView(topic, version, states=dict(self._states.get(name, {})))
            for name, (topic, version) in self._values.items()
        }
        return ControllerView(-1, brokers, topics, draining=cache.draining)

    def _was_read(self, name: str, number: int | None = None) -> None:
        self._unread.discard((name, number))
        if not self._unread and not self._cache.complete:
            self._cache.complete = True
            self._cache.notify()

    # --- topics

    async def _watch_topics(self) -> None:
        replicated = {topic for topic, _ in self._replicas.replicas}  # left by an earlier session
        async with trio.open_nursery() as nursery, self._zk.watch_children(znodes.TOPICS) as changes:
            self._list_watches.append(changes)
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
        """Remove deleted topics and their replicas. The watches on their own znodes are the caller's job."""
        for name in names:
            self._state_watch.forget(name)
            self._values.pop(name, None)
            self._states.pop(name, None)
            for number in self._cache.partitions_of(name):
                self._unread.discard((name, number))
        deleted = [where for where in self._replicas.replicas if where[0] in names] if names else []
        for count, (topic, number) in enumerate(deleted, 1):
            self._replicas.remove(topic, number, along_with=names)
            if count % STEPS_PER_TURN == 0:
                await trio.lowlevel.checkpoint()
        self._cache.remove_topic(*sorted(names))

    async def _watch_topic(self, name: str, scope: trio.CancelScope) -> None:
        path = znodes.topic_path(name)
        before = UNREAD
        with scope:
            async with self._zk.watch_data(path) as changes:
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
                        self._values.pop(name, None)
                        self._was_read(name)
                        continue
                    if cached is not None and cached.topic_id != topic_id_bytes(topic.topic_id):  # it was recreated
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
                    self._values[name] = topic, stat.version
                    added = topic.partitions.keys() - before.partitions.keys()
                    self._unread.update((name, number) for number in added)
                    self._state_watch.follow(name, added)
                    for number, assignment in topic.partitions.items():
                        if before.partitions.get(number) == assignment:
                            continue
                        if self._replicas.broker_id not in assignment.replicas:
                            self._replicas.remove(name, number)
                        elif number in self._states.get(name, ()):
                            self._lead_or_follow(name, number)
                    before = topic
                    self._was_read(name)

    def _urgency(self, topic: str, number: int) -> Urgency:
        """Guess from the brokers that have left what the unread change of a partition means for this broker."""
        cache, own_id = self._cache, self._replicas.broker_id
        partition = cache.partition(topic, number)
        if partition is None or (state := partition.state) is None or not cache.complete:
            return Urgency.ACT
        gone = [broker for broker, epoch in state.broker_epochs.items() if cache.epochs.get(broker) != epoch]
        if not gone or own_id in gone or state.leader in (own_id, NO_LEADER) or state.handover is not None:
            return Urgency.ACT
        has_replica = own_id in partition.replicas
        if state.leader in gone or state.leader in cache.unreachable:
            return Urgency.ACT if has_replica else Urgency.TELL
        return Urgency.ACT if has_replica and own_id not in state.isr else Urgency.LATER

    def _apply_state(self, topic: str, number: int, item: tuple[bytes, coordination.Stat] | None) -> None:
        states = self._states.setdefault(topic, {})
        if item is None:
            states.pop(number, None)
            self._cache.put_state(topic, number, None)
        elif self._cache.partition(topic, number) is not None:
            value, stat = item
            try:
                state = PartitionState.decode(value, znodes.state_path(topic, number))
            except ZnodeValueError as error:
                states.pop(number, None)
                self._rejected(error)
            else:
                states[number] = (state, stat.version)
                self._lead_or_follow(topic, number)
                self._cache.put_state(topic, number, state)
                self._state_read(topic, number, state, stat.version)
        self._was_read(topic, number)

    def _lead_or_follow(self, topic: str, number: int) -> None:
        """Pass the partition's state to the replica manager, if this broker is one of its replicas."""
        partition = self._cache.partition(topic, number)
        if partition is not None and self._replicas.broker_id in partition.replicas:
            state, version = self._states[topic][number]
            topic_id = self._cache.topics[topic].topic_id
            self._replicas.become_leader_or_follower(topic, topic_id, number, partition.assignment, state, version)

    def _rejected(self, error: ZnodeValueError) -> None:
        self._channel.log(
            "error", "znode_rejected", znode=error.znode, key=error.key, value=repr(error.value), reason=error.reason
        )

    # --- brokers

    async def _watch_brokers(self) -> None:
        cversion = 0
        async with trio.open_nursery() as nursery, self._zk.watch_children_with_stat(znodes.WORKERS) as changes:
            self._list_watches.append(changes)
            async for item in changes:
                present, new_cversion = (set(znodes.parse_ids(item[0])), item[1].cversion) if item else (set(), 0)
                for broker_id in self._cache.brokers.keys() - present:
                    self._cache.remove_broker(broker_id)
                # Each arrival and departure increments the cversion. A broker may have done both between two reads.
                has_seen_all = new_cversion - cversion == len(present ^ self._listed)
                if unread := present - self._listed if has_seen_all else present:
                    self._broker_reads += 1
                    nursery.start_soon(self._read_brokers, unread)
                self._listed, cversion = present, new_cversion
                self._state_watch.read_postponed()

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
        self._broker_reads -= 1
        if self._cache.brokers:
            self._was_read(znodes.WORKERS)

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
