"""The deletion of a group whose consumer is still running, as in the reset after a test."""

import pytest
import trio
from confluent_kafka import Consumer

from brokerdemo.kafka.client import admin
from brokerdemo.kafka.client.client_config import parse_bootstrap


@pytest.mark.brokers(n=1, topics={"demo": (1, 1)})
def test_a_group_is_deleted_although_a_consumer_joins_just_before(brokers, monkeypatch):
    consumer = Consumer({"bootstrap.servers": brokers.bootstrap, "group.id": "shop", "log_level": 0})
    servers, remove_members = parse_bootstrap(brokers.bootstrap), admin._remove_members

    async def remove_and_let_one_join(coordinator, name):
        monkeypatch.setattr(admin, "_remove_members", remove_members)
        await remove_members(coordinator, name)
        consumer.subscribe(["demo"])
        while not consumer.assignment():
            await trio.to_thread.run_sync(consumer.poll, 0.05)

    async def remove_group():
        async with admin.connected(servers) as client:
            await client.remove_group("shop")
            return await client.groups()

    monkeypatch.setattr(admin, "_remove_members", remove_and_let_one_join)
    try:
        assert trio.run(remove_group) == []
    finally:
        consumer.close()
