"""`transformers CLIENT BOOTSTRAP NAME SOURCE TARGET`: a stock client that copies records exactly once.

It reads the topic SOURCE as a member of the group NAME, and writes each value to TARGET, in transactions that also
commit its offsets. NAME is also the transactional id. Every fourth transaction is aborted on purpose. The program runs
until its standard input is closed.
"""

import asyncio
import itertools
import sys

from .client_process import stop, stop_at_end_of_input

SESSION_TIMEOUT_MS = 3000
# aiokafka does not ask for stable offsets (KIP-447). If it had to rejoin its group while a commit is in progress, it
# would resume from the offsets before that commit, and copy records twice.
LONG_SESSION_TIMEOUT_MS = 60_000
REQUEST_TIMEOUT_MS = 3000
TRANSACTION_TIMEOUT_MS = 10_000
RECORDS_MAX = 500
PATIENCE_S = 30

numbers = itertools.count(1)


class OnPurposeError(Exception):
    """Raised inside a transaction to make the program abort it on purpose."""


def fail_now_and_then() -> None:
    if next(numbers) % 4 == 0:
        raise OnPurposeError


def confluent_kafka(bootstrap: str, name: str, source: str, target: str) -> None:
    from confluent_kafka import KafkaException, Producer

    from .group_member import GroupMember

    common = {"bootstrap.servers": bootstrap, "socket.timeout.ms": REQUEST_TIMEOUT_MS, "log_level": 0}
    consumer = GroupMember(
        {
            **common,
            "group.id": name,
            "enable.auto.commit": False,
            "auto.offset.reset": "earliest",
            "session.timeout.ms": SESSION_TIMEOUT_MS,
            "isolation.level": "read_committed",
        }
    )
    producer = Producer(
        {**common, "transactional.id": name, "transaction.timeout.ms": TRANSACTION_TIMEOUT_MS, "linger.ms": 0}
    )
    consumer.subscribe([source])
    try:
        producer.init_transactions(PATIENCE_S)
        producer.begin_transaction()
        producer.commit_transaction(PATIENCE_S)  # an empty transaction
        while not stop.is_set():
            messages = [m for m in consumer.consume(RECORDS_MAX, 0.1) if m.error() is None]
            if not messages:
                continue
            producer.begin_transaction()
            try:
                for message in messages:
                    producer.produce(target, message.value(), partition=message.partition())
                positions = consumer.position(consumer.assignment())
                producer.send_offsets_to_transaction(positions, consumer.consumer_group_metadata(), PATIENCE_S)
                producer.flush(PATIENCE_S)
                fail_now_and_then()
                producer.commit_transaction(PATIENCE_S)
            except (OnPurposeError, KafkaException) as error:
                if isinstance(error, KafkaException) and not error.args[0].txn_requires_abort():
                    raise
                producer.abort_transaction(PATIENCE_S)
                for position in consumer.committed(consumer.assignment(), PATIENCE_S):
                    position.offset = max(position.offset, 0)
                    consumer.seek(position)
    finally:
        consumer.close()


def aiokafka(bootstrap: str, name: str, source: str, target: str) -> None:
    from aiokafka import AIOKafkaConsumer, AIOKafkaProducer

    async def run() -> None:
        consumer = AIOKafkaConsumer(
            source,
            bootstrap_servers=bootstrap,
            group_id=name,
            enable_auto_commit=False,
            auto_offset_reset="earliest",
            session_timeout_ms=LONG_SESSION_TIMEOUT_MS,
            heartbeat_interval_ms=200,
            request_timeout_ms=REQUEST_TIMEOUT_MS,
            isolation_level="read_committed",
        )
        producer = AIOKafkaProducer(
            bootstrap_servers=bootstrap,
            transactional_id=name,
            transaction_timeout_ms=TRANSACTION_TIMEOUT_MS,
            request_timeout_ms=REQUEST_TIMEOUT_MS,
        )
        try:
            await producer.start()  # completes the previous transaction, so its offsets are final
            async with producer.transaction():
                pass  # an empty transaction
            await consumer.start()
            while not stop.is_set():
                found = await consumer.getmany(timeout_ms=100, max_records=RECORDS_MAX)
                if not found:
                    continue
                try:
                    async with producer.transaction():
                        for partition, records in found.items():
                            for record in records:
                                await producer.send(target, record.value, partition=partition.partition)
                        offsets = {partition: records[-1].offset + 1 for partition, records in found.items()}
                        await producer.send_offsets_to_transaction(offsets, name)
                        fail_now_and_then()
                except OnPurposeError:
                    await consumer.seek_to_committed(*found)
        finally:
            await consumer.stop()
            await producer.stop()

    asyncio.run(run())


CLIENTS = {"confluent-kafka": confluent_kafka, "aiokafka": aiokafka}


if __name__ == "__main__":
    stop_at_end_of_input()
    while not stop.is_set():
        try:
            CLIENTS[sys.argv[1]](*sys.argv[2:])
        except Exception as error:
            # Start again, as a supervisor would. The same transactional id fences the previous producer.
            print(f"{sys.argv[1]}: {error!r}", file=sys.stderr, flush=True)
