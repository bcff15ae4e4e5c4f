"""What can be done about an outage: the processes to repair, and the moves that the controller has announced."""

from collections.abc import Collection

from brokerdemo.observe.model.entities import Process, ScheduledMoves
from brokerdemo.observe.model.outages import Cause, can_copy
from brokerdemo.observe.model.state import State
from brokerdemo.topic_partition import TopicPartition


def to_repair(state: State, key: TopicPartition, cause: Cause) -> tuple[int | str, ...]:
    """Return the broken processes that a partition in an outage depends on; none if enough others are healthy."""
    partition, voters = state.partitions[key], state.voters()
    healthy = {b for b in partition.replicas if state.broker(b).state == "live" and not state.is_isolated(b)}
    needed: Collection[int] = partition.replicas
    if cause is Cause.NO_LEADER:
        needed = partition.waiting_for or partition.isr
    elif partition.leader not in healthy:
        is_replaceable = healthy.intersection(partition.isr) and not state.broker(partition.leader).is_fenced
        needed = () if is_replaceable else partition.isr
    elif cause is Cause.CUT_FROM_CLIENTS:
        needed = [partition.leader]
    elif cause is Cause.STALLED:
        needed = partition.isr
    elif sum(can_copy(state, partition, broker) for broker in healthy) >= state.min_isr(key, partition):
        needed = [broker for broker in partition.replicas if broker not in partition.isr and broker in healthy]
    down = sorted(broker for broker in set(needed) - state.removed if not state.broker(broker).is_running)
    processes: list[int | str] = [*needed, *voters]
    faulty = [f["target"] for one in processes for f in state.faults_of(one) if one in needed or f["target"] == one]
    return tuple(dict.fromkeys([*down, *faulty]))


def timers(state: State, now_ns: int) -> dict[int, ScheduledMoves]:
    """Return the announced replica moves that are still ahead, provided that a controller can carry them out."""
    voters = state.voters()
    has_quorum = not voters or 2 * sum(state.servers[name].process is Process.RUNNING for name in voters) > len(voters)
    if state.phase == "stopping" or not (state.has_live_controller and state.is_connected and has_quorum):
        return {}
    return {broker: moves for broker, moves in state.moves_due().items() if moves.due_ns > now_ns}


def refilled_ns(state: State, key: TopicPartition, scheduled: dict[int, ScheduledMoves]) -> int | None:
    """Return when the `scheduled` moves begin that bring a partition's ISR up to its minimum; None if they do not."""
    partition = state.partitions[key]
    lacking = state.min_isr(key, partition) - sum(state.broker(broker).is_registered for broker in partition.replicas)
    due = sorted(
        scheduled[b].due_ns for b in partition.replicas if b in scheduled and not state.broker(b).is_registered
    )
    return due[lacking - 1] if 0 < lacking <= min(len(due), state.spare_brokers(partition)) else None
