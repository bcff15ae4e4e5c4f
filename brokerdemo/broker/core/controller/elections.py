"""Partition leader election: computes the next leader and ISR from the persisted state and the live brokers.

    the ISR has                                   result
    a live member that has not restarted          the leader stays, or the first such member takes over
    a restarted member that provably has its log  the first such member leads, with an ISR of one
    restarted members that may have lost data     no leader until `log_recovery` has found the most complete log
    no live member                                no leader; the ISR is unchanged and the partition is offline

In the last two cases an unclean election does not wait for dead brokers: the best live replica leads, and the records
that it lacks are lost. With `--like-kafka`, `eligible_leaders.py` replaces all cases but the first.

A live leader is replaced only by a handover: the state first names its possible successors, and the one that the leader
reports as ready is elected (`replication/handover.py`). With `--like-kafka`, the best successor is elected at once.

Invariants:

* Except after an unclean election, the leader is live and has every acknowledged record that any in-sync replica has.
* An election that may lose committed records stores its leader epoch as `loss_epoch`.
* The leader epoch rises by exactly one with each election, and when a move takes an old replica out of the ISR. A
  partition that only loses a follower keeps it (KAFKA-15021), so its clients and its other followers notice nothing.
  A topic whose logs are synced is the exception.
* The ISR is never empty. The controller only removes members; the leader adds them once they have caught up.
* A member whose broker epoch has changed since it joined the ISR is removed, because it may have lost records.
* A broker that is shutting down leads no partition that another in-sync replica could lead.
* A replica that has reported damage is in the ISR only if no member is whole.

Kafka counterpart: PartitionLeaderElectionAlgorithms and PartitionStateMachine.
"""

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from dataclasses import replace

from brokerdemo.broker.core.controller import log_recovery
from brokerdemo.broker.znodes import NEVER_A_MEMBER, NO_LEADER, Handover, PartitionState, Repair, ReplicaAssignment


def first_state(
    assignment: ReplicaAssignment,
    live: Mapping[int, int],
    *,
    controller_epoch: int,
    leader_epoch: int = 0,
    topic_id: str = "",
) -> PartitionState | None:
    """Return the initial state of a new partition, led by its first live replica; None if no replica is live."""
    isr = tuple(b for b in assignment.replicas if b in live)
    if not isr:
        return None
    epochs, absent = {b: live[b] for b in isr}, {b: NEVER_A_MEMBER for b in assignment.replicas if b not in live}
    return PartitionState(isr[0], leader_epoch, isr, controller_epoch, epochs, topic_id, former_isr=absent)


def is_at_rest(assignment: ReplicaAssignment, state: PartitionState, live: Mapping[int, int]) -> bool:
    """Return True if no election is needed: the preferred replica leads and no ISR member has died or restarted.

    This is a fast check that lets the controller skip `next_state` for most partitions.
    """
    return (
        state.leader == assignment.replicas[0]
        and not assignment.moving
        and not state.elr
        and state.handover is None
        and not (state.damaged or state.checked)
        and state.broker_epochs.keys() == set(state.isr)
        and state.broker_epochs.keys() <= set(assignment.replicas)
        and state.broker_epochs.items() <= live.items()
    )


def preferring_a_follower(assignment: ReplicaAssignment, state: PartitionState, resigning: int) -> ReplicaAssignment:
    """Return the assignment under which a preferred election makes the `resigning` broker a follower."""
    successors = sorted(set(state.isr) - {resigning}, key=lambda broker: broker != state.leader)
    ordered = sorted(assignment.replicas, key=lambda broker: broker not in successors[:1])
    return replace(assignment, replicas=tuple(ordered))


