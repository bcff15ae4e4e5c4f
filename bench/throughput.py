"""Records per second of one client and one partition: our brokers and Apache Kafka side by side.

    python -m bench.throughput            # some minutes; compares with Apache Kafka if Java and Maven are there
    python -m bench.throughput --quick    # one short round
    python -m bench.throughput --json

One client (confluent-kafka with acks=all and otherwise default settings) writes half a million records of 1 KiB or 100
bytes. Then each of these readers reads them back from offset 0:

    read it             confluent-kafka with fetch.queue.backoff.ms=1
    with defaults       confluent-kafka, which pauses for a second whenever a fast broker has filled its queue
    consumer-perf-test  Kafka's own tool, in a new JVM; the time that it needs to join its group does not count
    fetch only          Fetch requests of 1 MiB, one at a time, whose records are not decoded: the broker is the limit

Both clusters have three brokers. They run all the time and are measured in turn, so that other load on the machine
affects both. The table shows the medians of all rounds, and the ratio ours / theirs. The rounds that warm up the
brokers' JVMs do not count: they continue until the rates no longer rise.

Clients and brokers share the cores. The next columns are the CPU time per record of all brokers, and of the client when
it uses our cluster. The last two are the cores that the client keeps busy with each cluster. A client that needs much
more CPU time than the brokers, and a whole core, is the limit of its row.
"""

import argparse
import json
import os
import resource
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from itertools import product
from typing import Any, Self

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from bench.failover import Cluster, running
from bench.kafka_client import READ_TIMEOUT_S, FailedSend
from bench.kafka_peer import class_path, kafka
from bench.load import cpu_s, load_average
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.api.fetch import FETCH, FetchPartition, FetchRequest, FetchTopic
from brokerdemo.kafka.client_connection import ClientConnection
from coordination.testing import apache

BROKERS = 3
RECORD_BYTES, SMALL_RECORD_BYTES = 1024, 100
RECORD = bytes(RECORD_BYTES)
READ, READ_WITH_DEFAULTS = "   read it", "   with defaults"
PERF_TEST, FETCH_ONLY = "   consumer-perf-test", "   fetch only"
DEFAULT_BACKOFF_MS = 1000
FETCH_BYTES = 1 << 20  # the default of max.partition.fetch.bytes
FETCH_VERSION = 12  # the last one with topic names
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

    @classmethod
    def of(cls, ours: Cluster) -> Self:
        return cls("ours", ours.bootstrap(), [int(broker["pid"]) for broker in ours.status()["brokers"]])

    def cpu_s(self) -> float:
        return sum(map(cpu_s, self.pids))


