"""Collects the events that follow one command's faults, and derives their summary and their replay.

A replay has one or more parts, called acts. The page plays each act as soon as it is complete:

    failover      until the prober has checked its records. If partitions take no writes, it can be played after the
                  prober's first check, and grows until clients can write again.
    return        a broker that was replaced while it was paused or cut off is back, and has registered again.
    reassignment  the replicas of a broker that stayed away have moved to other brokers.
    client        another client than the prober has reported what it has lost.

A replay ends at the latest when the next fault begins.
"""

from collections.abc import Sequence
from typing import Any, Final

from brokerdemo.dashboard.captions.target import opening
from brokerdemo.dashboard.page_state import PageState, Values
from brokerdemo.dashboard.quiz import questions
from brokerdemo.dashboard.replay import steps
from brokerdemo.dashboard.sample_values import SampleValues
from brokerdemo.durations import NS_PER_S, readable_ms
from brokerdemo.internal_topics import PROBER_TOPIC
from brokerdemo.observe.event_types import ClientChecked, Event
from brokerdemo.observe.events import describe_given_up
from brokerdemo.observe.fault_chart import Chart, chart_of, longest_wait_ms, records_of
from brokerdemo.observe.fault_kinds import GRACEFUL, kind_of, processes_name
from brokerdemo.observe.fault_report import FaultReport
from brokerdemo.observe.joint_report import joint_report
from brokerdemo.observe.model.cluster_model import ClusterModel
from brokerdemo.observe.model.fault import Fault
from brokerdemo.observe.model.state import State
from brokerdemo.plurals import noun_for, plural

EVENTS_PER_FAULT_MAX: Final = 5_000
VISIBLE_MS: Final = 400
OUTCOME_WITHIN_NS: Final = 2 * NS_PER_S
_FIRST_EVENTS: Final = {
    "failover": "fault_injected",
    "return": "fault_healed",
    "reassignment": "replica_moves_scheduled",
    "client": "client_checked",
}
"""The event with which each act begins."""


class FaultRecord:
    """The faults of one command, the state and the sample from before them, and the events of their replay."""

    def __init__(self, model: ClusterModel, faults: Sequence[Fault], before: State, sampled: SampleValues) -> None:
        injected = faults[0].injected
        self.id = faults[0].id
        self._model = model
        self._faults = faults
        self._ids = set(injected.get("injected_with", [self.id]))
        self._before = before
        self._sampled = sampled
        self._events: list[Event] = [injected, *injected.get("earlier", ())]
        self._end_ns: int | None = None
        """The time at which the replay ends, unless another act follows; None while it is growing."""
        self._acts: list[str] = []
        """The acts that are complete, in the order in which they ended."""
        self._awaits_prober = "probed" in injected or bool(injected.get("conditions", {}).get("writes_per_s"))
        self._awaits_check = faults[0].has_moments
        self._is_followed = False
        self._healed: set[int | str] = set()
        self._returned: set[int] = set()
        self._client: ClientChecked | None = None

    def feed(self, event: Event) -> bool:
        """Add an event that the model has applied to the replay. Return True if it has completed an act."""
        is_own, acts = event.get("fault") in self._ids, len(self._acts)
        is_check = is_own and event["event"] in ("records_checked", "client_checked")
        if is_check or not (self._is_followed or len(self._events) >= EVENTS_PER_FAULT_MAX):
            self._events.append(event)
        if event["event"] == "fault_injected" and not is_own:
            self._is_followed = True
            self._end_ns = event["t_ns"] if self._end_ns is None else self._end_ns
            self._events = self._shown_events()
        elif not self._is_followed:
            self._follow(event, is_own=is_own)
        if event["event"] == "client_checked" and is_own:
            self._client = event
            self._complete("client")
        if self._end_ns is not None and (is_check or len(self._acts) > acts or self._is_truncation(event)):
            self._end_ns = max(self._end_ns, event["t_ns"])
        return len(self._acts) > acts

    def _is_truncation(self, event: Event) -> bool:
        """Return True if a target has truncated its log. That happens only after it has registered again."""
        is_target = any(fault.target == event.get("broker") for fault in self._faults)
        return event["event"] == "log_truncated" and is_target and not self._is_followed

    def _complete(self, act: str) -> None:
        if act not in self._acts:
            self._acts.append(act)

    def _follow(self, event: Event, *, is_own: bool) -> None:
        # A cut of several brokers may cost only some of them their session.
        awaited = [one for one in self._faults if one.detected_by or not kind_of(one.injected).part] or self._faults
        is_settled = all(fault.settled for fault in awaited)
        returning = {one.target for one in self._faults if isinstance(one.target, int) and _will_return(one)}
        match event["event"]:
            case "records_checked" if is_own and is_settled:
                self._awaits_prober = False
            case "process_exited" if event.get("process") == "prober":
                self._awaits_prober = False
            case "partitions_checked" if is_settled:
                self._awaits_check = False  # the verdict must know whether clients can write
            case "fault_healed" if is_own:
                self._healed.add(event["target"])
            case "broker_registered" if event["broker"] in returning & self._healed:
                self._returned.add(event["broker"])
            case "replica_moves_finished" if self._acts and (moves := self._report()["replica_moves"]):
                if moves["finished_ms"] is not None:
                    self._complete("reassignment")
        is_writable = all(fault.writable_ns is not None or not fault.has_moments for fault in self._faults)
        if is_settled and not self._awaits_prober and (is_writable or not self._awaits_check):
            self._complete("failover")
            if returning and returning <= self._returned:
                self._complete("return")
            is_away = any(fault.is_lasting or fault.target in self._healed for fault in self._faults)
            awaits_return = is_away and not returning <= self._returned
            if self._end_ns is None and is_writable and not awaits_return and all(one.recovered for one in awaited):
                self._end_ns = self._model.now_ns

    def _shown_events(self) -> list[Event]:
        """Return the events up to the end of the replay, and the next sample with its ISRs, which shows the outcome."""
        if (end_ns := self._end_ns) is None:
            return list(self._events)
        later = (one["t_ns"] for one in self._events if one["event"] == "brokers_sampled" and one["t_ns"] > end_ns)
        sampled_ns = next((t_ns for t_ns in later if t_ns - end_ns < OUTCOME_WITHIN_NS), end_ns)
        return [
            event
            for event in self._events
            if event["t_ns"] <= (sampled_ns if event["event"] in ("brokers_sampled", "isr_changed") else end_ns)
        ]

    def _report(self) -> FaultReport:
        return joint_report([self._model.report(fault) for fault in self._faults])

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
            "outcome": _outcome(chart, report),
            "lost": lost,
            "harm": harm,
            "happened": opening(self._faults, self._before).title,
            "target": report["target"],
            "faults": [fault.id for fault in self._faults],
            "t_ms": round(report["t_ns"] / 1e6, 3),
            "total_ms": chart.total_ms,
            "recovered": report["recovered"],
            "moments": chart.moments,
            "verdict": self._verdict(chart, report),
            "complete": bool(self._acts) or self._is_followed,
            "acts": len(self._acts),  # the page shows the verdict as soon as this number grows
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
            know = noun_for(count, "Does it know?", "Do they know?")
            if report["signal"] == "STOP":
                woke = noun_for(count, "wakes up", "wake up")
            return {
                "title": f"{who} {woke}.",
                "detail": f"{noun_for(count, 'Its session has', 'Their sessions have')} ended. {know}",
            }
        if act == "reassignment":
            return {"title": "Replicas have moved.", "detail": f"Others have replaced {_targets(report)}. Here is how."}
        if act == "client" and self._client:
            return {"title": "The client has read its records back.", "detail": f"{_loss_of(self._client)}."}
        return _failover_verdict(chart, report)

    def replay(self) -> dict[str, Any]:
        """Return the replay as JSON for the page. `acts_at_s` has the playback time at which each act begins."""
        checks = [one for one in self._events if one["event"] == "records_checked" and one.get("fault") in self._ids]
        played = steps(self._model, self._faults, self._before, self._sampled, self._shown_events())
        first_at_s = {step["event"]: step["at_s"] for step in reversed(played) if step["title"]}
        return {
            "fault": self.id,
            "t0_ms": round(self._faults[0].t0_ns / 1e6, 3),
            "acks": next((check["acks"] for check in reversed(checks) if check.get("acks")), []),
            "topic": checks[0].get("topic") if checks else PROBER_TOPIC,
            "waited_ms": longest_wait_ms(self._report()),
            "before": PageState(self._before).values | self._sampled.values,
            "steps": played,
            "acts_at_s": [first_at_s.get(_FIRST_EVENTS[act], 0.0) for act in self._acts],
        }


