"""Create and use confluent-kafka clients in tests."""

from contextlib import closing

from confluent_kafka import Producer

from brokerdemo.kafka.client.client_config import parse_bootstrap
from tests.kafka_clients.committed import committed_records
from tests.kafka_clients.group_member import GroupMember

PATIENCE_S = 60


def producer(brokers, **settings):
    return Producer({"bootstrap.servers": brokers.bootstrap, "log_level": 0, "linger.ms": 0, **settings})


def send(client, topic, *values, partition=0):
    """Send each value in a separate request, and return the name of each one's error, or None."""
    errors = []
    for value in values:
        client.produce(topic, value, partition=partition, on_delivery=lambda error, _: errors.append(error))
        assert client.flush(PATIENCE_S) == 0
    return [error and error.name() for error in errors]


def stored(brokers, topic):
    return [record.value for record in brokers._run(lambda: committed_records(addresses(brokers), topic))]


def addresses(brokers):
    return parse_bootstrap(brokers.aio.bootstrap)


def consumer(brokers, topic, **settings):
    member = GroupMember(
        {"bootstrap.servers": brokers.bootstrap, "group.id": topic, "auto.offset.reset": "earliest", "log_level": 0}
        | {"enable.auto.commit": False, "heartbeat.interval.ms": 100, "fetch.error.backoff.ms": 50, **settings}
    )
    member.subscribe([topic])
    return closing(member)
