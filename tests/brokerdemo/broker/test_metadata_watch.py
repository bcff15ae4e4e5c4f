"""The metadata watches on a server without recursive watches, such as ZooKeeper 3.5."""

import pytest

import coordination
from brokerdemo.broker import metadata_watch
from brokerdemo.kafka.errors import ErrorCode
from coordination.client.watches import TreeWatch
from tests.brokerdemo.broker.conftest import Cluster
from tests.brokerdemo.broker.test_administration import Client, client  # noqa: F401 - a fixture


async def test_every_partition_keeps_its_own_watch(
    cluster: Cluster,
    client: Client,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    rejected = []

    async def reject(watch: TreeWatch) -> None:
        rejected.append(watch.path)
        raise coordination.UnimplementedError

    monkeypatch.setattr(metadata_watch, "OWN_WATCHES_MAX", 1)
    monkeypatch.setattr(TreeWatch, "_set", reject)
    assert await client.create(("t", 2, 3), ("u", 2, 3)) == [ErrorCode.NONE] * 2
    await client.admin.create_partitions("t", 5)
    await cluster.brokers[3].stopped()
    await client.knows(lambda cache: all(3 not in one.state.isr for one in cache.topics["t"].partitions.values()))
    assert len(rejected) <= 3, "each rejection costs a broker its connection"
