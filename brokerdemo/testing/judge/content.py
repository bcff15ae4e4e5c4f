"""Which part of a record's content can be compared between runs. Timestamps, random ids and counters cannot."""

import operator
import re
from collections import Counter, defaultdict
from collections.abc import Container, Hashable, Iterable, Iterator, Mapping, Sequence
from itertools import chain, takewhile
from typing import Literal, NamedTuple

from brokerdemo.testing.judge.matching import RECORDS_SHOWN, Match, TopicRecord, parts_of, texts_of

type Groups = Mapping[Hashable, list[TopicRecord]]
"""The records of one run, grouped by what identifies them in every run, such as their input."""
VALUE_WIDTH = 60
_SEPARATORS = re.compile(rb"[,;|\s]+")
_SMALL_NUMBER = re.compile(rb"\d{1,9}(\.\d+)?")
"""A number that may be a counter. With ten digits or more, `_VOLATILE` takes it for a timestamp or an id."""
_VOLATILE = re.compile(
    rb"""\d{4}-\d\d-\d\d[T ][\d:.]+                   # a date with a time
    | (?<![\da-f])(\d{10}|\d{13})\.\d+           # seconds or milliseconds since 1970, with a fraction
    | ([\da-f]{8}(-[\da-f]{4}){3}-)?[\da-f]{12,}  # a UUID or a hexadecimal id, even if it begins with many digits
    | \d{10,}""",
    re.IGNORECASE | re.VERBOSE,
)
_MASK = b"\0"
_MASK_OR_SHORT_ID = rb"(?:\0|[\da-fA-F]{4,})"
"""A placeholder, or an id that is too short for `_VOLATILE`. A random id hardly ever has under four digits."""


class Field(NamedTuple):
    """A part of a record, and how that part is compared."""

    label: str
    """Names the key, a header, a JSON field (`field total`), or one word of a value that is not JSON."""
    mode: Literal["exact", "masked", "present"]
    """`masked` ignores timestamps and random ids, and `present` only requires that the part exists."""


def exact(record: TopicRecord) -> Hashable:
    """Return a record's content without its position and its headers."""
    return record.key, record.value


def mask(data: bytes | None) -> bytes | None:
    """Replace anything that looks like a timestamp or a random id with a placeholder. A tombstone stays None."""
    return data and _VOLATILE.sub(_MASK, data)


def masked(record: TopicRecord) -> Hashable:
    """Return the same as `exact`, without the timestamps and random ids in the value."""
    return record.key, mask(record.value)


def duplicates_in(match: Match, per_input: int | None) -> list[TopicRecord]:
    """Return the outputs beyond `per_input` for each input. If that number is unknown, return the repeated contents."""
    if per_input is not None or len(match.outputs) <= len(match.inputs):
        return match.outputs[len(match.inputs) * (per_input or 1) :]
    copies, duplicates = Counter[Hashable](), []
    for record in match.outputs:
        content = record.topic, masked(record)
        copies[content] += 1
        if copies[content] > len(match.inputs):
            duplicates.append(record)
    return duplicates


def fields(record: TopicRecord, only: Container[Field] | None = None) -> frozenset[tuple[Field, bytes]]:
    """Return the fields of a record with their contents, each once exact and once masked.

    A JSON field whose value is null counts as absent. With `only`, return only those fields.
    """
    return frozenset((name, text) for name, text in _fields_in(texts_of(record)) if only is None or name in only)


def _fields_in(texts: Iterable[tuple[str, str, str]]) -> Iterator[tuple[Field, bytes]]:
    """Yield each way to compare each part of a record, with the content that is compared.

    Example: the JSON field `at` with the text `1700000000` gives `("field at", "exact")` with that text,
    `("field at", "masked")` with a placeholder, and `("field at", "present")` with no content.
    """
    for part, name, text in texts:
        data = text.encode(errors="replace")  # a JSON string may hold a lone surrogate, which UTF-8 cannot encode
        for place, word in _words(part, name, data):
            yield Field(f"{part} {place}", "exact"), word
        for place, word in _words(part, name, mask(data) or b""):
            yield Field(f"{part} {place}", "masked"), word
        # This reveals a JSON field that has become null or absent, even if its content differs in every run.
        if part == "field":
            yield Field(f"{part} {name}", "present"), b""


class FieldChange(NamedTuple):
    """A field in which a record differs from a clean run's. A content is None if that record lacks the field."""

    part: str
    """One of `key`, `header`, `field` for a JSON field, and `value` for a word of any other value."""
    name: str
    """The name of the header or the JSON field, or the index of the word."""
    content: bytes | None
    clean_content: bytes | None

    @property
    def field_name(self) -> str:
        """A name such as `the field total`, `the key`, or `word 5 of the value` for text that is not JSON."""
        if self.part == "value":
            return f"word {int(self.name) + 1} of the value"
        return f"the {self.part} {self.name}".rstrip()


