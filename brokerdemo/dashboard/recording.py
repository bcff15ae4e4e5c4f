"""Accumulates a cluster's events into what the dashboard shows: the current state and a replay of each fault.

The live page and the HTML reports are built from the same `Recording`. Events must be applied in the order of `seq`.
"""

import html
import json
import re
from collections.abc import Iterable, Mapping, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Any, Final, cast

from brokerdemo.cluster.replies import Status
from brokerdemo.dashboard import page_state
from brokerdemo.dashboard.page_state import PageState, Values
from brokerdemo.dashboard.replay import duration, opening, steps
from brokerdemo.internal_topics import PROBER_TOPIC
from brokerdemo.observe.event_types import Event, FaultInjected
from brokerdemo.observe.events import JSON
from brokerdemo.observe.fault_chart import Chart, chart_of, records_of
from brokerdemo.observe.fault_kinds import kind_of, process_name
from brokerdemo.observe.fault_report import FaultReport
from brokerdemo.observe.recovery_stages import timeline_of
from brokerdemo.observe.timeline import GRACEFUL
from brokerdemo.observe.visible_text import visible_line

FAULTS_MAX: Final = 200
EVENTS_PER_FAULT_MAX: Final = 5_000
VISIBLE_MS: Final = 400


class _Replay:
    """The data for replaying one fault: the state before it, and its events until the prober has checked its records.

    A replay has up to two parts, called acts. The first is the failover. The second is the return of a broker that was
    replaced while it was paused or cut off, and lasts until that broker has registered again. If partitions stay
    offline, the first act can be played after the prober's first check, and grows until they are served again.
    """

    def __init__(self, injected: FaultInjected, before: Values) -> None:
        self.fault = timeline_of(injected)
        self.before = before
        self.events: list[Event] = [injected]
        self.acts = 0
        """The number of acts that are complete and can be played: 0, 1 or 2."""
        self._is_healed = False
        self._is_checked = False
        """True if no further check by the prober is expected."""
        self._end_ns: int | None = None

    @property
    def _returns(self) -> bool:
        """True if the target was replaced while it was paused or cut off, so its return will be a second act."""
        injected = self.fault.injected
        is_silenced = isinstance(injected["target"], int) and page_state.is_silenced(injected)
        return is_silenced and injected.get("signal") != "KILL" and self.fault.detected_by is not None

    @property
    def is_finished(self) -> bool:
        """True if the replay is complete.

        After the next fault, it then needs only the events that name its own fault.
        """
        return self._end_ns is not None and self.fault.over

    def feed(self, event: Event) -> bool:
        """Add an event to the replay, and return True if the replay's summary has changed."""
        was_recovered, acts = self.fault.recovered, self.acts
        is_own, is_of_target = event.get("fault") == self.fault.fault, event.get("broker") == self.fault.target
        changed = self.fault.feed(event) or is_own or self.fault.recovered != was_recovered
        if self._end_ns is not None:
            # An event from before the end may arrive late, and a later check may find a loss.
            if event["t_ns"] < self._end_ns or (is_own and event["event"] == "records_checked"):
                self.events.append(event)
            return changed
        self.events.append(event)
        match event["event"]:
            case "records_checked" if is_own:
                self.acts = self.acts or 1
                self._is_checked = not event.get("unreadable") and event.get("waiting_ms") is None
            case "fault_recovered" if is_own:
                self._is_checked = not event.get("checking")  # without a prober there is nothing to check
                self.acts = self.acts or int(self._is_checked)
            case "fault_healed" if is_own:
                self._is_healed = True
            case "broker_registered" if is_of_target and self._is_healed and self._returns:
                self.acts = 2
            case "process_exited" if is_of_target and self.acts:
                self._end_ns = event["t_ns"]
        is_full = len(self.events) >= EVENTS_PER_FAULT_MAX
        if self.acts == 2 or is_full or (self._is_checked and self.fault.recovered and not self._returns):
            self.acts = self.acts or 1
            self._end_ns = event["t_ns"]
        return changed or self.acts > acts

    def summary(self) -> Values:
        """Return the fault's entry in the page's list of faults."""
        report = self.fault.report()
        chart = chart_of(report)
        return {
            "kind": report["kind"],
            "name": _name(report),
            "outcome": _outcome(chart),
            "lost": report["acked_lost"],
            "harm": records_of(report) if report["acked_lost"] or report["duplicates"] or report["unreadable"] else "",
            "happened": opening(self.fault, self.before),
            "target": report["target"],
            "t_ms": round(self.fault.t0_ns / 1e6, 3),
            "total_ms": chart.total_ms,
            "recovered": report["recovered"],
            "verdict": _verdict(chart, report) if self.acts < 2 else _second_verdict(report),
            "complete": self.acts > 0,
            "acts": self.acts,
            "questions": questions(report, self.before),
            "stages": [
                {"name": stage.name, "from_ms": stage.start_ms, "to_ms": stage.end_ms}
                for stage in chart.stages
                if stage.applies and stage.end_ms is not None
            ],
        }


