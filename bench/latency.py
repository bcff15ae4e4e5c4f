"""Measures the latency of a single record and of a transaction, on our brokers and on Apache Kafka.

    python -m bench.latency           # two minutes; compares with Apache Kafka if Java and Maven are there
    python -m bench.latency --quick

One client (confluent-kafka, acks=all, linger.ms=0) writes one record of 1 KiB at a time to a partition with three
replicas. A transaction holds one such record, and lasts from `begin_transaction` until `commit_transaction` returns.
Transactions are `TRANSACTION_PAUSE_S` apart, so that none waits for the markers of the previous one.

Both clusters have three brokers. They run all the time and are measured in turn, so that other load on the machine
affects both. A round yields the median of its latencies, and the table shows the median of the rounds. The rounds that
warm up the JVMs do not count. The last columns are the CPU time per write of each cluster's brokers, and of the client.
"""

import argparse
import json
import statistics
import sys
import time
from contextlib import ExitStack
from itertools import product
from typing import NamedTuple

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from bench.failover import running
from bench.flush import latency_ms
from bench.kafka_client import READ_TIMEOUT_S
from bench.kafka_peer import kafka
from bench.load import load_average, spread
from bench.throughput import BROKERS, RECORD, Contender, client_cpu_s
from coordination.testing import apache

TOPIC = "latency"
RECORDS_PER_TRANSACTION = 10
"""A round writes this many single records for each of its transactions, which take longer."""
TRANSACTION_PAUSE_S = 0.02


class Round(NamedTuple):
    """The median latency of a round's writes, and the CPU time per write."""

    latency_ms: float
    brokers_cpu_ms: float
    client_cpu_ms: float


def transaction_ms(bootstrap: str, topic: str, transactions: int) -> float:
    """Return the median duration of a transaction with one record."""
    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": topic, "linger.ms": 0, "log_level": 0})
    producer.init_transactions(READ_TIMEOUT_S)
    durations_s = []
    for _ in range(transactions):
        time.sleep(TRANSACTION_PAUSE_S)
        began_s = time.perf_counter()
        producer.begin_transaction()
        producer.produce(topic, RECORD)
        producer.commit_transaction(READ_TIMEOUT_S)
        durations_s.append(time.perf_counter() - began_s)
    return statistics.median(durations_s) * 1000


def measure(
    clusters: list[Contender], warm_ups: int, rounds: int, transactions: int
) -> dict[str, dict[str, list[Round]]]:
    """Return the rounds of each kind of write, by the name of the cluster."""
    for cluster in clusters:
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0})
        admin.create_topics([NewTopic(TOPIC, 1, BROKERS)])[TOPIC].result()
    writes = {
        "one record": (latency_ms, transactions * RECORDS_PER_TRANSACTION),
        "a transaction": (transaction_ms, transactions),
    }
    measured: dict[str, dict[str, list[Round]]] = {kind: {each.name: [] for each in clusters} for kind in writes}
    for _, (kind, (write, count)), cluster in product(range(warm_ups + rounds), writes.items(), clusters):
        brokers_s, client_s = cluster.cpu_s(), client_cpu_s()
        took_ms = write(cluster.bootstrap, TOPIC, count)
        brokers_s, client_s = cluster.cpu_s() - brokers_s, client_cpu_s() - client_s
        measured[kind][cluster.name].append(Round(took_ms, brokers_s / count * 1000, client_s / count * 1000))
    return {
        kind: {name: values[warm_ups:] for name, values in by_cluster.items()} for kind, by_cluster in measured.items()
    }


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--quick", action="store_true", help="short rounds, too few to warm up the JVMs")
    parser.add_argument("--tiny", action="store_true", help="only shows that it runs, without Apache Kafka")
    parser.add_argument("--json", action="store_true", help="print one JSON object instead of a table")
    options = parser.parse_args(argv)
    warm_ups, rounds, transactions = (0, 1, 3) if options.tiny else (1, 3, 15) if options.quick else (8, 5, 100)
    reason = "not asked for" if options.tiny else apache.why_unavailable()
    with ExitStack() as stack:
        clusters = [Contender.of(stack.enter_context(running(BROKERS)))]
        if reason is None:
            clusters.append(Contender("kafka", *stack.enter_context(kafka(BROKERS))))
        results = measure(clusters, warm_ups, rounds, transactions)
    measured = {
        kind: {name: [each.latency_ms for each in found] for name, found in by_cluster.items()}
        for kind, by_cluster in results.items()
    }
    medians = {kind: {name: statistics.median(ms) for name, ms in times.items()} for kind, times in measured.items()}
    if options.json:
        lines = [{"name": kind, "n": rounds, "latency_ms": ms} for kind, ms in medians.items()]
        print(json.dumps({"schema": "brokerdemo.bench.latency/1", "load_average": load_average(), "lines": lines}))
        return 0
    if reason:
        print(f"without Apache Kafka: {reason}")
    print(f"load average {load_average():.2f}, medians of {rounds} rounds")
    peer, peer_cpu = ("", "") if reason else (f"{'Kafka':>24}{'ratio':>8}", f"{'Kafka':>8}")
    print(f"{'ms':<16}{'ours':>24}{peer}{'cpu':>8}{peer_cpu}{'client':>8}")
    for kind, ms in medians.items():
        ratio = f"{ms['ours'] / ms['kafka']:>8.2f}" if "kafka" in ms else ""
        latencies = "".join(f"{spread(values, 2):>24}" for values in measured[kind].values())
        cpu_ms = [statistics.median(each.brokers_cpu_ms for each in found) for found in results[kind].values()]
        cpu_ms.append(statistics.median(each.client_cpu_ms for each in results[kind]["ours"]))
        print(f"{kind:<16}{latencies}{ratio}", *(f"{used_ms:>8.2f}" for used_ms in cpu_ms), sep="")
    return 0


if __name__ == "__main__":
    sys.exit(main())
