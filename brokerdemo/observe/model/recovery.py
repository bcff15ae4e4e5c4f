"""The rules for what a fault has cost: when clients could write again, and what the prober and groups experienced."""

from brokerdemo.common.durations import NEVER_NS, NS_PER_MS
from brokerdemo.common.event_types import GroupResumed, GroupStoodStill, RecordsChecked
from brokerdemo.common.moments import STALL_NS
from brokerdemo.observe.fault_report import GroupImpact
from brokerdemo.observe.model.failover import Phase
from brokerdemo.observe.model.fault import Fault, Moments
from brokerdemo.observe.model.injections import may_end_sessions, may_stall_writes, slows_records
from brokerdemo.observe.model.outages import Outages, Span
from brokerdemo.observe.model.state import State


def needs_load(fault: Fault) -> bool:
    """Return True if the state cannot show whether this fault keeps clients from writing, as for a slow link."""
    # A broker that has reported a failed disk shuts down, and the state does show that.
    return slows_records(fault.injected) and fault.failover.seen.disk_failed is None


def acts_by_ns(fault: Fault) -> int:
    """Return the time by which the fault has had its effect, if it has any. A session ends only after its timeout."""
    if fault.log_repair is not None and not fault.log_repair.seems_over:
        return NEVER_NS  # damage acts when it is found
    if fault.failover.phase is Phase.DONE or not may_end_sessions(fault.injected):
        return fault.t0_ns
    timeout_ns = fault.injected.get("session_timeout_ms", 0) * NS_PER_MS
    # Within half a timeout after the fault's end, the broker has sent a heartbeat or its session has expired.
    # `healed` is None while the fault lasts, and then only the first term counts.
    return max(fault.t0_ns + timeout_ns, (fault.failover.seen.healed or 0) + timeout_ns // 2)


def when_writable(fault: Fault, state: State, outages: Outages, *, is_probed: bool) -> Moments:
    """Return the moments of a fault after which no partition is in an outage any more."""
    # The state does not show writes that wait for a slow link or disk, even if another fault has slowed it. Example:
    # broker 2 has a very slow link to its clients, and takes over from the killed broker 1. Only the prober can tell
    # when they can write again.
    is_visible = not needs_load(fault) and not any(map(may_stall_writes, state.faults.values()))
    # `moments.is_measured` is from an earlier decision about this fault, which `ClusterModel._revise` has withdrawn.
    is_measured = fault.moments.is_measured or is_probed or is_visible
    if not (spans := outages.since(fault.t0_ns)):
        return Moments(fault.t0_ns, is_measured=is_measured)
    return Moments(
        # A client can write only once it has found the new leaders, which `first_ack` shows.
        writable_ns=max([spans[-1].ended_ns, *filter(None, fault.failover.stages)]),
        # A span may have begun before this fault, which is charged at most the time since its own start.
        longest_outage_ns=max(min(span.longest_ns, span.ended_ns - fault.t0_ns) for span in spans),
        is_measured=is_measured,
        was_only_slow=spans[-1].was_only_slow,
    )


def later_outages(fault: Fault, outages: Outages, now_ns: int) -> list[Span]:
    """Return the outages of a second or more between `writable_ns` and the end of a network or disk fault."""
    # A broken link or disk can stall writes again and again while it lasts. A kill or a pause has one failover.
    if fault.moments.writable_ns is None or not fault.kind.affects_link_or_disk:
        return []
    until_ns = min([fault.failover.seen.healed or now_ns, *(later.t0_ns for later in fault.next_faults)])
    spans = (span for span in outages.since(fault.moments.writable_ns) if span.began_ns < until_ns)

    def length_ns(span: Span) -> int:
        # `longest_ns` counts only the outages that have ended, so it may still be 0 for the ongoing span.
        return now_ns - span.began_ns if span is outages.ongoing_span else span.longest_ns

    return [span for span in spans if length_ns(span) >= STALL_NS]


def is_complete(check: RecordsChecked | None) -> bool:
    """Return True if the prober's check has found every write acknowledged and readable."""
    return check is not None and not check["unreadable"] and check["waiting_ms"] is None


def note_group(fault: Fault, event: GroupResumed | GroupStoodStill, state: State) -> None:
    """Record that a group has reached a new coordinator or has rebalanced, unless that belongs to something later."""
    # A broker's event from before the fault can arrive after it.
    if event["t_ns"] <= fault.t0_ns:
        return
    if event["event"] == "group_stood_still" and _has_caused_rebalance(fault, event["group"]):
        impact = _impact_on_group(fault, event)
        if event["ms"] > (impact["still_ms"] or 0):
            impact["still_ms"], impact["assigned_ms"] = event["ms"], fault.ms(event["t_ns"])
    elif event["event"] == "group_resumed" and _has_moved_coordinator(fault, event, state):
        impact = _impact_on_group(fault, event)
        if impact["resumed_ms"] is None:
            impact["resumed_ms"] = fault.ms(event["t_ns"])


def _has_caused_rebalance(fault: Fault, group: str) -> bool:
    """Return True if the cluster has not recovered from the fault yet, or the fault has already affected the group.

    Example: a consumer joins its group a minute after the recovery. That rebalance is not due to the fault.
    """
    return fault.moments.replicated_ns is None or fault.is_lasting or group in fault.impact.groups


def _has_moved_coordinator(fault: Fault, resumed: GroupResumed, state: State) -> bool:
    """Return True if a group has resumed at the successor of the fault's target, or during the fault's outage.

    Example: broker 2 takes the group over from the killed broker 1, and later hands it back. Only the first counts.
    """
    takeovers, keys = fault.failover.partitions.takeovers, state.groups_by_partition([resumed["group"]])
    if successors := [takeovers[key].leader for key in keys if key in takeovers]:
        return resumed["broker"] in successors
    # No takeover is known, as when the target is a coordination server or did not coordinate this group. A stop
    # is then the likelier cause. Example: a partition stays offline, and 10 s later the coordinator is restarted.
    return fault.moments.writable_ns is None and all(isinstance(member, Fault) for member in fault.incident)


def _impact_on_group(fault: Fault, event: GroupResumed | GroupStoodStill) -> GroupImpact:
    new = GroupImpact(resumed_ms=None, still_ms=None, group=event["group"], protocol=event["protocol"])
    return fault.impact.groups.setdefault(event["group"], new)
