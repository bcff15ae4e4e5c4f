"""Compares the verdicts on small services after a kill, a pause and a shutdown, on Apache Kafka 4.3 and here.

    python -m bench.like_kafka [FAULT ...] [--on 4.3 like-kafka ours] [--services NAME ...]

Each fault gets a new cluster of three brokers, on which all services run side by side. A service passes if it does not
fail, and each of its orders reaches its output topic. A system that is named twice after --on runs twice, which shows
how well it agrees with itself. docs/differences.md has the results.
"""

import argparse
import itertools
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

import trio
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from bench import differences, kafka_peer
from brokerdemo.internal_topics import OFFSETS_TOPIC, TRANSACTIONS_TOPIC, partition_of
from coordination.testing import apache

FAULTS = ("kill", "pause", "stop")
SYSTEMS = ("4.3", "like-kafka", "ours")
ORDER_INTERVAL_S = 0.1
WARM_UP_ORDERS = (1, 30)
"""The first order waits until all services have started, so that no backlog fills a small buffer."""
ORDERS_AFTER_FAULT = 250
PAUSE_S = 20
READY_WITHIN_S = 120
DELIVERED_WITHIN_S = 90
"""Counted from the fault. It is longer than the clients' default timeouts for a request and for a group's session."""


class Service(NamedTuple):
    """How a service meets the fault: which of its input, its output and its coordinator are on the affected broker."""

    affected: tuple[str, ...]
    reads_topic: bool = False
    coordinator_topic: str = OFFSETS_TOPIC


_SOURCE = Service(("output",))
SERVICES = {
    # These have a limit that is longer than a quick failover, and shorter than some of Kafka's.
    "confluent_delivery_5s": _SOURCE,
    "confluent_delivery_15s": _SOURCE,
    "confluent_buffer_of_5s": _SOURCE,
    "confluent_flush_3s": _SOURCE,
    "confluent_transaction_5s": Service(("output",), coordinator_topic=TRANSACTIONS_TOPIC),
    "kafka_python_get_5s": _SOURCE,
    "aiokafka_wait_for_4s": _SOURCE,
    "java_delivery_6s": _SOURCE,
    "java_commit_5s": Service(("coordinator",), reads_topic=True),
    # These have no such limit.
    "confluent_defaults": _SOURCE,
    "confluent_relay": Service(("input", "output", "coordinator"), reads_topic=True),
    "kafka_python_no_retries": _SOURCE,
    "kafka_python_relay": Service(("input", "output", "coordinator"), reads_topic=True),
    "aiokafka_defaults": _SOURCE,
    "aiokafka_relay": Service(("input", "coordinator"), reads_topic=True),
    "java_defaults": _SOURCE,
    "java_transaction": Service(("output", "coordinator"), coordinator_topic=TRANSACTIONS_TOPIC),
    "java_consumer_protocol": Service(("input", "coordinator"), reads_topic=True),
}
Verdicts = dict[str, str]
"""For each service, why it has failed, or an empty string if it has passed."""


@dataclass
class Running:
    """The process of a service, and the orders that have reached its output topic."""

    name: str
    process: subprocess.Popen[bytes]
    log: Path
    delivered: set[int] = field(default_factory=set)

    def verdict(self, orders: int) -> str:
        if self.process.poll():
            return self.log.read_text(errors="replace").strip().rpartition("\n")[2][:100] or "it has exited"
        missing = orders - len(self.delivered)
        return f"{missing} orders are missing" if missing else ""


class Shop:
    """Sends each order to all services, and reads their outputs. Its own clients follow any failover quickly."""

    def __init__(self, client: Mapping[str, object], services: Sequence[Running]) -> None:
        self.orders = 0
        self._services = {f"{service.name}-out": service for service in services}
        self._producer = Producer({**client, "enable.idempotence": True})
        self._consumer = Consumer({**client, "group.id": "shop", "enable.auto.commit": False})
        self._consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING) for topic in self._services])

    def order(self) -> None:
        """Send one order, and read the outputs until the next one is due."""
        for service in self._services.values():
            if SERVICES[service.name].reads_topic:
                self._producer.produce(f"{service.name}-in", str(self.orders))
            else:
                with suppress(BrokenPipeError):
                    service.process.stdin.write(f"{self.orders}\n".encode())
        self.orders += 1
        self._read()

    def wait_for_outputs(self, deadline_s: float) -> None:
        """Read the outputs until each service has delivered all orders or has failed."""
        while time.monotonic() < deadline_s and any(
            not service.process.poll() and service.verdict(self.orders) for service in self._services.values()
        ):
            self._read()

    def verdicts(self) -> Verdicts:
        return {service.name: service.verdict(self.orders) for service in self._services.values()}

    def close(self) -> None:
        self._producer.purge()
        self._consumer.close()

    def _read(self) -> None:
        for message in self._consumer.consume(1_000_000, ORDER_INTERVAL_S):
            if not message.error():
                self._services[message.topic()].delivered.add(int(message.value()))


