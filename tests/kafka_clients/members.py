"""`members CLIENT BOOTSTRAP TOPIC GROUP`: a stock Kafka consumer that is a member of a group.

It prints the value of each record that it receives. When its standard input is closed, it leaves the group.
"""

import asyncio
import sys

from .client_process import stop, stop_at_end_of_input

SESSION_TIMEOUT_MS = 3000
HEARTBEAT_MS = 200
COMMIT_MS = 200


def received(value: bytes | None) -> None:
    print((value or b"").decode(), flush=True)


def confluent_kafka(bootstrap: str, topic: str, group: str, protocol: str = "classic") -> None:
    from .group_member import GroupMember

    classic = {
        "session.timeout.ms": SESSION_TIMEOUT_MS,
        "heartbeat.interval.ms": HEARTBEAT_MS,
        "partition.assignment.strategy": "cooperative-sticky",
    }
    consumer = GroupMember(
        {
            **(classic if protocol == "classic" else {}),  # with the new protocol, the broker sets these
            "bootstrap.servers": bootstrap,
            "group.id": group,
            "group.protocol": protocol,
            "auto.commit.interval.ms": COMMIT_MS,
            "enable.auto.offset.store": False,  # by default the offset is stored before the record is processed
            "auto.offset.reset": "earliest",
            "log_level": 0,
        }
    )
    consumer.subscribe([topic])
    while not stop.is_set():
        message = consumer.poll(0.1)
        if message is not None and message.error() is None:
            received(message.value())
            try:
                consumer.store_offsets(message)
            except Exception as error:
                # A rebalance has revoked the partition; its next owner reads the record again.
                print(error, file=sys.stderr)
    consumer.close()


def kafka_python(bootstrap: str, topic: str, group: str) -> None:
    from kafka import KafkaConsumer

    consumer = KafkaConsumer(
        topic,
        bootstrap_servers=bootstrap.split(","),
        group_id=group,
        session_timeout_ms=SESSION_TIMEOUT_MS,
        heartbeat_interval_ms=HEARTBEAT_MS,
        auto_commit_interval_ms=COMMIT_MS,
        auto_offset_reset="earliest",
    )
    while not stop.is_set():
        for records in consumer.poll(timeout_ms=100).values():
            for record in records:
                received(record.value)
    consumer.close()


def aiokafka(bootstrap: str, topic: str, group: str) -> None:
    from aiokafka import AIOKafkaConsumer

    async def run() -> None:
        consumer = AIOKafkaConsumer(
            topic,
            bootstrap_servers=bootstrap,
            group_id=group,
            session_timeout_ms=SESSION_TIMEOUT_MS,
            heartbeat_interval_ms=HEARTBEAT_MS,
            auto_commit_interval_ms=COMMIT_MS,
            auto_offset_reset="earliest",
        )
        await consumer.start()
        while not stop.is_set():
            for records in (await consumer.getmany(timeout_ms=100)).values():
                for record in records:
                    received(record.value)
        await consumer.stop()

    asyncio.run(run())


def consumer_protocol(bootstrap: str, topic: str, group: str) -> None:
    confluent_kafka(bootstrap, topic, group, "consumer")


CLIENTS = {
    "confluent-kafka": confluent_kafka,
    "consumer-protocol": consumer_protocol,
    "kafka-python": kafka_python,
    "aiokafka": aiokafka,
}


if __name__ == "__main__":
    stop_at_end_of_input()
    CLIENTS[sys.argv[1]](*sys.argv[2:])
