"""Records per second of one client and one partition: our brokers and Apache Kafka side by side.

    python -m bench.throughput            # some minutes; compares with Apache Kafka if Java and Maven are there
    python -m bench.throughput --quick    # one short round
    python -m bench.throughput --json

A client (confluent-kafka, default settings, acks=all) writes half a million records of 1 KiB or of 100 bytes, and
another one reads them back.
Both clusters have three brokers. They run all the time and are measured in turn, so that other load on the
machine affects both. The table shows the medians of all rounds, and the ratio ours / theirs. The rounds that warm up
the JVM do not count: they go on until its rates no longer rise.

librdkafka waits for half a second before it asks where "the beginning" is, so the reader begins at offset 0. When a
broker has filled its queue, it asks for more only after `fetch.queue.backoff.ms`, a second by default: a broker that is
faster than the program is then measured as slower. "read it" sets that to 1 ms, and "with defaults" does not.

Client and brokers share the cores. The last columns are the processor time of all brokers per record.
"""

import argparse
import json
import os
import statistics
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from itertools import product
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from bench.failover import running
from bench.kafka_client import READ_TIMEOUT_S, FailedSend
from bench.kafka_peer import kafka
from bench.load import cpu_s, load_average
from coordination.testing import apache

BROKERS = 3
RECORD = bytes(1024)
SMALL_RECORD = bytes(100)
DEFAULT_BACKOFF_MS = 1000
READ_AT_ONCE = 10_000
CALLS_PER_POLL = 1000
# The JVM is warm when neither of two rounds in a row was faster than the best one by more than this.
WARM_RISE = 1.05
WARM_UPS_MAX = 20


@dataclass
class Contender:
    """A running cluster."""

    name: str
    bootstrap: str
    pids: list[int]

    def cpu_s(self) -> float:
        return sum(map(cpu_s, self.pids))


@dataclass
class Line:
    """One line of the table: MB/s, and microseconds of processor time per record."""

    name: str
    record_bytes: int = len(RECORD)
    rates: dict[str, list[float]] = field(default_factory=dict)
    cpu_us: dict[str, list[float]] = field(default_factory=dict)

    @contextmanager
    def measure(self, cluster: Contender, records: int) -> Iterator[None]:
        """The block writes or reads so many records."""
        cpu, begin = cluster.cpu_s(), time.perf_counter()
        yield
        took_s = time.perf_counter() - begin
        self.rates.setdefault(cluster.name, []).append(records * self.record_bytes / took_s / 1e6)
        self.cpu_us.setdefault(cluster.name, []).append((cluster.cpu_s() - cpu) / records * 1e6)

    def forget(self) -> None:
        self.rates.clear()
        self.cpu_us.clear()

    def as_json(self) -> dict[str, Any]:
        return {
            "name": self.name,
            "record_bytes": self.record_bytes,
            "n": len(self.rates["ours"]),
            "mb_per_s": {name: statistics.median(values) for name, values in self.rates.items()},
            "cpu_us": {name: statistics.median(values) for name, values in self.cpu_us.items()},
        }

    def __str__(self) -> str:
        found = self.as_json()
        rates, cpu = found["mb_per_s"], found["cpu_us"]
        theirs, ratio, their_cpu = "-", "-", "-"
        if "kafka" in rates:
            theirs, ratio = f"{rates['kafka']:.0f}", f"{rates['ours'] / rates['kafka']:.2f}"
            their_cpu = f"{cpu['kafka']:.1f}"
        ours = f"{self.name:<28}{rates['ours']:>8.0f}"
        return f"{ours}{theirs:>8}{ratio:>8}{found['n']:>5}{cpu['ours']:>10.1f}{their_cpu:>8}"


def produce(bootstrap: str, topic: str, records: int, record: bytes = RECORD) -> None:
    """Write so many records, and wait for the last acknowledgement."""
    producer = Producer({"bootstrap.servers": bootstrap, "acks": "all", "log_level": 0})
    failed: list[str] = []

    def delivered(error: Any, _message: Any) -> None:
        if error is not None:
            failed.append(str(error))

    sent = 0
    while sent < records:
        try:
            for _ in range(min(CALLS_PER_POLL, records - sent)):
                producer.produce(topic, record, partition=0, on_delivery=delivered)
                sent += 1
        except BufferError:  # its queue is full
            producer.poll(0.01)
        producer.poll(0)
    left = producer.flush(READ_TIMEOUT_S)
    if left or failed:
        raise FailedSend(f"{left} records without an answer, {len(failed)} failed: {failed[:3]}")


