"""The rules for what a fault has cost: when clients could write again, and what the prober and groups experienced."""

from brokerdemo.durations import NS_PER_MS
from brokerdemo.internal_topics import OFFSETS_TOPIC, partition_of
from brokerdemo.observe.event_types import GroupResumed, GroupStoodStill, RecordsChecked
from brokerdemo.observe.model.failover import Phase
from brokerdemo.observe.model.fault import Fault, Moments
from brokerdemo.observe.model.injections import is_signal, may_end_sessions, may_stall_writes, slows_records
from brokerdemo.observe.model.outages import Outages, Span
from brokerdemo.observe.model.state import State
from brokerdemo.observe.moments import STALL_NS
from brokerdemo.topic_partition import TopicPartition


def needs_load(fault: Fault) -> bool:
    """Return True if the state cannot show whether this fault keeps clients from writing."""
    return slows_records(fault.injected) and fault.failover.seen.disk_failed is None


def acts_by_ns(fault: Fault) -> int:
    """Return the time by which the fault has had its effect, if it has any. A session ends only after its timeout."""
    if fault.failover.phase is Phase.DONE or not may_end_sessions(fault.injected):
        return fault.t0_ns
    timeout_ns = fault.injected.get("session_timeout_ms", 0) * NS_PER_MS
    return max(fault.t0_ns + timeout_ns, (fault.failover.seen.healed or 0) + timeout_ns // 2)


def when_writable(fault: Fault, state: State, outages: Outages, *, is_probed: bool) -> Moments:
    """Return the moments of a fault after which no partition is in an outage any more."""
    is_visible = not needs_load(fault) and not any(map(may_stall_writes, state.faults.values()))
    is_measured = fault.moments.is_measured or is_probed or is_visible
    if not (spans := outages.since(fault.t0_ns)):
        return Moments(fault.t0_ns, is_measured=is_measured)
    return Moments(
        # A client can write only once it has found the new leaders, which `first_ack` shows.
        writable_ns=max([spans[-1].ended_ns, *filter(None, fault.failover.stages)]),
        longest_outage_ns=max(min(span.longest_ns, span.ended_ns - fault.t0_ns) for span in spans),
        is_measured=is_measured,
        was_only_slow=spans[-1].was_only_slow,
    )


def later_outages(fault: Fault, outages: Outages, now_ns: int) -> list[Span]:
    """Return the outages of a second or more between `writable_ns` and the end of a network or disk fault."""
    if fault.moments.writable_ns is None or is_signal(fault.injected):
        return []
    until_ns = min([fault.failover.seen.healed or now_ns, *(later.t0_ns for later in fault.next_faults)])
    spans = (span for span in outages.since(fault.moments.writable_ns) if span.began_ns < until_ns)
    return [s for s in spans if (now_ns - s.began_ns if s is outages.ongoing_span else s.longest_ns) >= STALL_NS]


def is_complete(check: RecordsChecked | None) -> bool:
    """Return True if the prober's check has found every write acknowledged and readable."""
    return check is not None and not check.get("unreadable") and check.get("waiting_ms") is None


def note_group(fault: Fault, event: GroupResumed | GroupStoodStill, state: State) -> None:
    """Record that a group has reached a new coordinator or has rebalanced, unless that belongs to something later."""
    name, groups = event["group"], fault.impact.groups
    if event["event"] == "group_stood_still":
        is_concerned = fault.moments.replicated_ns is None or fault.is_lasting or name in groups
    else:
        count = sum(key.topic == OFFSETS_TOPIC for key in state.partitions)
        takeover = fault.failover.partitions.takeovers.get(
            TopicPartition(OFFSETS_TOPIC, partition_of(name, count or 1))
        )
        is_concerned = takeover.leader == event["broker"] if takeover else fault.moments.writable_ns is None
    if event["t_ns"] <= fault.t0_ns or not is_concerned:
        return
    group = groups.setdefault(
        name, {"resumed_ms": None, "still_ms": None, "group": name, "protocol": event["protocol"]}
    )
    if event["event"] == "group_stood_still":
        group["still_ms"] = max(event["ms"], group["still_ms"] or 0)
    elif group["resumed_ms"] is None:
        group["resumed_ms"] = fault.ms(event["t_ns"])
