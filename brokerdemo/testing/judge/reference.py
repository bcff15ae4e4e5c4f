"""Compares the output topics of a run with those of the clean (fault-free) runs.

A method of comparison groups the records of a topic: by the input that caused them, by their content, or as the last
value of a key. The methods are tried from the strongest down, with a self-test: every clean run must pass, and must
fail once one record is removed from it. A topic for which no method passes the self-test is not judged.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Container, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache, partial
from itertools import chain, compress, cycle, islice, pairwise
from typing import NamedTuple

from brokerdemo.common.plurals import noun_for
from brokerdemo.testing.judge.content import (
    Field,
    Groups,
    Shapes,
    broken_constants,
    constant_fields,
    disputed_fields,
    exact,
    fields,
    result_fields,
    stable_fields,
)
from brokerdemo.testing.judge.matching import Matcher, TopicRecord
from brokerdemo.testing.judge.totals import Totals

type Records = Sequence[TopicRecord]
type Content = Callable[[TopicRecord], Hashable]
BY_CONTENT, BY_COUNTING, BY_CHECK = "by key and value", "only by counting", "only by --check"
BY_LAST_VALUE = "by the last value of each key"


class WrongContent(NamedTuple):
    written: TopicRecord
    in_clean_runs: TopicRecord


class Reordering(NamedTuple):
    too_soon: TopicRecord
    overtaken: TopicRecord


@dataclass(slots=True)
class Difference:
    """How one topic differs from the clean runs. A record is named by its input where that is known."""

    topic: str
    is_counted: bool = False
    """True if the records cannot be told apart, so that only the number of missing ones is certain."""
    outputs: dict[TopicRecord, list[TopicRecord]] = field(default_factory=dict)
    """The outputs of each input that has any in a clean run. Empty if the outputs do not name their inputs."""
    missing: list[TopicRecord] = field(default_factory=list)
    twice: list[TopicRecord] = field(default_factory=list)
    surplus: list[TopicRecord] = field(default_factory=list)
    """For each item of `twice`, the output that is one too many."""
    unexpected: list[TopicRecord] = field(default_factory=list)
    """Additional records that no clean run wrote."""
    changed: list[WrongContent] = field(default_factory=list)
    compared: set[Field] = field(default_factory=set)
    """The fields by which the `changed` records were found to be wrong. They may differ in others too, such as ids."""
    since: dict[TopicRecord, TopicRecord] = field(default_factory=dict)
    """For a `changed` record that is the peak of a total, the output from which on that total has differed."""
    is_result: bool = False
    """True if a record differs in more than the fields that are constant in the clean runs."""
    doubt: str = ""
    """Why the comparison proves nothing for this run."""
    may_depend_on_timing: bool = False
    """True if another clean run could show that the difference has nothing to do with the fault."""

    @property
    def is_wrong(self) -> bool:
        return bool(self.missing or self.changed)


@dataclass(frozen=True, slots=True)
class _Method:
    """A way to group the records of a topic, so that the same group can be found in every run."""

    name: str
    groups: Callable[[Records], Groups]
    is_by_input: bool = False
    """True if each group is one input record."""
    is_counted: bool = False
    """True if a group holds different records, which are only counted."""


class _Group(NamedTuple):
    """One group of records, such as the outputs of one input, in a run and in the clean runs."""

    key: Hashable
    actual: list[TopicRecord]
    required: list[TopicRecord]
    """One entry for each record that the group must have: its input if that is known, or else a clean run's record."""
    most: int
    """The largest number of records that the group has in a clean run."""


