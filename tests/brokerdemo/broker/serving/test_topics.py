"""Topic metadata from a broker that has just started, or has not yet seen a new topic."""

from types import SimpleNamespace
from typing import cast

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from brokerdemo.broker import znodes
from brokerdemo.broker.config.live_settings import LiveSettings
from brokerdemo.broker.metadata.metadata_cache import LiveBroker, MetadataCache
from brokerdemo.broker.metadata.topic_changes import request_deletion
from brokerdemo.broker.serving.kafka_apis import KafkaApis
from brokerdemo.broker.serving.request_handlers.configs import check_config, topic_exists
from brokerdemo.broker.serving.request_handlers.topics import _delete, check_topic
from brokerdemo.kafka.api.topics import CREATE_TOPICS, CreatableTopic, CreatableTopicConfig, CreateTopicsRequest
from brokerdemo.kafka.client.connection import Connections
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from tests.brokerdemo.broker.conftest import Cluster
from tests.tables import case, cases


async def test_a_topic_exists_before_this_broker_has_heard_of_it(
    nursery: trio.Nursery, mock_clock: trio.testing.MockClock
) -> None:
    async def exists(path: str) -> object:
        return object() if path == znodes.topic_path("created") else None

    metadata = MetadataCache()
    apis = cast("KafkaApis", SimpleNamespace(metadata=metadata, session=SimpleNamespace(exists=exists)))
    assert not await topic_exists(apis, "unknown")

    answers = []

    async def ask() -> None:
        answers.append(await topic_exists(apis, "created"))

    nursery.start_soon(ask)
    await wait_all_tasks_blocked()
    assert not answers
    metadata.put_topic("created", 16 * b"x", {})
    await wait_all_tasks_blocked()
    assert answers == [True]


async def test_a_broker_that_starts_answers_once_it_knows_every_leader(cluster: Cluster, nursery: trio.Nursery) -> None:
    """A consumer that gets incomplete topic metadata would give up its partitions."""
    await cluster.up(1)
    await cluster.topic("t", *[(1,)] * 50)
    started = cluster.start(2)
    registered = await started.events.first(event="broker_registered")
    response = await Connections([("127.0.0.1", registered["port"])], "test", nursery).metadata(None)
    assert [broker.node_id for broker in response.brokers] == [1, 2]
    assert [partition.error_code for topic in response.topics for partition in topic.partitions] == [
        ErrorCode.NONE
    ] * 50


@pytest.mark.parametrize(
    ("name", "error"),
    [("unknown", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION), ("no name", ErrorCode.INVALID_TOPIC_EXCEPTION)],
)
async def test_an_invalid_topic_name_differs_from_an_unknown_topic(
    name: str, error: ErrorCode, cluster: Cluster, nursery: trio.Nursery
) -> None:
    await cluster.up(1)
    registered = await cluster.events.first(event="broker_registered")
    response = await Connections([("127.0.0.1", registered["port"])], "test", nursery).metadata(name)
    assert [topic.error_code for topic in response.topics] == [error]


def test_a_topic_name_that_collides_in_metrics_is_rejected() -> None:
    metadata, replicas = SimpleNamespace(topics={"col.x": None}), SimpleNamespace(data_dir="")
    apis = cast("KafkaApis", SimpleNamespace(metadata=metadata, replica_manager=replicas))
    with pytest.raises(KafkaError) as rejected:
        check_topic(apis, "col_x")
    assert rejected.value.code is ErrorCode.INVALID_TOPIC_EXCEPTION


async def test_a_late_deletion_leaves_no_marker_for_the_next_topic_of_that_name(cluster: Cluster) -> None:
    await cluster.zk.ensure_path(znodes.DELETE_TOPICS)
    await cluster.zk.ensure_path(znodes.topic_path("present"))
    for name in ("gone", "present", "present"):
        await request_deletion(cluster.zk, name)
    assert await cluster.zk.children(znodes.DELETE_TOPICS) == ["present"]