def consume(bootstrap: str, topic: str, records: int, backoff_ms: int = 1) -> None:
    """Read so many records from the first one on."""
    settings = {"bootstrap.servers": bootstrap, "group.id": "bench", "enable.auto.commit": False}
    consumer = Consumer(settings | {"fetch.queue.backoff.ms": backoff_ms})
    try:
        consumer.assign([TopicPartition(topic, 0, 0)])
        read = 0
        while read < records:
            messages = consumer.consume(min(READ_AT_ONCE, records - read), READ_TIMEOUT_S)
            if not messages:
                raise FailedSend(f"record {read} of {records} cannot be read")
            read += sum(message.error() is None for message in messages)
    finally:
        consumer.close()


def measure(clusters: list[Contender], rounds: int, records: int) -> Iterator[Line]:
    """All lines, each measured in turn."""
    for record, factor in product((RECORD, SMALL_RECORD), (1, BROKERS)):
        size = "" if record is RECORD else f", {len(record)} B"
        names = f"write, {factor} replica{'s' * (factor > 1)}{size}", "   read it", "   with defaults"
        write, read, read_with_defaults = (Line(name, len(record)) for name in names)
        best, warm_ups, steady, measured = 0.0, 0, 0, 0
        while measured < rounds:
            is_warm = steady == 2 or warm_ups == WARM_UPS_MAX
            if is_warm and not measured:
                write.forget()
                read.forget()
            number = warm_ups + measured
            for cluster in clusters:
                topic = f"bench-{len(record)}-{factor}-{number}"
                admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
                admin.create_topics([NewTopic(topic, 1, factor)])[topic].result()
                with write.measure(cluster, records):
                    produce(cluster.bootstrap, topic, records, record)
                with read.measure(cluster, records):
                    consume(cluster.bootstrap, topic, records)
                if is_warm:
                    with read_with_defaults.measure(cluster, records):
                        consume(cluster.bootstrap, topic, records, DEFAULT_BACKOFF_MS)
                admin.delete_topics([topic])[topic].result()
            if is_warm:
                measured += 1
                continue
            warm_ups += 1
            rate = write.rates[clusters[-1].name][-1] + read.rates[clusters[-1].name][-1]
            steady = steady + 1 if rate < WARM_RISE * best else 0
            best = max(best, rate)
        yield from (write, read, read_with_defaults)


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--quick", action="store_true", help="one short round")
    parser.add_argument("--tiny", action="store_true", help="only shows that it runs, without Apache Kafka")
    parser.add_argument("--json", action="store_true", help="print one JSON object instead of a table")
    options = parser.parse_args(argv)
    rounds, records = (1, 1000) if options.tiny else (1, 250_000) if options.quick else (3, 500_000)
    reason = "not asked for" if options.tiny else apache.why_unavailable()
    lines = []
    with ExitStack() as stack:
        ours = stack.enter_context(running(BROKERS))
        pids = [int(broker["pid"]) for broker in ours.status()["brokers"]]
        clusters = [Contender("ours", ours.bootstrap(), pids)]
        if reason is None:
            clusters.append(Contender("kafka", *stack.enter_context(kafka(BROKERS))))
        elif not options.json:
            print(f"without Apache Kafka: {reason}")
        if not options.json:
            print(f"load average {load_average():.2f}, {os.cpu_count()} cores, {BROKERS} brokers")
            print(
                f"{'MB/s, 1 KiB unless named':<28}{'ours':>8}{'Kafka':>8}{'ratio':>8}{'n':>5}{'cpu us':>10}{'Kafka':>8}"
            )
        for line in measure(clusters, rounds, records):
            lines.append(line)
            if not options.json:
                print(line, flush=True)
    if options.json:
        result = {
            "schema": "brokerdemo.bench.throughput/1",
            "brokers": BROKERS,
            "load_average": load_average(),
            "lines": [line.as_json() for line in lines],
        }
        print(json.dumps(result, indent=2))
    return 0


if __name__ == "__main__":
    sys.exit(main())
