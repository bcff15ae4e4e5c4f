"""Fills a topic with meaningless records, so that copying its replicas takes a realistic time."""

import os
from collections.abc import Iterable
from typing import Final

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.kafka.client import real_time
from brokerdemo.kafka.client.connection import Address
from brokerdemo.kafka.client.event_loops import ProducerLoop
from brokerdemo.kafka.client.producer import Producer, Report
from brokerdemo.kafka.record_batch import Record
from brokerdemo.testing.harness.observation.topic_reader import connected, partition_count

RECORD_BYTES: Final = 10_000
UNACKNOWLEDGED_MAX: Final = 1_000


async def fill(bootstrap: Iterable[Address], topic: str, size_bytes: float) -> None:
    """Write values of this total size, evenly to all partitions, and wait for their acknowledgements."""
    failures: list[str] = []

    def note(report: Report) -> None:
        if report.event["event"] == "write_failed":
            failures.append(report.message or report.event["error"])

    async with connected(bootstrap) as (connections, nursery):
        partitions = await partition_count(connections, topic)
        producer = Producer(topic, partitions)
        sending = ProducerLoop(producer, connections, nursery, note)
        nursery.start_soon(sending.run)
        record = Record(os.urandom(RECORD_BYTES), timestamp_ms=real_time.time_ns() // 1_000_000)
        for number in range(round(size_bytes / RECORD_BYTES)):
            producer.add(number % partitions, record, real_time.monotonic_ns())
            sending.recheck()
            await sending.drain(UNACKNOWLEDGED_MAX)
        await sending.drain()
    if failures:
        raise ClusterError(Code.CONFLICT, f"the topic {topic} rejects the records", failures[0], "")
