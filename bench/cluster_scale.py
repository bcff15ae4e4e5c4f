"""What more connections, partitions and brokers cost a cluster.

    python -m bench.cluster_scale                               # some minutes
    python -m bench.cluster_scale --svg docs/cluster-scale.svg  # also draws the curves
    python -m bench.cluster_scale --quick                       # one short round of each

* Produce requests per second, with one small record each, from many connections to the leader of one partition. Each
  connection has one request in flight.
* The time of a Metadata request for all topics.
* The processor time of all brokers for the start of a cluster, and for the death of its controller.
* The processor time of the whole cluster per record (brokers, coordination server and supervisor), while a stock client
  writes 200 records a second to all partitions in turn. What an idle cluster would use is part of it.
* The time of the commands `topics create`, `status`, `kill controller` and `topics delete`, with up to 10,000
  partitions (1,000 with `--quick`).

Topics have three replicas, and all of them acknowledge each record.
"""

import argparse
import json
import os
import select
import socket
import statistics
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import Any

from confluent_kafka.admin import AdminClient, NewTopic
from matplotlib.figure import Figure

from bench.failover import RATE_PER_S, TOPIC, Cluster, processes_of, running
from bench.kafka_client import FailedSend, Writer
from bench.load import cpu_s, load_average
from bench.scale import curves, save_svg
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.api.metadata import METADATA, MetadataRequest
from brokerdemo.kafka.api.produce import PRODUCE, PartitionProduceData, ProduceRequest, TopicProduceData
from brokerdemo.kafka.client_connection import ClientConnection

BROKERS = 3
CONNECTIONS, PARTITIONS, MORE_BROKERS = (1, 10, 100), (1, 10, 100, 1000), (3, 5, 10, 20)
COMMAND_PARTITIONS = (100, 1000, 10_000)
PARTITIONS_OF_BROKERS = 20  # in the clusters that differ in their brokers
RECORD = bytes(100)
ANSWER_TIMEOUT_S = 10.0
BY_PARTITIONS = "processor time per record, by partitions"
BY_BROKERS = "processor time per record, by brokers"


@dataclass
class Line:
    """One line of the table: a measurement at one size, repeated."""

    name: str
    size: int
    unit: str
    values: list[float]

    def as_json(self) -> dict[str, Any]:
        median = statistics.median(self.values)
        return {"name": self.name, "size": self.size, "unit": self.unit, "n": len(self.values), "median": median}

    def __str__(self) -> str:
        low, median, high = min(self.values), statistics.median(self.values), max(self.values)
        spread = f"{low:>10,.1f}{high:>10,.1f}{len(self.values):>5}"
        return f"{self.name:<44}{self.size:>6,}{median:>10,.1f} {self.unit:<4}{spread}"


def leader_of_first(cluster: Cluster) -> tuple[str, int]:
    """The address of the broker that leads partition 0."""
    status = cluster.status()
    (topic,) = (topic for topic in status["topics"] if topic["name"] == TOPIC)
    (leader,) = (broker for broker in status["brokers"] if broker["id"] == topic["partitions"][0]["leader"])
    return leader["host"], leader["port"]


def answer_to(connected: socket.socket, frame: bytes) -> bytes:
    """Send a request and return the whole response."""
    connected.sendall(frame)
    answer = connected.recv(1 << 20)
    while len(answer) < 4 + int.from_bytes(answer[:4]):
        answer += connected.recv(1 << 20)
    return answer


def produce_per_s(leader: tuple[str, int], connections: int, seconds: float) -> float:
    """Only the lengths of the responses are looked at, and the offset of a last record, which tells that all others
    were appended: reading every response would take more processor time than the broker has.
    """
    batch = memoryview(record_batch.build([record_batch.Record(RECORD)]))
    data = TopicProduceData(name=TOPIC, partition_data=[PartitionProduceData(index=0, records=batch)])
    body = ProduceRequest(acks=-1, timeout_ms=int(ANSWER_TIMEOUT_S * 1000), topic_data=[data])
    protocol = ClientConnection("bench")

    def offset_of_one_more(connected: socket.socket) -> int:
        (response,) = protocol.receive(answer_to(connected, protocol.request(PRODUCE, body)))
        (partition,) = response.responses[0].partition_responses
        if partition.error_code:
            raise FailedSend(f"a produce request failed with error {partition.error_code}")
        return int(partition.base_offset)

    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_connection(leader, ANSWER_TIMEOUT_S)) for _ in range(connections)]
        by_number = {each.fileno(): each for each in sockets}
        poll = stack.enter_context(select.epoll())
        first_offset = offset_of_one_more(sockets[0])
        frame = ClientConnection("bench").request(PRODUCE, body)
        answer_bytes = len(answer_to(sockets[0], frame))
        for each in sockets:
            poll.register(each, select.EPOLLIN)
            each.sendall(frame)
        answered, begin = 0, time.perf_counter()
        while time.perf_counter() < begin + seconds:
            for number, _ in poll.poll(ANSWER_TIMEOUT_S):
                if len(by_number[number].recv(1024)) != answer_bytes:
                    raise FailedSend("a produce request was not answered as the first one was")
                by_number[number].sendall(frame)
                answered += 1
        took_s = time.perf_counter() - begin
        for each in sockets:
            each.recv(1024)
        appended = offset_of_one_more(sockets[0]) - first_offset
        if appended != answered + connections + 2:
            raise FailedSend(f"{answered + connections + 2} responses, but {appended} records")
    return answered / took_s


