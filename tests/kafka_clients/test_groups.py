"""Stock consumer groups on a real cluster: they miss no record when brokers or members are killed."""

import itertools
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec

from brokerdemo.common.internal_topics import OFFSETS_TOPIC
from brokerdemo.scenario import Brokers
from tests.kafka_clients.group_setup import PARTITIONS, PAUSE_S, Source, group_in_partition_0

from .client_process import PATIENCE_S, ClientProcess
from .members import CLIENTS, HEARTBEAT_MS, SESSION_TIMEOUT_MS
from .transient_errors import ask, ask_admin

RECORDS_BETWEEN = 16

pytestmark = pytest.mark.brokers(n=3, session_timeout="8s", topics={})


class Member(ClientProcess):
    """A consumer subprocess, and the values that it has received."""

    def __init__(self, client: str, bootstrap: str, topic: str, group: str) -> None:
        self.values: set[int] = set()
        super().__init__("members", client, bootstrap, topic, group)

    def take(self, line: bytes) -> None:
        self.values.add(int(line))


class Groups:
    """One consumer group of two members for each client library. All groups have the same coordinator."""

    def __init__(self, brokers: Brokers) -> None:
        self.bootstrap = brokers.bootstrap
        self.topic = brokers.topic("orders", partitions=PARTITIONS)
        self.source = Source(self.bootstrap, self.topic)
        self.names = {client: group_in_partition_0(f"{client}-{self.topic}") for client in CLIENTS}
        self.members = {client: [self.member(client), self.member(client)] for client in CLIENTS}

    def member(self, client: str) -> Member:
        return Member(client, self.bootstrap, self.topic, self.names[client])

    def read_everything(self, what: str, *, more: int = RECORDS_BETWEEN) -> None:
        """Wait until every group has received all records sent so far, and the next `more` records."""
        wanted = set(range(self.source.sent + more))
        deadline = time.monotonic() + PATIENCE_S
        for client, members in self.members.items():
            while missing := wanted.difference(*(member.values for member in members)):
                assert time.monotonic() < deadline, f"{client} {what}: {len(missing)} missing: {sorted(missing)[:9]}"
                time.sleep(PAUSE_S)


@contextmanager
def groups(brokers: Brokers) -> Iterator[Groups]:
    running = Groups(brokers)
    try:
        running.read_everything("at first")
        yield running
        running.source.finish()
        assert running.source.unsent == 0
        running.read_everything("at the end", more=0)
    finally:
        running.source.finish()
        for member in itertools.chain(*running.members.values()):
            member.kill()


@pytest.mark.long
def test_groups_survive_killed_brokers_and_members(brokers: Brokers) -> None:
    # With the classic protocol the members choose these values; with the consumer protocol the broker does.
    intervals = {"session.timeout.ms": SESSION_TIMEOUT_MS, "heartbeat.interval.ms": HEARTBEAT_MS}
    brokers.configure("cluster", {f"group.consumer.{name}": str(value) for name, value in intervals.items()})
    with groups(brokers) as running:
        brokers.recovered(brokers.kill(f"leader:{OFFSETS_TOPIC}/0"))
        running.read_everything("after the kill of the coordinator")
        brokers.heal()
        brokers.recovered(brokers.kill(f"leader:{running.topic}/1"))
        running.read_everything("after the kill of a partition's leader")
        for members in running.members.values():
            members[0].process.kill()
        running.read_everything("after the kill of a fellow member")
        for members in running.members.values():
            members[1].finish()
        for client, members in running.members.items():
            members.append(running.member(client))
        running.read_everything("after all members were replaced")


@pytest.mark.long
def test_the_offsets_topic_is_trimmed_on_all_replicas(brokers: Brokers) -> None:
    topic = brokers.topic("orders", partitions=1)
    group = group_in_partition_0(topic)
    settings: dict[str, Any] = {"bootstrap.servers": brokers.bootstrap, "group.id": group, "enable.auto.commit": False}
    settings["log_level"] = 0
    consumer = Consumer(settings)
    consumer.commit(offsets=[TopicPartition(topic, 0, 0)], asynchronous=False)
    brokers.configure(f"topic:{OFFSETS_TOPIC}", {"segment.bytes": "16384"})

    def first_offset() -> int:
        asked = {TopicPartition(OFFSETS_TOPIC, 0): OffsetSpec.earliest()}
        (found,) = ask_admin(brokers.bootstrap, lambda admin: admin.list_offsets(asked)).values()
        return found.offset

    deadline = time.monotonic() + PATIENCE_S
    number = 0
    first_offsets: set[int] = set()
    while len(first_offsets) < 3:  # a follower learns the new start offset with the next records
        first_offsets.add(first_offset())
        number += 1
        consumer.commit(offsets=[TopicPartition(topic, 0, number, 4000 * "x")], asynchronous=False)
        assert time.monotonic() < deadline, f"{number} commits, and the log begins at {first_offsets}"
    brokers.recovered(brokers.kill(f"leader:{OFFSETS_TOPIC}/0"))
    assert first_offset() > 0, "followers delete what their leader has deleted"
    assert ask(lambda: consumer.committed([TopicPartition(topic, 0)], timeout=PATIENCE_S))[0].offset == number
    consumer.close()


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_offsets_and_groups_for_administrators(brokers: Brokers, protocol: str) -> None:
    topic, group = f"deleted-{protocol}", f"administrators-{protocol}"
    admin = AdminClient({"bootstrap.servers": brokers.bootstrap})
    admin.create_topics([NewTopic(topic, 1)])[topic].result()
    settings = {"bootstrap.servers": brokers.bootstrap, "group.id": group, "enable.auto.commit": False}
    consumer = Consumer({**settings, "group.protocol": protocol})
    consumer.subscribe([topic])
    deadline = time.monotonic() + PATIENCE_S
    while not consumer.assignment() and time.monotonic() < deadline:
        consumer.poll(0.05)
    consumer.commit(offsets=[TopicPartition(topic, 0, 5, "note")], asynchronous=False)
    described = admin.describe_consumer_groups([group])[group].result()
    assert [member.assignment.topic_partitions for member in described.members] == [[TopicPartition(topic, 0)]]
    assert group in {listed.group_id for listed in admin.list_consumer_groups().result().valid}
    with pytest.raises(KafkaException, match="not empty"):
        admin.delete_consumer_groups([group])[group].result()
    consumer.close()

    def committed() -> list[int]:
        asked = [ConsumerGroupTopicPartitions(group)]
        return [p.offset for p in admin.list_consumer_group_offsets(asked)[group].result().topic_partitions]

    assert committed() == [5]
    admin.delete_topics([topic])[topic].result()
    while committed() and time.monotonic() < deadline:
        time.sleep(PAUSE_S)
    assert committed() == [], "offsets go with their topic"
    admin.delete_consumer_groups([group])[group].result()
    assert group not in {listed.group_id for listed in admin.list_consumer_groups().result().valid}
