"""Compares the inputs that a service was given with the outputs that a consumer can read.

It knows nothing about requests or client libraries, so it works on any Kafka cluster. Kafka counterpart: the system
tests' ProduceConsumeValidateTest.
"""

from collections.abc import Callable, Collection, Container, Iterable, Sequence
from copy import copy
from dataclasses import dataclass, field, replace
from math import inf
from typing import Any

from brokerdemo.common.durations import NS_PER_MS
from brokerdemo.common.plurals import plural
from brokerdemo.testing.judge.content import duplicates_in
from brokerdemo.testing.judge.findings import RECORDS_IN_JSON
from brokerdemo.testing.judge.matching import Matcher, Matching, TopicRecord

type LineOf = Callable[[TopicRecord], int | None]
"""Returns the index of the line of the feed that an input was made from, if that is known."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Count:
    """The inputs of one fault, and what has become of them after the service has drained."""

    inputs: int
    """The number of inputs that were stored in the input topic, or that the service has accepted."""
    rejected: int = 0
    """The number of inputs that the feed could not deliver. They need no output."""
    outputs: int | None
    """The number of records that the inputs have in the output topics, or None for a service without `writes`."""
    missing: list[TopicRecord]
    """The inputs that are lost, or the outputs of a control that the service has not written."""
    duplicates: list[TopicRecord]
    """The outputs that repeat an earlier one."""
    longest_wait_ms: float | None
    """The longest time from an input to its first output, or None if there was no output."""
    matched: list[str]
    """How the outputs were tied to their inputs."""
    may_hide_loss: bool
    """True if there are surplus outputs, and inputs that cannot be told apart."""
    is_exact: bool = False
    """True if each output names one input. Otherwise the outputs were counted, or compared with a control."""
    without_output: int = 0
    """The number of inputs that have no output of their own, and are not lost, such as those that a filter drops."""

    def as_json(self) -> dict[str, Any]:
        """Return the count with the names that a fault has in `certify --json`."""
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
            "exact": self.is_exact,
            "without_output": self.without_output,
        }


@dataclass(slots=True)
class _Requirement:
    """That each input has an output in one of some topics."""

    matchers: dict[str, Matcher]
    per_input: int | None = None
    """How many outputs each input had without a fault, or None if that varies or is unknown. One is then enough."""
    matching: Matching = field(default_factory=lambda: Matching("", []))
    omitted_lines: frozenset[int] = frozenset()
    """The lines of the feed that had no output without a fault, and have had none since."""
    omitted: frozenset[TopicRecord] = frozenset()
    """The inputs from those lines. They are not in `matching`."""

    def __str__(self) -> str:
        required = "at least one output" if self.per_input is None else plural(self.per_input, "output")
        return f"{required} in {' or '.join(self.matchers)} for each input, matched {self.matching.method}"

    def outputs_by_input(self) -> dict[TopicRecord, list[TopicRecord]]:
        """Assign the outputs to the inputs. Inputs that share an identifier get theirs in the order of time."""
        assigned, each = {}, self.per_input or 1
        for inputs, outputs in self.matching.matches:
            for index, record in enumerate(inputs):
                is_last = index == len(inputs) - 1  # it also gets the surplus
                assigned[record] = outputs[index * each : None if is_last else (index + 1) * each]
        return assigned

    def answered_lines(self, line_of: LineOf) -> set[int | None]:
        """Return the lines of the feed from which some input may have an output."""
        return {line_of(record) for match in self.matching.matches if match.outputs for record in match.inputs}

    def leave_out_omitted_lines(self, line_of: LineOf) -> None:
        """Take the inputs of the omitted lines out of a new matching. A line that has got an output is due again."""
        if self.omitted_lines:
            self.omitted_lines -= self.answered_lines(line_of)
        if not self.omitted_lines:
            self.omitted = frozenset()
            return
        matches = self.matching.matches
        inputs = (record for match in matches for record in match.inputs)
        self.omitted = frozenset(record for record in inputs if line_of(record) in self.omitted_lines)
        due = [match for match in matches if not self.omitted.issuperset(match.inputs)]
        self.matching = replace(self.matching, matches=due)


class Ledger:
    """The inputs and outputs of a run, each with the time at which it appeared.

    An input is *open* until `close` has counted it. The methods that match records raise `UnknownFieldError`.
    """

    def __init__(
        self, writes: Sequence[str], new_matcher: Callable[[], Matcher] = Matcher, line_of: LineOf = lambda record: None
    ) -> None:
        self.line_of = line_of
        self.inputs_ns: dict[TopicRecord, int] = {}
        self.outputs_ns: dict[TopicRecord, int] = {}
        self._writes = writes
        self._new_matcher = new_matcher
        self._requirements = [_Requirement({topic: new_matcher() for topic in choice.split(",")}) for choice in writes]
        self._closed_ns = 0
        self._written_off: set[TopicRecord] = set()
        """The missing inputs and duplicate outputs of earlier counts. They would shift those of a shared identifier."""
        self._forgiven: set[TopicRecord] = set()
        self._sizes_matched: tuple[int, int] | None = None

    def inputs_between(self, begin_ns: int, end_ns: float = inf) -> list[TopicRecord]:
        return [record for record, t_ns in self.inputs_ns.items() if begin_ns < t_ns <= end_ns]

    def open_inputs(self, until_ns: float = inf) -> list[TopicRecord]:
        return self.inputs_between(self._closed_ns, until_ns)

    @property
    def unused_topics(self) -> list[str]:
        """The items of `writes` that have no output at all."""
        written = {record.topic for record in self.outputs_ns}
        return [choice for choice in self._writes if written.isdisjoint(choice.split(","))]

    @property
    def has_matches(self) -> bool:
        """True if each item of `writes` has an output that belongs to some input."""
        return all(any(match.outputs for match in matched.matching.matches) for matched in self._matched())

    def missing(self, until_ns: float = inf) -> list[TopicRecord]:
        """Return the open inputs from before `until_ns` that lack an output so far."""
        lacking = {
            record
            for requirement in self._matched()
            for record, outputs in requirement.outputs_by_input().items()
            if len(outputs) < (requirement.per_input or 1)
        }
        return [record for record in self.open_inputs(until_ns) if record in lacking]

    def is_flowing(self, since_ns: int, at_least: int) -> bool:
        """Return whether that many inputs since `since_ns` have their outputs, including one of each partition."""
        required = {record for match in self._matched()[0].matching.matches for record in match.inputs}
        inputs = required.intersection(self.inputs_between(since_ns))
        answered = inputs.difference(self.missing())
        partitions = {record.partition for record in inputs}
        return len(answered) >= at_least and {record.partition for record in answered} == partitions

    @property
    def is_exact(self) -> bool:
        """True if each output names one input, so that a later output cannot be taken for a missing one."""
        matches = [match for matched in self._matched() for match in matched.matching.matches]
        # Inputs without any output may share an identifier, as the records that a service cannot parse do.
        answered = [match for match in matches if match.outputs]
        return all(len(match.inputs) == 1 for match in answered or matches)

    def has_overtaken(self, inputs: Collection[TopicRecord]) -> bool:
        """Return whether each of these inputs is followed by one of its partition that has an output."""
        # Of the sorted inputs, the last of each partition stays in the dictionary.
        latest = {record.partition: record.offset for record in sorted(self.outputs_by_input())}
        return self.is_exact and all(record.offset < latest.get(record.partition, -1) for record in inputs)

    def outputs_by_input(self) -> dict[TopicRecord, list[TopicRecord]]:
        """Return the outputs in all topics of each input that has any, whether it is open or not."""
        merged: dict[TopicRecord, list[TopicRecord]] = {}
        for requirement in self._matched():
            for record, outputs in requirement.outputs_by_input().items():
                if outputs:
                    merged.setdefault(record, []).extend(outputs)
        return merged

    def omit_unanswered_lines(self, inputs: Collection[TopicRecord]) -> None:
        """Require no output for a line of the feed that has none so far, although these inputs from it are finished.

        That holds until an input from the line does get an output.
        """
        lines = {line for line in map(self.line_of, inputs) if line is not None}
        for requirement in self._matched():
            if answered := requirement.answered_lines(self.line_of):
                requirement.omitted_lines |= lines - answered
        self._sizes_matched = None

    @property
    def omitted(self) -> set[TopicRecord]:
        """The inputs that need no output in some topic, because their line of the feed never gets one."""
        return {record for requirement in self._matched() for record in requirement.omitted}

    @property
    def omitted_lines(self) -> dict[str, frozenset[int]]:
        """The lines of the feed that never get an output, for each item of `writes` that has such lines."""
        by_item = zip(self._writes, self._matched(), strict=True)
        return {choice: requirement.omitted_lines for choice, requirement in by_item if requirement.omitted_lines}

    def learn(self, sample: Sequence[TopicRecord], kinds: int) -> None:
        """Note how many outputs an input has, from finished inputs that have met no fault.

        `kinds` is the number of templates in the feed. A sample that lacks some of them shows nothing.
        """
        for requirement in self._matched():
            assigned = requirement.outputs_by_input()
            numbers = {len(assigned[record]) for record in sample if record in assigned}
            has_copies = any(duplicates_in(match, None) for match in requirement.matching.matches)
            # With a second topic, one dead letter may replace all outputs of an input.
            may_require_several = len(requirement.matchers) == 1 and self.is_exact and not has_copies
            is_uniform = len(sample) >= kinds and len(numbers) == 1
            if is_uniform and (numbers == {1} or may_require_several):
                (requirement.per_input,) = numbers
        self._settle()

    def reconsider(self) -> None:
        """Choose the identifiers again from all records. Call this before a missing output counts as lost."""
        for requirement in self._requirements:
            for matcher in requirement.matchers.values():
                matcher.reconsider()
        self._sizes_matched = None

    def close(self, until_ns: int) -> Count:
        """Count the open inputs from before `until_ns`. Later counts leave them out, but for new duplicates."""
        count = self.count(self.open_inputs(until_ns))
        self._written_off.update(count.missing, count.duplicates)
        self._closed_ns, self._sizes_matched = until_ns, None
        return count

    def forgive(self, until_ns: int, *, is_for_good: bool) -> None:
        """Close the inputs from a start of the service. With `is_for_good`, `reopened` leaves them out too."""
        self.close(until_ns)
        if is_for_good:
            self._forgiven = set(self._written_off)

    def count(self, inputs: Sequence[TopicRecord]) -> Count:
        """Return what has become of some open inputs."""
        outputs: set[TopicRecord] = set()
        waits_ns: list[int] = []
        duplicates: list[TopicRecord] = []
        has_surplus = False
        for requirement in self._matched():
            assigned = requirement.outputs_by_input()
            for record in filter(assigned.get, inputs):
                outputs.update(assigned[record])
                waits_ns.append(min(self.outputs_ns[output] for output in assigned[record]) - self.inputs_ns[record])
            for match in requirement.matching.matches:
                duplicates += duplicates_in(match, requirement.per_input)
                has_surplus |= 1 < len(match.inputs) < len(match.outputs)
        return Count(
            inputs=len(inputs),
            outputs=len(outputs),
            missing=sorted({*inputs}.intersection(self.missing())),
            duplicates=list(dict.fromkeys(duplicates)),
            may_hide_loss=has_surplus,
            is_exact=self.is_exact,
            longest_wait_ms=round(max(0, *waits_ns) / NS_PER_MS, 1) if waits_ns else None,
            matched=[str(requirement) for requirement in self._requirements],
            without_output=len(self.omitted.intersection(inputs)),
        )

    def reopened(self, without: Container[TopicRecord] = ()) -> Ledger:
        """Return a ledger in which all inputs are open again, and the identifiers are chosen from all records."""
        whole = Ledger(self._writes, self._new_matcher, self.line_of)
        whole.inputs_ns = {record: t_ns for record, t_ns in self.inputs_ns.items() if record not in without}
        whole.outputs_ns, whole._written_off = self.outputs_ns, self._forgiven
        for new, old in zip(whole._requirements, self._requirements, strict=True):
            new.per_input, new.omitted_lines = old.per_input, old.omitted_lines
        return whole

    def missing_among(self, outputs: Iterable[TopicRecord]) -> set[TopicRecord]:
        """Return the open inputs that lack an output in another run."""
        return set(self.with_outputs(outputs).missing())

    def with_outputs(self, outputs: Iterable[TopicRecord]) -> Ledger:
        """Return the ledger of another run with the same inputs, whose records are matched in the same way."""
        self._settle()
        other = copy(self)
        other.outputs_ns, other._sizes_matched = dict.fromkeys(outputs, 0), None
        other._requirements = list(map(copy, self._requirements))
        # The duplicates that were written off are outputs of this run, so only the inputs carry over.
        other._written_off = self._written_off & self.inputs_ns.keys()
        return other

    def _settle(self) -> None:
        """Keep the identifier of each topic that has outputs."""
        written = {record.topic for record in self.outputs_ns}
        for requirement in self._matched():
            for topic in written & requirement.matchers.keys():
                requirement.matchers[topic].settle()

    def _matched(self) -> list[_Requirement]:
        """Return the requirements, after matching the records again if there are new ones."""
        # Records are only ever added, so the sizes show a change. Any other change resets `_sizes_matched`.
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
                requirement.leave_out_omitted_lines(self.line_of)
            self._sizes_matched = sizes
        return self._requirements
