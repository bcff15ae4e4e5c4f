"""The rows of the chart that continues a failover's: the replica moves, and each broker's load before and after."""

from collections.abc import Sequence
from typing import Final

from brokerdemo.common.copy_progress import readable_bytes
from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.plurals import plural
from brokerdemo.common.process_names import processes_name
from brokerdemo.observe.fault_chart import Stage
from brokerdemo.observe.fault_report import BrokerLoad, Reassignment

CHARTS_MAX: Final = 3
_ROW: Final = "{:>10}  {:>12}  {:>12}"
_NO_LOAD: Final = BrokerLoad(broker=0, replicas=(0, 0), leaders=(0, 0))


def charts_of(reassignments: Sequence[Reassignment], t0_ns: int) -> list[list[Stage]]:
    """Return the rows of a chart for each of the latest reassignments. Their times count from `t0_ns`."""
    charts, start_ms = [], 0.0
    for moves in reassignments:
        ends_ns = {
            "delay": moves["began_ns"],
            "copied": moves["copied_ns"],
            "in_sync": moves["in_sync_ns"],
            "deleted": moves["removed_ns"],
            "leaders": moves["leaders_ns"],
        }
        if moves["cancelled"] and not moves["destinations"]:
            ends_ns = {"delay": moves["began_ns"], "cancelled": moves["removed_ns"]}
        stages = []
        for name, end_ns in ends_ns.items():
            end_ms = None if end_ns is None else max(start_ms, (end_ns - t0_ns) / NS_PER_MS)
            detail = _pending(name, moves) if end_ms is None else _reached(name, moves)
            stages.append(Stage(name, start_ms, end_ms, detail))
            start_ms = end_ms or start_ms
        charts.append(stages)
    return charts[-CHARTS_MAX:]


def _reached(name: str, moves: Reassignment) -> str:
    match name:
        case "delay":
            internal = f" + {moves['internal_replicas']} internal" if moves["internal_replicas"] else ""
            return f"moves begin: {plural(moves['replicas'], 'replica')}{internal}"
        case "copied" if moves["copied"]:
            size = "the logs" if moves["copied_bytes"] is None else readable_bytes(moves["copied_bytes"])
            return f"{size} to {processes_name(moves['destinations'])}"
        case "cancelled":
            return "no new replica is kept"
        case "in_sync" if moves["cancelled"]:
            return f"{moves['copied']} joined, {moves['cancelled']} cancelled or replaced"
        case "in_sync":
            return "the new replicas have joined the ISRs"
        case "deleted" if moves["removed_from"]:
            return f"{'some' if moves['cancelled'] else 'the'} replicas on {processes_name(moves['removed_from'])}"
        case "copied" | "deleted":
            return "none"
    return "the preferred replicas lead"


def _pending(name: str, moves: Reassignment) -> str:
    if name == "copied":
        total = moves["replicas"] + moves["internal_replicas"] - moves["cancelled"]
        return f"{moves['copied']} of {total} replicas so far"
    if name == "leaders" and moves["removed_ns"] is not None:
        return f"{plural(moves['unpreferred'], 'partition')} without the preferred leader"
    return "not yet"


def loads_of(reassignments: Sequence[Reassignment]) -> list[str]:
    """Return a heading, and a line with each broker's replicas and leaders before the first and after the last."""
    first, last = ({load["broker"]: load for load in reassignments[at]["brokers"]} for at in (0, -1))
    lines = [_ROW.format("BROKER", "REPLICAS", "LEADERS")]
    for broker in sorted(first.keys() | last.keys()):
        # A broker that has joined or was removed in between is missing from one of the two.
        before, after = (loads.get(broker, _NO_LOAD) for loads in (first, last))
        replicas = f"{before['replicas'][0]} -> {after['replicas'][1]}"
        leaders = f"{before['leaders'][0]} -> {after['leaders'][1]}"
        lines.append(_ROW.format(broker, replicas, leaders))
    return lines
