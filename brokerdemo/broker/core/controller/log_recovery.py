"""Chooses a partition's leader when all live members of its last ISR may have lost records.

A replica that may have lost data must never make another replica truncate acknowledged records, so ISR membership
alone does not qualify it to lead. The controller asks the replicas for their log ends (`PartitionState.log_ends`),
waits for every replica that may hold an acknowledged record which the others lack, and elects the most complete log.

An acknowledged record therefore survives if any replica that was in sync at the time still has it. The rule relies on
every leader starting its epoch with all such records, which implies:

(1) A log with a record of leader epoch N has all records that were acknowledged before epoch N began.
(2) Of two logs that end in the same epoch, the shorter one is a prefix of the longer one.
(3) A replica that has lost nothing since it left the ISR has all records that were acknowledged before it left.

(1) and (2) order the logs. (1) and (3) determine which former ISR members the election need not wait for.

The order has one exception, known from figure 8 of the Raft paper. Epoch N may have committed nothing, and a later
leader may then have committed older records that the log of epoch N lacks. So a log is ruled out if it diverges from
that of a replica which was still in the ISR afterwards.

Kafka counterpart: eligible leader replicas and unclean recovery (KIP-966).
"""

from collections.abc import Mapping

from brokerdemo.broker.znodes import NEVER_A_MEMBER, NO_LEADER, LogEnd, PartitionState, ReplicaAssignment


def is_intact(broker: int, broker_epoch: int, intact_since: Mapping[int, int]) -> bool:
    """Return True if a live broker has lost no data since it had `broker_epoch`."""
    return intact_since.get(broker, 0) <= broker_epoch


def current_log_ends(
    assignment: ReplicaAssignment, state: PartitionState, live: Mapping[int, int]
) -> dict[int, LogEnd]:
    """Return the reported log ends, ISR members first. Skip brokers that have died or restarted since reporting."""
    reports = state.log_ends if state.log_ends and state.leader == NO_LEADER else {}
    replicas = sorted(assignment.replicas, key=lambda broker: broker not in state.isr)
    return {b: reports[b] for b in replicas if b in reports and reports[b].broker_epoch == live.get(b)}


def most_complete(state: PartitionState, log_ends: Mapping[int, LogEnd], *, is_internal: bool = False) -> int:
    """Return the broker with the most complete log. The first broker wins a tie."""
    # A log whose records were all deleted by retention has no epoch, but everything before its end was committed,
    # unless an election has since reused those offsets.
    emptied = {b: end.offset for b, end in log_ends.items() if end.leader_epoch < 0 and not state.predates_loss(b)}
    if is_internal:
        emptied = {}  # a coordinator deletes records after copying them to the end, so an empty log has lost the copies
    deleted_before = max(emptied.values(), default=0)
    ends = {broker: end for broker, end in log_ends.items() if end.offset >= deleted_before}
    candidates = [b for b in ends if not any(_rules_out(state, ends, other, b) for other in ends)]
    best = max(candidates, key=lambda broker: (ends[broker].leader_epoch, ends[broker].offset))
    if best not in state.isr and 0 < ends[best].offset == deleted_before:
        # It has no record that is still needed, and may have some that were never committed.
        return max(emptied, key=emptied.__getitem__)
    return best


def _rules_out(state: PartitionState, log_ends: Mapping[int, LogEnd], witness: int, broker: int) -> bool:
    """Return True if the log of `witness` proves that the last epoch in the log of `broker` committed nothing."""
    older, newer = log_ends[witness], log_ends[broker]
    if broker in state.isr or not 0 <= older.leader_epoch < newer.leader_epoch:
        return False
    if witness not in state.isr:
        left = state.former_isr.get(witness, NEVER_A_MEMBER)
        if left.leader_epoch <= newer.leader_epoch or left.rank <= state.former_isr.get(broker, NEVER_A_MEMBER).rank:
            return False
    # Unless the logs diverge, the last record of the witness has the same epoch in both.
    epochs = [epoch for epoch, start_offset in newer.uncommitted if start_offset < older.offset]
    return bool(epochs) and epochs[-1] != older.leader_epoch


def awaited(
    assignment: ReplicaAssignment, state: PartitionState, live: Mapping[int, int], intact_since: Mapping[int, int]
) -> tuple[int, ...]:
    """Return the brokers that the election of a leaderless partition is waiting for.

    The wait can end sooner: a member of the last ISR that returns with its log intact is elected immediately.
    """
    if state.leader != NO_LEADER:
        return ()
    if state.log_ends is None:
        return state.isr
    reports = current_log_ends(assignment, state, live)
    newest_epoch = max((end.leader_epoch for end in reports.values()), default=-1)
    # A replica may have discarded its log since it left the ISR, if it is being added or removed, or after a loss.
    settled = {b for b in reports if not state.predates_loss(b)} - {*assignment.adding, *assignment.removing}
    intact_ranks = [
        former.rank
        for broker, former in state.former_isr.items()
        if broker in settled and is_intact(broker, former.broker_epoch, intact_since)
    ]

    def may_have_more(broker: int) -> bool:
        if broker in live or broker in state.isr:  # a live broker reports promptly
            return True
        former = state.former_isr.get(broker)
        if former is None:
            return broker not in assignment.adding  # earlier releases did not record when a replica left the ISR
        return former.leader_epoch >= max(newest_epoch, 0) and former.rank > max(intact_ranks, default=0)

    return tuple(b for b in assignment.replicas if b not in reports and may_have_more(b))
