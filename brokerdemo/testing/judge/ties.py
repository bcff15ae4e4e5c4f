"""Assigns the outputs of one expectation to its inputs, and says which inputs lack one.

It needs no request, so it works on any Kafka cluster. Kafka counterpart: the system tests' ProduceConsumeValidateTest.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import accumulate, pairwise
from math import inf

from brokerdemo.testing.judge.content import duplicates_in, exact
from brokerdemo.testing.judge.expectations import Expectation, Service
from brokerdemo.testing.judge.matching import Match, Matching, TopicRecord
from brokerdemo.testing.judge.observation import BASELINE, START, Stage

type Times = Mapping[TopicRecord, float]


@dataclass(frozen=True)
class Ties:
    """The outputs of each input.

    Where inputs share an identifier, such as a customer's key, the first input gets the first output, and so on. `rank`
    replaces the times of the records in that order.
    """

    service: Service
    expectation: Expectation
    matching: Matching
    inputs_ns: Times
    outputs_ns: Times
    stages: Sequence[Stage] = ()
    rank: Callable[[TopicRecord], float] | None = None

    @classmethod
    def of(
        cls, service: Service, expectation: Expectation, inputs_ns: Times, outputs_ns: Times, stages: Sequence[Stage]
    ) -> Ties:
        """Match the records of a run. Raises `UnknownFieldError`."""
        matching, *others = (
            service.matcher(expectation, topic).match([*inputs_ns], [out for out in outputs_ns if out.topic == topic])
            for topic in expectation.output_topics
        )
        for other in others:
            matching.add(other)
        return cls(service, expectation, matching, inputs_ns, outputs_ns, stages)

    def reconsidered(self) -> Ties:
        """Choose the identifiers again from all records. Do that before a missing output counts as lost.

        Example: the invoices' running number equals the order id until the service restarts, and was chosen by then.
        """
        matchers = [self.service.matcher(self.expectation, topic) for topic in self.expectation.output_topics]
        if not [matcher for matcher in matchers if matcher.reconsider()]:
            return self
        return self.of(self.service, self.expectation, self.inputs_ns, self.outputs_ns, self.stages)

    def settle(self) -> None:
        """Keep the identifier of each topic that has outputs."""
        for topic in {record.topic for record in self.outputs_ns}.intersection(self.expectation.output_topics):
            self.service.matcher(self.expectation, topic).settle()

    def among(self, outputs: Iterable[TopicRecord]) -> Ties:
        """Return the ties of another run with the same inputs, by the same identifiers."""
        self.settle()
        return self.of(self.service, self.expectation, self.inputs_ns, dict.fromkeys(outputs, 0), ())

    def unanswered_among(self, outputs: Iterable[TopicRecord]) -> set[TopicRecord]:
        """Return the inputs that lack an output in another run."""
        each, matches = self.per_input or 1, self.among(outputs).matching.matches
        return {record for inputs, its_outputs in matches for record in inputs[len(its_outputs) // each :]}

    def stage_of(self, record: TopicRecord) -> int:
        """Return the index of an input's stage. It is past the end if that stage has not ended."""
        return bisect_left(self.stages, self.inputs_ns[record], key=lambda stage: stage.fed_ns)

    @cached_property
    def is_exact(self) -> bool:
        """True if each output names one input, so that a later output cannot be taken for a missing one."""
        # Inputs without any output may share an identifier, as the records that a service cannot parse do.
        answered = [match for match in self.matching.matches if match.outputs]
        return all(len(match.inputs) == 1 for match in answered or self.matching.matches)

    @cached_property
    def is_one_to_one(self) -> bool:
        """True unless most of the processed inputs have two or more outputs."""
        processed = [match for match in self.matching.matches if match.outputs]
        return 2 * sum(len(match.outputs) >= 2 * len(match.inputs) for match in processed) <= len(processed)

    @cached_property
    def per_input(self) -> int | None:
        """How many outputs each input has without a fault, or None if that varies or is unknown. One is then enough."""
        if len(self.stages) <= BASELINE or not self.is_exact:
            return 1 if self.is_one_to_one else None
        until_ns = self.stages[BASELINE].recovered_ns  # a later output may be a duplicate that a fault has caused
        sample = [
            Match(inputs, early)
            for inputs, outputs in self.matching.matches
            if self._is_in_baseline(inputs[0]) and (early := [o for o in outputs if self.outputs_ns[o] <= until_ns])
        ]
        numbers = {len(match.outputs) for match in sample}
        # A sample that lacks some lines of the feed shows nothing about those.
        lines = self.service.feed.lines - len(self._baseline_lines - self._answered_lines) if self.service.feed else 1
        if len(numbers) != 1 or len(sample) < lines:
            return None
        # With a second topic, one dead letter may replace all outputs of an input.
        may_require_several = "," not in self.expectation.outputs and not any(duplicates_in(m, None) for m in sample)
        return numbers.pop() if numbers == {1} or may_require_several else None

    def _is_in_baseline(self, record: TopicRecord) -> bool:
        return len(self.stages) > BASELINE and self.stage_of(record) == BASELINE

    @cached_property
    def outputs(self) -> Mapping[TopicRecord, Sequence[TopicRecord]]:
        """The outputs of each input. An input to which the user's function gives no id is left out."""
        assigned: dict[TopicRecord, Sequence[TopicRecord]] = {}
        for match in self.matching.matches:
            assigned |= {match.inputs[0]: match.outputs} if len(match.inputs) == 1 else self._shared_out(match)
        return assigned

    def _shared_out(self, match: Match) -> dict[TopicRecord, Sequence[TopicRecord]]:
        """Divide the outputs of one identifier. The last input also gets the surplus."""
        inputs = sorted(match.inputs, key=self.rank or self.inputs_ns.__getitem__)
        outputs = sorted(match.outputs, key=self.rank or self.outputs_ns.__getitem__)
        lacking = set(blamed(inputs, self._deficits(match), self.stage_of))
        answered = [record for record in inputs if record not in lacking]
        assigned: dict[TopicRecord, Sequence[TopicRecord]] = dict.fromkeys(inputs, ())
        for index, record in enumerate(answered):
            assigned[record] = outputs[index : None if index == len(answered) - 1 else index + 1]
        return assigned

    def _deficits(self, match: Match) -> list[int]:
        """Return by how many the inputs of one identifier exceeded its outputs, at the end of each stage and now."""
        ends_ns = [*((stage.fed_ns, stage.drained_ns) for stage in self.stages), (inf, inf)]
        return [
            sum(self.inputs_ns[record] <= fed_ns for record in match.inputs)
            - sum(self.outputs_ns[record] <= drained_ns for record in match.outputs)
            for fed_ns, drained_ns in ends_ns
        ]

    @cached_property
    def only_counted(self) -> list[Match]:
        """The matches whose inputs cannot be told apart. Among unique inputs, equal ones are one input sent twice."""
        matches = self.matching.matches
        shared = [match for match in matches if len(match.inputs) > 1 and match.outputs]
        are_most_unique = 2 * sum(len(match.inputs) == 1 for match in matches) > len(self.inputs_ns)
        return [match for match in shared if not are_most_unique or len(set(map(exact, match.inputs))) > 1]

    @cached_property
    def may_hide_loss(self) -> bool:
        """True if inputs that cannot be told apart have had surplus outputs, other than the same number for all."""
        ratios = {len(match.outputs) / len(match.inputs) for match in self.only_counted}
        is_fan_out = not self.is_one_to_one and len(ratios) == 1 and min(ratios).is_integer()
        return not is_fan_out and any(map(self._has_had_surplus, self.only_counted))

    def _has_had_surplus(self, match: Match) -> bool:
        at_start, *later = self._deficits(match)
        # The inputs that a service has skipped at its start do not make up for a surplus.
        return min(later) < max(0, min(at_start, later[0])) if later else at_start < 0

    @cached_property
    def repeats(self) -> frozenset[TopicRecord]:
        """The outputs that repeat an earlier one."""
        matches = (match for match in self.matching.matches if len(match.outputs) > len(match.inputs))
        in_order = (Match(inputs, sorted(outputs, key=self.outputs_ns.__getitem__)) for inputs, outputs in matches)
        return frozenset(record for match in in_order for record in duplicates_in(match, self.per_input))

    @cached_property
    def unanswered(self) -> list[TopicRecord]:
        """The inputs that lack an output, whether or not they need one."""
        return [record for record, outputs in self.outputs.items() if len(outputs) < (self.per_input or 1)]

    @cached_property
    def lacking(self) -> list[TopicRecord]:
        """The unanswered inputs, except those from the start of the service and from the idle lines of the feed."""
        later = (record for record in self.unanswered if not self.is_from_start(record))
        return [record for record in later if self.line_of(record) not in self.idle_lines]

    def is_from_start(self, record: TopicRecord) -> bool:
        """Return whether an input came while the service was starting. `auto.offset.reset=latest` skips those."""
        return bool(self.stages) and self.inputs_ns[record] <= self.stages[START].fed_ns

    def line_of(self, record: TopicRecord) -> int | None:
        return self.service.feed.line_of(record) if self.service.feed else None

    @cached_property
    def idle_lines(self) -> frozenset[int]:
        """The lines of the feed that had no output before the first fault, and have had none since."""
        return self._baseline_lines & self.unanswered_lines.keys()

    @cached_property
    def unanswered_lines(self) -> Counter[int]:
        """How often each line of the feed was fed that has never had an output, although others have."""
        lines = map(self.line_of, self.unanswered if self._answered_lines else ())
        return Counter(line for line in lines if line is not None and line not in self._answered_lines)

    @cached_property
    def _baseline_lines(self) -> frozenset[int]:
        lines = map(self.line_of, filter(self._is_in_baseline, self.inputs_ns))
        return frozenset(line for line in lines if line is not None)

    @cached_property
    def _answered_lines(self) -> set[int | None]:
        return {self.line_of(record) for match in self.matching.matches if match.outputs for record in match.inputs}


def blamed(
    inputs: Sequence[TopicRecord], so_far: Sequence[int], stage_of: Callable[[TopicRecord], int]
) -> list[TopicRecord]:
    """Choose inputs to stand for findings that name none, given the number of findings at the end of each stage.

    Example: 2, 0, 1 and 3 outputs are missing after four stages. The first two were only late, so the last input of the
    third stage is chosen, and the last two of the fourth.
    """
    lasting = [max(0, number) for number in accumulate(reversed(so_far), min)][::-1]
    chosen: dict[TopicRecord, None] = {}
    for stage, (before, after) in enumerate(pairwise([0, *lasting])):
        if after > before:
            candidates = [record for record in inputs if stage_of(record) <= stage and record not in chosen]
            chosen |= dict.fromkeys(candidates[before - after :])
    return list(chosen)