class WrongOutput(NamedTuple):
    """An output that differs from that of the runs without faults."""

    written: TopicRecord
    in_clean_runs: TopicRecord
    changes: tuple[FieldChange, ...]
    is_result: bool
    """False if it differs only in fields that are constant without a fault."""

    def __str__(self) -> str:
        """Return a text such as `invoices/0 offset 3: the field total is 7, not 5`."""
        parts = [(change.field_name, change.content, change.clean_content) for change in self.changes[:RECORDS_SHOWN]]
        if not parts:  # they differ in case or in spacing, which no field shows: `paid` instead of `Paid`
            new, old = self.written, self.in_clean_runs
            parts = [("the key", new.key, old.key), ("the value", new.value, old.value)]
        return f"{self.written}: {'; '.join(_contrast(*part) for part in parts if part[1] != part[2])}"


def _contrast(name: str, content: bytes | None, clean_content: bytes | None) -> str:
    """Return a text such as `the field total is 7, not 5`. Long contents are shown from where they differ."""
    new, old, skipped = content or b"", clean_content or b"", 0
    if max(len(new), len(old)) > VALUE_WIDTH:
        equal_bytes = sum(takewhile(bool, map(operator.eq, new, old, strict=False)))
        skipped = max(0, equal_bytes - VALUE_WIDTH // 4)  # keep the end of that prefix as context

    def shown(data: bytes | None) -> str:
        if data is None:
            return "absent"
        if skipped:
            return f"...{shortened(data[skipped:])}"
        return shortened(data) or "empty"

    return f"{name} is {shown(content)}, not {shown(clean_content)}"


def shortened(data: bytes, width: int = VALUE_WIDTH) -> str:
    text = data.decode(errors="backslashreplace")
    return text if len(text) <= width else f"{text[: width - 3]}..."


def changed_fields(record: TopicRecord, clean: TopicRecord, compared: Container[Field]) -> list[FieldChange]:
    """Return the `compared` fields in which two records differ, in the order of the clean record.

    If only the masked content of a field is compared, its timestamps and random ids are returned as `*`.
    """
    differing = {field for field, _ in fields(record, compared) ^ fields(clean, compared)}
    contents, clean_contents = _contents(record), _contents(clean)
    changes: dict[FieldChange, FieldChange] = {}
    for label in dict.fromkeys(label for label, _ in clean_contents | contents):
        # A `present` field has no content of its own, so the record that has the field shows its exact content.
        if Field(label, "exact") in differing or Field(label, "present") in differing:
            field = Field(label, "exact")
        elif Field(label, "masked") in differing:
            field = Field(label, "masked")
        else:
            continue
        part, _, name = label.partition(" ")
        change = FieldChange(part, name, contents.get(field), clean_contents.get(field))
        # Masking joins a date and its time, so the same word can have two indexes. It is reported with the first.
        changes.setdefault(change._replace(name="") if part == "value" else change, change)
    return list(changes.values())


def _contents(record: TopicRecord) -> dict[Field, bytes]:
    """Return each field as the user has written it. The elements of a JSON array are joined."""
    elements = defaultdict(list)
    for field, text in _fields_in(parts_of(record)):
        elements[field].append(text.replace(_MASK, b"*") if field.mode == "masked" else text)
    return {field: b", ".join(texts) for field, texts in elements.items()}


class Shapes:
    """The masked contents of the clean runs, which show where a record has a random id.

    `mask` recognises an id by its length. A random number without leading zeros is sometimes too short for that, and
    its record would then differ from the clean runs by chance. The methods here also mask such an id, if the clean runs
    have a masked id in the same place.
    """

    def __init__(self, records: Iterable[TopicRecord]) -> None:
        self._known: defaultdict[Field | None, set[bytes]] = defaultdict(set)
        """The contents of each masked field, and under None the masked values as a whole."""
        for record in records:
            # A tombstone counts as an empty value.
            self._known[None].add(mask(record.value) or b"")
            for name, text in fields(record):
                if name.mode == "masked":
                    self._known[name].add(text)

    def masked(self, record: TopicRecord) -> Hashable:
        """Return the same as the function `masked`, with short ids masked too."""
        return record.key, record.value and self._mask_short_ids(None, _VOLATILE.sub(_MASK, record.value))

    def fields(self, record: TopicRecord, only: Container[Field]) -> frozenset[tuple[Field, bytes]]:
        """Return the same as the function `fields`, with short ids masked too."""
        return frozenset((name, self._mask_short_ids(name, text)) for name, text in fields(record, only))

    def _mask_short_ids(self, name: Field | None, text: bytes) -> bytes:
        """Mask the ids in `text` that were too short for `mask`, if the clean runs have an id in the same place.

        For example, the clean runs wrote `paid ref=8203471956`, which is masked as `paid ref=<id>`. This run wrote
        `paid ref=73019482`, whose eight digits `mask` leaves alone. The rest of the text is the same, so the result is
        `paid ref=<id>`. A text that fits no content of the clean runs is returned unchanged.

        `name` is the field that `text` comes from, or None if `text` is the whole value of a record.
        """
        known = self._known.get(name, ())
        if text in known:
            return text
        for shape in known:
            literals = shape.split(_MASK)
            may_fit = len(literals) > 1 and text.startswith(literals[0]) and text.endswith(literals[-1])
            if may_fit and re.fullmatch(_MASK_OR_SHORT_ID.join(map(re.escape, literals)), text):
                return shape
        return text


def _words(part: str, name: str, data: bytes) -> Iterable[tuple[object, bytes]]:
    """Split a value that is not JSON into its words, each with its index. Any other part stays whole, with its name."""
    return enumerate(_SEPARATORS.split(data)) if part == "value" else [(name, data)]


def stable_fields(samples: Sequence[Groups]) -> set[Field]:
    """Return the fields in which the clean runs agree for every group."""
    first, *others = map(_columns, samples)
    return {name for name, column in first.items() if all(other.get(name) == column for other in others)}


def disputed_fields(witness: Groups, clean: Groups) -> set[Field]:
    """Return the fields in which some group of a run that has met no fault lacks a content of the clean run."""
    shared = {
        group: clean[group] for group, records in witness.items() if group is not None and records and clean.get(group)
    }
    written = _columns(witness)
    return {name for name, column in _columns(shared).items() if not column <= written.get(name, set())}


def constant_fields(samples: Sequence[Groups]) -> dict[Field, bytes]:
    """Return the fields that have the same content in every record of the clean runs, with that content.

    A masked field counts only if no digit is left in it, because that digit may belong to a time or a random id.
    """
    records = [record for groups in samples for group in groups.values() for record in group]
    if not records:
        return {}
    common = frozenset.intersection(*map(fields, records))
    exact_fields = {name: text for name, text in common if name.mode == "exact"}
    # Example: `paid at 1700000000` keeps the constant words `paid at`. A mere timestamp keeps nothing.
    with_words = ((name, text) for name, text in common if name.mode == "masked" and text.strip(_MASK))
    masked_fields = {name: text for name, text in with_words if not re.search(rb"\d", text)}
    return exact_fields | masked_fields


def broken_constants(record_fields: frozenset[tuple[Field, bytes]], constants: Mapping[Field, bytes]) -> set[Field]:
    """Return the fields that are constant in the clean runs, and have another value among a record's fields.

    A constant 0 or 1 may be replaced by a larger number, because it may be a counter that only a fault increases. For
    example, `"attempt": 1` in every clean run may become `"attempt": 2` after a retry.
    """
    broken = set()
    for name, constant in constants.items():
        contents = [text for its_name, text in record_fields if its_name == name]
        if constant not in contents and not any(_is_grown_counter(constant, text) for text in contents):
            broken.add(name)
    return broken


def _is_grown_counter(constant: bytes, text: bytes) -> bool:
    """Return whether a constant is the initial value of a counter, and `text` is a higher number."""
    # A counter begins at 0 or 1. `0.0` is the same zero, written as a float.
    if constant not in (b"0", b"1", b"0.0") or not _SMALL_NUMBER.fullmatch(text):
        return False
    return float(text) > float(constant)


def result_fields(samples: Sequence[Groups]) -> set[Field]:
    """Return the fields that hold a program's results: they vary with the input, and the clean runs agree on them.

    An example is the `total` of an invoice. Constants are left out, because `broken_constants` compares them. Running
    numbers such as `INV-001`, `INV-002` are left out too, because a correct program may restart them after a crash. The
    presence of a JSON field always counts as a result, even if its value cannot be compared.
    """
    # The first run stands for all, because only the fields on which all runs agree are returned.
    records = sum(map(len, samples[0].values()))
    columns = {name: {text for _, text in column} for name, column in _columns(samples[0]).items()}
    results = {name for name, texts in columns.items() if len(texts) > 1 and not is_running_number(texts, records)}
    return {name for name in stable_fields(samples) if name in results or name.mode == "present"}


def _columns(groups: Groups) -> Mapping[Field, set[tuple[Hashable, bytes]]]:
    """Map each field to the contents that it has in one run, each paired with the group of its record."""
    columns = defaultdict(set)
    for group, records in groups.items():
        for name, text in chain.from_iterable(map(fields, records)):
            columns[name].add((group, text))
    return columns


def is_running_number(texts: set[bytes], records: int) -> bool:
    """Return whether these values are a running number, such as `INV-007` to `INV-018` for 12 `records`."""
    # `int` rejects a number with thousands of digits, so only the last 18 count, which is ample for a running number.
    # A text without digits counts as 0.
    numbers = {int(b"0" + re.sub(rb"\D", b"", text)[-18:]) for text in texts}
    has_no_gap = len(numbers) == max(numbers) - min(numbers) + 1
    return has_no_gap and len(numbers) == records
