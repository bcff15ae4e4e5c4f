"""Elections of partition leaders: the next leader and ISR, from the persisted state and the live brokers.

    the ISR has a live member that never left    -> the leader stays, or is the first such replica
    a member is back, and provably lost nothing  -> the first of them leads alone: the ISR was kept for them
    the members that are back may have lost data -> leader -1 until `log_recovery` has found the most complete log
    no live member                               -> leader -1, the ISR stays as it was, the partition is offline

An unclean election does not wait in the last two cases: the best live replica leads alone, and what it lacks is lost.

(1) Otherwise a leader is always a live replica with all acknowledged records that any in-sync replica still has.
(2) The leader epoch rises by one with every transition, and no transition leaves it.
(3) The ISR is never empty. The controller only takes members out; a leader takes them in when they have caught up.
(4) A member whose broker epoch has changed since it joined the ISR was away. It leaves the ISR, because it may have
    returned with fewer records.
(5) A broker that is about to stop leads nothing that another in-sync replica can lead.

Kafka counterpart: PartitionLeaderElectionAlgorithms and PartitionStateMachine.
"""

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from dataclasses import replace
from types import MappingProxyType

from brokerdemo.controller import log_recovery
from brokerdemo.znodes import NEVER_A_MEMBER, NO_LEADER, PartitionState, ReplicaAssignment


def first_state(
    assignment: ReplicaAssignment,
    live: Mapping[int, int],
    *,
    controller_epoch: int,
    leader_epoch: int = 0,
    topic_id: str = "",
) -> PartitionState | None:
    """The state of a new partition: led by its first live replica. None while no replica is live, as in Kafka."""
    isr = tuple(b for b in assignment.replicas if b in live)
    if not isr:
        return None
    epochs, absent = {b: live[b] for b in isr}, {b: NEVER_A_MEMBER for b in assignment.replicas if b not in live}
    return PartitionState(isr[0], leader_epoch, isr, controller_epoch, epochs, topic_id, former_isr=absent)


def is_at_rest(assignment: ReplicaAssignment, state: PartitionState, live: Mapping[int, int]) -> bool:
    """Return True if the preferred replica leads and no member of the ISR was away. Much faster than `next_state`."""
    return (
        state.leader == assignment.replicas[0]
        and not assignment.moving
        and state.broker_epochs.keys() == set(state.isr) <= set(assignment.replicas)
        and state.broker_epochs.items() <= live.items()
    )


def next_state(
    assignment: ReplicaAssignment,
    state: PartitionState,
    live: Mapping[int, int],
    *,
    controller_epoch: int,
    return_to_preferred: bool,
    stopping: AbstractSet[int] = frozenset(),
    intact_since: Mapping[int, int] = MappingProxyType({}),
    unclean: bool = False,
    forced: bool = False,
) -> PartitionState | None:
    """Return the transition that is due, or None. Call again with what was persisted until it returns None.

    `live` maps broker id to broker epoch, and `intact_since` to the epoch since which the broker has lost nothing.
    `return_to_preferred` moves leadership back to the first replica as soon as the persisted ISR holds it
    (auto.leader.rebalance.enable). `stopping` brokers asked to hand over what they lead. `unclean` is the setting
    unclean.leader.election.enable, and `forced` is an operator's request for an unclean election.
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
        )

    # A broker that is no replica has deleted its log.
    present = [b for b in state.isr if b in live and b in assignment.replicas]
    never_left = [b for b in present if state.broker_epochs.get(b, live[b]) == live[b]]
    came_back = [b for b in assignment.replicas if b in present and b not in never_left]
    # One that was away leads alone, and the others catch up with it. The only replica has nobody to harm.
    is_alone = len(assignment.replicas) == 1
    intact = [b for b in came_back if is_alone or log_recovery.is_intact(b, state.broker_epochs[b], intact_since)]
    in_sync = [b for b in never_left if b not in stopping] or never_left or intact[:1]
    if not in_sync:
        must_compare = bool(came_back) or state.log_ends is not None
        best = _best_log(assignment, state, live, intact_since, must_compare, unclean=unclean, forced=forced)
        if best is not None:
            return changed(best, (best,))
        if state.leader == NO_LEADER and must_compare == (state.log_ends is not None):
            return None
        return changed(NO_LEADER, state.isr, asks_for_log_ends=must_compare)

    allowed = _allowed(assignment, in_sync)
    isr = tuple(b for b in allowed if b in in_sync)
    leader = state.leader if state.leader in isr else isr[0]
    if return_to_preferred and assignment.target[0] in isr:
        leader = assignment.target[0]
    if leader == state.leader and set(isr) == set(state.isr) and not came_back:
        return None
    return changed(leader, isr)


def _best_log(
    assignment: ReplicaAssignment,
    state: PartitionState,
    live: Mapping[int, int],
    intact_since: Mapping[int, int],
    must_compare: bool,
    *,
    unclean: bool,
    forced: bool,
) -> int | None:
    """Return the replica to elect when no member of the ISR is both live and intact, or None to wait."""
    if log_ends := log_recovery.current_log_ends(assignment, state, live):
        awaited = log_recovery.awaited(assignment, state, live, intact_since)
        if forced or not any(broker in live or not unclean for broker in awaited):
            return log_recovery.most_complete(log_ends)
    elif forced or (unclean and not must_compare):
        # Without reports, the best guess is the replica that left the ISR last.
        candidates = [b for b in assignment.replicas if b in live]
        return max(candidates, key=lambda b: state.former_isr.get(b, NEVER_A_MEMBER).rank, default=None)
    return None


def _allowed(assignment: ReplicaAssignment, in_sync: list[int]) -> tuple[int, ...]:
    """The replicas that may be in the ISR: all of them, but only the target ones at the end of a move.

    A move ends when the added replicas are in sync, and the target has as many in sync as the old replicas have, or all
    of its own. So a dead replica that stays does not hold up the move of another one.
    """
    if not assignment.moving or not set(assignment.adding) <= set(in_sync):
        return assignment.replicas
    required = min(len(in_sync) - len(assignment.adding), len(assignment.target))
    return assignment.target if len(set(in_sync) & set(assignment.target)) >= required else assignment.replicas
