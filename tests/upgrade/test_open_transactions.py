"""Transactions stay open through an upgrade from the last release, and through switches of `transaction.version`."""

import os
import random
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from tests.kafka_clients.transient_errors import ask
from tests.kafka_clients.v2_producer import V2Producer, transaction_versions

from .released_code import PATIENCE_S, committed_records, python, released  # noqa: F401
from .stored_data import ROOT

pytestmark = [pytest.mark.long, pytest.mark.timeout(300)]


@pytest.fixture
def run(tmp_path: Path) -> Iterator[Callable[..., str]]:
    """A function that runs a command of the version of brokerdemo in `source`, and returns its output."""

    def run(source: Path, *words: object) -> str:
        command = python(source, "-m", "brokerdemo", *map(str, words))
        environment = {**os.environ, "BROKERDEMO_HOME": str(tmp_path / "home")}
        return subprocess.check_output(command, cwd=tmp_path, env=environment, text=True)

    yield run
    run(ROOT, "down")


def consecutive_free_ports(count: int) -> range:
    """Return consecutive free ports below those that the operating system assigns by itself."""
    while True:
        ports = range(first := random.SystemRandom().randrange(20_000, 30_000), first + count)
        with suppress(OSError), ExitStack() as stack:
            for port in ports:
                stack.enter_context(socket.create_server(("127.0.0.1", port)))
            return ports


class V1Producer:
    """A librdkafka producer with the interface of `V2Producer`. Its methods raise an exception after an error."""

    def __init__(self, bootstrap: str, transactional_id: str) -> None:
        settings = {"bootstrap.servers": bootstrap, "log_level": 0, "reconnect.backoff.max.ms": 200}
        self._client = Producer({**settings, "transactional.id": transactional_id, "transaction.timeout.ms": 600_000})
        self._client.init_transactions(PATIENCE_S)
        self._client.begin_transaction()

    def send(self, topic: str, value: bytes, partition: int) -> str:
        self._client.produce(topic, value, partition=partition)
        assert self._client.flush(PATIENCE_S) == 0
        return "NONE"

    def send_offset(self, group: str, topic: str, offset: int) -> str:
        consumer = Consumer({"group.id": group, "log_level": 0})
        offsets = [TopicPartition(topic, 0, offset)]
        self._client.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), PATIENCE_S)
        consumer.close()
        return "NONE"

    def end(self, *, commits: bool) -> str:
        (self._client.commit_transaction if commits else self._client.abort_transaction)(PATIENCE_S)
        self._client.begin_transaction()
        return "NONE"


class Workload:
    """Pairs of producers, of which one commits all its transactions and the other aborts them.

    Each producer commits offsets for the group that has its name.
    """

    def __init__(self, bootstrap: str) -> None:
        self._bootstrap = bootstrap
        self._producers: dict[str, V1Producer | V2Producer] = {}
        self._committed: list[str] = []
        self._step = self._offset = 0

    def add(self, kind: type[V1Producer | V2Producer]) -> None:
        for name in (f"{kind.__name__}-commits", f"{kind.__name__}-aborts"):
            self._producers[name] = kind(self._bootstrap, name)

    def write(self, *partitions: int) -> None:
        self._step += 1
        for name, producer in self._producers.items():
            values = {partition: f"{name} {self._step} {partition}" for partition in partitions}
            for partition, value in values.items():
                assert producer.send("orders", value.encode(), partition) == "NONE"
            self._committed += values.values() if name.endswith("commits") else ()

    def send_offsets(self) -> None:
        self._offset += 1
        for name, producer in self._producers.items():
            assert producer.send_offset(name, "orders", self._offset) == "NONE"

    def end_and_check(self) -> None:
        for name, producer in self._producers.items():
            assert producer.end(commits=name.endswith("commits")) == "NONE"
        assert sorted(committed_records(self._bootstrap, len(self._committed))) == sorted(self._committed)
        for name in self._producers:
            consumer = Consumer({"bootstrap.servers": self._bootstrap, "group.id": name})
            (committed,) = ask(partial(consumer.committed, [TopicPartition("orders", 0)], PATIENCE_S))
            consumer.close()
            assert max(committed.offset, 0) == (self._offset if name.endswith("commits") else 0), name


@pytest.mark.parametrize("options", [(), ("--kafka-version", "4")], ids=["default", "kafka_4"])
def test_open_transactions_survive_an_upgrade_and_switches_of_the_protocol(
    options: tuple[str, ...],
    released: Path,  # noqa: F811
    run: Callable[..., str],
    tmp_path: Path,
) -> None:
    _coordination_port, *ports = consecutive_free_ports(4)  # the producers must find the brokers again
    bootstrap = ",".join(f"127.0.0.1:{port}" for port in ports)
    up = ("up", "-d", "-n", 3, "--topic", "orders:3:3", "--data", tmp_path / "data", "--base-port", ports[0])
    up += ("--session-timeout", "8s", "--wait", "90s")
    run(released, *up)

    def restart(source: Path) -> None:
        run(source, "down")
        run(ROOT, *up, *options)

    def switch(version: int) -> None:
        run(ROOT, "config", "set", "cluster", f"transaction.version={version}")
        assert transaction_versions(bootstrap) == {version}

    workload = Workload(bootstrap)
    workload.add(V1Producer)
    workload.write(0, 1, 2)
    workload.send_offsets()
    workload.end_and_check()

    # Each transaction writes to one partition only before the change, to one only after it, and to one at both times.
    workload.write(0, 1)
    workload.send_offsets()
    restart(released)
    assert transaction_versions(bootstrap) == {2 if options else 1}
    workload.write(1, 2)
    workload.end_and_check()

    switch(1)
    # Replace the producers, because librdkafka can hang at sending offsets after a broker has left (its issue 5511).
    workload.add(V1Producer)
    workload.write(0, 1)
    switch(2)
    workload.add(V2Producer)
    workload.write(1, 2)
    workload.send_offsets()
    workload.end_and_check()

    workload.write(0, 1)
    switch(1)
    workload.send_offsets()
    restart(ROOT)
    assert transaction_versions(bootstrap) == {1}
    workload.write(1, 2)
    workload.end_and_check()
