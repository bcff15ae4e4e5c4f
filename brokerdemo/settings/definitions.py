"""The live settings of brokers, controller and topics: one definition each.

Kafka counterpart: KafkaConfig and LogConfig. A setting that is defined here is checked by `brokerdemo config set`,
listed by `config get`, read from the /config znodes by every broker, and available as
`settings.get(REASSIGN_DELAY_MS, topic)`.
"""

import os
from dataclasses import replace
from typing import Any

from brokerdemo.controller.model import ControllerSettings
from brokerdemo.coordinator import transaction as transaction_coordinator
from brokerdemo.coordinator.group import group as groups
from brokerdemo.internal_topics import INTERNAL_TOPICS
from brokerdemo.kafka.api.configs import ConfigType
from brokerdemo.kafka.compression import Compression
from brokerdemo.kafka.frames import FRAME_BYTES_MAX
from brokerdemo.observe.events import UNCLEAN_ELECTIONS
from brokerdemo.replication.partition import ReplicationSettings
from brokerdemo.settings.model import (
    BROKER,
    CLUSTER,
    GROUP,
    INT32_MAX,
    TOPIC,
    ConfigDef,
    Settings,
    Validator,
    Value,
    boolean,
    decimal,
    integer,
    list_of,
    one_of,
    only,
    short_text,
    version,
)
from brokerdemo.settings.startup import (
    CERTIFICATE,
    SESSION_TIMEOUT_MS_MAX,
    SESSION_TIMEOUT_MS_MIN,
    USERS,
    StartSettings,
)
from brokerdemo.storage.log_validator import LogSettings
from brokerdemo.znodes import PARTITIONS_MAX

DAY_MS = 86_400_000
INT64_MAX = 2**63 - 1
RACK_LENGTH_MAX = 249
# A new coordinator reads the whole log of its partition before it serves.
INTERNAL_SEGMENT_BYTES_MAX = 1 << 20
PRODUCER = "producer"
COMPRESSIONS = {"uncompressed": Compression.NONE} | {codec.name.lower(): codec for codec in Compression if codec}

SETTINGS = ConfigDef()