def _name(report: FaultReport) -> str:
    """Return the fault's name in the list of faults, such as `kill broker 3` or `power cut of broker 3`."""
    kind, target = kind_of(report), process_name(report["target"])
    if report["signal"] in GRACEFUL and report["kind"] == "kill":
        return f"stop {target}"
    is_command = kind.name.startswith("SIG") or kind.name == report["kind"]
    return f"{report['kind']} {target}" if is_command else f"{kind.name} of {target}"


def _outcome(chart: Chart) -> str:
    """Return the fault's recovery time, or the reason why it has none."""
    if chart.recovered:
        return duration(chart.total_ms) if chart.total_ms else "no failover"
    return "active" if chart.harmless else "not recovered"


def _verdict(chart: Chart, report: FaultReport) -> dict[str, str]:
    """Return the headline (`title` and `detail`) that the page shows between a fault and its replay."""
    if not chart.recovered:
        return {"title": "It is not over.", "detail": "Here is what happened so far."}
    if not chart.total_ms and "strike" in report:
        return {"title": f"{report['at']} was triggered.", "detail": f"{report['strike']}."}
    if not chart.total_ms:
        waited_ms = report["unavailable_ms"] or 0.0
        if waited_ms >= VISIBLE_MS:
            return {"title": f"Clients waited up to {duration(waited_ms)}.", "detail": "There was no failover."}
        return {"title": "There was no failover.", "detail": ""}
    detail = ("Too fast to see. " if chart.total_ms < VISIBLE_MS else "") + "Here it is in slow motion."
    if report["detected_by"] == "session_timeout":
        detail = f"{dict(chart.shares).get('detection', 0):.0%} of it was waiting for the session to expire."
    return {"title": f"That took {duration(chart.total_ms)}.", "detail": detail}


def _second_verdict(report: FaultReport) -> dict[str, str]:
    woke = "wakes up" if report["signal"] == "STOP" else "is heard again"
    return {"title": f"Broker {report['target']} {woke}.", "detail": "Others have taken over. Does it know?"}


