"""What `restart` says that it is waiting for. No cluster starts."""

from brokerdemo.cluster.cluster_state import ClusterState
from brokerdemo.cluster.operations.brokers import _behind
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.model.entities import Partition


def test_kafkas_election_may_need_only_one_of_the_awaited_brokers() -> None:
    key = TopicPartition("orders", 0)
    state = ClusterState(partitions={key: Partition(replicas=(1, 2, 3), isr=(1,), waiting_for=(1, 2))})
    assert _behind(state, 3).endswith("offline until these brokers return: 1, 2")
    state.last_leaders[key] = (1, 10)
    assert _behind(state, 3).endswith("offline until one or more of brokers 1,2 return")
