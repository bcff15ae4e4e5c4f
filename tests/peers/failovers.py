"""Takes three brokers through the steps of `failover_table.py`, here or on Apache Kafka, and observes each outcome.

    python -m tests.peers.failovers [SEED ...]     # records Kafka's outcomes in failovers.txt

Both clusters are observed through Kafka's protocol alone. Sessions are short, so that a step takes a few seconds, and
leaders do not return to the preferred replica, because that depends on a timer.
"""

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any

from confluent_kafka.admin import AdminClient, NewTopic

from bench import kafka_peer
from brokerdemo.common.errors import Code
from brokerdemo.common.topic_partition import PartitionKey
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.api import Api, fetch, metadata, produce
from brokerdemo.kafka.client_connection import ClientConnection
from brokerdemo.kafka.errors import ErrorCode
from tests.peers import failover_table
from tests.peers.failover_table import BROKERS, REPLICA_ORDERS, SEEDS, TABLE, TOPICS, Cells, Step

SESSION_TIMEOUT_MS = 4000
TIMEOUT_S = 90
POLL_S = 0.2
FETCH_BY_NAME = 12  # the last version without topic ids
LEADER_NOT_READY = (ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)

Described = Mapping[PartitionKey, metadata.DescribeTopicPartitionsResponsePartition]


@dataclass(frozen=True)
class Cluster:
    """Three running brokers. `bootstrap` lists their addresses in the order of their ids."""

    bootstrap: str
    apply: Callable[[Step], None]

    def ask[Request, Response](
        self, broker: int, api: Api[Request, Response], request: Request, version: int | None = None
    ) -> Response:
        host, port = self.bootstrap.split(",")[broker - 1].split(":")
        protocol = ClientConnection("failovers")
        with socket.create_connection((host, int(port)), TIMEOUT_S) as connection:
            connection.sendall(protocol.request(api, request, version))
            while data := connection.recv(1 << 20):
                if responses := protocol.receive(data):
                    response: Response = responses[0]
                    return response
        raise ConnectionResetError(f"broker {broker} has closed the connection")


@contextmanager
def apache_kafka() -> Iterator[Cluster]:
    settings = {
        "broker.session.timeout.ms": str(SESSION_TIMEOUT_MS),
        "broker.heartbeat.interval.ms": "300",
        "replica.fetch.backoff.ms": "200",
        "auto.leader.rebalance.enable": "false",
        "log.cleaner.dedupe.buffer.size": "2000000",
    }
    with kafka_peer.with_kraft(separate_controller=True, settings=settings) as kafka:

        def apply(step: Step) -> None:
            process = kafka.nodes[step.broker]
            if step.action == "start":
                process.start()
                return
            process.signal(signal.SIGTERM if step.action == "stop" else signal.SIGKILL)
            assert process.ended_within(TIMEOUT_S)
            if step.action == "wipe":
                for topic in TOPICS:
                    for log in (kafka.directory / str(step.broker)).glob(f"{topic}-*"):
                        shutil.rmtree(log)
                for checkpoint in (kafka.directory / str(step.broker)).glob("*-checkpoint"):
                    checkpoint.unlink()

        yield Cluster(kafka.bootstrap, apply)


@contextmanager
def like_kafka(*more_options: str) -> Iterator[Cluster]:
    name = f"failovers-{os.getpid()}"
    commands = {
        "kill": ["kill", "--no-wait"],
        "stop": ["kill", "--no-wait", "--signal", "TERM"],
        "wipe": ["kill", "--no-wait", "--lose-disk"],
        "start": ["restart", "--within", "100ms"],  # some partitions may stay offline, so do not wait for them
    }

    def call(*words: str) -> str:
        command = [sys.executable, "-m", "brokerdemo", "--cluster", name, *words]
        done = subprocess.run(command, check=False, capture_output=True, text=True)
        assert done.returncode == 0 or (words[0], done.returncode) == ("restart", Code.TIMED_OUT), done.stderr
        return done.stdout

    options = f"--like-kafka --session-timeout {SESSION_TIMEOUT_MS}ms --set auto.leader.rebalance.enable=false"
    call(
        *f"up -d --name {name} -n 3 --base-port auto --topic none --load 0 --wait {TIMEOUT_S}s {options}".split(),
        *more_options,
    )
    try:

        def apply(step: Step) -> None:
            call(*commands[step.action], str(step.broker))

        yield Cluster(json.loads(call("status", "--json"))["bootstrap"], apply)
    finally:
        call("down", "--force")


