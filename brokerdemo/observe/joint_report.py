"""Combines the reports of the faults that one command has injected, so that they can be shown as one fault.

A command such as `kill all` records one fault for each process, and the JSON output lists them all. But they share one
recovery and one check by the prober: a stage is reached when it is reached for every process, and a lost record, which
every report counts, is lost once.
"""

from collections.abc import Iterable, Sequence
from typing import Final, cast

from brokerdemo.durations import NS_PER_MS
from brokerdemo.observe.events import JSON
from brokerdemo.observe.fault_kinds import kind_of
from brokerdemo.observe.fault_report import STAGES, FaultReport, MomentsReport, ReplicaMovesReport

_LISTS: Final = ("roles", "led", "follows", "offline", "refused", "probed", "notes")


def joint_report(reports: Sequence[FaultReport]) -> FaultReport:
    """Return one report for these faults. It has the id of the first, and lists all processes in `targets`."""
    if len(reports) == 1:
        return reports[0]
    first = reports[0]
    brokers = [report for report in reports if isinstance(report["target"], int)]
    measured = [report for report in brokers if _needs_failover(report)] or brokers or reports
    joint = max(measured, key=_slowness).copy()
    joint["fault"], joint["t_ns"] = first["fault"], first["t_ns"]
    joint["targets"] = [report["target"] for report in reports]
    joint["stages_ms"] = {stage: _stage_ms(measured, stage, first["t_ns"]) for stage in STAGES}
    joint["recovered"] = all(report["recovered"] for report in reports if report in measured or _is_signal(report))
    joint["settled"] = all(report.get("settled") for report in measured)
    for field in _LISTS:
        joint[field] = _union(cast("JSON", report).get(field, ()) for report in reports)
    joint["moved"] = [move for report in reports for move in report.get("moved", ())]
    joint["lost_brokers"] = sorted({broker for report in reports for broker in report.get("lost_brokers", ())})
    joint["replica_moves"] = _replica_moves(reports)
    if given_up := max((report.get("given_up", []) for report in reports), key=len):
        joint["given_up"] = given_up
    if "next_fault" in first:
        joint["next_fault"] = first["next_fault"]
    if awaited := _union(report.get("awaited_broker", ()) for report in reports):
        joint["awaited_broker"] = awaited
    if "moments" in joint:
        joint["moments"] = _moments(measured, first["t_ns"])
    if any(report.get("healed_ms") is None for report in reports):
        joint["healed_ms"] = None
    _combine_clients(joint, reports)
    return joint


def _is_signal(report: FaultReport) -> bool:
    return not kind_of(report).part


def _needs_failover(report: FaultReport) -> bool:
    """Return False for a fault that went unnoticed, and for a network or disk fault that has not been noticed yet."""
    return any(report["stages_ms"].values()) or (_is_signal(report) and not report["recovered"])


def _slowness(report: FaultReport) -> tuple[bool, float]:
    return not report["recovered"], max(filter(None, report["stages_ms"].values()), default=0.0)


def _stage_ms(reports: Sequence[FaultReport], stage: str, t0_ns: int) -> float | None:
    """Return when the last fault reached a stage, counted from `t0_ns`, or None if one has not reached it."""
    times = []
    for report in reports:
        if stage == "first_ack" and not report.get("probed"):
            continue
        ms = report["stages_ms"].get(stage)
        if ms is None:
            return None
        times.append(round(ms + (report["t_ns"] - t0_ns) / NS_PER_MS, 3))
    if stage == "first_ack" and times:  # a stage is never earlier than the one before it
        serving_ms = _stage_ms(reports, "serving", t0_ns)
        return None if serving_ms is None else max(serving_ms, *times)
    return max(times, default=None)


def _moments(reports: Sequence[FaultReport], t0_ns: int) -> MomentsReport:
    """Return the moments of several faults together: for each moment the latest time, counted from `t0_ns`."""
    offsets_ms = [(report["t_ns"] - t0_ns) / NS_PER_MS for report in reports]

    def latest(times: list[float | None]) -> float | None:
        shifted = (round(ms + offset_ms, 3) for ms, offset_ms in zip(times, offsets_ms, strict=True) if ms)
        return None if None in times else max(shifted, default=0.0)

    moments = [report["moments"] for report in reports]
    return {
        **max(moments, key=lambda one: ("not_measured" in one, one["writable_ms"] is None, one["writable_ms"])),
        "writable_ms": latest([one["writable_ms"] for one in moments]),
        "replicated_ms": latest([one["replicated_ms"] for one in moments]),
        "outages": max((one["outages"] for one in moments), key=len),
    }


def _union(lists: Iterable[Iterable[str]]) -> list[str]:
    return list(dict.fromkeys(name for names in lists for name in names))


def _replica_moves(reports: Sequence[FaultReport]) -> ReplicaMovesReport | None:
    """Combine the reassignments. Brokers that are lost together may share one plan, whose moves count once."""
    scheduled = [(report["t_ns"], moves) for report in reports if (moves := report.get("replica_moves"))]
    if not scheduled:
        return None
    started = {}
    for t0_ns, moves in scheduled:
        if moves["started_ms"] is not None:
            started[round(t0_ns / NS_PER_MS + moves["started_ms"])] = moves
    if not started:
        return min((moves for _, moves in scheduled), key=lambda moves: moves["returned_ms"] is not None)
    joint = started[min(started)].copy()
    joint["moves"] = sum(moves["moves"] for moves in started.values())
    ends = [moves["finished_ms"] for moves in started.values()]
    joint["finished_ms"] = None if None in ends else max(filter(None, ends))
    return joint


def _combine_clients(joint: FaultReport, reports: Sequence[FaultReport]) -> None:
    """Set the figures about clients. The records are those of the latest check, which covers the earlier ones."""
    checked = [report for report in reports if report.get("acked") is not None]
    if not checked:
        return
    latest = max(checked, key=lambda report: (report["acked"], report["acked_lost"] or 0))
    joint["acked"], joint["acked_lost"] = latest["acked"], latest["acked_lost"]
    joint["unreadable"], joint["duplicates"] = latest.get("unreadable"), latest["duplicates"]
    waiting = [ms for report in checked if (ms := report.get("waiting_ms")) is not None]
    waited = [ms for report in checked if (ms := report["unavailable_ms"]) is not None]
    joint["waiting_ms"] = max(waiting, default=None)
    joint["unavailable_ms"] = None if waiting else max(waited, default=None)
