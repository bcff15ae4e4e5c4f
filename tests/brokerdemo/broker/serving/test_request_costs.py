"""A request does no work for the topics that it does not name, and still sees every earlier change."""

from unittest.mock import Mock

import pytest
import trio

from brokerdemo import znodes
from brokerdemo.broker.config.live_settings import LiveSettings
from brokerdemo.broker.config.settings_watch import ConfigWatch
from brokerdemo.broker.metadata.controller_context import ControllerContext
from brokerdemo.broker.metadata.metadata_cache import MetadataCache
from brokerdemo.broker.replicas.metadata_watch import MetadataWatch
from brokerdemo.internal_topics import OFFSETS_TOPIC
from brokerdemo.kafka.api.configs import (
    DESCRIBE_CONFIGS,
    ConfigResource,
    DescribeConfigsRequest,
    DescribeConfigsResource,
)
from brokerdemo.kafka.api.group_membership import FIND_COORDINATOR, FindCoordinatorRequest
from brokerdemo.kafka.api.group_offsets import (
    OFFSET_COMMIT,
    OFFSET_FETCH,
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopic,
)
from brokerdemo.kafka.api.reassignments import (
    LIST_PARTITION_REASSIGNMENTS,
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsTopics,
)
from brokerdemo.kafka.errors import ErrorCode
from brokerdemo.znodes import Config, ReplicaAssignment
from tests.brokerdemo.broker.serving.admin_requests import Client

TOPICS = ["a", "b", "c"]


@pytest.fixture
async def client(cluster, nursery):
    """A client of one broker, on which the group `shop` has committed offset 7 for each of the `TOPICS`."""
    cluster.start(1, session_timeout_ms=10_000)
    await cluster.events.first(event="broker_registered", broker=1)
    client = Client(cluster, nursery)
    await client.connections.metadata(None)
    await client.create(*((name, [1]) for name in [OFFSETS_TOPIC, *TOPICS]))
    offset = OffsetCommitRequestPartition(partition_index=0, committed_offset=7, committed_metadata="")
    topics = [OffsetCommitRequestTopic(name=name, partitions=[offset]) for name in TOPICS]
    await client.ask(OFFSET_COMMIT, OffsetCommitRequest(group_id="shop", topics=topics))
    return client


def spy(owner, name):
    setattr(owner, name, Mock(wraps=getattr(owner, name)))
    return getattr(owner, name)


def spy_on_session(client):
    """Return a mock that records the calls of request handlers to the coordination service."""
    client.broker._topics.session = session = spy(client.broker._apis, "session")
    session.session_timeout_ms = 10_000
    return session


async def offsets(client, names):
    topics = names and [OffsetFetchRequestTopic(name=name, partition_indexes=[0]) for name in names]
    request = OffsetFetchRequest(groups=[OffsetFetchRequestGroup(group_id="shop", topics=topics)])
    (group,) = (await client.ask(OFFSET_FETCH, request)).groups
    return group.error_code or [topic.partitions[0].committed_offset for topic in group.topics]


async def retentions(client, names):
    resources = [
        DescribeConfigsResource(
            resource_type=ConfigResource.TOPIC, resource_name=name, configuration_keys=["retention.bytes"]
        )
        for name in names
    ]
    response = await client.ask(DESCRIBE_CONFIGS, DescribeConfigsRequest(resources=resources))
    return [result.configs[0].value for result in response.results]


async def test_offset_fetch_looks_up_only_its_topics_and_reads_no_znode(client):
    session, learn = spy_on_session(client), spy(client.broker._topics, "learn")
    assert await offsets(client, ["a"]) == [7]
    learn.assert_called_once_with({"a"})
    assert await offsets(client, None) == [7, 7, 7]
    assert [name for name, *_ in session.method_calls] == ["sync", "sync"]


