"""A broker with a group coordinator and no network."""

from pathlib import Path

import trio

from brokerdemo.broker import znodes
from brokerdemo.broker.config.live_settings import LiveSettings
from brokerdemo.broker.coordinator.group_coordinator_service import GroupCoordinatorService
from brokerdemo.broker.core.coordinator.group.group_metadata_manager import GroupMetadataManager
from brokerdemo.broker.core.coordinator.group.records import OffsetKey, OffsetValue
from brokerdemo.broker.core.coordinator.transaction import NO_PRODUCER, Producer
from brokerdemo.broker.event_channel import Channel
from brokerdemo.broker.metadata.metadata_cache import CurrentTopics, MetadataCache
from brokerdemo.broker.replication.replica_manager import ReplicaManager
from brokerdemo.broker.timers import Timers
from brokerdemo.broker.znodes import PartitionState, ReplicaAssignment
from brokerdemo.common.internal_topics import OFFSETS_TOPIC
from brokerdemo.kafka.errors import ErrorCode

TOPIC_ID, ORDERS_ID = b"x" * 16, b"o" * 16
SEGMENT_BYTES = 4096


class Broker:
    """Broker 1, whose __consumer_offsets topic has one partition and one replica."""

    def __init__(self, data_dir: Path, nursery: trio.Nursery) -> None:
        live = LiveSettings({}, 1)
        live.put(znodes.topic_config_path(OFFSETS_TOPIC), {"segment.bytes": SEGMENT_BYTES})
        self.metadata = MetadataCache()
        self.replicas = ReplicaManager(
            1, str(data_dir), Channel(1), self.metadata, live, nursery, may_serve=lambda: True
        )
        self.replicas.broker_epoch = 100
        topics = CurrentTopics(self.metadata)
        self.groups = GroupCoordinatorService(self.replicas, Timers(), nursery, live, topics)
        self.metadata.put_topic(OFFSETS_TOPIC, TOPIC_ID, {0: ReplicaAssignment((1,))})

    def reads(self, leader: int, epoch: int) -> None:
        """Give the broker a partition state with this leader and leader epoch."""
        state = PartitionState(leader, epoch, (1,), 1, {1: 100})
        self.metadata.put_state(OFFSETS_TOPIC, 0, state)
        self.replicas.become_leader_or_follower(OFFSETS_TOPIC, TOPIC_ID, 0, ReplicaAssignment((1,)), state, epoch)

    async def shard(self) -> GroupMetadataManager | ErrorCode:
        """Wait for the result of a group request's shard lookup, and return it."""
        found: list[GroupMetadataManager | ErrorCode] = []
        self.groups.when_ready("g", found.append, found.append)
        while not found:
            await trio.lowlevel.checkpoint()
        return found[0]

    def commit(
        self, shard: GroupMetadataManager, offset: int, group: str = "g", producer: Producer = NO_PRODUCER
    ) -> list[ErrorCode]:
        outcomes: list[ErrorCode] = []
        key = OffsetKey(group=group, topic="orders", partition=0)
        value = OffsetValue(offset=offset, metadata="", commit_timestamp_ms=1, topic_id=ORDERS_ID)
        self.groups.commit(shard, [(key, value)], outcomes.append, producer)
        return outcomes
