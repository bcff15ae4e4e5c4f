"""The supervisor's reads of the znodes, against our server and Apache ZooKeeper."""

from unittest import mock

import trio
import trio.testing

from brokerdemo import znodes
from brokerdemo.cluster import cluster_state
from brokerdemo.cluster.coordination_client import CoordinationClient
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.observe.model.entities import Partition
from brokerdemo.topic_partition import TopicPartition
from tests.brokerdemo.broker.conftest import cluster, shared

__all__ = ["cluster", "shared"]


async def test_the_znodes_are_read_again_only_after_a_write(cluster, nursery, monkeypatch):
    monkeypatch.setattr(cluster_state, "read", read := mock.AsyncMock(wraps=cluster_state.read))
    client = CoordinationClient(EventLog())
    nursery.start_soon(client.run, cluster.connect, 10_000)
    await client.session()
    first, second = await client.read(), await client.read()
    assert (read.await_count, second.read_ns > first.read_ns) == (1, True)
    await cluster.zk.create(znodes.topic_path("t"), znodes.Topic("id").encode(), makepath=True)
    assert (await client.read()).topics == ["t"]


async def test_a_read_does_not_undo_the_correction_of_a_concurrent_read(cluster, nursery, monkeypatch):
    log, key = EventLog(), TopicPartition("t", 0)
    client = CoordinationClient(log)
    send_reply, replies = trio.open_memory_channel(0)
    send_began, began = trio.open_memory_channel(0)

    async def read(*_arguments, **_options):
        await send_began.send(None)
        isr = await replies.receive()
        return cluster_state.ClusterState(partitions={key: Partition((1, 2, 3), 1, 0, isr)})

    async def isr_after_reads(*isrs):
        """Begin one read for each ISR, and then let them end in the same order."""
        await cluster.zk.create("/change-", sequence=True)
        async with trio.open_nursery() as reads:
            for _ in isrs:
                reads.start_soon(client.read_or_last_known, 60)
                await began.receive()
            await trio.testing.wait_all_tasks_blocked()
            for isr in isrs:
                await send_reply.send(isr)
                await trio.testing.wait_all_tasks_blocked()
        return log.model.state.partitions[key].isr

    monkeypatch.setattr(cluster_state, "read", read)
    nursery.start_soon(client.run, cluster.connect, 10_000)
    assert await isr_after_reads((1, 2, 3), (1, 2)) == (1, 2, 3)
    assert await isr_after_reads((1, 2)) == (1, 2), "a later read corrects the model"
