"""The billing service with aiokafka."""

import asyncio
from contextlib import suppress
from typing import Any

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from aiokafka.errors import KafkaError

from bench.services.shop import BOOTSTRAP, VARIANT, invoice, stopping


async def commit(consumer: Any) -> None:
    with suppress(KafkaError):  # after a rebalance the orders come again
        await consumer.commit()


async def bill(consumer: Any, producer: Any) -> None:
    while not stopping.is_set():
        fetched = await consumer.getmany(timeout_ms=100, max_records=20)
        if not (orders := [order for records in fetched.values() for order in records]):
            continue
        if VARIANT == "commit_first":
            await commit(consumer)
        deliveries = asyncio.gather(
            *[await producer.send("invoices", invoice(order.value), order.key) for order in orders]
        )
        if VARIANT != "fire_and_forget":
            await asyncio.wait_for(deliveries, 2 if VARIANT == "task_dies" else None)
        await commit(consumer)


async def main() -> None:
    consumer = AIOKafkaConsumer(
        "orders",
        bootstrap_servers=BOOTSTRAP,
        group_id="billing",
        auto_offset_reset="earliest",
        enable_auto_commit=False,
        session_timeout_ms=6000,
        heartbeat_interval_ms=500,
    )
    # Without idempotence, aiokafka's default is acks=1.
    async with (
        consumer,
        AIOKafkaProducer(bootstrap_servers=BOOTSTRAP, enable_idempotence=VARIANT != "acks_1") as producer,
    ):
        task = asyncio.create_task(bill(consumer, producer))
        await asyncio.wait([task]) if VARIANT == "task_dies" else await task
        await asyncio.to_thread(stopping.wait)


if __name__ == "__main__":
    asyncio.run(main())
