"""Stores each order in an SQLite file, with kafka-python. The variant `check` verifies that each is stored once."""

import os
import sqlite3
import sys
from contextlib import suppress

VARIANT = sys.argv[1]
ORDERS = 12


def main() -> None:
    database = sqlite3.connect("ledger.db", isolation_level=None)
    database.execute(f"create table if not exists booked (id {'' if VARIANT == 'books_twice' else 'unique'})")
    if VARIANT == "check":
        rows, orders = database.execute("select count(*), count(distinct id) from booked").fetchone()
        sys.exit(0 if rows == orders >= ORDERS else f"{rows} bookings for {orders} of {ORDERS} orders")
    from kafka import KafkaConsumer
    from kafka.errors import KafkaError

    consumer = KafkaConsumer(
        "orders",
        bootstrap_servers=os.environ["KAFKA_BOOTSTRAP_SERVERS"].split(","),
        group_id="ledger",
        auto_offset_reset="earliest",
        enable_auto_commit=False,
        heartbeat_interval_ms=500,
    )
    while True:
        if not (orders := [order for records in consumer.poll(100, max_records=4).values() for order in records]):
            continue
        with suppress(KafkaError):  # after a rebalance the orders are delivered again
            if VARIANT == "commit_first":
                consumer.commit()
            database.executemany("insert or ignore into booked values (?)", [(order.value,) for order in orders])
            consumer.commit()


if __name__ == "__main__":
    main()
