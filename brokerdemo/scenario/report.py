"""What the terminal shows of a result: its thresholds, its metrics, what has gone wrong, and its verdict."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from brokerdemo.cluster.external import drill_report
from brokerdemo.common.durations import clock
from brokerdemo.common.plurals import plural
from brokerdemo.common.process_names import process_name
from brokerdemo.observe import waterfall
from brokerdemo.observe.fault_chart import roles_of
from brokerdemo.observe.fault_report import FaultReport
from brokerdemo.observe.metrics import BUILT_IN, MOMENTS, OF_AWAITED_FAULTS, OF_READERS
from brokerdemo.observe.statements import answers
from brokerdemo.observe.statements.wording import say
from brokerdemo.observe.timeline import role_of, summary_of
from brokerdemo.observe.waterfall import Paint
from brokerdemo.scenario import alert_report, comparison
from brokerdemo.scenario.result import Result
from brokerdemo.scenario.run import INTERRUPTED, Kind, Run
from brokerdemo.scenario.thresholds import Sample, ThresholdVerdict, aggregate, counts_of, is_maximum, shown, unit_of

SKIPPED: Final = "replaced by external_thresholds"
RUN_LINE_METRICS: Final = 3
TROUBLES_SHOWN: Final = 3
_RECOVERY_TIMES: Final = ("writable_ms", "recovery_ms", "replicated_ms", "unavailable_ms")
_OF_TIMES: Final = ("min", "med", "p(95)", "max")
_END: Final[Mapping[Kind, str]] = {
    "assertion": "FAILED",
    "finding": "FAILED",
    "threshold": "FAILED",
    "not_judged": "NOT JUDGED",
    "could_not_run": "COULD NOT RUN",
}


def run_line(result: Result, run: Run, paint: Paint) -> str:
    """Format the line for one of a few runs, such as `  run 1/5  recovery_ms 31.2 ms  acked_lost 0`.

    Thresholds are judged after the last run, so it gives no verdict.
    """
    metrics = [metric for metric in _shown_metrics(result) if metric in run.samples][:RUN_LINE_METRICS]
    values = [f"{metric} {_worst_value(result, metric, run.samples[metric])}" for metric in metrics]
    if run.trouble is not None:
        values.append(paint(_END[run.trouble.kind], "bad"))
    return f"  run {run.number}/{result.repeat}  {'  '.join(values) or 'finished'}"


def fault_lines(result: Result, run: Run, paint: Paint) -> Iterator[str]:
    """Yield a line for each fault in one run of a soak."""
    assert result.soak is not None
    for fault in run.faults:
        name = fault["fault"]
        values = [
            f"{metric} {_worst_value(result, metric, samples):>8}"
            for metric in ("writable_ms", "unavailable_ms", "caught_up_ms")
            if (samples := [sample for sample in run.samples_of(metric) if sample.fault == name])
        ]
        began = clock(result.soak.since_start_s(fault["t_ns"]) * 1000)
        yield f"  {began}  {name:<5} {run.fault_kinds[name]:<10} {_target(fault):<22}  {'  '.join(values)}".rstrip()
    if run.trouble:
        yield paint(f"  run {run.number}: {_END[run.trouble.kind]}  {run.trouble.summary}", "bad")


def _target(fault: FaultReport) -> str:
    return process_name(fault["target"]) + (" (controller)" if "controller" in fault["roles"] else "")


def _worst_value(result: Result, metric: str, samples: Sequence[Sample]) -> str:
    return _value(result, metric, "rate" if result.scenario.kind_of(metric) == "rate" else "max", samples)


def _value(result: Result, metric: str, aggregation: str, samples: Sequence[Sample]) -> str:
    kind = result.scenario.kind_of(metric)
    thresholds = [it for it in result.scenario.thresholds if it.metric == metric and not it.is_ratio]
    return shown(aggregate(aggregation, samples, kind), unit_of(aggregation, kind), thresholds)


def ms_text(ms: float) -> str:
    return shown(ms, "ms")


def _shown_metrics(result: Result) -> list[str]:
    """Return the metrics with a threshold and the scenario's own. Without thresholds, return all, recovery first."""
    scenario = result.scenario
    judged = [threshold.metric for threshold in scenario.thresholds]
    own = [*scenario.metrics, *(OF_READERS if scenario.readers else ())]
    return list(
        dict.fromkeys([*(judged or _RECOVERY_TIMES), *own, *([] if judged or scenario.alerts.files else BUILT_IN)])
    )


