"""Brokers in this process give the responses to requests of groups and offsets that were recorded on Apache Kafka 4."""

import trio

from brokerdemo.broker import znodes
from brokerdemo.broker.config.config_znodes import change_config
from brokerdemo.common.internal_topics import OFFSETS_TOPIC
from brokerdemo.kafka.client.connection import Connection
from brokerdemo.kafka.errors import ErrorCode
from tests.brokerdemo.broker.conftest import Cluster
from tests.peers import failovers, group_requests
from tests.peers.failover_table import BROKERS


async def test_like_kafka_gives_the_recorded_responses(cluster: Cluster) -> None:
    await cluster.up(*BROKERS, like_kafka=True, kafka_version=4, session_timeout_ms=30_000)
    await cluster.events.first(event="controller_elected")
    await change_config(cluster.zk, znodes.CONFIG_CLUSTER, lambda _: dict(group_requests.SETTINGS))
    for broker in BROKERS:
        await cluster.events.until(lambda broker=broker: _has_settings(cluster, broker))
    ports = (cluster.events.all(event="broker_registered", broker=broker)[0]["port"] for broker in BROKERS)
    brokers = failovers.Cluster(",".join(f"127.0.0.1:{port}" for port in ports), lambda step: None)
    client = await trio.to_thread.run_sync(lambda: group_requests.Client(brokers, sends_all_versions=False))
    await trio.to_thread.run_sync(group_requests.while_healthy, client)
    assert client.responses.keys() == {case for case in group_requests.recorded() if "dead follower" not in case}
    group_requests.assert_as_recorded(client.responses)


def _has_settings(cluster: Cluster, broker: int) -> bool:
    return bool(cluster.brokers[broker].broker._live.znodes.get(znodes.CONFIG_CLUSTER))


async def test_by_default_an_error_of_offset_fetch_is_in_each_partition(cluster, nursery) -> None:
    """aiokafka reads no other error, and would reset its position."""
    await cluster.up(1, 2)
    await cluster.topic(OFFSETS_TOPIC, (2,))
    port = cluster.events.all(event="broker_registered", broker=1)[0]["port"]
    connection = Connection(await trio.open_tcp_stream("127.0.0.1", port), "shop")
    nursery.start_soon(connection.receive)
    response = await connection.request(*group_requests.fetch("shop"), 3)
    await connection.close()
    assert response.error_code == response.topics[0].partitions[0].error_code == ErrorCode.NOT_COORDINATOR
