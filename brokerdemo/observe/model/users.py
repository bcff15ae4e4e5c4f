"""What a fault or a stop has meant for users' partitions and clients. It is derived for a report, not per event."""

from collections.abc import Sequence
from math import inf
from typing import Final

from brokerdemo.durations import NS_PER_MS
from brokerdemo.internal_topics import OWN_TOPICS
from brokerdemo.observe.event_types import Lost
from brokerdemo.observe.events import in_display_order, is_internal
from brokerdemo.observe.fault_report import GroupOutage, MovedCoordinator, PartitionOutage, UsersReport
from brokerdemo.observe.model.fault import Fault
from brokerdemo.observe.model.outages import BRIEF_NS, LATE_NS, Cause, Outages, ShownOutage
from brokerdemo.observe.model.period import Period
from brokerdemo.observe.model.producers import longest_with_others
from brokerdemo.observe.model.state import State
from brokerdemo.observe.model.stop import Stop
from brokerdemo.observe.samples import Gap, Silence, is_final

_WITH_LEADER: Final = (Cause.TOO_FEW_IN_SYNC, Cause.FOLLOWER_CUT, Cause.FOLLOWER_SILENT)
"""The causes of an outage in which the leader serves its clients. As a coordinator, it only cannot store anything."""


def users_report(subject: Fault | Stop, state: State, shown: Sequence[ShownOutage]) -> UsersReport:
    """Return the field `users` of a report, given the outages since the fault or the stop began."""
    period, clients = subject.period, subject.clients
    losses = [(t_ns, one) for t_ns, one in state.losses.latest if period.t0_ns <= t_ns < period.until_ns]
    during, after = _split(period, shown)
    silences = clients.silences
    if period.until_ns < inf:  # the samples are about its successor now
        silences = {name: _as_ended(one) for name, one in silences.items()}
    return {
        "partitions": sum(key.topic not in OWN_TOPICS for key in state.partitions),
        "counts_acks": subject.counts_acks,
        "lost": [one for t_ns, one in losses if t_ns < period.harmless_ns],
        "lost_after": [one for t_ns, one in losses if t_ns >= period.harmless_ns],
        "outages": _of_users(during, period),
        "outages_after": _of_users(after, period),
        "gaps": dict(sorted(clients.gaps.items())),
        "silences": dict(sorted(silences.items())),
        "groups": _of_groups(during, state, clients.groups),
        "written": in_display_order(clients.written),
    }


def users_of_fault(fault: Fault, state: State, outages: Outages, now_ns: int) -> UsersReport:
    """Return the field `users` of a fault's report."""
    users = users_report(fault, state, outages.shown_since(fault.t0_ns, now_ns))
    users["gaps"] = {producer: _whole_gap(fault, producer) for producer in users["gaps"]}
    if not fault.counts_acks:
        users["lost"] += _given_up(fault, users["lost"])
    return users


def _as_ended(silence: Silence) -> Silence:
    return silence if silence["state"] == "disconnected" else {**silence, "state": "ended"}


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
    known = {one["partition"] for one in counted}
    return [
        Lost(partition=one["partition"], first=one["first"], last=one["last"], is_exact=False, acks=[])
        for one in fault.impact.given_up
        if one["last"] is not None and not is_internal(one["partition"]) and one["partition"] not in known
    ]


def _split(period: Period, shown: Sequence[ShownOutage]) -> tuple[list[ShownOutage], list[ShownOutage]]:
    """Return the outages during the period, and those after it was over. The longest and the ongoing ones come last.

    One that began before it counts whole. One after it has another cause, such as a rolling restart.
    """
    during: list[ShownOutage] = []
    after: list[ShownOutage] = []
    for outage in sorted(shown, key=lambda one: (one.is_ongoing, one.ms)):
        # Example: a preferred election, a minute after the recovery. The list of changes omits it too.
        is_later_handover = outage.began_ns > period.writable_ns and outage.ended_ns - outage.began_ns < BRIEF_NS
        if is_later_handover or outage.began_ns >= period.until_ns:
            continue
        # An outage that begins within `LATE_NS` of the end is too close to it to be attributed to another cause.
        is_after = outage.began_ns > min(period.over_ns + LATE_NS, period.harmless_ns)
        (after if is_after else during).append(outage)
    return during, after


def _of_users(outages: Sequence[ShownOutage], period: Period) -> dict[str, PartitionOutage]:
    """Return the last of these outages for each partition of a user."""
    return {
        str(one.key): {"began_ms": _ms(one.began_ns - period.t0_ns), "ms": one.ms, "is_ongoing": one.is_ongoing}
        for one in sorted(outages, key=lambda one: str(one.key))
        if one.key.topic not in OWN_TOPICS
    }


def _of_groups(outages: Sequence[ShownOutage], state: State, names: frozenset[str]) -> dict[str, GroupOutage]:
    """Return the last of these outages for each group, with its longest time without a coordinator in any."""
    worst: dict[str, GroupOutage] = {}
    groups = state.groups_by_partition(names)
    for one in outages:
        for group in groups.get(one.key, ()):
            causes = one.ns_by_cause.keys() - _WITH_LEADER
            # A takeover alone is that of the same leader, whose epoch has risen because a follower has left the ISR.
            leaderless_ns = 0 if causes == {Cause.TAKING_OVER} else sum(one.ns_by_cause[cause] for cause in causes)
            ms = max(_ms(leaderless_ns), worst[group]["no_coordinator_ms"] if group in worst else 0)
            worst[group] = {"ms": one.ms, "no_coordinator_ms": ms, "is_ongoing": one.is_ongoing}
    return worst


def _ms(ns: int) -> float:
    return round(ns / NS_PER_MS, 3)


def _whole_gap(fault: Fault, producer: str) -> Gap:
    """Return a producer's longest gap. One that had not ended when the next fault began is measured for that fault.

    Example: the coordination service is paused, and a broker is killed 10 s later. Both have the same gap of 15 s.
    """
    gap = fault.clients.gaps[producer]
    while not is_final(gap) and fault.next_faults and fault.next_faults[0].incident is fault.incident:
        fault = fault.next_faults[0]
        # The next fault has no gap for this producer until a sample has shown one.
        gap = longest_with_others([gap, fault.clients.gaps.get(producer, gap)])
    return gap
