"""Stock clients keep working through a failover, in tests with the `brokers` and `zookeeper` fixtures."""

import pytest
from kazoo.client import KazooClient

from tests.kafka_clients.confluent_clients import PATIENCE_S, consumer, producer, send

pytestmark = pytest.mark.tour


@pytest.mark.brokers(n=3, session_timeout="20s", topics={"orders": (1, 3)})
def test_a_producer_and_a_group_survive_the_death_of_a_leader(brokers):
    shop = producer(brokers, **{"enable.idempotence": True})
    with consumer(brokers, "orders") as billing:
        assert send(shop, "orders", b"paid") == [None]
        assert billing.poll(PATIENCE_S).value() == b"paid"
        billing.commit(asynchronous=False)
        brokers.kill("leader:orders/0")
        assert send(shop, "orders", b"shipped") == [None]
        assert billing.poll(PATIENCE_S).value() == b"shipped"


@pytest.mark.brokers(coordination=3)
def test_a_lock_survives_the_death_of_the_ensembles_leader(zookeeper):
    client = KazooClient(zookeeper.hosts, timeout=30, command_retry={"max_tries": -1})
    client.start()
    try:
        client.Lock("/lock", "me").acquire()
        old_leader = zookeeper.kill("leader")
        assert zookeeper.leader() != old_leader
        assert client.retry(client.Lock("/lock").contenders) == ["me"]
    finally:
        client.stop()
        client.close()
