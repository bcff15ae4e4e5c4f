"""The invariants for any mix of faults, stops and moves. Each function yields a sentence for each violation."""

from collections.abc import Iterator

from brokerdemo.common.internal_topics import partition_of
from brokerdemo.observe.statements import types as t
from brokerdemo.observe.statements.wording import say
from tests.brokerdemo.cli.witness import state_path
from tests.brokerdemo.cli.witness_claims import LATE_S, Sequence

EDGE_S = 0.5
"""How long after a signal a broker may still acknowledge a write, and how late its new role may be reported."""
NO_OUTAGE = t.RecoveryVerdict.NO_OUTAGE, t.RecoveryVerdict.NO_OUTAGE_SO_FAR


def violated_invariants(sequence: Sequence) -> list[str]:
    checks = _no_ack_in_an_outage, _times_count_from_their_cause, _waits_include_retries, _ends, _one_summary
    checks += _all_are_members, _losses_are_reported
    return [violation for check in checks for violation in check(sequence)]


def _members(incident: dict) -> list[dict]:
    return [*incident["reports"], *incident["stops"]]


def _outages(report: dict, field: str = "outages") -> Iterator[tuple[str, float, float]]:
    """Yield the partition, the beginning and the end of each outage in the report of a fault or a stop."""
    for name, outage in report["users"][field].items():
        began = report["t_ns"] / 1e9 + outage["began_ms"] / 1000
        yield name, began, began + outage["ms"] / 1000


def _no_ack_in_an_outage(sequence: Sequence) -> Iterator[str]:
    """Check that a partition is not out while its leader acknowledges writes."""
    for shot in sequence.snapshots:
        for report in [*shot.reports.values(), *shot.stops]:
            for name, began, ended in [*_outages(report), *_outages(report, "outages_after")]:
                writes = sequence.witness.writes[name].values()
                if any(began + EDGE_S < write.sent < write.acked < ended - EDGE_S for write in writes):
                    yield f"{name} acknowledged a write in its outage from {began:.3f} to {ended:.3f} s"


def _times_count_from_their_cause(sequence: Sequence) -> Iterator[str]:
    """Check that a group's return counts from a fault only if no stop was the first to move its coordinator."""
    znodes = sequence.witness.znodes
    count = sum(path.startswith("/topics/__consumer_offsets/") and path.endswith("/state") for path in znodes.versions)
    stops = sequence.stops_began
    for report in sequence.reports:
        t0 = report["t_ns"] / 1e9
        for group in (group for group in report["groups"] if group["resumed_ms"] is not None):
            path = state_path(f"__consumer_offsets/{partition_of(group['group'], count)}")
            stopped = next((at for at in stops if t0 + LATE_S < at < t0 + group["resumed_ms"] / 1000), None)
            leaders = {state["leader"] for state in znodes.values(path, t0, stopped)} if stopped else set()
            if len(leaders) == 1 and report["target"] not in leaders:
                yield f"{report['fault']} has {group}, but it was a later stop that moved the coordinator"


def _waits_include_retries(sequence: Sequence) -> Iterator[str]:
    """Check that an incident's longest wait covers each record that was answered during one of its outages."""
    for number, shot in enumerate(sequence.snapshots):
        for members in map(_members, shot.incidents):
            gaps = [member["users"]["gaps"]["witness"] for member in members if "witness" in member["users"]["gaps"]]
            waits_s = [
                attempt.ended - attempt.created
                for report in members
                for name, began, ended in _outages(report)
                for attempt in sequence.witness.attempts[name]
                if attempt.is_answered
                and max(began, report["t_ns"] / 1e9) < attempt.created < attempt.ended < min(ended, shot.began)
            ]
            reported_s, waited_s = max((gap["ms"] / 1000 for gap in gaps), default=0), max(waits_s, default=0)
            if reported_s < waited_s - LATE_S and not members[0]["users"]["may_hide_waits"]:
                yield f"at snapshot {number}, a record had waited {waited_s:.2f} s, and the reports have {gaps}"


def _ends(sequence: Sequence) -> Iterator[str]:
    """Check that "so far" is gone once the cluster is repaired, and that "after the recovery" is not said too early."""
    for timeline in sequence.snapshots[-1].timelines:
        yield from (f"{timeline.tag} ends with: {text}" for text in map(say, timeline.results) if "so far" in text)
    for shot in sequence.snapshots:
        for timeline in shot.timelines:
            is_lasting = timeline.fault and timeline.fault["fault"] in [
                fault["fault"] for fault in shot.status["faults"]
            ]
            is_later = any(isinstance(result, t.PartitionsOut) and result.is_after_fault for result in timeline.results)
            if is_later and (is_lasting or (timeline.table and timeline.fault)):
                yield f"{timeline.tag} dates an outage after a fault that lasts, or after a restart of its own"


def _one_summary(sequence: Sequence) -> Iterator[str]:
    """Check that the results of an incident with a restart agree with each other."""
    for timeline in (timeline for shot in sequence.snapshots for timeline in shot.timelines if timeline.table):
        is_denied = any(isinstance(result, t.Recovery) and result.verdict in NO_OUTAGE for result in timeline.results)
        if is_denied and any(isinstance(result, t.PartitionsOut) and result.subjects for result in timeline.results):
            yield f"{timeline.tag} says both that there was an outage, and that there was none"


def _all_are_members(sequence: Sequence) -> Iterator[str]:
    """Check that each loss of a registration, and each change of replicas, happened during a member of an incident."""
    last, witness = sequence.snapshots[-1], sequence.witness
    stopped = {row["broker"] for stop in last.stops for row in stop["stops"]}
    stopped |= {broker for report in sequence.reports for broker in (report["target"], *report["lost_brokers"])}
    for broker in (broker["id"] for broker in sequence.snapshots[0].status["brokers"]):
        if broker not in stopped and sequence.was_deleted(broker, sequence.steps[0].began, last.began):
            yield f"broker {broker} has lost its registration, which no member of an incident reports"
    assignments = witness.znodes.values(f"/topics/{witness.topic}", sequence.steps[0].began, last.began - LATE_S)
    replicas = {str([partition["replicas"] for partition in value["partitions"].values()]) for value in assignments}
    if len(replicas) > 1 and not any(stop["action"] in ("reassign", "drain") for stop in last.stops):
        yield "replicas have moved, and no incident has a move"


def _losses_are_reported(sequence: Sequence) -> Iterator[str]:
    """Check that each lost record is in the report of some member."""
    last = sequence.snapshots[-1]
    users = [report["users"] for report in (*last.reports.values(), *last.stops)]
    losses = [loss for report in users for loss in (*report["lost"], *report["lost_after"])]
    for name, offset in sorted(sequence.lost):
        if not any(loss["partition"] == name and loss["first"] <= offset <= loss["last"] for loss in losses):
            yield f"no report has the lost records of {name}"
