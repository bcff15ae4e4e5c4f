"""Compares what is in the outputs that name their inputs with what a service writes without a fault.

Most services compute an output from its input alone. The time before the first fault then shows what every later output
must look like (`is_steady`), and no second instance has to run. Any other service is compared with controls, field by
field. A field counts only if the controls agree on it, and the run agreed with them before its first fault. That leaves
out whatever depends on the clock, on chance, on the order of the inputs, or on a database that the instances share.
"""

import re
from collections import defaultdict
from collections.abc import Hashable, Iterator, Mapping, Sequence
from itertools import chain, pairwise
from typing import NamedTuple

from brokerdemo.common.plurals import listed, noun_for
from brokerdemo.testing.certify.ledger import Ledger
from brokerdemo.testing.certify.stages import Observed
from brokerdemo.testing.harness.programs.feed import FIRST_NUMBER
from brokerdemo.testing.judge.content import (
    Field,
    Shapes,
    broken_constants,
    changed_fields,
    fields,
    is_running_number,
    mask,
)
from brokerdemo.testing.judge.identifiers import is_binary
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.reference import Records

_NUMBER = re.compile(rb"-?\d{1,18}(\.\d+)?")
_LONG_VARINT = re.compile(rb"[\x80-\xff]{4,9}[\x01-\x7f]")
"""A number of Avro or Protobuf that is large enough to be a timestamp."""
type _Column = dict[TopicRecord, set[bytes]]
"""The contents of one field in the outputs of each input."""


def is_steady(run: Observed) -> bool:
    """Return whether each output equals one from before the first fault, apart from `{n}`, times and random ids."""
    ledger, baseline = run.ledger, set(run.all_inputs[: run.stages[0].fed])
    if not ledger.is_exact:
        shapes = [_shape(run, output, None) for output in ledger.outputs_ns]
        return set(shapes) == set(shapes[: run.stages[0].written])
    known_lines = set(map(ledger.line_of, baseline))
    expected: dict[Hashable, set[Hashable]] = {}
    baseline_first = sorted(ledger.outputs_by_input().items(), key=lambda item: item[0] not in baseline)
    for record, outputs in baseline_first:
        line = ledger.line_of(record)
        if line not in known_lines:
            return False
        for topic in {output.topic for output in outputs}:
            its_shapes = {_shape(run, output, run.index_of(record)) for output in outputs if output.topic == topic}
            if record in baseline:
                expected.setdefault((line, topic), its_shapes)
            # A dead letter that only a fault causes has nothing to be compared with.
            if expected.get((line, topic), its_shapes) != its_shapes:
                return False
    return True


def _shape(run: Observed, output: TopicRecord, index: int | None) -> Hashable:
    """Return an output without timestamps, random ids, and the number of the input that has this index in the feed."""
    topic, _, _, key, value, headers = run.identifiers.decoded(output)
    parts = (key, value, *(data for _, data in headers))
    return topic, *(data and _without_variables(data, index) for data in parts)


def _without_variables(data: bytes, index: int | None) -> bytes | None:
    number = None if index is None else FIRST_NUMBER + index
    if is_binary(data):
        if number is not None:
            for encoding in (_varint(number), _varint(2 * number), number.to_bytes(4)):  # Protobuf, Avro, an int32
                data = data.replace(encoding, b"{n}")
        data = _LONG_VARINT.sub(b"{time}", data)
    masked = mask(data) or b""
    return masked if number is None else masked.replace(b"%d" % number, b"{n}")


def _varint(number: int) -> bytes:
    """Return a number as Protobuf encodes it. Avro encodes twice the number in the same way."""
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + _varint(number >> 7)


class WrongResult(NamedTuple):
    """An output that differs from the control's."""

    source: TopicRecord
    """The input from which on the result is wrong."""
    description: str
    is_too_high: bool
    """True if it only has higher numbers, as a total does after a repeated input."""


class Contents:
    """The differences between a run and its controls. `ledger` has the whole run, and must be exact."""

    def __init__(self, run: Observed, ledger: Ledger, controls: Sequence[Records], *, was_restarted: bool) -> None:
        self.wrong: list[WrongResult] = []
        self.uncompared: list[str] = []
        """The parts of the outputs that vary without a fault, such as `the field ref in invoices`."""
        ledgers = [ledger, *map(ledger.with_outputs, controls)]
        for topic in run.options.service.output_topics:
            written, *clean = (_Outputs(run, each, topic) for each in ledgers)
            comparison = _TopicComparison(run, written, clean, was_restarted)
            self.wrong += comparison.wrong_results()
            if parts := comparison.uncompared_parts():
                self.uncompared.append(f"{listed(parts)} in {topic}")


