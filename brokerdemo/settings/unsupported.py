"""Recognizes the settings of Apache Kafka 3.9 and 4.3 that do not exist here, so that they are not taken for typos."""

_PREFIXES = """
    alter.log.dirs. controller. delegation.token. group.coordinator. group.share. group.streams. internal.
    kafka.metrics. listener.name. metadata. metric. metrics. password.encoder. quota. remote. replication.quota. sasl.
    share. ssl. streams. unstable. zookeeper.
"""
_NAMES = """
    add.partitions.to.txn.retry.backoff.max.ms add.partitions.to.txn.retry.backoff.ms alter.config.policy.class.name
    broker.heartbeat.interval.ms broker.id.generation.enable broker.session.timeout.ms client.quota.callback.class
    config.providers connection.failed.authentication.delay.ms connections.max.idle.ms connections.max.reauth.ms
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


def is_unsupported(name: str) -> bool:
    """Return True if a setting that is not defined here is one of Apache Kafka's."""
    return name in _NAMES.split() or name.startswith(tuple(_PREFIXES.split()))
