"""A Java application observes the same of Apache Kafka 4 as of a cluster with `kafka_version=4`."""

import shutil
import subprocess
from pathlib import Path

import pytest

from bench import kafka_peer
from coordination.testing import apache
from coordination.testing.process import Process

PROGRAM = Path(__file__).with_name("Transactions.java")

pytestmark = [
    pytest.mark.peers,
    pytest.mark.timeout(900),
    pytest.mark.skipif(not (shutil.which("javac") and shutil.which("mvn")), reason="needs Java 25 and Maven"),
]


def java(*arguments):
    return [
        "java",
        *apache.QUICK_JVM,
        "-Xmx512m",
        "-cp",
        kafka_peer.class_path(kafka_peer.KRAFT_VERSION),
        *map(str, arguments),
    ]


@pytest.fixture
def kafka(tmp_path):
    """The address of one Kafka broker in KRaft mode."""
    address, controller = (f"127.0.0.1:{port}" for port in apache.free_ports(2))
    settings = {
        "process.roles": "broker,controller",
        "node.id": 1,
        "controller.quorum.voters": f"1@{controller}",
        "controller.listener.names": "CONTROLLER",
        "listeners": f"PLAINTEXT://{address},CONTROLLER://{controller}",
        "log.dirs": tmp_path / "kafka",
        "log.cleaner.enable": "false",
        "offsets.topic.num.partitions": 1,
        "offsets.topic.replication.factor": 1,
        "transaction.abort.timed.out.transaction.cleanup.interval.ms": 200,
        "transaction.state.log.min.isr": 1,
        "transaction.state.log.num.partitions": 1,
        "transaction.state.log.replication.factor": 1,
    }
    file = tmp_path / "server.properties"
    file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    subprocess.run(java("kafka.tools.StorageTool", "format", "-t", "A" * 21 + "g", "-c", file), check=True)
    broker = Process(java("kafka.Kafka", file), tmp_path / "broker.out")
    broker.start()
    try:
        yield address
    finally:
        broker.kill()


def observations(bootstrap):
    done = subprocess.run(java(PROGRAM, bootstrap), capture_output=True, text=True, timeout=400)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.splitlines()


@pytest.mark.brokers(n=1, topics={}, session_timeout="10s", kafka_version=4)
def test_commits_aborts_timeouts_fencing_and_epochs_are_as_on_kafka(brokers, kafka):
    expected = observations(kafka)
    assert "timeout-send read: [2:r3] of [0:r1, 2:r3]" in expected
    assert observations(brokers.bootstrap) == expected
