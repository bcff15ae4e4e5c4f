"""Collects the events that follow one command's faults, and derives their summary and their replay.

A replay has one or more parts, called acts. The page plays each act as soon as it is complete:

    failover      until the prober has checked its records. If partitions take no writes, it can be played after the
                  prober's first check, and grows until clients can write again.
    return        a broker that was replaced while it was paused or cut off is back, and has registered again.
    reassignment  the replicas of a broker that stayed away have moved to other brokers.
    client        another client than the prober has reported what it has lost.
"""

from typing import Any, Final

from brokerdemo.dashboard.captions.target import opening
from brokerdemo.dashboard.captions.text import duration
from brokerdemo.dashboard.page_state import Values, before_deletion, is_silenced
from brokerdemo.dashboard.quiz import questions
from brokerdemo.dashboard.replay import steps
from brokerdemo.internal_topics import PROBER_TOPIC
from brokerdemo.observe.event_types import ClientChecked, Event, FaultInjected
from brokerdemo.observe.events import describe_given_up
from brokerdemo.observe.fault_chart import Chart, chart_of, records_of
from brokerdemo.observe.fault_kinds import kind_of, processes_name
from brokerdemo.observe.fault_report import FaultReport
from brokerdemo.observe.joint_report import joint_report
from brokerdemo.observe.recovery_stages import timeline_of
from brokerdemo.observe.timeline import GRACEFUL, FaultTimeline
from brokerdemo.plurals import noun_for, plural

EVENTS_PER_FAULT_MAX: Final = 5_000
VISIBLE_MS: Final = 400
_NO_FAILOVER: Final = "There was no failover."
_FIRST_EVENTS: Final = {
    "failover": "fault_injected",
    "return": "fault_healed",
    "reassignment": "replica_moves_scheduled",
    "client": "client_checked",
}
"""The event with which each act begins."""


