"""This broker's view of the cluster: live brokers, the controller, topics and partition leaders.

`metadata_watch` fills the cache from the znodes, and request handlers read it. Kafka counterpart: ZkMetadataCache.
"""

import uuid
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache, partial
from typing import Any

import trio

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.core.controller.model import Draining
from brokerdemo.broker.identity import Key
from brokerdemo.broker.metadata.controller_context import read_draining, side_by_side
from brokerdemo.broker.timers import wall_ms
from brokerdemo.broker.znode_value import ZnodeValueError
from brokerdemo.broker.znodes import (
    NO_LEADER,
    THIS_REGISTRATION,
    PartitionState,
    ReplicaAssignment,
    Topic,
    TopicRequest,
    Worker,
)
from brokerdemo.common.listeners import Address
from brokerdemo.common.topic_partition import PartitionKey
from brokerdemo.kafka.api.metadata import LeaderIdAndEpoch, NodeEndpoint
from brokerdemo.kafka.client.connection import PLAIN_PORT
from coordination.storage.last_commit import last_commit

DELETED_KEPT = 1000
# How long Metadata responses still list a broker that left.
DEPARTED_LISTED_S = 5.0
# How long a lookup waits for the cache. It cannot wait longer, because the topic may have changed again since it was
# read. The request then fails with a retriable error, and the cache keeps catching up meanwhile.
CATCH_UP_S = 0.5
NO_REPLY = (coordination.CoordinationError, trio.TooSlowError)


@dataclass(frozen=True, slots=True)
class LiveBroker:
    """A registered broker. `epoch` is the czxid of its znode; -1 until the value was read."""

    epoch: int
    worker: Worker

    @property
    def intact_since(self) -> int:
        """The broker epoch since which the broker has provably lost no records."""
        return self.epoch if self.worker.intact_since == THIS_REGISTRATION else self.worker.intact_since


@dataclass(slots=True)
class PartitionMetadata:
    """A partition's assignment and state. `state` is None until the controller has written one."""

    assignment: ReplicaAssignment
    state: PartitionState | None = None

    @property
    def replicas(self) -> tuple[int, ...]:
        return self.assignment.replicas

    @property
    def leader(self) -> int:
        return self.state.leader if self.state is not None else NO_LEADER


@dataclass(slots=True)
class TopicMetadata:
    name: str
    topic_id: bytes
    version: int = 0  # the data version of the topic's znode
    first_leader_epoch: int = 0
    hashed_partitions: int = 0
    partitions: dict[int, PartitionMetadata] = field(default_factory=dict)
    watch: coordination.WatchStream[Any] | None = None
    """The watch on the topic's znode, unless that has been deleted."""

    @property
    def brokers(self) -> list[int]:
        """The broker of each replica."""
        return [broker for partition in self.partitions.values() for broker in partition.replicas]

    @property
    def leaders(self) -> list[int]:
        """The leader of each partition, or `NO_LEADER`."""
        return [partition.leader for partition in self.partitions.values()]

    @property
    def led(self) -> bool:
        """True if every partition has a leader. Checks in reverse order, because the last ones are elected last."""
        return bool(self.partitions) and all(p.leader != NO_LEADER for p in reversed(self.partitions.values()))


@lru_cache(256)
def topic_id_bytes(text: str) -> bytes:
    """Convert a topic id from a znode to its 16 bytes. Text that is not a UUID is hashed into one."""
    try:
        return uuid.UUID(text).bytes
    except ValueError:
        return uuid.uuid5(uuid.NAMESPACE_URL, text).bytes


