"""An Avro service, an idempotent consumer and a sink. Each reads the topic NAME-in.

python services.py avro|idempotent|sink NAME healthy|lossy
"""

import json
import logging
import os
import signal
import sqlite3
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import closing, suppress

import schemas
from confluent_kafka import Consumer, KafkaException, Message, Producer
from kafka import KafkaConsumer
from kafka.errors import KafkaError

BOOTSTRAP = os.environ["KAFKA_BOOTSTRAP_SERVERS"]
stopping = threading.Event()


def batches(name: str) -> Iterator[list[Message]]:
    """Yield batches of orders until SIGTERM. A batch may be committed once the caller asks for the next one."""
    settings = {"group.id": name, "auto.offset.reset": "earliest", "enable.auto.offset.store": False}
    with closing(Consumer({"bootstrap.servers": BOOTSTRAP, **settings})) as consumer:
        consumer.subscribe([f"{name}-in"])
        while not stopping.is_set():
            batch = [message for message in consumer.consume(100, 0.1) if not message.error()]
            yield batch
            for message in batch:
                with suppress(KafkaException):  # the partition was revoked, so its next owner reads the order again
                    consumer.store_offsets(message)


class Invoices:
    """Writes to NAME-out. If it is lossy, a write expires after 5 s, and the error is only logged."""

    def __init__(self, name: str, is_lossy: bool) -> None:
        timeout = {"delivery.timeout.ms": 5000} if is_lossy else {}
        self._producer = Producer({"bootstrap.servers": BOOTSTRAP, "enable.idempotence": True, **timeout})
        self._topic, self._is_lossy = f"{name}-out", is_lossy

    def send(self, customer: str, invoice: bytes) -> None:
        self._producer.produce(self._topic, invoice, customer, on_delivery=self._on_delivery)

    def flush(self) -> None:
        self._producer.flush()

    def _on_delivery(self, error: object, _message: Message) -> None:
        if error and not self._is_lossy:
            raise KafkaException(error)
        if error:
            logging.error("an invoice was not delivered: %s", error)


def avro(name: str, is_lossy: bool) -> None:
    """Write an Avro invoice for each Avro order."""
    invoices = Invoices(name, is_lossy)
    for batch in batches(name):
        for message in batch:
            order = schemas.deserialize(message.value())
            invoice = {
                "order_id": order["id"],
                "customer": order["customer"],
                "total_cents": order["cents"] * 120 // 100,
                "issued_at_ms": int(time.time() * 1000),
            }
            invoices.send(order["customer"], schemas.serialize(schemas.INVOICE, invoice))
        invoices.flush()


def idempotent(name: str, is_lossy: bool) -> None:
    """Write an invoice for each order whose id is not yet in the database."""
    invoices, database = Invoices(name, is_lossy), sqlite3.connect("billed.db")
    database.execute("CREATE TABLE IF NOT EXISTS billed (id INTEGER PRIMARY KEY)")
    for batch in batches(name):
        with database:  # the ids are committed only after the flush
            for message in batch:
                order = json.loads(message.value())
                if database.execute("INSERT OR IGNORE INTO billed VALUES (:id)", order).rowcount:
                    invoice = {"orderId": order["id"], "totalCents": order["cents"] * 120 // 100}
                    invoices.send(order["customer"], json.dumps(invoice).encode())
            invoices.flush()


def sink(name: str, is_lossy: bool) -> None:
    """Store each order in SQLite.

    The lossy variant commits the offsets inside the database transaction. If that commit fails, the rows are rolled
    back, but the consumer's position is not.
    """
    database = sqlite3.connect("orders.db")
    database.execute("CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY, customer TEXT, cents INTEGER)")
    settings = {"group_id": name, "auto_offset_reset": "earliest", "enable_auto_commit": False}
    with closing(KafkaConsumer(f"{name}-in", bootstrap_servers=BOOTSTRAP.split(","), **settings)) as consumer:
        while not stopping.is_set():
            orders = [json.loads(record.value) for records in consumer.poll(500).values() for record in records]
            if not orders:
                continue
            database.executemany("INSERT OR REPLACE INTO orders VALUES (:id, :customer, :cents)", orders)
            if not is_lossy:
                database.commit()
            try:
                consumer.commit(timeout_ms=5000)
                database.commit()
            except KafkaError:
                logging.exception("the offsets were not committed")
                database.rollback()


if __name__ == "__main__":
    shape, name, variant = sys.argv[1:]
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    {"avro": avro, "idempotent": idempotent, "sink": sink}[shape](name, variant == "lossy")
