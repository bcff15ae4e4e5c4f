"""The Python services. Each function is one service; an exception ends the process."""

import asyncio
import os
import sys
from collections.abc import Iterator

NAME, BOOTSTRAP, IDENTITY = sys.argv[1:]
INPUT, OUTPUT = f"{NAME}-in", f"{NAME}-out"


def requests() -> Iterator[bytes]:
    return (line.strip() for line in sys.stdin.buffer)


# --- confluent-kafka


def _confluent_producer(settings: dict[str, object]):
    from confluent_kafka import Producer

    producer = Producer({"bootstrap.servers": BOOTSTRAP, "enable.idempotence": True, **settings})
    producer.list_topics(OUTPUT)
    return producer


def _confluent_consumer():
    from confluent_kafka import Consumer

    settings = {"group.id": IDENTITY, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    consumer = Consumer({"bootstrap.servers": BOOTSTRAP, **settings})
    consumer.subscribe([INPUT])
    return consumer


def _exit_on_error(error: object, _message: object) -> None:
    if error:
        raise RuntimeError(f"not delivered: {error}")


def _confluent_source(settings: dict[str, object]) -> None:
    producer = _confluent_producer(settings)
    for order in requests():
        producer.produce(OUTPUT, order, on_delivery=_exit_on_error)
        producer.poll(0)
    producer.flush()


def confluent_defaults() -> None:
    _confluent_source({})


def confluent_delivery_5s() -> None:
    _confluent_source({"delivery.timeout.ms": 5000})


def confluent_delivery_15s() -> None:
    _confluent_source({"delivery.timeout.ms": 15_000})


def confluent_buffer_of_5s() -> None:
    _confluent_source({"queue.buffering.max.messages": 50})


def confluent_flush_3s() -> None:
    producer = _confluent_producer({})
    for order in requests():
        producer.produce(OUTPUT, order, on_delivery=_exit_on_error)
        if producer.flush(3):
            raise TimeoutError("the order was not acknowledged in 3 s")


def confluent_relay() -> None:
    producer, consumer = _confluent_producer({}), _confluent_consumer()
    while True:
        if orders := [message for message in consumer.consume(100, 0.2) if not message.error()]:
            for order in orders:
                producer.produce(OUTPUT, order.value(), on_delivery=_exit_on_error)
            producer.flush()
            consumer.commit(asynchronous=True)


def confluent_transaction_5s() -> None:
    producer = _confluent_producer({"transactional.id": IDENTITY, "transaction.timeout.ms": 5000})
    producer.init_transactions(60)
    for order in requests():
        producer.begin_transaction()
        producer.produce(OUTPUT, order)
        producer.commit_transaction()


# --- kafka-python


def kafka_python_get_5s() -> None:
    from kafka import KafkaProducer

    producer = KafkaProducer(bootstrap_servers=BOOTSTRAP, acks="all")
    for order in requests():
        producer.send(OUTPUT, order).get(timeout=5)


def kafka_python_no_retries() -> None:
    from kafka import KafkaProducer

    producer = KafkaProducer(bootstrap_servers=BOOTSTRAP, enable_idempotence=False, retries=0)
    for order in requests():
        producer.send(OUTPUT, order).get()


def kafka_python_relay() -> None:
    from kafka import KafkaConsumer, KafkaProducer

    producer = KafkaProducer(bootstrap_servers=BOOTSTRAP, acks="all")
    for order in KafkaConsumer(INPUT, bootstrap_servers=BOOTSTRAP, group_id=IDENTITY, auto_offset_reset="earliest"):
        producer.send(OUTPUT, order.value).get()


# --- aiokafka


async def _aiokafka_source(timeout_s: float | None) -> None:
    from aiokafka import AIOKafkaProducer

    producer = AIOKafkaProducer(bootstrap_servers=BOOTSTRAP, enable_idempotence=True)
    await producer.start()
    while order := await asyncio.to_thread(sys.stdin.buffer.readline):
        await asyncio.wait_for(producer.send_and_wait(OUTPUT, order.strip()), timeout_s)


def aiokafka_defaults() -> None:
    asyncio.run(_aiokafka_source(None))


def aiokafka_wait_for_4s() -> None:
    asyncio.run(_aiokafka_source(4))


def aiokafka_relay() -> None:
    from aiokafka import AIOKafkaConsumer, AIOKafkaProducer

    async def relay() -> None:
        producer = AIOKafkaProducer(bootstrap_servers=BOOTSTRAP, enable_idempotence=True)
        consumer = AIOKafkaConsumer(INPUT, bootstrap_servers=BOOTSTRAP, group_id=IDENTITY, auto_offset_reset="earliest")
        await producer.start()
        await consumer.start()
        async for order in consumer:
            await producer.send_and_wait(OUTPUT, order.value)

    asyncio.run(relay())


def _exit_at_once(_kind: object, error: BaseException, _traceback: object) -> None:
    """Make the error the last line of the output. The clients would add warnings while the interpreter exits."""
    print(repr(error), file=sys.stderr, flush=True)
    os._exit(1)


if __name__ == "__main__":
    sys.excepthook = _exit_at_once
    globals()[NAME]()
