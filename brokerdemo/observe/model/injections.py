"""What a fault can do, as far as its kind and the circumstances in its `fault_injected` event tell."""

from typing import cast

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.event_types import FaultDetails, FaultInjected
from brokerdemo.common.events import JSON
from brokerdemo.common.moments import STALL_NS
lazy from brokerdemo.faults.kinds import kind_of


def details_of(fault: JSON) -> FaultDetails:
    """Return the fields of a fault that say what exactly is broken."""
    return cast("FaultDetails", {name: fault[name] for name in FaultDetails.__annotations__ if name in fault})


def may_end_sessions(injected: FaultInjected) -> bool:
    """Return True if the fault stops heartbeats, or delays a round trip by more than the time between two."""
    kind = kind_of(injected)
    # A broker sends a heartbeat every third of its session timeout.
    # If the timeout is not known, no delay counts as slight.
    is_slight = 0 < kind.round_trip_ms < injected.get("session_timeout_ms", 0) / 3
    return kind.concerns_heartbeats(injected["target"]) and not is_slight


def slows_records(injected: FaultInjected) -> bool:
    """Return True for a fault of a broker's disk, and for its slow link to clients or to another broker."""
    # A fault without `broker` is one of a coordination server, through which no record passes.
    return "broker" in injected and kind_of(injected).slows_records


def may_stall_writes(injected: FaultInjected) -> bool:
    """Return True if the fault delays records so much that a write can wait for a second."""
    return slows_records(injected) and kind_of(injected).round_trip_ms * NS_PER_MS >= STALL_NS