class _Known(NamedTuple):
    """What is known of the one run that a reference is made for."""

    by_input: _Method
    witness: Records
    keeps_numbers: bool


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
        known: _Known | None = None,
    ) -> None:
        assert samples, "a reference needs a clean run"
        self.topic = topic
        self.inputs = inputs
        self._known = known
        self._samples = samples
        self._id_field = id_field
        self._may_renumber = may_renumber
        self._clean = max(samples, key=len)
        """The clean run with the most records. Its records stand for the expected ones in reports."""
        self._is_reduced = len(self._clean) < len(inputs)
        """True if the topic has fewer records than there are inputs, as the output of a filter or an aggregate has."""
        self._shapes = Shapes(record for sample in samples for record in sample)
        self._is_exact = id_field is None and _agree(map(_by_content, samples))
        """True if all clean runs wrote the same keys and values, and the user has not named an identifier."""
        self._compares_exactly = self._is_exact and not may_renumber
        self._last_fields = stable_fields(list(map(_last_records_by_key, samples)))
        """The fields in which the clean runs agree on the last record of every key."""
        self._has_last_values = all(record.key for record in self._clean) and _agree(map(self._last_values, samples))
        """True if every record has a key, and each key ends with the same `_last_fields` in all clean runs."""
        self._by_input = known.by_input if known else _by_identifier(inputs, self._clean, id_field)
        """The method that ties outputs to inputs, or None if they share no identifier."""
        # With `--id-field`, the user allows the content to differ from the clean runs, so no field must stay constant.
        self._constants = {} if id_field else constant_fields(list(map(_by_content, samples)))
        self.method = self._choose_method(has_check)
        """The description of the comparison for the user, or an empty string if the topic cannot be judged."""

    @classmethod
    def by_sources(
        cls,
        topic: str,
        sources: Mapping[TopicRecord, Records],
        samples: Sequence[Records],
        witness: Records,
        *,
        keeps_numbers: bool,
    ) -> Reference:
        """Return the reference for the contents of one run, given the inputs of each output of all runs.

        `witness` is what that run wrote before its first fault. A field in which that differs from the samples is not
        compared, because it depends on the clock, on chance, or on a database that the instances share.
        """

        def groups(records: Records) -> Groups:
            by_input: defaultdict[Hashable, list[TopicRecord]] = defaultdict(list)
            for record in records:
                for source in sources[record]:
                    by_input[source].append(record)
            return dict(by_input)

        common = set.intersection(*(set(groups(sample)) for sample in samples))
        samples = [[record for record in sample if common.issuperset(sources[record])] for sample in samples]
        known = _Known(_Method("by their inputs", groups, is_by_input=True), witness, keeps_numbers)
        return cls(topic, [], samples, None, has_check=False, may_renumber=True, known=known)

    def _choose_method(self, has_check: bool) -> str:
        """Adopt the strongest method that passes the self-test, and return its description."""
        for method in self._methods(has_check):
            self._adopt(method)
            if self._known or all(map(self._passes_self_test, self._samples)):
                # If the clean runs are identical, the identifier only names the records, and the contents are checked.
                return BY_CONTENT if self._is_exact and method.is_by_input else method.name
        self._method = _NO_METHOD
        return BY_CHECK if has_check and not self._do_samples_contradict else ""

    def _passes_self_test(self, sample: Records) -> bool:
        return not self.compare(sample).missing and self._notices_a_loss(sample)

    def _adopt(self, method: _Method) -> None:
        """Make `compare` use a method, and group the clean runs with it."""
        self._method = method
        self._sample_groups = list(map(method.groups, self._samples))
        self._clean_groups = method.groups(self._clean)
        witness = self._known.witness if self._known else ()
        self._disputed = disputed_fields(method.groups(witness), self._clean_groups) if witness else set()
        self._result_fields = result_fields(self._sample_groups) - self._disputed
        self._totals = Totals(
            # With `--id-field`, the user allows the content to differ from the clean runs.
            list(zip(self._samples, self._sample_groups, strict=True))
            if method.is_by_input and not self._id_field
            else [((), {})],
            (witness, method.groups(witness) if witness else {}),
            keeps_numbers=bool(self._known and self._known.keeps_numbers),
        )
        # The checks need the fields of each record several times. The cache holds the records of about eight runs.
        self._results = lru_cache(8 * len(self._clean))(partial(self._shapes.fields, only=self._result_fields))
        """Returns the result fields of a record, with their contents."""
        self._clean_results = {result for record in self._clean for result in self._results(record)}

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
        # The number of records alone can mislead: of twelve inputs, six may have two outputs each, and the others none.
        return self._is_reduced or (tied is not None and len(tied) < len(self.inputs))

    @property
    def uncompared_parts(self) -> list[str]:
        """The parts of the records that vary without a fault, such as `the field ref`."""
        compared = (stable_fields(self._sample_groups) - self._disputed) | self._totals.compared
        labels = {name.label for record in self._clean for name, _ in fields(record) if name.mode == "masked"}
        labels -= {name.label for name in compared if name.mode != "present"}
        names = sorted(label.removeprefix("field ") for label in labels if label.startswith("field "))
        parts = [f"the {noun_for(len(names), 'field')} {', '.join(names)}"] if names else []
        parts += sorted(f"the {label.strip()}" for label in labels if label.startswith(("key", "header")))
        # The words of a value that is not JSON have no names.
        return parts + ["part of the value"] * any(label.startswith("value") for label in labels)

    @property
    def tells_outputs_apart(self) -> bool:
        """False if some records look alike and are only counted, so that a duplicate and a loss can hide each other."""
        if self._method.is_counted:
            return self._are_distinct
        # Equal records may belong to different inputs.
        return self._method.is_by_input or not self.inputs or all(len(each) < 2 for each in self._clean_groups.values())

    @property
    def shows_duplicates(self) -> bool:
        """True if the comparison notices a record that was written twice."""
        # `BY_LAST_VALUE` sees only the last record of each key, which a second copy does not change.
        return self._method is not _NO_METHOD and self._method.name != BY_LAST_VALUE

    def _inputs_of(self, records: Records) -> set[TopicRecord] | None:
        """Return the inputs that these outputs belong to, or None if no identifier names single inputs."""
        if self._by_input is None or not self._by_input.is_by_input:
            return None
        return {group for group in self._by_input.groups(records) if isinstance(group, TopicRecord)}

    @property
    def _do_samples_contradict(self) -> bool:
        """True if the clean runs disagree on which inputs have an output, in a way that batching cannot explain.

        Example: one clean run wrote twelve invoices, and another wrote eleven or none. A check cannot make up for that.
        """
        # A plain producer has no inputs to disagree on.
        if not self.inputs:
            return False
        has_empty_run = not all(self._samples)
        if self.is_reduced:  # the output of a batch may name only one of its inputs, and any one
            # So only a run without any output contradicts the others, and only if their outputs name inputs at all.
            return self.tied_inputs is not None and has_empty_run
        return has_empty_run or any(self._inputs_of(sample) != self.tied_inputs for sample in self._samples)

    def _methods(self, has_check: bool) -> Iterator[_Method]:
        """Yield the methods that suit the clean runs, in order of their strength."""
        by_input = self._by_input
        # Each output names one input, as an invoice does with its order number.
        if by_input and by_input.is_by_input:
            yield by_input
        # Outputs that are not tied to their inputs, such as the sums of batches, are left to the user's check.
        are_untied = bool(self.inputs) and (by_input is None or self._is_reduced)
        if has_check and are_untied:
            return
        # All clean runs wrote the same records.
        if self._is_exact:
            yield _Method(BY_CONTENT, _by_content)
        # Several inputs share the identifier, such as a customer's key, and their outputs are counted.
        # That does not suit an aggregate, whose number of updates for a key can differ from run to run.
        if by_input and not self._is_reduced:
            yield by_input
        yield from self._methods_for_filters_and_aggregates()
        if not self._is_reduced:
            # The outputs share an identifier with those of another clean run, as those of a plain producer may.
            # If there is only one clean run, it is matched with itself.
            other = next((sample for sample in self._samples if sample is not self._clean), self._clean)
            if by_shared := _by_identifier(self._clean, other, self._id_field):
                yield replace(by_shared, is_by_input=False)
            yield _Method(BY_COUNTING, lambda records: {None: list(records)}, is_counted=True)

    def _methods_for_filters_and_aggregates(self) -> Iterator[_Method]:
        """Yield the methods for records that differ in timestamps, or whose number depends on the batches."""
        by_masked_content = partial(_by_content, content=self._shapes.masked)
        # Compare by the last value of each key only if the clean runs agree on those values. A field in which they
        # differ cannot be ignored, because it may be the result itself, such as the sum of the last batch.
        last_records = map(_last_of_each_key, self._samples)
        may_be_aggregate = self._has_last_values and _agree(map(by_masked_content, last_records))
        # A filter writes fewer records than it reads, and they must still differ from each other when masked.
        is_filter = self._is_reduced and len(by_masked_content(self._clean)) == len(self._clean)
        # Example: every clean run writes the events x, y and z, each with the current time.
        if (may_be_aggregate or is_filter) and _agree(map(by_masked_content, self._samples)):
            yield _Method(f"{BY_CONTENT}, without timestamps and random ids", by_masked_content)
        # Example: for one key, a clean run writes the counts 3 and 6, and another only 6.
        if may_be_aggregate:
            yield _Method(BY_LAST_VALUE, self._last_values)

    def _notices_a_loss(self, sample: Records) -> bool:
        """Return whether the current method notices it if one record and its copies are removed from a clean run."""
        # Each trial compares a whole run, and `BY_LAST_VALUE` has a trial for every key, so their number is limited.
        losses = list(islice(self._trial_losses(sample), 20))
        differences = (self.compare([record for record in sample if record not in lost]) for lost in losses)
        # An empty clean run has nothing to lose, and so proves nothing. If a key of an aggregate loses its last record,
        # it ends with an earlier value, which is reported as changed and not as missing.
        return bool(losses) and all(difference.missing or difference.changed for difference in differences)

    def _trial_losses(self, sample: Records) -> Iterator[Records]:
        """Yield the records to remove from a clean run in each trial of the self-test.

        With `BY_LAST_VALUE`, each key loses its last record and all copies of it. With any other method, one trial
        removes from the first group, and one from the last.
        """
        if self._method.name == BY_LAST_VALUE:
            copies = _by_content(sample)
            yield from (copies[exact(last)] for last in _last_of_each_key(sample))
            return
        # `_by_identifier` always has the group None, for the records without a known identifier, even if it is empty.
        groups = [(key, records) for key, records in self._method.groups(sample).items() if records]
        for key, records in groups[:1] + groups[-1:]:
            # The number of copies of an input's output may vary, as long as there is one.
            is_of_an_input = self._method.is_by_input and key is not None
            yield records if is_of_an_input else records[:1]

    def compare(self, records: Records) -> Difference:
        """Return how the records of a run differ from those of the clean runs. Each checker states one property."""
        difference = Difference(self.topic, self._method.is_counted)
        if self._method is _NO_METHOD:
            return difference
        groups = list(self._groups(records))
        tied = (group for group in groups if self._is_of_one_input(group.key, group.most))
        difference.outputs = {group.required[0]: group.actual for group in tied}
        _check_nothing_is_missing(difference, groups)
        _check_nothing_is_repeated(difference, groups)
        _check_nothing_is_unexpected(difference, groups)
        self._check_results_are_right(difference, groups, records)
        self._check_last_values_are_right(difference, records)
        difference.is_result = bool(difference.changed)
        self._check_constants_are_kept(difference, groups)
        self._check_comparison_is_conclusive(difference)
        difference.may_depend_on_timing = self._may_depend_on_timing(difference)
        return difference

    def _may_depend_on_timing(self, difference: Difference) -> bool:
        """Return whether a run without a fault could differ in the same way, so that another clean run is needed."""
        if difference.changed:
            return True  # the clean runs may have agreed on a field by chance, such as a lag
        if difference.missing and difference.unexpected:
            return True  # one record has replaced another
        # A filter or an aggregate may write fewer records for other batches of the same input.
        return self._is_reduced and bool(difference.missing or difference.doubt)

    def _groups(self, records: Records) -> Iterator[_Group]:
        """Yield each group that this run or a clean run has, with the records that it has and those that it needs."""
        actual = self._method.groups(records)
        for key in dict.fromkeys(chain(*self._sample_groups, actual)):
            in_samples = [groups.get(key, []) for groups in self._sample_groups]
            required = max(in_samples, key=len)
            most = len(required)
            if isinstance(key, TopicRecord) and self._is_of_one_input(key, most):
                # An input needs two outputs if it had two in every clean run. If it had two in only one of them, the
                # second was a duplicate.
                is_number_fixed = all(len(in_run) == most for in_run in in_samples)
                required = [key] * (most if is_number_fixed else 1)
            assert len(required) <= most, "no record can be both missing and repeated"
            yield _Group(key, actual.get(key, []), required, most)

    def _is_of_one_input(self, key: Hashable, clean_records: int) -> bool:
        """Return whether a group holds the outputs of a single input, and that input had outputs in a clean run."""
        return self._method.is_by_input and isinstance(key, TopicRecord) and clean_records > 0

    def _with_comparable_content(self, groups: Sequence[_Group]) -> Iterator[_Group]:
        """Yield the groups whose records must still be checked for wrong content.

        A group that was formed by content has the right content by definition, so it is left out. So is a group that
        lacks records, because it is already reported as missing.
        """
        for group in groups:
            # The group None of a method by input holds the records that name no input. A group that the clean run
            # lacks has no content to compare with.
            is_tied = self._method.is_counted or (self._method.is_by_input and group.key is not None)
            if is_tied and self._clean_groups.get(group.key) and len(group.actual) >= len(group.required):
                yield group

    def _check_results_are_right(self, difference: Difference, groups: Sequence[_Group], records: Records) -> None:
        """Check that each record has the results that the clean runs have computed for its input.

        If the run has taken its inputs in another order, a running total only has to reach the same peak.
        """
        is_reordered, peaks = self._totals.compare(records, {group.key: group.actual for group in groups})
        ignored = self._totals.labels if is_reordered else set()
        for group in self._with_comparable_content(groups):
            difference.changed += self._wrong_contents(group.key, group.actual, ignored)
        difference.compared = {name for name in self._result_fields if name.label not in ignored}
        if self._compares_exactly:  # then any field of the records may be the one that differs
            difference.compared |= {name for record in chain(*difference.changed) for name, _ in fields(record)}
        if peaks and not difference.changed:
            difference.changed = [WrongContent(peak.written, peak.in_clean_runs) for peak in peaks]
            difference.compared = {peak.field for peak in peaks}
            difference.since = {peak.written: peak.since for peak in peaks}

    def _check_constants_are_kept(self, difference: Difference, groups: Sequence[_Group]) -> None:
        """Check that a field which never varies in the clean runs has that value, except in surplus copies."""
        if difference.changed:
            return  # wrong results explain more
        constants = {name: text for name, text in self._constants.items() if name not in self._disputed}
        difference.compared = set()
        for key, actual, required, _ in self._with_comparable_content(groups):
            broken = [broken_constants(self._shapes.fields(record, constants), constants) for record in actual]
            wrong = list(compress(actual, broken))
            has_enough_right_ones = len(actual) - len(wrong) >= len(required)
            if not has_enough_right_ones:
                difference.changed += [WrongContent(record, self._clean_groups[key][0]) for record in wrong]
                difference.compared.update(*broken)

    def _check_comparison_is_conclusive(self, difference: Difference) -> None:
        """Set `difference.doubt` if the comparison may have missed a loss, or may have reported a false one.

        If records are only counted, one duplicate or unrelated record makes up for one lost record. If the program
        aggregates, missing and unexpected records together may only mean that it has batched its input differently.
        """
        method = self._method
        # Example: twelve inputs have 25 outputs, so at least one output belongs to no input.
        has_unrelated_records = bool(self.inputs) and len(self._clean) % len(self.inputs) != 0
        if difference.twice and not self.tells_outputs_apart:
            difference.doubt = f"{self.topic} is only counted, so its surplus outputs may hide a loss"
        elif method.name == BY_COUNTING and has_unrelated_records and not self._are_distinct:
            difference.doubt = f"{self.topic} is only counted, and has records for no input that could hide a loss"
        elif self._is_reduced and difference.missing and difference.unexpected:
            difference.doubt = f"{self.topic} has other records than in the clean runs, as if its input was regrouped"
            difference.missing, difference.outputs = [], {}

    @property
    def _are_distinct(self) -> bool:
        """True if the records of each group all differ in content, so that a duplicate cannot hide a lost record."""
        groups = self._clean_groups
        return all(len(self._needed(key, self._results)) == len(records) for key, records in groups.items())

    def _needed(self, group: Hashable, content: Content) -> dict[Hashable, TopicRecord]:
        """Map each content that all clean runs wrote for a group, such as one input, to a record that has it."""
        common = set.intersection(*(set(map(content, groups.get(group, ()))) for groups in self._sample_groups))
        return {content(record): record for record in self._clean_groups[group] if content(record) in common}

    def _wrong_contents(self, group: Hashable, actual: Records, ignored: set[str]) -> list[WrongContent]:
        """Return the records of a group whose content is wrong, each with the record that the clean runs have."""

        def results(record: TopicRecord) -> frozenset[tuple[Field, bytes]]:
            every = self._results(record)
            return frozenset(result for result in every if result[0].label not in ignored) if ignored else every

        content: Content = exact if self._compares_exactly and not ignored else results
        written, needed = set(map(content, actual)), self._needed(group, content)
        # With `--id-field`, the user allows the content to differ from the clean runs. The group is then wrong only if
        # it has nothing but known contents and lacks one of them, such as line 1 of an order twice and no line 2.
        if self._id_field and not written <= needed.keys():
            return []
        if lacking := [record for key, record in needed.items() if key not in written]:
            wrong = [record for record in actual if content(record) not in needed]
            if not wrong:  # a copy has taken the place of the lacking record: `reserved` twice, and no `billed`
                wrong = [actual[-1]]
            return list(map(WrongContent, cycle(wrong), lacking))
        # All needed records are there, so only duplicates are left to check. A duplicate may carry a result that the
        # clean runs have for another input, such as a later running total. A result that no clean run has at all shows
        # that an input was applied twice.
        return [
            WrongContent(record, self._clean_groups[group][0])
            for record in actual
            if not results(record) <= self._clean_results
        ]

    def _last_content(self, record: TopicRecord) -> Hashable:
        """Return what is compared in the last record of a key: whether it is a tombstone, and the stable fields."""
        return record.key, record.value is None, self._shapes.fields(record, self._last_fields)

    def _last_values(self, records: Records) -> Groups:
        """Return one group for each key, which has its last record and is identified by that record's content."""
        return {self._last_content(last): [last] for last in _last_of_each_key(records)}

    def _check_last_values_are_right(self, difference: Difference, records: Records) -> None:
        """Check that each key of an aggregate ends with the value that it has in the clean runs.

        Example: a running total begins again at 0 after a restart. Every order has its output, but the customer's last
        total is too low.
        """
        if difference.changed or not self._are_last_values_comparable:
            return
        expected = {record.key: record for record in self._clean}  # the last record of each key
        allowed = self._allowed_last_contents(records)
        wrong = [
            last
            for last in _last_of_each_key(records)
            # A key that the clean run lacks has no value to compare with.
            if last.key in expected and self._last_content(last) not in allowed
        ]
        if self._method.is_by_input:
            wrong = [last for last in wrong if last not in difference.unexpected]  # these are already reported
        else:
            _drop_intermediate_values(difference, {last.key for last in wrong}, expected.keys())
        difference.changed = [WrongContent(last, expected[last.key]) for last in wrong]
        difference.compared = self._last_fields

    @property
    def _are_last_values_comparable(self) -> bool:
        """True if the topic may be an aggregate, and the user has not allowed its contents to differ."""
        if not self._has_last_values:
            return False
        # The user's permission applies only where each output names its input, so that a lost one shows without a look
        # at the contents.
        may_differ = self._id_field or self._may_renumber
        if may_differ and self._method.is_by_input:
            return False
        # An aggregate has fewer records than inputs, or several records for a key, as a running total has.
        has_updated_keys = len(_last_of_each_key(self._clean)) < len(self._clean)
        return self._is_reduced or has_updated_keys or self._method.name == BY_LAST_VALUE

    def _allowed_last_contents(self, records: Records) -> set[Hashable]:
        """Return the contents with which the keys of a run may end."""
        finals = _last_of_each_key(self._clean)
        if self._method.name == BY_LAST_VALUE:
            return set(map(self._last_content, finals))
        # The other methods also compare the individual records. A key may then end with any value that the clean runs
        # wrote for it, because that only means that the records came in a different order.
        if self._method.is_by_input:
            return set(map(self._last_content, self._clean))
        # If the records name no input, the right final value must also occur somewhere. For the clean values 1 and 2,
        # a key may have 2 and then 1, but not 1 twice. A key that lacks records may lack its final value among them.
        written = set(map(self._last_content, records))
        lacking = Counter(record.key for record in self._clean) - Counter(record.key for record in records)
        keys = {final.key for final in finals if self._last_content(final) in written} | lacking.keys()
        return {self._last_content(record) for record in self._clean if record.key in keys}

    def reordered(self, records: Records) -> list[Reordering]:
        """Return the pairs of records with the same key whose outputs were written in the wrong order.

        Duplicates are ignored: only the first copy of an output counts.
        """
        return [
            Reordering(first, second)
            for sequence in self._sequences(records)
            for first, second in pairwise(sequence)
            if first.offset > second.offset
        ]

    @property
    def shows_order(self) -> bool:
        """True if the order can be checked: some key has several records, and the clean runs agree on their order."""
        if self._method.name == BY_LAST_VALUE:
            return True  # a key that ends with an earlier value is reported as changed, so `reordered` is not needed
        # The inputs define the order if they are known. Otherwise the clean runs do, and they must agree on it.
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
        clean = self._clean_groups
        sequences = defaultdict(list)
        # A group that the clean run lacks has no place in the expected order. The group None may be empty.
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
        # The missing records are named by their inputs if those are known, and otherwise by a clean run's records.
        matching = Matcher().match(self.inputs if difference.outputs else self._clean, records)
        if matching.only_counted:
            if len(records) < len(difference.missing):
                return []  # whichever records these replace, some are lost
            difference.doubt = f"the records in {records[0].topic} cannot be tied to those missing from {self.topic}"
        accepted = []
        for originals, replacements in matching.matches:
            missing = [record for record in difference.missing if record in originals]
            for original, replacement in zip(missing, replacements, strict=False):
                difference.missing.remove(original)
                accepted.append(replacement)
        return accepted


