"""Measures every request, and a whole test, on a new cluster, on a full one, and on a full Apache Kafka 4.4.

    python -m bench.request_costs          # ten minutes; compares with Apache Kafka if Java and Maven are there
    python -m bench.request_costs --quick  # our clusters only

Each request is about one topic or group (`every_request.py`). A full cluster has 300 other topics of three partitions
and 300 other groups, and the measured group has offsets for all of those topics. The whole test uses confluent-kafka:
it creates a topic, writes ten records, reads them in a new group, commits, and deletes the topic.

The clusters have three brokers and no rebalance delay. They run all the time and are measured in turn, so that other
load on the machine affects all. The table shows medians. The rounds that warm up the JVMs do not count.

A second table has the CPU time of the same requests, and of five that name all topics, while a broker is dead or
fenced (`requests_in_failures.py`).

The last lines have two lower bounds: the round trip to a Python process that sends canned responses, and that of a bare
`sync` with the full cluster's coordination server. A request that needs a `sync` takes at least their sum.
"""

import argparse
import os
import statistics
import sys
import time
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack

from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic

from bench import load, requests_in_failures
from bench.every_request import PARTITIONS, TIMEOUT_MS, Client
from bench.failover import Cluster
from bench.kafka_peer import JVM, with_kraft
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.testing.harness.control.fresh_cluster import fresh_cluster
from coordination.testing import apache

SETTINGS = {"group.initial.rebalance.delay.ms": "0"}
RECORDS = 10
ROUND_TRIPS = 2000
WARM_UP_REPEATS = 4200
PAUSE_S = 0.05
"""The time in which a cluster finishes the work that follows its responses, before the next measurement."""

type Step = Callable[[Client], None]


def whole_test(client: Client) -> None:
    """Time what a typical test does, with clients of its own."""
    name, timeout_s = str(uuid.uuid4()), TIMEOUT_MS / 1000
    settings = {"bootstrap.servers": client.bootstrap, "log_level": 0}
    began_s = time.perf_counter()
    admin = AdminClient(settings)
    admin.create_topics([NewTopic(name, PARTITIONS, 3)])[name].result()
    producer = Producer(settings)
    for number in range(RECORDS):
        producer.produce(name, b"value", partition=number % PARTITIONS)
    assert producer.flush(timeout_s) == 0
    consumer = Consumer({**settings, "group.id": name, "auto.offset.reset": "earliest"})
    consumer.subscribe([name])
    assert [record.value() for record in consumer.consume(RECORDS, timeout_s)] == [b"value"] * RECORDS
    consumer.commit(asynchronous=False)
    consumer.close()
    admin.delete_topics([name])[name].result()
    client.times_ms["the whole test"].append((time.perf_counter() - began_s) * 1000)


def send_quick_requests(client: Client) -> None:
    for _ in range(3):
        client.transact()
        client.write_and_read()
        client.use_classic_group()
        client.use_consumer_group()
        client.describe_cluster()


def send_all_requests(client: Client) -> None:
    for step in send_quick_requests, Client.administer_topic, Client.delete_records:
        step(client)


STEPS = send_quick_requests, Client.look_up, Client.administer_topic, Client.delete_records, whole_test


def measure(clients: Sequence[Client], steps: Sequence[Step], rounds: int, repeats: int = 10) -> None:
    """Replace each client's times with those of `rounds` new rounds."""
    for client in clients:
        client.times_ms.clear()
        client.repeats = repeats
    for step in [*steps] * rounds:
        for client in clients:
            step(client)
            time.sleep(PAUSE_S)


def table(clients: Mapping[str, Client]) -> Iterator[str]:
    """Yield a Markdown table, with the request that is slowest on our full cluster first."""
    others = [name for name in clients if name != "full"]
    yield f"| request | {' | '.join([*(f'{name}, ms' for name in clients), *(f'full / {name}' for name in others)])} |"
    yield "|---" * (1 + len(clients) + len(others)) + "|"
    medians = {
        request: {name: statistics.median(client.times_ms[request]) for name, client in clients.items()}
        for request in clients["full"].times_ms
    }
    for request, ms in sorted(medians.items(), key=lambda row: -row[1]["full"]):
        figures = [*ms.values(), *(ms["full"] / ms[name] for name in others)]
        yield f"| {request} | {' | '.join(f'{figure:.2f}' for figure in figures)} |"


def lower_bounds(cluster: Cluster) -> list[str]:
    """Return the lines with the times that no work of a broker can lower."""
    coordination_port = int(cluster.status()["coordination"]["connect"].rpartition(":")[2])
    with load.null_server(load.syncs()) as null_port:
        ports = {"a server that does nothing": null_port, "a bare sync": coordination_port}
        medians_us = {
            name: statistics.median(load.latencies_us(port, load.syncs(), ROUND_TRIPS)) for name, port in ports.items()
        }
    return [f"{name}: {us / 1000:.2f} ms" for name, us in medians_us.items()]


def start_ours(name: str, stack: ExitStack) -> Cluster:
    options = UpOptions(name=f"bench-{name}-{os.getpid()}", brokers=3, base_port=0, settings=(*SETTINGS.items(),))
    return Cluster(stack.enter_context(fresh_cluster(options)))


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quick", action="store_true", help="leave out Apache Kafka")
    parser.add_argument("--topics", type=int, default=300, help="the other topics and groups of a full cluster")
    parser.add_argument("--rounds", type=int, default=21)
    parser.add_argument("--healthy", action="store_true", help="leave out the second table")
    parser.add_argument("--lookups", action="store_true", help="only OffsetFetch and DescribeConfigs")
    options = parser.parse_args(arguments)
    steps = [Client.look_up] if options.lookups else STEPS
    with ExitStack() as stack:
        clusters = {name: start_ours(name, stack) for name in ("new", "full")}
        clients = {name: Client(cluster.bootstrap(), stack) for name, cluster in clusters.items()}
        clients["full"].fill(options.topics)
        if not options.quick and not apache.why_unavailable():
            kafka = stack.enter_context(with_kraft(jvm=JVM, settings=SETTINGS))
            clients["Kafka"] = Client(kafka.bootstrap, stack)
            clients["Kafka"].fill(options.topics)
            repeats = WARM_UP_REPEATS * (4 if options.lookups else 1)  # a whole round sends each request more often
            measure([clients["Kafka"]], steps, options.rounds, repeats // options.rounds)
        for rounds in 1, options.rounds:
            measure([*clients.values()], steps, rounds)
        bounds = lower_bounds(clusters["full"])
    print(*table(clients), "", sep="\n")
    if not (options.healthy or options.lookups):
        print(*requests_in_failures.table(send_all_requests, options.topics, min(options.rounds, 3)), "", sep="\n")
    print(*bounds, sep="\n")
    print(f"load average: {load.load_average():.1f}")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
