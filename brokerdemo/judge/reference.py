"""Compares the output topics of a run with those of the clean (fault-free) runs.

A method of comparison groups the records of a topic: by the input that caused them, by their content, or as the last
value of a key. The methods are tried from the strongest down, with a self-test: every clean run must pass, and must
fail once one record is removed from it. A topic for which no method passes the self-test is not judged.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache, partial
from itertools import compress, cycle, pairwise
from typing import NamedTuple

from brokerdemo.judge.content import (
    Field,
    Groups,
    Shapes,
    broken_constants,
    constant_fields,
    exact,
    fields,
    result_fields,
    stable_fields,
)
from brokerdemo.judge.matching import Match, Matcher, TopicRecord, match

Records = Sequence[TopicRecord]
Content = Callable[[TopicRecord], Hashable]
BY_CONTENT, BY_COUNTING, BY_CHECK = "by key and value", "only by counting", "only by --check"
BY_LAST_VALUE = "by the last value of each key"


@dataclass(slots=True)
class Difference:
    """How one topic differs from the clean runs. A record is named by its input where that is known."""

    topic: str
    is_counted: bool = False
    """True if the records cannot be told apart, so that only the number of missing ones is certain."""
    matches: list[Match] = field(default_factory=list)
    """The outputs of each input. An input that must have two outputs is listed twice in the `inputs` of its match."""
    missing: list[TopicRecord] = field(default_factory=list)
    twice: list[TopicRecord] = field(default_factory=list)
    unexpected: list[TopicRecord] = field(default_factory=list)
    """Additional records that no clean run wrote."""
    changed: list[tuple[TopicRecord, TopicRecord]] = field(default_factory=list)
    """Records with the wrong content, each with the record that the clean runs wrote instead."""
    compared: set[Field] = field(default_factory=set)
    """The fields by which the `changed` records were found to be wrong. They may differ in others too, such as ids."""
    has_wrong_results: bool = False
    """True if a record differs in more than the fields that are constant in the clean runs."""
    doubt: str = ""
    """Why the comparison proves nothing for this run."""
    may_depend_on_timing: bool = False
    """True if another clean run could show that the difference has nothing to do with the fault."""


@dataclass(frozen=True, slots=True)
class _Method:
    name: str
    groups: Callable[[Records], Groups]
    is_by_input: bool = False
    """True if each group is one input record."""
    is_counted: bool = False
    """True if a group holds different records, which are only counted."""


class _Group(NamedTuple):
    """One group of records, such as the outputs of one input, in a run and in the clean runs."""

    key: Hashable
    found: list[TopicRecord]
    required: list[TopicRecord]
    """One entry for each record that the group must have: its input if that is known, or else a clean run's record."""
    most: int
    """The largest number of records that the group has in a clean run."""


_NO_METHOD = _Method("", lambda _: {})


