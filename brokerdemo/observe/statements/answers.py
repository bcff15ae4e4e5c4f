"""Answers a user's two questions about the faults of one command, or of an incident.

* Did I lose anything? `loss`
* Which of my partitions were out, and for how long? `partitions_out`, and `gaps` for what the producers experienced

The prober is only mentioned after these. A report of an earlier release has no field `users`, and gives no answer.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from brokerdemo.observe.event_types import Lost
from brokerdemo.observe.events import in_display_order
from brokerdemo.observe.fault_report import PartitionOutage
from brokerdemo.observe.statements import measurements
from brokerdemo.observe.statements import types as t
from brokerdemo.observe.statements.conditions import grouped
from brokerdemo.observe.statements.measurements import Reports
from brokerdemo.observe.statements.types import NoLoss, Verdict

SIMILAR_MS: Final = 500
"""Outages share a statement if they differ by less than this, or by less than half of the longest."""
STATEMENTS_MAX: Final = 3
"""The number of statements about outages, and about producers."""


def answers(reports: Reports) -> list[t.Measurement]:
    """Return both answers."""
    lost = loss(reports)
    return [*([lost] if lost else []), *partitions_out(reports), *gaps(reports)[:STATEMENTS_MAX]]


def worst_of(runs: Mapping[int, Reports]) -> list[tuple[int | None, t.Measurement]]:
    """Return the worst answers among the runs of a scenario, each with its run, or None if it holds for all."""
    losses = {number: loss(reports) for number, reports in runs.items()}
    lost = [(number, one) for number, one in losses.items() if isinstance(one, t.RecordsLost)]
    no_losses = [(None, one) for one in reversed(NoLoss) if one in losses.values()]  # the least certain comes first
    outages = [(number if one.subjects else None, one) for number in runs for one in partitions_out(runs[number])]
    waits = [(number, one) for number in runs for one in gaps(runs[number])]
    return [
        *(sorted(lost, key=lambda pair: -pair[1].records)[:1] or no_losses[:1]),
        *sorted(outages, key=lambda pair: -pair[1].ms)[:1],
        *sorted(waits, key=lambda pair: -pair[1].ms)[:1],
    ]


def loss(reports: Reports) -> t.RecordsLost | NoLoss | None:
    """Return how many acknowledged records of users' partitions are lost."""
    users = [report["users"] for report in reports if "users" in report]
    if not users:
        return None
    if lost := {(one["partition"], one["first"], one["last"]): one for of_fault in users for one in of_fault["lost"]}:
        return total_of(lost.values())
    if not all(one["counts_acks"] for one in users):
        return NoLoss.NOT_JUDGED
    is_recovered = measurements.recovery(reports).verdict not in (Verdict.NOT_RECOVERED, Verdict.NOT_CHECKED)
    return NoLoss.FINAL if is_recovered and not any(map(measurements.is_lasting, reports)) else NoLoss.SO_FAR


def total_of(lost: Iterable[Lost]) -> t.RecordsLost:
    """Add up some ranges of lost offsets."""
    ranges = list(lost)
    return t.RecordsLost(
        tuple(in_display_order({one["partition"] for one in ranges})),
        sum(one["last"] - one["first"] + 1 for one in ranges),
        all(one["is_exact"] for one in ranges),
        tuple(sorted({acks for one in ranges for acks in one["acks"]})) if all(one["acks"] for one in ranges) else (),
    )


def partitions_out(reports: Reports) -> list[t.PartitionsOut]:
    """Return the users' partitions that took no writes, in groups of similar outages, the longest first."""
    longest: dict[str, PartitionOutage] = {}
    for report in reports:
        for name, outage in report["users"]["outages"].items() if "users" in report else ():
            longest[name] = max(longest.get(name, outage), outage, key=_order)
    groups: list[tuple[PartitionOutage, list[str]]] = []
    for name, outage in sorted(longest.items(), key=lambda item: _order(item[1]), reverse=True):
        is_first_of_its_kind = not groups or groups[-1][0]["is_ongoing"] != outage["is_ongoing"]
        if is_first_of_its_kind or (len(groups) < STATEMENTS_MAX and _is_much_shorter(outage, groups[-1][0])):
            groups.append((outage, []))
        groups[-1][1].append(name)
    if not groups and _has_spared_users(reports):
        return [t.PartitionsOut((), 0.0, is_ongoing=False)]
    is_slowed = _has_slow_fault(reports)
    total = max((report["users"]["partitions"] for report in reports if "users" in report), default=0)
    led = {name for report in reports for name in report.get("led", ())}
    return [
        t.PartitionsOut(_important_first(names, led), one["ms"], one["is_ongoing"], len(names) == total, is_slowed)
        for one, names in groups
    ]