def verdict_line(result: Result, paint: Paint) -> str:
    """Format the last line of the output, which names the threshold or the assertion that has failed."""
    trouble, runs = result.trouble, plural(len(result.measured_runs), "run")
    skipped = f"{len(result.skipped)} skipped: {', '.join(result.skipped_lines())}, {SKIPPED}"
    accepted = "".join(f"; accepted: {sentence}" for sentence in result.accepted().values())
    if trouble is None:
        checked = runs + (f", {plural(len(result.verdicts), 'threshold')} met" if result.verdicts else "")
        if result.skipped:
            checked += f", {skipped}"
        checked += paint(accepted + worst_warning(result.warnings(), "but"), "warn") + _read_back(result)
        return f"{paint('PASSED', 'good') if result.verdicts else 'MEASURED'}  {result.name}: {checked}"
    if trouble == INTERRUPTED:
        return f"{paint('STOPPED', 'warn')}  {result.name}: after {runs}{accepted}{_read_back(result)}"
    if trouble.phase == "thresholds":
        why = f"threshold {trouble.message}"
    else:
        numbers = [f"run {run.number}: " for run in result.runs if run.trouble is trouble]
        why = "".join(numbers) + trouble.summary
    if result.is_interrupted:
        why += f"; stopped after {runs}"
    if result.skipped and trouble.kind != "could_not_run":
        why += f"; {skipped}"
    if result.not_restored not in trouble.message:
        why += "; the cluster is not restored"
    why += paint(accepted + worst_warning(result.warnings(), "and"), "warn")
    return f"{paint(_END[trouble.kind], 'bad')}  {result.name}: {why}{_read_back(result)}"


def verdict_lines(results: Sequence[Result], paint: Paint) -> list[str]:
    """Format the last lines of an experiment: those of the results that have not passed, or else one for all."""
    if len(results) == 1:
        return [verdict_line(results[0], paint)]
    ours = [result for result in results if not result.checkout]
    names = ", ".join(dict.fromkeys(result.scenario.name for result in results))
    runs = plural(sum(len(result.measured_runs) for result in results), "run")
    if len(ours) < len(results):
        runs = f"{plural(sum(len(result.pairs) for result in ours), 'pair')} of runs"
    if results[0].is_interrupted:
        failures = [verdict_line(result, paint) for result in results if result.trouble != INTERRUPTED]
        return [f"{paint('STOPPED', 'warn')}  {names}: after {runs}", *failures]
    if failed := sorted((result for result in results if result.trouble), key=lambda result: result.severity):
        return [verdict_line(result, paint) for result in failed]
    details = paint(_caveats(ours), "warn") + _read_back(results[-1])
    if met := sum(len(result.verdicts) for result in ours):
        return [f"{paint('PASSED', 'good')}  {names}: {runs}, {plural(met, 'threshold')} met{details}"]
    return [f"MEASURED  {names}: {runs}{details}"]


def _caveats(results: Sequence[Result]) -> str:
    """Return what limits a pass of these results: the accepted findings, and the worst warning."""
    accepted = [f"; accepted in {it.name}: {sentence}" for it in results for sentence in it.accepted().values()]
    warnings = [sentence for result in results for sentence in result.warnings()]
    return "".join(accepted) + worst_warning(warnings, "but")


def _read_back(result: Result) -> str:
    """Return the end of a drill's verdict: the state after the cleanup, which may have repaired what a warning says."""
    if result.not_restored or not (drills := result.drills()):
        return ""
    after = drills[-1]["after"]
    if after and any(doubt in result.warnings()[:1] for doubt in after["may_still_stop"]):
        return ""  # the verdict quotes that warning
    return f"; {drill_report.state_in_words(after)}"