def _will_return(fault: Fault) -> bool:
    """Return True if a broker was replaced while it was paused or cut off, so that its return will be an act."""
    return fault.injected["kind"] in ("pause", "cut") and fault.detected_by is not None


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
    is_command = kind.name == report["kind"] or (report["signal"] is not None and "damage" not in report)
    return f"{report['kind']} {target}" if is_command else f"{kind.name} of {target}"


def _outcome(chart: Chart, report: FaultReport) -> str:
    """Return the fault's recovery time, or the reason why it has none."""
    if "not_measured" in report.get("moments", {}) and not chart.has_outage:
        return "not judged"
    if chart.recovered:
        return readable_ms(chart.total_ms) if chart.total_ms else "no failover"
    if chart.harmless and not chart.has_outage:
        return "healed" if chart.is_over else "active"
    return "not recovered"


def _failover_verdict(chart: Chart, report: FaultReport) -> dict[str, str]:
    result = f"{chart.result[0].upper()}{chart.result[1:]}."
    if chart.has_outage:
        return {"title": "Clients cannot write yet.", "detail": result}
    if "strike" in report and not chart.total_ms:
        return {"title": f"{report['at']} was triggered.", "detail": f"{report['strike']}."}
    if chart.harmless and chart.recovered and chart.total_ms:
        return {"title": f"Clients could write again after {readable_ms(chart.total_ms)}.", "detail": ""}
    if chart.harmless and (waited_ms := longest_wait_ms(report) or 0.0) >= VISIBLE_MS:
        return {"title": f"Clients waited up to {readable_ms(waited_ms)}.", "detail": ""}
    if chart.harmless:
        return {"title": "It has caused no failover.", "detail": result if "moments" in report else ""}
    if not chart.recovered:
        return {"title": "Here is what has happened so far.", "detail": result}
    detail = ("Too fast to see. " if chart.total_ms < VISIBLE_MS else "") + "Here it is in slow motion."
    if report["detected_by"] == "session_timeout" and (share := dict(chart.shares).get("detection", 0)) > 0.5:
        detail = f"{share:.0%} of it was waiting for the session to expire."
    return {"title": f"That took {readable_ms(chart.total_ms)}.", "detail": detail}