def _important_first(longest_first: list[str], led: set[str]) -> t.Names:
    """Order partitions so that a shortened list names one that a fault's target `led`, and the longest outage.

    Example: of t/0 to t/9, the target led t/8 and t/9, and t/7 was out longest. The order is t/8, t/7, t/9, t/0, ...
    """
    names = in_display_order(longest_first)
    of_target = [name for name in names if name in led]
    longest = longest_first[0]
    first = [longest] if longest in led else [*of_target[:1], longest]
    return tuple(dict.fromkeys([*first, *of_target, *names]))


def _order(outage: PartitionOutage) -> tuple[bool, float]:
    return outage["is_ongoing"], outage["ms"]


def _is_much_shorter(outage: PartitionOutage, longest: PartitionOutage) -> bool:
    return longest["ms"] - outage["ms"] > max(SIMILAR_MS, longest["ms"] / 2)


def _has_spared_users(reports: Reports) -> bool:
    """Return True if the verdict names an outage, and the state would have shown one of a user's partition too.

    Example: the killed broker held only the prober's partitions. After a slow link or disk, the state proves nothing.
    """
    verdict = measurements.recovery(reports).verdict
    is_visible = all("users" in report for report in reports) and not _has_slow_fault(reports)
    return is_visible and verdict in (Verdict.RECOVERED, Verdict.RECOVERED_AT_LAST, Verdict.NOT_RECOVERED)


def _has_slow_fault(reports: Reports) -> bool:
    return any(report.get("delay_ms") or ("disk" in report and report["disk"]["delay_ms"]) for report in reports)


def gaps(reports: Reports) -> list[t.ProducerGap]:
    """Return the longest gap of each of the users' producers, the longest first. There is none if none was writing."""
    longest: dict[str, t.ProducerGap] = {}
    may_grow = any(out.is_ongoing for out in partitions_out(reports))  # the next write to one may not be due yet
    for report in reports:
        for producer, gap in report["users"]["gaps"].items() if "users" in report else ():
            if producer not in longest or gap["ms"] >= longest[producer].ms:
                # Otherwise `partitions_out` names them.
                others = tuple(gap.get("others", ())) if _has_slow_fault(reports) else ()
                is_ongoing = may_grow or gap.get("is_ongoing", False)
                longest[producer] = t.ProducerGap(producer, gap["partition"], gap["ms"], is_ongoing, others)
    return sorted(longest.values(), key=lambda gap: (-gap.ms, gap.producer))


def new_coordinators(reports: Reports) -> list[t.CoordinatorChanged]:
    """Return the groups whose coordinator was a target of these faults, and has been replaced."""
    moves = ((one["from"], one["to"], one["group"]) for report in reports for one in report.get("coordinators", ()))
    return [
        t.CoordinatorChanged(groups, *brokers) for brokers, groups in grouped((move[:2], move[2]) for move in moves)
    ]


def prober(reports: Reports, overlapping: t.Names = ()) -> t.Probed | None:
    """Return what the prober has found, for its one line. `overlapping` is that field of the `Recovery`.

    A check covers the time since its own fault, so among overlapping faults the line names the first that was checked.
    Example: f2 cuts a leader from its clients for 9.4 s, and f3 kills another broker 2.4 s into that. `kill` reports a
    wait of 7.08 s since f3, and `timeline` one of 9.46 s since f2.
    """
    check = measurements.records(reports)
    if check is None:
        return None
    checked = [report["fault"] for report in reports if "last_check" in report] if overlapping else []
    return t.Probed(check, measurements.longest_wait(reports), since=checked[0] if checked else "")
