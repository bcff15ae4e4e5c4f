"""The metadata watches: replies that are handled out of order, changes between sessions, and old servers."""

from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
import trio

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.config.live_settings import LiveSettings
from brokerdemo.broker.config.settings_watch import ConfigWatch
from brokerdemo.broker.event_channel import Channel
from brokerdemo.broker.metadata.metadata_cache import MetadataCache, topic_id_bytes
from brokerdemo.broker.replication import metadata_watch
from brokerdemo.broker.replication.replica_manager import ReplicaManager
from brokerdemo.broker.znodes import Config, PartitionState, ReplicaAssignment, Topic, Worker
from brokerdemo.kafka.errors import ErrorCode
from coordination.client.watches import TreeWatch
from coordination.errors import MarshallingError
from tests.brokerdemo.broker.conftest import Cluster
from tests.brokerdemo.broker.serving.admin_requests import Client, client  # noqa: F401 - a fixture


@pytest.fixture
async def replicas(cluster: Cluster, tmp_path, nursery: trio.Nursery) -> ReplicaManager:
    for path in znodes.PERSISTENT_PARENTS:
        await cluster.zk.create(path)
    return ReplicaManager(1, str(tmp_path), Channel(1), MetadataCache(), LiveSettings({}, 1), nursery, may_serve=bool)


def watch_of(cluster: Cluster, replicas: ReplicaManager) -> metadata_watch.MetadataWatch:
    async def wait_for_settings(topic: str) -> None:
        """Return at once, because these topics have no settings."""

    return metadata_watch.MetadataWatch(
        cluster.zk, replicas.metadata, replicas, replicas.channel, lambda *_: None, wait_for_settings
    )


async def test_a_late_reply_does_not_bring_back_a_departed_broker(cluster, replicas, nursery, monkeypatch) -> None:
    cache, get, path = replicas.metadata, cluster.zk.get, znodes.worker_path(2)
    for broker_id in (1, 3):
        await cluster.zk.create(znodes.worker_path(broker_id), Worker("127.0.0.1", 0, "", "", "").encode())
    monkeypatch.setattr(replicas, "stay_connected", lambda _: None)
    nursery.start_soon(watch_of(cluster, replicas).run)
    assert await cache.until(lambda: cache.complete, 20)
    has_replied = trio.Event()

    async def get_late(read_path: str):
        item = await get(read_path)
        if read_path == path:
            await cluster.zk.multi([coordination.Delete(path), coordination.Delete(znodes.worker_path(3))])
            await cache.until(lambda: 3 not in cache.brokers, 20)
            has_replied.set()
        return item

    monkeypatch.setattr(cluster.zk, "get", get_late)
    await cluster.zk.create(path, Worker("127.0.0.1", 0, "", "", "").encode())
    await has_replied.wait()
    assert list(cache.brokers) == [1]


async def test_a_topic_that_was_recreated_between_two_sessions_loses_all_its_replicas(cluster, replicas, nursery):
    cache, assignment = replicas.metadata, ReplicaAssignment((1,))
    cache.put_topic("t", topic_id_bytes("old"), {0: assignment, 1: assignment})
    state = znodes.PartitionState(1, 0, (1,), 1)
    replicas.become_leader_or_follower("t", topic_id_bytes("old"), 1, assignment, state, 0)
    await cluster.zk.create(znodes.topic_path("t"), Topic("new", {0: assignment}).encode())
    nursery.start_soon(watch_of(cluster, replicas).run)
    assert await cache.until(lambda: topic_id_bytes("new") in cache.names, 20)
    assert replicas.replicas == {}


async def test_deleting_many_topics_takes_one_checkpoint_and_one_pass_over_the_offsets(cluster, replicas, nursery):
    cache, assignment, state = replicas.metadata, ReplicaAssignment((1,)), znodes.PartitionState(1, 0, (1,), 1)
    topic_ids = {name: topic_id_bytes(name) for name in "abcde"}
    for name, topic_id in topic_ids.items():
        cache.put_topic(name, topic_id, {0: assignment})
        replicas.become_leader_or_follower(name, topic_id, 0, assignment, state, 0)
    replicas._store_checkpoint({(name, 0, topic_id): 1 for name, topic_id in topic_ids.items()})
    replicas._store_checkpoint = Mock(wraps=replicas._store_checkpoint)
    cache.removal_listeners.append(listener := Mock())
    nursery.start_soon(watch_of(cluster, replicas).run)
    assert await cache.until_topic("a", lambda: not cache.topics, 20)
    replicas._store_checkpoint.assert_called_once_with({})
    listener.assert_called_once_with(topic_ids)


async def test_a_replica_learns_a_topic_version_that_leaves_its_assignment_unchanged(cluster, replicas, nursery):
    cache, assignment, path = replicas.metadata, ReplicaAssignment((1,)), znodes.topic_path("t")
    state, value = znodes.PartitionState(1, 0, (1,), 1), Topic("id", {0: assignment}).encode()
    await cluster.zk.create(path, value)
    nursery.start_soon(watch_of(cluster, replicas).run)
    assert await cache.until(lambda: "t" in cache.topics, 20)
    replicas.become_leader_or_follower("t", topic_id_bytes("id"), 0, assignment, state, 0)
    await cluster.zk.set(path, value)
    assert await cache.until(lambda: cache.topics["t"].version == 1, 20)
    assert replicas.replicas["t", 0].partition.topic_version == 1


async def test_settings_that_were_deleted_between_two_sessions_are_withdrawn(cluster, replicas, nursery) -> None:
    live, deleted, kept = LiveSettings({}, 1), znodes.topic_config_path("deleted"), znodes.topic_config_path("kept")
    live.put(deleted, {"retention.ms": 1})
    await cluster.zk.create(kept, Config({"retention.ms": "2"}).encode())
    nursery.start_soon(ConfigWatch(cluster.zk, live, Channel(1), AsyncMock()).run)
    await live.applied(kept, {"retention.ms": 2})
    assert not live.znodes.get(deleted)


