"""Stores each order in a table of its run, and writes an invoice. It commits on librdkafka's timer, every 5 s.

The variant `setup` creates the table, in the SQLite file `$SHIPPING_DATABASE`, which all runs share. The variant
`check` verifies that the table has every order.
"""

import os
import sqlite3
import sys

VARIANT = sys.argv[1]
TABLE = os.environ["BROKERDEMO_RUN"]
ORDERS = 12


def serve(database: sqlite3.Connection) -> None:
    from confluent_kafka import Consumer, KafkaException, Producer

    common = {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"], "log_level": 0}
    settings = {"group.id": "shipping", "auto.offset.reset": "earliest", "enable.auto.offset.store": False}
    consumer, producer = Consumer({**common, **settings}), Producer({**common, "enable.idempotence": True})
    consumer.subscribe(["orders"])
    while True:
        orders = [order for order in consumer.consume(4, 0.1) if not order.error()]
        for order in orders:
            database.execute(f"insert or ignore into {TABLE} values (?)", [order.value()])
            producer.produce("invoices", order.value(), on_delivery=lambda error, _: error and sys.exit(str(error)))
        producer.flush()
        for order in orders:
            try:
                consumer.store_offsets(order)
            except KafkaException:
                pass  # after a rebalance the order is delivered again


def main() -> None:
    database = sqlite3.connect(os.environ["SHIPPING_DATABASE"], timeout=60, isolation_level=None)
    database.execute("pragma synchronous = off")
    if VARIANT == "setup":
        database.execute(f"create table {TABLE} (id unique)")
    elif VARIANT == "check":
        (rows,) = database.execute(f"select count(*) from {TABLE}").fetchone()
        sys.exit(0 if rows == ORDERS else f"{rows} of {ORDERS} orders are stored")
    else:
        serve(database)


if __name__ == "__main__":
    main()
