"""Collects the events that follow one command's faults, and derives their summary and their replay.

A record passes through these states:

    under way   The failover, or a check after it, is still awaited.
    complete    The replay can be played, and keeps growing. It stays complete from then on.
    over        The faults have ended, and all replicas are in sync. Events are added for `OUTCOME_WITHIN_NS` more. If a
                replica falls behind in that time, the record is no longer over.
    followed    The next fault has begun, or the cluster stops. This can happen in any state, and completes the replay.

The clients' checks of these faults are added in every state.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from brokerdemo.dashboard.answer_line import answer_line, harm_of
from brokerdemo.dashboard.captions import opening, title_of
from brokerdemo.dashboard.page_state import Values, page_ms
from brokerdemo.dashboard.quiz import Clients, questions
from brokerdemo.dashboard.replay import Frame, Start, frames_of, steps
from brokerdemo.dashboard.traffic import has_writers, update_delays
from brokerdemo.durations import NS_PER_S, readable_ms
from brokerdemo.internal_topics import PROBER_TOPIC
from brokerdemo.observe import event_types as ev
from brokerdemo.observe.event_types import BaseEvent, is_a, is_prober_exit
from brokerdemo.observe.fault_kinds import GRACEFUL, is_znode_deletion, kind_of, named_clients, processes_name
from brokerdemo.observe.fault_report import STAGES, FaultReport
from brokerdemo.observe.model.cluster_model import ClusterModel
from brokerdemo.observe.model.fault import Fault
from brokerdemo.observe.moments import REPLICATED, SERVING, WRITABLE
from brokerdemo.observe.samples import ProducerSample
from brokerdemo.observe.statements import answers, measurements
from brokerdemo.observe.statements import types as t
from brokerdemo.observe.statements.types import RecoveryVerdict
from brokerdemo.observe.statements.wording import say, sentence
from brokerdemo.plurals import some

EVENTS_PER_FAULT_MAX: Final = 5_000
NAMED_FAULTS_MAX: Final = 100
OUTCOME_WITHIN_NS: Final = 2 * NS_PER_S
"""For how long after the recovery a replay continues, so that it has a sample of the outcome."""
_OUTCOMES: Final = {
    RecoveryVerdict.WAS_SLOW: "slow writes",
    RecoveryVerdict.IS_SLOW: "slow writes",
    RecoveryVerdict.NO_OUTAGE: "no outage",
    RecoveryVerdict.NO_OUTAGE_SO_FAR: "no outage so far",
    RecoveryVerdict.NO_FAILOVER: "no failover",
    RecoveryVerdict.NOT_RECOVERED: "not recovered",
    RecoveryVerdict.NOT_CHECKED: "not judged yet",
    RecoveryVerdict.NEEDS_LOAD: "not judged",
}
"""What the list of faults shows in place of a recovery time."""


class FaultRecord:
    """The faults of one command, the state and the sample from before them, and the events of their replay."""

    def __init__(self, model: ClusterModel, faults: Sequence[Fault], start: Start) -> None:
        injected = faults[0].injected
        self.id = faults[0].id
        self._model = model
        self._faults = faults
        self._ids = set(injected.get("injected_with", [self.id]))
        self._start = start
        self._events: list[BaseEvent] = [injected, *injected.get("earlier", ())]
        self._complete_ns: int | None = None
        """Since when the replay can be played."""
        self._over_ns: int | None = None
        """Since when the faults have ended, and all replicas are in sync."""
        # Only the fault of a broker has `probed`, and `conditions` is optional.
        self._awaits_prober = "probed" in injected or bool(injected.get("conditions", {}).get("writes_per_s"))
        self._awaits_check = faults[0].has_moments
        self._is_followed = False
        self._client: t.RecordsChecked | None = None
        """The latest check of a client other than the prober."""
        self.is_ongoing = False
        """True if the last summary had an outage or a gap that has not ended."""

    def feed(self, event: BaseEvent) -> bool:
        """Add an event that the model has applied. Return True if it may have changed the summary."""
        is_own, before = event.get("fault") in self._ids, (self._complete_ns, self._over_ns)
        if is_a(event, ev.FaultInjected | ev.ClusterStopping) and not is_own and not self._is_followed:
            self._is_followed = True
            if is_a(event, ev.FaultInjected) and self._model.latest[0].incident is self._faults[0].incident:
                self._events.append(event)  # the last caption names the fault that overlaps

        is_late = self._over_ns is not None and event["t_ns"] > self._over_ns + OUTCOME_WITHIN_NS
        is_growing = not self._is_followed and not is_late
        # A check can find a loss long after the failover, so it is added even to a replay that has ended or is full.
        is_check = is_own and is_a(event, ev.RecordsChecked | ev.ClientChecked)
        if is_check or (is_growing and len(self._events) < EVENTS_PER_FAULT_MAX):
            self._events.append(event)
        if is_growing:
            self._advance(event)

        if is_a(event, ev.ClientChecked) and is_own:
            at_ms = self._faults[0].ms(event["t_ns"])
            self._client = t.RecordsChecked(at_ms, event["acked"], event["lost"], acks=event["acks"])
            return True
        return before != (self._complete_ns, self._over_ns)

    def _advance(self, event: BaseEvent) -> None:
        """Note the checks that the replay waits for, and whether it is now complete or over."""
        is_settled = self._is_settled()
        # A check counts only after the failover, because an earlier one does not show its outcome.
        is_final_check = is_a(event, ev.RecordsChecked) and is_settled and event.get("fault") in self._ids
        if is_final_check or is_prober_exit(event):
            self._awaits_prober = False
        elif is_a(event, ev.PartitionsChecked) and is_settled:
            self._awaits_check = False

        is_writable = all(fault.moments.writable_ns is not None for fault in self._faults if fault.has_moments)
        # The verdict must know whether clients can write. After a check, "not recovered yet" is a verdict too.
        has_verdict = is_writable or not self._awaits_check
        if self._complete_ns is None and is_settled and has_verdict and not self._awaits_prober:
            self._complete_ns = self._model.now_ns

        has_recovered = self._complete_ns is not None and is_writable and self._model.outages.is_replicated
        if not has_recovered or any(fault.is_lasting for fault in self._faults):
            self._over_ns = None
        elif self._over_ns is None:
            self._over_ns = self._model.now_ns

    def _is_settled(self) -> bool:
        """Return True if no failover is left to wait for.

        A cut of several brokers may cost only some of them their session. Once one has failed over, the faults of links
        and disks that nobody has detected are not waited for.
        """
        faults = self._faults
        awaited = [fault for fault in faults if fault.detected_by or not kind_of(fault.injected).affects_link_or_disk]
        return all(fault.settled for fault in awaited or faults)

    def _reports(self, now_ns: int | None = None) -> list[FaultReport]:
        return [self._model.report(fault, now_ns) for fault in self._faults]

    def summary(self, now_ns: int | None = None, producers: Mapping[str, ProducerSample] | None = None) -> Values:
        """Return the entry in the page's list of faults, as of the latest event, or of a live sample at `now_ns`."""
        reports = self._reports(now_ns)
        for users in answers.users_of(reports):
            update_delays(users, self.id, producers or {})
        first, incident = reports[0], self._faults[0].incident
        fault_ids = [member.id for member in incident[-NAMED_FAULTS_MAX:] if isinstance(member, Fault)]
        recovery = measurements.recovery(reports, fault_ids)
        outcome = _OUTCOMES.get(recovery.verdict) or readable_ms(recovery.ms or 0)
        stages = _stages(reports, recovery)

        loss, gap = answers.loss(reports), next(iter(answers.gaps(reports)), None)
        answered: list[t.Statement] = [*answers.answers(reports)]
        self.is_ongoing = any(getattr(answer, "is_ongoing", False) for answer in answered)
        # The prober is the subject only while nobody else writes.
        if gap is None and (probed := answers.prober(reports, recovery.overlapping)):
            answered.append(probed)
        clients = Clients(gap, loss) if has_writers(self._start.sampled.values) else None
        losses = self._losses(reports, loss)

        return {
            # What was done.
            "kind": first["kind"],
            "name": _name(reports),
            "happened": title_of(opening(reports)),
            "target": first["target"],
            "faults": [fault.id for fault in self._faults],
            "t_ms": page_ms(first["t_ns"]),
            # How the cluster has recovered.
            "outcome": outcome,
            "recovered": all(report["recovered"] for report in reports),
            "verdict": {"title": title_of(recovery), "detail": _detail_of_verdict(reports, recovery, gap)},
            "moments": _moments(reports, recovery, outcome) if "moments" in first else [],
            "stages": stages,
            "total_ms": stages[-1]["to_ms"] if stages else 0.0,
            # What it has cost. `lost` is the first count in the banner.
            "answers": answer_line(answered),
            **harm_of(losses),
            "lost": next((count for count in map(_count_of, losses) if count), None),
            "is_loss_exact": not isinstance(loss, t.RecordsLost) or loss.is_exact,
            # The replay.
            "complete": self._complete_ns is not None or self._is_followed,
            "failover_ms": self._failover_ms(reports),
            "questions": questions(reports, self._start.state, clients),
        }

    def _failover_ms(self, reports: Sequence[FaultReport]) -> float | None:
        """Return how much of the replay the page plays by itself. It plays none while this is None or 0."""
        # If partitions stay offline, no new leader serves, and the detection is the last stage that is certain.
        failover_ms = measurements.stage_ms(reports, "serving") or measurements.stage_ms(reports, "detected")
        if not failover_ms:
            return failover_ms
        return None if self._complete_ns is None else max(failover_ms, self._faults[0].ms(self._complete_ns))

    def _losses(self, reports: Sequence[FaultReport], loss: t.Statement | None) -> list[t.Statement]:
        """Return the statements about lost acknowledged records, the users' first. Nothing else raises an alarm."""
        of_users: list[t.Statement | None] = [measurements.given_up(reports), self._client]
        if isinstance(loss, t.RecordsLost):
            of_users = [loss]  # it includes what those two say about users' partitions
        of_users += answers.later_losses(answers.users_of(reports))
        counts = (count for count in (*of_users, measurements.records(reports)) if count is not None)
        return [count for count in counts if not isinstance(count, t.RecordsChecked) or _count_of(count)]

    def frames(self) -> list[Frame]:
        return list(frames_of(self._faults, self._reports(), self._start, self._events))

    def replay(self) -> dict[str, Any]:
        """Return the replay as JSON for the page."""
        checks = [event for event in self._events if is_a(event, ev.RecordsChecked) and event.get("fault") in self._ids]
        frames, wait = self.frames(), measurements.longest_wait(self._reports())
        gaps = (frame for frame in frames if frame.caption and isinstance(frame.caption.statement, t.ProducerGap))
        return {
            "fault": self.id,
            "t0_ms": page_ms(self._faults[0].t0_ns),
            "acks": next((check["acks"] for check in reversed(checks) if check.get("acks")), []),
            "topic": checks[0].get("topic") if checks else PROBER_TOPIC,
            "waited_ms": wait.ms if wait else None,
            "before": self._start.values(),
            # When the caption about a producer's gap is shown. An automatic replay goes on until then.
            "gap_ms": next((round(self._faults[0].ms(frame.t_ns), 1) for frame in gaps), 0.0),
            "steps": steps(self._faults[0].t0_ns, frames, self._faults),
        }


