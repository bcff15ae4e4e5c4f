"""Clients see the same of a controlled shutdown on Apache Kafka 4 and with `--like-kafka`."""

import asyncio
import time
from contextlib import suppress

import pytest
from aiokafka import AIOKafkaConsumer, TopicPartition

from brokerdemo.kafka.api.fetch import FETCH, FetchPartition, FetchRequest, FetchTopic
from brokerdemo.kafka.api.metadata import METADATA, MetadataRequest
from brokerdemo.kafka.errors import ErrorCode
from coordination.testing import apache
from tests.peers import group_requests
from tests.peers.failover_table import Step
from tests.peers.group_requests import ORDERS, Client, commit, fetch, find

ALL_TOPICS = METADATA, MetadataRequest(topics=None)
ORDERS_WITHOUT_EPOCH = FetchTopic(
    topic=ORDERS, partitions=[FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=1)]
)
READ_ORDERS = FETCH, FetchRequest(max_wait_ms=0, min_bytes=1, topics=[ORDERS_WITHOUT_EPOCH])


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "start",
    [
        pytest.param(group_requests.like_kafka, marks=pytest.mark.long),
        pytest.param(group_requests.apache_kafka, marks=pytest.mark.peers),
    ],
)
def test_a_stopping_coordinator_rejects_its_clients_before_it_leaves_and_aiokafka_resets(start) -> None:
    if start is group_requests.apache_kafka and (reason := apache.why_unavailable()):
        pytest.skip(reason)
    with start() as cluster:
        asyncio.run(_shut_down_coordinator(Client(cluster)))


async def _shut_down_coordinator(client: Client) -> None:
    stopping, other, partition = client.coordinator, client.others[0], TopicPartition(ORDERS, 0)
    async with AIOKafkaConsumer(
        bootstrap_servers=client.cluster.bootstrap, group_id="shop", enable_auto_commit=False
    ) as consumer:
        client.ask(commit("shop"))
        assert await consumer.committed(partition) == 5

        stopped = asyncio.get_running_loop().run_in_executor(None, client.cluster.apply, Step("stop", stopping))
        client.until(fetch("shop"), lambda response: response.error_code == ErrorCode.NOT_COORDINATOR, 7)
        moved_s = time.monotonic()
        assert await consumer.committed(partition) is None, "aiokafka has lost the offset"

    def has_handed_over(metadata) -> bool:
        return all(stopping not in led.isr_nodes for topic in metadata.topics for led in topic.partitions)

    assert stopping in {broker.node_id for broker in client.until(ALL_TOPICS, has_handed_over).brokers}
    assert client.ask(commit("shop")).topics[0].partitions[0].error_code == ErrorCode.NOT_COORDINATOR
    errors = [client.ask(READ_ORDERS, version).responses[0].partitions[0].error_code for version in (10, 11)]
    assert errors == [ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.NONE], "from version 11 on, it serves as a follower"
    successor = client.ask(find("shop"), 3).node_id
    assert successor in client.others
    with suppress(ConnectionError):
        client.until(ALL_TOPICS, lambda _: False)
    assert time.monotonic() - moved_s > 1
    client.until(ALL_TOPICS, lambda metadata: stopping not in {broker.node_id for broker in metadata.brokers}, at=other)
    fetched = client.until(fetch("shop"), lambda response: not response.error_code, 7, at=successor)
    assert fetched.topics[0].partitions[0].committed_offset == 5
    await stopped
