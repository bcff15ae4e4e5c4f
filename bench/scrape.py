"""Measures a scrape of a broker with 1,000 partitions, and how long it makes requests wait. It needs Java and Maven.

    python -m bench.scrape                    # a few minutes
    python -m bench.scrape --rules jmx.yaml   # with other rules for the JMX exporter, such as Strimzi's

One of our brokers and one of Kafka 4 each lead all partitions of a topic. Kafka runs with Prometheus's JMX exporter,
whose default rules here export only plain gauges and counters; more rules make it slower. The two are scraped in turn,
after some scrapes that warm up the JVM. During each scrape, another process sends the broker one ApiVersions request
after the other, and notes the longest wait. The control is the same measurement for as long without a scrape.
"""

import argparse
import json
import multiprocessing
import os
import re
import socket
import statistics
import struct
import tempfile
import time
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path

from confluent_kafka.admin import AdminClient, NewTopic

from bench import kafka_peer
from bench.load import load_average
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.up_options import TopicSpec, UpOptions
from brokerdemo.testing.harness.control.fresh_cluster import fresh_cluster
from coordination.testing import apache

AGENT = ("io.prometheus.jmx", "jmx_prometheus_javaagent", "1.0.1")
WARM_UP_SCRAPES = 20
API_VERSIONS = struct.pack(">ihhih", 10, 18, 0, 1, -1)
_BEAN = r"kafka.(\w+)<type=(\w+), name=(\w+)"
RULES = {
    "lowercaseOutputName": True,
    "rules": [
        {
            "pattern": _BEAN + r", topic=(\S+), partition=(\d+)><>Value",
            "name": "kafka_$1_$2_$3",
            "labels": {"topic": "$4", "partition": "$5"},
        },
        {"pattern": _BEAN + "><>Value", "name": "kafka_$1_$2_$3"},
        {"pattern": _BEAN + "PerSec><>Count", "name": "kafka_$1_$2_$3_total"},
    ],
}


def scrape(address: str) -> str:
    with urllib.request.urlopen(f"http://{address}/metrics", timeout=60) as response:
        return response.read().decode()


def keep_asking(port: int, pipe: Connection) -> None:
    """Send requests between two messages on `pipe`, and answer the second with the longest wait in ms."""
    with socket.create_connection(("127.0.0.1", port)) as broker, broker.makefile("rb") as responses:
        while pipe.recv():
            longest_s = 0.0
            while not pipe.poll(0.001):
                began_s = time.perf_counter()
                broker.sendall(API_VERSIONS)
                responses.read(int.from_bytes(responses.read(4)))
                longest_s = max(longest_s, time.perf_counter() - began_s)
            pipe.recv()
            pipe.send(longest_s * 1000)


def timed(work: Callable[[], object], pipe: Connection) -> tuple[float, float]:
    """Return how long `work` takes, and the longest wait of a request meanwhile, in ms."""
    pipe.send(True)
    began_s = time.perf_counter()
    work()
    took_ms = (time.perf_counter() - began_s) * 1000
    pipe.send(True)
    return took_ms, pipe.recv()


def start_kafka(stack: ExitStack, partitions: int, rules: Path | None) -> tuple[str, int]:
    """Start Kafka, and return the address of its metrics and its port."""
    if rules is None:
        rules = Path(stack.enter_context(tempfile.TemporaryDirectory()), "rules.yaml")
        rules.write_text(json.dumps(RULES))
    (agent,) = apache.fetch(apache.cache_dir().with_name("jmx-exporter"), [AGENT]).glob(f"{AGENT[1]}*.jar")
    address = f"127.0.0.1:{apache.free_ports(1)[0]}"
    jvm = (*kafka_peer.JVM, f"-javaagent:{agent}={address}:{rules.resolve()}")
    kafka = stack.enter_context(kafka_peer.with_kraft(count=1, jvm=jvm))
    admin = AdminClient({"bootstrap.servers": kafka.bootstrap})
    admin.create_topics([NewTopic("orders", partitions, 1)])["orders"].result()
    while scrape(address).count("\nkafka_cluster_partition_replicascount{") < partitions:
        time.sleep(1)
    return address, int(kafka.bootstrap.rpartition(":")[2])


def start_ours(stack: ExitStack, partitions: int) -> tuple[dict[str, str], int]:
    """Start a broker, and return the address of each job's metrics and the broker's port."""
    topics = (TopicSpec(name="orders", partitions=partitions, rf=1),)
    options = UpOptions(name=f"bench-{os.getpid()}", brokers=1, base_port=0, topics=topics, metrics=True)
    place = state_dir.layout(stack.enter_context(fresh_cluster(options)))
    targets = {
        group["labels"]["job"]: group["targets"][0] for group in json.loads(place.prometheus_targets.read_text())
    }
    (port,) = re.findall(r'kafka_broker_info{address=".*:(\d+)"', scrape(targets["kafka-exporter"]))
    return targets, int(port)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--partitions", type=int, default=1000)
    parser.add_argument("--runs", type=int, default=15)
    parser.add_argument("--rules", type=Path, help="the configuration of Kafka's JMX exporter")
    arguments = parser.parse_args()
    with ExitStack() as stack:
        targets, port = start_ours(stack, arguments.partitions)
        endpoints = {
            "our broker": (targets["kafka"], port),
            "Kafka": start_kafka(stack, arguments.partitions, arguments.rules),
            "our exporter of lag": (targets["kafka-exporter"], port),
        }
        pipes, results = {}, {name: [] for name in endpoints}
        for name, (address, port) in endpoints.items():
            pipes[name], theirs = multiprocessing.Pipe()
            multiprocessing.Process(target=keep_asking, args=(port, theirs), daemon=True).start()
            stack.callback(pipes[name].send, False)
            for _ in range(WARM_UP_SCRAPES):
                scrape(address)
        for _ in range(arguments.runs):
            for name, (address, _port) in endpoints.items():
                took_ms, waited_ms = timed(partial(scrape, address), pipes[name])
                _, control_ms = timed(partial(time.sleep, took_ms / 1000), pipes[name])
                results[name].append((took_ms, waited_ms, control_ms))
        print(
            "| | samples | scrape, ms | longest wait of a request, ms | without a scrape, ms |\n|---|---|---|---|---|"
        )
        for name, (address, _port) in endpoints.items():
            samples = sum(not line.startswith("#") for line in scrape(address).splitlines())
            columns = zip(*results[name], strict=True)
            cells = [f"{statistics.median(ms):.0f} ({min(ms):.0f}-{max(ms):.0f})" for ms in columns]
            print(f"| {name} | {samples:,} | {' | '.join(cells)} |")
    ours, kafka = (statistics.median(run[0] for run in results[name]) for name in ("our broker", "Kafka"))
    print(f"ratio of the scrapes: {ours / kafka:.2f}; load average {load_average()}")


if __name__ == "__main__":
    main()
