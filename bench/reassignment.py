"""Times the move of one large partition and of 200 small ones, here and on Apache Kafka 4.4.

    python -m bench.reassignment              # about three minutes; Kafka needs Java and Maven
    python -m bench.reassignment --no-peer --runs 3 --json

Both clusters have four brokers and their default settings, and take turns. Each move replaces the leader, one of three
replicas, with the fourth broker. It is timed from AlterPartitionReassignments until ListPartitionReassignments is
empty. A first move of each kind warms up the JVM and is not counted.
"""

import argparse
import json
import os
import statistics
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from typing import NamedTuple

import trio
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient as KafkaAdmin
from confluent_kafka.admin import NewTopic

from bench import kafka_peer
from bench.failover import running
from bench.kafka_client import FailedSend
from bench.load import load_average, spread
from brokerdemo.kafka.client.admin import AdminClient, connected
from brokerdemo.kafka.client.client_config import parse_bootstrap
from coordination.testing import apache

BROKERS = 4
RECORD_BYTES = 10_000
POLL_S = 0.02
PATIENCE_S = 120
SESSION_TIMEOUT_MS = 9000
"""Kafka's default. Ours is shorter than the stalls of a disk that both clusters write to."""
SETTLE_S = 2.0
"""The pause before a move, in which the other cluster finishes the work that its own move has left."""


class Case(NamedTuple):
    topic: str
    partitions: int
    partition_bytes: int

    def __str__(self) -> str:
        return f"{self.partitions} x {self.partition_bytes / 1e6:g} MB"


CASES = (Case("small", 200, 100_000), Case("large", 1, 500_000_000))
"""The large one comes last, because the kernel goes on writing its copies to the disk for a long time."""
TINY_CASES = (Case("large", 1, 1_000_000), Case("small", 5, 100_000))


def ask[T](bootstrap: str, work: Callable[[AdminClient], Awaitable[T]]) -> T:
    """Run `work` with an admin client."""

    async def run() -> T:
        with trio.fail_after(PATIENCE_S):
            async with connected(parse_bootstrap(bootstrap)) as admin:
                return await work(admin)

    return trio.run(run)


def fill(bootstrap: str, topic: str, replicas: Sequence[Sequence[int]], partition_bytes: int, **settings: int) -> None:
    """Create a topic with these replicas for each partition, and write to each with a producer that has `settings`."""
    config = {"bootstrap.servers": bootstrap, "log_level": 0}
    admin, new = KafkaAdmin(config), NewTopic(topic, len(replicas), replica_assignment=[*map(list, replicas)])
    admin.create_topics([new])[topic].result(PATIENCE_S)
    errors: list[object] = []
    producer, value = Producer({**config, "enable.idempotence": True, **settings}), os.urandom(RECORD_BYTES)
    for partition in range(len(replicas)):
        for _ in range(partition_bytes // RECORD_BYTES):
            producer.produce(topic, value, partition=partition, on_delivery=lambda error, _: errors.append(error))
            if len(producer) > 5000:
                producer.flush(PATIENCE_S)
    if producer.flush(PATIENCE_S) or any(errors):
        raise FailedSend(f"{topic} could not be filled: {next(filter(None, errors), 'a timeout')}")


def move_s(bootstrap: str, topic: str, replicas: Sequence[Sequence[int]], throttle: int = 0) -> float:
    """Move each partition of a topic to its `replicas`, and return how long that took."""

    async def work(admin: AdminClient) -> float:
        await admin.moving()  # connects
        began_s = time.perf_counter()
        plan = {(topic, number): list(brokers) for number, brokers in enumerate(replicas)}
        for error in (await admin.move(plan, throttle)).values():
            raise error
        while await admin.moving():  # noqa: ASYNC110
            await trio.sleep(POLL_S)
        return time.perf_counter() - began_s

    return ask(bootstrap, work)


def placement(case: Case, moves: int) -> list[list[int]]:
    """Return the replicas of each partition after so many moves."""
    return [[(number + moves + place) % BROKERS + 1 for place in range(3)] for number in range(case.partitions)]


def measure(clusters: dict[str, str], case: Case, runs: int, settle_s: float) -> dict[str, list[float]]:
    """Return the times in ms for each cluster, given their bootstrap servers by name."""
    for bootstrap in clusters.values():
        fill(bootstrap, case.topic, placement(case, 0), case.partition_bytes)
    times_ms: dict[str, list[float]] = {name: [] for name in clusters}
    for move in range(1, runs + 2):
        for name, bootstrap in clusters.items():
            time.sleep(settle_s)
            times_ms[name].append(1000 * move_s(bootstrap, case.topic, placement(case, move)))
    return {name: times[1:] for name, times in times_ms.items()}


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--runs", type=int, default=5, help="moves of each kind (default: 5)")
    parser.add_argument("--tiny", action="store_true", help="minimal sizes, as a smoke test")
    parser.add_argument("--only", choices=[case.topic for case in CASES], help="move only these partitions")
    parser.add_argument("--no-peer", action="store_true", help="do not measure Apache Kafka")
    parser.add_argument("--json", action="store_true", help="print one JSON object instead of a table")
    options = parser.parse_args(argv)
    no_peer_because = "not asked for" if options.no_peer else apache.why_unavailable()
    cases, settle_s = (TINY_CASES, 0.0) if options.tiny else (CASES, SETTLE_S)
    cases = tuple(case for case in cases if options.only in (None, case.topic))
    with ExitStack() as stack:
        clusters = {"ours": stack.enter_context(running(BROKERS, session_timeout_ms=SESSION_TIMEOUT_MS)).bootstrap()}
        if not no_peer_because:
            peer = kafka_peer.with_kraft(separate_controller=True, count=BROKERS, jvm=kafka_peer.JVM)
            clusters["kafka"] = stack.enter_context(peer).bootstrap
        results = {str(case): measure(clusters, case, options.runs, settle_s) for case in cases}
    if options.json:
        result = {"schema": "brokerdemo.bench.reassignment/1", "load_average": load_average(), "ms": results}
        print(json.dumps({**result, "peer_missing_because": no_peer_because or None}, indent=2))
        return 0
    print(f"load average {load_average():.2f}, {os.cpu_count()} cores, {BROKERS} brokers")
    print(f"{'partitions':<16}{'ours, ms':>24}{f'Kafka {kafka_peer.KRAFT_VERSION}, ms':>24}{'ratio':>8}")
    for name, times in results.items():
        line = f"{name:<16}{spread(times['ours']):>24}"
        if "kafka" in times:
            ratio = statistics.median(times["ours"]) / statistics.median(times["kafka"])
            line += f"{spread(times['kafka']):>24}{ratio:>8.2f}"
        print(line)
    if no_peer_because:
        print(f"Kafka was not measured: {no_peer_because}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
