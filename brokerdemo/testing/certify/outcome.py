"""The result of one fault of a certification."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, Literal, NamedTuple

from brokerdemo.common.plurals import plural
from brokerdemo.observe.junit import Case
from brokerdemo.testing.certify.ledger import Count
from brokerdemo.testing.judge.findings import RECORDS_IN_JSON, RECORDS_SHOWN, Findings
from brokerdemo.testing.judge.identifiers import name_records
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.suggestion import Advice
from brokerdemo.testing.judge.verdict import Evidence, Verdict

CHECK = "check"
"""The name of the outcome of `--check`, which follows those of the faults."""
_FAILURES = {
    "lost": "it lost records",
    "at-risk": "it committed inputs before their outputs were safe",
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
class Conduct:
    """Whether the program's process kept working through a fault."""

    not_resumed: list[str] = field(default_factory=list)
    """The activities that the program did not resume after the fault, such as "to write a record"."""
    waited_s: float = 0
    """How long the program had to resume its work."""
    client_bug: str = ""
    """A note on the known bug of a client library that may have kept the program from resuming its work."""
    exit_code: int | None = None
    """The program's exit code, or None if it was still running."""
    ended: str = ""
    """A description of how the program or its second instance exited, if that exit is a failure."""
    last_output: str = ""
    """The end of the program's output, with its last traceback."""
    backlog: list[TopicRecord] = field(default_factory=list)
    """The inputs that had no output when the program had exited or stalled."""

    @property
    def has_broken_down(self) -> bool:
        return bool(self.ended or self.not_resumed)


@dataclass(slots=True)
class Decision:
    """What the count of a fault means, in the light of the controls."""

    awaits_control: bool = False
    """True until it is decided whether the missing outputs are lost, and whether the others are right."""
    control: str = ""
    """What the control has shown, or why there is none."""
    missing_are: Missing = Missing.INPUTS
    wrong_results: list[str] = field(default_factory=list)
    """A description of each record whose value differs from the control's."""
    omission: str = ""
    """Which inputs of the whole run rightly have no output, in words."""
    hint: str = ""
    """How the user can get a verdict, or a more exact one."""


@dataclass(slots=True)
class Coverage:
    """Which of the numbers of a fault are known, and what a pass says nothing about."""

    shows_losses: bool = True
    """False if nothing shows how many inputs are lost."""
    shows_early_commits: bool = True
    """False if commits cannot be paired with outputs."""
    shows_duplicates: bool = True
    """False if only the last value of each key was compared."""
    is_only_counted: bool = False
    """True if only the number of outputs is known to be right."""
    is_left_to_check: bool = False
    """True if the user's check has judged outputs that no control could."""
    uncompared: str = ""
    """The contents of the outputs that could not be compared with a control, and why."""


@dataclass(slots=True)
class Feeding:
    """How the program got its input."""

    fed: Fed | None = None
    """The inputs of a service that has no output topic."""
    per_s: float | None = None
    is_throttled: bool = False
    """True if a quota has so far throttled the client that feeds the program and reads its output."""


