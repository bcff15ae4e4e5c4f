"""Decides what a fault's timeline shows: a chart, a list of changes, and the measurements. `waterfall` draws it."""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from brokerdemo.durations import NS_PER_MS, readable_ms
from brokerdemo.observe.fault_chart import Stage, has_chart, headline, stages_of
from brokerdemo.observe.fault_kinds import kind_of
from brokerdemo.observe.fault_report import FaultReport, Incident, Row
from brokerdemo.observe.statements import answers, measurements
from brokerdemo.observe.statements import types as t
from brokerdemo.observe.statements.types import Verdict

ROWS_MAX: Final = 150


class Line(NamedTuple):
    """A row of the list of changes. `stamp` is empty if it is the same as in the row above."""

    stamp: str
    fault: str
    text: str


class Timeline(NamedTuple):
    fault: FaultReport
    t0_ns: int
    """The time from which all others count."""
    headline: str
    stages: Sequence[Stage]
    """Empty if there is no chart."""
    lines: Sequence[Line]
    results: Sequence[t.Statement]
    repair: Sequence[str]


def timeline_of(command: Sequence[FaultReport], incident: Incident | None = None, *, brief: bool = False) -> Timeline:
    """Return the timeline of the faults of one command.

    A `brief` one is what that command prints: it begins with the command, and has either a chart or a list. Otherwise
    the timeline is that of the whole incident. A supervisor of an earlier release reports no incident.
    """
    fault, everything = command[0], incident["reports"] if incident else command
    reports = command if brief or len(everything) <= len(command) else everything
    if brief and measurements.recovery(reports).verdict in (Verdict.NO_OUTAGE, Verdict.NO_OUTAGE_SO_FAR):
        # The list also has the changes of later faults, so the verdict must not deny their outages.
        reports = [*command, *(report for report in everything if report.get("t_ns", 0) > command[-1].get("t_ns", 0))]
    recovery = measurements.recovery(reports, [report["fault"] for report in everything] if incident else ())
    # While the coordination service is disturbed, the stages say more about that than about the broker.
    is_charted = len(reports) == 1 and has_chart(fault) and all(isinstance(r["target"], int) for r in everything)
    t0_ns = reports[0].get("t_ns", 0)
    lines: list[Line] = []
    if incident and not (brief and is_charted):
        lines = lines_of([row for row in incident["changes"] if not brief or (row["t_ns"] or 0) >= t0_ns], t0_ns)
        if not incident["is_complete"]:
            lines.insert(0, Line("", "", "(earlier changes are only in events.ndjson)"))
    results: list[t.Statement | None] = [recovery, *answers.answers(reports), *measurements.pending(reports)]
    if "strike" in fault and not lines:
        results.insert(0, t.FaultBegan((fault["target"],), fault))
    results.append(answers.prober(reports))
    results += [] if lines else [measurements.given_up(reports)]
    results += [] if brief else measurements.circumstances(fault)
    stages = stages_of(fault, recovery) if is_charted else []
    return Timeline(fault, t0_ns, headline(command), stages, lines, [one for one in results if one], [*_repair(fault)])


def lines_of(rows: Sequence[Row], t0_ns: int) -> list[Line]:
    """Give each row its time since `t0_ns`. Of a very long list, keep the beginning and the end."""
    lines, previous = [], ""
    for row in rows:
        stamp = "before" if row["t_ns"] is None else stamp_of((row["t_ns"] - t0_ns) / NS_PER_MS)
        lines.append(Line("" if stamp == previous else stamp, row["fault"], row["text"]))
        previous = stamp
    if (extra := len(lines) - ROWS_MAX) > 1:
        lines[ROWS_MAX // 2 : -ROWS_MAX // 2] = [Line("", "", f"({extra} more changes: see `brokerdemo events`)")]
    return lines


def stamp_of(ms: float) -> str:
    sign = "+" if ms > 0 else "-"
    return (sign if abs(ms) >= 0.05 else "") + readable_ms(abs(ms))


def role_of(statement: t.Statement) -> str:
    """Return the colour role of a result."""
    match statement:
        case t.Recovery(Verdict.NOT_RECOVERED) | t.Unwritable() | t.RecordsGivenUp() | t.RecordsLost():
            return "bad"
        case t.Recovery(_, ms):
            return "warn" if ms is None else "good"
        case t.NoLoss.FINAL | t.NoLoss.SO_FAR:
            return "good"
        case t.RecordsChecked(_, _, lost, unreadable, duplicates):
            return "bad" if lost or unreadable or duplicates else "good"
        case t.Probed(check):
            return "bad" if role_of(check) == "bad" else ""
        case t.Method() | t.MachineBusy():
            return "accent"
    return ""


def _repair(fault: FaultReport) -> Iterator[str]:
    """Yield the supervisor's advice. A supervisor of an earlier release gives none, so derive it from the fault."""
    target, stays = fault.get("target"), fault.get("healed_ms") is None and "for_ms" not in fault
    if "repair" in fault:
        yield from fault["repair"]
    elif fault.get("kind") == "pause" and stays:
        yield f"brokerdemo resume {target}"
    elif kind_of(fault).part and stays:
        yield f"brokerdemo heal {fault['fault']}"
    elif isinstance(target, int) and "znode" not in fault and stays:
        yield f"brokerdemo restart {target}"
