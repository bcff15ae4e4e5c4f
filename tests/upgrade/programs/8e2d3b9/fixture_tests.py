import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

pytestmark = pytest.mark.brokers(n=3, session_timeout="8s")


def test_orders_survive_the_death_of_a_leader(brokers):
    topic = brokers.topic("orders", partitions=1)
    settings = {"bootstrap.servers": brokers.bootstrap}
    producer = Producer(settings)
    producer.produce(topic, b"paid")
    producer.flush()
    brokers.recovered(brokers.kill(f"leader:{topic}/0"), within="60s")
    consumer = Consumer({**settings, "group.id": "shop", "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, 0, 0)])
    assert consumer.poll(60).value() == b"paid"
    consumer.close()