def _create_topics(client: Mapping[str, object], names: Sequence[str], replicas: Callable[[bool], list[int]]) -> None:
    """Create the services' topics, and the internal ones. `replicas` takes whether the affected broker is to lead."""
    topics = [
        NewTopic(f"{name}-{suffix}", 1, replica_assignment=[replicas(role in SERVICES[name].affected)])
        for name in names
        for suffix, role in (("in", "input"), ("out", "output"))
        if role == "output" or SERVICES[name].reads_topic
    ]
    admin = AdminClient(client)
    for created in admin.create_topics(topics).values():
        created.result(READY_WITHIN_S)
    Producer({**client, "transactional.id": "shop"}).init_transactions(READY_WITHIN_S)
    admin.describe_consumer_groups(["shop"], request_timeout=READY_WITHIN_S)["shop"].exception()


def _identity(admin: AdminClient, name: str, affected: int) -> str:
    """Return a group id or transactional id whose coordinator is on the affected broker, if the service asks for it."""
    service = SERVICES[name]
    topic = service.coordinator_topic
    partitions = admin.list_topics(topic, timeout=READY_WITHIN_S).topics[topic].partitions
    return next(
        identity
        for identity in (f"{name}-{number}" for number in itertools.count())
        if (partitions[partition_of(identity, len(partitions))].leader == affected)
        == ("coordinator" in service.affected)
    )


@contextmanager
def _started(name: str, arguments: Sequence[str], directory: Path) -> Iterator[Running]:
    command = [sys.executable, "-m", "bench.relays.services"]
    if name.startswith("java"):
        class_path = f"{kafka_peer.class_path(kafka_peer.KRAFT_VERSION)}:{directory}"
        if not (directory / "Services.class").exists():
            source = Path(__file__).with_name("relays") / "Services.java"
            subprocess.run(["javac", "-cp", class_path, "-d", directory, source], check=True)
        command = ["java", *apache.QUICK_JVM, "-cp", class_path, "Services"]
    log = directory / f"{name}.log"
    with (
        log.open("wb") as output,
        subprocess.Popen([*command, name, *arguments], bufsize=0, stdin=subprocess.PIPE, stderr=output) as process,
    ):
        try:
            yield Running(name, process, log)
        finally:
            process.kill()


def judge(system: str, fault: str, names: Sequence[str]) -> Verdicts:
    """Run these services through one fault on a new cluster."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="like-kafka-")))
        bootstrap, act = stack.enter_context(differences.cluster_of(system))
        # The loss of Kafka's active controller adds an election of the quorum, which we do not imitate.
        controller = trio.run(differences.controller_of, bootstrap)
        affected, other = (broker for broker in (1, 2, 3) if broker != controller)
        client = {**differences.CLIENT, "bootstrap.servers": bootstrap}
        _create_topics(client, names, lambda leads: [affected, other, controller] if leads else [other, controller])
        admin = AdminClient(client)
        services = [
            stack.enter_context(_started(name, [bootstrap, _identity(admin, name, affected)], directory))
            for name in names
        ]
        shop = Shop(client, services)
        stack.callback(shop.close)
        for orders in WARM_UP_ORDERS:
            for _ in range(orders):
                shop.order()
            shop.wait_for_outputs(time.monotonic() + READY_WITHIN_S)
        if failed := {name: why for name, why in shop.verdicts().items() if why}:
            raise RuntimeError(f"services have failed before the fault: {failed}")

        pool = stack.enter_context(ThreadPoolExecutor())  # the orders continue while a broker shuts down
        began_s, injected = time.monotonic(), pool.submit(act, fault, affected)
        is_paused = fault == "pause"
        for _ in range(ORDERS_AFTER_FAULT):
            shop.order()
            if is_paused and time.monotonic() > began_s + PAUSE_S:
                is_paused, injected = False, pool.submit(act, "resume", affected)
        injected.result()
        shop.wait_for_outputs(began_s + DELIVERED_WITHIN_S)
        return shop.verdicts()


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("faults", nargs="*", metavar="FAULT", help=", ".join(FAULTS))
    parser.add_argument("--on", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    parser.add_argument("--services", nargs="+", choices=SERVICES, default=list(SERVICES), metavar="NAME")
    options = parser.parse_args(argv)
    if unknown := set(options.faults) - set(FAULTS):
        parser.error(f"there is no fault {min(unknown)}")
    needs_java = "4.3" in options.on or any(name.startswith("java") for name in options.services)
    if needs_java and (why := apache.why_unavailable()):
        parser.error(why)
    print(f"| fault | service | {' | '.join(options.on)} |\n{'|---' * (len(options.on) + 2)}|")
    rows: list[list[bool]] = []
    for fault in options.faults or FAULTS:
        runs = [judge(system, fault, options.services) for system in options.on]
        for name in options.services:
            rows.append([not verdicts[name] for verdicts in runs])
            print(f"| {fault} | {name} | {' | '.join(verdicts[name] or 'passes' for verdicts in runs)} |", flush=True)
    for column, system in enumerate(options.on[1:], 1):
        print(f"{system} agrees with {options.on[0]} in {sum(row[column] == row[0] for row in rows)} of {len(rows)}")
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