class FaultRecord:
    """The faults of one command, the page's state `before` them, and the events of their replay."""

    def __init__(self, injected: FaultInjected, before: Values) -> None:
        self.id = injected["fault"]
        self._ids = set(injected.get("injected_with", [self.id]))
        self._faults = [timeline_of(injected)]
        self._before = before_deletion(before, injected) if "znode" in injected else before
        self._events: list[Event] = [injected, *injected.get("earlier", ())]
        self._later: list[Event] = []
        """The events after the end of the replay. They are added to it if a reassignment follows."""
        self._end_ns: int | None = None
        self._acts: list[str] = []
        """The acts that are complete, in the order in which they ended."""
        self._checked: set[str] = set()
        """The faults for which no further check by the prober is expected."""
        self._healed: set[int | str] = set()
        self._returned: set[int] = set()
        self._client: ClientChecked | None = None

    @property
    def is_finished(self) -> bool:
        """True if the replay is complete. After the next fault, it then needs only the events that name its faults."""
        return self._end_ns is not None and all(fault.over for fault in self._faults)

    def feed(self, event: Event) -> bool:
        """Add an event to the replay, and return True if the summary has changed."""
        recovered, acts, is_own = self._recovered(), len(self._acts), event.get("fault") in self._ids
        is_checked = event["event"] == "partitions_checked" and any(fault.needs_checks for fault in self._faults)
        advanced = [fault.feed(event) for fault in self._faults]
        if event["event"] == "fault_injected" and is_own:
            self._faults.append(timeline_of(event))
        if self._end_ns is None:
            self._events.append(event)
            self._follow_failover(event, is_own=is_own)
        elif event["t_ns"] < self._end_ns or (is_own and event["event"] in ("records_checked", "client_checked")):
            self._events.append(event)  # an earlier event may arrive late, and a later check may find a loss
        elif any(advanced) or (not self.is_finished and len(self._later) < EVENTS_PER_FAULT_MAX):
            self._later.append(event)
        if event["event"] == "client_checked" and is_own and self._acts:
            self._client = event
            self._complete("client")
        if event["event"] == "replica_moves_finished" and any(advanced):
            self._follow_reassignment()
        return any(advanced) or is_own or is_checked or self._recovered() != recovered or len(self._acts) > acts

    def _recovered(self) -> list[bool]:
        return [fault.recovered for fault in self._faults]

    def _complete(self, act: str) -> None:
        if act not in self._acts:
            self._acts.append(act)

    def _follow_failover(self, event: Event, *, is_own: bool) -> None:
        # A cut of several brokers may cost only some of them their session.
        awaited = [fault for fault in self._faults if fault.detected_by or not kind_of(fault.injected).part]
        is_settled = len(self._faults) == 1 or all(fault.settled for fault in awaited)
        returning = {fault.target for fault in self._faults if _will_return(fault)}
        match event["event"]:
            case "records_checked" if is_own:
                if not event.get("unreadable") and event.get("waiting_ms") is None:
                    self._checked.add(event["fault"])
                else:
                    self._checked.discard(event["fault"])
                if is_settled:
                    self._complete("failover")
            case "fault_recovered" if is_own and event.get("checking"):
                self._checked.discard(event["fault"])
            case "fault_recovered" if is_own:  # without a prober there is nothing to check
                self._checked.add(event["fault"])
                if is_settled:
                    self._complete("failover")
            case "fault_healed" if is_own:
                self._healed.add(event["target"])
            case "broker_registered" if event["broker"] in returning & self._healed:
                self._returned.add(event["broker"])
                if returning <= self._returned:
                    self._complete("failover")
                    self._complete("return")
            case "process_exited" if self._acts and any(event.get("broker") == one.target for one in self._faults):
                self._end_ns = event["t_ns"]
        is_over = all(
            fault.recovered and fault.fault in self._checked and not fault.awaits_writes
            for fault in awaited or self._faults
        )
        has_returned = "return" in self._acts and not any(fault.awaits_writes for fault in self._faults)
        if has_returned or len(self._events) >= EVENTS_PER_FAULT_MAX or (is_over and not returning):
            self._complete("failover")
            self._end_ns = event["t_ns"]

    def _follow_reassignment(self) -> None:
        moves = self._report()["replica_moves"]
        if self._acts and moves is not None and moves["finished_ms"] is not None:
            self._events += self._later
            self._later = []
            self._complete("reassignment")

    def _report(self) -> FaultReport:
        return joint_report([fault.report() for fault in self._faults])

    def summary(self) -> Values:
        """Return the entry in the page's list of faults."""
        report = self._report()
        chart = chart_of(report)
        lost, harm = report["acked_lost"], ""
        if given_up := describe_given_up(report.get("given_up", ())):
            harm = "; ".join([*given_up, *([records_of(report)] if lost else [])])
        elif lost or report["duplicates"] or report["unreadable"]:
            harm = records_of(report)
        elif self._client and self._client["lost"]:
            lost, harm = self._client["lost"], _loss_of(self._client)
        return {
            "kind": report["kind"],
            "name": _name(report),
            "outcome": _outcome(chart),
            "lost": lost,
            "harm": harm,
            "happened": opening(self._faults, self._before).title,
            "target": report["target"],
            "faults": [fault.fault for fault in self._faults],
            "t_ms": round(report["t_ns"] / 1e6, 3),
            "total_ms": chart.total_ms,
            "recovered": report["recovered"],
            "moments": chart.moments,
            "verdict": self._verdict(chart, report),
            "complete": bool(self._acts),
            # The page shows the verdict as soon as this number grows. So report no act until a check of the partitions
            # has shown whether clients can write.
            "acts": 0 if any(fault.awaits_check for fault in self._faults) else len(self._acts),
            "questions": questions(report, self._before),
            "stages": [
                {"name": stage.name, "from_ms": stage.start_ms, "to_ms": stage.end_ms}
                for stage in chart.stages
                if stage.applies and stage.end_ms is not None
            ],
        }

    def _verdict(self, chart: Chart, report: FaultReport) -> dict[str, str]:
        """Return the headline (`title` and `detail`) that the page shows before it plays the latest act."""
        act = self._acts[-1] if self._acts else "failover"
        if act == "return":
            count, who = len(self._returned), processes_name(sorted(self._returned)).capitalize()
            woke = noun_for(count, "is heard again", "are heard again")
            if report["signal"] == "STOP":
                woke = noun_for(count, "wakes up", "wake up")
            return {
                "title": f"{who} {woke}.",
                "detail": f"Others have taken over. {noun_for(count, 'Does it', 'Do they')} know?",
            }
        if act == "reassignment":
            return {"title": "Replicas have moved.", "detail": f"Others have replaced {_targets(report)}. Here is how."}
        if act == "client" and self._client:
            return {"title": "The client has read its records back.", "detail": f"{_loss_of(self._client)}."}
        return _failover_verdict(chart, report)

    def replay(self) -> dict[str, Any]:
        """Return the replay as JSON for the page. `acts_at_s` has the playback time at which each act begins."""
        checks = [one for one in self._events if one["event"] == "records_checked" and one.get("fault") in self._ids]
        played = steps(self._faults, self._before, self._events)
        first_at_s = {step["event"]: step["at_s"] for step in reversed(played) if step["title"]}
        return {
            "fault": self.id,
            "t0_ms": round(self._faults[0].t0_ns / 1e6, 3),
            "acks": next((check["acks"] for check in reversed(checks) if check.get("acks")), []),
            "topic": checks[0].get("topic") if checks else PROBER_TOPIC,
            "waited_ms": self._report()["unavailable_ms"],
            "before": self._before,
            "steps": played,
            "acts_at_s": [first_at_s.get(_FIRST_EVENTS[act], 0.0) for act in self._acts],
        }


