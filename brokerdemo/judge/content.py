"""Which part of a record's content can be compared between runs. Timestamps, random ids and counters cannot."""

import re
from collections import defaultdict
from collections.abc import Container, Hashable, Mapping, Sequence

from brokerdemo.judge.matching import TopicRecord, texts_of

Units = Mapping[Hashable, list[TopicRecord]]
"""The records of one run, grouped by what identifies them in every run, such as their input."""
Field = tuple[str, bool]
"""A header, a JSON field or a word of other text, and whether its timestamps and random ids are removed."""
_SEPARATORS = re.compile(rb"[,;|\s]+")
_VOLATILE = re.compile(rb"(?i)\d{4}-\d\d-\d\d[T ][\d:.]+|\d{10,}(\.\d+)?|([\da-f]{8}(-[\da-f]{4}){3}-)?[\da-f]{12,}")


def exact(record: TopicRecord) -> Hashable:
    return record.key, record.value


def masked(record: TopicRecord) -> Hashable:
    """Return the key, and the value without anything that looks like a timestamp or a random id."""
    return record.key, record.value and _VOLATILE.sub(b"", record.value)


def fields(record: TopicRecord, only: Container[Field] | None = None) -> frozenset[tuple[Field, bytes]]:
    """Return the fields of a record's value and its headers, each both as it is and masked."""
    found: list[tuple[Field, bytes]] = []
    for part, name, text in texts_of(record._replace(key=None)):
        data = text.encode(errors="replace")
        for is_masked, piece in ((False, data), (True, _VOLATILE.sub(b"", data))):
            words = enumerate(_SEPARATORS.split(piece)) if part == "value" else [(name, piece)]
            found += [((f"{part} {place}", is_masked), word) for place, word in words]
    return frozenset(one for one in found if only is None or one[0] in only)


def stable_fields(samples: Sequence[Units]) -> set[Field]:
    """Return the fields in which the clean runs agree for every unit."""
    first, *others = map(_columns, samples)
    return {name for name, column in first.items() if all(other.get(name) == column for other in others)}


def result_fields(samples: Sequence[Units]) -> set[Field]:
    """Return the stable fields that depend on the input.

    A fault may rightly change the others: a constant such as an attempt number, or a counter that restarts at 1.
    """
    records = sum(map(len, samples[0].values()))
    columns = {name: {text for _, text in column} for name, column in _columns(samples[0]).items()}
    return {name for name in stable_fields(samples) if len(columns[name]) > 1 and not _counts(columns[name], records)}


def _columns(units: Units) -> Mapping[Field, set[tuple[Hashable, bytes]]]:
    columns = defaultdict(set)
    for unit, records in units.items():
        for name, text in (one for record in records for one in fields(record)):
            columns[name].add((unit, text))
    return columns


def _counts(texts: set[bytes], records: int) -> bool:
    """Return whether these values, such as `INV-007`, number all records consecutively."""
    numbers = {int(b"0" + re.sub(rb"\D", b"", text)[-18:]) for text in texts}
    return len(numbers) == max(numbers) - min(numbers) + 1 == records
