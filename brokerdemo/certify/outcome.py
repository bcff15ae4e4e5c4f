"""The result of one fault of a certification."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, Literal, NamedTuple

from brokerdemo.certify.ledger import Count
from brokerdemo.judge.findings import RECORDS_SHOWN, Findings
from brokerdemo.judge.identifiers import name_records
from brokerdemo.judge.matching import TopicRecord
from brokerdemo.judge.outages import OutageWarning, headline
from brokerdemo.judge.suggestion import Advice
from brokerdemo.judge.verdict import Evidence, Verdict
from brokerdemo.observe.junit import Case
from brokerdemo.plurals import plural

CHECK = "check"
"""The name of the outcome of `--check`, which follows those of the faults."""
_FAILURES = {
    "lost": "it lost records",
    "twice": "it wrote duplicates",
    "changed": "it wrote wrong results",
    "stuck": "it did not resume its work",
    "crashed": "it did not run or end properly",
}
"""The words for each symptom of `judge/verdict.py` that a fault of `certify` can show."""


class Missing(Enum):
    """What the records in `Count.missing` are."""

    INPUTS = auto()
    OUTPUTS_OF_CONTROL = auto()
    UNKNOWN = auto()
    """The outputs were only counted, so nothing but the number of these records has a meaning."""


class Fed(NamedTuple):
    """How many inputs a service has accepted, and how many it has rejected."""

    inputs: int
    rejected: int


@dataclass(slots=True)
class Outcome:
    """What the program did in one fault, or the result of `--check`."""

    fault: str
    findings: Findings = field(default_factory=Findings)
    missing: list[str] = field(default_factory=list)
    """The activities that the program did not resume after the fault, such as "to write a record"."""
    waited_s: float = 0
    """How long the program had to resume its work."""
    client_bug: str = ""
    """A note on the known bug of a client library that may have kept the program from resuming its work."""
    exit_code: int | None = None
    """The program's exit code, or None if it was still running."""
    ended: str = ""
    """A description of how the program or its second instance exited, if that exit is a failure."""
    check_failure: str = ""
    """The last output of `--check`, if that failed."""
    last_output: str = ""
    """The end of the program's output, with its last traceback."""
    outage_warning: OutageWarning | None = None
    """Set if `ended` or `missing` is no failure, because it took an outage of Apache Kafka's length to cause it."""
    not_judged: str = ""
    """The reason why there is no verdict for this fault, if any. A failure overrides it."""
    skipped: str = ""
    """Why the fault does not apply to this program."""
    advice: list[Advice] = field(default_factory=list)
    warnings: list[Advice] = field(default_factory=list)
    """The program's settings and requests so far that Apache Kafka would reject by default."""
    count: Count | None = None
    """The outputs of our input, if they were counted. The count then decides, and `findings` only explains it."""
    awaits_control: bool = False
    """True until a control has shown whether the missing outputs of `count` are lost."""
    control: str = ""
    """What the control has shown, or why there is none."""
    is_loss_known: bool = True
    """False if outputs are missing, and nothing shows how many of them are lost."""
    shows_duplicates: bool = True
    """False if only the last value of each key was compared."""
    missing_are: Missing = Missing.INPUTS
    wrong_results: list[str] = field(default_factory=list)
    """A description of each record whose value differs from the control's."""
    is_only_counted: bool = False
    """True if only the number of outputs is known to be right."""
    is_left_to_check: bool = False
    """True if the user's check has judged outputs that no control could."""
    exact_matching: str = ""
    """How the user can make the matching exact, if it is not."""
    fed: Fed | None = None
    """The inputs of a service that has no output topic."""
    name_records: Callable[[Sequence[TopicRecord]], str] = name_records
    backlog: list[TopicRecord] = field(default_factory=list)
    """The inputs that had no output when the program had exited or stalled."""
    fed_per_s: float | None = None
    is_throttled: bool = False
    """True if a quota has so far throttled the client that feeds the program and reads its output."""
    allows_duplicates: bool = True
    allows_early_commits: bool = False

    @property
    def lost(self) -> int:
        if self.count is None:
            return self.findings.lost_records
        return len({*self.count.missing, *([] if self.allows_early_commits else self.findings.at_risk)})

    @property
    def lost_records(self) -> list[TopicRecord]:
        """The records of a count that are known to be lost."""
        return self.count.missing if self.count and self.missing_are is not Missing.UNKNOWN else []

    @property
    def duplicates(self) -> int:
        """The number of repeated outputs. Without an expectation, only those of a producer's retries are seen."""
        if self.count is not None:
            return len(self.count.duplicates)
        return max(len(self.findings.duplicates), self.findings.stored_twice)

    @property
    def longest_wait_ms(self) -> float | None:
        if self.count is not None:
            return self.count.longest_wait_ms
        wait = self.findings.activity.longest_wait
        return None if wait is None else wait.ms

    @property
    def matched(self) -> list[str]:
        """How outputs were tied to their inputs."""
        return self.count.matched if self.count else [str(comparison) for comparison in self.findings.comparisons]

    @property
    def evidence(self) -> Evidence:
        """The facts for the verdict. A stall or an exit that is only a warning about an outage does not count."""
        is_excused = self.outage_warning is not None
        return Evidence(
            is_triggered=not self.skipped, is_finished=not self.missing or is_excused, is_compared=not self.not_judged,
            lost=self.lost, has_crashed=bool(self.ended) and not is_excused, check_failed=bool(self.check_failure),
            twice=0 if self.allows_duplicates else self.duplicates, changed=len(self.wrong_results),
        )  # fmt: skip

    @property
    def verdict(self) -> Verdict:
        return self.evidence.verdict

    @property
    def failed(self) -> bool:
        return self.verdict is Verdict.FAILED

    @property
    def is_judged(self) -> bool:
        return self.verdict is not Verdict.NOT_JUDGED

    @property
    def survived(self) -> bool:
        return self.verdict is Verdict.PASSED

    def notes(self) -> list[str]:
        """Return lines that describe the failures, or the reason why there is no verdict."""
        if not self.is_judged:
            return [self.skipped or self.not_judged]
        notes = [self.ended] if self.ended else []
        notes += [f"the check failed: {line}" for line in self.check_failure.splitlines()]
        notes += [f"it did not go on {what}" for what in self.missing]
        if self.missing and self.waited_s:
            notes.append(f"certify waited {self.waited_s:.0f} s for that; --within allows more time")
        if self.client_bug:
            notes.append(self.client_bug)
        notes += [*self._on_outputs(), *self.findings.lines()]
        if self.failed or self.outage_warning:
            notes += [f"  | {line}" for line in self.last_output.splitlines()]
        if self.outage_warning:
            notes.append("no committed input or acknowledged write was lost; with --like-kafka this is a failure")
        return notes

    def _on_outputs(self) -> Iterator[str]:
        """Yield a line for each kind of input that does not have exactly its outputs."""
        count = self.count
        if self.backlog and (self.ended or self.missing):
            waiting = f"{plural(len(self.backlog), 'input')} had no output until certify restarted it"
            yield f"{waiting}: {self.name_records(self.backlog)}"
        if count and count.missing:
            inputs, names = plural(len(count.missing), "input"), self.name_records(count.missing)
            yield {
                Missing.INPUTS: f"{inputs} never got an output: {names}",
                Missing.OUTPUTS_OF_CONTROL: f"{inputs} never got an output; only the control has written {names}",
                Missing.UNKNOWN: f"{inputs} never got an output; the outputs do not show which",
            }[self.missing_are]
        if wrong := self.wrong_results:
            listed = "; ".join(wrong[:RECORDS_SHOWN]) + ("; ..." if len(wrong) > RECORDS_SHOWN else "")
            yield f"{plural(len(wrong), 'result differs', 'results differ')} from the control: {listed}"
        if count and count.rejected:
            yield f"it rejected {plural(count.rejected, 'more input')}"
        if repeated := count.duplicates if count else self.findings.duplicates:
            yield f"it wrote {plural(len(repeated), 'duplicate output')}: {self.name_records(repeated)}"
        elif self.duplicates and not self.allows_duplicates:
            yield f"its retries stored {plural(self.duplicates, 'record')} twice"

    def as_count(self) -> Count | None:
        """Return the fault's entry in the result of the fixture. That of a sink has only what the requests show."""
        if self.fed is None:
            return self.count
        return Count(
            inputs=self.fed.inputs, rejected=self.fed.rejected, outputs=None, missing=self.findings.gone,
            duplicates=[], longest_wait_ms=self.longest_wait_ms, matched=[], may_hide_loss=False,
        )  # fmt: skip

    def as_junit(self) -> Case:
        """Return the fault as a test case. JUnit has no warning, so a warning is skipped, as is a lack of evidence."""
        notes = [*self.notes(), *map(str, self.advice)]
        result: Literal["", "failure", "skipped"]
        if self.failed:
            result = "failure"
        elif self.survived and not self.outage_warning:
            result = ""
        else:
            result = "skipped"
        return Case(self.fault, result, notes[0] if notes else "", "\n".join(notes))

    def as_json(self) -> dict[str, Any]:
        """Return one element of `faults` in the output of `certify --json`."""
        findings = self.findings
        return {
            "fault": self.fault,
            "survived": self.survived,
            "judged": self.is_judged,
            "outage_warning": on_outages([self]) or None,
            **findings.as_json(),
            "lost": sum(batch.records for batch in findings.lost),
            "given_up": sum(batch.records for batch in findings.given_up),
            "skipped": sum(map(len, findings.skipped.values())),
            "not_copied": sum(len(comparison.gone) + len(comparison.at_risk) for comparison in findings.comparisons),
            "missing": self.missing,
            "exit_code": self.exit_code,
            "notes": self.notes(),
            "advice": [advice._asdict() for advice in self.advice],
            **(self.count.as_json() if self.count else {}),
            **(self.fed._asdict() if self.fed else {}),
            **({"control": self.control} if self.control else {}),
            **({} if self.is_loss_known else {"lost": None, "gone": None}),
            **({"gone_records": []} if self.missing_are is Missing.UNKNOWN else {}),
            **({} if self.shows_duplicates else {"duplicates": None}),
        }