class MetadataCache:
    """The brokers, topics and partition states that this broker has read. The cache outlives sessions."""

    def __init__(self, *, takes_shortcuts: bool = True, has_eligible_leaders: bool = False) -> None:
        self.takes_shortcuts = takes_shortcuts
        """False with `--like-kafka`: the broker then neither anticipates an election nor holds a request for one."""
        self.has_eligible_leaders = has_eligible_leaders
        """True with `--like-kafka`, unless `--kafka-version` is 3; see `controller/eligible_leaders.py`."""
        self.complete = False
        """True once this session has read all metadata. Clients forget brokers and topics that a response omits."""
        self.brokers: dict[int, LiveBroker] = {}
        self.epochs: dict[int, int] = {}  # broker epoch by id, for the partitions that this broker leads
        self.joined: frozenset[int] = frozenset()
        """The brokers that have ever joined the cluster, and were not removed."""
        self.draining = Draining()
        self.controller = -1
        self.cluster_id = ""
        self.key: Key | None = None
        """The cluster's key, if it has users or an authorizer."""
        self.login = PLAIN_PORT
        """How this broker logs in at the others. It does so only if the cluster has an authorizer."""
        self.unreachable: set[int] = set()
        """Brokers whose connection is broken. This reveals a death before the coordination service reports it."""
        self._departed: dict[int, tuple[LiveBroker, float]] = {}
        self.topics: dict[str, TopicMetadata] = {}
        self.replicas_per_broker = Counter[int]()
        """For each broker that has replicas, their number."""
        self._partitions_per_leader = Counter[int]()
        """The number of partitions that each broker leads, so that no request has to search them for a dead leader."""
        self.being_created: dict[str, TopicRequest] = {}
        """The sizes of the topics that this broker is creating or growing. They count toward the limits."""
        self.names: dict[bytes, str] = {}
        self.deleted_ms: dict[str, int] = {}
        """When this broker learned of each recent topic deletion. Some clients keep using a deleted topic's offsets."""
        self.removal_listeners: list[Callable[[Mapping[str, bytes]], None]] = []
        """Callbacks that receive the ids of deleted topics, by name."""
        self._waiting = trio.lowlevel.ParkingLot()
        self._waiting_by_topic: dict[str, trio.lowlevel.ParkingLot] = {}

    def put_broker(self, broker_id: int, broker: LiveBroker) -> None:
        self.brokers[broker_id] = broker
        self.epochs[broker_id] = broker.epoch
        self._departed.pop(broker_id, None)
        self.notify()

    def remove_broker(self, broker_id: int) -> None:
        broker = self.brokers.pop(broker_id, None)
        if broker is not None:
            self._departed[broker_id] = (broker, trio.current_time() + DEPARTED_LISTED_S)
        self.epochs.pop(broker_id, None)
        self.notify()

    def absent_brokers(self) -> list[int]:
        """Return the cluster's brokers that are down. Earlier releases recorded a broker only in its replicas."""
        return sorted(self.joined.union(self.replicas_per_broker) - self.brokers.keys())

    def placement_candidates(self) -> tuple[dict[int, str], list[int]]:
        """Return the brokers that may receive replicas: the live ones with their racks, and those that are down."""
        draining = self.draining.brokers
        racks = {broker: live.worker.rack for broker, live in self.brokers.items() if broker not in draining}
        return racks, [broker for broker in self.absent_brokers() if broker not in draining]

    async def watch_draining(self, zk: coordination.Client) -> None:
        """Keep `draining` up to date until cancelled."""
        async with zk.watch_children(znodes.DRAINING) as changes:
            async for _ in changes:
                self.draining = await read_draining(zk)

    def visible_brokers(self) -> Mapping[int, LiveBroker]:
        """Return the brokers that responses present as alive.

        Kafka's controller removes a broker and replaces its leaders in one step, and ours in two. Without the
        shortcuts, no request waits for the second step, so a broker that has left stays visible until then.
        """
        if self.takes_shortcuts or not self._departed:
            return self.brokers
        led = self._partitions_per_leader
        self._departed = {broker_id: entry for broker_id, entry in self._departed.items() if led[broker_id]}
        return {broker_id: gone for broker_id, (gone, _) in self._departed.items()} | self.brokers

    def listed_brokers(self, listener: str, *, with_departed: bool = False) -> list[tuple[int, Address, str | None]]:
        """Return the id, address and rack of each live broker that has this listener, for a response.

        `with_departed` adds the brokers that have just left, if this broker takes shortcuts.

        When a broker is no longer listed, librdkafka drops it together with the partitions it led, even if the same
        response names their new leaders. Producing to them then resumes only at its next refresh, a second later.
        """
        listed = self.visible_brokers()
        if with_departed and self.takes_shortcuts:
            now_s = trio.current_time()
            listed = {b: gone for b, (gone, until_s) in self._departed.items() if until_s > now_s} | self.brokers
        return [
            (broker_id, address, broker.worker.rack or None)
            for broker_id, broker in sorted(listed.items())
            if (address := broker.worker.address(listener))
        ]

    def set_reachable(self, broker_id: int, reachable: bool) -> None:
        if self.takes_shortcuts and reachable == (broker_id in self.unreachable):
            self.unreachable ^= {broker_id}
            self.notify()

    def reaches(self, broker_id: int) -> bool:
        """Return True if the broker is registered and its connection is not known to be broken."""
        return broker_id in self.brokers and broker_id not in self.unreachable

    def awaits_election(self, partition: PartitionMetadata) -> bool:
        """Return True if requests should wait, because the partition's leader is down and not yet replaced."""
        return self._awaits_successor(partition.leader)

    def is_settled(self, where: PartitionKey) -> bool:
        """Return True unless the partition exists and `awaits_election`."""
        partition = self.partition(*where)
        return partition is None or not self.awaits_election(partition)

    def awaits_any_election(self) -> bool:
        """Return True if `awaits_election` holds for any partition, without visiting them."""
        return any(self._awaits_successor(leader) for leader, count in self._partitions_per_leader.items() if count)

    def _awaits_successor(self, leader: int) -> bool:
        return self.takes_shortcuts and leader != NO_LEADER and not self.reaches(leader)

    def put_topic(
        self,
        name: str,
        topic_id: bytes,
        assignments: Mapping[int, ReplicaAssignment],
        version: int = 0,
        first_leader_epoch: int = 0,
        hashed_partitions: int = 0,
    ) -> None:
        """Add or update a topic's assignment. Cached partition states are kept unless the topic id has changed."""
        topic = self.topics.get(name)
        if topic is None or topic.topic_id != topic_id:
            self.remove_topic(name)
            topic = self.topics[name] = TopicMetadata(name, topic_id)
            self.names[topic_id] = name
        topic.version, topic.first_leader_epoch = version, first_leader_epoch
        topic.hashed_partitions = hashed_partitions
        self.replicas_per_broker -= Counter(topic.brokers)
        self._partitions_per_leader.subtract(topic.leaders)
        before = topic.partitions
        topic.partitions = {}
        for number, assigned in sorted(assignments.items()):
            state = before[number].state if number in before else None
            topic.partitions[number] = PartitionMetadata(assigned, state)
        self.replicas_per_broker.update(topic.brokers)
        self._partitions_per_leader.update(topic.leaders)
        self._notify_topic(name)

    def remove_topic(self, *names: str) -> None:
        """Remove the named topics. The listeners are called once for all of them."""
        removed = {name: self.topics[name].topic_id for name in names if name in self.topics}
        for name, topic_id in removed.items():
            topic = self.topics.pop(name)
            self.replicas_per_broker -= Counter(topic.brokers)
            self._partitions_per_leader.subtract(topic.leaders)
            self.names.pop(topic_id, None)
            self.deleted_ms.pop(name, None)  # keep the oldest deletion first
            self.deleted_ms[name] = wall_ms()
            if len(self.deleted_ms) > DELETED_KEPT:
                del self.deleted_ms[next(iter(self.deleted_ms))]
            self._notify_topic(name)
        if removed:
            for listener in self.removal_listeners:
                listener(removed)

    def put_state(self, name: str, number: int, state: PartitionState | None) -> None:
        if (partition := self.partition(name, number)) is not None:
            self._partitions_per_leader[partition.leader] -= 1
            partition.state = state
            self._partitions_per_leader[partition.leader] += 1
            self._notify_topic(name)

    def partition(self, name: str, number: int) -> PartitionMetadata | None:
        topic = self.topics.get(name)
        return topic.partitions.get(number) if topic is not None else None

    def partitions_of(self, name: str) -> Collection[int]:
        """Return the topic's partition numbers; empty if the topic is unknown."""
        topic = self.topics.get(name)
        return topic.partitions.keys() if topic is not None else ()

    def is_caught_up(self, name: str) -> bool:
        """Return True if the topic is cached, and no change of its znode has been reported since it was read."""
        topic = self.topics.get(name)
        return topic is not None and topic.watch is not None and topic.watch.is_caught_up

    def address_of(self, broker_id: int, listener: str) -> Address | None:
        """Return a broker's address for the clients of a listener, or None if it is down or has no such listener."""
        broker = self.visible_brokers().get(broker_id)
        return None if broker is None else broker.worker.address(listener)

    def leader_hint(self, name: str, number: int, listener: str) -> tuple[LeaderIdAndEpoch | None, NodeEndpoint | None]:
        """Return the partition's leader and its endpoint, for a client that asked the wrong broker (KIP-951)."""
        partition = self.partition(name, number)
        if partition is None or partition.state is None or not (address := self.address_of(partition.leader, listener)):
            return None, None
        rack = self.visible_brokers()[partition.leader].worker.rack
        endpoint = NodeEndpoint(node_id=partition.leader, host=address[0], port=address[1], rack=rack or None)
        return LeaderIdAndEpoch(leader_id=partition.leader, leader_epoch=partition.state.leader_epoch), endpoint

    def notify(self) -> None:
        """Wake all tasks that wait in `until`, so that they check their condition again."""
        if self._waiting:
            self._waiting.unpark_all()

    async def until(self, reached: Callable[[], bool], timeout_s: float) -> bool:
        """Wait up to `timeout_s` for `reached()` to become true, and return its final value."""
        if reached():
            return True  # a cancel scope with a deadline costs as much as a simple request
        with trio.move_on_after(timeout_s):
            while not reached():
                await self._waiting.park()
        return reached()

    async def until_each[T](self, items: Iterable[T], reached: Callable[[T], bool], timeout_s: float) -> None:
        """Wait up to `timeout_s` until `reached` has held for each item in turn.

        A failover changes thousands of partitions one by one. With `until`, each change would check them all again.
        """
        with trio.move_on_after(timeout_s):
            for item in items:
                while not reached(item):
                    await self._waiting.park()

    def _notify_topic(self, name: str) -> None:
        self.notify()
        if (waiting := self._waiting_by_topic.pop(name, None)) is not None:
            waiting.unpark_all()

    async def until_topic(self, name: str, reached: Callable[[], bool], timeout_s: float) -> bool:
        """Wait like `until`, for a condition that depends only on one topic's assignment and partition states.

        A request can wait for thousands of topics, and with `until` a change of any one would wake all of its tasks.
        """
        try:
            with trio.move_on_after(timeout_s):
                while not reached():
                    await self._waiting_by_topic.setdefault(name, trio.lowlevel.ParkingLot()).park()
        finally:
            if not self._waiting_by_topic.get(name):
                self._waiting_by_topic.pop(name, None)
        return reached()


