"""The billing service with kafka-python."""

from contextlib import suppress
from typing import Any

from kafka import KafkaConsumer, KafkaProducer
from kafka.errors import KafkaError

from bench.services.shop import BOOTSTRAP, VARIANT, invoice, stopping


def commit(consumer: Any) -> None:
    with suppress(KafkaError):  # after a rebalance the orders come again
        consumer.commit()


def main() -> None:
    weak = {"acks": 1, "enable_idempotence": False} if VARIANT == "acks_1" else {}
    producer = KafkaProducer(bootstrap_servers=BOOTSTRAP.split(","), **weak)
    consumer = KafkaConsumer(
        "orders",
        bootstrap_servers=BOOTSTRAP.split(","),
        group_id="billing",
        auto_offset_reset="earliest",
        enable_auto_commit=False,
        session_timeout_ms=6000,
        heartbeat_interval_ms=500,
    )
    while not stopping.is_set():
        if not (orders := [order for records in consumer.poll(100, max_records=20).values() for order in records]):
            continue
        if VARIANT == "commit_first":
            commit(consumer)
        deliveries = [producer.send("invoices", invoice(order.value), order.key) for order in orders]
        for delivery in deliveries:
            with suppress(*[KafkaError] * (VARIANT == "ignores_timeouts")):
                delivery.get(0.1 if VARIANT == "ignores_timeouts" else None)
        commit(consumer)
    producer.close()
    consumer.close()


if __name__ == "__main__":
    main()
