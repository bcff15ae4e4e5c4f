"""What can be done about an outage: the processes to repair, and the moves that the controller has announced."""

from collections.abc import Collection, Mapping

from brokerdemo.common.internal_topics import PROBER_TOPIC
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.model.entities import NO_LEADER, Partition, Process, ScheduledMoves
from brokerdemo.observe.model.outages import Cause, can_copy
from brokerdemo.observe.model.state import State
lazy from brokerdemo.faults.kinds import LoseDisk


def to_repair(state: State, key: TopicPartition, cause: Cause) -> tuple[int | str, ...]:
    """Return the broken brokers that a partition in an outage needs, and the voters with an active fault."""
    needed = _needed_brokers(state, key, cause)
    down = sorted(broker for broker in set(needed) - state.removed if not state.broker(broker).is_running)
    # A fault of a link is healed at its target, even if the needed broker is the other end.
    faulty = [fault["target"] for broker in needed for fault in state.faults.of(broker)]
    # Every partition needs the coordination service, but not its link to some other broker.
    faulty += [name for name in state.voters() for fault in state.faults.of(name) if fault["target"] == name]
    return tuple(dict.fromkeys([*down, *faulty]))


def _needed_brokers(state: State, key: TopicPartition, cause: Cause) -> Collection[int]:
    """Return the brokers on which the end of a partition's outage depends, whether they are broken or not.

    In the examples, the replicas are on brokers 1, 2 and 3, broker 1 leads, and `min.insync.replicas` is 2.
    """
    partition = state.partitions[key]
    if cause is Cause.NO_LEADER:
        # Example: broker 1 has died as the only member of the ISR. No other can be elected.
        # An external cluster does not say for whom a partition waits.
        return partition.waiting_for or partition.isr

    healthy = {b for b in partition.replicas if state.broker(b).state == "live" and not state.is_isolated(b)}
    if partition.leader not in healthy:
        # Example: broker 1 is paused. Its session expires, and broker 2 takes over without any repair. A fenced leader
        # is different: behind a slow link to the coordination service, it can keep its session.
        is_replaceable = healthy.intersection(partition.isr) and not state.broker(partition.leader).is_fenced
        return () if is_replaceable else partition.isr
    if cause is Cause.CUT_FROM_CLIENTS:
        return [partition.leader]  # it keeps its session, so nobody replaces it
    if cause is Cause.STALLED:
        return partition.isr  # a write waits for each of them, and the state does not show which is slow

    if sum(can_copy(state, partition, broker) for broker in healthy) >= state.settings.min_isr(key, partition):
        # Example: the ISR is only broker 1, and broker 2 is dead. Broker 3 is about to join, so 2 is not needed.
        return [broker for broker in partition.replicas if broker not in partition.isr and broker in healthy]
    # Example: broker 2 is dead, and broker 3 is paused.
    return partition.replicas


def harmful_leaders(state: State, last_leaders: Mapping[TopicPartition, tuple[int, int]]) -> dict[int, set[int]]:
    """Return the brokers whose election would make other replicas delete records, each with those other replicas.

    Kafka 4 elects a partition's last leader whatever it has lost. `last_leaders` has that broker for each partition,
    and the broker epoch that it led in.
    """
    harmful: dict[int, set[int]] = {}
    for key, (leader, epoch) in last_leaders.items():
        partition = state.partitions.get(key)
        if partition is None or key.topic == PROBER_TOPIC or not (loss := _loss_since(state, leader, epoch)):
            continue
        has_live_member = any(state.broker(member).state == "live" for member in partition.isr)
        if partition.leader == NO_LEADER or (partition.leader == leader and not has_live_member):
            others = set(partition.replicas) - state.removed - {leader}
            if richer := {b for b in others if _loss_since(state, b, _latest_epoch(state, b)) < loss}:
                harmful.setdefault(leader, set()).update(richer)
    return harmful


def _latest_epoch(state: State, broker: int) -> int:
    """Return the epoch of a broker's last registration. It may have copied again whatever it had lost before."""
    registration = state.own_registrations.get(broker)
    return 0 if registration is None else registration.epoch


def _loss_since(state: State, broker: int, broker_epoch: int) -> int:
    """Rank what `kill` has deleted of a broker's data since an epoch: 0 nothing, 1 unsynced writes, 2 everything."""
    damage = state.damages.get(broker)
    if damage is None or damage.broker_epoch < broker_epoch:
        return 0
    return 2 if damage.kind == LoseDisk.key else 1


def _spare_brokers(state: State, partition: Partition) -> int:
    """Count the registered brokers to which a replica of this partition could move."""
    return sum(info.is_registered and broker not in partition.replicas for broker, info in state.brokers.items())


def moves_due(state: State) -> dict[int, ScheduledMoves]:
    """Return the announced replica moves by broker, except those that have become needless or impossible."""
    due: dict[int, ScheduledMoves] = {}
    moving_first: set[int] = set()  # their replicas take the spare brokers
    for broker, moves in sorted(state.scheduled_moves.items(), key=lambda item: item[1].due_ns):
        if moves.reason != "broker_lost":
            due[broker] = moves
        elif not state.broker(broker).is_registered and _can_move_from(state, broker, moving_first):
            due[broker] = moves
            moving_first.add(broker)
    return dict(sorted(due.items()))


def _can_move_from(state: State, lost: int, moving_first: set[int]) -> bool:
    """Return True if some replica of a lost broker may move, and has a leader to copy from and a broker to move to.

    Example: of four brokers, 1 and then 2 are lost. A partition on 1, 2 and 3 has one spare broker, and the
    replica of broker 1 takes it.
    """
    led = ((key, partition) for key, partition in state.partitions.items() if partition.leader != NO_LEADER)
    held = (partition for key, partition in led if lost in partition.target and state.settings.may_move(key.topic))
    return any(
        _spare_brokers(state, partition) > len(moving_first.intersection(partition.target)) for partition in held
    )


def timers(state: State, now_ns: int) -> dict[int, ScheduledMoves]:
    """Return the announced replica moves that are still ahead, provided that a controller can carry them out."""
    voters = state.voters()
    # No voters are known if the coordination service is external. Then only `is_connected` shows that it works.
    has_quorum = not voters or 2 * sum(state.servers[name].process is Process.RUNNING for name in voters) > len(voters)
    if state.phase == "stopping" or not (state.has_live_controller and state.is_connected and has_quorum):
        return {}
    return {broker: moves for broker, moves in moves_due(state).items() if moves.due_ns > now_ns}


def refilled_ns(state: State, key: TopicPartition, scheduled: dict[int, ScheduledMoves]) -> int | None:
    """Return when the `scheduled` moves begin that bring a partition's ISR up to its minimum; None if they do not."""
    partition = state.partitions[key]
    lost = [broker for broker in partition.replicas if not state.broker(broker).is_registered]
    lacking = state.settings.min_isr(key, partition) - (len(partition.replicas) - len(lost))
    if lacking <= 0:
        return None  # enough replicas are on registered brokers, and only have to catch up
    # Each lacking replica needs the timer of one lost broker, and a spare broker to move to.
    due_ns = sorted(scheduled[broker].due_ns for broker in lost if broker in scheduled)
    if len(due_ns) < lacking or _spare_brokers(state, partition) < lacking:
        return None
    return due_ns[lacking - 1]
