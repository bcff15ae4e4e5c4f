"""Results of scenario runs: result.json, junit.xml, report.html and the terminal output.

* result.json is written at the start with `"status": "running"`, which distinguishes a killed run from one that never
  started. It is replaced atomically, so a reader never sees a partial file.
* Every number is traceable: a metric lists its samples, and a threshold names its worst run and fault.
* The conditions that affect the numbers are recorded with them: CPUs, load average, versions and session timeout.
"""

import json
import os
import platform
import re
import statistics
import sys
import traceback
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from datetime import datetime
from itertools import product
from pathlib import Path
from typing import Any, Literal

import brokerdemo
from brokerdemo.errors import ClusterError, Code
from brokerdemo.external import drill_report
from brokerdemo.observe import waterfall
from brokerdemo.observe.fault_report import FaultReport
from brokerdemo.observe.junit import Case, CaseResult, Suite, document
from brokerdemo.observe.metrics import BUILT_IN, MOMENTS, NOT_CHECKED, OF_AWAITED_FAULTS, Value
from brokerdemo.observe.statements import answers
from brokerdemo.observe.statements.wording import say
from brokerdemo.observe.timeline import role_of, summary_of
from brokerdemo.plurals import plural, some
from brokerdemo.scenario import hidden_outages, mistakes
from brokerdemo.scenario.assertions import Operands
from brokerdemo.scenario.declare import Scenario
from brokerdemo.scenario.thresholds import NoValue, Sample, Threshold, ThresholdVerdict, is_maximum, judge, summary
from coordination import exception_groups
from coordination.durable_file import replace_file

SCHEMA = "brokerdemo.result/1"
_NO_MESSAGE = "assertion failed"
_SKIPPED = "not meant for Kafka's timing"
_SIGNATURES = {
    "result.json": rb'"schema": "brokerdemo\.result/',
    "junit.xml": rb'<testsuites( />|><testsuite name="brokerdemo\.)',
    "events.ndjson": rb'\A\{"run": \d+, ',
    "report.html": rb"<head>\n<meta [^>]* content=.default-src 'none'; script-src 'unsafe-inline'; style-src",
}
"""The files of a result, each with a pattern that its beginning matches."""
Kind = Literal["assertion", "threshold", "could_not_run"]
Paint = Callable[[str, str], str]


@dataclass(frozen=True, slots=True)
class Trouble:
    """Why a run or a scenario did not pass. `phase` is setup, steady state before, story, heal or thresholds."""

    kind: Kind
    phase: str
    message: str

    @property
    def summary(self) -> str:
        """One line of the message: the failed assertion, or the exception that ends a traceback."""
        first, *rest = self.message.splitlines() or [""]
        return ", ".join(line.strip() for line in rest) if first == _NO_MESSAGE and rest else first

    @classmethod
    def of(cls, error: Exception, file: Path) -> "Trouble":
        """Classify an exception from the scenario in `file`. Only an AssertionError is a failure of the cluster."""
        leaves = exception_groups.leaves(error)
        if all(isinstance(leaf, AssertionError) for leaf in leaves):
            where = traceback.extract_tb(leaves[0].__traceback__)
            own = Path(__file__).parent
            line = next(
                (f"{at.filename}:{at.lineno}  {at.line}" for at in where if Path(at.filename).parent != own), ""
            )
            message = str(leaves[0])
            if message and isinstance(leaves[0].args[0], Operands):
                line, message = f"{where[-1].filename}:{where[-1].lineno}  {where[-1].line}\n  where {message}", ""
            return cls("assertion", "story", f"{message or _NO_MESSAGE}\n{line}".rstrip())
        first = next((leaf for leaf in leaves if not isinstance(leaf, AssertionError | ClusterError)), None)
        if first is None:
            return cls("could_not_run", "story", next(str(leaf) for leaf in leaves if isinstance(leaf, ClusterError)))
        # Without advice, the cause may lie outside the user's file.
        details = "" if mistakes.advice_for(first) else "".join(traceback.format_exception(error))
        return cls("could_not_run", "story", f"{mistakes.explain(first, file)}\n{details}".rstrip())