@dataclass
class Line:
    """One line of the table: MB/s, and microseconds of processor time per record."""

    name: str
    record_bytes: int
    rates: dict[str, list[float]] = field(default_factory=dict)
    cpu_us: dict[str, list[float]] = field(default_factory=dict)
    client_cpu_us: dict[str, list[float]] = field(default_factory=dict)
    client_cores: dict[str, list[float]] = field(default_factory=dict)

    def measure(self, cluster: Contender, records: int, client: Callable[[], float | None]) -> None:
        """Call `client`, which writes or reads `records` records. It may return the seconds that count."""
        cpu, client_cpu, begin = cluster.cpu_s(), client_cpu_s(), time.perf_counter()
        counted_s = client()
        whole_s, client_used_s = time.perf_counter() - begin, client_cpu_s() - client_cpu
        took_s = counted_s or whole_s
        self.rates.setdefault(cluster.name, []).append(records * self.record_bytes / took_s / 1e6)
        self.cpu_us.setdefault(cluster.name, []).append((cluster.cpu_s() - cpu) / records * 1e6)
        self.client_cpu_us.setdefault(cluster.name, []).append(client_used_s / records * 1e6)
        self.client_cores.setdefault(cluster.name, []).append(client_used_s / whole_s)

    def as_json(self) -> dict[str, Any]:
        return {
            "name": self.name,
            "record_bytes": self.record_bytes,
            "n": len(self.rates["ours"]),
            "mb_per_s": {name: statistics.median(values) for name, values in self.rates.items()},
            "values": self.rates,
            "cpu_us": {name: statistics.median(values) for name, values in self.cpu_us.items()},
            "client_cpu_us": {name: statistics.median(values) for name, values in self.client_cpu_us.items()},
            "client_cores": {name: statistics.median(values) for name, values in self.client_cores.items()},
        }

    def __str__(self) -> str:
        found = self.as_json()
        rates, cpu = found["mb_per_s"], found["cpu_us"]
        theirs, ratio, their_cpu = "-", "-", "-"
        if "kafka" in rates:
            theirs, ratio = f"{rates['kafka']:.0f}", f"{rates['ours'] / rates['kafka']:.2f}"
            their_cpu = f"{cpu['kafka']:.2f}"
        ours = f"{self.name:<28}{rates['ours']:>8.0f}"
        client = found["client_cpu_us"]["ours"]
        cores = "".join(f"{busy:>8.2f}" for busy in found["client_cores"].values())
        return f"{ours}{theirs:>8}{ratio:>8}{found['n']:>5}{cpu['ours']:>10.2f}{their_cpu:>8}{client:>8.2f}{cores}"


def client_cpu_s() -> float:
    """Return the CPU time of this process and of its children that have exited."""
    usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return sum(usage.ru_utime + usage.ru_stime for usage in usages)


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


def consumer_perf_test(bootstrap: str, topic: str, records: int) -> float:
    """Read the records with `kafka-consumer-perf-test`, and return the seconds that it spent fetching."""
    tool = ["java", "-cp", class_path(), "org.apache.kafka.tools.ConsumerPerformance"]
    options = ["--bootstrap-server", bootstrap, "--topic", topic, "--num-records", str(records), "--group", topic]
    header, values = subprocess.run(tool + options, check=True, capture_output=True, text=True).stdout.splitlines()
    result = dict(zip(header.split(", "), values.split(", "), strict=True))
    if int(result["data.consumed.in.nMsg"]) < records:
        raise FailedSend(f"consumer-perf-test read {result['data.consumed.in.nMsg']} of {records} records")
    return int(result["fetch.time.ms"]) / 1000


def fetch_only(leader: tuple[str, int], topic: str, records: int) -> None:
    """Fetch the records, and read only the headers of their batches."""
    protocol, offset = ClientConnection("bench"), 0
    with socket.create_connection(leader, READ_TIMEOUT_S) as connection:
        while offset < records:
            partition = FetchPartition(partition=0, fetch_offset=offset, partition_max_bytes=FETCH_BYTES)
            request = FetchRequest(max_wait_ms=0, min_bytes=1, topics=[FetchTopic(topic=topic, partitions=[partition])])
            connection.sendall(protocol.request(FETCH, request, FETCH_VERSION))
            while not (responses := protocol.received(connection.recv_into(protocol.space()))):
                pass
            (data,) = responses[0].responses[0].partitions
            if data.error_code or not data.records:
                raise FailedSend(f"the fetch at offset {offset} returned no records (error {data.error_code})")
            position = 0
            while position + record_batch.HEADER_BYTES <= len(data.records):
                header = record_batch.read_header(data.records, position)
                position += header.size_bytes
                if position <= len(data.records):  # Apache Kafka also sends the beginning of the next batch
                    offset = header.last_offset + 1