def worst_warning(warnings: Sequence[str], conjunction: str) -> str:
    """Return the end of the verdict, which quotes the worst warning and counts them all, or an empty string."""
    count = f" (the worst of {len(warnings)} warnings)" if len(warnings) > 1 else ""
    return f"; {conjunction} {warnings[0]}{count}" if warnings else ""


def lines(result: Result, paint: Paint) -> list[str]:
    """Format the terminal report: thresholds, their metrics, and errors. The HTML and JSON reports have all metrics."""
    return [
        *_thresholds(result, paint),
        *_chart_of_slowest(result, paint),
        *([] if result.soak else _metrics(result)),
        *_conditions(result),
        *changes(result),
        *([] if result.soak else _answers(result, paint)),
        *alert_lines(result),
        *_problems(result, paint),
    ]


def variant_lines(result: Result, paint: Paint) -> list[str]:
    """Format what the table of an experiment does not say about one of its results. That is often nothing."""
    rows = [] if result.could_not_run else [_verdict_line(result, it, paint) for it in result.verdicts if not it.passed]
    rows += [*_stage_changes(result), *alert_lines(result), *_problems(result, paint)]
    return [paint(result.name, "strong"), *rows] if rows else []


def alert_lines(result: Result) -> list[str]:
    """Format the table of the alerts of each run."""
    titles = {run.number: f"ALERTS OF RUN {run.number}" if len(result.runs) > 1 else "ALERTS" for run in result.runs}
    return [it for run in result.runs if run.alerts for it in (titles[run.number], *alert_report.lines(run.alerts))]


def soak_lines(result: Result) -> list[str]:
    """Say for how much of a soak writes were taken, what was lost, and which fault was the worst."""
    if result.soak is None or not result.measured_runs:
        return []
    faults = sum(len(run.fault_kinds) for run in result.measured_runs)
    rows = [f"  {plural(faults, 'fault')} in {clock(result.soak.seconds * 1000)}"]
    if shares := result.samples_of("writable_share"):
        share = _value(result, "writable_share", "rate", shares)
        rows.append(f"  every partition took writes for {share} of the time (writable_share rate)")
    lost = sum(run.lost for run in result.runs)
    if unread := result.missing_of("acked_lost"):
        rows.append(f"  lost: {f'at least {lost} acknowledged records' if lost else 'not judged'}; {unread[0].why}")
    else:
        rows.append(f"  lost on all topics: {plural(lost, 'acknowledged record')}")
    if result.soak.worst and (fault := result.fault_to_blame()):
        roles = roles_of([fault])
        what = f"{result.soak.worst.fault_kinds[fault['fault']]} of {process_name(fault['target'])}"
        rows.append(
            f"  the worst fault: {fault['fault']}, {what}{f' ({roles})' if roles else ''}; report.html replays it"
        )
    return rows


def _thresholds(result: Result, paint: Paint) -> list[str]:
    """List the judged and the skipped thresholds, unless the scenario could not run."""
    if not shows_thresholds(result) or not (result.verdicts or result.skipped):
        return []
    judged = [_verdict_line(result, verdict, paint) for verdict in result.verdicts]
    mark = paint("skip", "warn")
    skipped = [f"  {mark}  {_columns(result, it)}   n={it.n} ({SKIPPED})" for it in result.skipped_verdicts()]
    return ["THRESHOLDS", *judged, *skipped]


def shows_thresholds(result: Result) -> bool:
    return bool(result.measured_runs) if result.is_interrupted else not result.could_not_run


def _verdict_line(result: Result, verdict: ThresholdVerdict, paint: Paint) -> str:
    mark = paint("pass", "good") if verdict.passed else paint("FAIL" if verdict.is_judged else "   ?", "bad")
    more = f"n={verdict.n}" + (f" ({verdict.note})" if verdict.note else "")
    is_shared = verdict.threshold.aggregation == "count" and verdict.worst and verdict.worst.value != verdict.value
    if not verdict.passed and verdict.worst is not None and not is_shared:  # no single run is to blame for a sum
        more += f"   run {verdict.worst.run}" + (f", fault {verdict.worst.fault}" if verdict.worst.fault else "")
    return f"  {mark}  {_columns(result, verdict)}   {more}"


