"""A fault's report names the commits that a coordinator has acknowledged and lost."""

from contextlib import nullcontext

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from brokerdemo.common.internal_topics import TRANSACTIONS_TOPIC, partition_of
from brokerdemo.observe.statements import answers
from brokerdemo.observe.statements import types as t

ONE_COPY = {
    "offsets.topic.replication.factor": "1",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.replication.factor": "1",
    "transaction.state.log.min.isr": "1",
    "reassign.delay.ms": "-1",
}
PATIENCE_S = 60
pytestmark = pytest.mark.brokers(n=2, session_timeout="8s", topics={"orders": (2, 1)}, settings=ONE_COPY)


def losses_in(brokers, fault):
    results = answers.answers([brokers.timeline(fault.id)])
    return [result for result in results if isinstance(result, t.OffsetsLost | t.TransactionLost | t.NoLoss)]


def test_a_group_loses_its_offsets_with_their_only_disk_but_not_in_a_crash(brokers):
    consumer = Consumer({"bootstrap.servers": brokers.bootstrap, "group.id": "indexer", "log_level": 0})
    consumer.commit(offsets=[TopicPartition("orders", 0, 0)], asynchronous=False)
    consumer.close()
    crash = brokers.kill("coordinator:indexer")
    brokers.heal()
    assert losses_in(brokers, crash) == [t.NoLoss.FINAL]

    fault = brokers.kill("coordinator:indexer", lose_disk=True)
    brokers.event("commits_lost", since=fault.seq)
    assert t.OffsetsLost(("indexer",)) in losses_in(brokers, fault)


@pytest.mark.long
@pytest.mark.parametrize("has_marker", [False, True])
def test_a_commit_is_lost_with_its_coordinators_log_unless_its_marker_is_written(brokers, has_marker):
    producer = Producer({"bootstrap.servers": brokers.bootstrap, "transactional.id": "pay", "log_level": 0})
    producer.init_transactions(PATIENCE_S)
    states = producer.list_topics(TRANSACTIONS_TOPIC, PATIENCE_S).topics[TRANSACTIONS_TOPIC].partitions
    coordinator = states[partition_of("pay", len(states))].leader
    elsewhere = next(number for number in range(2) if brokers.leader("orders", number) != coordinator)
    producer.begin_transaction()
    producer.produce("orders", b"paid", partition=elsewhere)
    assert producer.flush(PATIENCE_S) == 0
    with nullcontext() if has_marker else brokers.cut(1, 2):
        producer.commit_transaction(PATIENCE_S)
        if has_marker:
            producer.begin_transaction()  # the coordinator lets it begin once the markers are written
            producer.produce("orders", b"open", partition=elsewhere)
            assert producer.flush(PATIENCE_S) == 0
        fault = brokers.kill(coordinator, power_cut=True)
    brokers.heal()
    assert losses_in(brokers, fault) == [t.NoLoss.FINAL if has_marker else t.TransactionLost(1)]


@pytest.mark.long
@pytest.mark.parametrize("is_committed", [False, True])
def test_the_offsets_of_a_transaction_are_lost_only_if_it_was_committed(brokers, is_committed):
    client = {"bootstrap.servers": brokers.bootstrap, "log_level": 0}
    producer, consumer = Producer({**client, "transactional.id": "pay"}), Consumer({**client, "group.id": "indexer"})
    producer.init_transactions(PATIENCE_S)
    producer.begin_transaction()
    producer.send_offsets_to_transaction([TopicPartition("orders", 0, 0)], consumer.consumer_group_metadata())
    (producer.commit_transaction if is_committed else producer.abort_transaction)(PATIENCE_S)
    consumer.committed([TopicPartition("orders", 0)], PATIENCE_S)  # it waits for the marker
    consumer.close()

    fault = brokers.kill("coordinator:indexer", lose_disk=True)
    brokers.heal()
    assert (t.OffsetsLost(("indexer",)) in losses_in(brokers, fault)) == is_committed
