"""Legacy message sets, compared with aiokafka's codec for old brokers."""

import zlib
from contextlib import suppress
from typing import Any

import pytest
from aiokafka.record.legacy_records import LegacyRecordBatchBuilder
from aiokafka.record.memory_records import MemoryRecords
from hypothesis import given
from hypothesis import strategies as st

from brokerdemo.kafka.compression import Compression, compress
from brokerdemo.kafka.message_set import from_batches, to_batch
from brokerdemo.kafka.record_batch import (
    CorruptBatchError,
    Record,
    TxnMarker,
    build,
    build_marker,
    read_header,
    records,
    stored_as,
)

RECORDS = [
    Record(b"one", b"a", 1000, offset=0),
    Record(None, b"b", 2000, offset=1),
    Record(b"x" * 500, None, 3000, offset=2),
]


def sent(magic: int, codec: Compression = Compression.NONE) -> memoryview:
    builder: Any = LegacyRecordBatchBuilder(magic, codec, 100_000)
    for record in RECORDS:
        builder.append(record.offset, timestamp=record.timestamp_ms, key=record.key, value=record.value)
    return memoryview(bytes(builder.build()))


def with_wrong_checksum(message_set: memoryview) -> memoryview:
    """Return the message set with the wrong LZ4 header checksum that Kafka 0.9 clients write (KAFKA-3160)."""
    changed = bytearray(message_set)
    at = changed.index(bytes.fromhex("04224d18"))
    changed[at + 4 : at + 7] = b"\x60\x40\x00"
    changed[12:16] = zlib.crc32(changed[16:]).to_bytes(4, "big")
    return memoryview(changed)


def test_lz4_with_a_wrong_checksum() -> None:
    plain = to_batch(sent(1))
    frame = compress(Compression.LZ4, bytes(sent(1)))
    message = bytes([1, Compression.LZ4]) + bytes(8) + (-1).to_bytes(4, "big", signed=True)
    message += len(frame).to_bytes(4, "big") + frame
    entry = bytes(8) + (len(message) + 4).to_bytes(4, "big") + bytes(4) + message
    assert list(records(to_batch(with_wrong_checksum(memoryview(entry))))) == list(records(plain))


@pytest.mark.parametrize("codec", [Compression.NONE, Compression.GZIP, Compression.SNAPPY])
@pytest.mark.parametrize("magic", [0, 1])
def test_what_old_producers_send(magic: int, codec: Compression) -> None:
    batch = to_batch(sent(magic, codec))
    assert read_header(batch).compression == codec
    assert list(records(batch)) == [record if magic else record._replace(timestamp_ms=-1) for record in RECORDS]


@pytest.mark.parametrize("magic", [0, 1])
def test_what_old_consumers_read(magic: int) -> None:
    stored = b""
    for offset, batch in ((10, build(RECORDS)), (13, build_marker(TxnMarker(True, 0), 5, 0, 1)), (14, build(RECORDS))):
        stored += b"".join(stored_as(read_header(batch), memoryview(batch), offset, 0))
    found: Any = MemoryRecords(from_batches(stored, magic, from_offset=11))
    read = []
    while found.has_next():
        read += [(record.offset, record.key, record.value, record.timestamp) for record in found.next_batch()]
    expected = [(offset + record.offset, record) for offset in (10, 14) for record in RECORDS][1:]
    assert read == [
        (offset, record.key, record.value, record.timestamp_ms if magic else None) for offset, record in expected
    ]


@given(data=st.binary(max_size=100), at=st.integers(0, 600), codec=st.sampled_from([0, 1, 2]))
def test_any_bytes(data: bytes, at: int, codec: int) -> None:
    good = bytes(sent(1, Compression(codec)))
    for damaged in (data, good[:at] + data, good[:at] + data + good[at + len(data) :]):
        with suppress(CorruptBatchError):
            read_header(to_batch(memoryview(damaged)))


@pytest.mark.parametrize("end", range(1, 40, 7))
def test_damaged_message_sets(end: int) -> None:
    good = sent(1)
    changed = bytearray(good)
    changed[12 + end % 20] ^= 1
    for damaged in (good[:-end], changed, b"", bytes(end)):
        with pytest.raises(CorruptBatchError):
            to_batch(memoryview(damaged))
