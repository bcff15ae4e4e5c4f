"""Compares the verdicts on small services after kills, a pause, a shutdown and a rolling restart, on Kafka and here.

    python -m bench.like_kafka [FAULT ...] [--on 4.4 4.4 like-kafka ours] [--services NAME ...]

Each fault gets a new cluster of three brokers, on which all services run side by side. A service passes if it does not
fail, and each of its orders reaches its output topic. A system that is named twice after --on runs twice. The first
system is the reference: the others should have the failures that occur in all its runs, and none that occurs in none.
docs/differences.md has the results.

Only the rolling restart hits Kafka's active controller. In it, a broker of Kafka starts again as soon as it has exited,
and one of ours after 5 s. With two kills, Kafka's controller is a separate node.
"""

import argparse
import itertools
import random
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

import trio
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from bench import differences, relays
from brokerdemo.common.internal_topics import OFFSETS_TOPIC, TRANSACTIONS_TOPIC, partition_of
from coordination.testing import apache

FAULTS = ("kill", "second_kill", "pause", "stop", "rolling")
SYSTEMS = ("4.4", "like-kafka", "ours")
ORDER_INTERVAL_S = 0.1
WARM_UP_ORDERS = (1, 30)
"""The first order waits until all services have started, so that no backlog fills a small buffer."""
ORDERS_AFTER_FAULT = 250
PAUSE_S = 20
SECOND_KILL_AFTER_S = 4
"""The first broker's session has not expired by then, so its partitions fail over to a broker that is dead too."""
READY_WITHIN_S = 120
DELIVERED_WITHIN_S = 65
"""Counted from the last order. It is longer than the clients' default timeouts for a request and for a session."""
CATCHING_UP_S = 10
"""A wait lasts for this long after each new output, so that the backlog of a slow service does not count as lost."""


class Service(NamedTuple):
    """How a service meets the fault: which of its input, its output and its coordinator are on the affected broker."""

    affected: tuple[str, ...]
    reads_topic: bool = False
    coordinator_topic: str = OFFSETS_TOPIC


_SOURCE = Service(("output",))
_RELAY = Service(("output",), reads_topic=True)
_CAREFUL_RELAY = Service(("input", "output", "coordinator"), reads_topic=True)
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
    "franz_deadline_5s_relay": _RELAY,
    # These count their retries, most of them by default.
    "sarama_defaults": _SOURCE,
    "sarama_20_retries": _SOURCE,
    "sarama_async": _SOURCE,
    "sarama_relay": _RELAY,
    "kafka_go_defaults": _SOURCE,
    "kafka_go_acks_all": _SOURCE,
    "kafka_go_relay": _RELAY,
    "kafkajs_defaults": _SOURCE,
    "kafkajs_3_retries": _SOURCE,
    "kafkajs_relay": _RELAY,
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
    "franz_defaults": _SOURCE,
    "franz_relay": _RELAY,
    "franz_careful_relay": _CAREFUL_RELAY,
    "sarama_careful_relay": _CAREFUL_RELAY,
    "kafka_go_careful_relay": _CAREFUL_RELAY,
    "kafkajs_careful_relay": _CAREFUL_RELAY,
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
            if self._read():
                deadline_s = max(deadline_s, time.monotonic() + CATCHING_UP_S)

    def verdicts(self) -> Verdicts:
        return {service.name: service.verdict(self.orders) for service in self._services.values()}

    def close(self) -> None:
        self._producer.purge()
        self._consumer.close()

    def _read(self) -> bool:
        """Read the outputs for one interval. Return True if one of them was new."""
        has_progressed = False
        for message in self._consumer.consume(1_000_000, ORDER_INTERVAL_S):
            if not message.error():
                order, delivered = int(message.value()), self._services[message.topic()].delivered
                has_progressed |= order not in delivered
                delivered.add(order)
        return has_progressed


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
    command = [*relays.command_of(name), *arguments]
    log = directory / f"{name}.log"
    with (
        log.open("wb") as output,
        subprocess.Popen(command, bufsize=0, stdin=subprocess.PIPE, stdout=output, stderr=output) as process,
    ):
        try:
            yield Running(name, process, log)
        finally:
            process.kill()