class _Outputs:
    """What one instance has written to one topic, in readable form."""

    def __init__(self, run: Observed, ledger: Ledger, topic: str) -> None:
        self.by_input: dict[TopicRecord, list[TopicRecord]] = defaultdict(list)
        self.columns: dict[Field, _Column] = defaultdict(lambda: defaultdict(set))
        sources = {output: record for record, outputs in ledger.outputs_by_input().items() for output in outputs}
        for output in ledger.outputs_ns:  # in the order in which they were written
            if output.topic == topic and output in sources:
                readable = run.identifiers.readable(output)
                self.by_input[sources[output]].append(readable)
                for field, text in fields(readable):
                    self.columns[field][sources[output]].add(text)

    def sequences(self) -> dict[bytes | None, list[TopicRecord]]:
        """Return the inputs in the order of their first outputs, for each key. Unique keys share the sequence None."""
        by_key = defaultdict(list)
        for record, outputs in self.by_input.items():
            by_key[outputs[0].key].append(record)
        return by_key if len(by_key) < len(self.by_input) else {None: list(self.by_input)}


class _TopicComparison:
    def __init__(self, run: Observed, written: _Outputs, clean: Sequence[_Outputs], was_restarted: bool) -> None:
        self._run = run
        self._written = written
        self._clean = clean
        self._was_restarted = was_restarted
        self._baseline = set(run.all_inputs[: run.stages[0].fed])
        self._inputs = [record for record in written.by_input if all(record in each.by_input for each in clean)]
        self._shapes = Shapes(chain.from_iterable(clean[0].by_input.values()))
        # A total or a running number depends on the order of the inputs, but its highest value does not.
        is_reordered = any(each.sequences() != written.sequences() for each in clean)
        growing = {field for field in list(clean[0].columns) if self._grows(field)}
        self._running = {field for field in growing if self._is_running_number(field)}
        order_dependent = growing if is_reordered else self._running
        self._totals = {field for field in order_dependent if self._are_peaks_stable(field)}
        ignored = {field.label for field in order_dependent}
        self._stable = {
            field for field in list(clean[0].columns) if field.label not in ignored and self._is_stable(field)
        }

    def uncompared_parts(self) -> list[str]:
        compared = {field.label for field in self._stable | self._totals if field.mode != "present"}
        labels = {field.label for field in self._clean[0].columns if field.mode == "masked"} - compared
        names = sorted(label.removeprefix("field ") for label in labels if label.startswith("field "))
        parts = [f"the {noun_for(len(names), 'field')} {', '.join(names)}"] if names else []
        parts += sorted(f"the {label.strip()}" for label in labels if label.startswith(("key", "header")))
        if any(label.startswith("value") for label in labels):  # the words of a value that is not JSON have no names
            parts.append("part of the value")
        return parts

    def wrong_results(self) -> list[WrongResult]:
        return [*self._wrong_outputs(), *chain.from_iterable(map(self._wrong_totals, sorted(self._totals)))]

    # --- fields that each input determines

    def _is_stable(self, field: Field) -> bool:
        first, *others = (each.columns[field] for each in self._clean)
        if any(other[record] != first[record] for other in others for record in self._inputs):
            return False
        written = self._written.columns[field]
        return all(first[record] <= written[record] for record in self._inputs if record in self._baseline)

    def _wrong_outputs(self) -> Iterator[WrongResult]:
        """Yield each input that lacks a content of the control. Further copies and further fields are allowed."""
        clean = self._clean[0]
        for record in self._inputs:
            differing = {field for field in self._stable if self._differs(field, record)}
            if differing:
                written, expected = self._written.by_input[record][0], clean.by_input[record][0]
                changes = changed_fields(written, expected, differing)
                said = [
                    f"{_name(part, name)} {_text(content)} instead of {_text(clean_content)}"
                    for part, name, content, clean_content in changes
                ]
                is_too_high = bool(changes) and all(_is_higher(c.content, c.clean_content) for c in changes)
                yield WrongResult(record, f"{written} has {', '.join(said) or 'other contents'}", is_too_high)

    def _differs(self, field: Field, record: TopicRecord) -> bool:
        column = self._clean[0].columns[field]
        if column[record] <= self._written.columns[field][record]:
            return False
        outputs = self._written.by_input[record]
        contents = frozenset(chain.from_iterable(self._shapes.fields(output, {field}) for output in outputs))
        if column[record] <= {text for _, text in contents}:
            return False  # a random id was too short to be recognised at first
        if any(column[other] != column[record] for other in self._inputs):
            return True
        return any(broken_constants(contents, {field: constant}) for constant in column[record])

    # --- totals and running numbers

    def _is_running_number(self, field: Field) -> bool:
        """Return whether a field numbers the outputs, and is not the number of the input."""
        column = self._clean[0].columns[field]
        texts = set(chain.from_iterable(column.values()))
        return is_running_number(texts, len(self._clean[0].by_input)) and not self._repeats_input(field)

    def _repeats_input(self, field: Field) -> bool:
        column, index_of = self._clean[0].columns[field], self._run.index_of
        numbers = {record: b"%d" % (FIRST_NUMBER + (index_of(record) or 0)) for record in self._inputs}
        return all(number in text for record, number in numbers.items() for text in column[record])

    def _grows(self, field: Field) -> bool:
        """Return whether a field is a number that rises in the controls, and never falls within a key."""
        if field.mode != "exact" or self._repeats_input(field):
            return False
        has_risen = False
        for each in self._clean:
            numbers = _numbers(each.columns[field])
            for sequence in each.sequences().values():
                steps = [later - earlier for earlier, later in pairwise(numbers[r] for r in sequence if r in numbers)]
                if any(step < 0 for step in steps):
                    return False
                has_risen |= any(steps)
        return has_risen

    def _peaks(self, outputs: _Outputs, field: Field, stage: int) -> dict[bytes | None, float]:
        """Return the highest value of a field for each key, among the inputs up to the end of a stage."""
        fed, numbers = set(self._run.all_inputs[: self._run.stages[stage].fed]), _numbers(outputs.columns[field])
        return {
            key: max((numbers[record] for record in sequence if record in fed and record in numbers), default=0)
            for key, sequence in outputs.sequences().items()
        }

    def _are_peaks_stable(self, field: Field) -> bool:
        first, *others = self._clean
        has_same_inputs = all(each.by_input.keys() == self._written.by_input.keys() for each in self._clean)
        do_controls_agree = all(self._peaks(other, field, -1) == self._peaks(first, field, -1) for other in others)
        is_baseline_equal = self._peaks(self._written, field, 0) == self._peaks(first, field, 0)
        return has_same_inputs and do_controls_agree and is_baseline_equal

    def _wrong_totals(self, field: Field) -> Iterator[WrongResult]:
        """Yield each key that ends with another total, with an input of the stage since which it has differed."""
        stages = range(len(self._run.stages))
        written, clean = ([self._peaks(each, field, s) for s in stages] for each in (self._written, self._clean[0]))
        for key, expected in clean[-1].items():
            peak = written[-1].get(key, 0)
            # A running number skips some after a repeated input, and may begin anew with the process.
            is_renumbered = field in self._running and (peak > expected or self._was_restarted)
            if peak == expected or is_renumbered:
                continue
            stage = 1 + max(stage for stage in stages if written[stage].get(key, 0) == clean[stage][key])
            source = self._run.all_inputs[self._run.stages[stage].fed - 1]
            part, _, name = field.label.partition(" ")
            of_key = "" if key is None else f" of the key {_text(key)}"
            what = f"{_name(part, name)}{of_key} has reached {peak:.15g} instead of {expected:.15g}"
            yield WrongResult(source, what, peak > expected)


def _numbers(column: Mapping[TopicRecord, set[bytes]]) -> dict[TopicRecord, float]:
    """Return the highest number in the contents of each input. That of `INV-007` is 7."""
    numbers: dict[TopicRecord, float] = {}
    for record, texts in column.items():
        for text in texts:
            digits = text if _NUMBER.fullmatch(text) else re.sub(rb"^\D+", b"", text)
            if _NUMBER.fullmatch(digits):
                numbers[record] = max(float(digits), numbers.get(record, float(digits)))
    return numbers


def _is_higher(content: bytes | None, clean: bytes | None) -> bool:
    if content is None or clean is None:
        return False
    are_numbers = all(map(_NUMBER.fullmatch, (content, clean)))
    return are_numbers and float(content) > float(clean)


def _name(part: str, name: str) -> str:
    return f"the {part}" if part in ("key", "value") else f"the {part} {name}"


def _text(content: bytes | None) -> str:
    return "missing" if content is None else repr(content.decode(errors="backslashreplace")[:40])
