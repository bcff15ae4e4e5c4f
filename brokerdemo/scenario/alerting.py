"""Divides a run into one period for each fault, and records what clients have felt and which alerts have fired."""

import math
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.errors import ClusterError
from brokerdemo.common.event_types import FaultInjected
from brokerdemo.observe.model.cluster_model import ClusterModel
from brokerdemo.scenario.alert_report import harm_ms
from brokerdemo.scenario.declare import Scenario
from brokerdemo.scenario.run import Run, Trouble
from brokerdemo.scenario.scenario_cluster import ScenarioCluster
from brokerdemo.scenario.thresholds import NoValue, for_alert
from brokerdemo.testing.harness.alerts.history import Alert, History, Period
from brokerdemo.testing.harness.alerts.monitor import Monitor
from brokerdemo.testing.harness.observation.waiting import Event


async def outlast_limits(scenario: Scenario, cluster: ScenarioCluster, monitor: Monitor) -> None:
    """Give the alerts of the last fault their chance, which the healing would take."""
    *_, last = _periods(cluster, await cluster.events(since=cluster._past.seq), monitor.history.began_ns)
    for limit in scenario.thresholds:
        if limit.metric == for_alert("alert_ms", limit.alert) and not limit.is_ratio:
            await monitor.until(
                partial(monitor.history.fired, last, limit.alert), last.began_ns + limit.limit * NS_PER_MS
            )
    await monitor.settle()


def _periods(cluster: ScenarioCluster, events: Sequence[Event], since_ns: int) -> Iterator[Period]:
    """Yield the period of each fault. One that begins before the cluster has recovered joins the previous one."""
    model = ClusterModel(events, cluster._past.state.copy())
    stops = (it for it in model.stops.values() if not it.is_sequel)
    periods = [Period(it.t0_ns, it.recovered_ns, fault=it.id, name=it.began["action"]) for it in stops]
    for it in model.faults.values():
        kind, healed_ns = it.kind.group or it.kind.kind, _healed_ns(events, it.injected)
        periods.append(Period(it.t0_ns, it.recovered_ns, fault=it.id, name=kind, healed_ns=healed_ns))
    # An external cluster has no events of restarts.
    periods += [Period(*span, fault="restart", name="restart") for span in cluster._restarted_ns.items()]
    for t_ns in cluster.readers._changes_ns:
        replaced_ns = min((added_ns for added_ns in cluster.readers._added_ns if added_ns > t_ns), default=math.inf)
        periods.append(Period(t_ns, t_ns, fault="readers", name="readers", healed_ns=replaced_ns))
    current, *later = sorted(it for it in periods if it.began_ns >= since_ns) or [Period(since_ns, name="no fault")]
    for period in [*later, None]:
        if period and period.began_ns < current.over_ns:
            current = current._replace(over_ns=max(current.over_ns, period.over_ns))
            current = current._replace(healed_ns=max(current.healed_ns, period.healed_ns))
            continue
        marks = [
            str(it["label"]) for it in events if it["event"] == "mark" and since_ns < it["t_ns"] < current.began_ns
        ]
        yield current._replace(next_ns=period.began_ns if period else math.inf, name=[current.name, *marks][-1])
        since_ns, current = current.began_ns, period or current


def _healed_ns(events: Sequence[Event], injected: FaultInjected) -> float:
    """Return when a fault was healed, or its broker was started again."""
    for event in (it for it in events if it["t_ns"] > injected["t_ns"]):
        is_back = (
            event["event"] in ("process_started", "broker_registered") and event.get("broker") == injected["target"]
        )
        if is_back or (event["event"] == "fault_healed" and event["fault"] == injected["fault"]):
            return int(event["t_ns"])
    return math.inf


def _has_load(scenario: Scenario, events: Sequence[Event], period: Period) -> bool:
    """Return True if the load was running when a period began. The scenario may have changed it."""
    changes = [it["event"] for it in events if it.get("process") == "prober" and it["t_ns"] <= period.began_ns]
    return changes[-1] != "process_exited" if changes else bool(scenario.load_per_s)


