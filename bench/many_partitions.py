"""Measures failover, restart and `up --data` with many partitions, and the CPU time that a failover takes.

    python -m bench.many_partitions                      # 6, 1,000 and 10,000 partitions: about three minutes
    python -m bench.many_partitions --partitions 1000 --runs 3 --json
    python -m bench.many_partitions --records            # with a record in every partition, so that each has files
    python -m bench.many_partitions --kafka              # also Apache Kafka 4.4, with the most partitions

Each cluster has five brokers, the prober, and one topic with three replicas. A run kills a broker that is not the
controller, and restarts it. The next run begins when the leaderships have returned to that broker. After the last run,
the cluster is stopped and started again with its data. The values are medians, and each ratio compares with the same
code and 6 partitions. CPU times run from the kill to the last event that it causes (Linux only).
"""

import argparse
import json
import os
import socket
import statistics
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from functools import partial
from typing import Any

from bench import kafka_elections
from bench.cluster_scale import ANSWER_TIMEOUT_S, RECORD, answer_to
from bench.failover import TOPIC, Cluster, running
from bench.kafka_client import FailedSend
from bench.load import cpu_s, load_average, spread
from brokerdemo.cluster import state_dir
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.api.produce import ACKS_ALL, PRODUCE, PartitionProduceData, ProduceRequest, TopicProduceData
from brokerdemo.kafka.client_connection import ClientConnection

BROKERS = 5
DEFAULT_PARTITIONS = 6
WITHIN = ("--within", "80s")
POLL_S = 0.2
PARTITIONS_PER_REQUEST = 100
QUIET_S, QUIET_POLL_S = 1.0, 0.05
Values = dict[str, list[float]]
"""The values of each measurement, in ms."""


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


def cpu_ms(cluster: Cluster, without: int) -> Counter[str]:
    """Return the CPU time that each kind of process has used so far, apart from the broker `without`."""
    used: Counter[str] = Counter()
    for process in json.loads(state_dir.layout(cluster.name).cluster_json.read_text())["processes"]:
        if process["name"] not in ("zygote", f"broker {without}"):
            kind = "brokers" if process["name"].startswith("broker") else process["name"]
            used[kind] += round(cpu_s(process["pid"]) * 1000)
    return used


def cpu_ms_at_last_event(cluster: Cluster, without: int) -> Counter[str]:
    """Wait until the cluster emits no more events, and return `cpu_ms` as of the last one."""
    events = state_dir.layout(cluster.name).events
    size, used, changed_s = events.stat().st_size, cpu_ms(cluster, without), time.monotonic()
    while time.monotonic() - changed_s < QUIET_S:
        time.sleep(QUIET_POLL_S)
        if events.stat().st_size != size:
            size, used, changed_s = events.stat().st_size, cpu_ms(cluster, without), time.monotonic()
    return used


def kill_and_restart(cluster: Cluster) -> Iterator[tuple[str, float]]:
    """Yield the measurements of one run."""
    wait_for_partitions(cluster, "leader")
    (target,), _partition = cluster.victims("leader")
    cpu_ms_at_last_event(cluster, target)
    used_before, began_s = cpu_ms(cluster, target), time.perf_counter()
    fault = cluster.run("kill", str(target), *WITHIN)
    returned_ms = (time.perf_counter() - began_s) * 1000
    used = cpu_ms_at_last_event(cluster, target)
    wait_for_partitions(cluster, "isr", without=target)
    yield "kill, until every partition has a leader", fault["stages_ms"]["serving"]
    yield "kill, until no ISR has the broker", last_isr_change_ms(cluster, fault["t_ns"])
    yield "kill, writable_ms", fault["moments"]["writable_ms"]
    yield "kill, until the command returns", returned_ms
    for kind in used:
        yield f"kill, CPU time: {kind}", used[kind] - used_before[kind]
    (restarted,) = cluster.run("restart", str(target), *WITHIN)["restarted"]
    yield "restart, until every ISR is full", restarted["in_sync_ms"]


def measure(partitions: int, runs: int, *, records: bool) -> Values:
    """Measure a cluster with this many partitions."""
    values: Values = defaultdict(list)
    with tempfile.TemporaryDirectory() as data:
        with running(BROKERS, load_per_s=20, partitions=partitions, data=data) as cluster:
            cluster.run("config", "set", "cluster", "reassign.delay.ms=600000")
            cluster.run("config", "set", "cluster", "leader.imbalance.check.interval.seconds=1")
            if records:
                write_everywhere(cluster)
            for _ in range(runs):
                for name, ms in kill_and_restart(cluster):
                    values[name].append(ms)
            cluster.run("down")
        began_s = time.perf_counter()
        with running(BROKERS, load_per_s=20, partitions=partitions, data=data):
            values["up --data, until every partition has a leader"].append((time.perf_counter() - began_s) * 1000)
    return values


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--partitions", type=int, nargs="+", default=[1000, 10_000], help="default: 1000 10000")
    parser.add_argument("--runs", type=int, default=5, help="kills and restarts of each cluster (default: 5)")
    parser.add_argument("--records", action="store_true", help="first write a record to every partition")
    parser.add_argument("--kafka", action="store_true", help="also measure Apache Kafka (needs Java and Maven)")
    parser.add_argument("--json", action="store_true", help="print one JSON object instead of a table")
    options = parser.parse_args(argv)
    show = (lambda _line: None) if options.json else partial(print, flush=True)
    show(f"load average {load_average():.2f}, {os.cpu_count()} cores, {BROKERS} brokers")
    show(f"{'':<48}{'partitions':>10}{'ms':>24}{'ratio':>8}")
    lines = []
    default_ms: dict[str, float] = {}
    for partitions in (DEFAULT_PARTITIONS, *options.partitions):
        for name, values in measure(partitions, options.runs, records=options.records).items():
            ms = statistics.median(values)
            growth = ratio(ms, default_ms.setdefault(name, ms))
            lines.append({"name": name, "partitions": partitions, "ms": ms, "ratio": growth})
            show(f"{name:<48}{partitions:>10,}{spread(values):>24}{shown(growth)}")
    if options.kafka:
        name, partitions = "Apache Kafka, until every partition has a leader", max(options.partitions)
        ms = kafka_elections.leaders_after_kill_ms(BROKERS, partitions)
        lines.append({"name": name, "partitions": partitions, "ms": ms, "ratio": None})
        show(f"{name:<48}{partitions:>10,}{spread([ms]):>24}")
    if options.json:
        result = {"schema": "brokerdemo.bench.many_partitions/1", "load_average": load_average(), "lines": lines}
        print(json.dumps(result, indent=2))
    return 0


def ratio(ms: float, base_ms: float) -> float | None:
    """Return None if the base is a CPU time too short to measure."""
    return ms / base_ms if base_ms else None


def shown(value: float | None) -> str:
    return f"{'-':>8}" if value is None else f"{value:>8.2f}"


if __name__ == "__main__":
    sys.exit(main())
