"""Makes the records of a service comparable: decodes binary values, and applies the user's definition of an id."""

import json
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.testing.judge.matching import (
    ID_TAG,
    KEY_CHARACTERS_SHOWN,
    RECORDS_SHOWN,
    Match,
    Matcher,
    Matching,
    TopicRecord,
    framed_json,
    parts_of,
    unframed,
)

_CONTROL_CHARACTER = re.compile(rb"[\x00-\x08\x0b\x0c\x0e-\x1f]")
_DIGITS_TO_LETTERS = str.maketrans("0123456789", "ghijklmnop")
_ID = re.compile(rb"\w[\w.-]{2,}\w")
_PLACE = re.compile(r"(?:(?P<topic>[\w.-]+)=)?(?P<place>key|value|(?:header|field):.+)", re.DOTALL)


class Message(NamedTuple):
    """An input or an output of a service, as the functions `id_of`, `decode` and `check` of `certify` get it."""

    topic: str
    """The topic, or `input` for a record that a `feed` has delivered."""
    key: bytes | None
    """The key."""
    value: bytes | None
    """The value."""
    headers: dict[str, bytes | None]
    """The last value of each header."""

    @classmethod
    def _of(cls, record: TopicRecord) -> Message:
        return cls(record.topic, record.key, record.value, dict(record.headers))


type IdOf = Callable[[Message], object]
type Decode = Callable[[Message], object]


class IdPlaces:
    """The places that `--id` names, as a function that returns a record's id. Raises ClusterError (usage)."""

    def __init__(self, texts: Iterable[str], option: str = "--id ") -> None:
        self.by_topic: dict[str | None, str] = {}
        """The place for each topic, and under None the place for all others."""
        for text in texts:
            if (parsed := _PLACE.fullmatch(text)) is None:
                example = f"{option}invoices=field:order.id"
                do = f"{option}key, value, header:NAME or field:PATH; for one topic, such as {example}"
                raise ClusterError(Code.USAGE, f"{text!r} is no place in a record", "", do)
            self.by_topic[parsed["topic"]] = parsed["place"]

    def place_in(self, topic: str) -> str:
        """Return the place of the id in a topic's records. If the user has named none, it is the whole value."""
        return self.by_topic.get(topic) or self.by_topic.get(None, "value")

    def __call__(self, message: Message) -> object:
        part, _, name = self.place_in(message.topic).partition(":")
        if part == "field":
            parts = parts_of(TopicRecord(message.topic, -1, -1, value=message.value))
            return [text for its_part, path, text in parts if (its_part, path) == (part, name)]
        return {"key": message.key, "value": message.value, "header": message.headers.get(name)}[part] or None


def _varint(data: bytes) -> int:
    return sum((byte & 0x7F) << 7 * index for index, byte in enumerate(data))


def _zigzag(data: bytes) -> int:
    number = _varint(data)
    return number >> 1 ^ -(number & 1)


_ENCODINGS: Sequence[tuple[re.Pattern[bytes], Callable[[bytes], int]]] = (
    (re.compile(rb"(?=(\d{6}))"), int),  # inside a string
    (re.compile(rb"(?=([\x80-\xff]{2}[\x06-\x7f]))"), _varint),  # Protobuf
    (re.compile(rb"(?=([\x80-\xff]{2}[\x0c-\x7f]))"), _zigzag),  # Avro
    (re.compile(rb"(?=(\x00[\x01-\x0f]..))", re.DOTALL), int.from_bytes),  # Kafka's serializers, MessagePack, CBOR
    (re.compile(rb"(?=(..[\x01-\x0f]\x00))", re.DOTALL), lambda data: int.from_bytes(data, "little")),  # BSON
)
"""How to find and read a number of six digits in each of the usual binary encodings."""


def is_binary(data: bytes | None) -> bool:
    return bool(data and _CONTROL_CHARACTER.search(data))


def _as_one_word(data: bytes) -> str:
    """Return binary data as a word that equals no other. A value of Kafka's Long or Integer serializer is a number."""
    if len(data) in (4, 8) and data[0] == 0:
        return str(int.from_bytes(data))
    return data.hex().translate(_DIGITS_TO_LETTERS)  # a run of digits could be taken for an id or a timestamp