def next_state(
    assignment: ReplicaAssignment,
    state: PartitionState,
    live: Mapping[int, int],
    *,
    controller_epoch: int,
    return_to_preferred: bool,
    stopping: AbstractSet[int] = frozenset(),
    intact_since: Mapping[int, int] = frozendict(),
    unclean: bool = False,
    forced: bool = False,
    is_internal: bool = False,
    waits_for_handover: bool = True,
    dates_isr_changes: bool = False,
) -> PartitionState | None:
    """Return the partition's next state, or None if it needs no change.

    Call it again with the persisted result until it returns None.

    Args:
        live: The broker epoch of each live broker.
        return_to_preferred: Elect the preferred replica if it is in the ISR (auto.leader.rebalance.enable).
        stopping: Brokers in controlled shutdown, which give up their leaderships.
        intact_since: For each broker, the broker epoch since which it has lost no data.
        unclean: The value of unclean.leader.election.enable.
        forced: An operator has requested an unclean election.
        is_internal: The partition is the log of a group or transaction coordinator.
        waits_for_handover: Replace a live leader only by the successor that it has reported as ready.
        dates_isr_changes: Begin a leader epoch even if only a follower is removed. If the later records are synced,
            their epoch shows after a power cut that this follower cannot have more (`log_recovery.awaited`).
    """

    def changed(leader: int, isr: tuple[int, ...], *, asks_for_log_ends: bool = False) -> PartitionState:
        assert isr, "an ISR is never empty"
        assert leader == NO_LEADER or leader in isr, "a leader is in the ISR"
        new = state if leader == NO_LEADER else state.with_isr(isr, {b: live[b] for b in isr}, assignment.replicas)
        return replace(
            new,
            leader=leader,
            leader_epoch=state.leader_epoch + 1,
            controller_epoch=controller_epoch,
            log_ends={} if asks_for_log_ends else None,
            elr=None,
            last_leader=None,
            handover=None,
        )

    def after_possible_loss(leader: int) -> PartitionState:
        return replace(changed(leader, (leader,)), loss_epoch=state.leader_epoch + 1)

    # A broker that is no longer assigned the partition has deleted its log.
    live_members = [b for b in state.isr if b in live and b in assignment.replicas]
    never_left = [b for b in live_members if state.broker_epochs.get(b, live[b]) == live[b]]
    restarted = [b for b in assignment.replicas if b in live_members and b not in never_left]

    # A live member has not restarted.
    if never_left:
        staying = [b for b in never_left if b not in stopping] or never_left
        in_sync = [b for b in staying if b not in state.damaged] or staying
        isr = tuple(b for b in _allowed(assignment, state, in_sync) if b in in_sync)
        preferred = assignment.target[0] if return_to_preferred else None
        best_first = sorted(isr, key=lambda broker: broker != preferred)
        if state.leader not in never_left:
            return changed(state.ready_successor if state.ready_successor in isr else best_first[0], isr)

        successors = tuple(b for b in _successors(state, best_first, preferred) if b not in stopping)
        if state.ready_successor in successors:
            return changed(state.ready_successor, isr)
        if successors and not waits_for_handover:
            return changed(successors[0], isr)
        with_leader = tuple(b for b in assignment.replicas if b in isr or b == state.leader)
        new = state if set(with_leader) == set(state.isr) else changed(state.leader, with_leader)
        ends_move = not set(in_sync).issubset(with_leader)
        if not (ends_move or dates_isr_changes):
            new = replace(new, leader_epoch=state.leader_epoch)
        new = _with_current_reports(replace(new, handover=Handover(successors) if successors else None), assignment)
        return None if new == state else new

    # A restarted member provably has its log. So does a sole replica, as far as anyone has it.
    for broker in restarted:
        if log_recovery.is_intact(broker, state.broker_epochs[broker], intact_since):
            return changed(broker, (broker,))
        if len(assignment.replicas) == 1:
            return after_possible_loss(broker)

    # Restarted members may have lost data. Once the logs are being compared, that continues even if they die again.
    if restarted or state.log_ends is not None:
        log_ends = log_recovery.current_log_ends(assignment, state, live)
        awaited = log_recovery.awaited(assignment, state, live, intact_since)
        if unclean:
            awaited = tuple(b for b in awaited if b in live)
        if log_ends and (forced or not awaited):
            return after_possible_loss(log_recovery.most_complete(state, log_ends, is_internal=is_internal))
        if forced and (guess := _last_in_sync(assignment, state, live)) is not None:
            return after_possible_loss(guess)
        is_asking = state.leader == NO_LEADER and state.log_ends is not None
        return None if is_asking else changed(NO_LEADER, state.isr, asks_for_log_ends=True)

    # No member is live.
    if (unclean or forced) and (guess := _last_in_sync(assignment, state, live)) is not None:
        return after_possible_loss(guess)
    return None if state.leader == NO_LEADER else changed(NO_LEADER, state.isr)


def _successors(state: PartitionState, isr: list[int], preferred: int | None) -> list[int]:
    """Return the replicas that may take over from a live leader, or none if it stays. `isr` is the next ISR."""
    if state.leader not in isr:
        return isr
    if preferred in isr and preferred != state.leader:
        return [preferred]
    # An operator's request is deleted once it has been planned, so only the state still tells of it.
    return [] if state.handover is None else [b for b in state.handover.successors if b in isr]


def _with_current_reports(state: PartitionState, assignment: ReplicaAssignment) -> PartitionState:
    """Return the state without the damage of former replicas, and without the checks of a move that has ended."""
    damaged = {broker: damage for broker, damage in state.damaged.items() if broker in assignment.replicas}
    return replace(state, damaged=damaged, checked=state.checked if assignment.only_removes else ())


def giving_up_damage(state: PartitionState) -> PartitionState:
    """Return the state in which the damaged replicas may leave gaps for the records that no live replica has."""
    unavailable = {broker: damage for broker, damage in state.damaged.items() if damage.repair is Repair.UNAVAILABLE}
    given_up = {broker: damage._replace(repair=Repair.GIVEN_UP) for broker, damage in unavailable.items()}
    return replace(state, damaged={**state.damaged, **given_up})


def _last_in_sync(assignment: ReplicaAssignment, state: PartitionState, live: Mapping[int, int]) -> int | None:
    """Return the live replica that left the ISR last: the best guess when no replica has reported its log end."""
    candidates = [b for b in assignment.replicas if b in live]
    return max(candidates, key=lambda b: state.former_isr.get(b, NEVER_A_MEMBER).rank, default=None)


def _allowed(assignment: ReplicaAssignment, state: PartitionState, in_sync: list[int]) -> tuple[int, ...]:
    """Return the replicas allowed in the ISR: all of them, or only the target replicas once a reassignment is done.

    A reassignment is done when the added replicas are in sync, and either all target replicas are in sync or as many as
    in the old replica set. A dead replica that stays assigned therefore does not block the move of another replica.
    If none is added, one that stays must first have found its log whole.
    """
    if assignment.only_removes and set(state.checked).intersection(in_sync) <= state.damaged.keys():
        return assignment.replicas
    if not assignment.moving or not set(assignment.adding) <= set(in_sync):
        return assignment.replicas
    required = min(len(in_sync) - len(assignment.adding), len(assignment.target))
    return assignment.target if len(set(in_sync) & set(assignment.target)) >= required else assignment.replicas
