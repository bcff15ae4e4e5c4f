"""Defines `--like-kafka`: the defaults of Apache Kafka 4, wherever ours differ in a way that a client can notice.

An option of `up` or a cluster setting overrides each of these defaults. The switch also turns off the brokers'
shortcuts (`MetadataCache.takes_shortcuts`), and makes the session timeout work as in KRaft mode:

* Brokers send more heartbeats, so that a session outlives its broker by nearly the whole timeout.
* A killed broker starts again only after its session has expired, unless `--certificates` ends that session.
* A leader serves until it learns that it was replaced, so it can acknowledge acks=1 records that are then lost.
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
    "reassign.delay.ms": -1,
    "auto.replica.rebalance.enable": False,
    # New topics
    "auto.create.topics.wait.enable": False,
    "default.replication.factor": 1,
    "offsets.topic.num.partitions": 50,
    "offsets.topic.replication.factor": 3,
    "transaction.state.log.num.partitions": 50,
    "transaction.state.log.replication.factor": 3,
    "transaction.state.log.min.isr": 2,
    # Groups
    "group.initial.rebalance.delay.ms": 3000,
    "group.min.session.timeout.ms": 6000,
    "group.consumer.heartbeat.interval.ms": 5000,
    "group.consumer.min.heartbeat.interval.ms": 5000,
    "group.consumer.max.heartbeat.interval.ms": 15_000,
    "group.consumer.session.timeout.ms": 45_000,
    "group.consumer.min.session.timeout.ms": 45_000,
    "group.consumer.max.session.timeout.ms": 60_000,
    # Idle clients
    "connections.max.idle.ms": 600_000,
    "transactional.id.expiration.ms": 604_800_000,
}
"""The defaults of the cluster settings."""

SHUTDOWN_DELAY_S: Final = 2.0
"""How long a stopping broker still responds after it has handed over its partitions.

Kafka's broker gets the permission to exit with a later heartbeat, so this is `broker.heartbeat.interval.ms`.
"""

# A client needs more than one session timeout to follow a failover. When a coordinator hangs, for example, the Java
# client first waits 30 s for its response.
_PATIENCE_IN_SESSION_TIMEOUTS: Final = 7


def patience_ms(session_timeout_ms: int) -> int:
    """Return the lower bound for the timeouts of a test or a scenario that runs with the switch: 63 s by default."""
    return _PATIENCE_IN_SESSION_TIMEOUTS * session_timeout_ms