def _drop_intermediate_values(
    difference: Difference, wrong_keys: set[bytes | None], known_keys: Container[bytes | None]
) -> None:
    """Take the records that only lead up to the last value of an aggregate off the missing and the unexpected ones.

    Example: the clean runs wrote only the count 6 for a key, and this run writes 3 and then 6. The 3 is not unexpected.
    """
    # A key with a wrong last value is reported once, as changed, and not also as missing or repeated.
    difference.missing = [record for record in difference.missing if record.key not in wrong_keys]
    is_copy = [record.key not in wrong_keys for record in difference.surplus]
    difference.twice = list(compress(difference.twice, is_copy))
    difference.surplus = list(compress(difference.surplus, is_copy))
    if difference.missing and not wrong_keys:
        return  # missing and unexpected records together suggest regrouped input, which is a doubt and no loss
    difference.unexpected = [record for record in difference.unexpected if record.key not in known_keys]


def _check_nothing_is_missing(difference: Difference, groups: Sequence[_Group]) -> None:
    """Check that each group has all of its required records."""
    difference.missing = [name for group in groups for name in group.required[len(group.actual) :]]


def _check_nothing_is_repeated(difference: Difference, groups: Sequence[_Group]) -> None:
    """Check that no group has more records than in a clean run. A group is named once for each surplus record."""
    for group in groups:
        surplus = len(group.actual) - group.most
        # A group that requires nothing is in no clean run, so its records are unexpected and not repeated.
        if group.required and surplus > 0:
            difference.twice += [group.required[0]] * surplus
            difference.surplus += group.actual[-surplus:]