def run_round(cluster: Contender, topic: str, factor: int, records: int, lines: list[Line]) -> None:
    """Create a topic, measure each of the lines on it, and delete it. The first line writes."""
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
    admin.create_topics([NewTopic(topic, 1, factor)])[topic].result()
    write, *reads = lines
    write.measure(cluster, records, partial(produce, cluster.bootstrap, topic, records, bytes(write.record_bytes)))
    metadata = admin.list_topics(topic, READ_TIMEOUT_S)
    leader = metadata.brokers[metadata.topics[topic].partitions[0].leader]
    readers = {
        READ: partial(consume, cluster.bootstrap, topic, records),
        READ_WITH_DEFAULTS: partial(consume, cluster.bootstrap, topic, records, DEFAULT_BACKOFF_MS),
        PERF_TEST: partial(consumer_perf_test, cluster.bootstrap, topic, records),
        FETCH_ONLY: partial(fetch_only, (leader.host, leader.port), topic, records),
    }
    for read in reads:
        read.measure(cluster, records, readers[read.name])
    admin.delete_topics([topic])[topic].result()


def warm_up(cluster: Contender, prefix: str, factor: int, records: int, record_bytes: int) -> None:
    """Write and read until the rates no longer rise."""
    best, steady = 0.0, 0
    for number in range(WARM_UPS_MAX):
        lines = [Line(name, record_bytes) for name in ("write", READ, FETCH_ONLY)]
        run_round(cluster, f"{prefix}-warm-up-{number}", factor, records, lines)
        rate = sum(line.rates[cluster.name][0] for line in lines)
        steady = steady + 1 if rate < WARM_RISE * best else 0
        best = max(best, rate)
        if steady == 2:
            return


def measure(clusters: list[Contender], rounds: int, records: int, cases: Iterable[tuple[int, int]]) -> Iterator[Line]:
    """Yield the lines of each case, which is a record size and a replication factor. The clusters take turns."""
    with_kafka = len(clusters) > 1
    readers = [READ, READ_WITH_DEFAULTS, *([PERF_TEST] if with_kafka else []), FETCH_ONLY]
    for record_bytes, factor in cases:
        replicas = "1 replica" if factor == 1 else f"{factor} replicas"
        size = "" if record_bytes == RECORD_BYTES else f", {record_bytes} B"
        lines = [Line(name, record_bytes) for name in (f"write, {replicas}{size}", *readers)]
        prefix = f"bench-{record_bytes}-{factor}"
        if with_kafka:
            warm_up(clusters[-1], prefix, factor, records, record_bytes)
        for number, cluster in product(range(rounds), clusters):
            run_round(cluster, f"{prefix}-{number}", factor, records, lines)
        yield from lines


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--quick", action="store_true", help="one short round")
    parser.add_argument("--tiny", action="store_true", help="only shows that it runs, without Apache Kafka")
    parser.add_argument("--json", action="store_true", help="print one JSON object instead of a table")
    parser.add_argument("--record-bytes", type=int, nargs="+", default=[RECORD_BYTES, SMALL_RECORD_BYTES])
    parser.add_argument("--replicas", type=int, nargs="+", default=[1, BROKERS], choices=range(1, BROKERS + 1))
    options = parser.parse_args(argv)
    rounds, records = (1, 1000) if options.tiny else (1, 250_000) if options.quick else (3, 500_000)
    reason = "not asked for" if options.tiny else apache.why_unavailable()
    lines = []
    with ExitStack() as stack:
        clusters = [Contender.of(stack.enter_context(running(BROKERS)))]
        if reason is None:
            clusters.append(Contender("kafka", *stack.enter_context(kafka(BROKERS))))
        elif not options.json:
            print(f"without Apache Kafka: {reason}")
        if not options.json:
            print(f"load average {load_average():.2f}, {os.cpu_count()} cores, {BROKERS} brokers")
            rates = f"{'MB/s, 1 KiB unless named':<28}{'ours':>8}{'Kafka':>8}{'ratio':>8}{'n':>5}"
            print(f"{rates}{'cpu us':>10}{'Kafka':>8}{'client':>8}{'cores':>8}{'Kafka':>8}")
        for line in measure(clusters, rounds, records, product(options.record_bytes, options.replicas)):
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