@dataclass(slots=True)
class Run:
    """One run of the scenario on one cluster."""

    number: int
    seed: int
    samples: dict[str, list[Sample]] = field(default_factory=dict)
    missing: dict[str, list[NoValue]] = field(default_factory=dict)
    faults: list[FaultReport] = field(default_factory=list)
    trouble: Trouble | None = None
    up_ms: float = 0.0
    story_ms: float = 0.0
    idle_calls: list[str] = field(default_factory=list)
    """A sentence for each call that did nothing, because it lacked its `await` or its `async with`."""
    warnings: list[str] = field(default_factory=list)
    """A sentence for each reason why the run has tested less than it seems to."""
    harm: list[str] = field(default_factory=list)
    """Those of the warnings that are about other people's topics on an external cluster, the worst first."""
    outages: list[hidden_outages.RunOutage] = field(default_factory=list)
    drill: drill_report.DrillReport | None = None
    """What the run has done to an external cluster."""

    def record(self, metric: str, value: float, fault: str) -> None:
        self.samples.setdefault(metric, []).append(Sample(value, self.number, fault))

    def note(self, metric: str, value: Value, fault: str) -> None:
        """Record a sample or, if `value` is a string, the reason why the metric has no value."""
        if isinstance(value, str):
            self.missing.setdefault(metric, []).append(NoValue(value, self.number, fault))
        else:
            self.record(metric, value, fault)

    def as_json(self) -> dict[str, Any]:
        return {
            "i": self.number,
            "seed": self.seed,
            "passed": self.trouble is None,
            "trouble": asdict(self.trouble) if self.trouble else None,
            "up_ms": self.up_ms,
            "story_ms": self.story_ms,
            "values": {metric: [s.value for s in samples] for metric, samples in self.samples.items()},
            "missing": {metric: [{"fault": m.fault, "why": m.why} for m in ms] for metric, ms in self.missing.items()},
            "faults": [dict(fault) for fault in self.faults],
            **({} if self.drill is None else {"drill": self.drill}),
        }


