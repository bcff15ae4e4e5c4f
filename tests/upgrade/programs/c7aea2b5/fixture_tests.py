"""Services, ZooKeeper faults, errors that describe a state, and the share of a broker that returns."""

import sys
from contextlib import closing

import pytest
from confluent_kafka import Consumer, KafkaException, Producer
from kazoo.client import KazooClient

pytestmark = pytest.mark.brokers(n=3, session_timeout="8s", topics={}, settings={"reassign.delay.ms": "600000"})


def test_a_service_is_started_and_killed(brokers, tmp_path):
    (tmp_path / "shop.py").write_text("import signal, sys\nprint(sys.argv[1], flush=True)\nsignal.pause()\n")
    service = brokers.service([sys.executable, tmp_path / "shop.py", "{bootstrap}"])
    brokers.until(lambda: service.output.endswith("\n"), within="60s")
    assert (service.output.strip(), service.exit_code) == (brokers.bootstrap, None)
    service.kill()
    assert service.exit_code == -9


def test_a_lost_reply_repeats_a_create(zookeeper):
    with closing(KazooClient(zookeeper.hosts)) as client:
        client.start()
        with zookeeper.on("create", path="/job-*").drop_reply() as fault:
            client.retry(client.create, "/job-", sequence=True)
        assert (fault.struck, fault.seen["create"], len(client.get_children("/"))) == (1, 2, 2)
        zookeeper.expire(client)
        client.stop()


def test_a_consumer_meets_a_new_leader_and_a_rebalance(brokers):
    topic, cluster = brokers.topic("orders", partitions=1), {"bootstrap.servers": brokers.bootstrap, "log_level": 0}
    producer, leader = Producer(cluster), brokers.leader(topic, 0)
    producer.produce(topic, b"order")
    assert producer.flush(60) == 0
    settings = {"group.id": topic, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    with closing(Consumer(cluster | settings)) as consumer:
        consumer.subscribe([topic])
        with brokers.on("Fetch", topic=topic).error("FENCED_LEADER_EPOCH"):
            order = consumer.poll(60)
        assert brokers.leader(topic, 0) != leader
        with brokers.on("OffsetCommit").error("REBALANCE_IN_PROGRESS"), pytest.raises(KafkaException):
            consumer.commit(order, asynchronous=False)


def test_a_broker_gets_a_share_of_a_topic_that_it_has_missed(brokers):
    brokers.topic("before", partitions=3)
    brokers.kill(3)
    brokers.led()
    topic = brokers.topic("meanwhile", partitions=6, rf=1)
    brokers.restart(3)
    brokers.until(lambda view: sum(view.replicas(topic, number) == (3,) for number in range(6)) == 2, within="60s")
