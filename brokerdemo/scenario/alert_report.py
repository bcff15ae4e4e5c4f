"""Words what a run has shown about a user's alert rules. `alerting.py` builds that part of result.json."""

from collections.abc import Iterator
from typing import Final

from brokerdemo.common.durations import readable_ms
from brokerdemo.common.events import JSON
from brokerdemo.common.plurals import some
from brokerdemo.common.visible_text import visible_line

HURT_MS: Final = 1000
"""A client that has waited for longer was hurt."""


def harm_ms(fault: JSON) -> float:
    """Return the longest wait of a write or a read, or 0 if no client was hurt."""
    return max((ms for ms in (fault["writes_ms"], fault["reads_ms"]) if ms and ms > HURT_MS), default=0)


def lines(report: JSON) -> list[str]:
    """Return the table of the faults, and the findings. The user's text cannot add a line."""
    rows = [
        ["fault", "writes", "reads", "first alert", "cleared"],
        *(it for one in report["faults"] for it in _rows(one)),
    ]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    table = ["   ".join(map(str.ljust, row, widths, strict=True)).rstrip() for row in rows]
    return [f"  {visible_line(line)}" for line in [*table, *_findings(report)]]


def _rows(fault: JSON) -> list[list[str]]:
    times = fault["writes_ms"], fault["reads_ms"]
    fired = [f"{name} +{readable_ms(ms)}" for name, ms in fault["fired_ms"].items()]
    waits = ["-" if ms is None else readable_ms(ms) if ms > HURT_MS else "< 1 s" for ms in times]
    if not fired:
        return [
            [fault["name"], *waits, "none (see below)" if fault["not_judged"] or fault["not_counted"] else "none", ""]
        ]
    cleared = f"+{readable_ms(fault['cleared_ms'])}" if fault["cleared_ms"] else "not yet"
    return [[fault["name"], *waits, fired[0], cleared], *(["", "", "", f"then {later}", ""] for later in fired[1:])]


def _findings(report: JSON) -> Iterator[str]:
    for fault in report["faults"]:
        if harm_ms(fault) and not fault["fired_ms"] and not fault["not_judged"]:
            waited = readable_ms(harm_ms(fault))
            yield f"blind spot: {fault['name']}: clients waited for {waited}, and no judged rule detected it"
        if not harm_ms(fault) and fault["fired_ms"] and fault["writes_ms"] is not None:
            yield f"noise: {fault['name']}: {some(fault['fired_ms'])} fired, and no client waited for a second"
    if early := {name for name, pending_ms, fired_ms, _ in report["spans"] if pending_ms < 0 and fired_ms is not None}:
        yield f"noise: {some(sorted(early))} fired without a fault"
    yield from (f"not counted: {fault['name']}: {why}" for fault in report["faults"] for why in fault["not_counted"])
    yield from (f"not judged: {fault['name']}: {why}" for fault in report["faults"] for why in fault["not_judged"])
    yield from (f"not judged: {name} {why}" for name, why in report["not_judged"].items())