def _columns(result: Result, verdict: ThresholdVerdict) -> str:
    return f"{verdict.threshold.name:<17} {verdict.threshold.expr:<13} {result.value_of(verdict):>10}"


def _chart_of_slowest(result: Result, paint: Paint) -> list[str]:
    """Draw the failover that has exceeded a limit on its time, to show which stage took that long."""
    failed = [
        verdict for verdict in result.verdicts if not verdict.passed and verdict.threshold.metric in OF_AWAITED_FAULTS
    ]
    worst = next((verdict.worst for verdict in failed if verdict.worst is not None), None)
    if worst is None or result.self_test:
        return []
    reports = [fault for run in result.runs if run.number == worst.run for fault in run.faults]
    timeline = next((summary_of([fault]) for fault in reports if fault["fault"] == worst.fault), None)
    if timeline is None or not timeline.stages:
        return []
    return ["", *waterfall.render(timeline._replace(results=()), width=80, paint=paint, unicode=False)]


def _stage_changes(result: Result) -> list[str]:
    """Compare the stages with those of the baseline, if a ratio of a failover's time has failed."""
    failed = [verdict.threshold for verdict in result.verdicts if verdict.has_failed and verdict.threshold.is_ratio]
    threshold = next((threshold for threshold in failed if threshold.metric in comparison.STAGE_METRICS), None)
    stages = comparison.stage_changes(result.pairs, threshold.fault_kind) if threshold else []
    rows = [f"  {it.stage:<18}{ms_text(it.before_ms):>10}{ms_text(it.after_ms):>10}" for it in stages]
    return [f"  {'stage':<18}{'baseline':>10}{'this':>10}", *rows] if rows else []


def code_lines(results: Sequence[Result]) -> list[str]:
    """Say which code each side of `--against` has run."""
    sides = [(it.checkout or "here", it.environment) for it in results if any(other.checkout for other in results)]
    rows = (
        f"  {side} ran {it['file']} with {it['package']} ({it['brokerdemo'] or 'no version'})" for side, it in sides
    )
    return list(dict.fromkeys(rows))


def _metrics(result: Result) -> list[str]:
    """List the metrics, except those of which a threshold's line has said everything."""
    measured = result.samples()
    judged = {verdict.threshold.name: verdict.threshold.aggregation for verdict in result.verdicts}

    def is_said(metric: str) -> bool:
        kind, samples = result.scenario.kind_of(metric), measured[metric]
        if metric not in judged or not shows_thresholds(result) or (kind, judged[metric]) == ("ms", "count"):
            return False
        return counts_of(samples).total() == 1 or judged[metric] == kind

    metrics = [metric for metric in _shown_metrics(result) if metric in measured and not is_said(metric)]
    return metric_lines(result, metrics)


def metric_lines(result: Result, metrics: Collection[str]) -> list[str]:
    """Summarize each metric in the terms of its kind: a time by its spread, a count by its total, a rate as a share."""
    measured = {metric: result.samples_of(metric) for metric in metrics}
    has_spread = any(counts_of(it).total() > 1 and result.scenario.kind_of(m) == "ms" for m, it in measured.items())
    width = max([17, *map(len, metrics)])
    head = "METRICS".ljust(width + 3) + "".join(f"{name:>10}" for name in _OF_TIMES) + f"{'n':>5}"
    rows = [
        f"  {metric:<{width}} {_summary(result, metric, samples, has_spread)}   {MOMENTS.get(metric, '')}".rstrip()
        for metric, samples in measured.items()
    ]
    return [head if has_spread else "METRICS", *rows] if rows else []


def _summary(result: Result, metric: str, samples: Sequence[Sample], has_spread: bool) -> str:
    kind, n = result.scenario.kind_of(metric), counts_of(samples).total()
    if kind == "ms" and has_spread:
        note = "   p(95) = max" if is_maximum(counts_of(samples), 95) else ""
        return "".join(f"{_value(result, metric, name, samples):>10}" for name in _OF_TIMES) + f" {n:>4}{note}"
    if n == 1:
        return f"{_worst_value(result, metric, samples):>10}"
    aggregations = ("rate",) if kind == "rate" else ("count", "med", "max")
    return "  " + ", ".join(f"{name} {_value(result, metric, name, samples)}" for name in aggregations) + f", n={n}"


