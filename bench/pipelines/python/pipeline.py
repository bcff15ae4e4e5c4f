"""Bills orders in transactions with aiokafka. It awaits every invoice, and exits on any error."""

import asyncio
import os

import aiokafka


async def main() -> None:
    cluster = {"bootstrap_servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"]}
    invoices = aiokafka.AIOKafkaProducer(**cluster, transactional_id="billing")
    orders = aiokafka.AIOKafkaConsumer(
        "orders", **cluster, group_id="billing", auto_offset_reset="earliest", enable_auto_commit=False
    )
    async with invoices, orders:
        async for order in orders:
            async with invoices.transaction():
                await invoices.send_and_wait("invoices", b"invoice for " + order.value)
                position = {aiokafka.TopicPartition(order.topic, order.partition): order.offset + 1}
                await invoices.send_offsets_to_transaction(position, "billing")


if __name__ == "__main__":
    asyncio.run(main())