def on_outages(outcomes: Sequence[Outcome]) -> str:
    """Return what the verdict's line says about the warnings of outages, or an empty string."""
    warnings = [outcome.outage_warning for outcome in outcomes if outcome.outage_warning]
    return headline(warnings) if warnings else ""


def on_failures(outcomes: Sequence[Outcome]) -> str:
    """Return what the verdict's line says about the failures, such as `it lost records in kill_leader, cut_leader`."""
    faults: dict[str, list[str]] = {}
    for outcome in outcomes:
        if outcome.failed and not outcome.skipped and outcome.fault != CHECK:
            most_serious = outcome.evidence.failures[0]
            faults.setdefault(_FAILURES[most_serious], []).append(outcome.fault)
    clauses = [f"{failure} in {', '.join(names)}" for failure, names in faults.items()]
    if any(outcome.check_failure for outcome in outcomes):
        clauses.append("the check failed")
    return "; ".join(clauses)


def verdict_on(outcomes: Sequence[Outcome]) -> tuple[Verdict, str]:
    """Return the verdict on a certification, and the reason if it is "not judged"."""
    tried = [outcome for outcome in outcomes if not outcome.skipped]
    if any(outcome.failed for outcome in tried):
        return Verdict.FAILED, ""
    if unjudged := [outcome.fault for outcome in tried if not outcome.survived]:
        return Verdict.NOT_JUDGED, f"there is no evidence for {', '.join(unjudged)}"
    if all(outcome.fault == CHECK for outcome in tried):
        return Verdict.NOT_JUDGED, "no fault applies to this program"
    return Verdict.PASSED, ""
