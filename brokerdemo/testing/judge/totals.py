"""Compares running totals, whose value for one input depends on the order of the inputs, but whose peak does not."""

import re
from collections import defaultdict
from collections.abc import Hashable, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import NamedTuple

from brokerdemo.testing.judge.content import Field, Groups, fields, is_running_number
from brokerdemo.testing.judge.matching import TopicRecord

_NUMBER = re.compile(rb"-?\d{1,18}(\.\d+)?")


class _Update(NamedTuple):
    source: Hashable
    record: TopicRecord
    numbers: Mapping[Field, float]


type _Series = Mapping[bytes | None, Sequence[_Update]]
"""The outputs of each key, in the order in which they were written. Keys that are unique share the series None."""


class WrongPeak(NamedTuple):
    field: Field
    written: TopicRecord
    in_clean_runs: TopicRecord
    since: TopicRecord
    """The output from which on the total has differed."""


class Totals:
    """The fields that rise with most outputs of a key in every clean run, and never fall.

    Each run is given as its records, and the same records grouped by their inputs. `witness` is the part of the judged
    run before its first fault. A running number counts only with `keeps_numbers`, as it may begin anew with a process.
    """

    def __init__(
        self,
        samples: Sequence[tuple[Sequence[TopicRecord], Groups]],
        witness: tuple[Sequence[TopicRecord], Groups],
        *,
        keeps_numbers: bool,
    ) -> None:
        records, groups = samples[0]
        self._has_keys = len({record.key for record in records}) < len(records)
        self._clean, *others = (self._series(*sample) for sample in samples)
        numeric = {field for updates in self._clean.values() for update in updates for field in update.numbers}
        rising = {field for field in numeric if all(_rises(field, series) for series in (self._clean, *others))}
        self.labels = {field.label for field in rising}
        self._running = {field for field in rising if is_running_number(_texts(field, records), len(records))}
        early = self._series(*witness)
        clean_early = self._series(records, {source: groups.get(source, []) for source in _sources(early)})
        self.compared = {
            field
            for field in rising - (set() if keeps_numbers else self._running)
            if all(_peaks(field, other) == _peaks(field, self._clean) for other in others)
            and _peaks(field, early) == _peaks(field, clean_early)
        }
        """The totals that the clean runs end alike, and that began alike in the judged run."""

    def _series(self, records: Sequence[TopicRecord], groups: Groups) -> _Series:
        sources = {record: source for source, outputs in groups.items() if source is not None for record in outputs}
        series = defaultdict(list)
        for record in filter(sources.__contains__, records):
            series[record.key if self._has_keys else None].append(_Update(sources[record], record, _numbers(record)))
        return series

    def compare(self, records: Sequence[TopicRecord], groups: Groups) -> tuple[bool, list[WrongPeak]]:
        """Return whether a run has taken its inputs in another order, and each key that it ends with another total."""
        if not self.labels:
            return False, []
        series = self._series(records, groups)
        is_reordered = _order(series) != _order(self._clean)
        is_complete = _sources(series) == _sources(self._clean)
        return is_reordered, list(self._wrong_peaks(series)) if is_complete else []

    def _wrong_peaks(self, series: _Series) -> Iterator[WrongPeak]:
        for field in sorted(self.compared):
            for key, expected in self._clean.items():
                written, clean = ([u for u in each if field in u.numbers] for each in (series.get(key, ()), expected))
                if not written or not clean:
                    continue
                peak, clean_peak = (max(each, key=lambda update: update.numbers[field]) for each in (written, clean))
                excess = peak.numbers[field] - clean_peak.numbers[field]
                # A running number skips some after a repeated input.
                if excess < 0 or (excess > 0 and field not in self._running):
                    pairs = enumerate(zip(written, clean, strict=False))
                    last_right = max((at for at, (a, b) in pairs if a.numbers[field] == b.numbers[field]), default=-1)
                    since = written[min(last_right + 1, len(written) - 1)]
                    yield WrongPeak(field, peak.record, clean_peak.record, since.record)


def _numbers(record: TopicRecord) -> Mapping[Field, float]:
    """Return the fields of a record that are numbers. That of `INV-007` is 7."""
    texts = ((field, re.sub(rb"^[^\d-]+-?", b"", text)) for field, text in fields(record) if field.mode == "exact")
    return {field: float(text) for field, text in sorted(texts) if _NUMBER.fullmatch(text)}


def _texts(field: Field, records: Sequence[TopicRecord]) -> set[bytes]:
    return {text for record in records for _, text in fields(record, {field})}


def _rises(field: Field, series: _Series) -> bool:
    numbers = ([update.numbers[field] for update in updates if field in update.numbers] for updates in series.values())
    steps = [later - earlier for of_key in numbers for earlier, later in pairwise(of_key)]
    return bool(steps) and min(steps) >= 0 and 2 * steps.count(0) <= len(steps)


def _peaks(field: Field, series: _Series) -> Mapping[bytes | None, float]:
    return {key: max(update.numbers.get(field, 0) for update in updates) for key, updates in series.items()}


def _sources(series: _Series) -> set[Hashable]:
    return {update.source for updates in series.values() for update in updates}


def _order(series: _Series) -> Mapping[bytes | None, list[Hashable]]:
    return {key: list(dict.fromkeys(update.source for update in updates)) for key, updates in series.items()}