@dataclass(slots=True)
class Result:
    """The runs of a scenario and their outcome."""

    scenario: Scenario
    seed: int
    repeat: int
    directory: Path
    environment: dict[str, Any]
    runs: list[Run] = field(default_factory=list)
    verdicts: list[ThresholdVerdict] = field(default_factory=list)
    finished: bool = False
    trouble: Trouble | None = None
    self_test: bool = False
    last: Mapping[str, Any] = field(default_factory=dict)
    """The result.json of the last passed run of this scenario on the same external cluster, or an empty mapping."""
    skipped: Sequence[Threshold] = ()
    """The declared thresholds that do not apply, because the cluster is external."""
    not_restored: str = ""
    """What the run has left changed on an external cluster, with the commands that restore it."""

    @property
    def status(self) -> Literal["running", "passed", "failed"]:
        if not self.finished:
            return "running"
        return "failed" if self.trouble else "passed"

    @property
    def could_not_run(self) -> bool:
        return self.trouble is not None and self.trouble.kind == "could_not_run"

    @property
    def exit_code(self) -> int:
        """The exit code: 0 if passed, 10 if an assertion or a threshold failed, 11 if the scenario could not run."""
        if self.trouble is None:
            return 0
        return 11 if self.could_not_run else 10

    def samples(self) -> dict[str, list[Sample]]:
        """Return the samples of all runs, by metric."""
        by_metric: dict[str, list[Sample]] = {}
        for run in self.runs:
            for metric, samples in run.samples.items():
                by_metric.setdefault(metric, []).extend(samples)
        return by_metric

    def _missing(self, metric: str) -> list[NoValue]:
        """Return the samples of a metric that could not be measured, in all runs."""
        return [missing for run in self.runs for missing in run.missing.get(metric, ())]

    def skipped_verdicts(self) -> list[ThresholdVerdict]:
        """Evaluate the skipped thresholds, so that reports can show their values."""
        samples = self.samples()
        return [judge(t, samples.get(t.metric, []), self.scenario.kind_of(t.metric)) for t in self.skipped]

    def skipped_lines(self) -> list[str]:
        """Return each skipped threshold with its value, as in `writable_ms max<1000 (9120.4)`."""
        return [f"{v.threshold.label} ({_value(v.value)})" for v in self.skipped_verdicts()]

    def skipped_json(self) -> list[dict[str, object]]:
        return [{**verdict.as_json(), "passed": None, "skipped": True} for verdict in self.skipped_verdicts()]

    def warnings(self) -> list[str]:
        """Return a sentence for each harm to others, and for each reason why the scenario tests less than it seems to.

        The worst comes first.
        """
        thresholds = self.scenario.thresholds
        times = {threshold.metric for threshold in thresholds if self.scenario.kind_of(threshold.metric) == "ms"}
        of_runs = [sentence for run in self.runs for sentence in (*run.idle_calls, *run.warnings)]
        passed = [
            verdict.threshold for verdict in self.verdicts if verdict.passed and verdict.threshold.metric in times
        ]
        outages = hidden_outages.warnings({run.number: run.outages for run in self.runs}, passed)
        harm = [sentence for run in self.runs for sentence in run.harm]
        sentences = [*harm, *self._hidden_outages(), *outages, *of_runs, *mistakes.of_thresholds(thresholds, times)]
        return list(dict.fromkeys(sentences))

    def _hidden_outages(self) -> Iterator[str]:
        """Yield a sentence for each threshold on `recovery_ms` that is met although clients could not write."""
        samples = self.samples().get("writable_ms", [])
        missing = [missing for missing in self._missing("writable_ms") if missing.why != NOT_CHECKED]
        for verdict in self.verdicts:
            threshold = verdict.threshold
            is_limit = threshold.metric == "recovery_ms" and threshold.op in ("<", "<=") and verdict.passed
            if is_limit and (samples or missing) and not (same := judge(threshold, samples, "ms", missing)).passed:
                why = missing[0].why if missing else f"{_value(same.value)} ms"
                yield f"clients could write only later: writable_ms {threshold.expr} would fail ({why})"

    def changes(self) -> list[str]:
        """Return the lines of a table that compares each metric's median with that of the previous result."""
        if self.could_not_run:
            return []  # its metrics are those of a part of the scenario
        before, now = self.last.get("metrics", {}), self.as_json()["metrics"]
        rows = [
            f"  {name:<18}{_short(before[name]['med']):>9}{_short(row['med']):>9}"
            for name, row in now.items()
            if "med" in row and "med" in before.get(name, {})
        ]
        when = str(self.last.get("environment", {}).get("began", ""))
        return [f"COMPARED WITH THE RUN OF {when}", f"{'':<20}{'then':>9}{'now':>9}", *rows] if rows else []

    def finish(self) -> None:
        """Evaluate the thresholds and set the overall outcome. "Could not run" takes precedence over a failure.

        Every run gives each threshold a value or a reason why there is none, and a missing value fails the threshold.
        So no run drops out of a verdict, however it has ended.
        """
        self.environment["load_after"] = machine_load()
        for run, threshold in product(self.runs, self.scenario.thresholds):
            if threshold.metric not in run.samples and threshold.metric not in run.missing:
                run.note(threshold.metric, _why_unmeasured(threshold.metric, run, self.scenario), "")
        samples = self.samples()
        thresholds = [t.impossible() for t in self.scenario.thresholds] if self.self_test else self.scenario.thresholds
        self.verdicts = [
            judge(t, samples.get(t.metric, []), self.scenario.kind_of(t.metric), self._missing(t.metric))
            for t in thresholds
        ]
        self.verdicts = [self._with_scope(verdict) for verdict in self.verdicts]
        troubles = [run.trouble for run in self.runs if run.trouble]
        broken = [trouble for trouble in troubles if trouble.kind == "could_not_run"]
        breached = [verdict for verdict in self.verdicts if not verdict.passed]
        if not self.runs:
            self.trouble = Trouble("could_not_run", "setup", f"repeat is {self.repeat}, so nothing was run")
        elif troubles:
            self.trouble = (broken or troubles)[0]
        elif breached:
            reasons = [f"{v.threshold.label}: {_value(v.value)}" + (f" ({v.note})" if v.note else "") for v in breached]
            self.trouble = Trouble("threshold", "thresholds", "; ".join(reasons))
        self.finished = True

    def _with_scope(self, verdict: ThresholdVerdict) -> ThresholdVerdict:
        """Say which topics a count of offline partitions covers. On an external cluster, others cause no events."""
        if verdict.threshold.metric != "offline" or not self.drills():
            return verdict
        topics = sorted({topic for drill in self.drills() for topic in drill["run_topics"]})
        scope = f"only the run's topics: {some(topics) or 'none'}"
        return replace(verdict, note="; ".join(filter(None, [verdict.note, scope])))

    def drills(self) -> list[drill_report.DrillReport]:
        return [run.drill for run in self.runs if run.drill is not None]

    def as_json(self) -> dict[str, Any]:
        return {
            "schema": SCHEMA,
            "name": self.scenario.name,
            "status": self.status,
            "exit_code": self.exit_code if self.finished else None,
            "trouble": asdict(self.trouble) if self.trouble else None,
            "warnings": self.warnings(),
            "seed": self.seed,
            "repeat": self.repeat,
            "thresholds": [verdict.as_json() for verdict in self.verdicts],
            "skipped_thresholds": self.skipped_json(),
            "not_restored": self.not_restored or None,
            "metrics": {m: summary(s, self.scenario.kind_of(m)) for m, s in sorted(self.samples().items())},
            "runs": [run.as_json() for run in self.runs],
            "environment": dict(self.environment),
            "directory": str(self.directory),
        }

    def write(self) -> None:
        """Replace result.json atomically."""
        self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        replace_file(self.directory / "result.json", json.dumps(self.as_json(), indent=1) + "\n", sync=False)


