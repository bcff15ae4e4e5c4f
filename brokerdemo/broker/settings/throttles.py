"""Finds the replication throttles that apply to a replica: that of its move, and those of Kafka's settings."""

from functools import lru_cache

from brokerdemo.broker.core.replication.throttle import Limit, Limits
from brokerdemo.broker.settings.definitions import REASSIGN_THROTTLE_RATE, THROTTLED_RATE, THROTTLED_REPLICAS
from brokerdemo.broker.settings.model import Settings
from brokerdemo.broker.znodes import UNTHROTTLED, ReplicaAssignment
from brokerdemo.common.topic_partition import PartitionKey


def limits_of(
    settings: Settings, broker: int, where: PartitionKey, assignment: ReplicaAssignment, follower: int
) -> Limits:
    """Return the limits of `broker` for a copy to an out-of-sync `follower`. It is that follower, or the leader."""
    limits = []
    if follower in assignment.adding:
        rate = settings.get(REASSIGN_THROTTLE_RATE) if assignment.throttle is None else assignment.throttle
        if rate != UNTHROTTLED:
            limits.append(Limit("move", rate))
    topic, number = where
    side = "follower" if broker == follower else "leader"
    listed = _entries(settings.get(THROTTLED_REPLICAS[side], topic))
    if ("*" in listed or f"{number}:{broker}" in listed) and settings.is_set(THROTTLED_RATE[side]):
        limits.append(Limit("settings", max(1, settings.get(THROTTLED_RATE[side]))))
    return tuple(limits)


@lru_cache(maxsize=256)
def _entries(replicas: str) -> frozenset[str]:
    return frozenset(replicas.split(","))
