"""What clients and tests see of a cluster with `like_kafka=True`. A short session timeout keeps the failovers quick."""

import pytest
import trio
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType

from brokerdemo.kafka.client.client_config import parse_bootstrap
from brokerdemo.kafka.client.connection import Connections
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.pytest_plugin.session import IN_USE

pytestmark = pytest.mark.brokers(
    n=3,
    like_kafka=True,
    session_timeout="2s",
    topics={"orders": (1, 2)},
    settings={"offsets.topic.num.partitions": "1"},
)
PATIENCE_S = 30


async def test_a_topic_that_is_created_automatically_is_unknown_at_first_and_has_one_replica(brokers):
    async with trio.open_nursery() as nursery:
        connections = Connections(parse_bootstrap(brokers.aio.bootstrap)[:1], "shop", nursery)
        first, second = [(await connections.metadata("new", create=True)).topics[0] for _ in range(2)]
        nursery.cancel_scope.cancel()
    assert first.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    assert first.partitions == []
    assert [len(partition.replica_nodes) for partition in second.partitions] == [1]


def test_groups_have_the_lower_bounds_of_kafka(brokers):
    client = {"bootstrap.servers": brokers.bootstrap, "log_level": 0}
    consumer = Consumer({**client, "group.id": "shop", "session.timeout.ms": 5999})
    consumer.subscribe(["orders"])
    error = consumer.poll(PATIENCE_S).error()
    consumer.close()
    assert error.code() == KafkaError.INVALID_SESSION_TIMEOUT
    assert len(brokers.isr("__consumer_offsets", 0)) == 3

    admin = AdminClient(client)
    entry = ConfigEntry("consumer.session.timeout.ms", "44999", incremental_operation=AlterConfigOpType.SET)
    group = ConfigResource(ResourceType.GROUP, "shop", incremental_configs=[entry])
    with pytest.raises(KafkaException, match=r"group\.consumer\.min\.session\.timeout\.ms"):
        admin.incremental_alter_configs([group])[group].result(PATIENCE_S)


def test_a_killed_leader_is_replaced_after_its_session_and_keeps_its_replica(brokers):
    fault = brokers.kill("leader:orders/0")
    with pytest.raises(AssertionError, match="waited 100ms"):
        brokers.writable(fault, within="100ms")
    recovery = brokers.writable(fault)
    assert recovery.detected_by == "session_timeout"
    assert brokers.view().status["replica_moves_due"] == []


def test_a_quick_restart_does_not_shorten_the_outage(brokers):
    fault = brokers.kill("leader:orders/0")
    brokers.heal()
    assert not brokers.event("broker_registered", since=fault.seq, broker=fault.target)["replaced"]


def test_the_cleanup_does_not_wait_for_a_session(brokers, request):
    brokers.configure("cluster", {"session.timeout.ms": "30000"})
    brokers.event("session_timeout_changed", broker=brokers.controller)
    fault = brokers.kill("controller")
    assert request.node.stash[IN_USE].clean_up() == ""
    assert brokers.event("broker_registered", since=fault.seq, broker=fault.target)["replaced"]


@pytest.mark.brokers(n=3, like_kafka=True, session_timeout="2s", topics={"orders": (1, 2)})
def test_a_partition_waits_for_an_eligible_replica_and_not_for_its_killed_leader(brokers):
    brokers.configure("topic:orders", {"min.insync.replicas": "2"})
    leader = brokers.leader("orders", 0)
    (follower,) = set(brokers.isr("orders", 0)) - {leader}
    fault = brokers.kill(follower, signal="TERM")
    brokers.event("isr_changed", since=fault.seq, topic="orders", isr=[leader])
    fault = brokers.kill(leader)
    both = sorted([leader, follower])
    offline = brokers.event("partition_offline", since=fault.seq, topic="orders", waiting_for=both)

    brokers.restart(leader)
    brokers.event("partition_offline", since=fault.seq, topic="orders", waiting_for=[follower])
    (orders,) = brokers.view().status["topics"]
    assert orders["partitions"][0]["waiting_for"] == [follower]
    assert orders["partitions"][0]["last_leader"] == leader
    assert "last_leader_damage" not in orders["partitions"][0]

    brokers.restart(follower)
    assert brokers.event("leader_started", since=offline["seq"], topic="orders")["broker"] == follower


@pytest.mark.long
def test_the_records_that_a_last_leader_without_its_disk_takes_with_it_are_reported(brokers):
    producer = Producer({"bootstrap.servers": brokers.bootstrap, "acks": "all", "log_level": 0})
    for number in range(5):
        producer.produce("orders", str(number), partition=0)
    assert producer.flush(PATIENCE_S) == 0
    leader = brokers.leader("orders", 0)
    (follower,) = set(brokers.isr("orders", 0)) - {leader}
    brokers.event("isr_changed", since=brokers.terminate(follower).seq, topic="orders", isr=[leader])
    fault = brokers.kill(leader, lose_disk=True)
    brokers.restart(f"{leader},{follower}")

    (given_up,) = brokers.event("records_given_up", since=fault.seq, elected="orders/0")["records"]
    (lost,) = brokers.event("records_lost", since=fault.seq)["records"]
    assert (given_up["first"], given_up["last"]) == (lost["first"], lost["last"]) == (0, 4)
