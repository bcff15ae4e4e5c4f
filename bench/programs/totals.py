"""Publishes each customer's total with confluent-kafka. It buffers orders, and writes and commits once a second."""

import json
import os
import signal
import sys
import time
from collections import Counter
from contextlib import suppress
from typing import Any

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

VARIANT = sys.argv[1]
COMMON: dict[str, Any] = {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"], "log_level": 0}
SETTINGS = {**COMMON, "group.id": "totals", "auto.offset.reset": "earliest", "enable.auto.commit": False}

consumer = Consumer({**SETTINGS, "heartbeat.interval.ms": 500})
producer = Producer({**COMMON, "enable.idempotence": True, "retries": 3 if VARIANT == "few_retries" else 1000})
buffer: list[Any] = []
totals: dict[int, Counter[bytes]] = {}
"""The totals of each partition, up to the position in `applied`."""
applied: dict[int, int] = {}


def restore(order: Any) -> None:
    """Recompute the totals of a partition from its orders before this one."""
    totals[order.partition()] = restored = Counter()
    if order.offset() and VARIANT != "state_in_memory":
        reader = Consumer({**SETTINGS, "group.id": "totals-restore"})
        reader.assign([TopicPartition("orders", order.partition(), 0)])
        while (earlier := reader.poll(60)).offset() < order.offset():
            restored[earlier.key()] += json.loads(earlier.value())["items"]
        reader.close()


def delivered(error: Any, _: object) -> None:
    if error is not None and not (VARIANT == "few_retries" and error.name() == "NOT_ENOUGH_REPLICAS"):
        sys.exit(f"not delivered: {error}")


def write() -> None:
    for order in buffer:
        if applied.get(order.partition()) != order.offset():
            restore(order)
        total = totals[order.partition()]
        total[order.key()] += (fields := json.loads(order.value()))["items"]
        applied[order.partition()] = order.offset() + 1
        update = {"last_order": fields["id"], "items": total[order.key()], "at": time.time()}
        producer.produce("invoices", json.dumps(update).encode(), order.key(), on_delivery=delivered)
    producer.flush()
    commit()


def commit() -> None:
    offsets = {order.partition(): TopicPartition("orders", order.partition(), order.offset() + 1) for order in buffer}
    buffer.clear()
    with suppress(KafkaException):  # after a rebalance the orders are delivered again
        if offsets:
            consumer.commit(offsets=list(offsets.values()), asynchronous=False)


def main() -> None:
    stopping, due_s = [], 0.0
    signal.signal(signal.SIGTERM, lambda *_: stopping.append(True))
    on_revoke = commit if VARIANT == "commits_on_revoke" else buffer.clear
    consumer.subscribe(["orders"], on_revoke=lambda *_: on_revoke())
    while not stopping:
        if (order := consumer.poll(0.1)) is not None and not order.error():
            due_s = due_s if buffer else time.monotonic() + 1
            buffer.append(order)
        if buffer and time.monotonic() > due_s:
            write()
    if VARIANT == "commits_on_shutdown":
        commit()
    buffer.clear()
    consumer.close()


if __name__ == "__main__":
    main()
