"""The built-in metrics of a scenario's run: when each starts and ends, and when it has no value.

`BUILT_IN` defines them, and the manual shows the same table. The functions compute them from fault reports and events.
If a value cannot be known, they return the reason as a string instead of a number.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, Literal, NamedTuple, cast

from brokerdemo.common.event_types import BaseEvent, ProcessExited, RecordsChecked, is_a
from brokerdemo.common.events import JSON
from brokerdemo.common.internal_topics import OWN_TOPICS
from brokerdemo.common.moments import REPLICATED, SERVING, WRITABLE
from brokerdemo.common.plurals import plural
from brokerdemo.common.topic_partition import TopicPartition
from brokerdemo.observe.fault_report import FaultReport
from brokerdemo.observe.model.entities import PartitionChange
from brokerdemo.observe.model.state import State
from brokerdemo.observe.model.updates.dispatch import apply_event
from brokerdemo.observe.statements import measurements, wording

Kind = Literal["ms", "count", "rate"]
type Value = float | str
"""The value of a metric, or a string that says why it has none."""
type Assignment = Mapping[str, tuple[int | None, int]]
"""The leader and the leader epoch of each partition, keyed by `topic/number`."""


class Metric(NamedTuple):
    """The definition of a metric. Its texts complete the phrases "begins with", "ends when" and "has no value if"."""

    kind: Kind
    begins: str
    ends: str
    missing: str


MOMENTS: Final = {"recovery_ms": SERVING, "writable_ms": WRITABLE, "replicated_ms": REPLICATED}
"""The metric for each of the three moments of a recovery."""
NOT_CHECKED: Final = "it is not measured for a request fault, or on an external cluster without a topic of the run"
_REPLACED = "there was no failover"
_ENDS_FIRST = "the scenario ends before that"
_READ = "there is no load, or a record cannot be read"
_NO_TOPIC = "there is no topic"
_NO_RULES = "there are no rules"
_NO_READERS = "there are no readers"
_EXTERNAL = "the cluster is external"
_SPREAD = "the most {} on a live broker minus the fewest, over all user topics or within one, whichever is larger"

BUILT_IN: Final[Mapping[str, Metric]] = {
    # One value for each fault that the scenario waits for with `recovered`, `writable` or `replicated`.
    "detect_ms": Metric("ms", "the signal", "the controller has detected the loss of the broker", _REPLACED),
    "elect_ms": Metric("ms", "detection", "a controller is active; 0 if the controller survived", _REPLACED),
    "leader_election_ms": Metric("ms", "detection or election", "the last new leader is elected", _REPLACED),
    "serve_ms": Metric("ms", "the write of the last new leader", "the last new leader is serving", _REPLACED),
    "recovery_ms": Metric("ms", "the signal", f"{SERVING}, even if they reject writes", _REPLACED),
    "writable_ms": Metric(
        "ms",
        "the signal, or each restart of a running broker if the scenario waits for no fault",
        f"{WRITABLE}; 0 if they always could",
        f"{_ENDS_FIRST}, or a link or disk is slow and there is no load",
    ),
    "replicated_ms": Metric("ms", "the signal", f"{REPLICATED}; 0 if they always were", _ENDS_FIRST),
    "first_ack_ms": Metric(
        "ms", "the signal", "the last new leader has acknowledged a write", f"there is no load, or {_REPLACED}"
    ),
    "unavailable_ms": Metric(
        "ms",
        "the signal, or the due time of a later write",
        "that write is acknowledged; the longest wait counts",
        "there is no load, or a write is still pending",
    ),
    "repair_ms": Metric(
        "ms",
        "damage to a log",
        "the log is whole again, and its replica is in the ISR",
        f"no log is damaged, or {_ENDS_FIRST}",
    ),
    # One value for each run.
    "acked_lost": Metric(
        "count", "the load", "all brokers are back; counts acknowledged records that are missing", _READ
    ),
    "duplicates": Metric("count", "the load", "all brokers are back; counts records that are stored twice", _READ),
    "leader_moves": Metric("count", "the scenario", "it ends; counts leader changes of user partitions", ""),
    "epoch_changes": Metric("count", "the scenario", "it ends; counts controller elections", ""),
    "registrations": Metric("count", "the scenario", "it ends; counts broker registrations", ""),
    "writable_share": Metric(
        "rate", "the scenario", "all brokers are back; the share of that time without an outage", _NO_TOPIC
    ),
    "replica_spread": Metric("count", "the scenario", f"it ends; {_SPREAD.format('replicas')}", _NO_TOPIC),
    "leader_spread": Metric("count", "the scenario", f"it ends; {_SPREAD.format('leaders')}", _NO_TOPIC),
    "copied_bytes": Metric("count", "the scenario", "it ends; the size of the replicas that have moved", _EXTERNAL),
    # One value for each call of `steady` after a fault, or after a broker was restarted, added or removed.
    "balanced_ms": Metric(
        "ms",
        "the last fault, restart, addition or removal of a broker before each `steady`",
        "the last replica and the last leader have moved, and the load is even; 0 if none had to",
        "the scenario does not wait with `steady`, or the load stays uneven",
    ),
    # One value for each broker.
    "rejoin_ms": Metric("ms", "the request to restart it", "the broker is registered again", "it did not restart"),
    "in_sync_ms": Metric("ms", "the request to restart it", "all its replicas are in sync", "it did not restart"),
    "config_delay_ms": Metric("ms", "the writing of a setting", "the broker has applied it", "nothing was set"),
    # The readers: one value for each record, one for each fault, and one for each run.
    "delivery_ms": Metric(
        "ms", "the due time of a record of the load", "a reader has read it", f"{_NO_READERS}, or it is never read"
    ),
    "caught_up_ms": Metric(
        "ms",
        "the signal, the kill of a reader, or each restart of a running broker",
        "the readers have read all that was due until clients could write, and every record that is a second late",
        f"{_NO_READERS}, there is no such fault, or they stay behind",
    ),
    "peak_lag": Metric("count", "the scenario", "it ends; the most records that were due and not read", _NO_READERS),
    "read_again": Metric("count", "the scenario", "it ends; counts records that were read once more", _NO_READERS),
    "never_read": Metric("count", "the scenario", "all brokers are back; counts records not read", _NO_READERS),
    # With alert rules: one value for each fault or restart.
    "alert_ms": Metric("ms", "the fault", "the first alert fires that was not active before it", "none fires"),
    "alerts_fired": Metric("count", "the fault", "the next begins; counts the rules with such an alert", _NO_RULES),
}
OF_ALERTS: Final = ("alert_ms", "alerts_fired")
OF_GROUPS: Final = ("caught_up_ms", "peak_lag", "read_again")
"""The metrics that the brokers also measure for a user's group, once for each fault or restart."""
OF_READERS: Final = ("delivery_ms", *OF_GROUPS, "never_read")
OF_AWAITED_FAULTS: Final = (
    "detect_ms",
    "elect_ms",
    "leader_election_ms",
    "serve_ms",
    "recovery_ms",
    "first_ack_ms",
    "writable_ms",
    "replicated_ms",
)
"""The metrics that have no value unless the scenario passes a fault to `recovered`."""


