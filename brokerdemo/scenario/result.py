"""The result of a scenario's runs: its verdict, and result.json.

* result.json is written at the start with `"status": "running"`, which distinguishes a killed run from one that never
  started. It is replaced atomically, so a reader never sees a partial file.
* Every number is traceable: a metric lists its samples, and a threshold names its worst run and fault.
* The conditions that affect the numbers are recorded with them: CPUs, load average, versions and session timeout.
"""

import json
import os
import platform
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field, replace
from datetime import datetime
from pathlib import Path
from typing import Any, Final, Literal

from brokerdemo.cluster.external.drill_report import DrillReport
from brokerdemo.cluster.replies import Status
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.common.plurals import plural, some
from brokerdemo.observe.fault_report import FaultReport
from brokerdemo.observe.metrics import BUILT_IN, OF_AWAITED_FAULTS
from brokerdemo.scenario import comparison, findings, hidden_outages
from brokerdemo.scenario.declare import Scenario
from brokerdemo.scenario.run import INTERRUPTED, Kind, Run, Trouble
from brokerdemo.scenario.thresholds import (
    NoValue,
    Sample,
    Threshold,
    ThresholdVerdict,
    judge,
    shown,
    summary,
    unit_of,
    without_tags,
)
from brokerdemo.testing.judge.verdict import Verdict
from brokerdemo.version import version
from coordination.durable_file import replace_file
lazy from brokerdemo.scenario.soak import Soak

SCHEMA = "brokerdemo.result/1"
PACKAGE: Final = Path(__file__).resolve().parents[1]
"""The directory of the running brokerdemo."""
_PRECEDENCE: Final[tuple[Kind, ...]] = ("could_not_run", "assertion", "finding", "threshold", "not_judged")
"""The first kind of trouble that has occurred decides."""


