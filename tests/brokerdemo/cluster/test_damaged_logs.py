"""Which reassignments are said to wait for the repair or the check of a log."""

from brokerdemo.broker.znodes import Damage, PartitionState, Repair
from brokerdemo.cluster.cluster_state import ClusterState
from brokerdemo.cluster.damaged_logs import reported, waits_of_moves
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.model.entities import Partition

KEY = TopicPartition("demo", 0)


def test_a_move_that_only_removes_replicas_waits_for_a_check() -> None:
    state = ClusterState(partitions={KEY: Partition((1, 2), 1, 0, (1, 2), removing=(2,))}, unchecked={KEY})
    (wait,) = waits_of_moves(state, [KEY])
    assert wait == "the reassignment of demo/0 removes replicas only once one that stays has checked its log"


def test_records_are_not_unavailable_while_a_member_of_the_isr_is_whole() -> None:
    stored = PartitionState(1, 0, (1,), 1, damaged={2: Damage(((3, 7),), Repair.UNAVAILABLE)})
    state = ClusterState(partitions={KEY: Partition((1, 2, 3), 1, 0, (1,), adding=(3,))}, damaged={KEY: stored})
    assert reported(state) == [{"partition": "demo/0", "broker": 2, "offsets": [(3, 7)], "repair": "pending"}]
    assert waits_of_moves(state, [KEY]) == []
