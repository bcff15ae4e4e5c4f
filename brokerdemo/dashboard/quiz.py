"""The questions of the mode "Predict first", which a class answers before a fault is replayed."""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from itertools import pairwise
from typing import Any, Final

from brokerdemo.common.durations import readable_ms
from brokerdemo.dashboard.outcome import Outcome
from brokerdemo.dashboard.replay import Start
from brokerdemo.dashboard.traffic import has_writers
from brokerdemo.faults.kinds import PowerCut, kind_of
from brokerdemo.observe.fault_report import FaultReport
from brokerdemo.observe.model.state import State
from brokerdemo.observe.statements.types import NoLoss, RecordsChecked, RecordsLost

_DETECTED: Final = {
    "certificate": "the operating system",
    "exit": "the operating system",
    "session_timeout": "the others, when its session ends",
    "goodbye": "the broker itself, by closing its session",
    None: "nobody",
}
"""The answer to "Who notices first?" for each value of a report's `detected_by`."""
_FEW: Final = 100


def questions(reports: Sequence[FaultReport], outcome: Outcome, start: Start) -> list[dict[str, Any]]:
    """Return multiple-choice questions for a class to answer before a fault is replayed.

    Each has the text `ask`, the `answers`, the index `truth` of the correct answer (None if it is not known yet), and
    what it `was`, or was so far. They are about the prober unless a user's producer was writing at the `start`.
    """
    # Of the faults of one command, ask about one that has caused a failover.
    report = next((report for report in reports if report["detected_by"]), reports[0])
    quiz = [_who_leads(report, start.state) or _who_notices(report)]
    if has_writers(start.sampled.values):
        gap_ms = next((None if gap.is_ongoing else gap.ms for gap in outcome.gaps), None)
        how_long = _how_long("How long does a producer wait for an acknowledgement, at most?", report, gap_ms)
        open_until_moves: dict[str, Any] = {"truth": None} if outcome.awaits_moves else {}
        quiz += [how_long | open_until_moves, _how_many("the producers'", outcome.loss) | open_until_moves]
    else:
        wait = outcome.prober_wait
        wait_ms = wait.ms if wait and not wait.is_waiting else None
        quiz.append(_how_long("How long does the prober wait, at most?", report, wait_ms))
        if report["conditions"] and report["conditions"].get("writes_per_s"):
            quiz.append(_how_many("the prober's", outcome.probed and outcome.probed.check))
    return quiz


def _who_leads(report: FaultReport, before: State) -> dict[str, Any] | None:
    """Return the question about the next ensemble leader, or None if the target did not lead an ensemble."""
    leader = report["coordination_leader_before"]
    if leader is None or leader["process"] != report["target"]:
        return None
    others = [server for server in before.voters() if server != report["target"]]
    new = report["new_coordination_leader"]
    answers = [*(f"server {name.partition(':')[2]}" for name in others), "the same one again"]
    candidates = [*others, report["target"]]
    truth = candidates.index(new["process"]) if new and new["process"] in candidates else None
    return _question("Which coordination server leads next?", answers, truth)


def _who_notices(report: FaultReport) -> dict[str, Any]:
    """Return the question of how the fault is detected."""
    answers = list(dict.fromkeys(_DETECTED.values()))
    # "Nobody" is certain only once the fault has ended without the loss of any broker.
    is_known = report["detected_by"] is not None or (report["healed_ms"] is not None and not report.get("lost_brokers"))
    answer = _DETECTED.get(report["detected_by"]) if report["settled"] and is_known else None
    truth = None if answer is None else answers.index(answer)
    if isinstance(kind_of(report), PowerCut):
        was = "after a real power cut, the others would, when its session ends" if answer == _DETECTED["exit"] else ""
        return _question("Who notices first, in this simulation?", answers, truth, was)
    return _question("Who notices first?", answers, truth)


def _how_long(ask: str, report: FaultReport, ms: float | None) -> dict[str, Any]:
    """Return the question about the longest client wait. Its ranges are scaled to the session timeout."""
    limits = [round((report["session_timeout_ms"] or 1500) / 1000 * share, 1) for share in (0.2, 0.6, 2)]
    answers = [f"less than {limits[0]:g} s", *(f"{low:g} to {high:g} s" for low, high in pairwise(limits)), "longer"]
    if ms is None:
        return _question(ask, answers, None)
    return _question(ask, answers, bisect_right(limits, ms / 1000), readable_ms(ms))


def _how_many(whose: str, lost: RecordsLost | NoLoss | RecordsChecked | None) -> dict[str, Any]:
    """Return the question about lost records."""
    ask, answers = f"How many of {whose} acknowledged records are lost?", ["none", f"up to {_FEW}", "more"]
    match lost:
        case RecordsLost(records=count):
            was = f"{count}{'' if lost.is_exact else ' at most'}"
        case RecordsChecked(lost=count, unreadable=0):
            was = f"{count} of {lost.acked}"
        case NoLoss.FINAL | NoLoss.ONLY_LATER:
            count, was = 0, "0"
        case _:
            return _question(ask, answers, None)
    return _question(ask, answers, bisect_left([0, _FEW], count), was)


def _question(ask: str, answers: list[str], truth: int | None, was: str = "") -> dict[str, Any]:
    """Return a question as `questions` describes it. By default, the outcome `was` is the correct answer."""
    return {"ask": ask, "answers": answers, "truth": truth, "was": was or (None if truth is None else answers[truth])}
