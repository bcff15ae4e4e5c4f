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