def of_fault(report: JSON) -> dict[str, Value]:
    """Compute the metrics of one fault from its report."""
    fault = cast("FaultReport", report)
    stages = fault["stages_ms"]
    if not fault["recovered"]:
        why = "it is not recovered"
    elif stages["detected"] is None:
        why = "it caused no failover of its own"  # such as a pause that ended before the session expired
    else:
        why = "no broker was replaced"  # such as a killed coordination server, which has only `detected` and `serving`

    def between(begin: str, end: str) -> Value:
        begin_ms, end_ms = stages[begin], stages[end]
        return why if begin_ms is None or end_ms is None else float(end_ms - begin_ms)

    values: dict[str, Value] = {
        "detect_ms": why if stages["detected"] is None else stages["detected"],
        "elect_ms": between("detected", "controller"),
        "leader_election_ms": between("controller", "reassigned"),
        "serve_ms": between("reassigned", "serving"),
        "recovery_ms": why if stages["serving"] is None else stages["serving"],
    }
    # The metadata of an external cluster shows the loss and the new controller at once. That is no election in 0 ms.
    has_new_controller = fault.get("new_controller") not in (None, fault.get("controller_before"))
    if fault.get("detected_by") == "unknown" and has_new_controller and values["elect_ms"] == 0:
        values["elect_ms"] = "the cluster does not show when the election began"
    first_ack_ms, waited_ms = stages.get("first_ack"), fault.get("unavailable_ms")
    values["first_ack_ms"] = _no_first_ack(fault, why) if first_ack_ms is None else first_ack_ms
    values["unavailable_ms"] = _no_wait(fault, why) if waited_ms is None else waited_ms
    for repair in measurements.repairs([fault]):
        values["repair_ms"] = wording.say(repair) if repair.ms is None else repair.ms
    return values


