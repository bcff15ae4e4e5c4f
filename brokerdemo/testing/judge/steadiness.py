"""Recognises a service that computes each output from its input alone, so that no control is needed for its contents.

The time before the first fault then shows what every later output must look like.
"""

import re
from collections.abc import Hashable

from brokerdemo.testing.judge.content import mask
from brokerdemo.testing.judge.identifiers import is_binary
from brokerdemo.testing.judge.matching import TopicRecord
from brokerdemo.testing.judge.observation import BASELINE
from brokerdemo.testing.judge.ties import Ties

_LONG_VARINT = re.compile(rb"[\x80-\xff]{4,9}[\x01-\x7f]")
"""A number of Avro or Protobuf that is large enough to be a timestamp."""


def is_steady(ties: Ties) -> bool:
    """Return whether each output equals one from before the first fault, apart from `{n}`, times and random ids."""
    feed, identifiers, baseline = ties.service.feed, ties.service.identifiers, ties.stages[BASELINE]
    assert feed is not None
    assert identifiers is not None

    def shape(output: TopicRecord, number: int | None) -> Hashable:
        topic, _, _, key, value, headers = identifiers.decoded(output)
        parts = (key, value, *(data for _, data in headers))
        return topic, *(data and _without_variables(data, number) for data in parts)

    if not ties.is_exact:
        shapes_ns = {shape(output, None): t_ns for output, t_ns in reversed(list(ties.outputs_ns.items()))}
        return all(t_ns <= baseline.drained_ns for t_ns in shapes_ns.values())
    early = {record for record, t_ns in ties.inputs_ns.items() if t_ns <= baseline.fed_ns}
    known_lines = set(map(feed.line_of, early))
    expected: dict[Hashable, set[Hashable]] = {}
    for record, outputs in sorted(ties.outputs.items(), key=lambda item: item[0] not in early):
        line = feed.line_of(record)
        if outputs and line not in known_lines:
            return False
        for topic in {output.topic for output in outputs}:
            shapes = {shape(output, feed.number_of(record)) for output in outputs if output.topic == topic}
            if record in early:
                expected.setdefault((line, topic), shapes)
            # A dead letter that only a fault causes has nothing to be compared with.
            if expected.get((line, topic), shapes) != shapes:
                return False
    return True


def _without_variables(data: bytes, number: int | None) -> bytes | None:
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
