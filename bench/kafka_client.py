"""A stock Kafka producer that writes at a fixed rate and records its latencies, and a check for lost records.

The client is confluent-kafka (librdkafka) with its default settings and an idempotent producer, which implies acks=all.
"""

import threading
import time
from collections import Counter
from collections.abc import Sequence
from types import TracebackType
from typing import Any, Self

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition

FLUSH_TIMEOUT_S = 30
READ_TIMEOUT_S = 30


class FailedSend(Exception):
    """A record was not acknowledged, or could not be read back in time."""


class Writer:
    """A context manager that produces numbered records to the given partitions, round-robin and at a fixed rate."""

    def __init__(self, bootstrap: str, topic: str, partitions: Sequence[int], rate_per_s: float) -> None:
        self._topic = topic
        self._partitions = partitions
        self._interval_s = 1 / rate_per_s
        self._producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "log_level": 0})
        self._name = b"%d" % time.monotonic_ns()  # distinguishes its records from those of earlier writers
        self._stop = threading.Event()
        self._waits: list[tuple[int, int]] = []  # the scheduled and the acknowledged time of each record (monotonic ns)
        self._failed: list[str] = []
        self.acked: dict[int, list[bytes]] = {partition: [] for partition in partitions}
        self._threads = [threading.Thread(target=run, daemon=True) for run in (self._write, self._hear)]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()
        left = self._producer.flush(FLUSH_TIMEOUT_S)
        if error is None and (left or self._failed):
            raise FailedSend(f"{left} records without an answer, {len(self._failed)} failed: {self._failed[:3]}")

    def _write(self) -> None:
        begin, number = time.monotonic(), 0
        while not self._stop.is_set():
            due = begin + number * self._interval_s
            time.sleep(max(0.0, due - time.monotonic()))
            partition = self._partitions[number % len(self._partitions)]
            self._producer.produce(
                self._topic,
                b"%s %d" % (self._name, number),
                partition=partition,
                on_delivery=self._delivered(int(due * 1e9)),
            )
            number += 1

    def _delivered(self, due_ns: int) -> Any:
        def deliver(error: Any, message: Any) -> None:
            if error is not None:
                self._failed.append(str(error))
                return
            self._waits.append((due_ns, time.monotonic_ns()))
            self.acked[message.partition()].append(message.value())

        return deliver

    def _hear(self) -> None:
        while not self._stop.is_set():
            self._producer.poll(0.1)

    def wait_for_acks(self, count: int = 1) -> None:
        """Wait until `count` more records have been acknowledged."""
        wanted, deadline = len(self._waits) + count, time.monotonic() + FLUSH_TIMEOUT_S
        while len(self._waits) < wanted:
            if time.monotonic() > deadline:
                raise FailedSend(f"no acknowledgement for {FLUSH_TIMEOUT_S} s")
            time.sleep(0.005)

    def longest_wait_ms(self, since_ns: int) -> float:
        """Return the longest time from a record's scheduled send to its acknowledgement, for acks after `since_ns`."""
        return max((acked - due) / 1e6 for due, acked in self._waits if acked > since_ns)


def lost_and_duplicates(bootstrap: str, topic: str, acked: dict[int, list[bytes]]) -> tuple[int, int]:
    """Read the partitions in `acked` from the beginning, and return the numbers of lost and of duplicate records."""
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "bench", "enable.auto.commit": False})
    try:
        ends = {p: consumer.get_watermark_offsets(TopicPartition(topic, p), READ_TIMEOUT_S)[1] for p in acked}
        consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in acked])
        found = {partition: Counter[bytes]() for partition in acked}
        unread = {partition for partition, end in ends.items() if end}
        while unread:
            # Not `consume`, which waits for the whole timeout unless it gets as many messages as were asked for.
            message = consumer.poll(READ_TIMEOUT_S)
            if message is None:
                raise FailedSend(f"partitions {sorted(unread)} cannot be read")
            if message.error() is not None:
                continue
            partition, offset = message.partition(), message.offset()
            assert partition is not None
            assert offset is not None
            found[partition][message.value() or b""] += 1
            if offset + 1 >= ends[partition]:
                unread.discard(partition)
    finally:
        consumer.close()
    lost = sum((Counter(acked[p]) - found[p]).total() for p in acked)
    duplicates = sum(count - 1 for counter in found.values() for count in counter.values())
    return lost, duplicates
