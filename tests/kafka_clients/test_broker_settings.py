"""Broker settings that people copy from an embedded Kafka take effect, and related ones can be set one at a time."""

from contextlib import closing

import pytest
from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic
from kafka import KafkaConsumer, TopicPartition

from brokerdemo.common.errors import ClusterError
from brokerdemo.scenario import Brokers

from .client_process import PATIENCE_S
from .group_member import GroupMember

EMBEDDED = {
    "transaction.max.timeout.ms": 3_600_000,
    "transaction.state.log.replication.factor": 1,
    "transaction.state.log.min.isr": 1,
    "offsets.topic.replication.factor": 1,
    "group.min.session.timeout.ms": 100,
    "KAFKA_LOG_RETENTION_HOURS": 1,
    "KAFKA_NODE_ID": 1,
    "num.network.threads": 2,
    "delete.topic.enable": True,
}
pytestmark = pytest.mark.brokers(n=2, session_timeout="8s", settings=EMBEDDED, accept="no-effect")  # the node id


def test_settings_of_an_embedded_kafka_take_effect(brokers: Brokers, run_command) -> None:
    settings = {"bootstrap.servers": brokers.bootstrap, "transactional.id": "flink", "log_level": 0}
    Producer({**settings, "transaction.timeout.ms": 3_600_000}).init_transactions(30)
    with pytest.raises(KafkaException, match="INVALID_TRANSACTION_TIMEOUT"):
        Producer({**settings, "transaction.timeout.ms": 3_600_001}).init_transactions(30)
    (transactions,) = brokers.view().status["internal_topics"]
    assert {len(partition["replicas"]) for partition in transactions["partitions"]} == {1}
    assert run_command("--cluster", brokers.name, "config", "get", "topic:demo", "retention.ms").stdout == "3600000\n"


@pytest.mark.parametrize(("scope", "prefix"), [("cluster", "group."), ("group:shop", "")])
def test_group_timeouts_can_be_set_one_at_a_time(scope: str, prefix: str, brokers: Brokers, run_command) -> None:
    command = ("--cluster", brokers.name, "config", "set", scope)
    first = run_command(*command, f"{prefix}consumer.session.timeout.ms=600")
    assert (first.returncode, "the brokers use a shorter interval" in first.stderr) == (0, True), first.stderr
    assert brokers.view().status["config_rejected"] == []
    second = run_command(*command, f"{prefix}consumer.heartbeat.interval.ms=100")
    assert (second.returncode, second.stderr) == (0, "")


def test_a_running_cluster_takes_the_variables_of_a_container(brokers: Brokers, run_command) -> None:
    config = ("--cluster", brokers.name, "config")
    ran = run_command(*config, "set", "cluster", "KAFKA_NUM_PARTITIONS=3", "KAFKA_JMX_PORT=9999")
    warning, further_step = ran.stderr.splitlines()
    assert (ran.returncode, warning) == (0, "warning: these settings have no effect here: KAFKA_JMX_PORT")
    assert further_step.startswith("  num.partitions applies to new topics")
    assert run_command(*config, "get", "cluster", "KAFKA_NUM_PARTITIONS").stdout == "3\n"
    assert run_command(*config, "unset", "cluster", "KAFKA_NUM_PARTITIONS").returncode == 0
    assert run_command(*config, "get").stderr == ""


def test_no_event_has_the_value_of_a_secret(brokers: Brokers) -> None:
    with pytest.raises(ClusterError, match=r"ssl.key.password") as refused:
        brokers.configure("cluster", {"ssl.key.password": "hunter2"})
    brokers.aio._accepted = frozenset({"rejected"})
    assert brokers.configure("cluster", {"ssl.key.password": "hunter2"}).rejected
    assert "hunter2" not in f"{refused.value} {brokers.events()}"


def test_a_consumer_sees_the_protocols_and_assignors_of_the_cluster(brokers: Brokers) -> None:
    settings = {"bootstrap.servers": brokers.bootstrap, "log_level": 0}
    admin = AdminClient(settings)
    brokers.configure("cluster", {"group.consumer.assignors": "range"})
    with closing(GroupMember({**settings, "group.id": "ranges", "group.protocol": "consumer"})) as consumer:
        consumer.subscribe(["demo"])
        while not consumer.assignment():
            consumer.poll(0.1)
        assert admin.describe_consumer_groups(["ranges"])["ranges"].result().partition_assignor == "range"

    brokers.configure("cluster", {"group.coordinator.rebalance.protocols": "classic"})
    with closing(Consumer({**settings, "group.id": "refused", "group.protocol": "consumer"})) as consumer:
        consumer.subscribe(["demo"])
        assert "API version not supported" in consumer.poll(PATIENCE_S).error().str()


def test_a_topic_lists_a_setting_of_kafka_4_4_only_if_it_is_set(brokers: Brokers) -> None:
    admin = AdminClient({"bootstrap.servers": brokers.bootstrap, "log_level": 0})
    admin.create_topics([NewTopic("copy", 1, 1, config={"remote.copy.lag.ms": "0"})])["copy"].result()
    (described,) = admin.describe_configs([ConfigResource("topic", "copy")]).values()
    assert [name for name in described.result() if name.startswith("remote.copy.")] == ["remote.copy.lag.ms"]


def test_fetch_max_bytes_limits_a_response(brokers: Brokers) -> None:
    brokers.configure("cluster", {"fetch.max.bytes": 1024})
    producer = Producer({"bootstrap.servers": brokers.bootstrap, "log_level": 0})
    for _ in range(3):
        producer.produce("large", bytes(2000))
        assert producer.flush(PATIENCE_S) == 0
    with closing(KafkaConsumer(bootstrap_servers=brokers.bootstrap, auto_offset_reset="earliest")) as consumer:
        consumer.assign([TopicPartition("large", 0)])
        counts: list[int] = []
        while sum(counts) < 3:
            counts += map(len, consumer.poll(100).values())
    assert counts == [1, 1, 1]
