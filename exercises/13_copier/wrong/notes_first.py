# missing: Records whose offset is committed before they are written are lost in a crash.
import os

from confluent_kafka import Consumer, Producer, TopicPartition

brokers = os.environ["KAFKA_BOOTSTRAP_SERVERS"]
consumer = Consumer(
    {
        "bootstrap.servers": brokers,
        "group.id": "copier",
        "auto.offset.reset": "earliest",
        "enable.auto.commit": False,
        "isolation.level": "read_committed",
    }
)
producer = Producer({"bootstrap.servers": brokers})
consumer.assign([TopicPartition("in", 0)])  # starts at the committed offset

while True:
    messages = [message for message in consumer.consume(20, timeout=0.05) if not message.error()]
    if not messages:
        continue
    consumer.commit(asynchronous=False)
    for message in messages:
        producer.produce("out", message.value(), partition=0)
    producer.flush()
