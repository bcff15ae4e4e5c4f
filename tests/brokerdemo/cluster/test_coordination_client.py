"""The supervisor's reads of the znodes, against our server and Apache ZooKeeper."""

from unittest import mock

from brokerdemo import znodes
from brokerdemo.cluster import cluster_state
from brokerdemo.cluster.coordination_client import CoordinationClient
from brokerdemo.cluster.event_log import EventLog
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
