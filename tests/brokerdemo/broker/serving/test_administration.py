"""Admin requests: with a broker down, at the partition limits, and for topics that need a recursive watch."""

import pytest

from brokerdemo.broker import znodes
from brokerdemo.broker.core.controller import limits
from brokerdemo.common.internal_topics import OFFSETS_TOPIC
from brokerdemo.kafka.api.metadata import (
    ALTER_REPLICA_LOG_DIRS,
    METADATA,
    AlterReplicaLogDir,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirTopic,
    MetadataRequest,
    MetadataRequestTopic,
)
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from tests.brokerdemo.broker.conftest import Cluster
from tests.brokerdemo.broker.serving.admin_requests import Client
from tests.brokerdemo.broker.serving.admin_requests import client as client


async def test_administration_while_a_broker_is_down(cluster: Cluster, client: Client) -> None:
    await cluster.brokers[3].stopped()
    await client.knows(lambda cache: 3 not in cache.brokers)

    async def listed(topics: list[MetadataRequestTopic] | None) -> list[int]:
        response = await client.ask(METADATA, MetadataRequest(topics=topics, allow_auto_topic_creation=False))
        return [broker.node_id for broker in response.brokers]

    assert await listed([]) == await listed(None) == [1, 2], "admin clients would wait for the dead broker"

    created = await client.create(("three", 2, 3), ("four", 1, 4), ("on-3", [3, 1]), ("only-3", [3]), ("on-9", [1, 9]))
    rejected = ErrorCode.INVALID_REPLICA_ASSIGNMENT
    assert created == [ErrorCode.NONE, ErrorCode.INVALID_REPLICATION_FACTOR, ErrorCode.NONE, rejected, rejected]
    await client.admin.create_partitions("three", 3)
    assert [partition.replicas[2] for partition in client.broker.metadata.topics["three"].partitions.values()] == [
        3,
        3,
        3,
    ]

    assert await client.admin.move({("on-3", 0): [3, 2]}) == {}
    await cluster.becomes("on-3", 0, lambda state: state.isr == (2,))
    await cluster.up(3)
    await cluster.becomes("three", 2, lambda state: len(state.isr) == 3)


async def test_an_unclean_election_on_request(cluster: Cluster, client: Client) -> None:
    await cluster.topic("t", (2, 3))
    for broker in (3, 2):
        await cluster.brokers[broker].stopped()
    await client.knows(lambda cache: cache.partition("t", 0).leader == -1 and len(cache.brokers) == 1)
    (error,) = (await client.admin.elect([("t", 0)], unclean=True)).values()
    assert error is not None
    assert error.code is ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE
    await cluster.up(3)
    await client.knows(lambda cache: 3 in cache.brokers)
    assert (await cluster.state("t", 0)).leader == -1
    assert await client.admin.elect([("t", 0)], unclean=True) == {("t", 0): None}
    assert (await cluster.state("t", 0)).leader == 3


async def test_groups_stay_in_their_partitions_when_the_offsets_topic_grows(client: Client) -> None:
    await client.admin.create_internal_topics()
    groups = client.broker._apis.groups
    before = [groups.partition_of(f"group-{number}") for number in range(20)]
    for count in (11, 13):
        await client.admin.create_partitions(OFFSETS_TOPIC, count)
        assert [groups.partition_of(f"group-{number}") for number in range(20)] == before


async def test_the_limits_hold_for_every_request(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "CLUSTER_PARTITIONS_MAX", 10)
    assert sorted(await client.create(("a", 6, 1), ("b", 6, 1))) == [ErrorCode.NONE, ErrorCode.INVALID_PARTITIONS]
    (name,) = client.broker.metadata.topics
    with pytest.raises(KafkaError, match="ask for 1 to 10000"):
        await client.admin.create_partitions(name, 1_000_000)
    with pytest.raises(KafkaError, match="a cluster has at most 10"):
        await client.admin.create_partitions(name, 11)
    await client.admin.create_partitions(name, 10)
    automatic = await client.connections.metadata("another", create=True)
    assert automatic.topics[0].error_code == ErrorCode.INVALID_PARTITIONS


async def test_a_replica_may_move_to_the_directory_that_it_is_in(cluster: Cluster, client: Client) -> None:
    await cluster.topic("t", (1,), (2,))

    async def move(path: str) -> list[int]:
        directory = AlterReplicaLogDir(path=path, topics=[AlterReplicaLogDirTopic(name="t", partitions=[0, 1])])
        response = await client.ask(ALTER_REPLICA_LOG_DIRS, AlterReplicaLogDirsRequest(dirs=[directory]))
        return [partition.error_code for partition in response.results[0].partitions]

    assert await move(client.broker.replicas.data_dir) == [ErrorCode.NONE, ErrorCode.REPLICA_NOT_AVAILABLE]
    assert await move("/elsewhere") == [ErrorCode.LOG_DIR_NOT_FOUND] * 2


async def test_the_states_of_a_topic_are_followed_through_its_life(cluster: Cluster, client: Client) -> None:
    """A topic grows, fails over, is read by a new broker, and is deleted and recreated."""
    assert await client.create(("t", 2, 3)) == [ErrorCode.NONE]
    for count in (5, 9):
        await client.admin.create_partitions("t", count)
    await cluster.brokers[3].stopped()
    await client.knows(
        lambda cache: all(3 not in partition.state.isr for partition in cache.topics["t"].partitions.values())
    )
    await cluster.up(3)
    await client.knows(
        lambda cache: all(3 in partition.state.isr for partition in cache.topics["t"].partitions.values())
    )
    await cluster.zk.create(znodes.delete_topic_path("t"))
    await client.knows(lambda cache: "t" not in cache.topics)
    assert not client.broker.replicas.replicas
    assert await client.create(("t", 4, 3)) == [ErrorCode.NONE]
    assert len(client.broker.replicas.replicas) == 4