def _wait_until_in_sync(admin: AdminClient) -> None:
    deadline_s = time.monotonic() + READY_WITHIN_S
    while time.monotonic() < deadline_s:
        time.sleep(1)
        with suppress(KafkaException):
            topics = admin.list_topics(timeout=5).topics.values()
            partitions = [partition for topic in topics for partition in topic.partitions.values()]
            if all(len(partition.isrs) == len(partition.replicas) for partition in partitions):
                return
    raise TimeoutError(f"a restarted broker is not in sync after {READY_WITHIN_S} s")


def _inject(fault: str, act: differences.Act, admin: AdminClient, brokers: Sequence[int]) -> None:
    """Apply a fault to the first of the brokers, kill the first two, or restart all of them in turn."""
    time.sleep(random.uniform(0, ORDER_INTERVAL_S))  # otherwise a signal would always meet a request in flight
    if fault == "rolling":
        for broker in brokers:
            act("restart", broker)
            _wait_until_in_sync(admin)
    elif fault == "second_kill":
        act("kill", brokers[0])
        time.sleep(SECOND_KILL_AFTER_S)
        act("kill", brokers[1])
    elif fault == "pause":
        act("pause", brokers[0])
        time.sleep(PAUSE_S)
        act("resume", brokers[0])
    else:
        act(fault, brokers[0])


def judge(system: str, fault: str, names: Sequence[str]) -> Verdicts:
    """Run these services through one fault on a new cluster."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="like-kafka-")))
        # Without a separate controller, Kafka would lose its quorum with the second broker.
        cluster = differences.cluster_of(system, separate_controller=fault == "second_kill")
        bootstrap, act = stack.enter_context(cluster)
        # The loss of Kafka's active controller adds an election of the quorum, which we do not imitate.
        controller = trio.run(differences.controller_of, bootstrap)
        affected, other, third = sorted((1, 2, 3), key=lambda broker: broker == controller)
        client = {**differences.CLIENT, "bootstrap.servers": bootstrap}
        _create_topics(client, names, lambda leads: [affected, other, third] if leads else [other, third])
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
        injected = pool.submit(_inject, fault, act, admin, [affected, other, third])
        while shop.orders < sum(WARM_UP_ORDERS) + ORDERS_AFTER_FAULT or not injected.done():
            shop.order()
        injected.result()
        shop.wait_for_outputs(time.monotonic() + DELIVERED_WITHIN_S)
        return shop.verdicts()


def summary(systems: Sequence[str], rows: Mapping[str, Sequence[str]]) -> Iterator[str]:
    """Compare each run with those of the first system. `rows` has each case's verdicts, in the order of `systems`."""
    failures = [{case for case, verdicts in rows.items() if verdicts[column]} for column in range(len(systems))]
    references = [failed for system, failed in zip(systems, failures, strict=True) if system == systems[0]]
    always, ever = set.intersection(*references), set.union(*references)
    yield f"{systems[0]}: of {len(rows)} cases, {len(always)} fail in every run, and {len(ever - always)} only in some"
    for system, failed in zip(systems, failures, strict=True):
        if system != systems[0]:
            yield f"{system}: {len(failed & always)} of those {len(always)} fail; false alarms: {len(failed - ever)}"
            yield from (f"  missed: {case}" for case in sorted(always - failed))
            yield from (f"  false alarm: {case}" for case in sorted(failed - ever))


def main(argv: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("faults", nargs="*", metavar="FAULT", help=", ".join(FAULTS))
    parser.add_argument("--on", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    parser.add_argument("--services", nargs="+", choices=SERVICES, default=list(SERVICES), metavar="NAME")
    options = parser.parse_args(argv)
    if unknown := set(options.faults) - set(FAULTS):
        parser.error(f"there is no fault {min(unknown)}")
    needs_java = "4.4" in options.on or any(name.startswith("java") for name in options.services)
    if needs_java and (why := apache.why_unavailable()):
        parser.error(why)
    print(f"| fault | service | {' | '.join(options.on)} |\n{'|---' * (len(options.on) + 2)}|")
    rows: dict[str, list[str]] = {}
    for fault in options.faults or FAULTS:
        runs = [judge(system, fault, options.services) for system in options.on]
        for name in options.services:
            rows[f"{fault} {name}"] = [verdicts[name] for verdicts in runs]
            print(f"| {fault} | {name} | {' | '.join(verdicts[name] or 'passes' for verdicts in runs)} |", flush=True)
    print(*summary(options.on, rows), sep="\n")
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
