"""The defaults that `kafka_version=4` chooses, and how brokers describe themselves."""

import time

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, ConfigResource

from brokerdemo.cluster.control_socket.client import ControlClient

pytestmark = pytest.mark.brokers(n=1, session_timeout="8s", topics={"orders": (1, 1)}, kafka_version=4)
PATIENCE_S = 30


def test_a_timestamp_far_ahead_is_rejected(brokers):
    producer, errors = Producer({"bootstrap.servers": brokers.bootstrap, "log_level": 0}), []
    for ahead_s in (3500, 3700):
        timestamp = int((time.time() + ahead_s) * 1000)
        producer.produce("orders", b"x", timestamp=timestamp, on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(PATIENCE_S) == 0
    assert [error and error.name() for error in errors] == [None, "INVALID_TIMESTAMP"]


def test_config_set_names_every_setting_that_it_rejects(brokers, run_command):
    config = ("--cluster", brokers.name, "config")
    assert run_command(*config, "get", "cluster", "transaction.version").stdout == "2\n"
    ran = run_command(*config, "set", "cluster", "log.segment.bytes=1000", "max.connections=5", "colour=red")
    assert ran.returncode == 2
    for reason in ("Kafka 4 requires at least 1048576", "is not supported", "there is no such setting"):
        assert reason in " ".join(ran.stderr.split())


def test_a_single_broker_reports_replica_counts_that_it_can_meet(brokers):
    admin = AdminClient({"bootstrap.servers": brokers.bootstrap, "log_level": 0})
    for resource in (ConfigResource("broker", "1"), ConfigResource("topic", "orders")):
        assert admin.describe_configs([resource])[resource].result(PATIENCE_S)["min.insync.replicas"].value == "1"
    assert admin.describe_user_scram_credentials().result(PATIENCE_S) == {}


def test_the_built_in_load_creates_its_topic_within_the_limits(brokers):
    cluster = ControlClient.find(brokers.name)
    cluster.call("load", rate_per_s=20)
    assert cluster.call("status")["prober"] is not None
    cluster.call("load", rate_per_s=0)
