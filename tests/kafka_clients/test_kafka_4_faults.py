"""The request faults of Kafka 4's protocols: version 2 of transactions, and the consumer protocol of groups."""

import json
from contextlib import closing

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException

from brokerdemo.kafka.api.group_offsets import OFFSET_FETCH, OffsetFetchRequest, OffsetFetchRequestGroup
from brokerdemo.scenario import NotStruck
from tests.kafka_clients.committed import committed_offsets
from tests.simulation.clients.client import error_of

from .confluent_clients import PATIENCE_S, addresses, consumer, producer, send, stored
from .transient_errors import ask
from .v2_producer import V2Producer, exchange

pytestmark = pytest.mark.brokers(n=2, session_timeout="8s", topics={}, kafka_version=4)


def results(brokers, topic):
    """Return the committed values of a topic, and the committed offsets of the group that has the topic's name."""
    return sorted(stored(brokers, topic)), brokers._run(lambda: committed_offsets(addresses(brokers), topic))


@pytest.mark.parametrize(
    ("request_name", "nth", "errors"),
    [
        # The partitions have different leaders, so one of these two must ask a coordinator on another broker.
        ("Produce", 2, ["NONE", *["INVALID_PRODUCER_EPOCH"] * 3]),
        ("Produce", 3, ["NONE", "NONE", *["INVALID_PRODUCER_EPOCH"] * 2]),
        ("TxnOffsetCommit", 1, ["NONE", "NONE", "NONE", "INVALID_PRODUCER_EPOCH"]),
        ("EndTxn", 1, ["NONE"] * 4),
    ],
)
def test_a_producer_whose_transaction_expired_aborts_and_continues(brokers, request_name, nth, errors):
    topic = brokers.topic("orders", partitions=2)
    assert brokers.leader(topic, 0) != brokers.leader(topic, 1)
    client = V2Producer(brokers.bootstrap, topic)
    with brokers.on(request_name, nth=nth).expire():
        written = [client.send(topic, b"expired", partition) for partition in (0, 1, 0)]
        assert [*written, client.send_offset(topic, topic, 5)] == errors
        assert client.end(commits=True) == "INVALID_TXN_STATE"
    assert [client.end(commits=False), client.send(topic, b"next"), client.end(commits=True)] == ["NONE"] * 3
    brokers.until(lambda: results(brokers, topic) == ([b"next"], {}), within="60s")


@pytest.mark.parametrize("request_name", ["Produce", "TxnOffsetCommit"])
def test_a_write_that_met_concurrent_transactions_is_retried(brokers, request_name):
    topic = brokers.topic("orders", partitions=1)
    client = V2Producer(brokers.bootstrap, topic)
    client.retried.clear()
    with brokers.on(request_name).error("CONCURRENT_TRANSACTIONS"):
        assert [client.send(topic, b"a"), client.send_offset(topic, topic, 5)] == ["NONE"] * 2
    assert "CONCURRENT_TRANSACTIONS" in client.retried
    assert client.end(commits=True) == "NONE"
    brokers.until(lambda: results(brokers, topic) == ([b"a"], {(topic, 0): 5}), within="60s")


def test_a_fault_of_version_2_spares_a_producer_with_version_1(brokers):
    topic = brokers.topic("orders", partitions=1)
    client = producer(brokers, **{"transactional.id": topic})
    client.init_transactions(PATIENCE_S)
    client.begin_transaction()
    with pytest.raises(NotStruck, match="needs version 2 of the transaction protocol"), brokers.on("Produce").expire():
        assert send(client, topic, b"a") == [None]
    client.commit_transaction(PATIENCE_S)


def test_a_stale_member_epoch_comes_with_a_new_group_epoch(brokers, run_command):
    topic = brokers.topic("orders", partitions=1)
    send(producer(brokers), topic, b"a")

    def group():
        return json.loads(run_command("--cluster", brokers.name, "groups", "describe", topic, "--json").stdout)

    settings = {"group.id": topic, "group.protocol": "consumer", "auto.offset.reset": "earliest", "log_level": 0}
    with closing(Consumer({"bootstrap.servers": brokers.bootstrap, "enable.auto.commit": False, **settings})) as member:
        member.subscribe([topic])
        order, epoch = member.poll(PATIENCE_S), group()["epoch"]
        with brokers.on("OffsetCommit").error("STALE_MEMBER_EPOCH"), pytest.raises(KafkaException, match="STALE"):
            member.commit(order, asynchronous=False)
        assert group()["epoch"] == epoch + 1
        assert results(brokers, topic) == ([b"a"], {})

        # The member learns its new epoch with the next heartbeat.
        assert ask(lambda: member.commit(order, asynchronous=False), also=[KafkaError.STALE_MEMBER_EPOCH])

        # Unlike the Java client, librdkafka does not name the member in OffsetFetch.
        sender = OffsetFetchRequestGroup(group_id=topic, member_id=member.memberid(), member_epoch=epoch + 1, topics=[])
        request = OffsetFetchRequest(groups=[sender])
        with brokers.on("OffsetFetch").error("STALE_MEMBER_EPOCH"):
            responses = [exchange(address, OFFSET_FETCH, request) for address in addresses(brokers)]
        assert {error_of(response).name for response in responses} == {"NOT_COORDINATOR", "STALE_MEMBER_EPOCH"}
        assert group()["epoch"] == epoch + 2


def test_a_member_of_a_classic_group_gets_no_stale_member_epoch(brokers):
    topic = brokers.topic("orders", partitions=1)
    send(producer(brokers), topic, b"a")
    with consumer(brokers, topic) as member:
        order = member.poll(PATIENCE_S)
        with (
            pytest.raises(NotStruck, match=r"needs a member with group\.protocol=consumer"),
            brokers.on("OffsetCommit").error("STALE_MEMBER_EPOCH"),
        ):
            member.commit(order, asynchronous=False)
