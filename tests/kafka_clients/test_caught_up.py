"""`brokers.caught_up` for the group of a stock consumer."""

import pytest
from confluent_kafka import Consumer, Producer

pytestmark = pytest.mark.brokers(n=3, session_timeout="8s", topics={"orders": (1, 3)})
PATIENCE_S = 60


def test_a_group_has_caught_up_only_while_it_has_members(brokers):
    client = {"bootstrap.servers": brokers.bootstrap, "log_level": 0}
    producer = Producer(client)
    consumer = Consumer({**client, "group.id": "billing", "auto.offset.reset": "earliest"})
    consumer.subscribe(["orders"])

    def pass_a_record():
        producer.produce("orders", b"paid")
        assert producer.flush(PATIENCE_S) == 0
        assert consumer.poll(PATIENCE_S).value() == b"paid"

    pass_a_record()
    survived = brokers.kill("leader:orders/0")
    pass_a_record()
    assert brokers.caught_up(survived, group="billing").caught_up_ms >= 0

    brokers.heal()
    fatal = brokers.kill("leader:orders/0")
    consumer.close()
    brokers.writable(fatal)
    with pytest.raises(AssertionError, match="it has no members"):
        brokers.caught_up(fatal, group="billing", within="1s")


@pytest.mark.long
def test_a_group_that_stops_reading_after_the_recovery_has_not_caught_up(brokers):
    client = {"bootstrap.servers": brokers.bootstrap, "log_level": 0}
    producer = Producer(client)
    consumer = Consumer({**client, "group.id": "billing", "auto.offset.reset": "earliest", "client.id": "billing"})
    consumer.subscribe(["orders"])
    producer.produce("orders", b"first")
    assert consumer.poll(PATIENCE_S).value() == b"first"
    fault = brokers.kill("worker")
    brokers.heal()
    producer.produce("orders", b"second")
    assert consumer.poll(PATIENCE_S).value() == b"second"
    consumer.pause(consumer.assignment())
    brokers.kill("worker")
    brokers.heal()  # the stalls from here on are not in the report of the kill
    for _ in range(2):  # a fetch that was waiting may still take the first
        producer.produce("orders", b"unread")
        assert producer.flush(PATIENCE_S) == 0
    with pytest.raises(AssertionError, match="has read nothing more of orders/0"):
        brokers.caught_up(fault, group="billing", within="2s")
    consumer.close()