async def test_a_deletion_is_not_confirmed_by_that_of_an_earlier_topic(cluster: Cluster) -> None:
    """The broker's cache still has the earlier topic of that name, and drops it while the request waits."""
    await cluster.zk.ensure_path(znodes.DELETE_TOPICS)
    await cluster.zk.ensure_path(znodes.topic_path("recreated"))
    metadata, result = MetadataCache(), SimpleNamespace(error_code=ErrorCode.NONE)
    metadata.put_topic("recreated", b"earlier".ljust(16), {})

    async def drop_earlier_topic(_name, reached, _timeout_s) -> bool:
        del metadata.topics["recreated"]
        return reached()

    cache = SimpleNamespace(topics=metadata.topics, until_topic=drop_earlier_topic)
    await _delete(SimpleNamespace(metadata=cache, session_for_writes=lambda: cluster.zk), "recreated", 1, result)
    assert result.error_code is ErrorCode.REQUEST_TIMED_OUT


@cases(
    case("one of three is absent", live=2, absent=1, factor=2, grows_to=3),
    case("four of five are absent", live=1, absent=4, factor=1, grows_to=3),
    case("one of two is absent", live=1, absent=1, factor=1, grows_to=2),
    case("a cluster of two", live=2, absent=0, factor=2, grows_to=0),
    case("enough are live", live=3, absent=1, factor=3, grows_to=0),
    case("a chosen factor", live=2, absent=1, asked=2, factor=2, grows_to=0),
    asked=-1,
)
def test_only_a_default_replication_factor_grows_after_an_outage(live, absent, asked, factor, grows_to) -> None:
    metadata = MetadataCache()
    metadata.joined = frozenset(range(live + absent))
    for broker in range(live):
        metadata.put_broker(broker, LiveBroker(1, znodes.Worker("h", 1, "", "o", "i")))
    apis = SimpleNamespace(metadata=metadata, replica_manager=SimpleNamespace(data_dir=""), live=LiveSettings({}, 0))
    topic = check_topic(cast("KafkaApis", apis), "refunds", replication_factor=asked)
    assert (topic.request.replication_factor, topic.grows_to) == (factor, grows_to)


async def test_many_topics_are_created_with_few_writes_and_each_gets_its_own_result(
    cluster: Cluster, nursery: trio.Nursery
) -> None:
    """Every broker lists all topics after each write, so a write for each topic would take quadratic time."""
    await cluster.up(1)
    registered = await cluster.events.first(event="broker_registered")
    await cluster.zk.create(znodes.topic_config_path("t07"), b"")  # only the write shows this conflict
    names, setting = [f"t{number:02}" for number in range(32)], CreatableTopicConfig(name="retention.ms", value="7")
    shape = {"num_partitions": 1, "replication_factor": 1, "assignments": [], "configs": [setting]}
    asked = [CreatableTopic(name=name, **shape) for name in names]
    asked[3].num_partitions = 0
    connection = await Connections([("127.0.0.1", registered["port"])], "test", nursery).to_any()
    response = await connection.request(CREATE_TOPICS, CreateTopicsRequest(topics=asked, timeout_ms=60_000))
    errors = {result.name: result.error_code for result in response.topics if result.error_code}
    assert errors == {"t03": ErrorCode.INVALID_PARTITIONS, "t07": ErrorCode.TOPIC_ALREADY_EXISTS}
    assert sorted(await cluster.zk.children(znodes.TOPICS)) == [name for name in names if name not in errors]
    stats = [await cluster.zk.exists(znodes.topic_path(name)) for name in names if name not in errors]
    assert len({stat.czxid for stat in stats if stat}) <= 5


async def test_a_change_of_one_topic_does_not_wake_the_tasks_that_wait_for_another(nursery: trio.Nursery) -> None:
    metadata, checks = MetadataCache(), []

    def exists() -> bool:
        checks.append("awaited" in metadata.topics)
        return checks[-1]

    nursery.start_soon(metadata.until_topic, "awaited", exists, 60)
    for name in ("other", "another", "awaited"):
        await wait_all_tasks_blocked()
        metadata.put_topic(name, name.encode(), {})
    await wait_all_tasks_blocked()
    assert checks[:2] == [False, True]


def test_a_client_cannot_ask_for_unclean_elections_that_would_not_be_held() -> None:
    metadata, config = MetadataCache(), {"unclean.leader.election.enable": "true"}
    apis = cast("KafkaApis", SimpleNamespace(metadata=metadata, live=LiveSettings({}, 1)))
    metadata.put_broker(1, LiveBroker(1, znodes.Worker("127.0.0.1", 1, "", "o", "i")))
    assert check_config(apis, "topic", config)
    metadata.put_broker(2, LiveBroker(1, znodes.Worker("kafka.test", 1, "", "o", "i")))
    with pytest.raises(KafkaError, match="loopback"):
        check_config(apis, "topic", config)
