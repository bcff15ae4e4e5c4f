"""What this broker knows of the cluster: live brokers, the controller, topics, and who leads each partition.

Filled by `metadata_watch` from the znodes; requests are answered from here. Kafka counterpart: ZkMetadataCache.
"""

import uuid
from collections import deque
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field

import trio

import coordination
from brokerdemo import znodes
from brokerdemo.kafka.api.metadata import LeaderIdAndEpoch, NodeEndpoint
from brokerdemo.znodes import NO_LEADER, PartitionState, ReplicaAssignment, Topic, Worker, ZnodeValueError

DELETED_KEPT = 1000
# How long Metadata responses still list a broker that left.
DEPARTED_LISTED_S = 5.0
# Clients ask again when they are rejected after this time.
ANSWER_WITHIN_S = 0.5


@dataclass(frozen=True, slots=True)
class LiveBroker:
    """A registered broker. `epoch` is the czxid of its znode; -1 until the value was read."""

    epoch: int
    worker: Worker


@dataclass(slots=True)
class PartitionMetadata:
    """A partition as its znodes say; `state` is None until the controller has written one."""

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

    @property
    def led(self) -> bool:
        """Whether every partition has a leader. The last ones get theirs last, so they are checked first."""
        return bool(self.partitions) and all(p.leader != NO_LEADER for p in reversed(self.partitions.values()))


def topic_id_bytes(text: str) -> bytes:
    """The 16 bytes of a topic id from its znode. A text that is no UUID gets one that depends on it alone."""
    try:
        return uuid.UUID(text).bytes
    except ValueError:
        return uuid.uuid5(uuid.NAMESPACE_URL, text).bytes


class MetadataCache:
    """One per broker process, over all of its sessions."""

    def __init__(self) -> None:
        self.complete = False
        """Whether this session has read everything. Clients forget a broker or a topic that an answer leaves out."""
        self.brokers: dict[int, LiveBroker] = {}
        self.epochs: dict[int, int] = {}  # broker epoch by id, for the partitions that this broker leads
        self.joined: frozenset[int] = frozenset()
        """The brokers that have ever joined the cluster, and were not removed."""
        self.controller = -1
        self.cluster_id = ""
        self.unreachable: set[int] = set()
        """Brokers whose connection broke a moment ago, before the coordination service knows of a death."""
        self._departed: dict[int, tuple[LiveBroker, float]] = {}
        self.topics: dict[str, TopicMetadata] = {}
        self.being_created: dict[str, int] = {}
        """The partition counts of the topics that this broker is creating. They count for the cluster's limit."""
        self.names: dict[bytes, str] = {}
        self.deleted: deque[str] = deque(maxlen=DELETED_KEPT)
        """The names of the topics that were deleted last. Some clients go on as if nothing had happened."""
        self.removal_listeners: list[Callable[[str, bytes], None]] = []
        """Told the name and the id of every topic that was deleted."""
        self._changed = trio.Event()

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
        """Return the brokers of the cluster that are down. Those of earlier releases are known by their replicas."""
        holders = {b for topic in self.topics.values() for one in topic.partitions.values() for b in one.replicas}
        return sorted((self.joined | holders) - self.brokers.keys())

    def listed_brokers(self, *, with_departed: bool = True) -> list[tuple[int, Worker]]:
        """Return the brokers to name to clients: the live ones, and `with_departed` those that left a moment ago.

        librdkafka drops a broker that is listed no more together with the partitions that it led, also where the same
        response names their new leaders. They are written again a second later, at its next refresh.
        """
        now_s = trio.current_time()
        self._departed = {b: gone for b, gone in self._departed.items() if gone[1] > now_s}
        return sorted(
            [(b, live.worker) for b, live in self.brokers.items()]
            + [(b, gone.worker) for b, (gone, _) in self._departed.items() if with_departed]
        )

    def set_reachable(self, broker_id: int, reachable: bool) -> None:
        if reachable == (broker_id in self.unreachable):
            self.unreachable ^= {broker_id}
            self.notify()

    def reaches(self, broker_id: int) -> bool:
        """Whether the broker is registered, and its connection has not just broken."""
        return broker_id in self.brokers and broker_id not in self.unreachable

    def awaits_election(self, partition: PartitionMetadata) -> bool:
        """Whether the partition's leader is gone, and the controller is about to name another one."""
        return partition.leader != NO_LEADER and not self.reaches(partition.leader)

    def put_topic(
        self,
        name: str,
        topic_id: bytes,
        assignments: Mapping[int, ReplicaAssignment],
        version: int = 0,
        first_leader_epoch: int = 0,
        hashed_partitions: int = 0,
    ) -> None:
        """A topic's assignment. States that are known are kept, unless it is another topic of that name."""
        topic = self.topics.get(name)
        if topic is None or topic.topic_id != topic_id:
            self.remove_topic(name)
            topic = self.topics[name] = TopicMetadata(name, topic_id)
            self.names[topic_id] = name
        topic.version, topic.first_leader_epoch = version, first_leader_epoch
        topic.hashed_partitions = hashed_partitions
        before = topic.partitions
        topic.partitions = {}
        for number, assigned in sorted(assignments.items()):
            state = before[number].state if number in before else None
            topic.partitions[number] = PartitionMetadata(assigned, state)
        self.notify()

    def remove_topic(self, name: str) -> None:
        topic = self.topics.pop(name, None)
        if topic is not None:
            self.names.pop(topic.topic_id, None)
            self.deleted.append(name)
            for listener in self.removal_listeners:
                listener(name, topic.topic_id)
            self.notify()

    def put_state(self, name: str, number: int, state: PartitionState | None) -> None:
        topic = self.topics.get(name)
        if topic is not None and number in topic.partitions:
            topic.partitions[number].state = state
            self.notify()

    def partition(self, name: str, number: int) -> PartitionMetadata | None:
        topic = self.topics.get(name)
        return topic.partitions.get(number) if topic is not None else None

    def partitions_of(self, name: str) -> Collection[int]:
        """The partitions of a topic, as last seen."""
        topic = self.topics.get(name)
        return topic.partitions.keys() if topic is not None else ()

    def leader_hint(self, name: str, number: int) -> tuple[LeaderIdAndEpoch | None, NodeEndpoint | None]:
        """The partition's leader and its address, for a client that asked the wrong broker (KIP-951)."""
        partition = self.partition(name, number)
        if partition is None or partition.state is None or partition.leader not in self.brokers:
            return None, None
        worker = self.brokers[partition.leader].worker
        endpoint = NodeEndpoint(node_id=partition.leader, host=worker.host, port=worker.port, rack=worker.rack or None)
        return LeaderIdAndEpoch(leader_id=partition.leader, leader_epoch=partition.state.leader_epoch), endpoint

    def notify(self) -> None:
        """Wake all tasks that wait in `until`, so that they check their condition again."""
        self._changed.set()
        self._changed = trio.Event()

    async def until(self, reached: Callable[[], bool], timeout_s: float) -> bool:
        """Waits until `reached()`, at most `timeout_s`. Returns whether it came."""
        with trio.move_on_after(timeout_s):
            while not reached():
                await self._changed.wait()
        return reached()


