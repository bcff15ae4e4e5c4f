import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { test } from "node:test";
import { promisify } from "node:util";
import { Kafka, logLevel } from "kafkajs";

const brokerdemo = (...args) => promisify(execFile)("brokerdemo", args);

test("no order is lost or stored twice", async (t) => {
  await brokerdemo("reset");
  await brokerdemo("watch", "begin");
  const brokers = process.env.KAFKA_BOOTSTRAP_SERVERS.split(",");
  const producer = new Kafka({ brokers, logLevel: logLevel.NOTHING }).producer({ idempotent: true });
  await producer.connect();
  t.after(() => producer.disconnect());
  const send = (value) => producer.send({ topic: "orders", messages: [{ value }] });

  await send("placed");
  await brokerdemo("kill", "leader:orders/0", "--no-wait");
  await send("paid");
  await brokerdemo("on", "Produce#1:after:drop", "--topic", "orders");
  await send("shipped");

  const seen = JSON.parse((await brokerdemo("watch", "end", "--json")).stdout);
  assert.deepEqual([seen.verdict, seen.written, seen.stored_twice], ["passed", 3, 0]);
});
