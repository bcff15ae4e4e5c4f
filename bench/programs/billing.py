"""Writes an invoice for each order with confluent-kafka, with or without transactions."""

import json
import os
import sys
import time
import uuid
from contextlib import suppress
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition

VARIANT = sys.argv[1]
IS_TRANSACTIONAL = VARIANT in ("transactions", "offsets_outside_transaction", "no_rewind_after_abort", "off_by_one")
COMMON: dict[str, Any] = {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"], "log_level": 0}
CONSUMER: dict[str, dict[str, Any]] = {
    "auto_commit": {"enable.auto.commit": True, "auto.commit.interval.ms": 1000},
    "consumer_protocol": {"group.protocol": "consumer"},
    "starts_at_end": {"auto.offset.reset": "latest"},
}
# After the group's coordinator has been down, librdkafka looks for it again only when a connection changes its state
# (its issue 5511). Without idle connections to close, `send_offsets_to_transaction` would wait for ever.
# Each such close doubles the reconnection backoff, which by default grows until a transaction takes 10 s.
TRANSACTIONAL = {"transactional.id": "billing", "connections.max.idle.ms": 2000, "reconnect.backoff.max.ms": 200}

consumer = Consumer(
    {**COMMON, "group.id": "billing", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    | ({} if VARIANT == "consumer_protocol" else {"heartbeat.interval.ms": 500})
    | CONSUMER.get(VARIANT, {})
)
producer = Producer({**COMMON, "enable.idempotence": True} | (TRANSACTIONAL if IS_TRANSACTIONAL else {}))


def delivered(error: object, record: Any) -> None:
    if error is None or IS_TRANSACTIONAL:
        return
    if VARIANT != "dead_letters":
        sys.exit(f"not delivered: {error}")
    producer.produce("dead-letters", record.value())


def send(orders: list[Any]) -> None:
    for order in orders:
        invoice = {"id": str(uuid.uuid4()), "at": time.time(), "order": int(order.value())}
        producer.produce("invoices", json.dumps(invoice).encode(), on_delivery=delivered)


def commit(orders: list[Any]) -> None:
    offsets = {order.partition(): TopicPartition("orders", order.partition(), order.offset() + 1) for order in orders}
    with suppress(KafkaException):  # after a rebalance the orders are delivered again
        consumer.commit(offsets=list(offsets.values()), asynchronous=False)


def bill(orders: list[Any]) -> None:
    if VARIANT == "commit_first":
        commit(orders)
    send(orders)
    producer.flush(*([5] if VARIANT == "flush_times_out" else []))
    if VARIANT != "auto_commit":
        commit(orders)


def retried(call: Any, *arguments: object) -> None:
    while True:
        try:
            call(*arguments)
            return
        except KafkaException as error:
            if not error.args[0].retriable():
                raise


def bill_in_transaction(orders: list[Any]) -> None:
    producer.begin_transaction()
    try:
        send(orders)
        if VARIANT != "offsets_outside_transaction":
            positions = consumer.position(consumer.assignment())
            for position in positions if VARIANT == "off_by_one" else ():
                position.offset -= position.offset > 0  # a commit has to name the next offset, not the last one read
            retried(producer.send_offsets_to_transaction, positions, consumer.consumer_group_metadata())
        retried(producer.commit_transaction)
    except KafkaException as error:
        if not error.args[0].txn_requires_abort():
            raise
        retried(producer.abort_transaction)
        for partition in consumer.committed(consumer.assignment()) if VARIANT != "no_rewind_after_abort" else ():
            partition.offset = partition.offset if partition.offset >= 0 else OFFSET_BEGINNING
            consumer.seek(partition)
    else:
        if VARIANT == "offsets_outside_transaction":
            commit(orders)


def main() -> None:
    if IS_TRANSACTIONAL:
        retried(producer.init_transactions)
    consumer.subscribe(["orders"])
    while True:
        if orders := [order for order in consumer.consume(4, 0.1) if not order.error()]:
            (bill_in_transaction if IS_TRANSACTIONAL else bill)(orders)


if __name__ == "__main__":
    main()