@dataclass(slots=True)
class _Question:
    """What is asked at a time, for all that wait."""

    names: set[str] = field(default_factory=set)
    answered: bool = False


class CurrentTopics:
    """Which topics have which names: as of now, and not of a moment ago.

    A broker reads the znodes some milliseconds after they change, and much later where it was paused or cut off. A
    client may know by then that a topic was deleted and made again, and Kafka's protocol names topics by their names.
    What is stored for such a client, and outlives a topic, belongs to a topic id: so this is asked first, with the
    `session` of the present registration.
    """

    def __init__(self, metadata: MetadataCache) -> None:
        self._metadata = metadata
        self.session: coordination.Client | None = None
        self._next = _Question()
        self._one_at_a_time = trio.Lock()

    async def learn(self, names: Collection[str]) -> bool:
        """Wait until the metadata cache has these topics, or their absence, as of this call or later.

        False where the coordination service does not answer.
        """
        if not names:
            return True
        question = self._next
        question.names.update(names)
        async with self._one_at_a_time:
            if question is self._next:
                self._next = _Question()
                question.answered = await self._ask(question.names)
        return question.answered

    async def _ask(self, names: Collection[str]) -> bool:
        zk = self.session
        if zk is None:
            return False
        found: dict[str, tuple[bytes, int] | None] = {}
        with trio.move_on_after(ANSWER_WITHIN_S):
            try:
                await zk.sync(znodes.TOPICS)
                for name in names:
                    with suppress(ZnodeValueError):  # then the broker goes on with what it knew
                        found[name] = await _read(zk, name)
            except coordination.CoordinationError:
                return False
            return await self._metadata.until(lambda: all(self._knows(*one) for one in found.items()), float("inf"))
        return False

    def _knows(self, name: str, topic: tuple[bytes, int] | None) -> bool:
        known = self._metadata.topics.get(name)
        if topic is None or known is None:
            return topic is None and known is None
        return known.topic_id == topic[0] and known.version >= topic[1]


async def _read(zk: "coordination.Client", name: str) -> tuple[bytes, int] | None:
    """The topic's id, and the version of its znode."""
    path = znodes.topic_path(name)
    try:
        znodes.check_topic_name(name)
    except ValueError:
        return None
    try:
        value, stat = await zk.get(path)
    except coordination.NoNodeError:
        return None
    return topic_id_bytes(Topic.decode(value, path).topic_id), stat.version
