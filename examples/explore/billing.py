"""Writes an invoice for each order, and has one bug. docs/services.md finds and fixes it."""

import sys
from contextlib import suppress

from confluent_kafka import Consumer, KafkaException, Producer

cluster = {"bootstrap.servers": sys.argv[1]}
producer = Producer({**cluster, "enable.idempotence": True})
consumer = Consumer({**cluster, "group.id": "billing", "auto.offset.reset": "earliest", "enable.auto.commit": False})
consumer.subscribe(["orders"])


def delivered(error, _record):
    if error is not None:
        sys.exit(f"not delivered: {error}")


def commit():
    with suppress(KafkaException):  # after a rebalance the orders are delivered again
        consumer.commit(asynchronous=False)


while True:
    if orders := [order for order in consumer.consume(4, 0.1) if order.error() is None]:
        for order in orders:
            producer.produce("invoices", b"invoice for " + order.value(), on_delivery=delivered)
        commit()
        producer.flush()
