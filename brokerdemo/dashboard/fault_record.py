"""Collects the events that follow one command's faults, and derives their summary and their replay.

A replay has one or more parts, called acts. The page plays each act as soon as it is complete:

    failover      until the prober has checked its records. If partitions take no writes, it can be played after the
                  prober's first check, and grows until clients can write again.
    return        a broker that was replaced while it was paused or cut off is back, and has registered again.
    truncation    such a broker, or one that was restarted, has removed records that the new leader lacks.
    reassignment  the replicas of a broker that stayed away have moved to other brokers.
    client        another client than the prober has reported what it has lost.

A replay ends at the latest when the next fault begins.
"""

from collections.abc import Sequence
from typing import Any, Final

from brokerdemo.dashboard.captions import opening, title_of
from brokerdemo.dashboard.page_state import PageState, Values
from brokerdemo.dashboard.quiz import questions
from brokerdemo.dashboard.replay import Frame, frames_of, steps
from brokerdemo.dashboard.sample_values import SampleValues
from brokerdemo.durations import NS_PER_S, readable_ms
from brokerdemo.internal_topics import OWN_TOPICS, PROBER_TOPIC
from brokerdemo.observe.event_types import Event
from brokerdemo.observe.events import some
from brokerdemo.observe.fault_kinds import GRACEFUL, kind_of, processes_name
from brokerdemo.observe.fault_report import STAGES, FaultReport
from brokerdemo.observe.model.cluster_model import ClusterModel
from brokerdemo.observe.model.fault import Fault
from brokerdemo.observe.model.state import State
from brokerdemo.observe.moments import REPLICATED, SERVING, WRITABLE
from brokerdemo.observe.statements import measurements
from brokerdemo.observe.statements import types as t
from brokerdemo.observe.statements.types import Verdict
from brokerdemo.observe.statements.wording import say, sentence

EVENTS_PER_FAULT_MAX: Final = 5_000
NAMED_FAULTS_MAX: Final = 100
OUTCOME_WITHIN_NS: Final = 2 * NS_PER_S
_FIRST_EVENTS: Final = {
    "failover": "fault_injected",
    "return": "fault_healed",
    "truncation": "log_truncated",
    "reassignment": "replica_moves_scheduled",
    "client": "client_checked",
}
"""The event with which each act begins."""
_OUTCOMES: Final = {
    Verdict.WAS_SLOW: "slow writes", Verdict.IS_SLOW: "slow writes", Verdict.NO_OUTAGE: "no outage",
    Verdict.NO_OUTAGE_SO_FAR: "no outage so far", Verdict.NO_FAILOVER: "no failover",
    Verdict.NOT_RECOVERED: "not recovered", Verdict.NOT_CHECKED: "not judged yet", Verdict.NEEDS_LOAD: "not judged",
}  # fmt: skip
"""What the list of faults shows in place of a recovery time."""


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
        self._client: t.RecordsChecked | None = None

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
            at_ms = self._faults[0].ms(event["t_ns"])
            self._client = t.RecordsChecked(at_ms, event["acked"], event["lost"], acks=event["acks"])
            self._complete("client")
        if self._end_ns is not None and (is_check or len(self._acts) > acts or self._is_truncation(event)):
            self._end_ns = max(self._end_ns, event["t_ns"])
        return len(self._acts) > acts

    def _is_truncation(self, event: Event) -> bool:
        """Return True if a target has truncated the log of a user's partition, before any later fault."""
        if event["event"] != "log_truncated" or event["topic"] in OWN_TOPICS or self._is_followed:
            return False
        return any(fault.target == event["broker"] for fault in self._faults)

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
            case "log_truncated" if self._acts and self._is_truncation(event):
                self._complete("truncation")
            case "replica_moves_finished" if self._acts:
                started = [one.replica_moves for one in self._faults if one.replica_moves.started_ns]
                if started and all(moves.finished_ns for moves in started):
                    self._complete("reassignment")
        is_writable = all(fault.moments.writable_ns is not None or not fault.has_moments for fault in self._faults)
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

    def _reports(self) -> list[FaultReport]:
        return [self._model.report(fault) for fault in self._faults]

    def summary(self) -> Values:
        """Return the entry in the page's list of faults."""
        reports = self._reports()
        first, incident = reports[0], self._faults[0].incident
        recovery = measurements.recovery(reports, [fault.id for fault in incident[-NAMED_FAULTS_MAX:]])
        checks = [check for check in (measurements.records(reports), self._client) if check]
        harms = [measurements.given_up(reports), *(c for c in checks if c.lost or c.duplicates or c.unreadable)]
        stages = _stages(reports, recovery)
        outcome = _OUTCOMES.get(recovery.verdict) or readable_ms(recovery.ms or 0)
        obstacle = next(measurements.pending(reports), None) if recovery.ms is None else None
        related = obstacle or measurements.longest_wait(reports)
        return {
            "kind": first["kind"],
            "name": _name(reports),
            "outcome": outcome,
            "lost": max((check.lost for check in checks if not check.unreadable), default=None),
            "harm": "; ".join(say(harm) for harm in harms if harm),
            "happened": title_of(opening(reports)),
            "target": first["target"],
            "faults": [fault.id for fault in self._faults],
            "t_ms": round(first["t_ns"] / 1e6, 3),
            "total_ms": stages[-1]["to_ms"] if stages else 0.0,
            "recovered": all(report["recovered"] for report in reports),
            "moments": _moments(reports, recovery, outcome) if "moments" in first else [],
            "verdict": {"title": title_of(recovery), "detail": sentence(say(related)) if related else ""},
            "complete": bool(self._acts) or self._is_followed,
            "acts": len(self._acts),
            "questions": questions(reports, self._before),
            "stages": stages,
        }

    def frames(self) -> list[Frame]:
        return list(frames_of(self._faults, self._reports(), self._before, self._sampled, self._shown_events()))

    def replay(self) -> dict[str, Any]:
        """Return the replay as JSON for the page. `acts_at_s` has the playback time at which each act begins."""
        checks = [one for one in self._events if one["event"] == "records_checked" and one.get("fault") in self._ids]
        played, wait = steps(self._faults, self.frames()), measurements.longest_wait(self._reports())
        first_at_s = {step["event"]: step["at_s"] for step in reversed(played) if step["title"]}
        return {
            "fault": self.id,
            "t0_ms": round(self._faults[0].t0_ns / 1e6, 3),
            "acks": next((check["acks"] for check in reversed(checks) if check.get("acks")), []),
            "topic": checks[0].get("topic") if checks else PROBER_TOPIC,
            "waited_ms": wait.ms if wait else None,
            "before": PageState(self._before).values | self._sampled.values,
            "steps": played,
            "acts_at_s": [first_at_s.get(_FIRST_EVENTS[act], 0.0) for act in self._acts],
        }


