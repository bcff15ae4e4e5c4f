"""Derives the state of an external cluster from Metadata responses, and an event for each change.

Only the run's topics cause events, so other people's topics have no part in a fault's report.
"""

from collections.abc import Iterator

from brokerdemo.cluster.cluster_state import ClusterState
from brokerdemo.cluster.event_log import stamped
from brokerdemo.common.event_types import (
    AssignmentWritten,
    BrokerRegistered,
    Event,
    FollowerStarted,
    IsrChanged,
    LeaderStarted,
    PartitionOffline,
)
from brokerdemo.common.internal_topics import INTERNAL_TOPICS
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.kafka.api.metadata import MetadataResponse, MetadataResponseTopic
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.observe.model.entities import UNKNOWN_EPOCH, Leadership, Partition

SOURCE = "metadata"


class StateFromMetadata:
    """The state of an external cluster, and the addresses of all brokers seen so far.

    Brokers learn of a change at different times, so a partition with an older leader epoch is ignored.
    """

    def __init__(self) -> None:
        self.state = ClusterState()
        self.cluster_id: str | None = None
        self.addresses: dict[int, tuple[str, int]] = {}
        self.racks: dict[int, str] = {}
        self.listed: set[int] = set()
        """The brokers in the latest response."""
        self.live: set[int] = set()
        self.away: set[int] = set()
        """The brokers that a fault has killed or paused. The metadata lists them until their sessions expire."""
        self.followed: set[str] = set()
        """The names of the run's topics."""
        self.follows_new_topics = False
        self.topic_ids: dict[str, object] = {}
        """The id of each existing topic, which tells it from an earlier topic with the same name."""
        self._announced: dict[TopicPartition, Partition] = {}
        self._controller_lost_ns: int | None = None

    def run_partitions(self) -> dict[TopicPartition, Partition]:
        """Return the partitions of the run's topics."""
        return dict(self._announced)

    def named_addresses(self) -> list[str]:
        """Return the address of each broker seen so far, as HOST:PORT."""
        return [f"{host}:{port}" for host, port in self.addresses.values()]

    def apply(self, response: MetadataResponse, t_ns: int, *, has_all_topics: bool = True) -> list[Event]:
        """Update the state from a Metadata response, and return an event for each change."""
        self.state.read_ns, self.cluster_id = t_ns, response.cluster_id
        events = [*self._apply_brokers(response), *self._apply_topics(response, has_all_topics)]
        return [stamped(event, t_ns, SOURCE) for event in events]

    def controller_is(self, broker: int, epoch: int, t_ns: int) -> Event | None:
        """Record the current controller, and return a `controller_elected` event if it has changed.

        An `epoch` of -1 means unknown; the elections seen so far are then counted instead.
        """
        known = self.state.controller
        if broker < 0 or (known is not None and (known.broker == broker or 0 <= epoch < known.epoch)):
            return None
        if epoch < 0:
            epoch = 1 if known is None else known.epoch + 1
        self.state.controller = Leadership(broker, epoch)
        # After a KRaft controller hangs, brokers name its successor only when their requests to it have timed out.
        # But only a successor can have removed it from the metadata, so the election was over by then.
        t_ns, self._controller_lost_ns = self._controller_lost_ns or t_ns, None
        return stamped({"event": "controller_elected", "broker": broker, "controller_epoch": epoch}, t_ns, SOURCE)

    def lose(self, broker: int) -> Iterator[Event]:
        """Record that a broker's registration has ended, and yield the event unless that is known already."""
        if broker in self.live:
            self.live.discard(broker)
            if broker in self.away and self.state.controller is not None and self.state.controller.broker == broker:
                self._controller_lost_ns = self.state.read_ns
            yield {"event": "broker_lost", "broker": broker, "by": "unknown"}

    def _apply_brokers(self, response: MetadataResponse) -> Iterator[Event]:
        self.addresses |= {broker.node_id: (broker.host, broker.port) for broker in response.brokers}
        self.racks |= {broker.node_id: broker.rack for broker in response.brokers if broker.rack}
        listed = {broker.node_id for broker in response.brokers}
        self.away -= listed - self.listed  # they are back, even if the restart command has not ended yet
        self.listed = listed
        for broker in sorted(self.live - listed):
            yield from self.lose(broker)
        for broker in sorted(listed - self.live - self.away):
            self.live.add(broker)
            host, port = self.addresses[broker]
            # Kafka's protocol does not reveal the broker epoch or the incarnation.
            yield BrokerRegistered(
                event="broker_registered", broker=broker, zxid=UNKNOWN_EPOCH, incarnation="", host=host, port=port
            )

    def _apply_topics(self, response: MetadataResponse, has_all_topics: bool) -> Iterator[Event]:
        reported = {topic.name or "": topic for topic in response.topics}
        for name in sorted(self.topic_ids.keys() - reported.keys() if has_all_topics else ()):
            yield from self._delete(name)
        for name, topic in reported.items():
            is_replaced = bool(topic.partitions) and self.topic_ids.get(name) != topic.topic_id
            if name in self.topic_ids and (is_replaced or topic.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION):
                yield from self._delete(name)
            if topic.partitions:
                yield from self._apply_topic(name, topic)
        self.state.topics = sorted(self.topic_ids)

    def _delete(self, name: str) -> Iterator[Event]:
        del self.topic_ids[name]
        for key in [key for key in self.state.partitions if key.topic == name]:
            del self.state.partitions[key]
            self._announced.pop(key, None)
        if name in self.followed:
            yield {"event": "topic_deleted", "topic": name}

    def _apply_topic(self, name: str, topic: MetadataResponseTopic) -> Iterator[Event]:
        if self.follows_new_topics and name not in self.topic_ids and name not in INTERNAL_TOPICS:
            self.followed.add(name)
        self.topic_ids[name] = topic.topic_id
        for reported in topic.partitions:
            key = TopicPartition(name, reported.partition_index)
            if key in self.state.partitions and reported.leader_epoch < self.state.partitions[key].leader_epoch:
                continue
            now = self.state.partitions[key] = Partition(
                tuple(reported.replica_nodes), reported.leader_id, reported.leader_epoch, tuple(reported.isr_nodes)
            )
            if name in self.followed and now != (before := self._announced.get(key, Partition())):
                self._announced[key] = now
                if before.leader != now.leader and before.leader in self.away:
                    yield from self.lose(before.leader)
                yield from _changes(key, before, now)


