"""Recognizes the settings of Apache Kafka 3.9 and 4.3 that do not exist here, and names their equivalents."""

import re
from fnmatch import fnmatchcase

_PREFIXES = """
    alter.log.dirs. controller. delegation.token. group.coordinator. group.share. group.streams. internal.
    kafka.metrics. listener.name. metadata. metric. metrics. password.encoder. quota. remote. replication.quota. sasl.
    share. ssl. streams. unstable. zookeeper.
"""
_NAMES = """
    add.partitions.to.txn.retry.backoff.max.ms add.partitions.to.txn.retry.backoff.ms alter.config.policy.class.name
    broker.heartbeat.interval.ms broker.id.generation.enable broker.session.timeout.ms client.quota.callback.class
    config.providers connection.failed.authentication.delay.ms connections.max.reauth.ms
    control.plane.listener.name controlled.shutdown.max.retries controlled.shutdown.retry.backoff.ms cordoned.log.dirs
    create.topic.policy.class.name delete.records.purgatory.purge.interval.requests early.start.listeners
    fetch.max.bytes fetch.purgatory.purge.interval.requests follower.fetch.last.tiered.offset.enable
    follower.replication.throttled.rate group.consumer.assignment.interval.ms group.consumer.assignors
    group.consumer.max.assignment.interval.ms group.consumer.max.heartbeat.interval.ms
    group.consumer.max.session.timeout.ms group.consumer.max.size group.consumer.migration.policy
    group.consumer.min.assignment.interval.ms group.consumer.regex.refresh.interval.ms group.max.size
    initial.broker.registration.timeout.ms inter.broker.listener.name leader.imbalance.per.broker.percentage
    leader.replication.throttled.rate log.cleaner.io.buffer.load.factor log.cleaner.io.buffer.size
    log.cleaner.io.max.bytes.per.second log.dir.failure.timeout.ms log.flush.offset.checkpoint.interval.ms
    log.flush.start.offset.checkpoint.interval.ms log.initial.task.delay.ms log.roll.jitter.hours
    max.connection.creation.rate max.connections max.connections.per.ip max.connections.per.ip.overrides
    max.incremental.fetch.session.cache.slots max.request.partition.size.limit num.replica.alter.log.dirs.threads
    offsets.commit.required.acks offsets.load.buffer.size offsets.retention.check.interval.ms
    offsets.topic.compression.codec offsets.topic.segment.bytes principal.builder.class
    producer.id.expiration.check.interval.ms producer.id.expiration.ms producer.purgatory.purge.interval.requests
    queued.max.request.bytes replica.alter.log.dirs.io.max.bytes.per.second replica.fetch.backoff.ms
    replica.fetch.min.bytes replica.fetch.response.max.bytes replica.fetch.wait.max.ms replica.selector.class
    replica.socket.receive.buffer.bytes request.timeout.ms reserved.broker.max.id security.providers
    server.max.startup.time.ms socket.connection.setup.timeout.max.ms socket.connection.setup.timeout.ms
    socket.listen.backlog.size telemetry.max.bytes transaction.partition.verification.enable
    transaction.state.log.load.buffer.size transaction.state.log.segment.bytes transaction.two.phase.commit.enable
    unclean.leader.election.interval.ms
"""

EQUIVALENT_SETTINGS = {
    "broker.heartbeat.interval.ms": "session.timeout.ms",
    "broker.session.timeout.ms": "session.timeout.ms",
    "group.consumer.max.heartbeat.interval.ms": "group.consumer.heartbeat.interval.ms",
    "group.consumer.max.session.timeout.ms": "group.consumer.session.timeout.ms",
    "leader.imbalance.per.broker.percentage": "auto.leader.rebalance.enable",
    "unclean.leader.election.interval.ms": "unclean.leader.election.enable",
    "zookeeper.session.timeout.ms": "session.timeout.ms",
}
"""For a setting of Kafka, the cluster setting that controls the same behaviour here."""
_EQUIVALENTS = {
    "`up --session-timeout`": "broker.session.timeout.ms zookeeper.session.timeout.ms",
    "`up --racks`, or `racks=` in a test": "broker.rack",
    "`up --sasl`, which offers PLAIN and SCRAM": "sasl.enabled.mechanisms sasl.jaas.config",
    "`up --tls`": "ssl.key.password ssl.keystore.*",
    "`up --tls` or `up --sasl`": "listener.security.protocol.map",
    "`up --host`, `--base-port` and `--advertise`": "listeners",
    "`up --broker-ids`": "broker.id broker.id.generation.enable node.id reserved.broker.max.id",
    "`up --data`": "log.dir log.dirs metadata.log.dir",
    "`up --connect`": "zookeeper.connect",
    "`up --coordination`": "controller.quorum.voters controller.quorum.bootstrap.servers",
    "`up --kafka-version`": "inter.broker.protocol.version metadata.version",
    "segment.bytes of the topic __consumer_offsets": "offsets.topic.segment.bytes",
    "segment.bytes of the topic __transaction_state": "transaction.state.log.segment.bytes",
    "the request fault `throttle`": "quota.*",
}


def equivalent_of(name: str) -> str:
    """Return the settings and options that replace an unsupported or read-only setting, as text; or ""."""
    equivalents = [EQUIVALENT_SETTINGS[name]] if name in EQUIVALENT_SETTINGS else []
    # `listener.name.external.plain.sasl.jaas.config` is `sasl.jaas.config` for one listener and mechanism.
    general = re.sub(r"^listener\.name\..+?\.(?=sasl\.|ssl\.)", "", name)
    equivalents += [
        ours for ours, names in _EQUIVALENTS.items() if any(fnmatchcase(general, one) for one in names.split())
    ]
    return " or ".join(equivalents)


def is_unsupported(name: str) -> bool:
    """Return True if a setting that is not defined here is one of Apache Kafka's."""
    return name in _NAMES.split() or name.startswith(tuple(_PREFIXES.split()))
