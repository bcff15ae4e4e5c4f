"""Stock admin clients on a real cluster: changes take effect at once, and invalid requests get Kafka's error codes."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest
from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka import TopicPartition as ConfluentPartition
from confluent_kafka import admin as confluent
from kafka import TopicPartition
from kafka.admin import ConfigResource, KafkaAdminClient
from kafka.errors import NoError
from kafka.structs import OffsetAndMetadata

from brokerdemo.common.errors import ClusterError
from brokerdemo.kafka import errors as our_errors
from brokerdemo.kafka.client.admin import connected
from brokerdemo.kafka.client.client_config import parse_bootstrap
from brokerdemo.scenario import Brokers
from tests.kafka_clients.transient_errors import ask_admin

TOPIC, BROKER = confluent.ResourceType.TOPIC, confluent.ResourceType.BROKER
WITHIN_S = 30

pytestmark = pytest.mark.brokers(n=3, session_timeout="8s")


class Admin:
    """A wrapper around confluent-kafka's AdminClient that takes and returns plain values."""

    def __init__(self, brokers: Brokers) -> None:
        self.client = confluent.AdminClient({"bootstrap.servers": brokers.bootstrap, "log_level": 0})

    def settings(self, kind: Any, name: str) -> dict[str, Any]:
        resource = confluent.ConfigResource(kind, name)
        found: dict[str, Any] = self.client.describe_configs([resource])[resource].result(WITHIN_S)
        return found

    def alter(self, kind: Any, name: str, **settings: str | None) -> None:
        """Change settings of a resource. Underscores in a name stand for dots, and None deletes a setting."""
        operation = confluent.AlterConfigOpType
        entries = [
            confluent.ConfigEntry(
                key.replace("_", "."),
                value,
                incremental_operation=operation.DELETE if value is None else operation.SET,
            )
            for key, value in settings.items()
        ]
        resource = confluent.ConfigResource(kind, name, incremental_configs=entries)
        self.client.incremental_alter_configs([resource])[resource].result(WITHIN_S)

    def grow(self, topic: str, partitions: int, replicas: list[list[int]] | None = None) -> None:
        wanted = confluent.NewPartitions(topic, partitions, *([replicas] if replicas else ()))
        self.client.create_partitions([wanted])[topic].result(WITHIN_S)


@pytest.fixture
def admin(brokers: Brokers) -> Admin:
    return Admin(brokers)


@pytest.fixture
def kafka_python(brokers: Brokers) -> Iterator[KafkaAdminClient]:
    client = KafkaAdminClient(bootstrap_servers=brokers.bootstrap.split(","))
    yield client
    client.close()


def test_settings(brokers: Brokers, admin: Admin, kafka_python: KafkaAdminClient) -> None:
    topic = brokers.topic("orders", partitions=1)
    before = admin.settings(TOPIC, topic)
    assert {"cleanup.policy", "compression.type", "retention.ms", "segment.bytes"} < before.keys()
    assert all(entry.is_default and not entry.is_read_only for entry in before.values())

    admin.alter(TOPIC, topic, retention_ms="5000", segment_bytes="4096")
    brokers.configure("cluster", {"log.retention.ms": "700000000"})
    retention = admin.settings(TOPIC, topic)["retention.ms"]
    assert (retention.value, retention.source) == ("5000", confluent.ConfigSource.DYNAMIC_TOPIC_CONFIG.value)
    assert retention.synonyms.keys() == {"retention.ms", "log.retention.ms"}

    # AlterConfigs replaces all settings, so segment.bytes is back at its default.
    replacement = confluent.ConfigResource(TOPIC, topic, {"retention.ms": "6000"})
    with pytest.warns(DeprecationWarning, match="alter_configs"):
        admin.client.alter_configs([replacement])[replacement].result(WITHIN_S)
    modified = kafka_python.describe_configs([ConfigResource("topic", topic)])["topic"][topic]
    assert {name: one["value"] for name, one in modified.items()} == {"retention.ms": "6000"}

    admin.alter(TOPIC, topic, retention_ms=None)
    assert admin.settings(TOPIC, topic)["retention.ms"].value == "700000000"

    (broker, *_) = brokers.view().live
    admin.alter(BROKER, str(broker), log_level="warning")
    settings = admin.settings(BROKER, str(broker))
    assert (settings["log.level"].value, settings["broker.id"].value) == ("warning", str(broker))
    assert settings["broker.id"].is_read_only


def test_reassignments_can_be_cancelled_and_survive_a_controller_failover(
    brokers: Brokers, kafka_python: KafkaAdminClient
) -> None:
    topic = brokers.topic("orders", partitions=3, rf=1)
    view = brokers.view()
    # The partition moves between the two brokers that are not the controller.
    number = next(p for p in range(3) if view.leader(topic, p) != view.controller)
    (here,) = view.replicas(topic, number)
    (there,) = set(view.live) - {here, view.controller}
    partition = TopicPartition(topic, number)
    assert kafka_python.list_partition_reassignments() == {}  # the client has cached the controller now
    with brokers.paused(there):
        assert kafka_python.alter_partition_reassignments({partition: [there]}) == {partition: None}
        moving = {"replicas": [there, here], "adding_replicas": [there], "removing_replicas": [here]}
        assert kafka_python.list_partition_reassignments() == {partition: moving}
        assert kafka_python.alter_partition_reassignments({partition: None}) == {partition: None}
        brokers.until(lambda v: v.replicas(topic, number) == (here,), "the old replica is alone again")
    brokers.steady()
    assert kafka_python.alter_partition_reassignments({partition: [there]}) == {partition: None}
    kafka_python.close()  # otherwise it leaks a socket while it tries to reach the dead broker
    brokers.kill("controller")
    brokers.until(lambda v: v.replicas(topic, number) == (there,), "the next controller completes the move")


