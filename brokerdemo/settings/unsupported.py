"""Classifies the broker settings of Apache Kafka 3.9 and 4.3, and the variables of its images, that do not apply here.

A setting is refused if it provides security or turns on a missing feature, because a test would otherwise pass without
what it has asked for. The others are ignored. `tests/peers/test_settings.py` compares the rules with Kafka's own list.
"""

import re
from dataclasses import dataclass
from fnmatch import fnmatchcase

from brokerdemo.settings.names import dotted, is_secret


@dataclass(frozen=True, slots=True)
class Unsupported:
    """A rule for some settings that the brokers do not apply."""

    names: str
    """Patterns for the names, in lower case and separated by spaces."""
    refusal: str = ""
    """Why these settings are refused. If it is empty, they are ignored."""
    instead: str = ""
    """What gives the same behaviour here."""
    when: str = ""
    """A regular expression. The rule applies only if `name=value` contains a match."""


_SESSION_TIMEOUTS = "broker.heartbeat.interval.ms broker.session.timeout.ms zookeeper.session.timeout.ms"
EQUIVALENT_SETTINGS = dict.fromkeys(_SESSION_TIMEOUTS.split(), "session.timeout.ms")
"""For a setting of Kafka, the cluster setting that controls the same behaviour here."""

_OWN_SECURITY = "a secure listener is added by an option, not by settings"
_SASL, _TLS = "`up --sasl`, which offers PLAIN and SCRAM", "`up --tls`"
_SECURE_PROTOCOLS = {"SSL": _TLS, "SASL_PLAINTEXT": _SASL, "SASL_SSL": "`up --tls --sasl`"}

_SECURITY = (
    Unsupported("*sasl.*", "Kerberos and OAuth are not supported", when="gssapi|kerberos|krb5|oauth"),
    Unsupported(
        "*ssl.client.auth *tls.client.auth ssl.truststore.* ssl.principal.* principal.builder.class",
        "authentication by client certificates or plugins is not supported",
    ),
    Unsupported("super.users allow.everyone.if.no.acl.found zookeeper.set.acl", "ACLs are not supported"),
    Unsupported("allow_plaintext_listener", "the brokers always have a plaintext listener", when="=(no|false)"),
    Unsupported("delegation.token.*", "delegation tokens are not supported"),
    Unsupported("connections.max.reauth.ms", "re-authentication is not supported"),
    Unsupported("sasl.enabled.mechanisms sasl.jaas.config client.users client.passwords", _OWN_SECURITY, _SASL),
    Unsupported("opts extra_args", _OWN_SECURITY, _SASL, when=r"java\.security\.auth"),
    Unsupported("ssl.key.* ssl.keystore.* tls.type certificate.password", _OWN_SECURITY, _TLS),
    *(
        Unsupported("listeners advertised.listeners", _OWN_SECURITY, option, when=rf"[=,\s'\"]{protocol}://")
        for protocol, option in _SECURE_PROTOCOLS.items()
    ),
    # Kafka's default map has entries such as `SSL:SSL`, which secure nothing unless a listener has that name.
    *(
        Unsupported(
            "listener.security.protocol.map", _OWN_SECURITY, option, when=rf"(?<![=,\s]{protocol}):\s*{protocol}\b"
        )
        for protocol, option in _SECURE_PROTOCOLS.items()
    ),
    Unsupported(
        """
        *sasl.* *ssl.* *tls.* *.security.protocol security.providers password.encoder.*
        connection.failed.authentication.delay.ms controller.user inter.broker.user zookeeper.protocol zookeeper.user
        """,
        "this security setting is not supported",
    ),
)
_CREDENTIALS = Unsupported("", "a setting with credentials is not supported")

_MISSING_FEATURES = (
    Unsupported("group.share.enable", "share groups are not supported"),
    Unsupported("group.coordinator.rebalance.protocols", "share groups are not supported", when="share"),
    Unsupported("group.max.size group.consumer.max.size", "a limit on the size of groups is not supported"),
    Unsupported("max.connection*", "a limit on connections is not supported"),
    Unsupported("remote.log.storage.system.enable", "tiered storage is not supported"),
    Unsupported("eligible.leader.replicas.enable", "eligible leader replicas are not supported"),
    Unsupported("transaction.two.phase.commit.enable", "two-phase commit is not supported"),
    Unsupported("transaction.partition.verification.enable", "turning this check off is not supported"),
    Unsupported("producer.id.expiration.ms", "choosing when producer ids expire is not supported"),
    Unsupported("cordoned.log.dirs", "cordoned log directories are not supported"),
    Unsupported("zookeeper.metadata.migration.enable", "the migration to KRaft is not supported"),
    Unsupported("confluent.cluster.link.enable", "cluster linking is not supported"),
    Unsupported("unstable.*", "unreleased APIs and features are not supported"),
    Unsupported("quota.*.default client.quota.*", "quotas are not supported", "the request fault `throttle`"),
    Unsupported("*.throttled.rate replica.alter.log.dirs.io.*", "replication throttles are not supported"),
    Unsupported("*.policy.class.name config.providers*", "Java plugins are not supported"),
    Unsupported(
        "group.consumer.assignors", "Java plugins are not supported", when=r"[=,]\s*(?!org\.apache\.kafka\.)\w+\."
    ),
)
_TURNED_OFF = """
    allow.everyone.if.no.acl.found=true connections.max.reauth.ms=0 eligible.leader.replicas.enable=false
    group.consumer.max.size=2147483647 group.max.size=2147483647 group.share.enable=false
    max.connection.creation.rate=2147483647 max.connections.per.ip=2147483647 max.connections=2147483647
    producer.id.expiration.ms=86400000 remote.log.storage.system.enable=false ssl.client.auth=none tls.client.auth=none
    transaction.partition.verification.enable=true transaction.two.phase.commit.enable=false
    unstable.api.versions.enable=false unstable.feature.versions.enable=false zookeeper.metadata.migration.enable=false
    zookeeper.protocol=plaintext zookeeper.set.acl=false zookeeper.ssl.client.enable=false
    confluent.cluster.link.enable=false
"""
"""The values with which a refused setting asks for nothing, and is ignored. The empty value is another one."""

