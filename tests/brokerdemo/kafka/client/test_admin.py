"""The admin client, the commands on top of it, and snapshots, against a fake Apache Kafka."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio

from brokerdemo.cluster.kafka_admin import KafkaAdmin, wait_led
from brokerdemo.kafka.client.admin import AdminClient
from brokerdemo.kafka.client.connection import Connections
from brokerdemo.kafka.client.undo import Journal, Snapshot
from brokerdemo.kafka.errors import KafkaError
from tests.brokerdemo.cluster.external.fake_kafka import FakeKafka, Group


@pytest.fixture
async def kafka(nursery, monkeypatch):
    """A cluster with ZooKeeper. Its `admin` is connected to a broker that is not the controller."""
    kafka = FakeKafka(nursery, monkeypatch, voters=())
    kafka.add_topic("orders", [1, 2], retention_ms="1")
    kafka.admin = AdminClient(Connections([("kafka", 1)], "test", nursery))
    return kafka


async def test_changes_reach_the_controller_and_are_awaited(kafka, autojump_clock):
    await kafka.admin.create_topic("new", 1, 1, {})
    await kafka.admin.create_partitions("new", 3)
    await wait_led(kafka.admin, "new", 3, None)
    assert len(kafka.topics["new"]) == 3
    kafka.topics["orders"][0].leader = 2
    assert await kafka.admin.elect([("orders", 0)]) == {("orders", 0): None}
    await kafka.admin.delete_topic("new")
    assert list(kafka.topics) == ["orders"]


async def test_config_set_lists_the_brokers_that_show_the_change(kafka, autojump_clock):
    await kafka.pause(2)
    reply = await KafkaAdmin(kafka.admin).config_set(scope="cluster", settings={"retention.mss": "1"})
    assert [change["broker"] for change in reply["applied"]] == [1, 3]
    assert min(change["delay_ms"] for change in reply["applied"]) >= 300
    assert "retention.mss: it is a secret, or no setting" in reply["warning"]


async def test_the_clusters_settings_are_not_those_of_one_broker(kafka, autojump_clock):
    kafka.settings |= {"cluster": {"retention.ms": "2"}, "broker:1": {"retention.ms": "3"}}
    reply = await KafkaAdmin(kafka.admin).config_get(key="retention.ms")
    assert reply["config"] == {"retention.ms": "2"}
    assert [(row["value"], row["source"]) for row in reply["settings"]] == [("2", "the cluster")]


async def test_describe_shows_a_reassignment_and_an_internal_topic(kafka, autojump_clock):
    kafka.add_topic("__consumer_offsets", [1, 2])
    move = SimpleNamespace(partition_index=0, adding_replicas=[2], removing_replicas=[1])
    kafka.moves = [SimpleNamespace(name="__consumer_offsets", partitions=[move])]
    (row,) = (await KafkaAdmin(kafka.admin).topics_describe(name="__consumer_offsets"))["partitions"]
    assert row["adding"] == [2]
    assert row["removing"] == [1]
    assert [topic["name"] for topic in (await KafkaAdmin(kafka.admin).topics_list())["topics"]] == ["orders"]


async def test_a_snapshot_finds_the_changes_of_any_client(kafka, autojump_clock):
    kafka.add_topic("deleted", [1], retention_ms="1")
    before, steps = await Snapshot.read(kafka.admin), []
    del kafka.topics["deleted"]
    kafka.add_topic("new", [1], retention_ms="1")
    kafka.add_topic("__consumer_offsets", [1])
    kafka.settings |= {"topic:orders": {"min.insync.replicas": "2"}, "cluster": {"a.plugin.setting": "1"}}
    await before.changes_until(await Snapshot.read(kafka.admin)).undo(kafka.admin, steps.append)
    assert steps == [
        "deleted the topic new",
        "restored a.plugin.setting of cluster",
        "restored min.insync.replicas, retention.ms of topic:orders",
    ]
    assert kafka.settings["topic:orders"] == {"retention.ms": "1"}


async def test_a_journal_leaves_a_later_topic_of_the_same_name_alone(kafka, autojump_clock):
    journal = Journal(topics={"orders": None})
    journal.note_settings("topic:orders", ["retention.ms"], {})
    journal.note_deletion("orders")
    await journal.undo(kafka.admin)
    assert kafka.settings["topic:orders"] == {"retention.ms": "1"}
    assert "orders" in kafka.topics


async def test_a_reassignment_of_many_topics_may_take_long(kafka, autojump_clock, monkeypatch):
    async def respond_slowly(*_):
        await trio.sleep(20)
        return SimpleNamespace(error_code=0, responses=[])

    monkeypatch.setattr(kafka.admin, "_brokers", AsyncMock(return_value=await kafka.admin._brokers()))
    monkeypatch.setattr(type(await kafka.admin._connections.to_broker(1)), "request", respond_slowly)
    assert await kafka.admin.move({(f"t{number}", 0): [1] for number in range(5000)}) == {}


@pytest.mark.parametrize("kind", ["streams", "share"])
async def test_a_group_that_is_no_consumer_group_has_a_coordinator_and_is_named(kafka, autojump_clock, kind):
    kafka.add_topic("__consumer_offsets", [2])
    kafka.groups["billing"] = Group(kind=kind)
    assert (await kafka.admin.coordinator("billing"), await kafka.admin.coordinator("other")) == (2, None)
    with pytest.raises(KafkaError, match=f"billing is a {kind} group"):
        await kafka.admin.group("billing")


async def test_the_reply_of_config_set_has_no_secret(kafka, autojump_clock):
    settings = {"ssl.key.password": "hunter2", "log.retention.ms": "1000"}
    reply = await KafkaAdmin(kafka.admin).config_set(scope="cluster", settings=settings)
    assert "hunter2" not in str(reply)
    assert reply["settings"]["log.retention.ms"] == "1000"
