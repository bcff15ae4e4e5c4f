"""Responses to tools and older clients. A single Apache Kafka 3.9.2 broker gave the same responses to all of them.

The only difference is that Kafka's fetch responses to old consumers end with a partial message.
"""

from typing import Any

import trio

from brokerdemo.kafka.api.configs import (
    DESCRIBE_CONFIGS,
    ConfigResource,
    DescribeConfigsRequest,
    DescribeConfigsResource,
)
from brokerdemo.kafka.api.fetch import FETCH, FetchPartition, FetchRequest, FetchTopic
from brokerdemo.kafka.api.list_offsets import (
    LIST_OFFSETS,
    OFFSET_FOR_LEADER_EPOCH,
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from brokerdemo.kafka.api.metadata import (
    DESCRIBE_CLUSTER,
    METADATA,
    DescribeClusterRequest,
    MetadataRequest,
    MetadataRequestTopic,
)
from brokerdemo.kafka.api.produce import PRODUCE, PartitionProduceData, ProduceRequest, TopicProduceData
from brokerdemo.kafka.api.topics import (
    CREATE_TOPICS,
    DELETE_RECORDS,
    DELETE_TOPICS,
    CreatableReplicaAssignment,
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsTopic,
    DeleteTopicsRequest,
)
from brokerdemo.kafka.client.connection import Connection
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.kafka.message_set import from_batches
from brokerdemo.kafka.record_batch import Record, build
from tests.brokerdemo.broker.conftest import Cluster
from tests.brokerdemo.broker.serving.admin_requests import Ask, alter

RECORDS = [Record(b"one", b"a", 1000), Record(b"two", b"b", 2000), Record(b"three", b"c", 3000)]
BATCH = build(RECORDS)


def create(version: int, name: str, settings: dict[str, str | None] | None = None, **asked: Any) -> Ask:
    """Build a CreateTopics check that returns the error, partition count, replication factor and topic settings."""
    replicas = [CreatableReplicaAssignment(partition_index=n, broker_ids=r) for n, r in asked.pop("replicas", ())]
    topic = CreatableTopic(
        name=name,
        num_partitions=asked.pop("partitions", -1 if replicas else 1),
        replication_factor=asked.pop("factor", -1 if replicas else 1),
        assignments=replicas,
        configs=[CreatableTopicConfig(name=key, value=value) for key, value in (settings or {}).items()],
    )

    def pick(response: Any) -> object:
        (found,) = response.topics
        own = {config.name: config.value for config in found.configs if config.config_source == 1}
        return found.error_code, found.num_partitions, found.replication_factor, own

    return CREATE_TOPICS, version, CreateTopicsRequest(topics=[topic], timeout_ms=9000, **asked), pick


def delete_topic(version: int, name: str) -> Ask:
    request = DeleteTopicsRequest(topic_names=[name], timeout_ms=9000)
    return DELETE_TOPICS, version, request, lambda response: response.responses[0].error_code


def produce(version: int, records: bytes, topic: str = "t", transactional_id: str | None = None) -> Ask:
    """Build a Produce check that returns the error, the base offset and the indexes of rejected records."""
    data = TopicProduceData(name=topic, partition_data=[PartitionProduceData(index=0, records=memoryview(records))])
    request = ProduceRequest(acks=-1, timeout_ms=9000, topic_data=[data], transactional_id=transactional_id)

    def pick(response: Any) -> object:
        (found,) = response.responses[0].partition_responses
        return found.error_code, found.base_offset, [error.batch_index for error in found.record_errors]

    return PRODUCE, version, request, pick


def fetch(version: int, offset: int) -> Ask:
    """Build a Fetch check that returns the records."""
    partition = FetchPartition(partition=0, fetch_offset=offset, partition_max_bytes=1 << 20)
    request = FetchRequest(max_wait_ms=0, min_bytes=0, topics=[FetchTopic(topic="t", partitions=[partition])])
    return FETCH, version, request, lambda response: bytes(response.responses[0].partitions[0].records)


def stored(magic: int, offset: int, *, timestamps: bool = True) -> bytes:
    """Return `RECORDS` as the legacy message set that old consumers get."""
    records = RECORDS if timestamps else [record._replace(timestamp_ms=-1) for record in RECORDS]
    return from_batches(build(records, base_offset=offset), magic, offset)


def offset(version: int, timestamp: int, epoch: int = -1) -> Ask:
    """Build a ListOffsets check that returns the error, timestamp, offset, and version 0's list of offsets."""
    partition = ListOffsetsPartition(
        partition_index=0, timestamp=timestamp, current_leader_epoch=epoch, max_num_offsets=9
    )
    request = ListOffsetsRequest(topics=[ListOffsetsTopic(name="t", partitions=[partition])])

    def pick(response: Any) -> object:
        (found,) = response.topics[0].partitions
        return found.error_code, found.timestamp, found.offset, found.old_style_offsets

    return LIST_OFFSETS, version, request, pick


def epoch_end(version: int) -> Ask:
    partition = OffsetForLeaderPartition(partition=0, leader_epoch=0)
    request = OffsetForLeaderEpochRequest(topics=[OffsetForLeaderTopic(topic="t", partitions=[partition])])
    return OFFSET_FOR_LEADER_EPOCH, version, request, lambda response: response.topics[0].partitions[0].end_offset


def delete_records(topic: str, before: int) -> Ask:
    partition = DeleteRecordsPartition(partition_index=0, offset=before)
    request = DeleteRecordsRequest(topics=[DeleteRecordsTopic(name=topic, partitions=[partition])], timeout_ms=9000)

    def pick(response: Any) -> object:
        (found,) = response.topics[0].partitions
        return found.error_code, found.low_watermark

    return DELETE_RECORDS, 2, request, pick


def describe(version: int, kind: int, name: str, *settings: str) -> Ask:
    """Build a DescribeConfigs check that returns the error, and each setting's value and source."""
    resource = DescribeConfigsResource(resource_type=kind, resource_name=name, configuration_keys=list(settings))

    def pick(response: Any) -> object:
        (found,) = response.results
        return found.error_code, [(config.value, config.config_source) for config in found.configs]

    return DESCRIBE_CONFIGS, version, DescribeConfigsRequest(resources=[resource]), pick


def describe_all(topic: str) -> Ask:
    """Build a check that returns the number of a topic's settings, all of which mirroring tools copy."""
    api, version, request, _ = describe(4, TOPIC, topic)
    return api, version, request, lambda response: len(response.results[0].configs)


def operations(version: int, asked: bool) -> Ask:
    """Build a Metadata check that returns the authorized operations on the cluster and on the topic."""
    request = MetadataRequest(
        topics=[MetadataRequestTopic(name="t")],
        include_cluster_authorized_operations=asked,
        include_topic_authorized_operations=asked,
    )
    return (
        METADATA,
        version,
        request,
        lambda found: (
            found.cluster_authorized_operations,
            found.topics[0].topic_authorized_operations,
        ),
    )


def endpoints(kind: int) -> Ask:
    request = DescribeClusterRequest(include_cluster_authorized_operations=True, endpoint_type=kind)
    return DESCRIBE_CLUSTER, 1, request, lambda found: (found.error_code, found.cluster_authorized_operations)


TOPIC, BROKER, NOBODY = ConfigResource.TOPIC, ConfigResource.BROKER, -(1 << 31)
COMPACT: dict[str, str | None] = {"cleanup.policy": "compact"}
REJECTED: tuple[Any, ...] = -1, -1, {}
ANSWERS: list[tuple[Ask, object]] = [
    # Topics. Versions before 5 do not report what was created.
    (create(0, "v0"), (0, *REJECTED)),
    (create(1, "v1"), (0, *REJECTED)),
    (create(1, "v1"), (ErrorCode.TOPIC_ALREADY_EXISTS, *REJECTED)),
    (create(7, "t", {"retention.ms": "-1"}), (0, 1, 1, {"retention.ms": "-1"})),
    (create(7, "not", COMPACT, partitions=3, validate_only=True), (0, 3, 1, COMPACT)),
    (create(7, "not", partitions=-1, validate_only=True), (0, 1, 1, {})),
    (create(7, "not", replicas=[(0, [1]), (1, [1])], validate_only=True), (0, 2, 1, {})),
    (create(7, "not", replicas=[(0, [1])], partitions=1), (ErrorCode.INVALID_REQUEST, *REJECTED)),
    (create(7, "not", replicas=[(0, [1]), (2, [1])]), (ErrorCode.INVALID_REPLICA_ASSIGNMENT, *REJECTED)),
    (create(7, "not", partitions=0), (ErrorCode.INVALID_PARTITIONS, *REJECTED)),
    (create(7, "not", factor=9), (ErrorCode.INVALID_REPLICATION_FACTOR, *REJECTED)),
    (create(7, "no name"), (ErrorCode.INVALID_TOPIC_EXCEPTION, *REJECTED)),
    (create(7, "not", {"retention.ms": None}), (ErrorCode.INVALID_CONFIG, *REJECTED)),
    (create(7, "not", {"retention": "1"}), (ErrorCode.INVALID_CONFIG, *REJECTED)),
    (create(7, "keyed", COMPACT), (0, 1, 1, COMPACT)),
    (delete_topic(0, "v0"), 0),
    (delete_topic(0, "v0"), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
    # Records, new and old.
    (produce(9, BATCH), (0, 0, [])),
    (produce(2, from_batches(BATCH, 1, 0)), (0, 3, [])),
    (produce(0, from_batches(BATCH, 0, 0)), (0, 6, [])),
    (produce(2, from_batches(BATCH, 1, 0)[:-1] + b"?"), (ErrorCode.CORRUPT_MESSAGE, -1, [])),
    (produce(9, from_batches(BATCH, 1, 0)), (ErrorCode.INVALID_RECORD, -1, [])),
    (produce(9, build([*RECORDS, Record(b"no key")]), "keyed"), (ErrorCode.INVALID_RECORD, -1, [3])),
    (
        produce(9, build(RECORDS, producer_id=7, producer_epoch=0, base_sequence=0, is_transactional=True)),
        (ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, -1, []),
    ),
    (fetch(3, 3), stored(1, 3) + stored(1, 6, timestamps=False)),
    (fetch(1, 6), stored(0, 6)),
    # Offsets. A special timestamp below -2 needs the version that introduced it.
    (offset(0, -1), (0, -1, -1, [9, 0])),
    (offset(0, -2), (0, -1, -1, [0])),
    (offset(1, -3), (ErrorCode.UNSUPPORTED_VERSION, -1, -1, [])),
    (offset(7, -3), (0, 3000, 2, [])),
    (offset(7, -4), (ErrorCode.UNSUPPORTED_VERSION, -1, -1, [])),
    (offset(8, -4), (0, -1, 0, [])),
    (offset(9, -5), (0, -1, -1, [])),
    (offset(9, -6), (ErrorCode.UNSUPPORTED_VERSION, -1, -1, [])),
    (offset(9, 1500), (0, 2000, 1, [])),
    (offset(9, 5000), (0, -1, -1, [])),
    (offset(9, -1, epoch=5), (ErrorCode.UNKNOWN_LEADER_EPOCH, -1, -1, [])),
    (epoch_end(0), 9),
    (delete_records("keyed", 0), (ErrorCode.POLICY_VIOLATION, -1)),
    (delete_records("t", 99), (ErrorCode.OFFSET_OUT_OF_RANGE, -1)),
    (delete_records("t", 2), (0, 2)),
    # Settings. Version 0 does not report a value's source.
    (describe(4, TOPIC, "t", "retention.ms", "segment.ms"), (0, [("-1", 1), ("604800000", 5)])),
    (describe(0, TOPIC, "t", "retention.ms"), (0, [("-1", -1)])),
    (describe_all("t"), 36),
    (describe(4, TOPIC, "none"), (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, [])),
    (describe(4, BROKER, "2"), (ErrorCode.INVALID_REQUEST, [])),
    (describe(4, BROKER, "1", "broker.id"), (0, [("1", 4)])),
    (describe(4, BROKER, ""), (0, [])),
    (alter(TOPIC, "t", retention_ms=None), ErrorCode.INVALID_REQUEST),
    (alter(TOPIC, "t", segment_ms="5000"), 0),
    (describe(4, TOPIC, "t", "retention.ms", "segment.ms"), (0, [("604800000", 5), ("5000", 1)])),
    (alter(BROKER, "", log_cleanup_policy="compact"), 0),
    (describe(4, BROKER, ""), (0, [("compact", 3)])),
    (describe(4, TOPIC, "t", "cleanup.policy"), (0, [("compact", 3)])),
    # Authorized operations.
    (operations(8, True), (8096, 3576)),
    (operations(12, True), (NOBODY, 3576)),
    (operations(12, False), (NOBODY, NOBODY)),
    (endpoints(1), (0, 8096)),
    (endpoints(2), (ErrorCode.MISMATCHED_ENDPOINT_TYPE, NOBODY)),
]


async def test_responses_match_apache_kafka(cluster: Cluster, nursery: trio.Nursery) -> None:
    await cluster.up(1)
    registered = await cluster.events.first(event="broker_registered")
    connection = Connection(await trio.open_tcp_stream("127.0.0.1", registered["port"]), "test")
    nursery.start_soon(connection.receive)
    for (api, version, request, pick), expected in ANSWERS:
        assert pick(await connection.request(api, request, version)) == expected, f"{api.name} {version}: {request}"