def _changes(key: TopicPartition, before: Partition, now: Partition) -> Iterator[Event]:
    """Yield the events with which our own brokers would report this change of a partition."""
    (topic, number), epoch = key, now.leader_epoch
    written = AssignmentWritten(event="assignment_written", controller_epoch=UNKNOWN_EPOCH, partitions=[str(key)])
    if before.replicas != now.replicas:
        written["replicas"] = [(topic, number, list(now.replicas))]
    yield written
    if now.leader < 0:
        # Kafka 4 empties the ISR of an offline partition, which the model would take for a partition being created.
        offline = PartitionOffline(event="partition_offline", topic=topic, partition=number, leader_epoch=epoch)
        yield {**offline, "isr": list(now.isr or before.isr or now.replicas)}
        return
    if (before.leader, before.leader_epoch) != (now.leader, epoch):
        yield LeaderStarted(
            event="leader_started", topic=topic, partition=number, broker=now.leader, leader_epoch=epoch
        )
    for follower in sorted({*now.replicas} - {now.leader, *before.replicas}):
        yield FollowerStarted(
            event="follower_started", topic=topic, partition=number, broker=follower, leader_epoch=epoch
        )
    if set(before.isr) != set(now.isr):
        yield IsrChanged(event="isr_changed", topic=topic, partition=number, isr=list(now.isr), leader_epoch=epoch)