def of_moments(fault: FaultReport) -> dict[str, Value]:
    """Compute `writable_ms` and `replicated_ms` from the report of a fault."""
    if "moments" not in fault:
        return dict.fromkeys(("writable_ms", "replicated_ms"), NOT_CHECKED)
    moments = fault["moments"]
    writable_ms, replicated_ms = measurements.end_ms(moments), moments["replicated_ms"]
    partitions = [name for outage in moments["outages"] for name in outage["partitions"]]
    outage = f"{wording.partitions(partitions)} had an outage" if partitions else "this moment had not been reached"
    unwritable = moments.get("not_measured", f"at the end, {outage}; wait with `await cluster.writable(fault)`")
    behind = "at the end, some replicas were not in sync; wait with `await cluster.replicated(fault)`"
    return {
        "writable_ms": unwritable if writable_ms is None else writable_ms,
        "replicated_ms": behind if replicated_ms is None else replicated_ms,
    }


def _no_first_ack(fault: FaultReport, why: str) -> str:
    """Return why a fault has no `first_ack_ms`. `why` is the reason for which its other stages are missing."""
    if fault["stages_ms"]["serving"] is None:
        return why
    # `acked` comes from the prober's check of this fault, so it is None if no prober has made one.
    if fault.get("acked") is None:
        return "there was no load"
    if fault.get("refused"):
        return "writes were rejected"
    return "the broker led none of the partitions that the prober writes to"


def _no_wait(fault: FaultReport, why: str) -> str:
    """Return why a fault has no `unavailable_ms`. `why` is the reason for which its stages are missing."""
    # A running prober is asked for its check when the fault settles. Only from then on does a missing result mean
    # that there was no prober.
    if fault.get("waiting_ms") is None:
        return "there was no load" if fault["settled"] else why
    return f"still waiting, more than {fault['waiting_ms']:.0f} ms"


def of_records(events: Iterable[JSON]) -> dict[str, Value]:
    """Compute `acked_lost` and `duplicates` from the events of a run.

    For each prober process, only its last check counts, ignoring checks about a single fault.
    """
    last: dict[int, RecordsChecked] = {}
    for event in cast("Iterable[BaseEvent]", events):
        if is_a(event, ProcessExited) and event.get("process") == "prober" and not event.get("expected"):
            return dict.fromkeys(("acked_lost", "duplicates"), "the prober ended, and what it had written is not known")
        # A check about a fault counts only the losses and duplicates that were found since that fault.
        if is_a(event, RecordsChecked) and "fault" not in event:
            last[event["prober_ns"]] = event
    if not last:
        return dict.fromkeys(("acked_lost", "duplicates"), "there was no load")
    if unread := sum(event["unreadable"] for event in last.values()):
        return dict.fromkeys(("acked_lost", "duplicates"), f"{plural(unread, 'acknowledged record')} cannot be read")
    return {
        "acked_lost": sum(event["lost"] for event in last.values()),
        "duplicates": sum(event["duplicates"] for event in last.values()),
    }


def of_cluster(events: Sequence[JSON], before: Assignment) -> dict[str, Value]:
    """Count the leader changes, controller elections and broker registrations in the events of a run.

    `before` has the leaders at the start. The same leader at a new epoch does not count as a change.
    """
    state, names, moves = State(), [event["event"] for event in events], 0
    leaders = {TopicPartition.parse(name): leader for name, (leader, _epoch) in before.items()}
    for change in (change for event in events for change in apply_event(state, cast("BaseEvent", event))):
        if isinstance(change, PartitionChange) and change.after and change.is_takeover:
            leader = change.after.leader
            has_moved = leaders.get(change.key, leader) != leader  # the first leader of a new partition is no move
            if has_moved and change.key.topic not in OWN_TOPICS:
                moves += 1
            leaders[change.key] = leader
    return {
        "leader_moves": moves,
        "epoch_changes": names.count("controller_elected"),
        "registrations": names.count("broker_registered"),
    }
