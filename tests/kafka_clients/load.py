"""`load CLIENT BOOTSTRAP TOPIC`: a stock Kafka producer that keeps writing through faults.

It sends 0, 1, 2 ... to partition 0 until its standard input is closed, and prints the offset and value of each
acknowledged record. The producer is idempotent, so each record must be stored once and in order.
"""

import asyncio
import sys
import time
from typing import Any

from .client_process import stop, stop_at_end_of_input

PAUSE_S = 0.02  # between two records
# A paused broker keeps its connections open, and by default a client waits 30 or 60 s for a response.
REQUEST_TIMEOUT_MS = 3000


def acked(offset: int, value: bytes) -> None:
    print(offset, value.decode(), flush=True)


def confluent_kafka(bootstrap: str, topic: str) -> None:
    from confluent_kafka import Producer

    def report(error: Any, message: Any) -> None:
        assert error is None, error
        acked(message.offset(), message.value())

    settings = {"bootstrap.servers": bootstrap, "enable.idempotence": True, "socket.timeout.ms": REQUEST_TIMEOUT_MS}
    producer = Producer({**settings, "log_level": 0})
    number = 0
    while not stop.is_set():
        producer.produce(topic, str(number).encode(), partition=0, on_delivery=report)
        producer.poll(PAUSE_S)
        number += 1
    assert producer.flush(30) == 0


def kafka_python(bootstrap: str, topic: str) -> None:
    from kafka import KafkaProducer

    producer = KafkaProducer(
        bootstrap_servers=bootstrap.split(","), enable_idempotence=True, request_timeout_ms=REQUEST_TIMEOUT_MS
    )
    sent = []
    number = 0
    while not stop.is_set():
        value = str(number).encode()
        sent.append((producer.send(topic, value, partition=0), value))
        while sent and sent[0][0].is_done:
            future, value = sent.pop(0)
            acked(future.get().offset, value)
        time.sleep(PAUSE_S)
        number += 1
    for future, value in sent:
        acked(future.get(timeout=30).offset, value)
    producer.close()


def aiokafka(bootstrap: str, topic: str) -> None:
    from aiokafka import AIOKafkaProducer

    async def run() -> None:
        producer = AIOKafkaProducer(
            bootstrap_servers=bootstrap, enable_idempotence=True, request_timeout_ms=REQUEST_TIMEOUT_MS
        )
        await producer.start()
        sent = []
        number = 0
        while not stop.is_set():
            value = str(number).encode()
            sent.append((await producer.send(topic, value, partition=0), value))
            while sent and sent[0][0].done():
                future, value = sent.pop(0)
                acked(future.result().offset, value)
            await asyncio.sleep(PAUSE_S)
            number += 1
        for future, value in sent:
            acked((await asyncio.wait_for(future, 30)).offset, value)
        await producer.stop()

    asyncio.run(run())


CLIENTS = {"confluent-kafka": confluent_kafka, "kafka-python": kafka_python, "aiokafka": aiokafka}


if __name__ == "__main__":
    stop_at_end_of_input()
    CLIENTS[sys.argv[1]](*sys.argv[2:])