_IGNORED = (
    # Options choose the layout of the cluster.
    Unsupported("broker.id node.id", instead="`up --broker-ids`"),
    Unsupported("broker.rack", instead="`up --racks`, or `racks=` in a test"),
    Unsupported(
        "listeners advertised.listeners advertised.host.name advertised.port host.name port",
        instead="`up --host`, `--base-port` and `--advertise`",
    ),
    Unsupported("log.dir log.dirs", instead="`up --data`"),
    Unsupported("create.topics", instead="`up --topic`, or `topics=` in a test"),
    Unsupported("inter.broker.protocol.version metadata.version version", instead="`up --kafka-version`"),
    Unsupported(_SESSION_TIMEOUTS, instead="session.timeout.ms or `up --session-timeout`"),
    Unsupported("offsets.topic.segment.bytes transaction.state.log.segment.bytes", instead="the topic's segment.bytes"),
    # The coordination service replaces both KRaft and Kafka's ZooKeeper.
    Unsupported("""
        broker.id.generation.enable control.plane.listener.name controller.listener.names controller.performance.*
        controller.quorum.* early.start.listeners initial.broker.registration.timeout.ms inter.broker.listener.name
        internal.metadata.* listener.security.protocol.map metadata.log.* metadata.max.* process.roles
        reserved.broker.max.id server.max.startup.time.ms zookeeper.clientcnxnsocket zookeeper.connect
        zookeeper.max.in.flight.requests zookeeper.metadata.migration.min.batch.size zookeeper.sync.time.ms
    """),
    # These tune a missing feature, but do not turn it on.
    Unsupported("""
        *quota.window.* alter.config.policy.kraft.compatibility.enable follower.fetch.last.tiered.offset.enable
        group.share.* group.streams.* remote.fetch.* remote.list.* remote.log.* share.* streams.*
    """),
    # Threads, buffers, internal intervals and metrics
    Unsupported("""
        *.purgatory.purge.interval.requests add.partitions.to.txn.retry.* auto.include.jmx.reporter
        controlled.shutdown.max.retries controlled.shutdown.retry.backoff.ms fetch.max.bytes
        group.consumer.*assignment.interval.ms group.consumer.assignors group.consumer.migration.policy
        group.consumer.regex.refresh.interval.ms group.coordinator.* kafka.metrics.*
        leader.imbalance.per.broker.percentage log.cleaner.io.* log.dir.failure.timeout.ms
        log.flush.*.checkpoint.interval.ms log.initial.task.delay.ms log.roll.jitter.hours
        max.incremental.fetch.session.cache.slots max.request.partition.size.limit metric.reporters metrics.*
        num.replica.alter.log.dirs.threads offsets.commit.required.acks offsets.load.buffer.size
        offsets.retention.check.interval.ms offsets.topic.compression.codec producer.id.expiration.check.interval.ms
        queued.max.request.bytes replica.fetch.* replica.socket.receive.buffer.bytes request.timeout.ms
        socket.connection.setup.* socket.listen.backlog.size telemetry.max.bytes transaction.state.log.load.buffer.size
        unclean.leader.election.interval.ms
    """),
    # The scripts of an image read these, or Confluent's server does. A name with `_` has no prefix `KAFKA_`.
    Unsupported("""
        *.opts opts client.listener.name cluster.id create.topics.separator enable.kraft jmx.* kraft.* log4j.*
        tools.log4j.* confluent.*.replicas confluent.*.replication.factor confluent.balancer.* confluent.metrics.*
        confluent.reporters.* confluent.schema.registry.url confluent.support.* confluent.telemetry.*
        *_command allow_plaintext_listener bitnami_debug cluster_id confluent_metrics_* confluent_support_* extra_args
        jmx_port tz
    """),
)


def classify(name: str, text: str) -> Unsupported | None:
    """Return the rule for a setting that the brokers do not apply, or None if the setting is unknown."""
    name = dotted(name).lower()
    # `listener.name.external.plain.sasl.jaas.config` is `sasl.jaas.config` for one listener and mechanism.
    general = re.sub(r"^listener\.name\..+?\.(?=sasl\.|ssl\.|connections\.|max\.|principal\.)", "", name)

    def applies(rule: Unsupported) -> bool:
        is_named = any(fnmatchcase(general, pattern) for pattern in rule.names.split())
        return is_named and re.search(rule.when, f"{name}={text}", re.IGNORECASE) is not None

    if refused := next(filter(applies, (*_SECURITY, *_MISSING_FEATURES)), None):
        is_off = not text or f"{general}={text.lower()}" in _TURNED_OFF.split()
        return Unsupported(general) if is_off else refused
    if text and is_secret(name, text):
        return _CREDENTIALS
    return next(filter(applies, _IGNORED), None)


def is_unsupported(name: str) -> bool:
    """Return True if a setting that is not defined here is one of Apache Kafka's."""
    return classify(name, "") is not None