class Reference:
    """The expected records of one output topic.

    `inputs` are the input records, which are the same in every run. `samples` has the records that each clean run wrote
    to the topic. With `has_check`, outputs that cannot be matched to their inputs are left to the user's check. With
    `may_renumber`, a running number in the outputs, such as an invoice number from a database sequence, is ignored even
    if the clean runs agree on it. Raises `UnknownFieldError` for a wrong `id_field`.
    """

    def __init__(
        self,
        topic: str,
        inputs: Records,
        samples: Sequence[Records],
        id_field: str | None,
        *,
        has_check: bool,
        may_renumber: bool = False,
    ) -> None:
        self.topic = topic
        self._may_renumber = may_renumber
        self._inputs, self._samples, self._clean = inputs, samples, max(samples, key=len)
        self._is_reduced = len(self._clean) < len(inputs)
        """True if the topic has fewer records than there are inputs, as the output of a filter or an aggregate has."""
        self._id_field = id_field
        self._shapes = Shapes(record for sample in samples for record in sample)
        self._is_exact = id_field is None and _agree(map(_by_content, samples))
        self._compares_exactly = self._is_exact and not may_renumber
        lasts: list[Groups] = [{one.key: [one._replace(headers=())] for one in sample} for sample in samples]
        self._last_fields = stable_fields(lasts)
        self._has_last_values = all(one.key for one in self._clean) and _agree(map(self._last_values, samples))
        self._by_input = _by_identifier(inputs, self._clean, id_field)
        self._constants = {} if id_field else constant_fields(list(map(_by_content, samples)))
        for method in self._methods(only_by_input=has_check and bool(inputs)):
            self._method = method
            self._sample_groups, self._clean_groups = list(map(method.groups, samples)), method.groups(self._clean)
            self._result_fields = result_fields(self._sample_groups)
            results = partial(self._shapes.fields, only=self._result_fields)
            self._results = lru_cache(8 * len(self._clean))(results)
            self._clean_results = {result for one in self._clean for result in self._results(one)}
            if all(not self.compare(sample).missing and self._notices_a_loss(sample) for sample in samples):
                self.method = BY_CONTENT if self._is_exact and method.is_by_input else method.name
                return
        self._method = _NO_METHOD
        self.method = BY_CHECK if has_check and not self._do_samples_contradict else ""

    @property
    def size(self) -> int:
        """The number of records in the clean run that has the most."""
        return len(self._clean)

    @property
    def tied_inputs(self) -> set[TopicRecord] | None:
        """The inputs that have a record in this topic, or None if the records do not show their inputs."""
        return self._inputs_of(self._clean)

    @property
    def is_reduced(self) -> bool:
        """True if some input may have no record in this topic."""
        tied = self.tied_inputs
        return self._is_reduced or (tied is not None and len(tied) < len(self._inputs))

    @property
    def shows_duplicates(self) -> bool:
        return self._method is not _NO_METHOD and self._method.name != BY_LAST_VALUE

    def _inputs_of(self, records: Records) -> set[TopicRecord] | None:
        if self._by_input is None or not self._by_input.is_by_input:
            return None
        return {group for group in self._by_input.groups(records) if isinstance(group, TopicRecord)}

    @property
    def _do_samples_contradict(self) -> bool:
        """True if the clean runs disagree on which inputs have an output, in a way that batching cannot explain."""
        if not self._inputs:
            return False
        if self.is_reduced:  # the output of a batch may name only one of its inputs
            return self.tied_inputs is not None and not all(self._samples)
        return any(not sample or self._inputs_of(sample) != self.tied_inputs for sample in self._samples)

    def _methods(self, *, only_by_input: bool) -> Iterator[_Method]:
        """Yield the methods in order of their strength."""
        by_input = self._by_input
        if by_input and by_input.is_by_input:
            yield by_input
        if only_by_input and (by_input is None or self._is_reduced):
            return
        if self._is_exact:
            yield _Method(BY_CONTENT, _by_content)
        if by_input and not self._is_reduced:
            yield by_input
        by_masked_content, lasts = (
            partial(_by_content, content=self._shapes.masked),
            map(_last_of_each_key, self._samples),
        )
        # Compare by the last value of each key only if the clean runs agree on those values. A field in which they
        # differ cannot be ignored, because it may be the result itself, such as the sum of the last batch.
        may_be_aggregate = self._has_last_values and _agree(map(by_masked_content, lasts))
        is_filter = self._is_reduced and len(by_masked_content(self._clean)) == len(self._clean)
        if (may_be_aggregate or is_filter) and _agree(map(by_masked_content, self._samples)):
            yield _Method(f"{BY_CONTENT}, without timestamps and random ids", by_masked_content)
        if may_be_aggregate:
            yield _Method(BY_LAST_VALUE, self._last_values)
        if not self._is_reduced:
            other = next((sample for sample in self._samples if sample is not self._clean), self._clean)
            if by_shared := _by_identifier(self._clean, other, self._id_field):
                yield replace(by_shared, is_by_input=False)
            yield _Method(BY_COUNTING, lambda records: {None: list(records)}, is_counted=True)

    def _notices_a_loss(self, sample: Records) -> bool:
        """Return whether the current method notices it if one record and its copies are removed from a clean run."""
        if self._method.name == BY_LAST_VALUE:
            removals = [_by_content(sample)[exact(last)] for last in _last_of_each_key(sample)]
        else:
            groups = [(group, records) for group, records in self._method.groups(sample).items() if records]
            removals = []
            for group, records in groups[:1] + groups[-1:]:
                # The number of copies of an input's output may vary, as long as there is one.
                with_copies = self._method.is_by_input and group is not None
                removals.append(records if with_copies else records[:1])
        differences = (self.compare([one for one in sample if one not in lost]) for lost in removals[:20])
        return bool(removals) and all(one.missing or one.changed for one in differences)

    def compare(self, records: Records) -> Difference:
        """Return how the records of a run differ from those of the clean runs. Each checker states one property."""
        difference = Difference(self.topic, self._method.is_counted)
        if self._method is _NO_METHOD:
            return difference
        groups = list(self._groups(records))
        difference.matches = [
            Match(one.required, one.found) for one in groups if self._is_of_one_input(one.key, one.most)
        ]
        _check_nothing_is_missing(difference, groups)
        _check_nothing_is_repeated(difference, groups)
        _check_nothing_is_unexpected(difference, groups)
        self._check_results_are_right(difference, groups)
        self._check_last_values_are_right(difference, records)
        difference.has_wrong_results = bool(difference.changed)
        self._check_constants_are_kept(difference, groups)
        self._check_comparison_is_conclusive(difference)
        is_reduced_further = self._is_reduced and (difference.missing or difference.doubt)
        difference.may_depend_on_timing = bool(
            difference.changed or is_reduced_further or (difference.missing and difference.unexpected)
        )
        return difference

    def _groups(self, records: Records) -> Iterator[_Group]:
        actual = self._method.groups(records)
        for key in {key: None for groups in (*self._sample_groups, actual) for key in groups}:
            in_samples = [groups.get(key, []) for groups in self._sample_groups]
            required, counts = max(in_samples, key=len), set(map(len, in_samples))
            if isinstance(key, TopicRecord) and self._is_of_one_input(key, len(required)):
                required = [key] * (len(required) if len(counts) == 1 else 1)
            yield _Group(key, actual.get(key, []), required, max(counts))

    def _is_of_one_input(self, key: Hashable, clean_records: int) -> bool:
        return self._method.is_by_input and isinstance(key, TopicRecord) and clean_records > 0

    def _with_comparable_content(self, groups: Sequence[_Group]) -> Iterator[_Group]:
        """Yield the groups whose records must still be checked for wrong content.

        A group that was formed by content has the right content by definition, so it is left out. So is a group that
        lacks records, because it is already reported as missing.
        """
        for group in groups:
            is_tied = self._method.is_counted or (self._method.is_by_input and group.key is not None)
            if is_tied and self._clean_groups.get(group.key) and len(group.found) >= len(group.required):
                yield group

    def _check_results_are_right(self, difference: Difference, groups: Sequence[_Group]) -> None:
        """Check that each record has the results that the clean runs have computed for its input."""
        for group in self._with_comparable_content(groups):
            difference.changed += self._wrong_contents(group.key, group.found)
        difference.compared = set(self._result_fields)
        if self._compares_exactly:
            difference.compared |= {name for pair in difference.changed for one in pair for name, _ in fields(one)}

    def _check_constants_are_kept(self, difference: Difference, groups: Sequence[_Group]) -> None:
        """Check that a field which never varies in the clean runs has that value, except in surplus copies."""
        if difference.changed:
            return  # wrong results explain more
        constants, difference.compared = self._constants, set()
        for key, found, required, _ in self._with_comparable_content(groups):
            broken = [broken_constants(self._shapes.fields(one, constants), constants) for one in found]
            wrong = list(compress(found, broken))
            if len(found) - len(wrong) < len(required):
                difference.changed += [(record, self._clean_groups[key][0]) for record in wrong]
                difference.compared.update(*broken)

    def _check_comparison_is_conclusive(self, difference: Difference) -> None:
        """Set `difference.doubt` if the comparison may have missed a loss, or may have reported a false one.

        If records are only counted, one duplicate or unrelated record makes up for one lost record. If the program
        aggregates, missing and unexpected records together may only mean that it has batched its input differently.
        """
        method = self._method
        if method.is_counted and difference.twice and not self._are_distinct:
            difference.doubt = f"{self.topic} is only counted, so its duplicates could hide a loss"
        elif method.name == BY_COUNTING and len(self._clean) % (len(self._inputs) or 1) and not self._are_distinct:
            difference.doubt = f"{self.topic} is only counted, and has records for no input that could hide a loss"
        elif self._is_reduced and difference.missing and difference.unexpected:
            difference.doubt = f"{self.topic} has other records than in the clean runs, as if its input was regrouped"
            difference.missing, difference.matches = [], []

    @property
    def _are_distinct(self) -> bool:
        """True if the records of each group all differ in content, so that a duplicate cannot hide a lost record."""
        return all(len(self._needed(group, self._results)) == len(one) for group, one in self._clean_groups.items())

    def _needed(self, group: Hashable, content: Content) -> dict[Hashable, TopicRecord]:
        """Map each content that all clean runs wrote for a group, such as one input, to a record that has it."""
        common = set.intersection(*(set(map(content, groups.get(group, ()))) for groups in self._sample_groups))
        return {content(one): one for one in self._clean_groups[group] if content(one) in common}

    def _wrong_contents(self, group: Hashable, found: Records) -> list[tuple[TopicRecord, TopicRecord]]:
        """Return the records of a group whose content is wrong, each with the record that the clean runs have."""
        content = exact if self._compares_exactly else self._results
        written, needed = set(map(content, found)), self._needed(group, content)
        # With `--id-field`, the user allows the content to differ from the clean runs. The group is then wrong only if
        # it has nothing but known contents and lacks one of them, such as line 1 of an order twice and no line 2.
        if self._id_field and not written <= needed.keys():
            return []
        wrong = [one for one in found if content(one) not in needed] or [found[-1]]
        if lacking := [one for key, one in needed.items() if key not in written]:
            return list(zip(cycle(wrong), lacking, strict=False))
        # All needed records are there, so only duplicates are left to check. A duplicate may carry a result that the
        # clean runs have for another input, such as a later running total. A result that no clean run has at all shows
        # that an input was applied twice.
        return [(one, self._clean_groups[group][0]) for one in found if not self._results(one) <= self._clean_results]

    def _last_content(self, record: TopicRecord) -> Hashable:
        return record.key, record.value is None, self._shapes.fields(record, self._last_fields)

    def _last_values(self, records: Records) -> Groups:
        return {self._last_content(last): [last] for last in _last_of_each_key(records)}

    def _check_last_values_are_right(self, difference: Difference, records: Records) -> None:
        """Check that each key of an aggregate ends with the value that it has in the clean runs."""
        ignores_fields = self._method.is_by_input and (self._id_field or self._may_renumber)
        if not self._has_last_values or difference.changed or ignores_fields:
            return
        expected = {record.key: record for record in self._clean}
        if not (self._is_reduced or len(expected) < len(self._clean) or self._method.name == BY_LAST_VALUE):
            return
        # If the method also compares the individual records, a key may end with any value that the clean runs wrote for
        # it, because that only means that the records came in a different order.
        allowed = set(map(self._last_content, expected.values() if self._method.name == BY_LAST_VALUE else self._clean))
        # If the records are only counted, the right final value of the key must also occur somewhere in this run.
        if self._method.is_counted and not difference.missing:
            written = set(map(self._last_content, records))
            done = {key for key, last in expected.items() if self._last_content(last) in written}
            allowed = {self._last_content(one) for one in self._clean if one.key in done}
        wrong = [
            last
            for group, (last,) in self._last_values(records).items()
            if group not in allowed and last.key in expected
        ]
        if self._method.is_by_input:
            wrong = [last for last in wrong if last not in difference.unexpected]
        else:
            # Other records of these keys are intermediate values of the aggregate.
            keys = {last.key for last in wrong}
            difference.missing = [one for one in difference.missing if one.key not in keys]
            if wrong or not difference.missing:
                difference.unexpected = [one for one in difference.unexpected if one.key not in expected]
        difference.changed = [(last, expected[last.key]) for last in wrong]
        difference.compared = self._last_fields

    def reordered(self, records: Records) -> list[tuple[TopicRecord, TopicRecord]]:
        """Return the pairs of records with the same key whose outputs were written in the wrong order.

        In each pair, the first record was written first but should have come second. Duplicates are ignored: only the
        first copy of an output counts.
        """
        return [
            pair
            for sequence in self._sequences(records)
            for pair in pairwise(sequence)
            if pair[0].offset > pair[1].offset
        ]

    @property
    def shows_order(self) -> bool:
        """True if the order can be checked: some key has several records, and the clean runs agree on their order."""
        if self._method.name == BY_LAST_VALUE:
            return True
        is_stable = self._method.is_by_input or not any(map(self.reordered, self._samples))
        return is_stable and any(len(sequence) > 1 for sequence in self._sequences(self._clean))

    def _sequences(self, records: Records) -> Iterable[list[TopicRecord]]:
        """Split the outputs in `records` into the sequences within which a program must preserve the order.

        Kafka orders records only within a partition. So there is one sequence for each combination of key, source
        partition and output partition. A sequence is in the order of the outputs, but it holds the input that caused
        each output, or the same record of a clean run if the input is not known. Its offsets therefore ascend if the
        order was preserved.

        For example, the inputs with the key `a` have the offsets 3, 5 and 8. If the program wrote the output for 8
        before the output for 5, their sequence has the offsets 3, 8, 5. Only the first copy of each output counts.
        """
        if self._method is _NO_METHOD or self._method.name == BY_LAST_VALUE:
            return ()
        clean, sequences = self._clean_groups, defaultdict(list)
        firsts = [
            (copies[0], group) for group, copies in self._method.groups(records).items() if clean.get(group) and copies
        ]
        for first, group in sorted(firsts, key=lambda pair: pair[0].offset):
            origin = group if self._method.is_by_input and isinstance(group, TopicRecord) else clean[group][0]
            sequences[origin.topic, origin.key, origin.partition, first.partition].append(origin)
        return sequences.values()

    def divert(self, difference: Difference, records: Records) -> list[TopicRecord]:
        """Remove from `difference.missing` the records that the program has written to another topic instead.

        For example, a program may send a record to a dead-letter topic after the broker has rejected it. `records` are
        the surplus records of that other topic. Return those of them that replace a missing record.
        """
        matching = match(self._inputs if difference.matches else self._clean, records)
        if matching.only_counted and len(records) >= len(difference.missing):
            difference.doubt = f"the records in {records[0].topic} cannot be tied to those missing from {self.topic}"
        elif matching.only_counted:
            return []
        accepted = []
        for names, copies in matching.matches:
            for name, copy in zip([one for one in difference.missing if one in names], copies, strict=False):
                difference.missing.remove(name)
                next((one.inputs for one in difference.matches if name in one.inputs), [name]).remove(name)
                accepted.append(copy)
        return accepted