LOG_LEVEL = SETTINGS.define(
    "log.level", "info", one_of("debug", "info", "warning", "error"), (CLUSTER, BROKER),
    "The least severe level that a broker writes to its log file.",
)  # fmt: skip
SESSION_TIMEOUT_MS = SETTINGS.define(
    "session.timeout.ms", 10_000, integer(SESSION_TIMEOUT_MS_MIN, SESSION_TIMEOUT_MS_MAX), (CLUSTER, BROKER),
    "A broker that is silent for this long counts as dead. The coordination service may grant another value.",
)  # fmt: skip
REASSIGN_DELAY_MS = SETTINGS.define(
    "reassign.delay.ms", 10_000, integer(0, 30 * DAY_MS), (CLUSTER, TOPIC),
    "A broker may be away for this long before its replicas move to other brokers; 0 moves them at once.",
)  # fmt: skip
AUTO_LEADER_REBALANCE = SETTINGS.define(
    "auto.leader.rebalance.enable", True, boolean, (CLUSTER,),
    "Leadership returns to a partition's first replica once that is in sync again.",
)  # fmt: skip
# librdkafka may wait this long (reconnect.backoff.max.ms) before it connects again to a broker that it could not reach.
# Without an earlier leadership there, its records never wait for that.
LEADER_IMBALANCE_CHECK_INTERVAL_S = SETTINGS.define(
    "leader.imbalance.check.interval.seconds", 10, integer(0, DAY_MS // 1000), (CLUSTER,),
    "A broker has to be back for this long before leaderships return to it.",
)  # fmt: skip
AUTO_REPLICA_REBALANCE = SETTINGS.define(
    "auto.replica.rebalance.enable", True, boolean, (CLUSTER,),
    "A broker that joins without replicas gets its share of them from the others.",
)  # fmt: skip
BROKER_RACK = SETTINGS.define(
    "broker.rack", "", short_text(RACK_LENGTH_MAX), (BROKER,),
    "The broker's rack; the replicas of a partition are spread over racks.",
)  # fmt: skip

AUTO_CREATE_TOPICS = SETTINGS.define(
    "auto.create.topics.enable", True, boolean, (CLUSTER,),
    "A topic is created when a client first asks for it.",
)  # fmt: skip
NUM_PARTITIONS = SETTINGS.define(
    "num.partitions", 1, integer(1, PARTITIONS_MAX), (CLUSTER,),
    "The number of partitions of a topic whose creator names none.",
)  # fmt: skip
DEFAULT_REPLICATION_FACTOR = SETTINGS.define(
    "default.replication.factor", 3, integer(1, 100), (CLUSTER,),
    "The replicas of a topic whose creator names none; fewer if fewer brokers are alive. Internal topics grow to it.",
)  # fmt: skip
OFFSETS_TOPIC_NUM_PARTITIONS = SETTINGS.define(
    "offsets.topic.num.partitions", 8, integer(1, 1000), (CLUSTER,),
    "The number of partitions of __consumer_offsets, which is created when a client first looks for a coordinator.",
)  # fmt: skip
# Also long enough for a client to learn the partitions of its topics. kafka-python 3.0.12 joins without waiting for
# that. If it learns them while its group is being assigned, it stays without partitions.
GROUP_INITIAL_REBALANCE_DELAY_MS = SETTINGS.define(
    "group.initial.rebalance.delay.ms", 300, integer(0, INT32_MAX), (CLUSTER,),
    "An empty consumer group waits for further members for this long after the first one.",
)  # fmt: skip
# Kafka's default is 5000. Members learn of each change at their next heartbeat, so this is how fast a group moves.
GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS = SETTINGS.define(
    "group.consumer.heartbeat.interval.ms", 1000, integer(1, 60_000), (CLUSTER,),
    "Members of groups with group.protocol=consumer send heartbeats at this interval, and learn their partitions.",
)  # fmt: skip
# Kafka's default is 45000. Nobody reads the partitions of a dead member for so long.
GROUP_CONSUMER_SESSION_TIMEOUT_MS = SETTINGS.define(
    "group.consumer.session.timeout.ms", 10_000, integer(1, 1_800_000), (CLUSTER,),
    "A member of a group with group.protocol=consumer that is silent for this long loses its partitions.",
)  # fmt: skip
CONSUMER_HEARTBEAT_INTERVAL_MS, CONSUMER_SESSION_TIMEOUT_MS = (
    SETTINGS.define(
        _default.name.removeprefix("group."), _default.default, _default.parse, (GROUP,),
        f"Replaces {_default.name} for one group.", broker_setting=_default.name,
    )
    for _default in (GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS, GROUP_CONSUMER_SESSION_TIMEOUT_MS)
)  # fmt: skip
OFFSETS_RETENTION_MINUTES = SETTINGS.define(
    "offsets.retention.minutes", 7 * 24 * 60, integer(1, INT32_MAX), (CLUSTER,),
    "A consumer group that had no member and committed nothing for this time is forgotten.",
)  # fmt: skip
TRANSACTIONS_TOPIC_NUM_PARTITIONS = SETTINGS.define(
    "transaction.state.log.num.partitions", 8, integer(1, 1000), (CLUSTER,),
    "The number of partitions of __transaction_state, which is created when a client first uses transactions.",
)  # fmt: skip
MIN_INSYNC_REPLICAS = SETTINGS.define(
    "min.insync.replicas", 2, integer(1, 100), (CLUSTER, TOPIC),
    "With acks=all, a record is rejected while fewer replicas are in sync. At most the number of replicas counts.",
)  # fmt: skip
REPLICA_LAG_TIME_MAX_MS = SETTINGS.define(
    "replica.lag.time.max.ms", 10_000, integer(100, DAY_MS), (CLUSTER,),
    "A follower that has not caught up for this long leaves the in-sync replicas.",
)  # fmt: skip
for _for_all, _number, _range, _of_topic in (
    ("log.retention.ms", 7 * DAY_MS, integer(-1, INT64_MAX), "retention.ms"),
    ("log.retention.bytes", -1, integer(-1, INT64_MAX), "retention.bytes"),
    ("log.segment.bytes", 1 << 30, integer(14, INT32_MAX), "segment.bytes"),
    ("log.roll.ms", 7 * DAY_MS, integer(1, INT64_MAX), "segment.ms"),
    ("message.max.bytes", (1 << 20) + 12, integer(0, INT32_MAX), "max.message.bytes"),
    ("log.flush.interval.messages", INT64_MAX, integer(1, INT64_MAX), "flush.messages"),
    ("log.flush.interval.ms", INT64_MAX, integer(0, INT64_MAX), "flush.ms"),
):
    SETTINGS.define(_for_all, _number, _range, (CLUSTER, BROKER), f"The default of {_of_topic} for all topics.")
RETENTION_MS = SETTINGS.define(
    "retention.ms", 7 * DAY_MS, integer(-1, INT64_MAX), (TOPIC,),
    "Segments whose records are all older are deleted; -1 keeps them forever.",
    broker_setting="log.retention.ms",
)  # fmt: skip
RETENTION_BYTES = SETTINGS.define(
    "retention.bytes", -1, integer(-1, INT64_MAX), (TOPIC,),
    "The oldest segments are deleted while a partition is larger; -1 sets no limit.",
    broker_setting="log.retention.bytes",
)  # fmt: skip
LOG_RETENTION_CHECK_INTERVAL_MS = SETTINGS.define(
    "log.retention.check.interval.ms", 300_000, integer(1, DAY_MS), (CLUSTER, BROKER),
    "Retention is applied after each of these intervals. Until then, old records can be read.",
)  # fmt: skip
SEGMENT_BYTES = SETTINGS.define(
    "segment.bytes", 1 << 30, integer(14, INT32_MAX), (TOPIC,),
    "A log continues in a new file at this size. Retention deletes whole files.",
    broker_setting="log.segment.bytes",
)  # fmt: skip
SEGMENT_MS = SETTINGS.define(
    "segment.ms", 7 * DAY_MS, integer(1, INT64_MAX), (TOPIC,),
    "A log continues in a new file when its records span this time.",
    broker_setting="log.roll.ms",
)  # fmt: skip
MAX_MESSAGE_BYTES = SETTINGS.define(
    "max.message.bytes", (1 << 20) + 12, integer(0, INT32_MAX), (TOPIC,),
    "The largest record batch that a producer may send.",
    broker_setting="message.max.bytes",
)  # fmt: skip
FLUSH_MESSAGES = SETTINGS.define(
    "flush.messages", INT64_MAX, integer(1, INT64_MAX), (TOPIC,),
    "When this many records are not synced to the disk, acknowledgements wait for a sync. 1 survives any power cut.",
    broker_setting="log.flush.interval.messages",
)  # fmt: skip
FLUSH_MS = SETTINGS.define(
    "flush.ms", INT64_MAX, integer(0, INT64_MAX), (TOPIC,),
    "A record is synced to the disk this long after it was appended. Acknowledgements do not wait for it.",
    broker_setting="log.flush.interval.ms",
)  # fmt: skip
CLEANUP_POLICY = SETTINGS.define(
    "cleanup.policy", "delete", list_of("delete", "compact"), (TOPIC,),
    "delete: retention applies. compact: the newest record of each key stays, in all segments but the last.",
    broker_setting="log.cleanup.policy",
)  # fmt: skip
DELETE_RETENTION_MS = SETTINGS.define(
    "delete.retention.ms", DAY_MS, integer(0, INT64_MAX), (TOPIC,),
    "Compaction keeps a record without a value for this time, so that consumers see what was deleted.",
    broker_setting="log.cleaner.delete.retention.ms",
)  # fmt: skip
MIN_CLEANABLE_DIRTY_RATIO = SETTINGS.define(
    "min.cleanable.dirty.ratio", 0.5, decimal(0, 1), (TOPIC,),
    "A log is compacted when this share of it is new since the last time.",
    broker_setting="log.cleaner.min.cleanable.ratio",
)  # fmt: skip
MIN_COMPACTION_LAG_MS = SETTINGS.define(
    "min.compaction.lag.ms", 0, integer(0, INT64_MAX), (TOPIC,),
    "A segment is not compacted while it has a younger record.",
    broker_setting="log.cleaner.min.compaction.lag.ms",
)  # fmt: skip
MAX_COMPACTION_LAG_MS = SETTINGS.define(
    "max.compaction.lag.ms", INT64_MAX, integer(1, INT64_MAX), (TOPIC,),
    "A log is compacted when a new record in it is older, whatever min.cleanable.dirty.ratio says.",
    broker_setting="log.cleaner.max.compaction.lag.ms",
)  # fmt: skip
MESSAGE_TIMESTAMP_TYPE = SETTINGS.define(
    "message.timestamp.type", "CreateTime", one_of("CreateTime", "LogAppendTime"), (TOPIC,),
    "Records keep the producer's timestamp, or get the time at which their leader stores them.",
    broker_setting="log.message.timestamp.type",
)  # fmt: skip
MESSAGE_TIMESTAMP_BEFORE_MAX_MS = SETTINGS.define(
    "message.timestamp.before.max.ms", INT64_MAX, integer(0, INT64_MAX), (TOPIC,),
    "Batches with a record that is older than this are rejected.",
    broker_setting="log.message.timestamp.before.max.ms",
)  # fmt: skip
MESSAGE_TIMESTAMP_AFTER_MAX_MS = SETTINGS.define(
    "message.timestamp.after.max.ms", INT64_MAX, integer(0, INT64_MAX), (TOPIC,),
    "Batches with a record whose time is further in the future than this are rejected.",
    broker_setting="log.message.timestamp.after.max.ms",
)  # fmt: skip
COMPRESSION_TYPE = SETTINGS.define(
    "compression.type", PRODUCER, one_of(PRODUCER, *COMPRESSIONS), (CLUSTER, BROKER, TOPIC),
    "producer: batches are stored as they come. The others: the leader recompresses them where they differ.",
)  # fmt: skip
COMPRESSION_LEVELS = {
    codec: SETTINGS.define(
        f"compression.{codec}.level", default, integer(lowest, highest), (CLUSTER, BROKER, TOPIC),
        f"How well the leader compresses with compression.type={codec}.",
    )
    for codec, default, lowest, highest in (("gzip", -1, -1, 9), ("lz4", 9, 1, 17), ("zstd", 3, -131072, 22))
}  # fmt: skip

UNCLEAN_LEADER_ELECTION = SETTINGS.define(
    UNCLEAN_ELECTIONS, False, boolean, (CLUSTER, BROKER, TOPIC),
    "A replica that is not in sync leads if no other one lives, which loses records. On loopback only, to learn.",
)  # fmt: skip

# Settings of Kafka's topics that no code reads, and the names of their defaults for all topics. Tools that copy a topic
# send all of them. A value that would change nothing they can see is accepted, and any other one is rejected. The last
# ones have no sentence, because they would only make the list of settings longer for people.
_UNREAD: tuple[tuple[str, Value, Validator[Any], str, str], ...] = (
    (
        "file.delete.delay.ms", 60_000, integer(0, INT64_MAX), "log.segment.delete.delay.ms",
        "No effect: a file is deleted when nobody reads it.",
    ),
    (
        "index.interval.bytes", 4096, integer(0, INT32_MAX), "log.index.interval.bytes",
        "No effect: an index has an entry for every 4 KiB.",
    ),
    (
        "message.downconversion.enable", True, boolean, "log.message.downconversion.enable",
        "No effect: clients before Kafka 0.11 are always served.",
    ),
    ("preallocate", False, boolean, "log.preallocate", "No effect: files grow with their records."),
    (
        "segment.index.bytes", 10 << 20, integer(4, INT32_MAX), "log.index.size.max.bytes",
        "No effect: an index grows with its segment.",
    ),
    (
        "segment.jitter.ms", 0, integer(0, INT64_MAX), "log.roll.jitter.ms",
        "No effect: a segment lasts for segment.ms.",
    ),
    ("leader.replication.throttled.replicas", "", replace(only("", "throttles"), type=ConfigType.LIST), "", ""),
    ("follower.replication.throttled.replicas", "", replace(only("", "throttles"), type=ConfigType.LIST), "", ""),
    ("local.retention.bytes", -2, integer(-2, INT64_MAX), "log.local.retention.bytes", ""),
    ("local.retention.ms", -2, integer(-2, INT64_MAX), "log.local.retention.ms", ""),
    ("message.format.version", "3.0-IV1", version, "log.message.format.version", ""),
    (
        "message.timestamp.difference.max.ms", INT64_MAX,
        only(INT64_MAX, "timestamp limits other than message.timestamp.before.max.ms and .after.max.ms"),
        "log.message.timestamp.difference.max.ms", "",
    ),
    ("remote.log.copy.disable", False, only(False, "remote logs (tiered storage)"), "", ""),
    ("remote.log.delete.on.disable", False, only(False, "remote logs (tiered storage)"), "", ""),
    ("remote.storage.enable", False, only(False, "remote logs (tiered storage)"), "", ""),
)  # fmt: skip
for _name, _default, _parse, _broker_setting, _does in _UNREAD:
    SETTINGS.define(_name, _default, _parse, (TOPIC,), _does, broker_setting=_broker_setting)

# What a broker was started with, for clients that ask. Tools look here for Kafka's version.
BROKER_ID = SETTINGS.define("broker.id", -1, integer(-1, INT32_MAX), (), "The broker's id.")
LOG_DIRS = SETTINGS.define("log.dirs", "", short_text(4096), (), "The broker's data directory.")
ZOOKEEPER_CONNECT = SETTINGS.define("zookeeper.connect", "", short_text(4096), (), "The coordination service.")
SETTINGS.define("delete.topic.enable", True, only(True), (), "Topics can be deleted.")
SETTINGS.define("inter.broker.protocol.version", "3.9", only("3.9"), (), "The version of Kafka that clients see.")
_FOR_TOOLS: dict[str, Value] = {
    "advertised.listeners": "",
    "authorizer.class.name": "",
    "controlled.shutdown.enable": True,
    "group.max.session.timeout.ms": groups.SESSION_TIMEOUT_MS_MAX,
    "group.min.session.timeout.ms": 1,
    "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL",
    "listeners": "",
    "log.cleaner.enable": True,
    "log.dir": "",
    "log.retention.hours": 168,
    "log.roll.hours": 168,
    "node.id": -1,
    "offset.metadata.max.bytes": 4096,
    "offsets.topic.replication.factor": 3,
    "process.roles": "",
    "security.inter.broker.protocol": "PLAINTEXT",
    "socket.request.max.bytes": FRAME_BYTES_MAX,
    "transaction.max.timeout.ms": transaction_coordinator.TIMEOUT_MS_MAX,
    "transaction.state.log.replication.factor": 3,
}
for _name, _default in _FOR_TOOLS.items():
    SETTINGS.define(_name, _default, only(_default), (), "")


def start_values(start: StartSettings) -> dict[str, Value]:
    """The settings that a broker was given when it was started."""
    return {
        BROKER_ID.name: start.broker_id,
        "node.id": start.broker_id,
        BROKER_RACK.name: start.rack,
        LOG_DIRS.name: start.data_dir or "",
        "log.dir": start.data_dir or "",
        "listeners": _listeners(start, start.host),
        "advertised.listeners": _listeners(start, start.advertised_host or start.host),
        SESSION_TIMEOUT_MS.name: start.session_timeout_ms,
        ZOOKEEPER_CONNECT.name: start.connect,
    }


def _listeners(start: StartSettings, host: str) -> str:
    listeners = [f"PLAINTEXT://{host}:{start.port}"]
    if start.security_dir:
        sasl, tls = (os.path.exists(f"{start.security_dir}/{file}") for file in (USERS, CERTIFICATE))
        protocol = ("SASL_" if sasl else "") + ("SSL" if tls else "PLAINTEXT")
        listeners.append(f"{protocol}://{host}:{start.secure_port}")
    return ",".join(listeners)


def controller_settings(settings: Settings) -> ControllerSettings:
    """The part of the settings that the controller decides by."""
    delays = {topic: settings.get(REASSIGN_DELAY_MS, topic) for topic in sorted(settings.topics)}
    return ControllerSettings(
        reassign_delay_ms=settings.get(REASSIGN_DELAY_MS),
        auto_leader_rebalance=settings.get(AUTO_LEADER_REBALANCE),
        leader_return_delay_ms=settings.get(LEADER_IMBALANCE_CHECK_INTERVAL_S) * 1000,
        auto_replica_rebalance=settings.get(AUTO_REPLICA_REBALANCE),
        topic_reassign_delay_ms=delays,
        unclean_elections=settings.get(UNCLEAN_LEADER_ELECTION),
        topic_unclean_elections={topic: settings.get(UNCLEAN_LEADER_ELECTION, topic) for topic in delays},
        replication_factor=settings.get(DEFAULT_REPLICATION_FACTOR),
    )


def log_settings(settings: Settings, topic: str) -> LogSettings:
    """The part of a topic's settings that its logs obey."""
    flush_messages, flush_ms = settings.get(FLUSH_MESSAGES, topic), settings.get(FLUSH_MS, topic)
    if topic in INTERNAL_TOPICS:
        # Its leaders replace old segments by the records that still count. Age says nothing about those.
        segment_bytes = min(settings.get(SEGMENT_BYTES, topic), INTERNAL_SEGMENT_BYTES_MAX)
        return LogSettings(
            segment_bytes=segment_bytes,
            retention_ms=-1,
            max_message_bytes=segment_bytes,
            flush_messages=flush_messages,
            flush_ms=flush_ms,
        )
    policy = settings.get(CLEANUP_POLICY, topic).split(",")
    compact = "compact" in policy
    codec = settings.get(COMPRESSION_TYPE, topic)
    segment_ms, max_compaction_lag_ms = settings.get(SEGMENT_MS, topic), settings.get(MAX_COMPACTION_LAG_MS, topic)
    return LogSettings(
        segment_bytes=settings.get(SEGMENT_BYTES, topic),
        # The last segment is not compacted, so it must not get older than its records may.
        segment_ms=min(segment_ms, max_compaction_lag_ms) if compact else segment_ms,
        retention_ms=settings.get(RETENTION_MS, topic) if "delete" in policy else -1,
        retention_bytes=settings.get(RETENTION_BYTES, topic) if "delete" in policy else -1,
        max_message_bytes=settings.get(MAX_MESSAGE_BYTES, topic),
        compact=compact,
        delete_retention_ms=settings.get(DELETE_RETENTION_MS, topic),
        min_cleanable_dirty_ratio=settings.get(MIN_CLEANABLE_DIRTY_RATIO, topic),
        min_compaction_lag_ms=settings.get(MIN_COMPACTION_LAG_MS, topic),
        max_compaction_lag_ms=max_compaction_lag_ms,
        log_append_time=settings.get(MESSAGE_TIMESTAMP_TYPE, topic) == "LogAppendTime",
        timestamp_before_max_ms=settings.get(MESSAGE_TIMESTAMP_BEFORE_MAX_MS, topic),
        timestamp_after_max_ms=settings.get(MESSAGE_TIMESTAMP_AFTER_MAX_MS, topic),
        compression=COMPRESSIONS.get(codec),
        compression_level=settings.get(COMPRESSION_LEVELS[codec], topic) if codec in COMPRESSION_LEVELS else None,
        flush_messages=flush_messages,
        flush_ms=flush_ms,
    )


def replication_settings(settings: Settings, topic: str) -> ReplicationSettings:
    """The part of a topic's settings that its leaders obey."""
    return ReplicationSettings(settings.get(MIN_INSYNC_REPLICAS, topic), settings.get(REPLICA_LAG_TIME_MAX_MS))
