"""A drain lowers the prober's replication factor only as far as the users' topics allow."""

import pytest

from brokerdemo.broker.znodes import Worker
from brokerdemo.cluster.cluster_state import ClusterState, Registration
from brokerdemo.cluster.operations.drain import _fewer_prober_replicas, _prober_replicas_min
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.model.entities import Partition

PROBED = TopicPartition("__prober", 0)


@pytest.mark.parametrize(
    ("replicas", "live_at_first", "live_later", "of_prober"),
    [
        ((1, 2, 3), [1, 2, 3, 4, 5], [3, 5], None),
        ((1, 2, 3), [1, 2, 3, 4, 5], [1, 3, 5], None),
        ((1, 3), [1, 2, 3, 4], [1, 3, 4], (1, 4)),
        ((1, 2, 4), [1, 2, 3], [1, 2, 3], (1, 2)),
    ],
)
def test_brokers_that_are_down_during_a_drain(replicas, live_at_first, live_later, of_prober):
    partitions = {PROBED: Partition((1, 2, 3)), TopicPartition("t", 0): Partition(replicas)}
    first, later = (
        ClusterState(workers=dict.fromkeys(live, Registration(Worker("h", 1, "", "", ""), 7)), partitions=partitions)
        for live in (live_at_first, live_later)
    )
    drained = frozenset([3])
    assert _fewer_prober_replicas(later, drained, _prober_replicas_min(first, drained)).get(PROBED) == of_prober
