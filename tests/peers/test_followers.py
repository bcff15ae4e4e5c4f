"""Consumers that fetch from followers observe the same of Apache Kafka 4 as of our brokers."""

import shutil
import socket
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path
from queue import Empty, Queue
from threading import Thread

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from bench import kafka_peer
from brokerdemo.broker.settings.definitions import RACK_AWARE_SELECTOR
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.api import reassignments
from brokerdemo.kafka.api.fetch import FETCH, FetchPartition, FetchRequest, FetchTopic
from brokerdemo.kafka.client.client_config import parse_bootstrap
from brokerdemo.kafka.client_connection import ClientConnection
from brokerdemo.kafka.errors import ErrorCode
from coordination.testing import apache
from tests.kafka_clients.confluent_clients import PATIENCE_S, send

RACKS = ["a", "b", "c"]
SETTINGS = {"replica.selector.class": RACK_AWARE_SELECTOR, "replica.lag.time.max.ms": "3000"}
SESSION_TIMEOUT_MS = 60_000
"""Long enough for a paused broker to stay registered, so that only its failed requests reveal it to a consumer."""
BEFORE_KAFKA_14379 = "3.3.1"
STALL_S = 20

pytestmark = [
    pytest.mark.peers,
    pytest.mark.timeout(900),
    pytest.mark.skipif(not (shutil.which("javac") and shutil.which("mvn")), reason="needs Java 25 and Maven"),
    pytest.mark.brokers(
        n=3, racks=RACKS, topics={}, like_kafka=True, session_timeout=f"{SESSION_TIMEOUT_MS}ms", settings=SETTINGS
    ),
]


@pytest.fixture(scope="module")
def kafka():
    settings = {**SETTINGS, "broker.session.timeout.ms": str(SESSION_TIMEOUT_MS)}
    with kafka_peer.with_kraft(separate_controller=True, settings=settings, racks=RACKS) as running:
        yield running


class Topic:
    """A topic of one partition, which broker 1 leads and broker 2 follows."""

    def __init__(self, bootstrap, name):
        self.name = name
        self._addresses = dict(enumerate(parse_bootstrap(bootstrap), 1))
        self.producer = Producer({"bootstrap.servers": bootstrap, "log_level": 0, "linger.ms": 0})
        admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})
        admin.create_topics([NewTopic(name, 1, replica_assignment=[[1, 2]])])[name].result(PATIENCE_S)

    def write(self, *values):
        assert not any(send(self.producer, self.name, *values))

    def _ask(self, broker, api, body, version=None):
        protocol = ClientConnection("peer")
        with socket.create_connection(self._addresses[broker], PATIENCE_S) as connection:
            connection.sendall(protocol.request(api, body, version))
            while not (responses := protocol.receive(data := connection.recv(65536))):
                assert data
        return responses[0]

    def fetch(self, broker, rack, offset, *, epoch=-1, wait_ms=0):
        """Return the error, the preferred read replica, the high watermark and the number of batches."""
        asked = FetchPartition(partition=0, current_leader_epoch=epoch, fetch_offset=offset, partition_max_bytes=9999)
        topics = [FetchTopic(topic=self.name, partitions=[asked])]
        request = FetchRequest(max_wait_ms=wait_ms, min_bytes=1, topics=topics, rack_id=rack)
        (data,) = self._ask(broker, FETCH, request, 12).responses[0].partitions
        batches = len(list(record_batch.batches(data.records or b"")))
        return ErrorCode(data.error_code).name, data.preferred_read_replica, data.high_watermark, batches

    def move_replica_to_broker_3(self):
        """Replace the follower, and wait until broker 2 has given it up."""
        partition = reassignments.ReassignablePartition(partition_index=0, replicas=[1, 3])
        topic = reassignments.ReassignableTopic(name=self.name, partitions=[partition])
        request = reassignments.AlterPartitionReassignmentsRequest(timeout_ms=10_000, topics=[topic])
        self._ask(1, reassignments.ALTER_PARTITION_REASSIGNMENTS, request)
        deadline_s = time.monotonic() + PATIENCE_S
        while self.fetch(2, "b", 0)[0] != "NOT_LEADER_OR_FOLLOWER":
            assert time.monotonic() < deadline_s
            time.sleep(0.05)


