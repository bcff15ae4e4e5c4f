"""Tests how binary records and the user's ids are matched, and how a lost record is named."""

import struct
from random import Random

import pytest

from brokerdemo.common.errors import ClusterError
from brokerdemo.testing.certify.check import gets_outputs
from brokerdemo.testing.harness.programs.user_commands import decoder, encoded
from brokerdemo.testing.judge.identifiers import Identifiers, IdPlaces
from brokerdemo.testing.judge.matching import TopicRecord
from tests.brokerdemo.testing.judge.matches import unanswered

NUMBERS = range(100_001, 101_001)


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


ENCODINGS = {
    "protobuf": lambda number: b"\x08" + varint(number),
    "avro": lambda number: b"\0\0\0\0\x07" + varint(2 * number),
    "avro string": lambda number: b"\0\0\0\0\x07\x18order-%d" % number,
    "big-endian": lambda number: struct.pack(">q", number),
    "little-endian": lambda number: struct.pack("<i", number),
}


def records(topic, values):
    return [TopicRecord(topic, 0, offset, None, value) for offset, value in enumerate(values)]


def identifiers(**arguments):
    return Identifiers(lambda: NUMBERS, **arguments)


@pytest.mark.parametrize("encode", ENCODINGS.values(), ids=ENCODINGS)
def test_the_number_is_found_in_binary_values_beside_random_bytes(encode):
    random = Random(1)
    orders = records("orders", (encode(number) + random.randbytes(40) for number in NUMBERS))
    values = (random.randbytes(random.randrange(30, 40)) + encode(number) for number in NUMBERS if number != 100_500)
    matching = identifiers().matcher().match(orders, records("invoices", values))
    assert matching.method == "by the input's id in the value"
    assert unanswered(matching) == [orders[499]]
    assert {len(match.outputs) for match in matching.matches} == {0, 1}


@pytest.mark.parametrize(
    "encode",
    [
        lambda name: b"\x0a%c%s" % (len(name), name),
        lambda name: b"\0%c%s" % (2 * len(name), name),
        b"35=8\x0111=%s\x01".__mod__,
    ],
    ids=["protobuf", "avro", "fix"],
)
def test_the_ids_of_a_sample_file_are_found_in_binary_values(encode):
    random = Random(1)
    names = [b"ORD-%030X" % random.getrandbits(100) for _ in range(100)]
    orders = records("orders", (b'{"id": "%s", "item": "book"}' % name for name in names))
    invoices = records("invoices", (encode(name) + random.randbytes(8) + b"\0" for name in names[:40] + names[41:]))
    matcher = identifiers(samples=[order.value for order in orders]).matcher()
    assert unanswered(matcher.match(orders, invoices)) == [orders[40]]


def test_binary_values_without_the_number_are_only_counted():
    random = Random(1)
    values = [b"\0" + random.randbytes(8) for _ in range(100)]
    orders, invoices = records("orders", values), records("invoices", (value + b" 7" for value in values))
    assert identifiers().matcher().match(orders, invoices).only_counted


def test_a_function_gives_the_ids_and_exempts_inputs():
    def id_of(record):
        if record.topic == "invoices":
            return record.value.split()
        return None if record.value == b"ping" else int(record.value)

    orders = records("orders", [b"1", b"ping", b"2", b"3"])
    assert unanswered(identifiers(id_of=id_of).matcher().match(orders, records("invoices", [b"1 3"]))) == [orders[2]]


def test_a_function_that_fails_is_named_with_its_record():
    with pytest.raises(ClusterError, match=r"(?s)id_of failed on orders/0 offset 0 'x'.*ValueError"):
        identifiers(id_of=lambda record: int(record.value)).prepare(records("orders", [b"x"]))


@pytest.mark.processes
def test_a_decoder_command_gets_the_topic_and_may_reject_only_text():
    decode = decoder('test "$BROKERDEMO_TOPIC" = invoices && tr -d "\\000"')
    order, invoice, binary_order = (
        *records("orders", [b"A-7"]),
        *records("invoices", [b"\0A-7"]),
        TopicRecord("orders", 0, 1, None, b"\0"),
    )
    assert [identifiers(decode=decode).decoded(record).value for record in (order, invoice)] == [b"A-7", b"A-7"]
    with pytest.raises(ClusterError, match=r"(?s)the decoder failed on orders/0 offset 1.*exit code 1"):
        identifiers(decode=decode).decoded(binary_order)


@pytest.mark.processes
def test_an_encoder_gives_bytes_or_an_error():
    assert encoded("tr a b", "orders", b"a\0") == b"b\0"
    with pytest.raises(ClusterError, match="it returned str instead of bytes"):
        encoded(bytes.decode, "orders", b"a")


@pytest.mark.parametrize(
    ("value", "name"),
    [
        (b"100007", "'100007'"),
        (b"x" * 50 + b" 100007", f"'{'x' * 40}' (id 100007)"),
        (b"\x08" + varint(100_007), r"b'\x08\xa7\x8d\x06' (id 100007)"),
    ],
)
def test_a_lost_record_is_named_with_its_id(value, name):
    assert identifiers().name(records("orders", [value])) == f"orders/0 offset 0 {name}"


@pytest.mark.parametrize(
    ("check", "expected"),
    [(lambda orders: 0, False), (lambda orders, db=None: 0, False), ([].extend, False), (lambda a, b: 0, True)],
)
def test_only_a_check_that_needs_two_arguments_gets_the_outputs(check, expected):
    assert gets_outputs(check) == expected


def test_the_annotation_of_a_check_may_exist_only_for_a_type_checker():
    def check(orders: Undefined, outputs): ...  # noqa: F821

    assert gets_outputs(check)


def framed(schema_id, payload):
    return b"\0" + schema_id.to_bytes(4) + payload


def test_the_id_of_a_schema_is_not_taken_for_that_of_an_input():
    names = [b"\6ann", b"\14robert", b"\10zoey"]
    payloads = [names[number % 3] + varint(2 * number) for number in NUMBERS[:300]]
    orders = records("orders", [framed(100_041, payload) for payload in payloads])
    invoices = records("invoices", [framed(100_042, payload + b"\2") for payload in payloads])
    assert unanswered(identifiers().matcher().match(orders, invoices[1:])) == orders[:1]


def test_a_field_is_read_from_json_behind_a_frame():
    (order,) = records("orders", [framed(7, b'{"order": {"id": "A-7"}}')])
    assert identifiers(id_of=IdPlaces(["field:order.id"])).ids(order) == ["A-7"]
