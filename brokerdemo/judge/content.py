"""Which part of a record's content can be compared between runs. Timestamps, random ids and counters cannot."""

import re
from collections import defaultdict
from collections.abc import Container, Hashable, Iterable, Mapping, Sequence
from typing import Literal

from brokerdemo.judge.matching import TopicRecord, texts_of

Units = Mapping[Hashable, list[TopicRecord]]
"""The records of one run, grouped by what identifies them in every run, such as their input."""
Field = tuple[str, Literal["exact", "masked", "present"]]
"""The key, a header, a JSON field or a word of other text, and how much of it is compared."""
_SEPARATORS = re.compile(rb"[,;|\s]+")
_VOLATILE = re.compile(rb"(?i)\d{4}-\d\d-\d\d[T ][\d:.]+|\d{10,}(\.\d+)?|([\da-f]{8}(-[\da-f]{4}){3}-)?[\da-f]{12,}")


def exact(record: TopicRecord) -> Hashable:
    return record.key, record.value


def mask(data: bytes | None) -> bytes | None:
    """Remove anything that looks like a timestamp or a random id."""
    return data and _VOLATILE.sub(b"", data)


def masked(record: TopicRecord) -> Hashable:
    return record.key, mask(record.value)


def fields(record: TopicRecord, only: Container[Field] | None = None) -> frozenset[tuple[Field, bytes]]:
    """Return the fields of a record, each both as it is and masked. A JSON field that is null is not present."""
    found: list[tuple[Field, bytes]] = []
    for part, name, text in texts_of(record):
        data = text.encode(errors="replace")
        found += [((f"{part} {place}", "exact"), word) for place, word in _words(part, name, data)]
        found += [((f"{part} {place}", "masked"), word) for place, word in _words(part, name, _VOLATILE.sub(b"", data))]
        found += [((f"{part} {name}", "present"), b"")] if part == "field" else []
    return frozenset(one for one in found if only is None or one[0] in only)


def _words(part: str, name: str, data: bytes) -> Iterable[tuple[object, bytes]]:
    return enumerate(_SEPARATORS.split(data)) if part == "value" else [(name, data)]


def stable_fields(samples: Sequence[Units]) -> set[Field]:
    """Return the fields in which the clean runs agree for every unit."""
    first, *others = map(_columns, samples)
    return {name for name, column in first.items() if all(other.get(name) == column for other in others)}


def result_fields(samples: Sequence[Units]) -> set[Field]:
    """Return the stable fields that depend on the input, and the presence of the others.

    A fault may rightly change the others: a constant such as an attempt number, or a counter that restarts at 1.
    """
    records = sum(map(len, samples[0].values()))
    columns = {name: {text for _, text in column} for name, column in _columns(samples[0]).items()}
    results = {name for name, texts in columns.items() if len(texts) > 1 and not _counts(texts, records)}
    return {name for name in stable_fields(samples) if name in results or name[1] == "present"}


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
