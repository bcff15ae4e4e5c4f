"""What a stock consumer reads after `--odd-input` has written its record."""

from contextlib import closing

import pytest
from confluent_kafka import Consumer, TopicPartition

from brokerdemo.kafka.client.admin import connected
from brokerdemo.kafka.client.client_config import parse_bootstrap
from brokerdemo.kafka.request_faults import Action
from brokerdemo.testing.explore.running.odd_input import write_odd_input
from brokerdemo.testing.harness.programs.feed import Feed


def read(brokers, isolation):
    """Return the offset, key and value of each record up to the ordinary one."""
    settings = {"bootstrap.servers": brokers.aio.bootstrap, "group.id": "reader", "enable.auto.commit": False}
    with closing(Consumer(settings | {"isolation.level": isolation, "fetch.wait.max.ms": 10})) as consumer:
        consumer.assign([TopicPartition("orders", 0, 0)])
        records = []
        while (message := consumer.poll(20)) is not None:
            records.append((message.offset(), message.key(), message.value()))
            if message.value() == b"order":
                break
        return records


@pytest.mark.long_except(2)
@pytest.mark.parametrize(
    ("action", "committed", "aborted", "next_offset"),
    [
        (Action.NULL_VALUE, [(0, b"odd", None)], [], 1),
        (Action.EMPTY_VALUE, [(0, b"odd", b"")], [], 1),
        (Action.UNPARSABLE_VALUE, [(0, b"odd", b'\xff{"unparsable')], [], 1),
        (Action.ABORTED_TRANSACTION, [], [(0, b"key", b"aborted")], 2),
        (Action.OFFSET_GAP, [], [], 1),
    ],
)
@pytest.mark.brokers(topics={"orders": (1, 3)})
async def test_odd_input_precedes_the_next_record(brokers, action, committed, aborted, next_offset):
    bootstrap, feed = parse_bootstrap(brokers.aio.bootstrap), Feed.of(["key:order"], ":")
    (order,) = feed.records("orders", partitions=1, count=1)
    async with connected(bootstrap) as admin:
        await write_odd_input(admin, action, order, b"aborted")
    await feed.write(bootstrap, "orders", records=1)
    ordinary = (next_offset, b"key", b"order")
    assert read(brokers, "read_committed") == [*committed, ordinary]
    assert read(brokers, "read_uncommitted") == [*committed, *aborted, ordinary]
