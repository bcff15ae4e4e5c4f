"""Stock producers on a real cluster with faults: every acknowledged record is stored once and in order."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from brokerdemo.scenario import Brokers

from .client_process import ClientProcess
from .load import CLIENTS

RECORDS_BETWEEN = 10
PATIENCE_S = 40

pytestmark = pytest.mark.brokers(n=3, topics={})


class Producer(ClientProcess):
    """A producer subprocess, and the offsets and values of its acknowledged records."""

    def __init__(self, client: str, bootstrap: str, topic: str) -> None:
        self.topic = topic
        self.acked: list[tuple[int, bytes]] = []
        super().__init__("load", client, bootstrap, topic)

    def take(self, line: bytes) -> None:
        offset, value = line.split()
        self.acked.append((int(offset), value))

    def goes_on(self, what: str) -> None:
        """Wait for RECORDS_BETWEEN more acknowledgements. `what` describes the situation in a failure message."""
        wanted = len(self.acked) + RECORDS_BETWEEN
        deadline = time.monotonic() + PATIENCE_S
        while len(self.acked) < wanted:
            assert self.process.poll() is None, f"{self.topic} {what}: the producer gave up"
            assert time.monotonic() < deadline, f"{self.topic} {what}: no acknowledgement for {PATIENCE_S} s"
            time.sleep(0.01)


def read(bootstrap: str, topic: str, count: int) -> list[tuple[int, bytes]]:
    """Return the offset and value of every record in partition 0, which must hold at least `count` records."""
    from confluent_kafka import Consumer, TopicPartition

    settings = {"bootstrap.servers": bootstrap, "group.id": "reader", "enable.auto.commit": False}
    consumer = Consumer({**settings, "enable.partition.eof": True, "log_level": 0})
    consumer.assign([TopicPartition(topic, 0, 0)])
    found: list[tuple[int, bytes]] = []
    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline:
        message = consumer.poll(1)
        if message is None:
            continue
        if message.error() is None:
            found.append((message.offset(), message.value()))
        elif len(found) >= count:
            break
    consumer.close()
    return found


@contextmanager
def producers(brokers: Brokers) -> Iterator[Callable[[str], None]]:
    """Run one producer for each client library, and yield a function that waits until all of them make progress.

    After the block, read their topics back and check that no record is lost, duplicated or reordered.
    """
    bootstrap = brokers.bootstrap
    running = [Producer(client, bootstrap, brokers.topic(client, partitions=1)) for client in CLIENTS]

    def all_go_on(what: str) -> None:
        for producer in running:
            producer.goes_on(what)

    try:
        all_go_on("at first")
        yield all_go_on
        for producer in running:
            producer.finish()
    finally:
        for producer in running:
            producer.kill()
    brokers.heal()
    for producer in running:
        topic, acked = producer.topic, producer.acked
        found = read(bootstrap, topic, len(acked))
        stored = dict(found)
        lost = [record for record in acked if stored.get(record[0]) != record[1]]
        assert not lost, f"{topic}: {len(lost)} of {len(acked)} acknowledged records are lost: {lost[:5]}"
        values = [int(value) for _, value in found]
        assert values == list(range(len(values))), f"{topic}: a record is missing, out of order or there twice"


def leader(brokers: Brokers, client: str) -> str:
    """Return the fault target for the leader of the topic that `client` writes to."""
    return next(f"leader:{t['name']}/0" for t in brokers.view().status["topics"] if t["name"].startswith(client))


def test_producers_survive_kills_and_restarts(brokers: Brokers) -> None:
    with producers(brokers) as go_on:
        brokers.recovered(brokers.kill(leader(brokers, "confluent-kafka")))
        go_on("after the kill of a leader")
        brokers.heal()
        brokers.recovered(brokers.kill("controller"))
        go_on("after the kill of the controller")
        brokers.heal()
        brokers.restart("all", rolling=True)
        go_on("after a rolling restart")
        # Nothing is acknowledged while only one replica is in sync.
        brokers.kill(2)
        brokers.kill(3)
        brokers.heal()
        go_on("after two brokers came back")


@pytest.mark.long
def test_producers_survive_a_leader_that_loses_its_session(brokers: Brokers) -> None:
    with producers(brokers) as go_on:
        with brokers.paused(leader(brokers, "kafka-python")) as fault:
            brokers.recovered(fault)
            go_on("while the old leader is paused")
        go_on("after the old leader woke up")
        brokers.steady()
        # Clients and followers still reach this leader, so it has to fence itself.
        with brokers.cut(leader(brokers, "confluent-kafka"), "coordination") as fault:
            brokers.recovered(fault)
            go_on("while the old leader is cut off")
        go_on("after the link has healed")