def check_replaceable(directory: Path) -> None:
    """Raise ClusterError if the results would replace a file in `directory` that no scenario has written."""
    for name, signature in _SIGNATURES.items():
        with suppress(FileNotFoundError), (directory / name).open("rb") as file:
            if (start := file.read(1024)) and not re.search(signature, start):
                why = "the results of the scenario have a file of this name, and would replace it"
                what = f"{directory / name} was not written by a scenario"
                raise ClusterError(Code.CONFLICT, what, why, f"--out {directory / 'results'}")


def _why_unmeasured(metric: str, run: Run, scenario: Scenario) -> str:
    """Say why a run has recorded nothing for a metric."""
    if run.trouble:
        return "the run did not get as far"
    if metric in scenario.metrics:
        return f"the scenario never calls `cluster.metric({metric!r}, ...)`"
    if metric in OF_AWAITED_FAULTS:
        method = {"writable_ms": "writable", "replicated_ms": "replicated"}.get(metric, "recovered")
        return f"the scenario never calls `await cluster.{method}(fault)`, which measures it"
    return BUILT_IN[metric].missing or "nothing in the run measured it"


def environment_of(scenario: Scenario) -> dict[str, Any]:
    """Return the machine and cluster properties that affect the measurements."""
    return {
        "cpus": os.cpu_count(),
        "load_before": machine_load(),
        "python": platform.python_version(),
        "system": platform.platform(),
        "brokerdemo": brokerdemo.__version__,
        "began": f"{datetime.now():%Y-%m-%d %H:%M}",
        "brokers": scenario.brokers,
        "topics": scenario.topic_flags,
        "session_timeout_ms": scenario.session_timeout_ms,
        "certificates": scenario.certificates,
        "writes_per_s": scenario.load_per_s,
    }