@dataclass(slots=True)
class Outcome:
    """What the program did in one fault, or the result of `--check`."""

    fault: str
    findings: Findings = field(default_factory=Findings)
    count: Count | None = None
    """The outputs of our input, if they were counted. The count then decides which inputs are lost."""
    conduct: Conduct = field(default_factory=Conduct)
    decision: Decision = field(default_factory=Decision)
    coverage: Coverage = field(default_factory=Coverage)
    feeding: Feeding = field(default_factory=Feeding)
    check_failure: str = ""
    """The last output of `--check`, if that failed."""
    not_judged: str = ""
    """The reason why there is no verdict for this fault, if any. A failure overrides it."""
    skipped: str = ""
    """Why the fault does not apply to this program."""
    advice: list[Advice] = field(default_factory=list)
    warnings: list[Advice] = field(default_factory=list)
    """The program's settings and requests so far that Apache Kafka would reject by default."""
    counted_topics: frozenset[str] = frozenset()
    """The input and output topics of `count`."""
    name_records: Callable[[Sequence[TopicRecord]], str] = name_records
    allows_duplicates: bool = True
    accepted: frozenset[str] = frozenset()

    @property
    def _gone(self) -> list[TopicRecord]:
        """The records that are missing for good. If their number is unknown, these are only some of them."""
        if self.count is None:
            return self.findings.gone
        failed = [*self.findings.lost, *self.findings.given_up]
        if self.count.missing:  # a failed write and the input that it has left without an output count as one
            failed = [batch for batch in self.findings.lost if batch.partition.topic not in self.counted_topics]
        return [*self.count.missing, *(record for batch in failed for record in batch.named_records())]

    def limit_findings(self) -> None:
        """Drop the losses in `findings` that the count has refuted, such as a failed write that was repeated."""
        assert self.count is not None
        findings, missing = self.findings, set(self.count.missing)
        lost, given_up = findings.lost, findings.given_up
        findings.limit_losses_to(missing, self.counted_topics)
        if missing:
            return
        # An acknowledged write that is lost stays a loss, even if another output makes up for it.
        findings.lost = [batch for batch in lost if batch.acks or batch.partition.topic not in self.counted_topics]
        if not self.count.rejected:  # a service may answer a failed write by rejecting its input
            findings.given_up = [batch for batch in given_up if batch.partition.topic not in self.counted_topics]

    @property
    def lost(self) -> int | None:
        """The number of records that are missing for good, or None if it is unknown."""
        return len(self._gone) if self.coverage.shows_losses else None

    @property
    def lost_records(self) -> list[TopicRecord]:
        """The records of a count that are known to be lost."""
        return self.count.missing if self.count and self.decision.missing_are is not Missing.UNKNOWN else []

    @property
    def at_risk(self) -> int | None:
        """The number of inputs that were committed before their output was safe, or None if it is unknown."""
        is_known = self.coverage.shows_early_commits and bool(self.findings.comparisons)
        return len(self.findings.at_risk) if is_known else None

    @property
    def duplicates(self) -> int | None:
        """The number of outputs that repeat an earlier one, or None if it is unknown."""
        is_known = self.coverage.shows_duplicates if self.count else bool(self.findings.comparisons)
        return self._repeats if is_known else None

    @property
    def _repeats(self) -> int:
        """The number of repeated outputs that were seen. Without an expectation, only those of retries are."""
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
        return Evidence(
            is_triggered=not self.skipped,
            is_finished=not self.conduct.not_resumed,
            is_compared=not self.not_judged,
            lost=len(self._gone),
            at_risk=len(self.findings.at_risk),
            twice=0 if self.allows_duplicates else self._repeats,
            changed=len(self.decision.wrong_results),
            check_failed=bool(self.check_failure),
            has_crashed=bool(self.conduct.ended),
            accepted=self.accepted,
        )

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
        """Return lines that describe the findings, or the reason why there is no verdict."""
        conduct, symptoms = self.conduct, self.evidence.symptoms
        notes = [] if self.is_judged else [self.skipped or self.not_judged]
        if notes and not symptoms:
            return notes
        if conduct.ended:
            notes.append(conduct.ended)
        notes += [f"the check failed: {line}" for line in self.check_failure.splitlines()]
        notes += [f"it did not go on {what}" for what in conduct.not_resumed]
        if conduct.not_resumed and conduct.waited_s:
            notes.append(f"certify waited {conduct.waited_s:.0f} s for that; --within allows more time")
        if conduct.client_bug:
            notes.append(conduct.client_bug)
        notes += [*self._on_outputs(), *self.findings.lines()]
        if symptoms:
            notes += [f"  | {line}" for line in conduct.last_output.splitlines()]
        return notes

    def _on_outputs(self) -> Iterator[str]:
        """Yield a line for each kind of input that does not have exactly its outputs."""
        count, backlog = self.count, self.conduct.backlog
        if backlog and self.conduct.has_broken_down:
            waiting = f"{plural(len(backlog), 'input')} had no output until certify restarted it"
            yield f"{waiting}: {self.name_records(backlog)}"
        if count and count.missing:
            inputs, names = plural(len(count.missing), "input"), self.name_records(count.missing)
            yield {
                Missing.INPUTS: f"{inputs} never got an output: {names}",
                Missing.OUTPUTS_OF_CONTROL: f"{inputs} never got an output; only the control has written {names}",
                Missing.UNKNOWN: f"{inputs} never got an output; the outputs do not show which",
            }[self.decision.missing_are]
        if wrong := self.decision.wrong_results:
            listed = "; ".join(wrong[:RECORDS_SHOWN]) + ("; ..." if len(wrong) > RECORDS_SHOWN else "")
            yield f"{plural(len(wrong), 'result differs', 'results differ')} from the control: {listed}"
        if count and count.rejected:
            yield f"it rejected {plural(count.rejected, 'more input')}"
        if repeated := count.duplicates if count else self.findings.duplicates:
            yield f"it wrote {plural(len(repeated), 'duplicate output')}: {self.name_records(repeated)}"
        elif self._repeats and not self.allows_duplicates:
            yield f"its retries stored {plural(self._repeats, 'record')} twice"

    def as_count(self) -> Count | None:
        """Return the fault's entry in the result of the fixture. That of a sink has only what the requests show."""
        fed = self.feeding.fed
        if fed is None:
            return self.count
        return Count(
            inputs=fed.inputs,
            rejected=fed.rejected,
            outputs=None,
            missing=self.findings.gone,
            duplicates=[],
            longest_wait_ms=self.longest_wait_ms,
            matched=[],
            may_hide_loss=False,
        )

    def as_junit(self) -> Case:
        """Return the fault as a test case. One without evidence is skipped."""
        notes = [*self.notes(), *map(str, self.advice)]
        results: dict[Verdict, Literal["", "failure", "skipped"]]
        results = {Verdict.PASSED: "", Verdict.FAILED: "failure", Verdict.NOT_JUDGED: "skipped"}
        text = "\n".join(notes)
        output = text if self.verdict is Verdict.PASSED else ""  # such as a loss that the user has accepted
        return Case(self.fault, results[self.verdict], notes[0] if notes else "", text, output=output)

    def as_json(self, *, has_request_logs: bool = True) -> dict[str, Any]:
        """Return one element of `faults` in the output of `certify --json`."""
        named = [] if self.decision.missing_are is Missing.UNKNOWN else self._gone
        from_requests = self._requests_as_json()
        return {
            "fault": self.fault,
            "survived": self.survived,
            "judged": self.is_judged,
            "lost": self.lost,
            "gone": self.lost,
            "at_risk": self.at_risk,
            "duplicates": self.duplicates,
            "gone_records": [record.as_json() for record in named[:RECORDS_IN_JSON]],
            "at_risk_records": [record.as_json() for record in self.findings.at_risk[:RECORDS_IN_JSON]],
            "matched": self.matched,
            "longest_wait_ms": self.longest_wait_ms,
            "missing": self.conduct.not_resumed,
            "exit_code": self.conduct.exit_code,
            "notes": self.notes(),
            "advice": [advice._asdict() for advice in self.advice],
            **(from_requests if has_request_logs else dict.fromkeys(from_requests)),
            **self._inputs_as_json(),
        }

    def _requests_as_json(self) -> dict[str, Any]:
        findings, wait = self.findings, self.findings.activity.longest_wait
        return {
            "written": findings.activity.acked,
            "read": findings.activity.read,
            "stored_twice": findings.stored_twice,
            "read_twice": findings.activity.read_twice,
            "still_waits": wait is not None and not wait.is_over,
            "given_up": sum(batch.records for batch in findings.given_up),
            "skipped": sum(map(len, findings.skipped.values())),
            "not_copied": sum(len(comparison.gone) + len(comparison.at_risk) for comparison in findings.comparisons),
        }

    def _inputs_as_json(self) -> dict[str, Any]:
        if self.count is None:
            return self.feeding.fed._asdict() if self.feeding.fed else {}
        return {
            "inputs": self.count.inputs,
            "rejected": self.count.rejected,
            "outputs": self.count.outputs,
            "exact": self.count.is_exact,
            "without_output": self.count.without_output,
            "control": self.decision.control or None,
        }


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


def verdict_on(outcomes: Sequence[Outcome], *, needs_each: bool = False) -> tuple[Verdict, str]:
    """Return the verdict on a certification, and the reason if it is "not judged".

    With `needs_each`, a fault that does not apply to the program is a lack of evidence too.
    """
    tried = [outcome for outcome in outcomes if not outcome.skipped]
    if any(outcome.failed for outcome in tried):
        return Verdict.FAILED, ""
    if all(outcome.fault == CHECK for outcome in tried):
        return Verdict.NOT_JUDGED, "no fault applies to this program"
    if unjudged := [outcome.fault for outcome in (outcomes if needs_each else tried) if not outcome.survived]:
        return Verdict.NOT_JUDGED, f"there is no evidence for {', '.join(unjudged)}"
    return Verdict.PASSED, ""
