"""The billing service with confluent-kafka (librdkafka)."""

import os
import sys
import threading
import time
import uuid
from contextlib import suppress
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, OFFSET_END, Consumer, KafkaException, Producer

from bench.services.shop import BOOTSTRAP, VARIANT, invoice, stopping

CONSUMER: dict[str, dict[str, Any]] = {
    "auto_commit": {"enable.auto.commit": True},
    "cooperative": {"partition.assignment.strategy": "cooperative-sticky"},
    "stored_offsets": {"enable.auto.commit": True, "enable.auto.offset.store": False, "auto.commit.interval.ms": 1000},
}
PRODUCER: dict[str, dict[str, Any]] = {
    "acks_1": {"acks": 1, "enable.idempotence": False},
    "ignores_errors": {"delivery.timeout.ms": 2000},
    "quits": {"error_cb": lambda _: stopping.set()},
    "transactions": {"transactional.id": "billing"},
    "transactions_per_instance": {"transactional.id": str(uuid.uuid4()), "transaction.timeout.ms": 20_000},
}
STALLED_AFTER_S = 25
"""How long sending the offsets may take. It exceeds certify's outages and the reconnection after them."""
COMMON: dict[str, Any] = {"bootstrap.servers": BOOTSTRAP, "log_level": 0}
GROUP: dict[str, Any] = {"group.id": "billing", "auto.offset.reset": "earliest", "enable.auto.commit": False}
PROTOCOL: dict[str, Any] = {"session.timeout.ms": 6000, "heartbeat.interval.ms": 500}
if VARIANT == "consumer_protocol":
    PROTOCOL = {"group.protocol": "consumer"}

consumer = Consumer({**COMMON, **GROUP, **PROTOCOL, **CONSUMER.get(VARIANT, {})})
producer = Producer({**COMMON, "enable.idempotence": True, **PRODUCER.get(VARIANT, {})})
pending: list[Any] = []


def commit() -> None:
    with suppress(KafkaException):  # after a rebalance the orders come again
        consumer.commit(asynchronous=False)


def delivered(error: object, _: object) -> None:
    if error is not None and VARIANT != "ignores_errors":
        sys.exit(f"not delivered: {error}")


def bill() -> None:
    if VARIANT == "commit_first":
        commit()
    for order in pending:
        producer.produce("invoices", invoice(order.value()), order.key(), on_delivery=delivered)
    producer.flush()
    if VARIANT == "stored_offsets":
        for order in pending:
            with suppress(KafkaException):
                consumer.store_offsets(order)
    elif VARIANT != "auto_commit":
        commit()


def retried(call: Any, *arguments: object) -> None:
    while True:
        try:
            call(*arguments)
            return
        except KafkaException as error:
            if not error.args[0].retriable():
                raise


def send_offsets() -> None:
    """Add the offsets to the transaction, or restart the service if librdkafka hangs in that, as 2.16 rarely does."""
    watchdog = threading.Timer(STALLED_AFTER_S, os.execv, [sys.executable, sys.orig_argv])
    watchdog.start()
    try:
        positions = consumer.position(consumer.assignment())
        retried(producer.send_offsets_to_transaction, positions, consumer.consumer_group_metadata())
    finally:
        watchdog.cancel()


def bill_in_transaction() -> None:
    producer.begin_transaction()
    try:
        for order in pending:
            producer.produce("invoices", invoice(order.value()), order.key())
        send_offsets()
        retried(producer.commit_transaction)
    except KafkaException as error:
        if not error.args[0].txn_requires_abort():
            raise
        retried(producer.abort_transaction)
        for partition in consumer.committed(consumer.assignment()):
            partition.offset = partition.offset if partition.offset >= 0 else OFFSET_BEGINNING
            consumer.seek(partition)


def assigned(_: object, partitions: list[Any]) -> None:
    if VARIANT == "seeks_to_end":
        for partition in partitions:
            partition.offset = OFFSET_END
        consumer.assign(partitions)


def revoked(_: object, partitions: list[Any]) -> None:
    if VARIANT == "drops_on_revoke" and pending:
        commit()
    # The incremental protocols revoke only some partitions, and the orders of the others do not come again.
    numbers = {partition.partition for partition in partitions}
    pending[:] = [order for order in pending if order.partition() not in numbers]


def main() -> None:
    if is_transactional := VARIANT.startswith("transactions"):
        retried(producer.init_transactions)
    consumer.subscribe(["orders"], on_assign=assigned, on_revoke=revoked)
    auditor = Consumer({**COMMON, **PROTOCOL, **GROUP, "group.id": "audit"}) if VARIANT == "audited" else None
    if auditor is not None:
        auditor.subscribe(["orders"])
    billed_s = 0.0
    while not stopping.is_set():
        if auditor is not None and auditor.consume(1000, 0):
            with suppress(KafkaException):
                auditor.commit(asynchronous=False)
        order = consumer.poll(0.1)
        if order is not None and not order.error():
            pending.append(order)
        batch_s = 1 if VARIANT == "drops_on_revoke" else 0.1
        is_full = len(pending) >= (20 if VARIANT == "busy" else 1000)
        if pending and (is_full or time.monotonic() > billed_s + batch_s or stopping.is_set()):
            bill_in_transaction() if is_transactional else bill()
            pending.clear()
            billed_s = time.monotonic()
    if VARIANT == "commits_on_shutdown":
        consumer.consume(100, 0.5)
        commit()
    consumer.close()
    if auditor is not None:
        auditor.close()


if __name__ == "__main__":
    main()
