"""One run of a scenario: what it has measured, and why it has not passed."""

import math
import traceback
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple, Self

from brokerdemo.cluster.external.drill_report import DrillReport
from brokerdemo.common.errors import ClusterError
from brokerdemo.faults.kinds import kind_of
from brokerdemo.observe.fault_report import FaultReport
from brokerdemo.observe.metrics import Value
from brokerdemo.observe.model.state import State
from brokerdemo.scenario import mistakes
from brokerdemo.scenario.assertions import Operands
from brokerdemo.scenario.failover_stages import Stages, stages_of
from brokerdemo.scenario.thresholds import NoValue, Sample, Threshold
from coordination import exception_groups

_NO_MESSAGE = "assertion failed"
Kind = Literal["assertion", "finding", "threshold", "not_judged", "could_not_run"]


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
    def of(cls, error: Exception, file: Path) -> Trouble:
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


INTERRUPTED: Final = Trouble("could_not_run", "story", "interrupted")


class RunOutage(NamedTuple):
    """The outage of one partition. Its times count from the call of the scenario's function."""

    began_ms: float
    ended_ms: float
    partition: str
    is_over: bool = True
    """False if the healing began during the outage, at `ended_ms`."""
    is_slow: bool = False
    """True if only the prober shows it, with writes that waited for more than a second. They may have succeeded."""

    @property
    def length_ms(self) -> float:
        return self.ended_ms - self.began_ms