class Identifiers:
    """Reads the records of one run. `fed_numbers` returns the values of `{n}` so far.

    `samples` are the keys and values of a feed that has ids of its own instead of `{n}`.
    The methods raise ClusterError (usage) if the user's `id_of` or `decode` fails.
    """

    def __init__(
        self,
        fed_numbers: Callable[[], range],
        id_field: str = "",
        id_of: IdOf | None = None,
        decode: Decode | None = None,
        samples: Iterable[bytes] = (),
    ) -> None:
        self._fed_numbers = fed_numbers
        words = Counter(word for sample in samples for word in {*_ID.findall(sample)})
        self._fed_ids = {word for word, samples_with_it in words.items() if samples_with_it == 1}
        self._id_field = id_field
        self._id_of = id_of
        self._decode = decode
        self._decoded: dict[TopicRecord, bytes] = {}
        """The decoded value of each content. The records are without their positions."""
        self._readable: dict[TopicRecord, TopicRecord] = {}
        self._ids: dict[TopicRecord, list[str]] = {}
        self._contexts = Counter[Hashable]()
        """How often a fed number was found in each encoding, at each offset, and after each byte."""

    def matcher(self) -> Matcher:
        """Return a new matcher, which uses the user's ids or else infers them."""
        return _ByUsersIds(self) if self._id_of else _ByInference(self, self._id_field)

    def raw(self) -> Identifiers:
        """Return a reader of the same run that uses none of the user's ids and functions."""
        return Identifiers(self._fed_numbers, samples=self._fed_ids)

    def prepare(self, records: Iterable[TopicRecord]) -> None:
        """Call the user's functions for these records now, so that later questions about them are quick."""
        for record in records:
            self.decoded(record)
            self.ids(record)

    def decoded(self, record: TopicRecord) -> TopicRecord:
        """Return the record with the value that the user's decoder gives, if there is one."""
        if self._decode is None or record.value is None:
            return record
        content = record._replace(partition=-1, offset=-1)
        if content not in self._decoded:
            value = _call("the decoder", self._decode, record)
            text = value if isinstance(value, str | bytes) else json.dumps(value, default=str)
            self._decoded[content] = text.encode() if isinstance(text, str) else text
        return record._replace(value=self._decoded[content])

    def tagged(self, record: TopicRecord, *, is_input: bool) -> TopicRecord:
        """Return the record decoded, with a header `ID_TAG` for each of its ids that a `Matcher` could not infer.

        These are the user's ids, or else the fed numbers in an input and in the binary parts of an output.
        """
        decoded = self.decoded(record)
        ids = self.ids(record) if self._id_of else self._fed_numbers_in(decoded, reads_text=is_input)
        return decoded._replace(headers=(*decoded.headers, *((ID_TAG, text.encode()) for text in ids)))

    def _fed_numbers_in(self, record: TopicRecord, *, reads_text: bool) -> list[str]:
        parts = filter(None, (record.key, record.value, *(data for _, data in record.headers)))
        searched = [data for data in parts if reads_text or is_binary(framed_json(data) or data)]
        numbers = {number for data in searched for number, _, _ in self._occurrences(unframed(data))}
        return list(map(str, sorted(numbers)))

    def ids(self, record: TopicRecord) -> list[str]:
        """Return the ids that the user gives a record. An output has several if it covers several inputs."""
        if self._id_of and record not in self._ids:
            result = _call("id_of", self._id_of, self.decoded(record))
            ids = result if isinstance(result, list | set) else [result]
            self._ids[record] = [_text(identifier) for identifier in ids if identifier is not None]
        return self._ids.get(record, [])

    def method(self, topics: Iterable[str]) -> str:
        """Describe how the user's ids tie the records of some topics together."""
        if not isinstance(self._id_of, IdPlaces):
            return "by id_of"
        return "by " + " and ".join(f"{self._id_of.place_in(topic)} in {topic}" for topic in dict.fromkeys(topics))

    def readable(self, record: TopicRecord) -> TopicRecord:
        """Return the record as text. Binary data becomes the fed numbers and ids in it, and one further word."""
        if record not in self._readable:
            topic, partition, offset, key, value, headers = self.decoded(record)
            self._readable[record] = TopicRecord(
                topic,
                partition,
                offset,
                self._as_text(key, (topic, "key")),
                self._as_text(value, (topic, "value")),
                tuple((name, self._as_text(data, (topic, "header", name))) for name, data in headers),
            )
        return self._readable[record]

    def _as_text(self, data: bytes | None, column: Hashable) -> bytes | None:
        if data is None or not is_binary(data):
            return data
        if text := framed_json(data):
            return text
        payload = unframed(data)  # the id of a schema may equal a fed number
        numbers = (b"%d" % number for number in self._numbers_in(payload, column))
        return b" ".join([*numbers, *self._fed_ids_in(payload), _as_one_word(data).encode()])

    def _fed_ids_in(self, data: bytes) -> Iterator[bytes]:
        """Yield the ids of the samples that stand in binary data, between separators or after their length."""
        for word in _ID.finditer(data) if self._fed_ids else ():
            start = word.start()
            # The bytes beside a string may be letters by chance, even its length. Avro doubles that.
            prefixed = ((at, data[at - 1] // factor) for at in (start, start + 1) if at for factor in (1, 2))
            strings = [word[0], *(data[at : at + length] for at, length in prefixed)]
            yield from [string for string in strings if string in self._fed_ids][:1]

    def _numbers_in(self, data: bytes, column: Hashable) -> list[int]:
        """Return the fed numbers in binary data. The one that stands where the topic's others do comes first.

        Three random bytes, as in a UUID, are one of 3,000 numbers in one of 5,000 cases.
        """
        scores = Counter[int]()
        for number, encoding, at in self._occurrences(data):
            places = [("anywhere",), ("from the start", at), ("from the end", len(data) - at), data[at - 1 : at]]
            contexts = [(column, encoding, place) for place in places]
            self._contexts.update(contexts)
            scores[number] = max(scores[number], sum(self._contexts[context] for context in contexts))
        return [number for number, _ in scores.most_common()]

    def _occurrences(self, data: bytes) -> Iterator[tuple[int, int, int]]:
        """Yield each fed number in binary data, with the index of its encoding and its offset."""
        numbers = self._fed_numbers()
        for encoding, (pattern, read) in enumerate(_ENCODINGS):
            for match in pattern.finditer(data):
                if (number := read(match[1])) in numbers:
                    yield number, encoding, match.start()

    def name(self, records: Sequence[TopicRecord]) -> str:
        """Name the first few records, each with its id if the start of its value does not show that."""
        return name_records(records, lambda record: self.content(record) + self._hidden_id(record))

    def describe_id(self, record: TopicRecord) -> str:
        """Say which id the user's definition gives a record."""
        ids = self.ids(record)
        has = f"the id {ids[0][:KEY_CHARACTERS_SHOWN]!r}" if ids else "no id"
        return f"{record} {self.content(record)} has {has}"

    def content(self, record: TopicRecord) -> str:
        """Return the start of a record's value, in quotes."""
        value = self.decoded(record).value or b""
        value = framed_json(value) or value
        if is_binary(value) and (word := _as_one_word(value)).isdigit():
            return word
        return _start_of(record._replace(value=value))

    def _hidden_id(self, record: TopicRecord) -> str:
        _, _, _, key, value, headers = self.readable(record)
        texts = b" ".join(data for data in (key, value, *dict(headers).values()) if data)
        numbers = [number.decode() for number in re.findall(rb"\d{6}", texts) if int(number) in self._fed_numbers()]
        ids = self.ids(record) or numbers
        return f" (id {ids[0]})" if ids and ids[0] not in f"{record} {self.content(record)}" else ""


def _start_of(record: TopicRecord) -> str:
    value = record.value or b""
    if is_binary(value):
        return repr(value[: KEY_CHARACTERS_SHOWN // 2])
    return repr(value.decode(errors="backslashreplace")[:KEY_CHARACTERS_SHOWN])


def name_records(records: Sequence[TopicRecord], content: Callable[[TopicRecord], str] = _start_of) -> str:
    """Name the first few records with the start of their values, such as `orders/0 offset 7 '100022', ...`."""
    names = ", ".join(f"{record} {content(record)}" for record in records[:RECORDS_SHOWN])
    return names + (", ..." if len(records) > RECORDS_SHOWN else "")


def _text(identifier: object) -> str:
    """Return an id as text, so that `7`, `"7"` and `b"7"` are the same id."""
    if isinstance(identifier, bytes):
        with suppress(UnicodeDecodeError):
            return identifier.decode()
    return str(identifier)


def _call(name: str, function: Callable[[Message], object], record: TopicRecord) -> object:
    try:
        return function(Message._of(record))
    except Exception as error:
        why = str(error) if isinstance(error, ClusterError) else f"{type(error).__name__}: {error}"
        do = "it gets every input and every output, and can tell them apart by their topic"
        raise ClusterError(Code.USAGE, f"{name} failed on {name_records([record])}", why, do) from None


class _ByInference(Matcher):
    """Looks for the identifier in the readable form of the records."""

    def __init__(self, identifiers: Identifiers, id_field: str) -> None:
        super().__init__(id_field or None)
        self._identifiers = identifiers

    def match(self, inputs: Sequence[TopicRecord], outputs: Sequence[TopicRecord]) -> Matching:
        readable = self._identifiers.readable
        original = {readable(record): record for record in (*inputs, *outputs)}.__getitem__
        matching = super().match(list(map(readable, inputs)), list(map(readable, outputs)))
        matches = [Match(*(list(map(original, records)) for records in match)) for match in matching.matches]
        has_binary = any(is_binary(self._identifiers.decoded(record).value) for record in (*inputs[:1], *outputs[:1]))
        # The position of a word in the readable form means nothing to the user.
        word = r"(any word|word \d+|number \d+) in the value"
        method = re.sub(word, "the input's id in the value", matching.method) if has_binary else matching.method
        return replace(matching, method=method, matches=matches)


class _ByUsersIds(Matcher):
    """Matches the records that have the same id. An input without an id is left out, because it needs no output."""

    def __init__(self, identifiers: Identifiers) -> None:
        super().__init__()
        self._identifiers = identifiers

    def match(self, inputs: Sequence[TopicRecord], outputs: Sequence[TopicRecord]) -> Matching:
        matches: defaultdict[str, Match] = defaultdict(lambda: Match([], []))
        for record in inputs:
            if ids := self._identifiers.ids(record):
                matches[ids[0]].inputs.append(record)
        for record in outputs:
            for identifier in filter(matches.__contains__, {*self._identifiers.ids(record)}):
                matches[identifier].outputs.append(record)
        method = self._identifiers.method(record.topic for record in (*inputs[:1], *outputs[:1]))
        return Matching(method, list(matches.values()))