def conditions(environment: Mapping[str, Any]) -> str:
    """Format the line that states the CPU count and the load average during the measurement."""
    load = f"machine load {environment['load_before']} before and {environment['load_after']} after"
    return f"  measured on {environment['cpus']} CPUs, {load}"


def _conditions(result: Result) -> list[str]:
    if not result.samples():
        return []
    rate_per_s = result.environment["writes_per_s"]
    load = f"{rate_per_s} writes/s" if rate_per_s else "no load"
    return [f"{conditions(result.environment)}, {load}"]


def changes(result: Result) -> list[str]:
    """Return the lines of a table that compares each metric's median with that of the previous drill."""
    if result.could_not_run:
        return []  # its metrics are those of a part of the scenario
    before = result.last.get("metrics", {})
    rows = [
        f"  {name:<18}{shown(before[name]['med']):>9}{shown(aggregate('med', samples, 'ms')):>9}"
        for name, samples in sorted(result.samples().items())
        if "med" in before.get(name, {})
    ]
    when = str(result.last.get("environment", {}).get("began", ""))
    return [f"COMPARED WITH THE RUN OF {when}", f"{'':<20}{'then':>9}{'now':>9}", *rows] if rows else []


def _problems(result: Result, paint: Paint) -> list[str]:
    return [
        *_troubles(result, paint),
        *not_applied(result),
        *drill_report.lines(result.drills()),
        *_not_restored(result, paint),
    ]


def _troubles(result: Result, paint: Paint) -> list[str]:
    """Report why runs have failed, the warnings, and why the scenario could not run if no run shows that."""
    rows: list[str] = []
    failed = [(run.number, run.trouble) for run in result.measured_runs if run.trouble]
    for number, trouble in failed[:TROUBLES_SHOWN]:
        rows += ["", paint(f"run {number}, {trouble.phase}:", "bad"), *_indent(trouble.message)]
    if len(failed) > TROUBLES_SHOWN:
        rows.append(f"{len(failed)} runs in all have not passed; result.json has them")
    rows += [paint(f"warning: {sentence}", "warn") for sentence in result.warnings()]
    has_failed_before_any_run = result.could_not_run and not result.runs and not result.is_interrupted
    if result.trouble and has_failed_before_any_run:
        rows += ["", paint(f"{result.trouble.phase}:", "bad"), *_indent(result.trouble.message)]
    return rows


def _not_restored(result: Result, paint: Paint) -> list[str]:
    """Report what was not undone on an external cluster, unless that is already the trouble of a run."""
    if any(run.trouble and run.trouble.message == result.not_restored for run in result.runs):
        return []
    return [paint(line, "bad") for line in result.not_restored.splitlines()]


def _answers(result: Result, paint: Paint) -> list[str]:
    """Say what the scenario's topics have lost, which partitions were out, and how long its producers waited."""
    judged = (run for run in result.runs if run.faults and not _has_stop_without_effect(run))
    worst = answers.worst_of({run.number: run.faults for run in judged})
    rows = [
        paint(f"  {say(answer)}{f' (run {number})' if number and len(result.runs) > 1 else ''}", role_of(answer))
        for number, answer in worst
    ]
    return ["YOUR TOPICS", *rows] if rows else []


def _has_stop_without_effect(run: Run) -> bool:
    """Return True if a drill's command has left its broker running. The fault's report assumes that it was down."""
    after = run.drill and run.drill["after"]
    return bool(after and after["may_still_stop"])


def not_applied(result: Result) -> list[str]:
    arguments = result.environment.get("not_applied")
    return [f"not applied to this cluster: {', '.join(arguments)}"] if arguments else []


def _indent(text: str) -> Iterable[str]:
    return [f"  {line}" for line in text.splitlines()]