async def note(run: Run, scenario: Scenario, cluster: ScenarioCluster, monitor: Monitor) -> None:
    """Record the report and the metrics of the alerts, after the healing."""
    with suppress(ClusterError):  # the history then has a gap
        await monitor.settle(cleared=True)
    history, now_ns, events = monitor.history, time.monotonic_ns(), await cluster.events(since=cluster._past.seq)
    periods = list(_periods(cluster, events, history.began_ns))
    whole, faults = Period(periods[0].began_ns), []
    for period in periods:
        for name in dict.fromkeys(["", *(limit.alert for limit in scenario.thresholds)]):
            _note_metrics(run, history, period, name, whole.began_ns, now_ns)
        run.fault_kinds[period.fault] = period.fault  # so that a restart is no `{kill}`; `add_fault` has the others
        row: dict[str, object] = {"name": period.name, "fault": period.fault, "began_ms": whole.ms(period.began_ns)}
        row |= await _waits(scenario, cluster, events, period._replace(next_ns=min(period.next_ns, now_ns)))
        row |= _reactions(history, period, whole.began_ns)
        is_harmless = row["writes_ms"] is not None and not harm_ms(row)
        faults.append(row | {"not_judged": history.doubts(period, now_ns, wants_silence=is_harmless)})
    times = ((it.name, it.pending_ns, it.fired_ns, it.cleared_ns or now_ns) for it in history.alerts)
    times = (it for it in times if it[-1] > history.began_ns)  # the others are due to Prometheus' own start
    spans = [[name, *(t_ns and whole.ms(t_ns) for t_ns in times_ns)] for name, *times_ns in dict.fromkeys(times)]
    run.alerts = {"faults": faults, "spans": spans, "not_judged": history.not_judged}
    if why := history.why_blind(whole, now_ns):
        run.trouble = run.trouble or Trouble("not_judged", "story", why)


async def _waits(
    scenario: Scenario, cluster: ScenarioCluster, events: Sequence[Event], period: Period
) -> dict[str, float | None]:
    """Return the longest waits of the load and of its readers in a period. Each is None if nothing measured it."""
    if not _has_load(scenario, events, period):
        return {"writes_ms": None, "reads_ms": None}
    stalls = (it for it in events if it["event"] == "writes_resumed" and period.began_ns <= it["t_ns"] < period.next_ns)
    waits = {"writes_ms": max((stall["longest_ms"] for stall in stalls), default=0), "reads_ms": None}
    if scenario.readers:
        reply = await cluster.readers._ask("waits", began_ns=period.began_ns, ended_ns=period.next_ns)
        waits["reads_ms"] = reply["longest_wait_ms"]
    return waits


def _reactions(history: History, period: Period, first_ns: int) -> dict[str, object]:
    """Return when each rule detected a fault, when the last of those alerts cleared, and which others fired."""
    fired, not_counted = _detections(history, period, "", first_ns)
    fired_ms: dict[str, float] = {}
    for alert in fired:
        fired_ms.setdefault(alert.name, period.ms(alert.fired_ns or 0))
    cleared_ns = max((alert.cleared_ns or math.inf for alert in fired), default=math.inf)
    cleared_ms = period.ms(cleared_ns) if cleared_ns < math.inf else None
    return {"fired_ms": fired_ms, "not_counted": not_counted, "cleared_ms": cleared_ms}


def _detections(history: History, period: Period, name: str, first_ns: int) -> tuple[list[Alert], list[str]]:
    """Return the alerts that have detected a fault, and a sentence for each other rule that has fired in its period."""
    fired = [(alert, history.why_no_detection(alert, period, first_ns)) for alert in history.fired(period, name)]
    detections = [alert for alert, why in fired if not why]
    detecting = {alert.name for alert in detections}
    return detections, list(dict.fromkeys(f"{it.name} {why}" for it, why in fired if it.name not in detecting))


def _note_metrics(run: Run, history: History, period: Period, name: str, first_ns: int, now_ns: int) -> None:
    fired = history.fired(period, name)
    detections, why_not = _detections(history, period, name, first_ns)
    why_not.append(f"{name} has not fired" if name else "no alert has fired")
    first_ms = period.ms(detections[0].fired_ns or 0) if detections else why_not[0]
    count = len({alert.name for alert in fired})
    for metric, value, evidence in ("alert_ms", first_ms, detections), ("alerts_fired", count, fired):
        key, doubts = for_alert(metric, name), history.doubts(period, now_ns, name, wants_silence=metric != "alert_ms")
        if doubts and not evidence:
            run.missing.setdefault(key, []).append(NoValue(doubts[0], run.number, period.fault, is_judged=False))
        else:
            run.note(key, value, period.fault)