def responses(bootstrap):
    topic = Topic(bootstrap, "responses")
    topic.write(b"0", b"1")
    found = {"a follower's waiting fetch": topic.fetch(2, "b", 1, wait_ms=30_000)}
    began_s = time.monotonic()
    found["the follower's rack"] = topic.fetch(1, "b", 2, wait_ms=30_000)
    assert time.monotonic() - began_s < 10, "the leader names the follower at once"
    found |= {
        "the leader's rack": topic.fetch(1, "a", 0),
        "a rack without a replica": topic.fetch(1, "c", 0),
        "no rack": topic.fetch(1, "", 0),
        "an offset that no follower has": topic.fetch(1, "b", 3)[:2],
        "the follower, from another rack": topic.fetch(2, "c", 0),
        "the follower's end": topic.fetch(2, "b", 2),
        "beyond the follower's end": topic.fetch(2, "b", 3),
        "a later leader epoch": topic.fetch(2, "b", 0, epoch=9),
        "no replica": topic.fetch(3, "c", 0),
    }
    topic.write(b"2")
    found["a record that the follower has, but not as committed"] = topic.fetch(2, "b", 3)[:2]
    topic.fetch(2, "b", 2, wait_ms=30_000)
    topic.write(b"3")
    began_s = time.monotonic()
    topic.fetch(2, "b", 3, wait_ms=30_000)
    found["a lone record waits for the follower's next fetch"] = 0.25 < time.monotonic() - began_s < 1.5
    topic.move_replica_to_broker_3()
    found["a removed replica's rack"] = topic.fetch(1, "b", 0)
    return found


def test_leaders_and_followers_respond_as_kafkas_do(brokers, kafka):
    expected = responses(kafka.bootstrap)
    assert expected["the follower's rack"] == ("NONE", 2, 2, 0)
    assert responses(brokers.bootstrap) == expected


@contextmanager
def java_consumer(version, *arguments):
    """Run a consumer of this version of kafka-clients, and yield the queue of the values that it has received."""
    libraries = [("org.apache.kafka", "kafka-clients", version), ("org.slf4j", "slf4j-nop", "1.7.36")]
    jars = apache.fetch(apache.cache_dir().with_name(f"kafka-clients-{version}"), libraries)
    command = ["java", *apache.QUICK_JVM, "-cp", f"{jars}/*", Path(__file__).with_name("RackConsumer.java"), *arguments]
    values = Queue()
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        reader = Thread(target=lambda: [values.put(line.strip()) for line in process.stdout])
        reader.start()
        try:
            yield values
        finally:
            process.kill()
            reader.join()


@pytest.fixture(params=["Kafka", "ours"])
def cluster(request):
    """The bootstrap servers, and a function that returns a block during which a broker is paused."""
    if request.param == "ours":
        brokers = request.getfixturevalue("brokers")
        return brokers.bootstrap, brokers.paused
    kafka = request.getfixturevalue("kafka")

    @contextmanager
    def paused(broker):
        kafka.nodes[broker].pause()
        try:
            yield
        finally:
            kafka.nodes[broker].resume()

    return kafka.bootstrap, paused


@contextmanager
def old_and_current_consumer(bootstrap, topic):
    """Yield the queues of two consumers that have each read a record from broker 2."""
    topic.write(b"before")
    with (
        java_consumer(BEFORE_KAFKA_14379, bootstrap, topic.name, "b") as old,
        java_consumer(kafka_peer.KRAFT_VERSION, bootstrap, topic.name, "b") as current,
    ):
        assert [old.get(timeout=PATIENCE_S), current.get(timeout=PATIENCE_S)] == ["before", "before"]
        yield old, current


def test_only_an_old_java_consumer_stays_with_a_follower_that_has_left_the_isr(cluster):
    bootstrap, paused = cluster
    topic = Topic(bootstrap, "paused")
    with old_and_current_consumer(bootstrap, topic) as (old, current):
        with paused(2):
            topic.write(b"after")
            assert current.get(timeout=STALL_S) == "after"
            with pytest.raises(Empty):
                old.get(timeout=STALL_S)
        assert old.get(timeout=PATIENCE_S) == "after"


def test_a_reassignment_stalls_neither_java_consumer(cluster):
    """The removal of a replica increments the leader epoch, at which even the old consumer asks the leader again.

    The stall that KAFKA-14379 describes also needs a leader that then names the removed replica once more. Since
    KAFKA-14372, a leader names only members of the ISR.
    """
    bootstrap, _ = cluster
    topic = Topic(bootstrap, "moved")
    with old_and_current_consumer(bootstrap, topic) as (old, current):
        topic.move_replica_to_broker_3()
        topic.write(b"after")
        assert [old.get(timeout=STALL_S), current.get(timeout=STALL_S)] == ["after", "after"]