@dataclass(slots=True)
class Result:
    """The runs of a scenario, or of one of its variants, and their outcome."""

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
    """The declared thresholds that `external_thresholds` has replaced."""
    not_restored: str = ""
    """What the run has left changed on an external cluster, with the commands that restore it."""
    baseline: Result | None = None
    """What a `ratio` refers to."""
    checkout: str = ""
    """The directory of the other checkout, if these are its runs. They are only measured, and not judged."""
    soak: Soak | None = None
    is_interrupted: bool = False
    unwritten: dict[Path, ClusterError] = field(default_factory=dict)
    """The files that could not be written, with the reasons."""

    @property
    def name(self) -> str:
        """The scenario's name, with its variant."""
        return self.scenario.full_name + (f" in {self.checkout}" if self.checkout else "")

    @property
    def status(self) -> Literal["running", "passed", "failed"]:
        if not self.finished:
            return "running"
        return "failed" if self.trouble else "passed"

    @property
    def could_not_run(self) -> bool:
        return self.trouble is not None and self.trouble.kind == "could_not_run"

    @property
    def verdict(self) -> Verdict:
        if self.trouble is None:
            return Verdict.PASSED
        return Verdict.NOT_JUDGED if self.trouble.kind in ("could_not_run", "not_judged") else Verdict.FAILED

    @property
    def exit_code(self) -> int:
        """The exit code: 0 if passed, 10 if failed, and 11 if the scenario could not run or was not judged."""
        return {Verdict.PASSED: Code.OK, Verdict.FAILED: Code.THRESHOLD}.get(self.verdict, Code.SCENARIO_BROKEN)

    @property
    def severity(self) -> int:
        """Orders results, so that the one which decides an exit code is the greatest."""
        return 0 if self.trouble is None else len(_PRECEDENCE) - _PRECEDENCE.index(self.trouble.kind)

    @property
    def measured_runs(self) -> list[Run]:
        """The runs without the one that an interruption has cut short."""
        return [run for run in self.runs if run.trouble != INTERRUPTED]

    def worst_runs(self) -> list[Run]:
        """Return the runs that can be replayed, beginning with the one that explains the verdict best."""
        runs = [self.soak.worst] if self.soak and self.soak.worst else self.runs
        thresholds = self._unmet_thresholds()
        runs = sorted(runs, key=lambda run: run.badness(thresholds), reverse=True)
        return sorted(runs, key=lambda run: run.trouble is None or run.trouble is not self.trouble)

    def fault_to_blame(self) -> FaultReport | None:
        return next((run.worst_fault(self._unmet_thresholds()) for run in self.worst_runs()), None)

    def _unmet_thresholds(self) -> list[Threshold]:
        return [verdict.threshold for verdict in self.verdicts if not verdict.passed]

    def samples(self) -> dict[str, list[Sample]]:
        """Return the samples of all runs, by metric."""
        metrics = dict.fromkeys(metric for run in self.measured_runs for metric in run.samples)
        return {metric: self.samples_of(metric) for metric in metrics}

    def samples_of(self, metric: str, fault_kind: str = "") -> list[Sample]:
        return [sample for run in self.measured_runs for sample in run.samples_of(metric, fault_kind)]

    def missing_of(self, metric: str, fault_kind: str = "") -> list[NoValue]:
        """Return the samples of a metric that could not be measured, in all runs."""
        return [missing for run in self.measured_runs for missing in run.missing_of(metric, fault_kind)]

    @property
    def pairs(self) -> comparison.Pairs:
        return comparison.paired(self.runs, self.baseline.runs if self.baseline else ())

    def judged(self, threshold: Threshold) -> ThresholdVerdict:
        """Evaluate a threshold on the runs so far."""
        metric, kind = threshold.metric, self.scenario.kind_of(threshold.metric)
        if self.is_interrupted and not self.measured_runs:
            return ThresholdVerdict(threshold, None, 0, passed=False, note="no run has ended", is_judged=False)
        if threshold.is_ratio:
            return comparison.judge_ratio(threshold, self.pairs, kind)
        fault_kind = threshold.fault_kind
        verdict = judge(threshold, self.samples_of(metric, fault_kind), kind, self.missing_of(metric, fault_kind))
        if metric != "offline" or not self.drills():
            return verdict
        # On an external cluster, other topics cause no events.
        topics = sorted({topic for drill in self.drills() for topic in drill["run_topics"]})
        scope = f"only the run's topics: {some(topics) or 'none'}"
        return replace(verdict, note="; ".join(filter(None, [verdict.note, scope])))

    def value_of(self, verdict: ThresholdVerdict) -> str:
        """Format the value of a threshold, with its unit."""
        threshold = verdict.threshold
        return shown(
            verdict.value, unit_of(threshold.aggregation, self.scenario.kind_of(threshold.metric)), [threshold]
        )

    def skipped_verdicts(self) -> list[ThresholdVerdict]:
        """Evaluate the skipped thresholds, so that reports can show their values."""
        return [self.judged(threshold) for threshold in self.skipped]

    def skipped_lines(self) -> list[str]:
        """Return each skipped threshold with its value, as in `writable_ms max<1000 (9120 ms)`."""
        return [f"{verdict.threshold.label} ({self.value_of(verdict)})" for verdict in self.skipped_verdicts()]

    def skipped_json(self) -> list[dict[str, object]]:
        return [self.threshold_json(it) | {"passed": None, "skipped": True} for it in self.skipped_verdicts()]

    def accepted(self) -> dict[str, str]:
        """Return a sentence for each finding that has occurred, and that the user has accepted or allowed for."""
        sentences = {finding: text for run in reversed(self.runs) for finding, text in run.accepted.items()}
        losses = [run.lost for run in self.runs if run.lost]
        if "lost" in sentences:
            needs_total = len(losses) > 1  # that sentence is about a single run
        else:  # a loss that has failed nothing is one that a threshold allows
            has_not_failed = self.finished and self.trouble in (None, INTERRUPTED)
            needs_total = bool(losses) and has_not_failed and not self.checkout
        if needs_total:
            sentences["lost"] = f"{plural(sum(losses), 'acknowledged record')} lost in {plural(len(losses), 'run')}"
        if "outage" in self.scenario.accepted and (outage := self._long_outage()):
            sentences["outage"] = outage
        return sentences

    def warnings(self) -> list[str]:
        """Return a sentence for each side effect of the runs on a cluster that others use. The worst comes first."""
        harm = [sentence for run in self.runs for sentence in run.harm]
        return list(dict.fromkeys([*harm, *(sentence for run in self.runs for sentence in run.warnings)]))

    def _long_outage(self) -> str:
        """Return a sentence if a threshold has passed only because its metric has missed an outage, or else ""."""
        passed = [verdict.threshold for verdict in self.verdicts if verdict.passed]
        limits = [limit for limit in hidden_outages.limits_among(self.scenario.thresholds) if limit in passed]
        return next(filter(None, (hidden_outages.why_exceeded(limit, self.measured_runs) for limit in limits)), "")

    def note_unmeasured(self, run: Run) -> None:
        """Give a run that has ended a reason for each value that it lacks, so that it cannot drop out of a verdict."""
        for metric in dict.fromkeys([*(it.metric for it in self.scenario.thresholds), *self.scenario.metrics]):
            if metric not in run.samples and metric not in run.missing:
                run.note(metric, _why_unmeasured(metric, run, self.scenario), "")

    def finish(self) -> None:
        """Evaluate the thresholds and set the overall outcome."""
        self.environment["load_after"] = machine_load()
        for run in self.runs:
            self.note_unmeasured(run)
        thresholds = () if self.checkout else self.scenario.thresholds
        self.verdicts = [self.judged(it.impossible() if self.self_test else it) for it in thresholds]
        self.trouble = min(self._troubles(), key=lambda trouble: _PRECEDENCE.index(trouble.kind), default=None)
        self.finished = True

    def _troubles(self) -> Iterator[Trouble]:
        if self.is_interrupted:
            yield from self._failures_so_far() or [INTERRUPTED]
            return
        if not self.runs:
            yield Trouble("could_not_run", "setup", "nothing was run")
        # That the other checkout fails its own assertions says nothing about this one.
        yield from (run.trouble for run in self.runs if run.trouble and not (self.checkout and run.is_complete))
        if failed := [verdict for verdict in self.verdicts if verdict.has_failed]:
            yield Trouble("threshold", "thresholds", self.reasons(failed))
        if "outage" not in self.scenario.accepted and (outage := self._long_outage()):
            yield Trouble("finding", "story", findings.with_advice("outage", outage))
        if undecided := [verdict for verdict in self.verdicts if not verdict.is_judged]:
            pairs, reasons = self.pairs, self.reasons(undecided)
            lacks_pairs = bool(pairs) and any(map(self.needs_more_pairs, undecided))
            if lacks_pairs and len(pairs) >= comparison.PAIRS_MIN:
                reasons += f"; the values are too noisy, too rare or too close to the limit for {len(pairs)} pairs"
            elif lacks_pairs:
                reasons += f"; {plural(len(pairs), 'pair')} of runs cannot decide a ratio"
            yield Trouble("not_judged", "thresholds", reasons)

    def _failures_so_far(self) -> list[Trouble]:
        """Return the failures that further runs could not have undone. A threshold such as `min<500` is none."""
        if self.checkout:
            return []
        failures = [run.trouble for run in self.runs if run.trouble and run.trouble.kind in ("assertion", "finding")]
        if losses := [it for it in self.verdicts if it.has_failed and it.threshold.metric == "acked_lost" and it.value]:
            failures.append(Trouble("threshold", "thresholds", self.reasons(losses)))
        # No threshold sees the run that was cut short.
        lost = sum(run.lost for run in self.runs if run.trouble == INTERRUPTED)
        if lost and "lost" not in self.scenario.accepted:
            failures.append(Trouble("finding", "story", f"the last run has lost {plural(lost, 'acknowledged record')}"))
        return failures

    def needs_more_pairs(self, verdict: ThresholdVerdict) -> bool:
        return verdict.threshold.is_ratio and comparison.needs_more_pairs(verdict, self.pairs)

    def reasons(self, verdicts: Iterable[ThresholdVerdict]) -> str:
        return "; ".join(
            f"{it.threshold.label}: {self.value_of(it)}" + (f" ({it.note})" if it.note else "") for it in verdicts
        )

    def drills(self) -> list[DrillReport]:
        return [run.drill for run in self.runs if run.drill is not None]

    def threshold_json(self, verdict: ThresholdVerdict) -> dict[str, object]:
        return verdict.as_json() | {"shown": self.value_of(verdict)}

    def as_json(self, *, has_runs: bool = True) -> dict[str, Any]:
        has_ended = self.finished and not self.is_interrupted
        return {
            "schema": SCHEMA,
            "name": self.scenario.name,
            "variant": dict(self.scenario.variant),
            "checkout": self.checkout or None,
            "status": self.status,
            "verdict": self.verdict if self.finished else None,
            # That of an interrupted process depends on the signal, and that of a self-test is the opposite.
            "exit_code": self.exit_code if has_ended and not self.self_test else None,
            "trouble": asdict(self.trouble) if self.trouble else None,
            "accepted": list(self.accepted()),
            "warnings": self.warnings(),
            "seed": self.seed,
            "repeat": self.repeat,
            "thresholds": [self.threshold_json(verdict) for verdict in self.verdicts],
            "skipped_thresholds": self.skipped_json(),
            "not_restored": self.not_restored or None,
            "metrics": {m: summary(s, self.scenario.kind_of(m)) for m, s in sorted(self.samples().items())},
            **({"runs": [run.as_json() for run in self.runs]} if has_runs else {}),
            "environment": dict(self.environment),
            "directory": str(self.directory),
        }

    def write(self) -> None:
        with self.writing(self.directory / "result.json"):
            write_json(self.directory, self.as_json())

    @contextmanager
    def writing(self, path: Path) -> Iterator[None]:
        """Note a failure to write a file, which must not cost the verdict."""
        try:
            yield
        except OSError as error:
            self.unwritten[path] = ClusterError(Code.ENVIRONMENT, f"{path} cannot be written", str(error.strerror))


