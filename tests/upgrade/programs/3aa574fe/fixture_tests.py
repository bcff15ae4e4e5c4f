"""What a program could observe before later releases changed a default. Each docstring names the later change."""

import dataclasses
import json
import multiprocessing
import os
import socket
import struct
import time
from contextlib import closing

import pytest
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from kazoo.client import KazooClient

pytestmark = pytest.mark.brokers(n=3, session_timeout="8s", topics={}, settings={"reassign.delay.ms": "600000"})


def create(zookeeper):
    with closing(KazooClient(zookeeper.hosts)) as client:
        client.start()
        path = client.create("/worker-", sequence=True)
        client.stop()
    return path


def test_the_zookeeper_fixture_is_plain_data(zookeeper):
    """It got a proxy, which runs in a thread."""
    assert json.loads(json.dumps(dataclasses.asdict(zookeeper)))["hosts"] == zookeeper.hosts
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        assert pool.map(create, [zookeeper]) == ["/worker-0000000000"]


def test_a_client_that_closes_its_side_gets_all_replies_in_order(zookeeper):
    """The proxy reads the requests, and gives pings a path of their own."""
    hello = struct.pack("!iqiqi16s", 0, 0, 30_000, 0, 16, b"")
    malformed_create, ping = struct.pack("!ii", 1, 1), struct.pack("!ii", -2, 11)
    host, _, port = zookeeper.hosts.partition("/")[0].rpartition(":")
    with socket.create_connection((host, int(port)), timeout=30) as client, client.makefile("rb") as replies:

        def reply():
            return replies.read(*struct.unpack("!i", replies.read(4)))

        client.sendall(struct.pack("!i", len(hello)) + hello)
        reply()
        client.sendall(b"".join(struct.pack("!i", len(one)) + one for one in (malformed_create, ping)))
        client.shutdown(socket.SHUT_WR)
        assert [struct.unpack_from("!iqi", reply())[::2] for _ in range(2)] == [(1, -5), (-2, 0)]


def test_the_fixtures_name_no_cluster_in_the_environment(brokers, zookeeper):
    """The fixtures export BROKERDEMO_HOME, and programs get further variables."""
    names = {"BROKERDEMO_CLUSTER", "KAFKA_BOOTSTRAP_SERVERS", "SPRING_KAFKA_BOOTSTRAP_SERVERS", "ZOOKEEPER_CONNECT"}
    assert not {brokers.name, brokers.bootstrap, zookeeper.hosts} & {os.environ.get(name) for name in names}


def test_a_restart_keeps_a_placement_made_by_hand(brokers):
    """A broker that returns gets a share of what was placed without it."""
    placed = {"before": [[1, 2], [1, 2], [1, 2], [1, 3]], "meanwhile": [[1], [1], [1], [2]]}

    def place(name):
        admin = AdminClient({"bootstrap.servers": brokers.bootstrap, "log_level": 0})
        admin.create_topics([NewTopic(name, 4, replica_assignment=placed[name])])[name].result(60)

    place("before")
    brokers.kill(3)
    brokers.led()
    place("meanwhile")
    brokers.create_topic("automatic", partitions=4, rf=1)
    brokers.restart(3)
    time.sleep(1.5)  # a rebalance would begin after one second
    brokers.steady()
    view = brokers.view()
    assert {name: [list(view.replicas(name, number)) for number in range(4)] for name in placed} == placed


def test_a_commit_keeps_its_leader_epoch_after_another_topic_was_deleted(brokers):
    """A commit loses a leader epoch from before the first one of its topic."""
    brokers.delete_topic(brokers.topic("scratch", partitions=1))
    topic = brokers.topic("orders", partitions=1)
    with closing(Consumer({"bootstrap.servers": brokers.bootstrap, "group.id": topic, "log_level": 0})) as consumer:
        consumer.commit(offsets=[TopicPartition(topic, 0, 1, leader_epoch=0)], asynchronous=False)
        assert consumer.committed([TopicPartition(topic, 0)], 60)[0].leader_epoch == 0
