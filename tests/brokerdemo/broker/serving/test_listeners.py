"""A client gets the addresses of the listener through which it has connected, also after they have changed."""

from typing import Any

import pytest
import trio

from brokerdemo.broker import znodes
from brokerdemo.kafka import record_batch
from brokerdemo.kafka.api.configs import ConfigResource
from brokerdemo.kafka.api.fetch import FETCH, FetchPartition, FetchRequest, FetchTopic
from brokerdemo.kafka.api.group_membership import FIND_COORDINATOR, FindCoordinatorRequest
from brokerdemo.kafka.api.metadata import DESCRIBE_CLUSTER, METADATA, DescribeClusterRequest, MetadataRequest
from brokerdemo.kafka.api.produce import PRODUCE, PartitionProduceData, ProduceRequest, TopicProduceData
from brokerdemo.kafka.client.connection import Connection
from brokerdemo.kafka.errors import ErrorCode
from tests.brokerdemo.broker.conftest import PATIENCE_S, Cluster
from tests.brokerdemo.broker.serving.admin_requests import alter

Addresses = dict[int, tuple[str, int]]


async def start(cluster: Cluster, broker_id: int, advertise: str) -> dict[str, int]:
    """Start a broker, and return the port of each of its listeners."""
    registered = await cluster.start(broker_id, advertise=advertise).events.first(event="broker_registered")
    return {"PLAINTEXT": registered["port"], **registered["listener_ports"]}


async def connect(nursery: trio.Nursery, port: int) -> Connection:
    connection = Connection(await trio.open_tcp_stream("127.0.0.1", port), "test")
    nursery.start_soon(connection.receive)
    return connection


async def until_known(cluster: Cluster, broker_id: int, topic: str) -> None:
    cache = cluster.brokers[broker_id].broker.metadata
    assert await cache.until(lambda: topic in cache.topics and cache.topics[topic].led, PATIENCE_S)


def addresses(nodes: list[Any], key: str = "node_id") -> Addresses:
    return {getattr(node, key): (node.host, node.port) for node in nodes}


async def test_each_response_has_the_addresses_of_the_clients_listener(cluster: Cluster, nursery: trio.Nursery) -> None:
    ports = {broker: await start(cluster, broker, f"DOCKER://broker-{broker}") for broker in (1, 2)}
    await cluster.topic("orders", (2, 1))
    await until_known(cluster, 1, "orders")
    batch = record_batch.build([record_batch.Record(value=b"x")])
    data = TopicProduceData(name="orders", partition_data=[PartitionProduceData(index=0, records=memoryview(batch))])
    topic_id = cluster.brokers[1].broker.metadata.topics["orders"].topic_id
    partition = FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=1)
    fetch = FetchRequest(max_wait_ms=0, min_bytes=1, topics=[FetchTopic(topic_id=topic_id, partitions=[partition])])

    for listener, host in (("PLAINTEXT", "127.0.0.1"), ("DOCKER", "broker-{}")):
        expected = {broker: (host.format(broker), ports[broker][listener]) for broker in ports}
        request = (await connect(nursery, ports[1][listener])).request
        assert addresses((await request(METADATA, MetadataRequest(topics=None))).brokers) == expected
        assert (
            addresses(
                (
                    await request(DESCRIBE_CLUSTER, DescribeClusterRequest(include_cluster_authorized_operations=False))
                ).brokers,
                "broker_id",
            )
            == expected
        )
        (found,) = (await request(FIND_COORDINATOR, FindCoordinatorRequest(coordinator_keys=["g"]))).coordinators
        assert (found.host, found.port) == expected[found.node_id]
        produced = await request(PRODUCE, ProduceRequest(acks=1, timeout_ms=1000, topic_data=[data]), 11)
        assert addresses(produced.node_endpoints) == {2: expected[2]}
        assert addresses((await request(FETCH, fetch)).node_endpoints) == {2: expected[2]}


async def test_a_broker_without_the_listener_is_not_listed(cluster: Cluster, nursery: trio.Nursery) -> None:
    ports = await start(cluster, 1, "DOCKER://broker-1")
    await cluster.up(2)
    await cluster.topic("orders", (1,), (2,))
    await until_known(cluster, 1, "orders")
    connection = await connect(nursery, ports["DOCKER"])
    for version, error in ((5, ErrorCode.LEADER_NOT_AVAILABLE), (6, ErrorCode.LISTENER_NOT_FOUND)):
        response = await connection.request(METADATA, MetadataRequest(topics=None), version)
        assert list(addresses(response.brokers)) == [1]
        assert [(partition.leader_id, partition.error_code) for partition in response.topics[0].partitions] == [
            (1, 0),
            (-1, error),
        ]


async def test_a_changed_address_reaches_all_brokers_and_outlives_a_restart(
    cluster: Cluster, nursery: trio.Nursery
) -> None:
    ports = {broker: await start(cluster, broker, "HOST://localhost") for broker in (1, 2)}
    first, second = [await connect(nursery, ports[broker]["HOST"]) for broker in (1, 2)]

    async def advertise(text: str) -> int:
        api, version, request, pick = alter(ConfigResource.BROKER, "2", advertised_listeners=text)
        return int(pick(await second.request(api, request, version)))

    assert await advertise("OTHER://localhost:1") == ErrorCode.INVALID_CONFIG
    assert await advertise("HOST://mapped:32768") == ErrorCode.NONE
    cache = cluster.brokers[1].broker.metadata
    assert await cache.until(lambda: cache.address_of(2, "HOST") == ("mapped", 32768), PATIENCE_S)
    assert addresses((await first.request(METADATA, MetadataRequest(topics=None))).brokers)[2] == ("mapped", 32768)
    assert cache.address_of(2, "PLAINTEXT") == ("127.0.0.1", ports[2]["PLAINTEXT"])

    await cluster.brokers[2].stopped()
    await start(cluster, 2, "HOST://localhost")
    await cluster.brokers[2].events.first(event="config_applied")
    value, stat = await cluster.zk.get(znodes.worker_path(2))
    # Version 0 shows that the registration has never had the old address.
    assert (znodes.Worker.decode(value).address("HOST"), stat.version) == (("mapped", 32768), 0)


async def test_a_stored_address_for_an_unknown_listener_is_reported(cluster: Cluster) -> None:
    stored = znodes.Config({"advertised.listeners": "OTHER://localhost:1"}).encode()
    await cluster.zk.create(znodes.broker_config_path(1), stored, makepath=True)
    await cluster.up(1)
    assert "no listener OTHER" in (await cluster.events.first(event="config_rejected"))["reason"]


@pytest.mark.parametrize(("host", "is_on_loopback"), [("127.0.0.1", True), ("0.0.0.0", False)])
async def test_the_bound_address_decides_whether_unsafe_settings_apply(
    cluster, host: str, is_on_loopback: bool
) -> None:
    broker = cluster.start(1, host=host, advertise="127.0.0.1,DOCKER://host.docker.internal")
    await broker.events.first(event="broker_registered")
    value, _ = await cluster.zk.get(znodes.worker_path(1))
    assert znodes.Worker.decode(value).is_on_loopback == is_on_loopback
