# stuck: Nobody aborts the transaction of the killed program, because its successor has another id.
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
producer = Producer({"bootstrap.servers": brokers, "transactional.id": f"copier-{os.getpid()}"})
producer.init_transactions()
consumer.assign([TopicPartition("in", 0)])  # starts at the committed offset

while True:
    messages = [message for message in consumer.consume(20, timeout=0.05) if not message.error()]
    if not messages:
        continue
    producer.begin_transaction()
    for message in messages:
        producer.produce("out", message.value(), partition=0)
    producer.send_offsets_to_transaction(consumer.position(consumer.assignment()), consumer.consumer_group_metadata())
    producer.commit_transaction()  # the copies and the offset