def _check_nothing_is_missing(difference: Difference, groups: Sequence[_Group]) -> None:
    """Check that each group has all of its required records."""
    difference.missing = [name for group in groups for name in group.required[len(group.found) :]]


def _check_nothing_is_repeated(difference: Difference, groups: Sequence[_Group]) -> None:
    """Check that no group has more records than in a clean run."""
    difference.twice = [name for group in groups for name in group.required[:1] * (len(group.found) - group.most)]


def _check_nothing_is_unexpected(difference: Difference, groups: Sequence[_Group]) -> None:
    """Check that each record belongs to a group that a clean run has."""
    difference.unexpected = [record for group in groups if not group.required for record in group.found]


def _by_identifier(anchors: Records, outputs: Records, id_field: str | None) -> _Method | None:
    """Return the method that groups outputs by an identifier that they share with `anchors`, if there is one."""
    matcher = Matcher(id_field)
    if not anchors or not outputs or (matching := matcher.match(anchors, outputs)).only_counted:
        return None
    matcher.settle()

    def groups(records: Records) -> Groups:
        matched: dict[Hashable, list[TopicRecord]]
        matched = {one.inputs[0]: one.outputs for one in matcher.match(anchors, records).matches if one.outputs}
        known = {record for group in matched.values() for record in group}
        return matched | {None: [record for record in records if record not in known]}

    is_unique = all(len(one.inputs) == 1 for one in matching.matches if one.outputs)
    return _Method(matching.method, groups, is_by_input=is_unique, is_counted=not is_unique)


def _by_content(records: Records, content: Content = exact) -> Groups:
    groups: defaultdict[Hashable, list[TopicRecord]] = defaultdict(list)
    for record in records:
        groups[content(record)].append(record)
    return dict(groups)


def _last_of_each_key(records: Records) -> Records:
    return list({record.key: record for record in records}.values())


def _agree(samples: Iterable[Groups]) -> bool:
    first, *others = (Counter({group: len(records) for group, records in groups.items()}) for groups in samples)
    return all(other == first for other in others)
