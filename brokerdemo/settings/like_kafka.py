"""Defines `--like-kafka`: the defaults of Apache Kafka 4, wherever ours differ in a way that a client can notice.

The switch only chooses defaults, so an option of `up` or a cluster setting overrides each of them.
"""

from collections.abc import Mapping
from typing import Final

LIKE_KAFKA_OPTIONS: Final[Mapping[str, str]] = {
    "session-timeout": "9s",  # Kafka's broker.session.timeout.ms
    "certificates": "false",
    "kafka-version": "4",
}
"""The defaults of the options of `up`, as a user would write them."""

LIKE_KAFKA_SETTINGS: Final[Mapping[str, int | bool]] = {
    # Replication
    "min.insync.replicas": 1,
    "replica.lag.time.max.ms": 30_000,
    "leader.imbalance.check.interval.seconds": 300,
    # Kafka never moves a replica by itself. This delay is the longest that the setting allows, 30 days.
    "reassign.delay.ms": 2_592_000_000,
    "auto.replica.rebalance.enable": False,
    # Groups
    "group.initial.rebalance.delay.ms": 3000,
    "group.consumer.heartbeat.interval.ms": 5000,
    "group.consumer.session.timeout.ms": 45_000,
    # Idle clients
    "connections.max.idle.ms": 600_000,
    "transactional.id.expiration.ms": 604_800_000,
}
"""The defaults of the cluster settings."""
