"""What the supervisor says about damaged logs: in `status`, and to the commands that wait because of them.

The brokers find and repair the damage (`broker/replication/log_checker.py`), and report it in the partitions' states.
"""

from collections.abc import Iterable

from brokerdemo.broker.znodes import Repair
from brokerdemo.cluster.cluster_state import ClusterState
from brokerdemo.cluster.replies import DamagedReplica
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.model.cluster_model import ClusterModel
from brokerdemo.observe.statements.conditions import grouped
from brokerdemo.observe.statements.types import PartitionsAre, PartitionState
from brokerdemo.observe.statements.wording import say


def reported(state: ClusterState) -> list[DamagedReplica]:
    """Return the replicas that have reported damage, and have not repaired it yet."""
    return [
        {
            "partition": str(key),
            "broker": broker,
            "offsets": list(damage.offsets),
            # A replica's own report is premature while a member of the ISR may still have the records.
            "repair": (damage.repair if stored.has_unavailable_records else Repair.PENDING).value,
        }
        for key, stored in sorted(state.damaged.items())
        for broker, damage in sorted(stored.damaged.items())
    ]


def undetected(model: ClusterModel) -> list[DamagedReplica]:
    """Return the injected damage that a broker is going to find. Like Kafka, it would not look for it."""
    faults = [] if model.state.is_like_kafka else model.unrepaired()
    logs = ((f.injected["log"], f.log_repair.broker) for f in faults if f.log_repair and not f.log_repair.detected_ns)
    return [
        {"partition": log["partition"], "broker": broker, "offsets": log["offsets"], "repair": "undetected"}
        for log, broker in logs
    ]


def waits_of_moves(state: ClusterState, keys: Iterable[TopicPartition]) -> list[str]:
    """Say which of these partitions' reassignments wait for the repair or the check of a log."""
    waits = grouped((_wait_of_move(state, key), str(key)) for key in keys if key in state.partitions)
    return [say(PartitionsAre(names, *wait)) for wait, names in waits]


def _wait_of_move(state: ClusterState, key: TopicPartition) -> tuple[PartitionState, tuple[int, ...]] | None:
    partition, stored = state.partitions[key], state.damaged.get(key)
    if partition.moving and stored and not stored.has_whole_member:
        return PartitionState.MOVE_AWAITS_REPAIR, tuple(sorted(stored.damaged))
    if key in state.unchecked:
        return PartitionState.MOVE_AWAITS_CHECK, partition.target
    return None