@dataclass(slots=True)
class Run:
    """One call of the scenario's function, and the healing after it."""

    number: int
    seed: int
    samples: dict[str, list[Sample]] = field(default_factory=dict)
    missing: dict[str, list[NoValue]] = field(default_factory=dict)
    faults: list[FaultReport] = field(default_factory=list)
    fault_kinds: dict[str, str] = field(default_factory=dict)
    """The kind of each fault, by id. This and `stages` remain when a soak drops the `faults`."""
    stages: dict[str, Stages] = field(default_factory=dict)
    """The stages of each fault that has caused a failover, by id."""
    trouble: Trouble | None = None
    up_ms: float = 0.0
    story_ms: float = 0.0
    lost: int = 0
    """The number of acknowledged records that are known to be lost, on any topic."""
    accepted: dict[str, str] = field(default_factory=dict)
    """A sentence for each finding that has occurred, and that the user has accepted."""
    warnings: list[str] = field(default_factory=list)
    """A sentence for each side effect on a running or external cluster. None of them concerns the verdict."""
    harm: list[str] = field(default_factory=list)
    """Those of the warnings that are about other people's topics on an external cluster, the worst first."""
    outages: list[RunOutage] = field(default_factory=list)
    drill: DrillReport | None = None
    """What the run has done to an external cluster."""
    alerts: dict[str, Any] | None = None
    before: State | None = None
    """The state of the cluster before the run's first event."""

    @property
    def is_complete(self) -> bool:
        """False if the run was interrupted, or could not run. Its values are then those of a part of the scenario."""
        return self.trouble is None or self.trouble.kind != "could_not_run"

    def note(self, metric: str, value: Value, fault: str, ms: float | None = None) -> None:
        """Record a sample with its `period_ms`. A string says why there is no value, and `ms` is its `at_least_ms`."""
        if isinstance(value, str):
            self.missing.setdefault(metric, []).append(NoValue(value, self.number, fault, ms))
        else:
            self.samples.setdefault(metric, []).append(Sample(value, self.number, fault, ms))

    def add_fault(self, fault: FaultReport) -> None:
        self.faults.append(fault)
        self.fault_kinds[fault["fault"]] = kind_of(fault).group or fault["kind"]  # a restart is in no group
        if stages := stages_of(fault):
            self.stages[fault["fault"]] = stages

    def kind_of(self, fault: str) -> str:
        """Return the kind of a fault. A value without a fault has the kind of the run's faults, if they agree."""
        kinds = set(self.fault_kinds.values())
        common_kind = next(iter(kinds)) if len(kinds) == 1 else ""
        return self.fault_kinds.get(fault) or common_kind

    def samples_of(self, metric: str, fault_kind: str = "") -> list[Sample]:
        return [it for it in self.samples.get(metric, ()) if fault_kind in ("", self.kind_of(it.fault))]

    def missing_of(self, metric: str, fault_kind: str = "") -> list[NoValue]:
        return [it for it in self.missing.get(metric, ()) if fault_kind in ("", self.kind_of(it.fault))]

    def failovers(self, fault_kind: str = "") -> list[Stages]:
        return [stages for fault, stages in self.stages.items() if fault_kind in ("", self.kind_of(fault))]

    def badness(self, thresholds: Sequence[Threshold]) -> tuple[float, ...]:
        """Return a key by which the run that explains a verdict best is the greatest."""
        has_failed = self.trouble is not None and self.trouble.kind in ("assertion", "finding")
        outage_ms = max(map(self.outage_ms, self.fault_kinds), default=0)
        return self.lost, has_failed, *(self._excess(threshold) for threshold in thresholds), outage_ms

    def worst_fault(self, thresholds: Sequence[Threshold]) -> FaultReport | None:
        """Return the fault with a loss, or most beyond a limit, or before a failed assertion, or else the slowest."""
        has_failed = self.trouble is not None and self.trouble.kind == "assertion"

        def blame(report: FaultReport) -> tuple[float, ...]:
            has_lost = bool(report["acked_lost"] or ("users" in report and report["users"]["lost"]))
            excesses = (self._excess(threshold, report["fault"]) for threshold in thresholds)
            return has_lost, *excesses, report["t_ns"] if has_failed else self.outage_ms(report["fault"])

        return max(self.faults, key=blame, default=None)

    def _excess(self, threshold: Threshold, fault: str | None = None) -> float:
        """Return how far the values of the run, or of one fault, lie beyond a limit. A missing one is the worst."""
        selected = threshold.metric, threshold.fault_kind
        if any(fault in (None, it.fault) for it in self.missing_of(*selected)):
            return math.inf
        values = [it.value for it in self.samples_of(*selected) if fault in (None, it.fault)]
        return max((abs(value - threshold.limit) for value in values if not threshold.is_met_by(value)), default=-1)

    def outage_ms(self, fault: str) -> float:
        times = [(it.fault, it.value) for it in (*self.samples_of("writable_ms"), *self.samples_of("unavailable_ms"))]
        times += [(it.fault, it.at_least_ms or 0) for it in self.missing_of("writable_ms")]
        return max((ms for name, ms in times if name == fault), default=0)

    def as_json(self) -> dict[str, Any]:
        row = {
            "i": self.number,
            "seed": self.seed,
            "passed": self.trouble is None,
            "trouble": asdict(self.trouble) if self.trouble else None,
            "up_ms": self.up_ms,
            "story_ms": self.story_ms,
            "values": {metric: [s.value for s in samples] for metric, samples in self.samples.items()},
            "value_faults": {metric: [s.fault for s in samples] for metric, samples in self.samples.items()},
            "missing": {metric: [it.as_json() for it in reasons] for metric, reasons in self.missing.items()},
            "faults": [dict(fault) for fault in self.faults],
        }
        if spreads := {metric: it[0].spread for metric, it in self.samples.items() if it[0].spread}:
            row["spreads"] = spreads
        if self.alerts:
            row["alerts"] = self.alerts
        return row if self.drill is None else {**row, "drill": self.drill}

    @classmethod
    def from_json(cls, row: Mapping[str, Any]) -> Self:
        """Read a run of another checkout."""
        run = cls(row["i"], row["seed"], up_ms=row["up_ms"], story_ms=row["story_ms"])
        run.trouble = Trouble(**row["trouble"]) if row["trouble"] else None
        for fault in row["faults"]:
            run.add_fault(fault)
        for metric, values in row["values"].items():
            for value, fault in zip(values, row["value_faults"][metric], strict=True):
                run.note(metric, value, fault)
        for metric, spread in row.get("spreads", {}).items():
            run.samples[metric] = [replace(run.samples[metric][0], spread=tuple(map(tuple, spread)))]
        for metric, reasons in row["missing"].items():
            for reason in reasons:
                run.note(metric, reason["why"], reason["fault"], reason.get("at_least_ms"))
        return run
