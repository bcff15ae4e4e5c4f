"""The cluster's znodes across releases: those of an earlier one are migrated, those of a later one rejected."""

from typing import Any

import pytest

from brokerdemo.broker import znodes
from brokerdemo.broker.migrations import make_parents
from coordination.storage.errors import NewerFormatError

pytestmark = pytest.mark.processes


async def test_the_parents_of_later_releases_are_added(zk: Any) -> None:
    released = ("/workers", "/topics", "/config", "/config/brokers", "/config/topics", "/admin", "/admin/delete_topics")
    for path in released:
        await zk.create(path)
    await zk.create(znodes.MASTER_EPOCH, b'{"version":1,"epoch":7}')
    await make_parents(zk)
    for path in (*znodes.PERSISTENT_PARENTS, znodes.CONFIG_CLUSTER):
        assert await zk.exists(path) is not None, path
    assert (await zk.get(znodes.MASTER_EPOCH))[0] == b'{"version":1,"epoch":7}'


async def test_a_cluster_of_a_later_release_is_rejected(zk: Any) -> None:
    await zk.create(znodes.MASTER_EPOCH, b'{"version":2,"epoch":7}')
    with pytest.raises(NewerFormatError, match=r"/master_epoch has the format version 2, .* up to version 1"):
        await make_parents(zk)
    assert await zk.children("/") == ["master_epoch", "zookeeper"]
