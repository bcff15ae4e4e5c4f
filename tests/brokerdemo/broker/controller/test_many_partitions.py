"""Failover and restart with a topic that is large enough for batched reads and writes."""

from collections.abc import Sequence
from typing import Any

import pytest

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.controller import controller_loop
from brokerdemo.broker.core.controller import controller
from tests.brokerdemo.broker.conftest import Cluster

PARTITIONS = 40


@pytest.fixture(autouse=True)
def low_thresholds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(controller, "FEW_PARTITIONS", 10)
    monkeypatch.setattr(controller_loop, "FEW_PARTITIONS", 10)


async def without_broker_2(cluster: Cluster) -> int:
    """Start brokers 1, the controller, and 2, which leads half of a topic, and then remove broker 2.

    Return the index of the first event after the creation of the topic.
    """
    await cluster.up(1)
    await cluster.events.first(event="controller_elected")
    await cluster.up(2)
    await cluster.topic("t", *[(1, 2), (2, 1)] * (PARTITIONS // 2))
    since = len(cluster.events.heard)
    cluster.brokers[2].broker.replicas.replicas.clear()  # so that it stops without handing over its leaderships
    await cluster.brokers[2].stopped()
    for name in ("leader_started", "isr_applied"):
        await cluster.events.until(lambda name=name: len(cluster.events.all(since, event=name)) == PARTITIONS // 2)
    return since


async def test_the_controller_leads_its_new_partitions_before_it_writes_more(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(controller_loop, "APPLY_WITHIN_S", 60)
    sent_at, multi = list[int](), coordination.Client.multi

    async def recorded(zk: coordination.Client, operations: Sequence[Any]) -> Any:
        if operations[0].path == znodes.MASTER_EPOCH:
            sent_at.append(len(cluster.events.heard))
        return await multi(zk, operations)

    monkeypatch.setattr(coordination.Client, "multi", recorded)
    since = await without_broker_2(cluster)
    # The order of the events proves nothing: the broker's watch may deliver new states before the multi's reply.
    names = [event["event"] for event in cluster.events.heard]
    started = [names[since:index].count("leader_started") for index in sent_at if index > since]
    assert started[:2] == [0, PARTITIONS // 2]


@pytest.mark.parametrize("has_conflict", [False, True])
async def test_a_restarted_broker_joins_many_isrs_with_few_multis(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, has_conflict: bool
) -> None:
    await without_broker_2(cluster)
    sizes, multi = list[int](), coordination.Client.multi

    async def counted(zk: coordination.Client, operations: Sequence[Any]) -> Any:
        if operations[0].path == znodes.topic_path("t"):
            sizes.append(len(operations))
            if has_conflict and len(sizes) == 1:  # somebody else writes one of the states first
                await cluster.zk.set(operations[-1].path, (await cluster.zk.get(operations[-1].path))[0])
        return await multi(zk, operations)

    monkeypatch.setattr(coordination.Client, "multi", counted)
    await cluster.up(2)
    for partition in range(PARTITIONS):
        await cluster.becomes("t", partition, lambda state: len(state.isr) == 2)
    assert sizes[0] > 3, "two checks and more than one state"
    assert has_conflict or len(sizes) < 10
