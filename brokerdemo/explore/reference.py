"""Compares the output records of a run with those of the clean (fault-free) runs.

Each output topic is compared by the first of these methods that applies:

1. by key and value, if all clean runs wrote the same records;
2. by the input record that caused each output, matched as for `certify --expect`;
3. by a word or field that the records of the clean runs share, such as a payment number;
4. by counting, if all clean runs wrote the same number of records.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from brokerdemo.judge.matching import Match, TopicRecord, match

Outputs = Mapping[str, Sequence[TopicRecord]]
"""The committed records of a run, by topic."""
BY_CONTENT = "by key and value"


@dataclass(slots=True)
class Difference:
    """How a run's output differs from the fault-free runs. Records are identified by their input where possible."""

    lost: list[TopicRecord] = field(default_factory=list)
    twice: list[TopicRecord] = field(default_factory=list)
    changed: int = 0
    """The number of records that no fault-free run wrote, in topics that are compared by key and value."""
    diverted: int = 0
    """The number of records in topics that the fault-free runs did not write to, such as a dead letter topic."""


class Reference:
    """The expected output, learned from the fault-free runs. `inputs` are the input records, the same in every run."""

    def __init__(self, inputs: Sequence[TopicRecord], samples: Sequence[Outputs], id_field: str | None = None) -> None:
        names = sorted({topic for sample in samples for topic, records in sample.items() if records})
        self._topics = {name: _Topic(inputs, [sample.get(name, ()) for sample in samples], id_field) for name in names}

    @property
    def methods(self) -> dict[str, str]:
        """The comparison method of each output topic, or an empty string if the topic cannot be compared."""
        return {name: topic.method for name, topic in self._topics.items()}

    def compare(self, outputs: Outputs) -> Difference:
        difference = Difference(diverted=sum(len(outputs[name]) for name in outputs.keys() - self._topics.keys()))
        for name, topic in self._topics.items():
            topic.compare(outputs.get(name, ()), difference)
        return difference


class _Topic:
    def __init__(
        self, inputs: Sequence[TopicRecord], samples: list[Sequence[TopicRecord]], id_field: str | None
    ) -> None:
        self._clean = clean = max(samples, key=len)
        self._id_field = id_field
        by_input = match(inputs, clean, id_field) if inputs else None
        if by_input is not None and by_input.only_counted:
            by_input = None
        self._input_of = {
            output: one.inputs[0]
            for one in (by_input.matches if by_input else ())
            if len(one.inputs) == 1
            for output in one.outputs
        }
        self._anchors: Sequence[TopicRecord] = inputs if by_input else clean
        if id_field is None and all(_contents(sample) == _contents(clean) for sample in samples):
            self.method = BY_CONTENT
        elif by_input is not None:
            self.method = by_input.method
        elif len({len(sample) for sample in samples}) > 1:
            self.method = ""
        else:
            self._clean = samples[-1] if clean is samples[0] else samples[0]
            matching = match(clean, self._clean, id_field)
            self.method = "only by counting" if matching.only_counted else matching.method
        self._samples = samples if by_input else [self._clean]

    def compare(self, records: Sequence[TopicRecord], difference: Difference) -> None:
        """Add the records that are missing from `records`, or duplicated in it, to `difference`."""
        if self.method == BY_CONTENT:
            self._compare_contents(records, difference)
        elif self.method:
            # One matching for all runs, so that a run with few records cannot lead it to another field.
            runs = [*self._samples, records]
            run_of = {id(record): number for number, run in enumerate(runs) for record in run}
            matching = match(self._anchors, [record for run in runs for record in run], self._id_field)
            for one in matching.matches:
                counts = Counter(run_of[id(record)] for record in one.outputs)
                *clean, actual = (counts[number] for number in range(len(runs)))
                difference.lost += _blamed(one, min(clean) - actual)
                difference.twice += _blamed(one, actual - max(clean))

    def _compare_contents(self, records: Sequence[TopicRecord], difference: Difference) -> None:
        clean, actual = _contents(self._clean), _contents(records)
        named: defaultdict[tuple[bytes | None, bytes | None], list[TopicRecord]] = defaultdict(list)
        for record in self._clean:
            named[record.key, record.value].append(self._input_of.get(record, record))
        for content, count in clean.items():
            difference.lost += named[content][actual[content] :]
            difference.twice += named[content][:1] * (actual[content] - count)
        difference.changed += sum(count for content, count in actual.items() if content not in clean)


def _blamed(one: Match, count: int) -> list[TopicRecord]:
    """Return the last `count` inputs of a match, repeating its first input if it has fewer than `count`."""
    return [one.inputs[max(0, len(one.inputs) - 1 - index)] for index in reversed(range(count))]


def _contents(records: Iterable[TopicRecord]) -> Counter[tuple[bytes | None, bytes | None]]:
    return Counter((record.key, record.value) for record in records)
