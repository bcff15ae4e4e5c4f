"""Stores each order in PostgreSQL exactly once: it writes before it commits, and a repeated write changes nothing."""

import sys
from contextlib import suppress

import psycopg
from confluent_kafka import Consumer, KafkaException

bootstrap, address, schema = sys.argv[1:]
database = psycopg.connect(f"postgresql://{address}", options=f"-c search_path={schema}")
settings = {"group.id": "archive", "auto.offset.reset": "earliest", "enable.auto.commit": False}
consumer = Consumer({"bootstrap.servers": bootstrap, **settings})
consumer.subscribe(["orders"])


def store(orders):
    with database.transaction():  # an error ends the program, which is then restarted
        for order in orders:
            database.execute("INSERT INTO orders VALUES (%s) ON CONFLICT DO NOTHING", [int(order.value())])


def commit():
    with suppress(KafkaException):  # after a rebalance the orders are delivered again
        consumer.commit(asynchronous=False)


while True:
    if orders := [order for order in consumer.consume(4, 0.1) if order.error() is None]:
        store(orders)
        commit()
