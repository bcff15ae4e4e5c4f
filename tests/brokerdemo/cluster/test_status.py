"""Tests for which of the controller's scheduled replica moves `status` shows."""

from types import SimpleNamespace

import pytest

from brokerdemo.cluster.cluster_state import ClusterState, Partition, StateFromEvents
from brokerdemo.cluster.operations.status import _replica_moves_due


@pytest.mark.parametrize(
    ("replicas", "is_announced"), [([], False), ([(1,)], False), ([(1, 2), (1, 2)], False), ([(1,), (1,)], True)]
)
def test_a_share_is_announced_only_if_a_replica_will_move(replicas: list[tuple[int, ...]], is_announced: bool) -> None:
    events = StateFromEvents()
    events.listen({"event": "replica_moves_scheduled", "broker": 2, "t_ns": 0, "in_ms": 0, "reason": "broker_joined"})
    state = ClusterState(partitions={("t", n): Partition(held, 1, 0, held) for n, held in enumerate(replicas)})
    assert bool(_replica_moves_due(SimpleNamespace(from_events=events), state)) == is_announced
