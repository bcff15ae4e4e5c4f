"""A broker with a replica manager and no network."""

from pathlib import Path

import trio

from brokerdemo.broker.config.live_settings import LiveSettings
from brokerdemo.broker.event_channel import Channel
from brokerdemo.broker.metadata.metadata_cache import MetadataCache
from brokerdemo.broker.replication.replica_manager import ReplicaManager
from brokerdemo.broker.znodes import PartitionState, ReplicaAssignment

TOPIC_ID, OTHER_ID = b"x" * 16, b"y" * 16


class Broker:
    """Broker 1 with broker epoch 100, and the events that it has emitted."""

    def __init__(self, data_dir: Path, nursery: trio.Nursery) -> None:
        self.said: list[tuple[object, object]] = []
        channel = Channel(1)
        channel.listeners.append(lambda event: self.said.append((event["event"], event["leader_epoch"])))
        self.live = LiveSettings({}, 1)
        self.replicas = ReplicaManager(
            1, str(data_dir), channel, MetadataCache(), self.live, nursery, may_serve=lambda: True
        )
        self.replicas.registered(100)

    def reads(self, leader: int, epoch: int, *, isr_epoch: int = 100, topic_id: bytes = TOPIC_ID) -> None:
        state = PartitionState(leader, epoch, (1, 2), 1, {1: isr_epoch, 2: 60})
        self.replicas.become_leader_or_follower("t", topic_id, 0, ReplicaAssignment((1, 2)), state, epoch)