def outcomes(cluster: Cluster, steps: Sequence[Step], expected: Sequence[Cells] | None = None) -> Iterator[Cells]:
    """Create the topics, apply the steps, and yield the outcome of each once the cluster has settled.

    Kafka lists a returning broker and elects it in one atomic change. Here the election follows a moment later, so a
    step also waits for the leaders that are `expected`, and reports what it finds if they do not come.
    """
    _create_topics(cluster)
    observer = _Observer(cluster)
    observer.observe(0, None)
    for number, step in enumerate(steps):
        cluster.apply(step)
        observer.running ^= {step.broker}
        yield observer.observe(number + 1, expected[number] if expected else None) if observer.running else {}


def _create_topics(cluster: Cluster) -> None:
    admin, topics = AdminClient({"bootstrap.servers": cluster.bootstrap, "log_level": 0}), []
    for name, settings in TOPICS.items():
        config = {
            "min.insync.replicas": str(settings.min_insync_replicas),
            "unclean.leader.election.enable": str(settings.is_unclean).lower(),
        }
        replicas = [list(order) for order in REPLICA_ORDERS]
        topics.append(NewTopic(name, len(replicas), replica_assignment=replicas, config=config))
    for creation in admin.create_topics(topics, request_timeout=TIMEOUT_S).values():
        creation.result()


def _attempts() -> Iterator[None]:
    """Yield repeatedly, with a pause in between, until the timeout."""
    deadline_s = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline_s:
        yield
        time.sleep(POLL_S)


