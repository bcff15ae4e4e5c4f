"""What a fault has meant for users' partitions and producers. It is derived when a report is built, not per event."""

from itertools import takewhile
from math import inf
from typing import Final

from brokerdemo.durations import NS_PER_MS, NS_PER_S
from brokerdemo.internal_topics import OWN_TOPICS
from brokerdemo.observe.event_types import Lost
from brokerdemo.observe.events import in_display_order, is_internal
from brokerdemo.observe.fault_report import MovedCoordinator, PartitionOutage, UsersReport
from brokerdemo.observe.model.fault import Fault
from brokerdemo.observe.model.outages import BRIEF_NS, Cause, Outages
from brokerdemo.observe.model.producers import longest_with_others
from brokerdemo.observe.model.state import State
from brokerdemo.observe.samples import Gap

LATE_NS: Final = NS_PER_S
"""How much later than other events an event may arrive."""


def users_report(fault: Fault, state: State, outages: Outages, now_ns: int) -> UsersReport:
    """Return the field `users` of a fault's report."""
    until_ns = _end_of_period(fault)
    lost = [one for t_ns, one in state.losses if fault.t0_ns <= t_ns < until_ns]
    during, after = _longest_outages(fault, outages, until_ns, now_ns)
    return {
        "partitions": sum(key.topic not in OWN_TOPICS for key in state.partitions),
        "counts_acks": fault.counts_acks,
        "lost": lost if fault.counts_acks else lost + _given_up(fault, lost),
        "outages": during,
        "outages_after": after,
        "gaps": {producer: _whole_gap(fault, producer) for producer in sorted(fault.impact.gaps)},
        "written": in_display_order(fault.impact.written),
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


def _end_of_period(fault: Fault) -> float:
    """Return when the next fault began, or when this one was over if that was later."""
    # A request fault never gets a `writable_ns`, so its period ends with the next fault.
    is_recovering = fault.has_moments and fault.moments.writable_ns is None
    if not fault.next_faults or fault.is_lasting or is_recovering:
        return inf
    # `healed` is None for a fault that is never healed, such as a kill.
    return max(fault.next_faults[0].t0_ns, fault.moments.writable_ns or 0, fault.failover.seen.healed or 0)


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


def _longest_outages(
    fault: Fault, outages: Outages, until_ns: float, now_ns: int
) -> tuple[dict[str, PartitionOutage], dict[str, PartitionOutage]]:
    """Return the longest or the ongoing outage of each user partition: during the fault, and after it was over.

    One that began before the fault counts whole. One after it has another cause, such as a rolling restart.
    """
    # `ended` is in the order in which events arrived, so the search goes on for `LATE_NS` beyond the fault's time.
    recent = takewhile(lambda item: item[1].ended_ns > fault.t0_ns - LATE_NS, reversed(outages.ended))
    intervals = [(key, one, one.ended_ns, False) for key, one in recent if one.ended_ns > fault.t0_ns]
    intervals += [(key, one, max(now_ns, one.ended_ns), True) for key, one in outages.ongoing()]
    over_ns = _over_ns(fault)
    during: dict[str, PartitionOutage] = {}
    after: dict[str, PartitionOutage] = {}
    for key, interval, ended_ns, is_ongoing in intervals:
        # A stall of the prober is a period of slow writes, in which some may have been acknowledged.
        if key.topic in OWN_TOPICS or interval.cause is Cause.STALLED or interval.began_ns >= until_ns:
            continue
        # Example: a preferred election, a minute after the recovery. The list of changes omits it too.
        is_later_handover = interval.began_ns > (fault.moments.writable_ns or inf)
        if is_later_handover and ended_ns - interval.began_ns < BRIEF_NS:
            continue
        ms = round((ended_ns - interval.began_ns) / NS_PER_MS, 3)
        # An outage that begins within `LATE_NS` of the end is too close to it to be attributed to another cause.
        longest = after if interval.began_ns > over_ns + LATE_NS else during
        if is_ongoing or str(key) not in longest or ms > longest[str(key)]["ms"]:
            longest[str(key)] = {"began_ms": fault.ms(interval.began_ns), "ms": ms, "is_ongoing": is_ongoing}
    return dict(sorted(during.items())), dict(sorted(after.items()))


def _over_ns(fault: Fault) -> float:
    """Return when the fault had ended and clients could write again, or infinity if that is not so yet."""
    if fault.moments.writable_ns is None or any(one.is_lasting for one in fault.incident):
        return inf
    return max(fault.moments.writable_ns, *(one.failover.seen.healed or 0 for one in fault.incident))


def _whole_gap(fault: Fault, producer: str) -> Gap:
    """Return a producer's longest gap. One that had not ended when the next fault began is measured for that fault.

    Example: the coordination service is paused, and a broker is killed 10 s later. Both have the same gap of 15 s.
    """
    gap = fault.impact.gaps[producer]
    while gap.get("is_ongoing") and fault.next_faults:
        fault = fault.next_faults[0]
        # The next fault has no gap for this producer until a sample has shown one.
        gap = longest_with_others([gap, fault.impact.gaps.get(producer, gap)])
    return gap