def write_json(directory: Path, content: Mapping[str, Any]) -> None:
    """Replace result.json atomically."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    replace_file(directory / "result.json", json.dumps(content, indent=1) + "\n", sync=False)


def worst_of(results: Iterable[Result]) -> Result:
    return max(results, key=lambda result: result.severity)


def _why_unmeasured(metric: str, run: Run, scenario: Scenario) -> str:
    """Say why a run has recorded nothing for a metric."""
    if run.trouble and run.trouble.kind not in ("finding", "not_judged"):  # those come after the function's end
        return "the run did not get as far"
    if metric in scenario.metrics:
        return f"the scenario never calls `cluster.metric({metric!r}, ...)`"
    if metric in OF_AWAITED_FAULTS:
        method = {"writable_ms": "writable", "replicated_ms": "replicated"}.get(metric, "recovered")
        return f"the scenario never calls `await cluster.{method}(fault)`, which measures it"
    return BUILT_IN[without_tags(metric)].missing or "nothing in the run measured it"


def environment_of(scenario: Scenario) -> dict[str, Any]:
    """Return the machine and cluster properties that affect the measurements."""
    return {
        "cpus": os.cpu_count(),
        "load_before": machine_load(),
        "python": platform.python_version(),
        "system": platform.platform(),
        "brokerdemo": version(),
        "package": str(PACKAGE),
        "file": str(scenario.file.resolve()),
        "began": f"{datetime.now():%Y-%m-%d %H:%M}",
        "brokers": scenario.brokers,
        "topics": scenario.topic_flags,
        "session_timeout_ms": scenario.session_timeout_ms,
        "certificates": scenario.certificates,
        "writes_per_s": scenario.load_per_s,
        **({"readers": scenario.readers, "group_protocol": scenario.group_protocol} if scenario.readers else {}),
    }


def environment_of_running(scenario: Scenario, status: Status) -> dict[str, Any]:
    """Return the properties in which a running cluster may differ from a declaration, and what is `not_applied`."""
    partitions = {topic["name"]: topic["partitions"] for topic in status["topics"] if topic["partitions"]}
    topics = [f"{name}:{len(rows)}:{len(rows[0]['replicas'])}" for name, rows in partitions.items()]
    actual = {
        "brokers": len(status["brokers"]),
        "session_timeout_ms": status["session_timeout_ms"],
        "certificates": status["certificates"],
    }
    servers = len(status["coordination"].get("members", ())) or 1
    found = {**actual, "coordination": servers, "like_kafka": status.get("like_kafka", False)}
    declared = {name: it for name, it in scenario.up_fields.items() if name not in ("topics", "load_per_s", "seed")}
    not_applied = [name for name, value in declared.items() if value != found.get(name)]
    not_applied += [f"topic {it}" for it in scenario.topic_flags if "topics" in scenario.up_fields and it not in topics]
    return {**actual, "topics": topics, "not_applied": not_applied}


def machine_load() -> float:
    """Return the system's one-minute load average."""
    return round(os.getloadavg()[0], 2)