async def test_every_partition_keeps_its_own_watch_on_a_server_without_recursive_watches(
    cluster: Cluster,
    client: Client,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    rejected = []

    async def reject(watch: TreeWatch) -> None:
        rejected.append(watch.path)
        raise coordination.UnimplementedError

    monkeypatch.setattr(TreeWatch, "_set", reject)
    assert await client.create(("t", 2, 3), ("u", 2, 3)) == [ErrorCode.NONE] * 2
    await client.admin.create_partitions("t", 5)
    await cluster.brokers[3].stopped()
    await client.knows(
        lambda cache: all(3 not in partition.state.isr for partition in cache.topics["t"].partitions.values())
    )
    assert len(rejected) <= 3, "each rejection costs a broker its connection"


# --- The watch on the partitions' states misses no change after a reconnect, or after an edit of a topic.

ELSEWHERE = ReplicaAssignment((2,))
WITHIN_S = 5


def state_at(leader_epoch: int) -> bytes:
    return PartitionState(2, leader_epoch, (2,), 1).encode()


@pytest.fixture
async def followed(cluster: Cluster, replicas, nursery: trio.Nursery) -> Any:
    """The metadata of a broker that has read a topic with two partitions."""
    await cluster.zk.create(znodes.topic_path("t"), Topic("id", {0: ELSEWHERE, 1: ELSEWHERE}).encode())
    for number in (0, 1):
        await cluster.zk.create(znodes.state_path("t", number), state_at(0), makepath=True)
    nursery.start_soon(watch_of(cluster, replicas).run)
    assert await replicas.metadata.until(lambda: "t" in replicas.metadata.topics, 20)
    assert await replicas.metadata.until(lambda: replicas.metadata.topics["t"].led, 20)
    return replicas.metadata


async def test_states_are_followed_after_a_move_to_a_server_without_recursive_watches(
    cluster: Cluster, followed, monkeypatch: pytest.MonkeyPatch
) -> None:
    """During an upgrade from ZooKeeper 3.5, only some servers of an ensemble have recursive watches."""
    was_rejected = trio.Event()

    async def reject(_watch: TreeWatch) -> None:
        was_rejected.set()
        raise coordination.UnimplementedError

    monkeypatch.setattr(TreeWatch, "_set", reject)
    await cluster.zk.set_session_timeout(12_000)  # reconnects
    await was_rejected.wait()
    await cluster.zk.set(znodes.state_path("t", 0), state_at(1))
    assert await followed.until(lambda: followed.partition("t", 0).state.leader_epoch == 1, WITHIN_S)


async def test_a_topic_that_is_created_before_the_recursive_watch_is_set_again_is_noticed(
    cluster: Cluster, followed, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Calls that have waited for a planned reconnect are sent in any order, so a listing may overtake the addWatch."""
    session, is_adding, has_listed = cluster.zk._session, trio.Event(), trio.Event()
    call, recheck = session.call, coordination.WatchStream.recheck
    listings: list[Any] = []

    def recheck_listing_last(stream: Any) -> None:
        if stream.path == znodes.TOPICS:
            listings.append(stream)
        else:
            recheck(stream)

    async def call_add_watch_last(path: str, request: Any, *fields: Any) -> Any:
        if request.__name__ == "AddWatch" and not is_adding.is_set():
            is_adding.set()
            monkeypatch.setattr(coordination.WatchStream, "recheck", recheck)
            recheck(*listings)
            await has_listed.wait()
            await cluster.zk.create(znodes.topic_path("u"), Topic("other", {0: ELSEWHERE}).encode())
        answer = await call(path, request, *fields)
        if path == znodes.TOPICS and request.__name__ == "GetChildren2":
            has_listed.set()
        return answer

    monkeypatch.setattr(coordination.WatchStream, "recheck", recheck_listing_last)
    monkeypatch.setattr(session, "call", call_add_watch_last)
    await cluster.zk.set_session_timeout(12_000)
    await has_listed.wait()
    assert await followed.until(lambda: "u" in followed.topics, WITHIN_S)


async def test_a_partition_that_is_put_back_into_its_topic_is_read_again(cluster: Cluster, followed) -> None:
    path = znodes.topic_path("t")
    await cluster.zk.set(path, Topic("id", {0: ELSEWHERE}).encode())
    assert await followed.until(lambda: followed.partition("t", 1) is None, 20)
    await cluster.zk.set(path, Topic("id", {0: ELSEWHERE, 1: ELSEWHERE}).encode())
    assert await followed.until(lambda: followed.partition("t", 1) is not None, 20)
    assert await followed.until(lambda: followed.topics["t"].led, WITHIN_S)


async def test_states_are_followed_on_a_server_whose_watch_manager_has_no_recursive_watches(
    cluster, replicas, nursery, monkeypatch
) -> None:
    """Apache ZooKeeper with WatchManagerOptimized answers an addWatch with a marshalling error."""

    async def reject(watch: TreeWatch) -> None:
        raise MarshallingError(watch.path)

    monkeypatch.setattr(TreeWatch, "_set", reject)
    await cluster.zk.create(znodes.topic_path("t"), Topic("id", {0: ELSEWHERE}).encode())
    await cluster.zk.create(znodes.state_path("t", 0), state_at(0), makepath=True)
    nursery.start_soon(watch_of(cluster, replicas).run)
    metadata = replicas.metadata
    assert await metadata.until(lambda: "t" in metadata.topics and metadata.topics["t"].led, WITHIN_S)
