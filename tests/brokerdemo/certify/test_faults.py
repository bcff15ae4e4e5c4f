"""Tests how `certify` prepares the cluster for a fault."""

import pytest

from brokerdemo.certify.faults import Used, separate_output_leader
from brokerdemo.judge.records import SentBatch


@pytest.mark.long
@pytest.mark.brokers(n=3, topics={})
async def test_the_output_leader_is_moved_off_the_input_leader_and_the_coordinator(brokers):
    cluster, output = brokers.aio, ("invoices", 0)
    for topic in ("orders", "invoices"):
        await cluster.create_topic(topic, partitions=1)
    coordinator = cluster.leader(*output)
    used = Used(output, coordinator, SentBatch(output, "shop", -1, {}, []), (("orders", 0),))
    assert await separate_output_leader(cluster, used)
    assert cluster.leader(*output) not in (coordinator, cluster.leader("orders", 0))
    assert not await separate_output_leader(cluster, used)