def _will_return(fault: FaultTimeline) -> bool:
    """Return True if a broker was replaced while it was paused or cut off, so that its return will be an act."""
    is_silent = isinstance(fault.target, int) and is_silenced(fault.injected)
    return is_silent and fault.injected.get("signal") != "KILL" and fault.detected_by is not None


def _loss_of(client: ClientChecked) -> str:
    records = plural(client["acked"], "acknowledged record")
    return f"{client['lost']} of {records} of the client with acks={client['acks']} lost"


def _targets(report: FaultReport) -> str:
    return processes_name(report.get("targets", [report["target"]]))


def _name(report: FaultReport) -> str:
    """Return the fault's name in the list of faults, such as `kill broker 3` or `power cut of broker 3`."""
    kind, target = kind_of(report), _targets(report)
    if "znode" in report:
        return f"delete {report['znode']}"
    if report["signal"] in GRACEFUL and report["kind"] == "kill":
        return f"stop {target}"
    is_command = kind.name.startswith("SIG") or kind.name == report["kind"]
    return f"{report['kind']} {target}" if is_command else f"{kind.name} of {target}"


def _outcome(chart: Chart) -> str:
    """Return the fault's recovery time, or the reason why it has none."""
    if chart.recovered:
        return duration(chart.total_ms) if chart.total_ms else "no failover"
    if chart.harmless and not chart.outage:
        return "healed" if chart.is_over else "active"
    return "not recovered"


def _failover_verdict(chart: Chart, report: FaultReport) -> dict[str, str]:
    if chart.outage:
        return {"title": "Clients cannot write yet.", "detail": f"{chart.result[0].upper()}{chart.result[1:]}."}
    if chart.harmless and chart.total_ms:
        return {"title": f"Clients could write again after {duration(chart.total_ms)}.", "detail": _NO_FAILOVER}
    if chart.harmless and not report["recovered"]:
        return {"title": "No broker was lost so far.", "detail": ""}
    if not chart.recovered:
        return {"title": "It is not over.", "detail": "Here is what happened so far."}
    if not chart.total_ms and "strike" in report:
        return {"title": f"{report['at']} was triggered.", "detail": f"{report['strike']}."}
    if not chart.total_ms:
        waited_ms = report["unavailable_ms"] or 0.0
        if waited_ms >= VISIBLE_MS:
            return {"title": f"Clients waited up to {duration(waited_ms)}.", "detail": _NO_FAILOVER}
        return {"title": _NO_FAILOVER, "detail": ""}
    detail = ("Too fast to see. " if chart.total_ms < VISIBLE_MS else "") + "Here it is in slow motion."
    if report["detected_by"] == "session_timeout" and dict(chart.shares).get("detection", 0) > 0.5:
        detail = f"{dict(chart.shares).get('detection', 0):.0%} of it was waiting for the session to expire."
    return {"title": f"That took {duration(chart.total_ms)}.", "detail": detail}
