"""What a fault or a stop has meant for users' partitions and clients. It is derived for a report, not per event."""

from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate
from math import inf
from typing import Final

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.event_types import Lost
from brokerdemo.common.events import in_display_order, is_internal
from brokerdemo.common.internal_topics import OFFSETS_TOPIC, OWN_TOPICS
from brokerdemo.common.samples import Gap, as_ended, is_final, longest_with_others
from brokerdemo.observe.fault_report import GroupOutage, MovedCoordinator, PartitionOutage, UsersReport
from brokerdemo.observe.model.fault import Fault
from brokerdemo.observe.model.incident import Incident, Member
from brokerdemo.observe.model.outages import BRIEF_NS, LATE_NS, Cause, Interval
from brokerdemo.observe.model.state import State

_WITH_LEADER: Final = (Cause.TOO_FEW_IN_SYNC, Cause.FOLLOWER_CUT, Cause.FOLLOWER_SILENT)
"""The causes of an outage in which the leader serves its clients. As a coordinator, it only cannot store anything."""


class IncidentFacts:
    """What the reports of an incident's members have in common at one moment. It takes a pass over all members."""

    def __init__(self, incident: Incident, state: State) -> None:
        self.recovered_ns = incident.recovered_ns
        self.hides_waits = any(member.hides_waits for member in incident)
        self.user_partitions = sum(key.topic not in OWN_TOPICS for key in state.partitions)
        self._next_ns = incident.next_ns
        self._began_ns = sorted(member.t0_ns for member in incident if not member.is_sequel)
        ordered = sorted(incident, key=lambda member: member.incident_ns)
        self._incident_ns = [member.incident_ns for member in ordered]
        self._over_ns = list(accumulate((member.over_ns for member in ordered), max))

    def shared_over_ns(self, member: Member) -> float:
        """Return `Member.shared_over_ns`."""
        return self._over_ns[bisect_right(self._incident_ns, member.t0_ns) - 1]

    def next_ns(self, after_ns: float) -> float:
        """Return when the first member after this time began that is no sequel, or else the next incident."""
        index = bisect_right(self._began_ns, after_ns)
        return min([self._next_ns, *self._began_ns[index : index + 1]])


def users_report(member: Member, state: State, shown: Sequence[Interval], facts: IncidentFacts) -> UsersReport:
    """Return the field `users` of a report, given the outages from the member's beginning to `reported_until_ns`."""
    over_ns, until_ns = facts.shared_over_ns(member), member.reported_until_ns
    # What happens within `LATE_NS` of the end still belongs to this member, unless another has begun by then.
    next_ns, recovered_ns = facts.next_ns(over_ns), max(facts.recovered_ns, member.recovered_ns)
    outages = [outage for outage in shown if not _is_later_handover(outage, member)]
    outages.sort(key=lambda outage: (outage.is_ongoing, outage.ms))  # the last one of each partition is reported
    end_ns = min(over_ns + LATE_NS, next_ns)
    during = [outage for outage in outages if outage.began_ns <= end_ns]
    losses = [(t_ns, loss) for t_ns, loss in state.losses.latest if member.t0_ns <= t_ns < until_ns]
    # A loss can come to light for as long as a replica has yet to return, and to truncate its log.
    harmless_ns = min(recovered_ns + LATE_NS, next_ns)
    lost, gaps, silences = [loss for t_ns, loss in losses if t_ns < harmless_ns], member.gaps, member.silences
    if isinstance(member, Fault):
        if not member.counts_acks:
            lost += _given_up(member, lost)
        gaps = {producer: _whole_gap(member, producer) for producer in gaps}
    if until_ns < inf:  # the samples are about its successor now
        silences = {name: as_ended(silence) for name, silence in silences.items()}
    return {
        "partitions": facts.user_partitions,
        "counts_acks": member.counts_acks,
        "is_over": recovered_ns < inf,
        "lost": lost,
        "lost_after": [loss for t_ns, loss in losses if t_ns >= harmless_ns],
        "lost_commits": [loss for loss in state.losses.commits if member.t0_ns <= loss["t_ns"] < until_ns],
        "outages": _of_users(during, member),
        "outages_after": _of_users([outage for outage in outages if outage.began_ns > end_ns], member),
        "gaps": dict(sorted(gaps.items())),
        "may_hide_waits": facts.hides_waits,
        "silences": dict(sorted(silences.items())),
        "groups": _of_groups(during, state, member),
        "readers": member.readers,
        "written": in_display_order(member.written),
    }


