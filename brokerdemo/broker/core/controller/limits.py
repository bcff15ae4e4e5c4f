"""The limits on partitions and replicas, checked before any topic is created or given more partitions."""

from collections.abc import Mapping

from brokerdemo.broker.znodes import PARTITIONS_MAX
from brokerdemo.common.internal_topics import OWN_TOPICS

# The largest topic fits beside the small ones that a cluster has anyway.
CLUSTER_PARTITIONS_MAX = 12_000
# A topic's znode lists all of its replicas, and ZooKeeper takes 1 MiB.
TOPIC_REPLICAS_MAX = 100_000


def check_partitions(name: str, partitions: int, replication_factor: int, existing: Mapping[str, int]) -> None:
    """Raise ValueError unless the topic may have this many partitions. `existing` has the count of every topic."""
    if not 1 <= partitions <= PARTITIONS_MAX:
        raise ValueError(f"topic {name} cannot have {partitions} partitions: ask for 1 to {PARTITIONS_MAX}")
    if partitions * replication_factor > TOPIC_REPLICAS_MAX:
        raise ValueError(
            f"topic {name} cannot have {partitions} partitions with {replication_factor} replicas each: "
            f"a topic has at most {TOPIC_REPLICAS_MAX} replicas"
        )
    others = sum(existing.values()) - sum(existing.get(other, 0) for other in {name, *OWN_TOPICS})
    if name not in OWN_TOPICS and others + partitions > CLUSTER_PARTITIONS_MAX:
        raise ValueError(
            f"topic {name} cannot have {partitions} partitions: the other topics have {others}, and a cluster has at "
            f"most {CLUSTER_PARTITIONS_MAX}. Ask for fewer, or delete a topic"
        )
