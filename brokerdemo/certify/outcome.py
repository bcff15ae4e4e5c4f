"""How a program got through one fault of a certification."""

from dataclasses import dataclass, field
from typing import Any

from brokerdemo.judge.advice import Advice
from brokerdemo.judge.findings import Findings


@dataclass(slots=True)
class Outcome:
    fault: str
    findings: Findings = field(default_factory=Findings)
    missing: list[str] = field(default_factory=list)
    """What the program has not resumed, such as "to write a record"."""
    exit_code: int | None = None
    """None if it was still running."""
    ended: str = ""
    """How the program or its second instance ended, if that is a failure."""
    last_output: str = ""
    """The last lines that it printed before it `ended`."""
    not_judged: str = ""
    """Why it is unknown whether the program survives this fault. A failure is judged all the same."""
    skipped: str = ""
    """Why the fault does not apply to this program."""
    advice: list[Advice] = field(default_factory=list)
    warnings: list[Advice] = field(default_factory=list)
    """What the program has done so far that Apache Kafka would reject."""

    @property
    def lost(self) -> int:
        return self.findings.lost_records

    @property
    def failed(self) -> bool:
        return bool(self.lost or self.missing or self.ended)

    @property
    def is_judged(self) -> bool:
        return self.failed or not (self.not_judged or self.skipped)

    @property
    def survived(self) -> bool:
        return self.is_judged and not self.failed

    def notes(self) -> list[str]:
        """Return what went wrong, or why there is no verdict."""
        if not self.is_judged:
            return [self.skipped or self.not_judged]
        ended = [self.ended, *(f"  | {line}" for line in self.last_output.splitlines())] if self.ended else []
        return [*ended, *(f"it did not go on {what}" for what in self.missing), *self.findings.lines()]

    def as_json(self) -> dict[str, Any]:
        findings = self.findings
        return {
            "fault": self.fault,
            "survived": self.survived,
            "judged": self.is_judged,
            **findings.as_json(),
            "lost": sum(batch.records for batch in findings.lost),
            "given_up": sum(batch.records for batch in findings.given_up),
            "skipped": sum(map(len, findings.skipped.values())),
            "not_copied": sum(len(one.gone) + len(one.at_risk) for one in findings.comparisons),
            "missing": self.missing,
            "exit_code": self.exit_code,
            "notes": self.notes(),
            "advice": [advice._asdict() for advice in self.advice],
        }