def machine_load() -> float:
    """Return the system's one-minute load average."""
    return round(os.getloadavg()[0], 2)


def junit(*results: Result) -> str:
    """Return JUnit XML with one test suite for each result."""
    return document(map(_test_suite, results), ("tests", "failures", "errors", "skipped", "time"))


def _case(name: str, result: CaseResult, text: str, seconds: float = 0) -> Case:
    """Return a test case whose message is the first line of its text."""
    return Case(name, result, text.splitlines()[0] if text else "", text, seconds)


def _test_suite(result: Result) -> Suite:
    """Return a suite with one test case for the scenario's function and one for each threshold."""
    took_s = sum(run.story_ms for run in result.runs) / 1000
    story = next((run.trouble for run in result.runs if run.trouble), None)
    if story is None and result.could_not_run:
        story = result.trouble
    tag: CaseResult = "" if story is None else "error" if story.kind == "could_not_run" else "failure"
    cases = [_case("story", tag, story.message if story else "", took_s)]
    for verdict in result.verdicts:
        text = f"{_value(verdict.value)} (n={verdict.n}) does not meet {verdict.threshold.expr}"
        text += f"; {verdict.note}" if verdict.note else ""
        cases.append(_case(verdict.threshold.label, "" if verdict.passed else "failure", text))
    for verdict in result.skipped_verdicts():
        text = f"{_SKIPPED}; measured {_value(verdict.value)} (n={verdict.n})"
        cases.append(_case(verdict.threshold.label, "skipped", text))
    if result.not_restored:
        cases.append(_case("cleanup", "error", result.not_restored))
    properties = {"seed": result.seed, "repeat": result.repeat, **result.environment}
    return Suite(f"brokerdemo.{result.scenario.name}", cases, took_s, properties)


def _events(result: Result) -> Iterator[dict[str, Any]]:
    with suppress(FileNotFoundError), (result.directory / "events.ndjson").open(encoding="utf-8") as file:
        yield from map(json.loads, file)


def html(result: Result) -> str:
    """Return the HTML report, which replays each fault from the events in the result directory."""
    from brokerdemo.dashboard.recording import Recording, page_with

    runs: defaultdict[int, Recording] = defaultdict(Recording)
    for event in _events(result):
        runs[event["run"]].apply(event)
    trouble = result.trouble.message if result.trouble and result.trouble.kind != "threshold" else ""
    warnings = [f"warning: {sentence}" for sentence in result.warnings()]
    outages = drill_report.outage_lines(result.drills())
    caveat = "no threshold was judged" if result.status == "passed" and not result.verdicts else ""
    messages = dict.fromkeys([caveat, trouble, result.not_restored, *outages, *warnings, *_not_applied(result)])
    return page_with(
        result.scenario.name,
        list(runs.values()),
        status=result.status,
        message="\n".join(filter(None, messages)),
        comparison="\n".join([*result.changes(), *drill_report.lines(result.drills(), most_topics=sys.maxsize)]),
        external="bootstrap" in result.environment,
        thresholds=[verdict.as_json() for verdict in result.verdicts] + result.skipped_json(),
    )


def run_line(run: Run, scenario: Scenario, repeat: int, paint: Paint) -> str:
    """Format the progress line for one run, such as `  run 1/5  recovery_ms 31.2  acked_lost 0`.

    It shows the metrics that have a threshold. They are judged after the last run, so it gives no verdict.
    """
    shown = [metric for metric in _judged(scenario, run.samples) if metric in run.samples][:RUN_LINE_METRICS]
    values = [f"{metric} {_short(max(sample.value for sample in run.samples[metric]))}" for metric in shown]
    if run.trouble is not None:
        values.append(paint(_END[run.trouble.kind], "bad"))
    return f"  run {run.number}/{repeat}  {'  '.join(values) or 'finished'}"


