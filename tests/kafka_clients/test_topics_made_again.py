"""Committed offsets and transactions of real clients, mainly when a topic is deleted and recreated."""

import time
from typing import Any

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import NewTopic

from brokerdemo.common.internal_topics import OFFSETS_TOPIC
from brokerdemo.scenario import Brokers

from .client_process import PATIENCE_S
from .group_setup import group_in_partition_0
from .transient_errors import ask, ask_admin

pytestmark = pytest.mark.brokers(n=3, session_timeout="8s", topics={})


def make_again(brokers: Brokers, topic: str, partitions: int) -> None:
    """Delete a topic, and create it again as soon as the deletion is complete."""
    ask_admin(brokers.bootstrap, lambda admin: admin.delete_topics([topic]))
    new = [NewTopic(topic, partitions, 2)]  # one of three brokers may be cut off
    ask_admin(brokers.bootstrap, lambda admin: admin.create_topics(new), also=[KafkaError.TOPIC_ALREADY_EXISTS])


def group_of(brokers: Brokers, topic: str) -> Consumer:
    """Return a consumer that commits offsets for a group without joining it."""
    settings = {"bootstrap.servers": brokers.bootstrap, "group.id": group_in_partition_0(topic), "log_level": 0}
    return Consumer({**settings, "enable.auto.commit": False})


def committed(group: Consumer, topic: str) -> int:
    (found,) = ask(lambda: group.committed([TopicPartition(topic, 0)], PATIENCE_S))
    offset: int = found.offset
    return offset


def commit(group: Consumer, topic: str, offset: int) -> None:
    """Commit an offset as soon as the coordinator knows the topic."""
    offsets = [TopicPartition(topic, 0, offset)]
    ask(lambda: group.commit(offsets=offsets, asynchronous=False), also=[KafkaError.UNKNOWN_TOPIC_OR_PART])


@pytest.mark.long
@pytest.mark.brokers(n=3, session_timeout="1500ms", topics={})
def test_a_commit_applies_to_the_recreated_topic(brokers: Brokers) -> None:
    """The group coordinator is cut off, so it is the last to learn that the topic was recreated."""
    topic = brokers.topic("orders", partitions=1)
    group = group_of(brokers, topic)
    commit(group, topic, 3)
    with brokers.cut(f"leader:{OFFSETS_TOPIC}/0", "coordination"):
        make_again(brokers, topic, 1)
        commit(group, topic, 5)
    brokers.steady()
    assert committed(group, topic) == 5
    make_again(brokers, topic, 1)
    assert committed(group, topic) < 0, "nothing was committed in this one"
    group.close()


def test_a_transaction_commits_although_its_partition_was_deleted(brokers: Brokers) -> None:
    stays, goes = brokers.topic("stays", partitions=1), brokers.topic("goes", partitions=4)
    settings = {"bootstrap.servers": brokers.bootstrap, "transactional.id": stays, "log_level": 0}
    producer = Producer(settings)
    producer.init_transactions(PATIENCE_S)
    producer.begin_transaction()
    producer.produce(stays, b"1", partition=0)
    producer.produce(goes, b"1", partition=3)
    producer.flush(PATIENCE_S)
    make_again(brokers, goes, 1)
    producer.commit_transaction(PATIENCE_S)
    successor = Producer(settings)
    successor.init_transactions(PATIENCE_S)
    successor.begin_transaction()
    successor.produce(stays, b"2", partition=0)
    successor.commit_transaction(PATIENCE_S)


def test_a_later_plain_commit_wins_over_a_transactional_one(brokers: Brokers) -> None:
    topic = brokers.topic("orders", partitions=1)
    group = group_of(brokers, topic)
    producer = Producer({"bootstrap.servers": brokers.bootstrap, "transactional.id": topic, "log_level": 0})
    producer.init_transactions(PATIENCE_S)
    producer.begin_transaction()
    offsets = [TopicPartition(topic, 0, 5)]
    producer.send_offsets_to_transaction(offsets, group.consumer_group_metadata(), PATIENCE_S)
    commit(group, topic, 7)
    producer.commit_transaction(PATIENCE_S)
    assert committed(group, topic) == 7
    group.close()


def test_consume_with_a_group_resumes_after_the_last_printed_record(brokers: Brokers, run_command: Any) -> None:
    topic = brokers.topic("orders", partitions=1)
    producer = Producer({"bootstrap.servers": brokers.bootstrap, "log_level": 0})
    for number in range(12):
        producer.produce(topic, b"%d" % number, partition=0)
    assert producer.flush(PATIENCE_S) == 0
    command = ["consume", topic, "-b", brokers.bootstrap, "-g", topic, "-c", "4"]
    printed = [run_command(*command).stdout.split() for _ in range(3)]
    assert printed == [[str(number) for number in range(first, first + 4)] for first in (0, 4, 8)]


def test_leader_epoch_0_is_rejected_only_until_a_member_of_the_deleted_topic_has_rebalanced(brokers: Brokers) -> None:
    """sarama sends leader epoch 0 whatever the partition's epoch is."""
    topic, other = brokers.topic("orders", partitions=1), brokers.topic("other", partitions=1)
    settings = {"bootstrap.servers": brokers.bootstrap, "group.id": other, "heartbeat.interval.ms": 100, "log_level": 0}
    member, outsider, assignments = Consumer(settings), group_of(brokers, topic), []

    def wait_for_assignments(count: int) -> None:
        deadline = time.monotonic() + PATIENCE_S
        while len(assignments) < count:
            assert time.monotonic() < deadline
            member.poll(0.05)

    def commit_in_epoch_0(consumer: Consumer) -> None:
        consumer.commit(offsets=[TopicPartition(topic, 0, 5, leader_epoch=0)], asynchronous=False)

    member.subscribe([other], on_assign=lambda _consumer, partitions: assignments.append(partitions))
    wait_for_assignments(1)
    make_again(brokers, topic, 1)
    commit_in_epoch_0(outsider)
    (stored,) = outsider.committed([TopicPartition(topic, 0)], PATIENCE_S)
    assert (stored.offset, stored.leader_epoch) == (5, None)
    with pytest.raises(KafkaException, match="UNKNOWN_TOPIC_OR_PART"):
        commit_in_epoch_0(member)
    wait_for_assignments(2)
    commit_in_epoch_0(member)
    member.close()
    outsider.close()
