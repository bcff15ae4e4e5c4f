"""A request does no work for the topics that it does not name, and still sees every earlier change."""

from unittest.mock import AsyncMock, Mock

import pytest
import trio
import trio.testing

from brokerdemo.broker import znodes
from brokerdemo.broker.config.live_settings import LiveSettings
from brokerdemo.broker.config.settings_watch import ConfigWatch
from brokerdemo.broker.metadata.controller_context import ControllerContext
from brokerdemo.broker.metadata.metadata_cache import LiveBroker, MetadataCache, PartitionMetadata
from brokerdemo.broker.replication.metadata_watch import MetadataWatch
from brokerdemo.broker.serving.kafka_apis import InOrder
from brokerdemo.broker.serving.request_handlers import metadata, produce
from brokerdemo.broker.znodes import NO_LEADER, Config, PartitionState, ReplicaAssignment, Worker
from brokerdemo.common.internal_topics import OFFSETS_TOPIC
from brokerdemo.common.listeners import PLAINTEXT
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
from brokerdemo.kafka.api.metadata import MetadataRequest, MetadataRequestTopic
from brokerdemo.kafka.api.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from brokerdemo.kafka.api.reassignments import (
    LIST_PARTITION_REASSIGNMENTS,
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsTopics,
)
from brokerdemo.kafka.errors import ErrorCode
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


MANY = [f"topic-{number}" for number in range(50)]


def cache_after_a_death(*, takes_shortcuts):
    """Return the cache of broker 1. Broker 2 has left, and still leads the only partition of each of `MANY`."""
    cache = MetadataCache(takes_shortcuts=takes_shortcuts)
    for broker in 1, 2:
        cache.put_broker(broker, LiveBroker(broker, Worker("127.0.0.1", broker, "", "owner", "first")))
    for name in MANY:
        cache.put_topic(name, name.encode().ljust(16), {0: ReplicaAssignment((2, 1))})
        cache.put_state(name, 0, PartitionState(2, 0, (2, 1), 1))
    cache.remove_broker(2)
    return cache


@pytest.fixture
def visits(monkeypatch):
    """A mock that is called whenever the leader of a cached partition is read."""
    visit = Mock(side_effect=PartitionMetadata.leader.fget)
    monkeypatch.setattr(PartitionMetadata, "leader", property(visit))
    return visit


@pytest.mark.parametrize("takes_shortcuts", [True, False])
async def test_finding_a_broker_visits_no_other_partition_during_a_failover(takes_shortcuts, visits):
    cache = cache_after_a_death(takes_shortcuts=takes_shortcuts)
    visits.reset_mock()
    assert len(cache.listed_brokers(PLAINTEXT)) == (1 if takes_shortcuts else 2)
    assert cache.address_of(1, PLAINTEXT) == ("127.0.0.1", 1)
    assert visits.call_count == 0
    cache.leader_hint(MANY[0], 0, PLAINTEXT)
    assert visits.call_count <= 4


@pytest.mark.parametrize("takes_shortcuts", [True, False])
@pytest.mark.parametrize("kind", ["all topics", "named topics", "produce"])
async def test_a_request_visits_each_partition_a_few_times_during_a_failover(
    takes_shortcuts, kind, visits, autojump_clock, monkeypatch
):
    cache, pending = cache_after_a_death(takes_shortcuts=takes_shortcuts), Mock(listener=PLAINTEXT)
    pending.connection.client_software, pending.answer.return_value = "", None
    apis = Mock(metadata=cache, produces=InOrder(), disconnect_if_fenced=AsyncMock(return_value=False))
    apis.replica_manager.replicas, apis.verifier.check = {}, AsyncMock()
    monkeypatch.setattr(metadata, "create_missing_topics", AsyncMock(return_value={}))
    monkeypatch.setattr(produce, "_Produce", lambda *_: Mock(run=pending.answer))
    if kind == "produce":
        data = [
            TopicProduceData(name=name, partition_data=[PartitionProduceData(index=0, records=b"")]) for name in MANY
        ]
        handler, body = produce.produce, ProduceRequest(acks=1, timeout_ms=0, topic_data=data)
    else:
        topics = None if kind == "all topics" else [MetadataRequestTopic(name=name) for name in MANY]
        handler, body = metadata.metadata, MetadataRequest(topics=topics)

    async def serve():
        if (waiting := handler(apis, Mock(body=body, version=12), pending)) is not None:
            await waiting

    visits.reset_mock()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve)
        for name in MANY:
            await trio.testing.wait_all_tasks_blocked()
            assert pending.answer.called != takes_shortcuts
            cache.put_state(name, 0, PartitionState(1, 1, (1,), 1))
    pending.answer.assert_called_once()
    assert trio.current_time() == 0
    assert visits.call_count < 10 * len(MANY)


@pytest.mark.parametrize("change", ["elected", "offline", "deleted", "recreated", "without partitions"])
async def test_the_cache_knows_when_a_dead_broker_leads_nothing(change):
    cache = cache_after_a_death(takes_shortcuts=True)
    for name in MANY:
        assert cache.awaits_any_election()
        topic_id, assignments = cache.topics[name].topic_id, {0: ReplicaAssignment((2, 1, 3))}
        cache.put_topic(name, topic_id, assignments)
        match change:
            case "elected" | "offline":
                cache.put_state(name, 0, PartitionState(1 if change == "elected" else NO_LEADER, 1, (1,), 1))
            case "deleted":
                cache.remove_topic(name)
            case "recreated":
                cache.put_topic(name, topic_id[::-1], assignments)
            case _:
                cache.put_topic(name, topic_id, {})
    assert not cache.awaits_any_election()
