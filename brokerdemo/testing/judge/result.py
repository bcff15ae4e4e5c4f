"""What `certify`, `explore` and `watch` report in the same form: the first line of a run, and its result."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from brokerdemo.testing.judge.verdict import ACCEPTABLE, Verdict


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """The result of `certify`, `explore` or `watch`. It is the object `result` in their JSON.

    A count is None if the run cannot know it.
    """

    verdict: Verdict
    """One of `"passed"`, `"failed"` and `"not judged"`."""
    lost: int | None
    """The number of records that are missing for good. It does not include those at risk."""
    at_risk: int | None
    """The number of inputs that have an output, but were committed before it was safe."""
    duplicates: int | None
    """The number of outputs that repeat an earlier one."""
    accepted: tuple[str, ...] = ()
    """The findings that have occurred, and that would have failed the run if they had not been accepted."""
    not_covered: tuple[str, ...] = ()
    """What the run could not see, so that a pass says nothing about it."""

    @classmethod
    def _from_json(cls, fields: Mapping[str, Any]) -> Result:
        return cls(
            verdict=Verdict(fields["verdict"]),
            lost=fields["lost"],
            at_risk=fields["at_risk"],
            duplicates=fields["duplicates"],
            accepted=tuple(fields["accepted"]),
            not_covered=tuple(fields["not_covered"]),
        )

    def as_json(self) -> dict[str, Any]:
        """Convert the result for JSON output.

        Returns:
            The fields of the object `result`.
        """
        return {
            "verdict": self.verdict.value,
            "lost": self.lost,
            "at_risk": self.at_risk,
            "duplicates": self.duplicates,
            "accepted": list(self.accepted),
            "not_covered": list(self.not_covered),
        }


def qualifications(result: Result) -> str:
    """Return the end of a verdict's line, such as `; accepted: at-risk; not covered: the contents of invoices`.

    What was not covered limits only a pass, so the line of any other verdict leaves it out.
    """
    text = f"; accepted: {', '.join(result.accepted)}" if result.accepted else ""
    if result.not_covered and result.verdict is Verdict.PASSED:
        text += f"; not covered: {'; '.join(result.not_covered)}"
    return text


def total(counts: Iterable[int | None]) -> int | None:
    """Return the sum of some counts, or None if there is none or one of them is unknown."""
    listed = list(counts)
    known = [count for count in listed if count is not None]
    return sum(known) if known and len(known) == len(listed) else None


def opening_line(*, faults: str, timing: str, judged_by: Sequence[str], accepted: frozenset[str] = frozenset()) -> str:
    """Return the first line of a run, which states its faults, its timing and how it judges.

    Example: `faults: pause_leader; timing: Apache Kafka's; judged by: an output in invoices for each input`.
    `ClusterSpec.timing` describes the timing.
    """
    line = f"faults: {faults}; timing: {timing}; judged by: {', '.join(judged_by)}"
    names = [name for name in ACCEPTABLE if name in accepted]
    return f"{line}; accepts: {', '.join(names)}" if names else line