class _Observer:
    """Describes the partitions, writes to them, and keeps track of the acknowledged records."""

    def __init__(self, cluster: Cluster) -> None:
        self.running = set(BROKERS)
        self._cluster = cluster
        self._acknowledged: dict[PartitionKey, dict[bytes, int]] = defaultdict(dict)  # the acks of each value

    def observe(self, number: int, expected: Cells | None) -> Cells:
        described = self._settled(expected)
        cells: dict[str, list[str]] = {topic: [] for topic in TOPICS}
        for key, partition in sorted(described.items()):
            writes = self._write_and_read(key, partition.leader_id, number) if partition.leader_id >= 0 else ""
            cells[key[0]].append(_roles(partition) + writes)
        self._wait_until_replicated([key for key, partition in described.items() if partition.leader_id >= 0])
        return cells

    def _settled(self, expected: Cells | None) -> Described:
        described = None
        for _ in _attempts():
            with suppress(OSError):  # a broker that is starting does not listen yet
                described = self._described_if_settled()
                if described is not None and (expected is None or _has_leaders(described, expected)):
                    break
        assert described is not None, f"the brokers {self.running} have not settled"
        return described

    def _described_if_settled(self) -> Described | None:
        """Return the partitions if the running brokers agree, list only each other, and are all in sync."""
        views = []
        for broker in self.running:
            listing = metadata.DescribeClusterRequest(include_cluster_authorized_operations=False)
            listed = self._cluster.ask(broker, metadata.DESCRIBE_CLUSTER, listing).brokers
            if {node.broker_id for node in listed} != self.running:
                return None
            request = metadata.DescribeTopicPartitionsRequest(topics=[metadata.TopicRequest(name=t) for t in TOPICS])
            topics = self._cluster.ask(broker, metadata.DESCRIBE_TOPIC_PARTITIONS, request).topics
            views.append({(t.name or "", p.partition_index): p for t in topics for p in t.partitions})
        is_complete = len(views[0]) == len(TOPICS) * len(REPLICA_ORDERS)
        is_in_sync = all(set(p.isr_nodes) == (self.running if p.leader_id >= 0 else set()) for p in views[0].values())
        return views[0] if is_complete and is_in_sync and all(view == views[0] for view in views) else None

    def _write_and_read(self, key: PartitionKey, leader: int, number: int) -> str:
        """Write with acks=1 and with acks=all, read the partition, and return that part of its cell."""
        weak, strong = f"{number} acks=1".encode(), f"{number} acks=all".encode()
        errors = self._write(key, leader, weak, produce.ACKS_LEADER), self._write(key, leader, strong, produce.ACKS_ALL)
        values = self._read(key, leader)
        if errors == (ErrorCode.NONE, ErrorCode.NOT_ENOUGH_REPLICAS):
            return ",few,but_readable" if weak in values else ",few"
        if any(errors):
            return "".join(f",{error.name}" for error in errors)
        acknowledged = self._acknowledged[key]
        lost = [acknowledged.pop(value) for value in list(acknowledged) if value not in values]
        assert values == list(acknowledged), f"{key} has records that were not acknowledged, or in another order"
        return ",ok" + failover_table.losses(lost.count(produce.ACKS_ALL), lost.count(produce.ACKS_LEADER))

    def _write(self, key: PartitionKey, leader: int, value: bytes, acks: int) -> ErrorCode:
        batch = record_batch.build([record_batch.Record(value, timestamp_ms=int(time.time() * 1000))])
        data = produce.PartitionProduceData(index=key[1], records=memoryview(batch))
        topic = produce.TopicProduceData(name=key[0], partition_data=[data])
        request = produce.ProduceRequest(acks=acks, timeout_ms=TIMEOUT_S * 500, topic_data=[topic])
        for _ in _attempts():
            response = self._cluster.ask(leader, produce.PRODUCE, request)
            if (error := ErrorCode(response.responses[0].partition_responses[0].error_code)) not in LEADER_NOT_READY:
                break
        if not error:
            self._acknowledged[key][value] = acks
        return error

    def _read(self, key: PartitionKey, leader: int) -> list[bytes | None]:
        """Return the values up to the high watermark. A response has records of only one segment."""
        records: list[record_batch.Record] = []
        while True:
            offset = records[-1].offset + 1 if records else 0
            partition = fetch.FetchPartition(partition=key[1], fetch_offset=offset, partition_max_bytes=1 << 20)
            topic = fetch.FetchTopic(topic=key[0], partitions=[partition])
            request = fetch.FetchRequest(max_wait_ms=0, min_bytes=0, topics=[topic])
            data = self._cluster.ask(leader, fetch.FETCH, request, FETCH_BY_NAME).responses[0].partitions[0]
            assert not data.error_code, f"{key}: {ErrorCode(data.error_code).name}"
            stored: Any = data.records
            if not stored:
                return [record.value for record in records]
            records += [record for _, batch in record_batch.batches(stored) for record in record_batch.records(batch)]

    def _wait_until_replicated(self, led: Sequence[PartitionKey]) -> None:
        """Wait until the followers also have the records with acks=1, so that the next fault does not race them."""
        request = metadata.DescribeLogDirsRequest(topics=None)
        for _ in _attempts():
            sizes = set()
            for broker in self.running:
                (directory,) = self._cluster.ask(broker, metadata.DESCRIBE_LOG_DIRS, request).results
                size = {(t.name, p.partition_index): p.partition_size for t in directory.topics for p in t.partitions}
                sizes.add(tuple(size.get(key) for key in led))
            if len(sizes) == 1:
                return
        raise AssertionError(f"the logs of {led} have different sizes: {sizes}")


def _roles(partition: metadata.DescribeTopicPartitionsResponsePartition) -> str:
    eligible, last_known = partition.eligible_leader_replicas or (), partition.last_known_elr or ()
    return failover_table.roles(partition.leader_id, partition.isr_nodes, eligible, last_known)


def _has_leaders(described: Described, expected: Cells) -> bool:
    return all(_roles(described[topic, number]) == expected[topic][number].split(",")[0] for topic, number in described)


def record(seed: int) -> None:
    """Run the steps of a seed on Apache Kafka, and replace its rows in the table."""
    steps, rows = failover_table.steps_of(seed), []
    with apache_kafka() as cluster:
        for number, cells in enumerate(outcomes(cluster, steps)):
            rows += (new_rows := failover_table.rows(seed, number, steps[number], cells))
            print(*new_rows, sep="\n", flush=True)
    known = TABLE.read_text().splitlines() if TABLE.exists() else []
    rows += [row for row in known if not row.startswith(("#", f"{seed} "))]
    heading = f"# Apache Kafka {kafka_peer.KRAFT_VERSION}: seed, step, topic, partitions. See failover_table.py."
    TABLE.write_text("\n".join([heading, *sorted(rows, key=lambda row: int(row.split()[0]))]) + "\n")


if __name__ == "__main__":
    for chosen_seed in [int(word) for word in sys.argv[1:]] or SEEDS:
        record(chosen_seed)
