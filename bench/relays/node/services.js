// The KafkaJS services of bench.like_kafka. bench/relays/__init__.py describes their arguments and topics.
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Kafka } from "kafkajs";

const RETRY_BACKOFF_MS = 500;
const SHUTDOWN_GRACE_MS = 3000;

const [name, bootstrap, groupId] = process.argv.slice(2);
const kafka = new Kafka({ brokers: bootstrap.split(",") });

/** Connect a producer, and return a function that writes the keys and values of messages to the output topic. */
async function sender(settings) {
  const producer = kafka.producer(settings);
  await producer.connect();
  return (messages) =>
    producer.send({ topic: `${name}-out`, messages: messages.map(({ key, value }) => ({ key, value })) });
}

async function source(settings) {
  const send = await sender(settings);
  for await (const value of createInterface({ input: process.stdin })) await send([{ value }]);
  process.exit(0);
}

/** Run a consumer, and return it. KafkaJS commits an offset after its handler has returned. */
async function consume(handlers) {
  const consumer = kafka.consumer({ groupId });
  process.once("SIGTERM", () =>
    Promise.race([consumer.disconnect(), sleep(SHUTDOWN_GRACE_MS)]).finally(() => process.exit(0)),
  );
  await consumer.connect();
  await consumer.subscribe({ topic: `${name}-in`, fromBeginning: true });
  await consumer.run(handlers);
  return consumer;
}

async function retry(attempt) {
  for (;;) {
    try {
      return await attempt();
    } catch (error) {
      console.error(String(error));
      await sleep(RETRY_BACKOFF_MS);
    }
  }
}

const services = {
  // The defaults are acks=all, and five retries whose backoff doubles from 300 ms.
  kafkajs_defaults: () => source({}),
  kafkajs_3_retries: () => source({ retry: { retries: 3 } }),

  async kafkajs_relay() {
    const send = await sender({});
    await consume({ eachMessage: ({ message }) => send([message]).catch((error) => console.error(String(error))) });
  },

  async kafkajs_careful_relay() {
    const send = await sender({});
    const handlers = { eachBatch: ({ batch }) => retry(() => send(batch.messages)) };
    const consumer = await consume(handlers);
    // KafkaJS restarts a consumer only after the errors that it considers retriable.
    consumer.on(consumer.events.CRASH, ({ payload }) => {
      if (!payload.restart) sleep(RETRY_BACKOFF_MS).then(() => consumer.run(handlers));
    });
  },
};

services[name]().catch((error) => {
  console.error(String(error));
  process.exit(1);
});
