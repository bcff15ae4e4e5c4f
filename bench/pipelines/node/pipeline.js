// Bills each order in a transaction of its own with KafkaJS. A failed transaction is aborted, and its order is retried.
import { Kafka } from "kafkajs";

const kafka = new Kafka({ brokers: process.env.KAFKA_BOOTSTRAP_SERVERS.split(",") });
const orders = kafka.consumer({ groupId: "billing" });
const invoices = kafka.producer({ transactionalId: "billing", idempotent: true, maxInFlightRequests: 1 });

await Promise.all([orders.connect(), invoices.connect()]);
await orders.subscribe({ topic: "orders", fromBeginning: true });
await orders.run({
  autoCommit: false,
  async eachMessage({ topic, partition, message: order }) {
    const position = { topic, partitions: [{ partition, offset: `${BigInt(order.offset) + 1n}` }] };
    const transaction = await invoices.transaction();
    await transaction
      .send({ topic: "invoices", messages: [{ value: `invoice for ${order.value}` }] })
      .then(() => transaction.sendOffsets({ consumerGroupId: "billing", topics: [position] }))
      .then(() => transaction.commit())
      .catch((error) => transaction.abort().then(() => Promise.reject(error)));
  },
});
