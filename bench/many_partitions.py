"""Measures failover, restart and `up --data` with many partitions, as multiples of the times of the default cluster.

    python -m bench.many_partitions                      # 6, 1,000 and 10,000 partitions: about three minutes
    python -m bench.many_partitions --partitions 1000 --runs 3 --json
    python -m bench.many_partitions --records            # with a record in every partition, so that each has files

Each cluster has five brokers, the prober, and one topic with three replicas. A run kills a broker that is not the
controller, and restarts it. The next run begins when the leaderships have returned to that broker. After the last run,
the cluster is stopped and started again with its data. The values are medians.
"""

import argparse
import json
import os
import socket
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from typing import Any

from bench.cluster_scale import ANSWER_TIMEOUT_S, RECORD, answer_to
from bench.failover import TOPIC, Cluster, running
from bench.kafka_client import FailedSend
from bench.load import load_average, spread
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.api.produce import ACKS_ALL, PRODUCE, PartitionProduceData, ProduceRequest, TopicProduceData
from brokerdemo.kafka.client_connection import ClientConnection

BROKERS = 5
DEFAULT_PARTITIONS = 6
WITHIN = ("--within", "80s")
POLL_S = 0.2
PARTITIONS_PER_REQUEST = 100


def write_everywhere(cluster: Cluster) -> None:
    """Write one record to every partition, with many partitions in each request."""
    status, batch = cluster.status(), memoryview(record_batch.build([record_batch.Record(RECORD)]))
    (topic,) = status["topics"]
    for broker in status["brokers"]:
        led = [partition["partition"] for partition in topic["partitions"] if partition["leader"] == broker["id"]]
        protocol = ClientConnection("bench")
        with socket.create_connection((broker["host"], broker["port"]), ANSWER_TIMEOUT_S) as connected:
            for start in range(0, len(led), PARTITIONS_PER_REQUEST):
                numbers = led[start : start + PARTITIONS_PER_REQUEST]
                data = [PartitionProduceData(index=number, records=batch) for number in numbers]
                topics = [TopicProduceData(name=TOPIC, partition_data=data)]
                request = ProduceRequest(acks=ACKS_ALL, timeout_ms=int(ANSWER_TIMEOUT_S * 1000), topic_data=topics)
                (response,) = protocol.receive(answer_to(connected, protocol.request(PRODUCE, request)))
                if errors := {result.error_code for result in response.responses[0].partition_responses} - {0}:
                    raise FailedSend(f"a produce request failed with the errors {sorted(errors)}")


def wait_for_partitions(cluster: Cluster, key: str, *, without: int | None = None) -> None:
    """Wait until each partition's `leader` or `isr` is as assigned, apart from the broker `without`."""

    def is_settled(partition: dict[str, Any]) -> bool:
        replicas = [broker for broker in partition["replicas"] if broker != without]
        return bool(partition["leader"] == replicas[0] if key == "leader" else set(partition["isr"]) == set(replicas))

    while not all(is_settled(partition) for topic in cluster.status()["topics"] for partition in topic["partitions"]):
        time.sleep(POLL_S)


def last_isr_change_ms(cluster: Cluster, since_ns: int) -> float:
    """Return the time from `since_ns` to the last ISR change. Until then, some writes with acks=all had to wait."""
    return max(int(event["t_ns"]) - since_ns for event in cluster.events() if event["event"] == "isr_changed") / 1e6


def measure(partitions: int, runs: int, *, records: bool) -> dict[str, list[float]]:
    """Return the values of each measurement in ms."""
    times_ms = defaultdict(list)
    with tempfile.TemporaryDirectory() as data:
        with running(BROKERS, load_per_s=20, partitions=partitions, data=data) as cluster:
            cluster.run("config", "set", "cluster", "reassign.delay.ms=600000")
            cluster.run("config", "set", "cluster", "leader.imbalance.check.interval.seconds=1")
            if records:
                write_everywhere(cluster)
            for _ in range(runs):
                wait_for_partitions(cluster, "leader")
                (target,), _partition = cluster.victims("leader")
                fault = cluster.run("kill", str(target), *WITHIN)
                times_ms["kill, until every partition has a leader"].append(fault["stages_ms"]["serving"])
                wait_for_partitions(cluster, "isr", without=target)
                times_ms["kill, until no ISR has the broker"].append(last_isr_change_ms(cluster, fault["t_ns"]))
                (restarted,) = cluster.run("restart", str(target), *WITHIN)["restarted"]
                times_ms["restart, until every ISR is full"].append(restarted["in_sync_ms"])
            cluster.run("down")
        began_s = time.perf_counter()
        with running(BROKERS, load_per_s=20, partitions=partitions, data=data):
            times_ms["up --data, until every partition has a leader"].append((time.perf_counter() - began_s) * 1000)
    return times_ms


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--partitions", type=int, nargs="+", default=[1000, 10_000], help="default: 1000 10000")
    parser.add_argument("--runs", type=int, default=5, help="kills and restarts of each cluster (default: 5)")
    parser.add_argument("--records", action="store_true", help="first write a record to every partition")
    parser.add_argument("--json", action="store_true", help="print one JSON object instead of a table")
    options = parser.parse_args(argv)
    if not options.json:
        print(f"load average {load_average():.2f}, {os.cpu_count()} cores, {BROKERS} brokers")
        print(f"{'':<48}{'partitions':>10}{'ms':>24}{'ratio':>8}")
    lines = []
    default_ms: dict[str, float] = {}
    for partitions in (DEFAULT_PARTITIONS, *options.partitions):
        for name, values in measure(partitions, options.runs, records=options.records).items():
            ms = statistics.median(values)
            ratio = ms / default_ms.setdefault(name, ms)
            lines.append({"name": name, "partitions": partitions, "ms": ms, "ratio": ratio})
            if not options.json:
                print(f"{name:<48}{partitions:>10,}{spread(values):>24}{ratio:>8.1f}", flush=True)
    if options.json:
        result = {"schema": "brokerdemo.bench.many_partitions/1", "load_average": load_average(), "lines": lines}
        print(json.dumps(result, indent=2))
    return 0


if __name__ == "__main__":
    sys.exit(main())