class Recording:
    """The dashboard's data for one cluster: its current state and the replays of its faults.

    `values` has the keys described in `page_state`, and a key `fault ID` with the summary of each fault.
    """

    def __init__(self, events: Iterable[JSON] = ()) -> None:
        self._state = PageState({})
        self._replays: dict[str, _Replay] = {}
        self._unfinished: dict[str, _Replay] = {}
        self._summaries: Values = {}
        self.last_seq = 0
        for event in events:
            self.apply(event)

    @property
    def values(self) -> Values:
        return self._state.values | self._summaries

    def apply(self, recorded: JSON) -> Values:
        """Update the recording with an event, and return the changed values."""
        event = cast("Event", recorded)
        self.last_seq = event.get("seq", self.last_seq)
        before = dict(self._state.values) if event["event"] == "fault_injected" else {}
        changes = dict(self._state.apply(event))
        # Feed a finished replay only its own events. Otherwise the time would grow with faults times events.
        concerned = dict(self._unfinished)
        if (own := self._replays.get(event.get("fault", ""))) is not None:
            concerned[own.fault.fault] = own
        changed = [replay for replay in concerned.values() if replay.feed(event)]
        if event["event"] == "fault_injected":
            self._unfinished = {name: replay for name, replay in self._unfinished.items() if not replay.is_finished}
            changed.append(self._replays.setdefault(event["fault"], _Replay(event, before)))
            self._unfinished[event["fault"]] = changed[-1]
            while len(self._replays) > FAULTS_MAX:
                oldest = next(iter(self._replays))
                del self._replays[oldest], self._summaries[f"fault {oldest}"]
                self._unfinished.pop(oldest, None)
                changes[f"fault {oldest}"] = None
        for replay in changed:
            changes[f"fault {replay.fault.fault}"] = self._summaries[f"fault {replay.fault.fault}"] = replay.summary()
        return changes

    def correct(self, status: Status) -> Values:
        """Correct the current state with a reply to `status`, unless it is outdated. Return the changed values."""
        is_current = status["last_seq"] == self.last_seq and status["coordination"]["state"] == "connected"
        is_up = self._state.values.get("cluster", {}).get("state") == "up"
        return self._state.correct(status) if is_current and is_up else {}

    def stopped(self) -> bool:
        """Mark the cluster as stopped, which may happen without an event. Return False if that changes nothing."""
        return self._state.stopped()

    def keep_only(self, *faults: str) -> None:
        """Drop the replays of all faults except these."""
        self._replays = {name: replay for name, replay in self._replays.items() if name in faults}
        self._unfinished = {name: replay for name, replay in self._unfinished.items() if name in faults}
        self._summaries = {key: value for key, value in self._summaries.items() if key.removeprefix("fault ") in faults}

    def replay(self, fault: str) -> dict[str, Any] | None:
        """Return the replay of a fault as JSON for the page, or None if the fault is unknown."""
        replay = self._replays.get(fault)
        if replay is None:
            return None
        checks = [one for one in replay.events if one["event"] == "records_checked" and one.get("fault") == fault]
        return {
            "fault": fault,
            "t0_ms": round(replay.fault.t0_ns / 1e6, 3),
            "acks": next((check["acks"] for check in reversed(checks) if check.get("acks")), []),
            "topic": checks[0].get("topic") if checks else PROBER_TOPIC,
            "waited_ms": replay.fault.report()["unavailable_ms"],
            "before": replay.before,
            "steps": steps(replay.fault, replay.before, replay.events),
        }

    def replays(self) -> Mapping[str, Any]:
        """Return the replays of all faults by id, for a report."""
        return {fault: self.replay(fault) for fault in self._replays}


# --- quiz questions

_DETECTED: Final = {
    "certificate": "the operating system",
    "exit": "the operating system",
    "session_timeout": "the others, when its session ends",
    "goodbye": "the broker itself, by closing its session",
    None: "nobody",
}
_FEW: Final = 100


