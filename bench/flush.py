"""Measures how `flush.messages` and `flush.ms` affect a producer's latency and throughput.

    python -m bench.flush            # half a minute
    python -m bench.flush --quick

A client (confluent-kafka, acks=all) writes records of 1 KiB to one partition with three replicas: first one at a time,
for the latency, and then as fast as it can. The three brokers sync to the same disk.
"""

import argparse
import json
import statistics
import sys
import time

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from bench.failover import running
from bench.kafka_client import READ_TIMEOUT_S, FailedSend
from bench.load import load_average, spread
from bench.throughput import BROKERS, RECORD, produce

SETTINGS = {"no sync": {}, "flush.ms=100": {"flush.ms": "100"}, "flush.messages=1": {"flush.messages": "1"}}


def latency_ms(bootstrap: str, topic: str, records: int) -> float:
    """Return the median time until a single record is acknowledged."""
    producer = Producer({"bootstrap.servers": bootstrap, "acks": "all", "linger.ms": 0, "log_level": 0})
    outcomes: list[tuple[object, float]] = []
    for _ in range(records):
        producer.produce(topic, RECORD, on_delivery=lambda error, sent: outcomes.append((error, sent.latency() or 0)))
        if producer.flush(READ_TIMEOUT_S) or outcomes[-1][0] is not None:
            raise FailedSend(f"a record of {topic} was not acknowledged")
    return statistics.median(seconds for _, seconds in outcomes) * 1000


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--quick", action="store_true", help="one short round")
    parser.add_argument("--json", action="store_true", help="print one JSON object instead of a table")
    options = parser.parse_args(argv)
    rounds, singles, records = (1, 20, 5000) if options.quick else (3, 300, 200_000)
    measured: dict[str, list[tuple[float, float]]] = {name: [] for name in SETTINGS}
    with running(BROKERS) as cluster:
        bootstrap = cluster.bootstrap()
        admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 0})
        for number, (name, config) in enumerate([*SETTINGS.items()] * rounds):
            topic = f"flush-{number}"
            admin.create_topics([NewTopic(topic, 1, BROKERS, config=config)])[topic].result()
            single_ms, begin = latency_ms(bootstrap, topic, singles), time.perf_counter()
            produce(bootstrap, topic, records)
            measured[name].append((single_ms, records * len(RECORD) / (time.perf_counter() - begin) / 1e6))
            admin.delete_topics([topic])[topic].result()
    medians = {name: [*map(statistics.median, zip(*values, strict=True))] for name, values in measured.items()}
    if options.json:
        lines = [{"name": name, "n": rounds, "latency_ms": ms, "mb_per_s": mb} for name, (ms, mb) in medians.items()]
        print(json.dumps({"schema": "brokerdemo.bench.flush/1", "load_average": load_average(), "lines": lines}))
        return 0
    print(f"load average {load_average():.2f}, medians of {rounds} rounds\n{'':<20}{'one record, ms':>20}{'MB/s':>20}")
    for name, values in measured.items():
        latencies_ms, rates = zip(*values, strict=True)
        print(f"{name:<20}{spread(latencies_ms, 2):>20}{spread(rates):>20}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