def _detail_of_verdict(reports: Sequence[FaultReport], recovery: t.Recovery, gap: t.ProducerGap | None) -> str:
    """Return the line below the verdict: what a recovery still waits for, or else how long a client has waited."""
    obstacle = next(measurements.pending(reports), None) if recovery.ms is None else None
    related = obstacle or gap or measurements.longest_wait(reports)
    return sentence(say(related)) if related else ""


def _count_of(loss: t.Statement) -> int:
    """Return the number of lost records, if the statement has one. Records that were not read back are not lost."""
    match loss:
        case t.RecordsLost(records=count) | t.RecordsChecked(lost=count, unreadable=0):
            return count
    return 0


def _name(reports: Sequence[FaultReport]) -> str:
    """Return the fault's name in the list of faults, such as `kill broker 3` or `power cut of broker 3`."""
    report = reports[0]
    kind, target = kind_of(report), named_clients(report) or processes_name([fault["target"] for fault in reports])
    if is_znode_deletion(report):
        return f"delete {report['znode']}"
    if report["signal"] in GRACEFUL and report["kind"] == "kill":
        return f"stop {target}"
    # `cut` and `pause` are named by their commands, and variants such as `power cut` or `slow disk` by their kinds.
    is_command = kind.name == report["kind"] or (report["signal"] is not None and "damage" not in report)
    return f"{report['kind']} {target}" if is_command else f"{kind.name} of {target}"


def _stages(reports: Sequence[FaultReport], recovery: t.Recovery) -> list[Values]:
    """Return the sections of the fault's bar. A stage that took no time has none."""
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
    moments.append(("outcome", outcome) if recovery.verdict in _OUTCOMES else (WRITABLE, when(recovery.ms)))
    if replicated := measurements.replicated(reports):
        moments.append((REPLICATED, when(replicated.ms)))
    if recovery.overlapping:
        moments.append(("overlapping faults", some(recovery.overlapping)))
    return moments
