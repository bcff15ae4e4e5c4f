"""Decides which replica a consumer with a `client.rack` reads from (KIP-392).

The consumer first asks the leader. If the leader is in another rack and a suitable follower is in the consumer's, the
leader names that follower instead of returning records. The consumer then fetches from the follower until it gets an
error or asks the leader again, which clients do every few minutes. Only the leader knows whether a follower is in sync,
so a follower that falls behind keeps its consumers, and they fall behind with it.

Kafka counterpart: ReplicaManager.findPreferredReadReplica and RackAwareReplicaSelector.
"""

from collections.abc import Mapping

from brokerdemo.broker.core.replication.partition import Role
from brokerdemo.broker.metadata.metadata_cache import LiveBroker
from brokerdemo.broker.replication.replica import Replica


def preferred_read_replica(
    replica: Replica, offset: int, rack: str, listener: str, brokers: Mapping[int, LiveBroker]
) -> int | None:
    """Return the follower to which a leader sends a consumer, or None if the leader serves the consumer itself."""

    def is_near(broker_id: int) -> bool:
        broker = brokers.get(broker_id)
        return broker is not None and broker.worker.rack == rack and broker.worker.address(listener) is not None

    # A follower learns a new log start offset a moment after the leader, and must not return the deleted records.
    if is_near(replica.partition.broker_id) or offset < replica.log.log_start_offset:
        return None
    followers = replica.partition.followers_at(offset)
    # Each replica applies retention by itself, so a follower may already have deleted the offset.
    with_offset = (follower for follower in followers if replica.follower_starts.get(follower, 0) <= offset)
    return next(filter(is_near, with_offset), None)


def serves_as_follower(replica: Replica) -> bool:
    """Return True if the replica is a follower whose records below its own high watermark are committed.

    After an election that has lost committed records, they may be the lost ones until it is back in sync.
    """
    partition = replica.partition
    is_trusted = not replica.is_discarding and not partition.predates_loss(partition.broker_id)
    return partition.role is Role.FOLLOWER and is_trusted