def _check_nothing_is_unexpected(difference: Difference, groups: Sequence[_Group]) -> None:
    """Check that each record belongs to a group that a clean run has."""
    difference.unexpected = [record for group in groups if not group.required for record in group.actual]


def _by_identifier(anchors: Records, outputs: Records, id_field: str | None) -> _Method | None:
    """Return the method that groups outputs by an identifier that they share with `anchors`, if there is one."""
    if not anchors or not outputs:
        return None
    matcher = Matcher(id_field)
    if (matching := matcher.match(anchors, outputs)).only_counted:
        return None
    matcher.settle()  # every run must be grouped by the identifier that the clean run has shown

    def groups(records: Records) -> Groups:
        """Group records under the first anchor with their identifier, and the remaining ones under None."""
        matched: dict[Hashable, list[TopicRecord]]
        matched = {match.inputs[0]: match.outputs for match in matcher.match(anchors, records).matches if match.outputs}
        known = {record for group in matched.values() for record in group}
        return matched | {None: [record for record in records if record not in known]}

    # Inputs without an output, such as those that a filter drops, may share an identifier.
    is_unique = all(len(match.inputs) == 1 for match in matching.matches if match.outputs)
    return _Method(matching.method, groups, is_by_input=is_unique, is_counted=not is_unique)


def _by_content(records: Records, content: Content = exact) -> Groups:
    """Group the records that have the same content."""
    groups: defaultdict[Hashable, list[TopicRecord]] = defaultdict(list)
    for record in records:
        groups[content(record)].append(record)
    return dict(groups)


def _last_of_each_key(records: Records) -> Records:
    """Return the last record of each key, in the order in which the keys first occur."""
    return list({record.key: record for record in records}.values())


def _last_records_by_key(records: Records) -> Groups:
    """Return one group for each key, with its last record. Headers are no part of an aggregate's value."""
    return {last.key: [last._replace(headers=())] for last in _last_of_each_key(records)}


def _agree(samples: Iterable[Groups]) -> bool:
    """Return whether all clean runs have the same groups, with the same number of records in each."""
    first, *others = (Counter({group: len(records) for group, records in groups.items()}) for groups in samples)
    return all(other == first for other in others)
