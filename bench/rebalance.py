"""Measures, for each group protocol, how long consumers stall when their coordinator dies during a rebalance.

    python -m bench.rebalance                # 5 runs of each: about 6 minutes
    python -m bench.rebalance --runs 1

Two stock consumers (confluent-kafka) read six partitions, each of which gets a record every 10 ms. A third consumer
joins while the first one is busy with a record for 4 s, and 1 s later the group coordinator is killed. The result is
the longest gap between two consumed records of one partition, whichever member gets them. Only the partitions of the
second member count, because that member is neither busy nor new.
"""

import argparse
import statistics
import sys
import threading
import time
from collections import defaultdict
from itertools import pairwise
from typing import Any

from confluent_kafka import Consumer, Producer

from bench.failover import TOPIC, Cluster, running
from bench.load import spread

PARTITIONS = 6
RECORD_EVERY_S = 0.01
BUSY_S = 4.0
KILL_AFTER_S = 1.0
WATCHED_S = 10.0
PROTOCOLS: dict[str, dict[str, Any]] = {
    "classic, range": {"partition.assignment.strategy": "range"},
    "classic, cooperative-sticky": {"partition.assignment.strategy": "cooperative-sticky"},
    "consumer": {"group.protocol": "consumer"},
}


class Group:
    """A consumer group of threads, which records when each partition's records arrived and at which member."""

    def __init__(self, settings: dict[str, Any]) -> None:
        self.arrived: defaultdict[int, list[tuple[float, int]]] = defaultdict(list)
        self.busy = threading.Event()
        self._settings = settings
        self._stop = threading.Event()
        self._members: list[threading.Thread] = []

    def join(self) -> None:
        self._members.append(threading.Thread(target=self._read, args=(len(self._members),)))
        self._members[-1].start()

    def _read(self, number: int) -> None:
        consumer = Consumer(self._settings)
        consumer.subscribe([TOPIC])
        while not self._stop.is_set():
            message = consumer.poll(0.1)
            if message is not None and message.error() is None:
                self.arrived[message.partition()].append((time.monotonic(), number))
                if number == 0 and self.busy.is_set():
                    self.busy.clear()
                    time.sleep(BUSY_S)
        consumer.close()

    def leave(self) -> None:
        self._stop.set()
        for member in self._members:
            member.join()


def write(bootstrap: str, stop: threading.Event) -> None:
    producer = Producer({"bootstrap.servers": bootstrap, "log_level": 0})
    while not stop.wait(RECORD_EVERY_S):
        for partition in range(PARTITIONS):
            producer.produce(TOPIC, b"record", partition=partition)
        producer.poll(0)
    producer.flush(10)


def measure(cluster: Cluster, group_id: str, settings: dict[str, Any]) -> list[float]:
    """Run one rebalance, and return the longest gap in ms for each partition of the second member."""
    common = {"bootstrap.servers": cluster.bootstrap(), "group.id": group_id, "log_level": 0}
    group = Group({**common, "auto.offset.reset": "latest", **settings})
    group.join()
    group.join()
    while len(group.arrived) < PARTITIONS:
        time.sleep(0.1)
    time.sleep(5)  # wait until the second member has its assignment
    joined_s = time.monotonic()
    group.busy.set()
    group.join()
    time.sleep(KILL_AFTER_S)
    killed = cluster.run("kill", f"coordinator:{group_id}")["target"]
    time.sleep(WATCHED_S)
    group.leave()
    cluster.run("restart", str(killed))
    pauses = []
    for records in group.arrived.values():
        if [member for at, member in records if at < joined_s][-1] != 1:
            continue
        since = [at for at, _ in records if at >= joined_s]
        pauses.append(1000 * max(after - before for before, after in pairwise(since)))
    return sorted(pauses)


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=5)
    options = parser.parse_args(argv)
    found: dict[str, list[list[float]]] = {name: [] for name in PROTOCOLS}
    with running(3, partitions=PARTITIONS) as cluster:
        stop = threading.Event()
        writer = threading.Thread(target=write, args=(cluster.bootstrap(), stop))
        writer.start()
        try:
            for run in range(options.runs):
                for name, settings in PROTOCOLS.items():  # alternate, so that other load affects all protocols
                    found[name].append(measure(cluster, f"{name.split(',')[0]}-{len(name)}-{run}", settings))
        finally:
            stop.set()
            writer.join()
    print(f"{'longest pause in reading, ms':<32}{'worst partition':>24}{'median partition':>24}")
    for name, runs in found.items():
        print(f"{name:<32}{spread([*map(max, runs)]):>24}{spread([*map(statistics.median, runs)]):>24}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