def _will_return(fault: Fault) -> bool:
    """Return True if a broker was replaced while it was paused or cut off, so that its return will be an act."""
    return fault.injected["kind"] in ("pause", "cut") and fault.detected_by is not None


def _name(reports: Sequence[FaultReport]) -> str:
    """Return the fault's name in the list of faults, such as `kill broker 3` or `power cut of broker 3`."""
    report = reports[0]
    kind, target = kind_of(report), processes_name([one["target"] for one in reports])
    if "znode" in report:
        return f"delete {report['znode']}"
    if report["signal"] in GRACEFUL and report["kind"] == "kill":
        return f"stop {target}"
    is_command = kind.name == report["kind"] or (report["signal"] is not None and "damage" not in report)
    return f"{report['kind']} {target}" if is_command else f"{kind.name} of {target}"


def _stages(reports: Sequence[FaultReport], recovery: t.Recovery) -> list[Values]:
    """Return the sections of the fault's bar."""
    ends_ms = {stage: measurements.stage_ms(reports, stage) for stage in STAGES}
    ends_ms["writable"] = None if recovery.verdict in _OUTCOMES else recovery.ms
    stages: list[Values] = []
    for name, to_ms in ends_ms.items():
        from_ms = stages[-1]["to_ms"] if stages else 0.0
        if to_ms is not None and to_ms > from_ms:
            stages.append({"name": name, "from_ms": from_ms, "to_ms": to_ms})
    return stages


def _moments(reports: Sequence[FaultReport], recovery: t.Recovery, outcome: str) -> list[tuple[str, str]]:
    """Return the name and the time of each moment that the recovery has."""

    def when(ms: float | None) -> str:
        return "not yet" if ms is None else f"after {readable_ms(ms)}"

    moments = []
    if any(report["moved"] or report["offline"] for report in reports):
        moments.append((SERVING, when(measurements.stage_ms(reports, "serving"))))
    moments.append((WRITABLE, outcome if recovery.verdict in _OUTCOMES else when(recovery.ms)))
    if replicated := measurements.replicated(reports):
        moments.append((REPLICATED, when(replicated.ms)))
    if recovery.overlapping:
        moments.append(("overlapping faults", some(recovery.overlapping)))
    return moments