RUN_LINE_METRICS = 3
_END = {"assertion": "FAILED", "threshold": "FAILED", "could_not_run": "COULD NOT RUN"}


def _judged(scenario: Scenario, measured: Collection[str]) -> list[str]:
    """Return the metrics that the terminal shows: those with a threshold, or all if there is no threshold."""
    return list(dict.fromkeys(threshold.metric for threshold in scenario.thresholds)) or sorted(measured)


def verdict_line(result: Result, paint: Paint) -> str:
    """Format the last line of the output, which names the threshold or the assertion that has failed."""
    name, trouble = result.scenario.name, result.trouble
    skipped = f"{len(result.skipped)} skipped: {', '.join(result.skipped_lines())}, {_SKIPPED}"
    if trouble is None:
        checked = f"{plural(len(result.runs), 'run')}, {plural(len(result.verdicts), 'threshold')} met"
        if result.skipped:
            checked += f", {paint(skipped, 'warn')}"
        caveat = "" if result.verdicts else paint("NO THRESHOLD WAS JUDGED; ", "warn")
        checked += paint(_worst_warning(result, "but"), "warn") + _read_back(result)
        return f"{caveat}{paint('PASSED', 'good')}  {name}: {checked}"
    if trouble.kind == "threshold":
        why = f"threshold {trouble.message}"
    else:
        numbers = [f"run {run.number}: " for run in result.runs if run.trouble is trouble]
        why = "".join(numbers) + trouble.summary
    if idle_calls := [sentence for run in result.runs for sentence in run.idle_calls]:
        why += f"; {idle_calls[0]}"
    if result.skipped and trouble.kind != "could_not_run":
        why += f"; {skipped}"
    if result.not_restored not in trouble.message:
        why += "; the cluster is not restored"
    if not idle_calls or any(run.harm for run in result.runs):
        why += paint(_worst_warning(result, "and"), "warn")
    return f"{paint(_END[trouble.kind], 'bad')}  {name}: {why}{_read_back(result)}"


def _read_back(result: Result) -> str:
    """Return the end of a drill's verdict: the state after the cleanup, which may have repaired what a warning says."""
    if result.not_restored or not (drills := result.drills()):
        return ""
    after = drills[-1]["after"]
    if after and any(doubt in result.warnings()[:1] for doubt in after["may_still_stop"]):
        return ""  # the verdict quotes that warning
    return f"; {drill_report.state_in_words(after)}"


def _worst_warning(result: Result, conjunction: str) -> str:
    """Return the end of the verdict, which quotes the worst warning and counts them all, or an empty string."""
    warnings = result.warnings()
    count = f" (the worst of {len(warnings)} warnings)" if len(warnings) > 1 else ""
    return f"; {conjunction} {warnings[0]}{count}" if warnings else ""


def lines(result: Result, paint: Paint) -> list[str]:
    """Format the terminal report: thresholds, their metrics, and errors. The HTML and JSON reports have all metrics."""
    return [
        *_thresholds(result, paint),
        *_chart_of_slowest(result, paint),
        *_metrics(result, paint),
        *_answers(result, paint),
        *_troubles(result, paint),
        *_not_applied(result),
        *drill_report.lines(result.drills()),
        *_not_restored(result, paint),
    ]


def _thresholds(result: Result, paint: Paint) -> list[str]:
    """List the judged and the skipped thresholds, unless the scenario could not run."""
    if result.could_not_run or not (result.verdicts or result.skipped):
        return []
    rows = ["THRESHOLDS"]
    rows += [_verdict_line(verdict, paint) for verdict in result.verdicts]
    rows += [_skipped_line(verdict, paint) for verdict in result.skipped_verdicts()]
    judges_a_time = any(result.scenario.kind_of(verdict.threshold.metric) == "ms" for verdict in result.verdicts)
    if result.skipped and not judges_a_time:
        example = f'external_thresholds={{"{result.skipped[0].metric}": "max<30000"}}'
        rows.append(paint(f"  no time is judged: add a limit to @scenario, as in {example}", "warn"))
    return rows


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


