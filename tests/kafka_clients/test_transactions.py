"""Stock transactional clients copy each record exactly once while coordinators and leaders are killed."""

import asyncio
import threading
import time
from collections import Counter
from collections.abc import Callable
from functools import partial

import pytest
from confluent_kafka import Producer

from brokerdemo.common.internal_topics import OFFSETS_TOPIC, TRANSACTIONS_TOPIC
from brokerdemo.scenario import Brokers

from .client_process import PATIENCE_S, ClientProcess
from .group_setup import PARTITIONS, PAUSE_S, Source, group_in_partition_0
from .transformers import CLIENTS

pytestmark = pytest.mark.brokers(n=3, topics={})

RECORDS_BETWEEN = 24

END = -1  # the last record in each target partition; it is readable once no earlier transaction is open

# Each reader appends the values of committed records to a list until `stop()` returns true.
Stop = Callable[[], bool]


def by_confluent_kafka(bootstrap: str, topic: str, found: list[int], stop: Stop) -> None:
    from confluent_kafka import Consumer, TopicPartition

    settings = {"bootstrap.servers": bootstrap, "group.id": "reader", "enable.auto.commit": False, "log_level": 0}
    consumer = Consumer({**settings, "isolation.level": "read_committed"})
    consumer.assign([TopicPartition(topic, number, 0) for number in range(PARTITIONS)])
    while not stop():
        found += [int(message.value() or b"") for message in consumer.consume(1000, 0.1) if message.error() is None]
    consumer.close()


def by_kafka_python(bootstrap: str, topic: str, found: list[int], stop: Stop) -> None:
    from kafka import KafkaConsumer, TopicPartition

    consumer = KafkaConsumer(
        bootstrap_servers=bootstrap.split(","), auto_offset_reset="earliest", isolation_level="read_committed"
    )
    consumer.assign([TopicPartition(topic, number) for number in range(PARTITIONS)])
    while not stop():
        for records in consumer.poll(timeout_ms=100).values():
            found += [int(record.value) for record in records]
    consumer.close()


def by_aiokafka(bootstrap: str, topic: str, found: list[int], stop: Stop) -> None:
    from aiokafka import AIOKafkaConsumer, TopicPartition

    async def read() -> None:
        consumer = AIOKafkaConsumer(
            bootstrap_servers=bootstrap, auto_offset_reset="earliest", isolation_level="read_committed"
        )
        await consumer.start()
        consumer.assign([TopicPartition(topic, number) for number in range(PARTITIONS)])
        while not stop():
            for records in (await consumer.getmany(timeout_ms=100)).values():
                found.extend(int(record.value) for record in records)
        await consumer.stop()

    asyncio.run(read())


READERS = (by_confluent_kafka, by_kafka_python, by_aiokafka)


class Transformer(ClientProcess):
    """A subprocess that copies records in transactions, and the committed records in its target topic."""

    def __init__(self, client: str, brokers: Brokers, source: str) -> None:
        self.client = client
        self.target = brokers.topic(client, partitions=PARTITIONS)
        self.committed: list[int] = []
        self._stop = threading.Event()
        name = group_in_partition_0(self.target)
        super().__init__("transformers", client, brokers.bootstrap, name, source, self.target)
        about = brokers.bootstrap, self.target, self.committed, self._stop.is_set
        self._consumer = threading.Thread(target=by_confluent_kafka, args=about, daemon=True)
        self._consumer.start()

    def copies(self, count: int, what: str) -> None:
        """Wait until the first `count` records are committed in the target topic."""
        deadline = time.monotonic() + PATIENCE_S
        while missing := set(range(count)).difference(self.committed):
            assert time.monotonic() < deadline, f"{self.client} {what}: {len(missing)} missing: {sorted(missing)[:9]}"
            time.sleep(PAUSE_S)

    def kill(self) -> None:
        self._stop.set()
        self._consumer.join()
        super().kill()


def read_to_the_end(found: list[int], deadline: float) -> bool:
    return found.count(END) == PARTITIONS or time.monotonic() > deadline


@pytest.mark.parametrize(
    "killed",
    [[TRANSACTIONS_TOPIC], pytest.param([TRANSACTIONS_TOPIC, OFFSETS_TOPIC, "{output}"], marks=pytest.mark.long)],
    ids=["the transaction coordinator", "both coordinators and a leader"],
)
def test_every_record_is_copied_once_through_kills(brokers: Brokers, killed: list[str]) -> None:
    topic = brokers.topic("orders", partitions=PARTITIONS)
    source = Source(brokers.bootstrap, topic)
    running = [Transformer(client, brokers, topic) for client in CLIENTS]

    def all_go_on(what: str) -> None:
        wanted = source.sent + RECORDS_BETWEEN
        for transformer in running:
            transformer.copies(wanted, what)

    try:
        all_go_on("at first")
        for name in killed:
            target = f"{name.format(output=running[0].target)}/0"
            brokers.recovered(brokers.kill(f"leader:{target}"))
            all_go_on(f"after the kill of the leader of {target}")
            brokers.heal()
        source.finish()
        assert source.unsent == 0
        for transformer in running:
            transformer.copies(source.sent, "at the end")
            transformer.finish()
    finally:
        source.finish()
        for transformer in running:
            transformer.kill()
    for transformer in running:
        last = Producer({"bootstrap.servers": brokers.bootstrap, "log_level": 0})
        for number in range(PARTITIONS):
            last.produce(transformer.target, str(END).encode(), partition=number)
        assert last.flush(PATIENCE_S) == 0
        for read in READERS:
            found: list[int] = []
            deadline = time.monotonic() + PATIENCE_S
            read(brokers.bootstrap, transformer.target, found, partial(read_to_the_end, found, deadline))
            expected = Counter([*range(source.sent), *PARTITIONS * [END]])
            wrong = (Counter(found) - expected) + (expected - Counter(found))
            assert not wrong, f"{transformer.client}, {read.__name__}: missing or there twice: {wrong}"
