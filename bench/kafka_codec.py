"""Compares this project's Kafka codec with kio on the most frequent messages of the protocol.

    python -m bench.kafka_codec [--json]

kio is the library that the project would use otherwise; its reader is in Rust, its writer in Python. Both codecs read
and write the same bytes, and alternate in every round. Each figure is the median CPU time in microseconds.
"""

import argparse
import io
import json
import os
import statistics
import sys
import time
import timeit
from collections.abc import Callable
from dataclasses import asdict, dataclass
from importlib import import_module
from typing import Any

from bench.load import load_average
from brokerdemo.kafka.api import Api
from brokerdemo.kafka.api.fetch import (
    FETCH,
    FetchableTopicResponse,
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
    PartitionData,
)
from brokerdemo.kafka.api.metadata import (
    METADATA,
    MetadataResponse,
    MetadataResponseBroker,
    MetadataResponsePartition,
    MetadataResponseTopic,
)
from brokerdemo.kafka.api.produce import (
    PRODUCE,
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
    TopicProduceResponse,
)

ROUND_S = 0.01
TOPIC_ID = bytes(range(16))


def produce(partitions: int, record_bytes: int) -> ProduceRequest:
    records = memoryview(bytes(record_bytes))
    data = [PartitionProduceData(index=index, records=records) for index in range(partitions)]
    return ProduceRequest(acks=-1, timeout_ms=30_000, topic_data=[TopicProduceData(name="orders", partition_data=data)])


def produced(partitions: int) -> ProduceResponse:
    results = [PartitionProduceResponse(index=index, base_offset=7, log_start_offset=0) for index in range(partitions)]
    return ProduceResponse(responses=[TopicProduceResponse(name="orders", partition_responses=results)])


def fetch(partitions: int) -> FetchRequest:
    wanted = [
        FetchPartition(partition=index, current_leader_epoch=3, fetch_offset=7, partition_max_bytes=1 << 20)
        for index in range(partitions)
    ]
    topic = FetchTopic(topic="orders", topic_id=TOPIC_ID, partitions=wanted)
    return FetchRequest(max_wait_ms=500, min_bytes=1, topics=[topic])


def fetched(partitions: int, record_bytes: int) -> FetchResponse:
    records = memoryview(bytes(record_bytes))
    data = [
        PartitionData(
            partition_index=index, high_watermark=7, last_stable_offset=7, log_start_offset=0, records=records
        )
        for index in range(partitions)
    ]
    return FetchResponse(responses=[FetchableTopicResponse(topic="orders", topic_id=TOPIC_ID, partitions=data)])


def metadata(topics: int, partitions: int) -> MetadataResponse:
    return MetadataResponse(
        brokers=[MetadataResponseBroker(node_id=each, host="localhost", port=9092 + each) for each in range(5)],
        topics=[
            MetadataResponseTopic(
                name=f"topic-{topic}",
                topic_id=bytes([topic] * 16),
                partitions=[
                    MetadataResponsePartition(
                        partition_index=index, leader_id=1, leader_epoch=3, replica_nodes=[1, 2, 3], isr_nodes=[1, 2, 3]
                    )
                    for index in range(partitions)
                ],
            )
            for topic in range(topics)
        ],
    )


# Name, API, operation (such as "read request"), version, message.
CASES: list[tuple[str, Api[Any, Any], str, int, Any]] = [
    ("Produce, 1 x 16 KiB", PRODUCE, "read request", 9, produce(1, 16 << 10)),
    ("Produce, 6 x 16 KiB", PRODUCE, "read request", 9, produce(6, 16 << 10)),
    ("Produce, 1 x 1 MiB", PRODUCE, "read request", 9, produce(1, 1 << 20)),
    ("Produce, 1 partition", PRODUCE, "write response", 9, produced(1)),
    ("Produce, 6 partitions", PRODUCE, "write response", 9, produced(6)),
    ("Fetch, 1 partition", FETCH, "read request", 12, fetch(1)),
    ("Fetch, 6 partitions", FETCH, "read request", 16, fetch(6)),
    ("Fetch, nothing new", FETCH, "write response", 12, fetched(1, 0)),
    ("Fetch, 6 x 16 KiB", FETCH, "write response", 16, fetched(6, 16 << 10)),
    ("Fetch, 6 x 16 KiB", FETCH, "read response", 16, fetched(6, 16 << 10)),
    ("Metadata, 10 topics x 6", METADATA, "write response", 12, metadata(10, 6)),
]


@dataclass
class Line:
    message: str
    operation: str
    version: int
    ours_us: float
    kio_us: float


def contestants(
    api: Api[Any, Any], operation: str, version: int, message: Any
) -> tuple[Callable[[], Any], Callable[[], Any]]:
    """Return two functions that perform the operation: one with this project's codec and one with kio."""
    from kio.serial import entity_reader, entity_writer

    verb, kind = operation.split()
    read, write = getattr(api, f"read_{kind}"), getattr(api, f"write_{kind}")
    module = import_module(f"kio.schema.{api.name.lower()}.v{version}.{kind}")
    entity_type = getattr(module, type(message).__name__)
    their_read, their_write = entity_reader(entity_type), entity_writer(entity_type)

    def ours() -> bytes:
        chunks: list[bytes] = []
        write(version, message, chunks)
        return b"".join(chunks)

    data = memoryview(ours())
    entity, _ = their_read(data, 0)

    def theirs() -> bytes:
        buffer = io.BytesIO()
        their_write(buffer, entity)
        return buffer.getvalue()

    assert ours() == theirs()
    if verb == "write":
        return ours, theirs
    return lambda: read(version, data), lambda: their_read(data, 0)


def measure(rounds: int) -> list[Line]:
    lines = []
    for name, api, operation, version, message in CASES:
        pair = contestants(api, operation, version, message)
        calls = [max(1, int(ROUND_S / min(timeit.repeat(each, number=1, repeat=5)))) for each in pair]
        times: list[list[float]] = [[], []]
        for _ in range(rounds):
            for each, number, found in zip(pair, calls, times, strict=True):
                found.append(timeit.timeit(each, timer=time.process_time, number=number) / number * 1e6)
        ours_us, kio_us = (round(statistics.median(found), 2) for found in times)
        lines.append(Line(name, operation, version, ours_us, kio_us))
    return lines


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--rounds", type=int, default=25, help="rounds for each line (default: 25)")
    parser.add_argument("--json", action="store_true", help="print one JSON object instead of a table")
    options = parser.parse_args(argv)
    lines = measure(options.rounds)
    if options.json:
        result = {
            "schema": "brokerdemo.bench.kafka_codec/1",
            "rounds": options.rounds,
            "load_average": load_average(),
            "lines": [asdict(line) for line in lines],
        }
        print(json.dumps(result, indent=2))
        return 0
    print(f"load average {load_average():.2f}, {os.cpu_count()} cores, {options.rounds} rounds")
    print(f"{'microseconds of processor time':<46}{'ours':>9}{'kio':>9}")
    for line in lines:
        print(f"{line.operation:<16}{line.message:<24}{'v' + str(line.version):<6}{line.ours_us:>9}{line.kio_us:>9}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