def test_deleted_records_do_not_come_back(brokers: Brokers, admin: Admin) -> None:
    topic = brokers.topic("orders", partitions=1)
    # The records form one batch, so the deletion ends in the middle of a batch.
    producer = Producer({"bootstrap.servers": brokers.bootstrap, "linger.ms": 100, "log_level": 0})
    for number in range(10):
        producer.produce(topic, str(number))
    assert producer.flush(WITHIN_S) == 0
    (deleted,) = admin.client.delete_records([ConfluentPartition(topic, 0, 4)]).values()
    assert deleted.result(WITHIN_S).low_watermark == 4
    brokers.recovered(brokers.kill(f"leader:{topic}/0"))
    asked = {ConfluentPartition(topic, 0): confluent.OffsetSpec.earliest()}
    (found,) = ask_admin(brokers.bootstrap, lambda client: client.list_offsets(asked)).values()
    assert found.offset == 4


def test_a_group_outlives_its_last_offset(brokers: Brokers, kafka_python: KafkaAdminClient) -> None:
    group = brokers.topic("orders", partitions=2)  # the topic's unique name serves as the group id
    partitions = [TopicPartition(group, number) for number in range(2)]
    consumer = Consumer({"bootstrap.servers": brokers.bootstrap, "group.id": group, "group.protocol": "consumer"})
    consumer.subscribe([group])
    while not consumer.assignment():
        consumer.poll(0.05)
    consumer.close()
    kafka_python.alter_group_offsets(group, dict.fromkeys(partitions, OffsetAndMetadata(0, "", -1)))
    assert kafka_python.delete_group_offsets(group, partitions) == dict.fromkeys(partitions, NoError)
    assert group in {listed["group_id"] for listed in kafka_python.list_groups()}


def test_settings_of_one_group(brokers: Brokers, admin: Admin) -> None:
    kind, group = confluent.ResourceType.GROUP, "shop/\u00fc 1"
    admin.alter(kind, group, consumer_session_timeout_ms="30000", consumer_heartbeat_interval_ms="15000")
    interval = admin.settings(kind, group)["consumer.heartbeat.interval.ms"]
    assert (interval.value, interval.source) == ("15000", confluent.ConfigSource.GROUP_CONFIG.value)
    assert admin.settings(kind, "other")["consumer.heartbeat.interval.ms"].is_default
    with pytest.raises(KafkaException, match=r"\(15000\) must be below consumer.session.timeout.ms \(10000\)"):
        admin.alter(kind, group, consumer_session_timeout_ms=None)
    with pytest.raises(KafkaException, match="share groups are not supported"):
        admin.alter(kind, group, share_auto_offset_reset="earliest")
    with pytest.raises(ClusterError, match="must be below"):
        brokers.configure("cluster", {"group.consumer.heartbeat.interval.ms": "10000"})
    assert admin.settings(kind, "other")["consumer.heartbeat.interval.ms"].value == "1000"


ACL = confluent.AclBinding(
    TOPIC,
    "orders",
    confluent.ResourcePatternType.LITERAL,
    "User:me",
    "*",
    confluent.AclOperation.READ,
    confluent.AclPermissionType.ALLOW,
)
MISTAKES: dict[str, tuple[str, Callable[[Admin, str], object]]] = {
    "a topic that does not exist": ("UNKNOWN_TOPIC_OR_PART", lambda a, t: a.alter(TOPIC, "none", retention_ms="1")),
    "an unknown setting": ("INVALID_CONFIG", lambda a, t: a.alter(TOPIC, t, retention="1")),
    "a value that is no number": ("INVALID_CONFIG", lambda a, t: a.alter(TOPIC, t, retention_ms="soon")),
    "a setting that has one value": ("INVALID_CONFIG", lambda a, t: a.alter(TOPIC, t, remote_storage_enable="true")),
    "fewer partitions": ("INVALID_PARTITIONS", lambda a, t: a.grow(t, 1)),
    "a replica on an unknown broker": ("INVALID_REPLICA_ASSIGNMENT", lambda a, t: a.grow(t, 3, [[9, 1, 2]])),
    "ACLs without an authorizer": ("SECURITY_DISABLED", lambda a, t: a.client.create_acls([ACL])[ACL].result(WITHIN_S)),
}


def test_invalid_requests_get_kafkas_error_codes(brokers: Brokers, admin: Admin) -> None:
    topic = brokers.topic("orders", partitions=2)
    answers = {}
    for mistake, (_, make) in MISTAKES.items():
        with pytest.raises(KafkaException) as caught:
            make(admin, topic)
        answers[mistake] = caught.value.args[0].name()
    assert answers == {mistake: code for mistake, (code, _) in MISTAKES.items()}
    admin.grow(topic, 5)
    assert len(brokers.view().topic(topic)) == 5


@pytest.mark.parametrize(("partitions", "replicas"), [(20_001, 1), (1, 300_000)])
async def test_an_oversized_reassignment_is_rejected_as_a_whole(partitions: int, replicas: int, brokers) -> None:
    async with connected(parse_bootstrap(brokers.aio.bootstrap)) as admin:
        with pytest.raises(our_errors.KafkaError, match="limited to 20,000 partitions and 1 MiB"):
            await admin.move({("orders", number): [1] * replicas for number in range(partitions)})
