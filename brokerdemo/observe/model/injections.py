"""What a fault can do, as far as its `fault_injected` event alone tells."""

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.event_types import FaultInjected
from brokerdemo.common.moments import STALL_NS
from brokerdemo.observe.fault_kinds import GRACEFUL, kind_of


def is_signal(injected: FaultInjected) -> bool:
    """Return False for a fault of a link or a disk. All others count, also a request fault or a deleted znode."""
    return not kind_of(injected).affects_link_or_disk


def shuts_down(injected: FaultInjected) -> bool:
    """Return True if the target performs a controlled shutdown, handing over its leaderships before it exits."""
    # A broker also shuts down without a signal, when its disk is full or fails.
    return injected.get("signal") in GRACEFUL or kind_of(injected).ends_process


def ends_process(injected: FaultInjected) -> bool:
    """Return True if the target's process ends: it is killed, has died, or shuts down."""
    return injected.get("signal") == "KILL" or injected["kind"] == "exit" or shuts_down(injected)


def stops_at_once(injected: FaultInjected) -> bool:
    """Return True if the target stops serving at the time of the fault, without a controlled shutdown."""
    return injected.get("signal") == "STOP" or (ends_process(injected) and not shuts_down(injected))


def concerns_heartbeats(injected: FaultInjected) -> bool:
    """Return False for a fault of a broker's links that spares its links to the coordination service."""
    # A target with a name is a coordination server, which is where the heartbeats go. A disk counts too: a broker
    # that is blocked by a slow one gives up its session.
    if injected["kind"] not in ("cut", "slow") or isinstance(injected["target"], str):
        return True
    return any(str(peer).startswith("coordination") for peer in injected["peers"])


def may_end_sessions(injected: FaultInjected) -> bool:
    """Return True if the fault stops heartbeats, or delays a round trip by more than the time between two."""
    # A full or failing disk is no delay: the broker shuts down, which ends its session.
    is_delay = injected["kind"] in ("slow", "disk") and not shuts_down(injected)
    # A broker sends a heartbeat every third of its session timeout.
    # If the timeout is not known, no delay counts as slight.
    is_slight = is_delay and _round_trip_ms(injected) < injected.get("session_timeout_ms", 0) / 3
    return concerns_heartbeats(injected) and not is_slight


def slows_records(injected: FaultInjected) -> bool:
    """Return True for a fault of a broker's disk, and for its slow link to clients or to another broker."""
    peers = injected["peers"] if injected["kind"] == "slow" else ()
    is_on_path = "disk" in injected or any(isinstance(peer, int) or peer == "clients" for peer in peers)
    # A fault without `broker` is one of a coordination server, through which no record passes.
    return "broker" in injected and is_on_path


def may_stall_writes(injected: FaultInjected) -> bool:
    """Return True if the fault delays records so much that a write can wait for a second."""
    return slows_records(injected) and _round_trip_ms(injected) * NS_PER_MS >= STALL_NS


def _round_trip_ms(injected: FaultInjected) -> int:
    """Return how much longer a slow link or disk can make a round trip: twice its delay with full jitter."""
    delay_ms = injected["disk"]["delay_ms"] if "disk" in injected else injected.get("delay_ms", 0)
    return 2 * (delay_ms + injected.get("jitter_ms", 0))
