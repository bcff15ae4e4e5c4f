"""Tests how `certify` prepares the cluster for a fault."""

import pytest

from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.kafka.client.admin import connected
from brokerdemo.kafka.client.client_config import parse_bootstrap
from brokerdemo.testing.certify.faults import Used
from brokerdemo.testing.certify.placement import kept_off, separate_output_leader

pytestmark = pytest.mark.brokers(n=3, topics={})


@pytest.mark.long
async def test_the_output_leader_is_moved_off_the_input_leader_and_the_coordinator(brokers):
    cluster, output = brokers.aio, TopicPartition("invoices", 0)
    for topic in ("orders", "invoices"):
        await cluster.create_topic(topic, partitions=1)
    coordinator = cluster.leader(*output)
    used = Used(output, coordinator, None, (TopicPartition("orders", 0),), is_output=True)
    async with connected(parse_bootstrap(cluster.bootstrap)) as admin:
        assert await separate_output_leader(cluster, admin, used)
        assert cluster.leader(*output) not in (coordinator, cluster.leader("orders", 0))
        assert not await separate_output_leader(cluster, admin, used)


async def test_a_broker_leaves_the_replicas_unless_that_would_reject_writes(brokers):
    cluster = brokers.aio
    await cluster.create_topic("full", partitions=1)
    await cluster.create_topic("single", partitions=1, rf=1)
    await cluster.create_topic("strict", partitions=1, config={"min.insync.replicas": "3"})
    topics, broker = ["full", "single", "strict"], cluster.leader("single", 0)

    def placement():
        return [(len(cluster.isr(topic, 0)), broker in cluster.isr(topic, 0)) for topic in topics]

    async with connected(parse_bootstrap(cluster.bootstrap)) as admin, kept_off(cluster, admin, broker, topics):
        assert placement() == [(2, False), (1, False), (3, True)]
    assert placement() == [(3, True), (1, True), (3, True)]