@dataclass(slots=True)
class _Lookup:
    """One batched topic lookup, shared by all waiting requests."""

    names: set[str] = field(default_factory=set)
    current: set[str] = field(default_factory=set)  # the names whose cache entries are confirmed


class CurrentTopics:
    """Brings the metadata cache up to date for specific topics, on demand.

    The cache lags the znodes by some milliseconds, or by much more after a pause or a partition. A client may already
    be using a topic that was deleted and recreated meanwhile, and Kafka's requests identify topics by name. Data that
    can outlive a topic, such as committed offsets, is stored with the topic id, so the id must be confirmed first.
    `session` is the session of the current registration.
    """

    def __init__(self, metadata: MetadataCache) -> None:
        self._metadata = metadata
        self.session: coordination.Client | None = None
        self._next = _Lookup()
        self._one_at_a_time = trio.Lock()
        self._synced_starts = 0

    @property
    def is_synced(self) -> bool:
        """True if the watches are known to have reported every committed change, so that a `sync` is not needed."""
        zxid, starts = last_commit.read()
        return self.session is not None and 0 < self._synced_starts == starts and self.session.has_delivered(zxid)

    def are_current(self, names: Collection[str]) -> bool:
        """Return True if `learn` has nothing to wait for."""
        return not names or (self.is_synced and all(map(self._metadata.is_caught_up, names)))

    async def sync(self, zk: coordination.Client) -> None:
        """Wait until the watches have reported every change that was committed before this call."""
        starts = last_commit.read().starts
        await zk.sync(znodes.TOPICS)
        self._synced_starts = starts

    async def learn(self, names: Collection[str]) -> bool:
        """Wait until the cache entries for these topics are at least as recent as this call.

        Return False if the coordination service does not respond, if the cache is still behind, or if a topic exists
        but cannot be read.
        """
        if self.are_current(names):
            return True
        lookup = self._next
        lookup.names.update(names)
        async with self._one_at_a_time:
            if lookup is self._next:
                self._next = _Lookup()
                lookup.current = await self._confirm(lookup.names)
        return lookup.current.issuperset(names)

    async def _confirm(self, names: set[str]) -> set[str]:
        """Return the names whose cache entries are at least as recent as this call.

        One `sync` confirms all topics whose watch has nothing to report. The znodes of the others are read.
        """
        zk = self.session
        if zk is None:
            return set()
        stored: dict[str, tuple[bytes, int] | None] = {}
        malformed: set[str] = set()
        unchanged: set[str] = set()

        async def read(name: str) -> None:
            try:
                stored[name] = await _read(zk, name)
            except ZnodeValueError:
                malformed.add(name)

        try:
            await _reply(zk, self.sync(zk))
            unchanged = set(filter(self._metadata.is_caught_up, names))
            await side_by_side([partial(read, name) for name in names - unchanged])
        except* NO_REPLY:
            pass  # the topics that were not read stay unconfirmed
        await self._metadata.until(lambda: all(self._knows(*topic) for topic in stored.items()), CATCH_UP_S)
        known = {name for name in stored if self._knows(name, stored[name])}
        # A topic whose znode is malformed keeps its cache entry, if it has one.
        return unchanged | known | (malformed & self._metadata.topics.keys())

    def _knows(self, name: str, topic: tuple[bytes, int] | None) -> bool:
        known = self._metadata.topics.get(name)
        if topic is None or known is None:
            return topic is None and known is None
        topic_id, version = topic
        return known.topic_id == topic_id and known.version >= version