def moved_coordinators(fault: Fault) -> list[MovedCoordinator]:
    """Return the groups that a fault's target coordinated, and that another broker has taken over."""
    takeovers = fault.failover.partitions.takeovers
    return [
        {"group": group, "from": int(fault.target), "to": takeovers[key].leader}
        for key, groups in fault.groups.items()
        # The new leader is the target itself if it has returned and was elected again.
        if key in takeovers and takeovers[key].leader != fault.target
        for group in groups
    ]


def _given_up(fault: Fault, counted: list[Lost]) -> list[Lost]:
    """Return the records that were given up as an upper bound, for a cluster that did not count acknowledgements.

    Omit partitions that `counted` already lists, and those whose `last` offset is known only on another host.
    """
    known = {loss["partition"] for loss in counted}
    return [
        Lost(partition=loss["partition"], first=loss["first"], last=loss["last"], is_exact=False, acks=[])
        for loss in fault.impact.given_up
        if loss["last"] is not None and not is_internal(loss["partition"]) and loss["partition"] not in known
    ]


def _is_later_handover(outage: Interval, member: Member) -> bool:
    """Return True for a brief outage such as that of a preferred election, a minute after the recovery."""
    writable_ns = (member.moments.writable_ns or inf) if isinstance(member, Fault) else member.over_ns
    return outage.began_ns > writable_ns and outage.ended_ns - outage.began_ns < BRIEF_NS


def _of_users(outages: Sequence[Interval], member: Member) -> dict[str, PartitionOutage]:
    """Return the last of these outages for each partition of a user."""
    return {
        str(outage.key): {"began_ms": member.ms(outage.began_ns), "ms": outage.ms, "is_ongoing": outage.is_ongoing}
        for outage in sorted(outages, key=lambda outage: str(outage.key))
        if outage.key.topic not in OWN_TOPICS
    }


def _of_groups(outages: Sequence[Interval], state: State, member: Member) -> dict[str, GroupOutage]:
    """Return the last of these outages for each group, with its longest time without a coordinator in any."""
    worst: dict[str, GroupOutage] = {}
    outages = [outage for outage in outages if outage.key.topic == OFFSETS_TOPIC]
    groups = state.groups_by_partition(member.group_ids) if outages else {}
    impacts = member.impact.groups if isinstance(member, Fault) else {}
    for outage in outages:
        for group in groups.get(outage.key, ()):
            causes = outage.ns_by_cause.keys() - _WITH_LEADER
            # A takeover alone is that of the same leader, whose epoch has risen because a follower has left the ISR.
            leaderless_ns = 0 if causes == {Cause.TAKING_OVER} else sum(outage.ns_by_cause[cause] for cause in causes)
            ms = max(round(leaderless_ns / NS_PER_MS, 3), worst[group]["no_coordinator_ms"] if group in worst else 0)
            worst[group] = {"ms": outage.ms, "no_coordinator_ms": ms, "is_ongoing": outage.is_ongoing}
            resumed_ms = impacts[group]["resumed_ms"] if group in impacts else None
            if resumed_ms is not None and resumed_ms > member.ms(outage.began_ns):
                worst[group]["resumed_ms"] = round(resumed_ms - member.ms(outage.began_ns), 3)
    return worst


def _whole_gap(fault: Fault, producer: str) -> Gap:
    """Return a producer's longest gap. One that had not ended when the next fault began is measured for that fault.

    Example: the coordination service is paused, and a broker is killed 10 s later. Both have the same gap of 15 s.
    """
    gap = fault.gaps[producer]
    while not is_final(gap) and fault.next_faults and fault.next_faults[0].incident is fault.incident:
        fault = fault.next_faults[0]
        # The next fault has no gap for this producer until a sample has shown one.
        gap = longest_with_others([gap, fault.gaps.get(producer, gap)])
    return gap
