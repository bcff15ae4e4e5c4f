"""`reassign apply` succeeds only if the partitions end up as planned."""

from types import SimpleNamespace

import pytest
import trio
from trio.testing import MockClock

from brokerdemo.cli import reassign
from brokerdemo.common.errors import ClusterError


def confirm(*successive_replicas):
    """Confirm a move to 1,2,4 with a broker whose metadata has these replicas, and then keeps the last."""
    remaining = list(successive_replicas)

    async def cluster():
        replicas = remaining.pop(0) if len(remaining) > 1 else remaining[0]
        return None, {("demo", 0): SimpleNamespace(replica_nodes=replicas)}

    admin = SimpleNamespace(cluster=cluster)
    trio.run(reassign._confirm, admin, {("demo", 0): [1, 2, 4]}, clock=MockClock(autojump_threshold=0))
    return remaining


def test_a_cancelled_move_is_no_success():
    with pytest.raises(ClusterError, match="cancelled") as caught:
        confirm([1, 2, 3])
    assert caught.value.why == "demo/0 has the replicas 1,2,3, not 1,2,4"


def test_metadata_that_lags_behind_is_no_failure():
    assert confirm([1, 2, 4, 3], [1, 2, 4, 3], [1, 2, 4]) == [[1, 2, 4]]
