"""What a controller reads between the loss of a broker and the elections for its partitions."""

from typing import Any

import pytest
import trio

import coordination
from brokerdemo.broker import znodes
from brokerdemo.broker.controller import controller_loop
from brokerdemo.broker.metadata.controller_context import ControllerContext
from brokerdemo.broker.znodes import PartitionState
from tests.brokerdemo.broker.conftest import Cluster


@pytest.fixture
async def reads(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Start four brokers, of which 1 is the controller. Count the events before each read of /workers."""
    monkeypatch.setattr(controller_loop, "METADATA_WITHIN_S", 2)  # for a busy machine
    await cluster.up(1)
    await cluster.events.first(event="controller_elected")
    await cluster.up(2, 3, 4)
    await cluster.topic("t", (1, 2, 3), (2, 3, 1))
    for running in cluster.brokers.values():
        assert await running.broker.metadata.until(
            lambda m=running.broker.metadata: "t" in m.topics and m.topics["t"].led, 20
        )
    await until_idle(cluster)
    positions, read_workers = list[int](), ControllerContext.read_workers

    async def recorded(context: ControllerContext) -> None:
        positions.append(len(cluster.events.heard))
        await read_workers(context)

    monkeypatch.setattr(ControllerContext, "read_workers", recorded)
    return positions


async def until_idle(cluster: Cluster) -> None:
    """Wait until the controller has handled all changes so far. It handles a new topic after them."""
    await cluster.topic("barrier", (3,))


async def crash(cluster: Cluster, broker_id: int) -> int:
    """Stop a broker without a controlled shutdown, and return the index of the event that reports the elections."""
    since = len(cluster.events.heard)
    cluster.brokers[broker_id].broker.replicas.replicas.clear()  # so that it has no leaderships to hand over
    await cluster.brokers[broker_id].stopped()
    await cluster.becomes("t", 0, lambda state: broker_id not in state.isr)
    written = await cluster.events.first(since, event="assignment_written")
    return cluster.events.heard.index(written)


async def test_a_new_controller_elects_before_it_reads_and_then_reads_everything(cluster: Cluster, reads) -> None:
    written_at = await crash(cluster, 1)
    state = await cluster.state("t", 0)
    assert (state.leader, state.isr, state.controller_epoch) == (2, (2, 3), 2)
    before = [event["event"] for event in cluster.events.heard[:written_at]]
    assert {"broker_lost", "replica_moves_scheduled"} <= set(before)
    await cluster.topic("later", (2, 3))
    assert min(reads) > written_at


async def test_a_running_controller_reads_no_registration_when_a_broker_leaves(cluster: Cluster, reads) -> None:
    await crash(cluster, 2)
    assert reads == []


async def test_a_new_controller_reads_the_znodes_if_its_metadata_is_behind(
    cluster: Cluster, reads, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Broker 2 has left the ISR, and no broker has read that. An election from its metadata would choose broker 2."""
    monkeypatch.setattr(controller_loop, "METADATA_WITHIN_S", 0.01)

    async def never_answered(*_: Any) -> None:
        await trio.sleep_forever()

    monkeypatch.setattr(coordination.Client, "get_many", never_answered)
    old = await cluster.state("t", 0)
    epochs = {broker: old.broker_epochs[broker] for broker in (1, 3)}
    shrunk = PartitionState(1, old.leader_epoch, (1, 3), old.controller_epoch, epochs, old.topic_id)
    await cluster.zk.set(znodes.state_path("t", 0), shrunk.encode())
    since = len(cluster.events.heard)
    written_at = await crash(cluster, 1)
    assert (await cluster.state("t", 0)).isr == (3,)
    assert min(reads) < written_at
    assert len(cluster.events.all(since, event="assignment_planned")) == 1, "no plan was rejected"
