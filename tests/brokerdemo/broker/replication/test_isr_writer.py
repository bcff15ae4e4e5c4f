"""The ISR writer, against a real coordination server. `tests/simulation` tests its retries."""

from dataclasses import replace

import pytest
import trio

from brokerdemo.broker import znodes
from brokerdemo.broker.core.replication.partition import IsrChange
from tests.brokerdemo.broker.conftest import Cluster


async def recreate(cluster: Cluster) -> None:
    since = len(cluster.events.heard)
    await cluster.zk.create(znodes.delete_topic_path("t"))
    await cluster.events.first(since, event="topic_deleted")
    await cluster.topic("t", (2,))


@pytest.mark.parametrize("delayed_call", ["exists", "multi"])
async def test_a_delayed_write_does_not_match_a_recreated_topic(cluster: Cluster, monkeypatch, delayed_call) -> None:
    await cluster.up(1)
    await cluster.up(2)  # not the controller
    await cluster.topic("t", (2,))
    await recreate(cluster)  # from now on, each new topic has the same versions
    manager = cluster.brokers[2].broker.replicas
    await manager.metadata.until(lambda: manager.metadata.topics["t"].version == 1, 20)
    replica, writer = manager.replicas["t", 0], manager.isr_writer
    call, is_delayed, is_recreated = getattr(writer._zk, delayed_call), trio.Event(), trio.Event()

    async def delayed(argument):
        if argument == znodes.TOPICS or delayed_call == "multi":
            is_delayed.set()
            await is_recreated.wait()
        return await call(argument)

    monkeypatch.setattr(writer._zk, delayed_call, delayed)
    answered = trio.Event()
    monkeypatch.setattr(type(replica.partition), "isr_not_written", lambda *_: answered.set())
    monkeypatch.setattr(type(replica.partition), "isr_written", lambda *_: answered.set())
    writer.write(replica, IsrChange(replace(replica.partition.state, leader_epoch=99), 0))
    await is_delayed.wait()
    await recreate(cluster)
    recreated = await cluster.state("t", 0)
    is_recreated.set()
    await answered.wait()
    assert await cluster.state("t", 0) == recreated


async def test_writes_for_an_outdated_assignment_fail_together(cluster: Cluster, monkeypatch) -> None:
    await cluster.up(1)
    await cluster.up(2)
    await cluster.topic("t", (2,), (2,), (2,))
    manager = cluster.brokers[2].broker.replicas
    replicas, writer = [manager.replicas["t", number] for number in range(3)], manager.isr_writer
    multi, multis, reloaded = writer._zk.multi, [], trio.Semaphore(0)

    async def after_a_new_assignment(operations):
        multis.append(operations)
        value, _ = await cluster.zk.get(znodes.topic_path("t"))
        await cluster.zk.set(znodes.topic_path("t"), value)
        return await multi(operations)

    monkeypatch.setattr(writer._zk, "multi", after_a_new_assignment)
    monkeypatch.setattr(manager, "become_leader_or_follower", lambda *_: reloaded.release())
    for replica in replicas:
        writer.write(replica, IsrChange(replace(replica.partition.state, leader_epoch=99), replica.partition.version))
    for _ in replicas:
        await reloaded.acquire()
    assert len(multis) == 1