def questions(report: FaultReport, before: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return multiple-choice questions for a class to answer before a fault is replayed.

    Each has the text `ask`, the `answers`, the index `truth` of the correct answer (None if it is not known yet), and
    the actual outcome `was`. `before` is the page's state before the fault.
    """
    quiz = [_who_leads(report, before) or _who_notices(report), _how_long(report)]
    if report["conditions"] and report["conditions"].get("writes_per_s"):
        quiz.append(_how_many(report))
    return quiz


def _who_leads(report: FaultReport, before: Mapping[str, Any]) -> dict[str, Any] | None:
    """Return the question about the next ensemble leader, or None if the target did not lead an ensemble."""
    leader = report["coordination_leader_before"]
    if leader is None or leader["process"] != report["target"]:
        return None
    others = [server for server in page_state.voters(before) if server != report["target"]]
    new = report["new_coordination_leader"]
    answers = [*(f"server {name.partition(':')[2]}" for name in others), "the same one again"]
    candidates = [*others, report["target"]]
    truth = candidates.index(new["process"]) if new and new["process"] in candidates else None
    return _question("Which coordination server leads next?", answers, truth)


def _who_notices(report: FaultReport) -> dict[str, Any]:
    answers = list(dict.fromkeys(_DETECTED.values()))
    truth = answers.index(_DETECTED.get(report["detected_by"], "nobody")) if report["settled"] else None
    return _question("Who notices first?", answers, truth)


def _how_long(report: FaultReport) -> dict[str, Any]:
    """Return the question about the longest client wait. Its ranges are scaled to the session timeout."""
    limits = [round((report["session_timeout_ms"] or 1500) / 1000 * share, 1) for share in (0.2, 0.6, 2)]
    answers = [f"less than {limits[0]:g} s", *(f"{a:g} to {b:g} s" for a, b in pairwise(limits)), "longer"]
    waited_ms = report["unavailable_ms"]
    if waited_ms is None:
        return _question("How long do clients wait, at most?", answers, None)
    truth = sum(waited_ms / 1000 >= limit for limit in limits)
    return _question("How long do clients wait, at most?", answers, truth, duration(waited_ms))


def _how_many(report: FaultReport) -> dict[str, Any]:
    lost = report["acked_lost"]
    truth = None if lost is None else int(lost > 0) + int(lost > _FEW)
    answers = ["none", f"up to {_FEW}", "more"]
    ask = "How many of the prober's acknowledged records are lost?"
    return _question(ask, answers, truth, f"{lost} of {report['acked']}")


def _question(ask: str, answers: list[str], truth: int | None, was: str = "") -> dict[str, Any]:
    return {"ask": ask, "answers": answers, "truth": truth, "was": was or (None if truth is None else answers[truth])}


# --- the report: the page and its recordings as one self-contained HTML file

PAGE: Final = Path(__file__).parent / "page"
POLICY: Final = "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; img-src data:"
"""The Content-Security-Policy of a report, which forbids all network access."""


def page_with(
    title: str,
    recordings: Sequence[Recording],
    *,
    fault: str | None = None,
    status: str = "",
    message: str = "",
    thresholds: Sequence[Mapping[str, Any]] = (),
    comparison: str = "",
    external: bool = False,
) -> str:
    """Return the HTML of a report. Several recordings represent the runs of a scenario.

    The page opens with the replay of `fault`, by default the last one. With a `status` it shows the outcome of a test
    or scenario: the `message`, the `thresholds` as in result.json, and a `comparison` with an earlier run. For an
    `external` cluster the page shows no znodes.
    """
    values: dict[str, Any] = {}
    replays: dict[str, Any] = {}
    for run, recording in enumerate(recordings, 1):
        several = len(recordings) > 1
        for key, value in recording.values.items():
            if several and key.startswith("fault "):
                values[f"fault {run}-{key.removeprefix('fault ')}"] = {**value, "run": run}
            else:
                values[key] = value
        replays |= {f"{run}-{fault}" if several else fault: replay for fault, replay in recording.replays().items()}
    # The page expects every field, even if it is empty.
    outcome = {
        "status": status,
        "message": message,
        "thresholds": thresholds,
        "comparison": comparison,
    }
    return _page(
        title, {"title": title, "values": values, "replays": replays, "fault": fault, "external": external, **outcome}
    )


def _page(title: str, data: Mapping[str, Any]) -> str:
    def read(name: str) -> str:
        return (PAGE / name).read_text(encoding="utf-8")

    page = read("index.html").replace("<title>brokerdemo</title>", f"<title>{html.escape(visible_line(title))}</title>")
    page = page.replace("<head>\n", f'<head>\n<meta http-equiv="Content-Security-Policy" content="{POLICY}">\n')
    page = page.replace('<link rel="stylesheet" href="style.css">', f"<style>\n{read('style.css')}</style>")
    # Inline scripts cannot be deferred, so put them at the end of the body.
    tag = r'<script src="(\w+\.js)" defer></script>\n'
    scripts = "".join(f"<script>\n{read(name)}</script>\n" for name in re.findall(tag, page))
    # Escape "<", because a "</script>" in the data would end the element.
    recorded = json.dumps(data, separators=(",", ":")).replace("<", "\\u003c")
    element = f'<script type="application/json" id="recording">{recorded}</script>\n'
    return re.sub(tag, "", page).replace("</body>", element + scripts + "</body>")
