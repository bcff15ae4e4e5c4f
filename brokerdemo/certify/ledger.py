"""Compares the inputs that a service was given with the outputs that a consumer can read.

It knows nothing about requests or client libraries, so it works on any Kafka cluster. Kafka counterpart: the system
tests' ProduceConsumeValidateTest.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Any

from brokerdemo.durations import NS_PER_MS
from brokerdemo.judge.content import duplicates_in
from brokerdemo.judge.findings import RECORDS_IN_JSON, RECORDS_SHOWN
from brokerdemo.judge.matching import KEY_CHARACTERS_SHOWN, Matcher, Matching, TopicRecord
from brokerdemo.plurals import plural


@dataclass(frozen=True, slots=True, kw_only=True)
class Count:
    """The inputs of one fault, and what has become of them after the service has drained."""

    inputs: int
    """The number of inputs that were stored in the input topic, or that the service has accepted."""
    rejected: int
    """The number of inputs that the feed could not deliver. They need no output."""
    outputs: int
    """The number of records that the inputs have in the output topics."""
    missing: list[TopicRecord]
    """The inputs that lack an output."""
    duplicates: list[TopicRecord]
    """The outputs that repeat an earlier one."""
    longest_wait_ms: float | None
    """The longest time from an input to its first output, or None if there was no output."""
    matched: list[str]
    """How the outputs were tied to their inputs."""
    may_hide_loss: bool
    """True if there are surplus outputs, and inputs that cannot be told apart."""

    def as_json(self) -> dict[str, Any]:
        """Return the fields of a fault in `certify --json` that the count decides."""
        return {
            "inputs": self.inputs,
            "rejected": self.rejected,
            "outputs": self.outputs,
            "lost": len(self.missing),
            "gone": len(self.missing),
            "gone_records": [record.as_json() for record in self.missing[:RECORDS_IN_JSON]],
            "duplicates": len(self.duplicates),
            "longest_wait_ms": self.longest_wait_ms,
            "matched": self.matched,
        }


def name_records(records: Sequence[TopicRecord]) -> str:
    """Name the first few records with the start of their values, such as `orders/0 offset 7 '100022', ...`."""
    values = ((one, (one.value or b"").decode(errors="backslashreplace")) for one in records[:RECORDS_SHOWN])
    names = ", ".join(f"{record} {value[:KEY_CHARACTERS_SHOWN]!r}" for record, value in values)
    return names + (", ..." if len(records) > RECORDS_SHOWN else "")


@dataclass(slots=True)
class _Requirement:
    """That each input has an output in one of some topics."""

    matchers: dict[str, Matcher]
    per_input: int | None = None
    """How many outputs each input had without a fault, or None if that varies or is unknown. One is then enough."""
    matching: Matching = field(default_factory=lambda: Matching("", []))

    def __str__(self) -> str:
        required = "at least one output" if self.per_input is None else plural(self.per_input, "output")
        return f"{required} in {' or '.join(self.matchers)} for each input, matched {self.matching.method}"

    def outputs_by_input(self) -> dict[TopicRecord, list[TopicRecord]]:
        """Assign the outputs to the inputs. Inputs that share an identifier get theirs in the order of time."""
        assigned, each = {}, self.per_input or 1
        for inputs, outputs in self.matching.matches:
            for index, record in enumerate(inputs, 1):
                assigned[record] = outputs[(index - 1) * each : index * each if index < len(inputs) else None]
        return assigned


class Ledger:
    """The inputs and outputs of a run, each with the time at which it appeared.

    An input is *open* until `close` has counted it. The methods that match records raise `UnknownFieldError`.
    """

    def __init__(self, writes: Sequence[str], id_field: str = "") -> None:
        self.inputs_ns: dict[TopicRecord, int] = {}
        self.outputs_ns: dict[TopicRecord, int] = {}
        self.rejected = 0
        """The number of inputs that were rejected since the last count."""
        self._requirements = [
            _Requirement({topic: Matcher(id_field or None) for topic in choice.split(",")}) for choice in writes
        ]
        self._closed_ns = 0
        self._written_off: set[TopicRecord] = set()
        """The missing inputs and duplicate outputs of earlier counts. They would shift those of a shared identifier."""
        self._sizes_matched: tuple[int, int] | None = None

    def inputs_between(self, begin_ns: int, end_ns: float = inf) -> list[TopicRecord]:
        return [record for record, t_ns in self.inputs_ns.items() if begin_ns < t_ns <= end_ns]

    def missing(self, until_ns: float = inf) -> list[TopicRecord]:
        """Return the open inputs from before `until_ns` that lack an output so far."""
        lacking = {
            record
            for requirement in self._matched()
            for record, outputs in requirement.outputs_by_input().items()
            if len(outputs) < (requirement.per_input or 1)
        }
        return [record for record in self.inputs_between(self._closed_ns, until_ns) if record in lacking]

    def is_flowing(self, since_ns: int, at_least: int) -> bool:
        """Return whether that many inputs since `since_ns` have their outputs, including one of each partition."""
        inputs = self.inputs_between(since_ns)
        answered = set(inputs).difference(self.missing())
        return len(answered) >= at_least and {one.partition for one in answered} == {one.partition for one in inputs}

    @property
    def is_exact(self) -> bool:
        """True if each output names one input, so that a later output cannot be taken for a missing one."""
        return all(len(match.inputs) == 1 for one in self._matched() for match in one.matching.matches)

    def learn(self, sample: Sequence[TopicRecord], kinds: int) -> None:
        """Note how many outputs an input has, from finished inputs that have met no fault.

        `kinds` is the number of templates in the feed. A sample that lacks some of them shows nothing.
        """
        written = {record.topic for record in self.outputs_ns}
        for requirement in self._matched():
            assigned = requirement.outputs_by_input()
            numbers = {len(assigned[record]) for record in sample}
            has_copies = any(duplicates_in(match, None) for match in requirement.matching.matches)
            # With a second topic, one dead letter may replace all outputs of an input.
            may_require_several = len(requirement.matchers) == 1 and self.is_exact and not has_copies
            if len(sample) >= kinds and len(numbers) == 1 and (numbers == {1} or may_require_several):
                (requirement.per_input,) = numbers
            for topic in written & requirement.matchers.keys():
                requirement.matchers[topic].settle()

    def reconsider(self) -> None:
        """Choose the identifiers again from all records. Call this before a missing output counts as lost."""
        for requirement in self._requirements:
            for matcher in requirement.matchers.values():
                matcher.reconsider()
        self._sizes_matched = None

    def close(self, until_ns: int) -> Count:
        """Count the open inputs from before `until_ns`. Later counts leave them out, but for new duplicates."""
        inputs, missing = self.inputs_between(self._closed_ns, until_ns), self.missing(until_ns)
        outputs, waits_ns, duplicates, has_surplus = set(), [], [], False
        for requirement in self._matched():
            assigned = requirement.outputs_by_input()
            for record in filter(assigned.get, inputs):
                outputs.update(assigned[record])
                waits_ns.append(min(self.outputs_ns[one] for one in assigned[record]) - self.inputs_ns[record])
            for match in requirement.matching.matches:
                duplicates += duplicates_in(match, requirement.per_input)
                has_surplus |= 1 < len(match.inputs) < len(match.outputs)
        count = Count(
            inputs=len(inputs), rejected=self.rejected, outputs=len(outputs), missing=sorted(missing),
            duplicates=list(dict.fromkeys(duplicates)), may_hide_loss=has_surplus,
            longest_wait_ms=round(max(0, *waits_ns) / NS_PER_MS, 1) if waits_ns else None,
            matched=[str(requirement) for requirement in self._requirements],
        )  # fmt: skip
        self._written_off.update(missing, duplicates)
        self._closed_ns, self.rejected, self._sizes_matched = until_ns, 0, None
        return count

    def _matched(self) -> list[_Requirement]:
        """Return the requirements, after matching the records again if there are new ones."""
        if (sizes := (len(self.inputs_ns), len(self.outputs_ns))) != self._sizes_matched:
            inputs = [record for record in self.inputs_ns if record not in self._written_off]
            outputs = [record for record in self.outputs_ns if record not in self._written_off]
            for requirement in self._requirements:
                requirement.matching, *others = (
                    matcher.match(inputs, [record for record in outputs if record.topic == topic])
                    for topic, matcher in requirement.matchers.items()
                )
                for other in others:
                    requirement.matching.add(other)
            self._sizes_matched = sizes
        return self._requirements
