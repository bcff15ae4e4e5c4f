"""Finds, in the faults and events of a run, the signs that a scenario has measured less than it seems to."""

import math
from collections.abc import Container, Iterator, Mapping, Sequence

from brokerdemo.common.events import JSON
from brokerdemo.common.process_names import process_name
from brokerdemo.faults.kinds import Kill, kind_of
from brokerdemo.observe.fault_report import FaultReport
from brokerdemo.observe.metrics import OF_AWAITED_FAULTS
from brokerdemo.scenario.declare import Scenario
from brokerdemo.scenario.thresholds import Threshold

NOTICEABLE_MS = 100
"""A fault that lasted this long, and delayed a write by as much, has had an effect even if no process reacted to it."""
_REACTIONS = frozenset(
    {
        "broker_fenced",
        "broker_lost",
        "controller_elected",
        "coordination_looking",
        "coordination_suspended",
        "disk_failed",
        "isr_changed",
        "leader_started",
        "process_exited",
        "session_expired",
        "write_failed",
    }
)


def of_faults(faults: Sequence[FaultReport], awaited: Container[str], thresholds: Sequence[Threshold]) -> Iterator[str]:
    """Yield a warning for each fault whose recovery the scenario seems to measure, but does not.

    `faults` are the reports from the moment at which the scenario's function returned.
    """
    is_measuring = not thresholds or any(threshold.metric in OF_AWAITED_FAULTS for threshold in thresholds)
    for fault in faults:
        kind = kind_of(fault)
        if not kind.expects_failover or "strike" in fault:
            continue
        is_awaited = any(name in awaited for name in fault.get("injected_with", [fault["fault"]]))
        is_pending = not kind.affects_link_or_disk and not fault["settled"] and fault["healed_ms"] is None
        has_measurable_failover = is_measuring and fault["detected_by"] is not None
        if not is_awaited and (is_pending or has_measurable_failover):
            yield f"{_name(fault)} is never passed to `await cluster.recovered(fault)`, so its recovery is not measured"


def of_short_faults(healed: Sequence[FaultReport], events: Sequence[JSON]) -> Iterator[str]:
    """Yield a warning for each fault that the scenario has healed before it had any effect."""
    for fault in healed:
        if not _has_had_effect(fault, events):
            advice = "wait for the effect first, as with `await cluster.recovered(fault)`"
            yield f"{_name(fault)} was healed before it had any effect; {advice}"


def why_not_triggered(faults: Sequence[FaultReport], healed: Sequence[FaultReport], events: Sequence[JSON]) -> str:
    """Return why a run's faults have tested nothing, because each was healed at once. Otherwise return "".

    A longer fault, or one whose duration the scenario has set, may be meant to show that nothing happens.
    """
    at_once = [fault for fault in healed if (fault["healed_ms"] or 0) < NOTICEABLE_MS and "for_ms" not in fault]
    sentences = list(of_short_faults(at_once, events))
    return sentences[0] if faults and len(sentences) == len(faults) else ""


def _has_had_effect(fault: FaultReport, events: Sequence[JSON]) -> bool:
    if not kind_of(fault).is_lasting or fault["detected_by"] is not None:
        return True
    lasted_ms = fault["healed_ms"] or 0
    end_ns = fault["t_ns"] + lasted_ms * 1e6
    has_reaction = any(event["event"] in _REACTIONS and fault["t_ns"] <= event["t_ns"] <= end_ns for event in events)
    has_delayed_writes = min(lasted_ms, fault["unavailable_ms"] or 0) >= NOTICEABLE_MS
    has_delayed_messages = lasted_ms >= fault.get("delay_ms", math.inf)
    # The prober does not use a coordination server, so it cannot show what that server's own clients noticed.
    may_have_delayed_clients = isinstance(fault["target"], str) and lasted_ms >= NOTICEABLE_MS
    return has_reaction or has_delayed_writes or has_delayed_messages or may_have_delayed_clients


def why_load_is_late(events: Sequence[JSON], thresholds: Sequence[Threshold]) -> str:
    """Return a sentence if a scenario that starts without a load judges losses, but writes nothing before a fault."""
    names = [event["event"] for event in events]
    if "first_ack" in names and any(threshold.metric == "acked_lost" for threshold in thresholds):
        first_ack = names.index("first_ack")
        if "fault_injected" in names and not {"fault_injected", "fault_healed"} & set(names[first_ack:]):
            return "the load began after the last fault, so no fault could have lost a record; declare `load=`"
    return ""


def of_moves(
    scenario: Scenario,
    faults: Sequence[FaultReport],
    events: Sequence[JSON],
    heals_ns: Sequence[int],
    replicated_calls_ns: Mapping[str, int],
) -> Iterator[str]:
    """Yield a warning wherever a scenario seems to time the move of replicas, but times something else.

    `heals_ns` are the times at which it called `heal`, and `replicated_calls_ns` those of `replicated`, by fault.
    """
    judged = {threshold.metric for threshold in scenario.thresholds}
    moved_ns = [event["t_ns"] for event in events if event["event"] == "replica_moves_finished" and event["partitions"]]
    if all(topic.rf >= scenario.brokers for topic in scenario.topics):
        return  # there is no broker that replicas could move to
    for fault in faults:
        timed_ns = replicated_calls_ns.get(fault["fault"], math.inf if "replicated_ms" in judged else 0)
        heal_ns = min((healed_ns for healed_ns in heals_ns if fault["t_ns"] < healed_ns < timed_ns), default=None)
        is_kill = isinstance(kind_of(fault), Kill)
        if is_kill and heal_ns and not any(fault["t_ns"] < t_ns < heal_ns for t_ns in moved_ns):
            yield (
                f"`heal` ended {_name(fault)} before its replicas had moved, so replicated_ms times the broker's "
                "return; call `replicated` first, or write `restart(fault.target)` if you mean the return"
            )


def _name(fault: FaultReport) -> str:
    return f"the {fault['kind']} of {process_name(fault['target'])} ({fault['fault']})"
