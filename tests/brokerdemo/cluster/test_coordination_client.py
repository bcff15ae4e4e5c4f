"""The supervisor's reads of the znodes, against our server and Apache ZooKeeper."""

from unittest import mock

import pytest
import trio
import trio.testing

from brokerdemo.broker import znodes
from brokerdemo.cluster import cluster_state
from brokerdemo.cluster.coordination_client import CoordinationClient
from brokerdemo.cluster.event_log import EventLog
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.model.entities import Partition
from tests.brokerdemo.broker.conftest import cluster, shared

__all__ = ["cluster", "shared"]


async def test_the_znodes_are_read_again_only_after_a_write(cluster, nursery, monkeypatch):
    monkeypatch.setattr(cluster_state, "read", read := mock.AsyncMock(wraps=cluster_state.read))
    client = CoordinationClient(EventLog())
    nursery.start_soon(client.run, cluster.connect, 10_000)
    await client.session()
    first, second = await client.read(), await client.read()
    assert read.await_count == 1
    assert second.read_ns > first.read_ns
    await cluster.zk.create(znodes.topic_path("t"), znodes.Topic("id").encode(), makepath=True)
    assert (await client.read()).topics == ["t"]


class SlowReads:
    """Replaces `cluster_state.read`. Each read waits until `finish` gives it the ISR that it has found."""

    KEY = TopicPartition("t", 0)

    def __init__(self):
        self.count = 0
        self._send_began, self.began = trio.open_memory_channel(10)
        self._send_isr, self._isrs = trio.open_memory_channel(0)

    async def __call__(self, _zk, after_read, **_options):
        self.count, self.after_read = self.count + 1, after_read
        self._send_began.send_nowait(None)
        isr = await self._isrs.receive()
        return cluster_state.ClusterState(partitions={self.KEY: Partition((1, 2, 3), 1, 0, isr)})

    async def finish(self, isr):
        await self._send_isr.send(isr)


@pytest.fixture
async def slow(cluster, nursery, monkeypatch):
    monkeypatch.setattr(cluster_state, "read", reads := SlowReads())
    reads.log = EventLog()
    reads.client = CoordinationClient(reads.log)
    nursery.start_soon(reads.client.run, cluster.connect, 10_000)
    return reads


async def second_caller_waits(client):
    """Wait until the `sync` of a caller that has just started was answered."""
    await trio.testing.wait_all_tasks_blocked()
    await (await client.session()).sync()
    await trio.testing.wait_all_tasks_blocked()


async def test_a_read_after_a_write_follows_the_read_in_progress(cluster, slow):
    async with trio.open_nursery() as callers:
        callers.start_soon(slow.client.read_or_last_known, 60)
        await slow.began.receive()
        await cluster.zk.create("/change")
        callers.start_soon(slow.client.read_or_last_known, 60)
        await second_caller_waits(slow.client)
        assert slow.count == 1, "concurrent reads could undo each other's corrections"
        await slow.finish((1, 2, 3))
        await slow.finish((1, 2))
    assert slow.log.model.state.partitions[slow.KEY].isr == (1, 2)


async def test_concurrent_callers_share_a_read_and_wait_while_it_gets_replies(slow):
    is_fresh = []

    async def call():
        is_fresh.append((await slow.client.read_or_last_known(60))[1])

    async with trio.open_nursery() as callers:
        callers.start_soon(call)
        await slow.began.receive()
        callers.start_soon(call)
        await second_caller_waits(slow.client)
        replied_s = trio.current_time()
        slow.after_read()
        assert [scope.deadline >= replied_s + 60 for scope in slow.client._patience] == [True, True]
        await slow.finish((1, 2, 3))
    assert slow.count == 1
    assert is_fresh == [True, True]