def _metrics(result: Result, paint: Paint) -> list[str]:
    """Tabulate the metrics that have a threshold, with the conditions of the measurement and the previous run."""
    measured = result.samples()
    shown = [metric for metric in _judged(result.scenario, measured) if measured.get(metric)]
    if not shown:
        return []
    rows = [f"{'METRICS':<20}{'min':>9}{'med':>9}{'p95':>9}{'max':>9}{'n':>5}"]
    for metric in shown:
        row = summary(measured[metric], result.scenario.kind_of(metric))
        numbers = "".join(f"{_short(row[key]):>9}" for key in ("min", "med", "p95", "max"))
        note = "   p95 = max" if is_maximum([sample.value for sample in measured[metric]], 95) else ""
        moment = f"   {MOMENTS[metric]}" if metric in MOMENTS else ""
        rows.append(f"  {metric:<18}{numbers}{row['n']!s:>5}{note}{moment}")
    rows.append(_conditions(result.environment))
    if limited := [event for event in _events(result) if event["event"] == "load_limited" and event["skipped"]]:
        reached = statistics.median(event["reached_per_s"] for event in limited)
        skipped = sum(event["skipped"] for event in limited)
        rows.append(paint(f"  the load fell to about {reached:.0f} writes/s; {skipped} were skipped", "warn"))
    return [*rows, *result.changes()]


def _troubles(result: Result, paint: Paint) -> list[str]:
    """Report why runs have failed, the warnings, and why the scenario could not run if no run shows that."""
    rows: list[str] = []
    for run in result.runs:
        if run.trouble:
            rows += ["", paint(f"run {run.number}, {run.trouble.phase}:", "bad"), *_indent(run.trouble.message)]
    rows += [paint(f"warning: {sentence}", "warn") for sentence in result.warnings()]
    if result.trouble and result.could_not_run and not any(run.trouble for run in result.runs):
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


def _not_applied(result: Result) -> list[str]:
    arguments = result.environment.get("not_applied")
    return [f"not applied to this cluster: {', '.join(arguments)}"] if arguments else []


def _skipped_line(verdict: ThresholdVerdict, paint: Paint) -> str:
    columns = f"{verdict.threshold.metric:<18}{verdict.threshold.expr:<14}{_value(verdict.value):>10}"
    return f"  {paint('skip', 'warn')}  {columns}   n={verdict.n} ({_SKIPPED})"


def _conditions(environment: Mapping[str, Any]) -> str:
    """Format the line that states the CPU count, load average and write rate during the measurement."""
    load = f"machine load {environment['load_before']} before and {environment['load_after']} after"
    return f"  measured on {environment['cpus']} CPUs, {load}, {environment['writes_per_s'] or 'no'} writes/s"


def _verdict_line(verdict: ThresholdVerdict, paint: Paint) -> str:
    mark = paint("pass", "good") if verdict.passed else paint("FAIL", "bad")
    more = f"n={verdict.n}" + (f" ({verdict.note})" if verdict.note else "")
    if not verdict.passed and verdict.worst is not None:
        more += f"   run {verdict.worst.run}" + (f", fault {verdict.worst.fault}" if verdict.worst.fault else "")
    return f"  {mark}  {verdict.threshold.metric:<18}{verdict.threshold.expr:<14}{_value(verdict.value):>10}   {more}"


def _indent(text: str) -> Sequence[str]:
    return [f"  {line}" for line in text.splitlines()]


def _value(value: float | None) -> str:
    return "no value" if value is None else _short(value)


def _short(value: object) -> str:
    return f"{value:.1f}".removesuffix(".0") if isinstance(value, float) else str(value)
