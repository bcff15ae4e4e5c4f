"""Chooses a partition's leader when every member of its last ISR that has returned may have lost records.

A replica that may have lost data must never make another one discard acknowledged records. So it cannot lead on the
strength of its place in the ISR. The controller asks the replicas where their logs end (`PartitionState.log_ends`),
waits for every replica that may hold an acknowledged record which the others lack, and elects the most complete log.

An acknowledged record therefore survives if any replica that was in sync at that time still has it. The rule rests on
one fact: a leader begins its epoch with all such records. From this follows:

(1) A log with a record of leader epoch N has all acknowledged records of the epochs before N.
(2) Of two logs that end in the same epoch, the shorter one is a prefix of the longer one.
(3) A replica that has lost nothing since it left the ISR has all records that were acknowledged before it left.

(1) and (2) order the logs. (1) and (3) tell which of the replicas that left the ISR earlier need not be waited for.

Kafka counterpart: eligible leader replicas and unclean recovery (KIP-966).
"""

from collections.abc import Mapping

from brokerdemo.znodes import NO_LEADER, LogEnd, PartitionState, ReplicaAssignment


def is_intact(broker: int, broker_epoch: int, intact_since: Mapping[int, int]) -> bool:
    """Return whether a live broker has lost nothing since it had this broker epoch.

    Brokers of earlier releases are not in `intact_since`. They cannot prove anything, and are trusted as before.
    """
    return intact_since.get(broker, 0) <= broker_epoch


def current_log_ends(
    assignment: ReplicaAssignment, state: PartitionState, live: Mapping[int, int]
) -> dict[int, LogEnd]:
    """Return the reports of the replicas that have not restarted or died since, those of the last ISR first."""
    reports = state.log_ends if state.log_ends and state.leader == NO_LEADER else {}
    replicas = sorted(assignment.replicas, key=lambda broker: broker not in state.isr)
    return {b: reports[b] for b in replicas if b in reports and reports[b].broker_epoch == live.get(b)}


def most_complete(log_ends: Mapping[int, LogEnd]) -> int:
    """Return the broker with the most complete log; of equal logs, the first one."""
    # A log whose records were all deleted by retention has no epoch, but everything before its end was committed.
    deleted_before = max((end.offset for end in log_ends.values() if end.leader_epoch < 0), default=0)
    candidates = [broker for broker, end in log_ends.items() if end.offset >= deleted_before]
    return max(candidates, key=lambda broker: (log_ends[broker].leader_epoch, log_ends[broker].offset))


def awaited(
    assignment: ReplicaAssignment, state: PartitionState, live: Mapping[int, int], intact_since: Mapping[int, int]
) -> tuple[int, ...]:
    """Return the brokers that a partition without a leader waits for.

    The wait can end sooner: a member of the last ISR that returns without a loss leads at once.
    """
    if state.leader != NO_LEADER:
        return ()
    if state.log_ends is None:
        return state.isr
    reports = current_log_ends(assignment, state, live)
    newest_epoch = max((end.leader_epoch for end in reports.values()), default=-1)
    # A replica that comes or goes may have deleted its log since it left the ISR.
    settled = reports.keys() - {*assignment.adding, *assignment.removing}
    intact_ranks = [
        former.rank
        for broker, former in state.former_isr.items()
        if broker in settled and is_intact(broker, former.broker_epoch, intact_since)
    ]

    def may_have_more(broker: int) -> bool:
        if broker in live:
            return broker in intact_since  # asking costs nothing, but a broker of an earlier release never answers
        if broker in state.isr:
            return True
        former = state.former_isr.get(broker)
        if former is None:
            return broker not in assignment.adding  # an earlier release has not noted when it left
        return former.leader_epoch >= max(newest_epoch, 0) and former.rank > max(intact_ranks, default=0)

    return tuple(b for b in assignment.replicas if b not in reports and may_have_more(b))