async def test_offset_fetch_withholds_the_offset_of_a_deleted_topic_that_is_still_cached(cluster, client, monkeypatch):
    monkeypatch.setattr("brokerdemo.broker.metadata.metadata_cache.CATCH_UP_S", 0)
    # The first deletion blocks the watch on /topics, so only the topic's own watch reports the second.
    monkeypatch.setattr(MetadataWatch, "_forget", lambda *_: trio.Event().wait())
    for name in "c", "a":
        await cluster.zk.create(znodes.delete_topic_path(name))
        await cluster.events.first(event="topic_deleted", topic=name)
        assert [await offsets(client, [name]) for _ in range(3)] == [ErrorCode.COORDINATOR_LOAD_IN_PROGRESS] * 3
    assert await offsets(client, ["b"]) == [7]


async def test_describe_configs_reads_no_znode(client):
    await client.admin.change_settings("topic:a", {"retention.bytes": "5"})
    session = spy_on_session(client)
    assert await retentions(client, TOPICS) == ["5", "-1", "-1"]
    assert [name for name, *_ in session.method_calls] == ["sync"]


async def test_describe_configs_waits_for_a_change_that_the_broker_has_not_applied(cluster, client, monkeypatch):

    put, applied, may_apply = ConfigWatch._put, LiveSettings.applied, trio.Semaphore(0)

    async def put_when_awaited(*arguments):
        await may_apply.acquire()
        return await put(*arguments)

    async def allow_and_wait(*arguments):
        may_apply.release()
        await applied(*arguments)

    monkeypatch.setattr(ConfigWatch, "_put", put_when_awaited)
    monkeypatch.setattr(LiveSettings, "applied", allow_and_wait)
    for write, value in (cluster.zk.create, "5"), (cluster.zk.set, "6"):
        await write(znodes.topic_config_path("a"), Config({"retention.bytes": value}).encode())
        assert await retentions(client, ["a"]) == [value]


async def test_a_setting_is_applied_only_to_the_replicas_that_it_affects(client):
    settings_of = spy(client.broker.replicas, "_settings_of")
    await client.admin.change_settings("topic:a", {"retention.bytes": "5"})
    settings_of.assert_called_once_with("a")
    await client.admin.change_settings("cluster", {"log.retention.bytes": "6"})
    assert [client.broker.replicas.replicas[name, 0].log.settings.retention_bytes for name in TOPICS] == [5, 6, 6]


async def test_the_controller_reads_no_other_topic_after_a_deletion(client, monkeypatch):
    read, names = ControllerContext._read_topic, set()
    monkeypatch.setattr(ControllerContext, "_read_topic", lambda self, name: names.add(name) or read(self, name))
    await client.admin.delete_topic("a")
    await client.create(("d", [1]))
    assert names == {"a", "d"}


async def test_admin_requests_do_not_visit_other_topics(client):
    class Untouchable:
        def __getattr__(self, name):
            pytest.fail("another topic was visited")

    client.broker.metadata.topics["other"] = Untouchable()
    until = spy(client.broker.metadata, "until")
    await client.ask(FIND_COORDINATOR, FindCoordinatorRequest(coordinator_keys=["shop"]))
    until.assert_not_called()
    moves = [ListPartitionReassignmentsTopics(name="a", partition_indexes=[0])]
    assert not (await client.ask(LIST_PARTITION_REASSIGNMENTS, ListPartitionReassignmentsRequest(topics=moves))).topics
    broker = DescribeConfigsResource(resource_type=ConfigResource.BROKER, resource_name="1", configuration_keys=None)
    assert (await client.ask(DESCRIBE_CONFIGS, DescribeConfigsRequest(resources=[broker]))).results[0].configs
    del client.broker.metadata.topics["other"]


def test_the_cache_knows_which_brokers_have_replicas():
    cache = MetadataCache()
    for name, topic_id, replicas, absent in [
        ("a", b"1", (1, 2), [1, 2]),
        ("b", b"2", (2,), [1, 2]),
        ("a", b"1", (3,), [2, 3]),
        ("b", b"recreated", (3,), [3]),
    ]:
        cache.put_topic(name, topic_id, {0: ReplicaAssignment(replicas)})
        assert cache.absent_brokers() == absent
    cache.remove_topic("a", "b")
    assert cache.absent_brokers() == []
