"""Counts the results that a service has lost, without any of the counts or the code of `certify`.

A `Witness` follows the service's topics with its own consumer, because the cluster ends with `certify`. The functions
below it know each service's logic. They return the number of missing results and the number of expected ones.
"""

import json
import shlex
import sqlite3
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple, Self

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, TopicCollection, TopicPartition
from confluent_kafka.admin import AdminClient

from bench import differences
from brokerdemo.kafka.client_ids import ADMIN_CLIENT_ID

POLL_S = 0.1
METADATA_EVERY_S = 0.5
CLIENT = {**differences.CLIENT, "client.id": ADMIN_CLIENT_ID, "reconnect.backoff.max.ms": 500}
"""`certify` ignores the requests of a client with this id. It would otherwise attribute them to the service."""


class Record(NamedTuple):
    key: bytes | None
    value: bytes


@dataclass
class Seen:
    """The committed records of a service's topics, and the ids in the sink's database."""

    orders: list[Record] = field(default_factory=list)
    payments: list[Record] = field(default_factory=list)
    outputs: list[Record] = field(default_factory=list)
    rows: set[int] = field(default_factory=set)


Truth = Callable[[Seen], tuple[int, int]]


class Witness:
    """Fills `seen` during a `with` block, in which `certify` runs the service `name` in `directory`.

    It stops when a control run begins, so that the control's results cannot replace lost ones. A control has another
    bootstrap address or, on an external cluster, has recreated the topics.
    """

    def __init__(self, name: str, directory: Path) -> None:
        self.seen = Seen()
        self._topics = {
            f"{name}-in": self.seen.orders,
            f"{name}-payments": self.seen.payments,
            f"{name}-out": self.seen.outputs,
        }
        self._addresses, self._database = directory / "addresses", directory / "orders.db"
        self._addresses.touch()
        self._done = threading.Event()
        self._partitions: set[tuple[str, int]] = set()
        self._pool = ThreadPoolExecutor()

    def wrap(self, command: str) -> str:
        """Return a command that tells this witness the bootstrap address, and then becomes the service."""
        return f"echo {{bootstrap}} >> {shlex.quote(str(self._addresses))} && exec {command}"

    def __enter__(self) -> Self:
        self._following = self._pool.submit(self._follow)
        return self

    def __exit__(self, *_: object) -> None:
        self._done.set()
        self._pool.shutdown()
        self._following.result()

    def _follow(self) -> None:
        while not (addresses := self._addresses.read_text().split()):
            if self._done.wait(POLL_S):
                return
        client = {**CLIENT, "bootstrap.servers": addresses[0]}
        # Metadata requests have their own thread, because a paused broker can delay them.
        watching = self._pool.submit(self._watch_topics, AdminClient(client))
        settings = {"group.id": "witness", "enable.auto.commit": False, "isolation.level": "read_committed"}
        settings |= {"auto.offset.reset": "error", "fetch.wait.max.ms": 100, "fetch.error.backoff.ms": 100}
        with closing(Consumer({**client, **settings})) as consumer:
            assigned: set[tuple[str, int]] = set()
            while True:
                if added := self._partitions - assigned:
                    consumer.incremental_assign([TopicPartition(*key, OFFSET_BEGINNING) for key in added])
                    assigned |= added
                messages, rows = consumer.consume(10_000, POLL_S), self._read_rows()
                if self._done.is_set() or len({*self._addresses.read_text().split()}) > 1:
                    break
                self.seen.rows |= rows
                for message in messages:
                    if not message.error():
                        self._topics[message.topic()].append(Record(message.key(), message.value()))
        self._done.set()
        watching.result()

    def _watch_topics(self, admin: AdminClient) -> None:
        """Keep the set of partitions current, and stop the witness if a topic is recreated."""
        topic_ids: dict[str, str] = {}
        while not self._done.wait(METADATA_EVERY_S):
            for topic, described in admin.describe_topics(TopicCollection([*self._topics]), request_timeout=2).items():
                with suppress(KafkaException):  # a broker is down, or the service has no such topic
                    description = described.result()
                    if topic_ids.setdefault(topic, str(description.topic_id)) != str(description.topic_id):
                        self._done.set()
                    self._partitions = self._partitions | {
                        (topic, partition.id) for partition in description.partitions
                    }

    def _read_rows(self) -> set[int]:
        with (
            suppress(sqlite3.OperationalError),  # the service has no such database, or is writing to it
            closing(sqlite3.connect(f"{self._database.as_uri()}?mode=ro", timeout=0, uri=True)) as database,
        ):
            return {order for (order,) in database.execute("SELECT id FROM orders")}
        return set()


def _parsed(records: Sequence[Record]) -> list[dict]:
    return [json.loads(record.value) for record in records]


def _compare(expected: Iterable[object], found: Iterable[object]) -> tuple[int, int]:
    expected = set(expected)
    return len(expected - set(found)), len(expected)


def invoices(seen: Seen) -> tuple[int, int]:
    """Expect a JSON invoice for each order id."""
    return _compare(
        (order["id"] for order in _parsed(seen.orders)), (output["orderId"] for output in _parsed(seen.outputs))
    )


def large_orders(seen: Seen) -> tuple[int, int]:
    """Expect a copy of each order of at least 10,000 cents."""
    large = (order["id"] for order in _parsed(seen.orders) if order["cents"] >= 10_000)
    return _compare(large, (order["id"] for order in _parsed(seen.outputs)))


def totals(seen: Seen) -> tuple[int, int]:
    """Expect the last total of each customer to be the number of that customer's orders."""
    last = {record.key: int.from_bytes(record.value) for record in seen.outputs}
    counts = Counter(record.key for record in seen.orders)
    return sum(abs(count - last.get(customer, 0)) for customer, count in counts.items()), counts.total()


def paid_orders(seen: Seen) -> tuple[int, int]:
    """Expect an output for each key that has both an order and a payment."""
    paid = {record.key for record in seen.orders} & {record.key for record in seen.payments}
    return _compare(paid, (record.key for record in seen.outputs))


def avro_invoices(seen: Seen) -> tuple[int, int]:
    """Expect an Avro invoice for each order. In both, the order id is a varint that follows five bytes of framing."""

    def encoded_id(record: Record) -> bytes:
        data = record.value[5:]
        return data[: next(index for index, byte in enumerate(data) if byte < 0x80) + 1]

    return _compare(map(encoded_id, seen.orders), map(encoded_id, seen.outputs))


def rows(seen: Seen) -> tuple[int, int]:
    """Expect a row in the database for each order."""
    return _compare((order["id"] for order in _parsed(seen.orders)), seen.rows)