async def _reply[T](zk: coordination.Client, request: Awaitable[T]) -> T:
    """Return the reply to one request. Raise `TooSlowError` after a session timeout, by when the broker is fenced."""
    with trio.fail_after(zk.session_timeout_ms / 1000):
        return await request


async def _read(zk: coordination.Client, name: str) -> tuple[bytes, int] | None:
    """Return the topic's id and the version of its znode, or None if it does not exist."""
    path = znodes.topic_path(name)
    try:
        znodes.check_topic_name(name)
    except ValueError:
        return None
    try:
        value, stat = await _reply(zk, zk.get(path))
    except coordination.NoNodeError:
        return None
    return topic_id_bytes(Topic.decode(value, path).topic_id), stat.version


async def read_state(zk: coordination.Client | None, topic: str, number: int) -> PartitionState | None:
    """Return a partition's state as of this call or later, or None if the coordination service does not provide it."""
    path = znodes.state_path(topic, number)
    if zk is not None:
        with suppress(*NO_REPLY, ZnodeValueError):
            await _reply(zk, zk.sync(path))
            return PartitionState.decode((await _reply(zk, zk.get(path)))[0], path)
    return None


async def is_current_epoch(zk: coordination.Client | None, topic: str, number: int, leader_epoch: int) -> bool:
    """Return True if the coordination service confirms that the partition is still in this leader epoch."""
    state = await read_state(zk, topic, number)
    return state is not None and state.leader_epoch == leader_epoch