def metadata_ms(broker: tuple[str, int]) -> float:
    frame = ClientConnection("bench").request(METADATA, MetadataRequest())
    with socket.create_connection(broker, ANSWER_TIMEOUT_S) as connected:
        begin = time.perf_counter()
        answer_to(connected, frame)
        return (time.perf_counter() - begin) * 1000


def brokers_cpu_s(cluster: Cluster) -> dict[int, float]:
    """The processor time of each live broker, by its pid."""
    pids = [int(broker["pid"]) for broker in cluster.status()["brokers"] if broker["pid"]]
    return {pid: cpu_s(pid) for pid in pids}


def cpu_us_per_record(cluster: Cluster, topic: str, partitions: int, rounds: int, seconds: float) -> list[float]:
    """The processor time of all processes of the cluster, while a client writes to the topic."""
    pids = processes_of(int(cluster.status()["brokers"][0]["pid"]))
    records = max(1, int(RATE_PER_S * seconds))
    found = []
    with Writer(cluster.bootstrap(), topic, range(partitions), RATE_PER_S) as writer:
        writer.wait_for_acks(records)
        for _ in range(rounds):
            used_s = sum(map(cpu_s, pids))
            writer.wait_for_acks(records)
            found.append((sum(map(cpu_s, pids)) - used_s) / records * 1e6)
    return found


def measure(rounds: int, seconds: float) -> Iterator[Line]:
    with running(BROKERS) as cluster:
        leader = leader_of_first(cluster)
        for size in CONNECTIONS:
            rates = [produce_per_s(leader, size, seconds) for _ in range(rounds)]
            yield Line("produce requests, by connections", size, "/s", rates)
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap(), "log_level": 0})
        for size in PARTITIONS:
            topic = f"{TOPIC}-{size}"
            admin.create_topics([NewTopic(topic, size, BROKERS)])[topic].result()
            yield Line(BY_PARTITIONS, size, "us", cpu_us_per_record(cluster, topic, size, rounds, seconds))
            yield Line(
                "a Metadata request, by partitions", size, "ms", [metadata_ms(leader) for _ in range(10 * rounds)]
            )
            admin.delete_topics([topic])[topic].result()
    for size in MORE_BROKERS:
        with running(size, partitions=PARTITIONS_OF_BROKERS) as cluster:
            started_s = brokers_cpu_s(cluster)
            yield Line("processor time of a start, by brokers", size, "s", [sum(started_s.values())])
            used = cpu_us_per_record(cluster, TOPIC, PARTITIONS_OF_BROKERS, rounds, seconds)
            yield Line(BY_BROKERS, size, "us", used)
            before_s = brokers_cpu_s(cluster)
            cluster.run("kill", "controller")
            used_s = sum(after_s - before_s[pid] for pid, after_s in brokers_cpu_s(cluster).items())
            yield Line("... of the death of a controller, by brokers", size, "s", [used_s])


def measure_commands(sizes: Sequence[int]) -> Iterator[Line]:
    """Time each command once, including the start of its process. `kill` returns when every partition is led again."""
    within = ("--within", "80s")
    commands = {
        "topics create": ("topics", "create", "large", *within, "-p"),
        "status": ("status",),
        "kill controller": ("kill", "controller", *within),
        "topics delete": ("topics", "delete", "large", "-y", *within),
    }
    for size in sizes:
        with running(BROKERS) as cluster:
            for name, words in commands.items():
                begin = time.perf_counter()
                cluster.run(*words, *([str(size)] if words[-1] == "-p" else []))
                yield Line(f"{name}, by partitions", size, "s", [time.perf_counter() - begin])


def picture(lines: list[Line]) -> Figure:
    panels = {
        size_of: {"median": [(line.size, statistics.median(line.values)) for line in lines if line.name == name]}
        for size_of, name in (("partitions", BY_PARTITIONS), ("brokers", BY_BROKERS))
    }
    return curves("Processor time of the whole cluster per record, us", panels)


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--quick", action="store_true", help="one short round of each")
    parser.add_argument("--json", action="store_true", help="print one JSON object instead of a table")
    parser.add_argument("--svg", type=Path, help="draw the processor time per record into this file")
    options = parser.parse_args(argv)
    rounds, seconds = (1, 0.5) if options.quick else (3, 1.0)
    if not options.json:
        print(f"load average {load_average():.2f}, {os.cpu_count()} cores, {BROKERS} brokers unless told otherwise")
        print(f"{'':<50}{'median':>10}{'':<5}{'min':>10}{'max':>10}{'n':>5}")
    lines = []
    for line in chain(measure(rounds, seconds), measure_commands(COMMAND_PARTITIONS[: 2 if options.quick else 3])):
        lines.append(line)
        if not options.json:
            print(line, flush=True)
    if options.svg is not None:
        save_svg(picture(lines), options.svg)
    if options.json:
        found = [line.as_json() for line in lines]
        result = {"schema": "brokerdemo.bench.cluster_scale/1", "load_average": load_average(), "lines": found}
        print(json.dumps(result, indent=2))
    return 0


if __name__ == "__main__":
    sys.exit(main())
