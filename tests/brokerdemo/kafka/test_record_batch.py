"""Record batches: compatibility with the bytes that Kafka clients write, checksums, and every compression codec."""

import gzip
import struct
from collections.abc import Callable

import cramjam
import pytest
from hypothesis import given
from hypothesis import strategies as st

from brokerdemo.kafka.compression import Compression
from brokerdemo.kafka.record_batch import (
    HEADER_BYTES,
    CorruptBatchError,
    Record,
    batches,
    build,
    check,
    read_header,
    records,
    stored_as,
)
from tests.brokerdemo.histories import examples

# Written by kafka-python 3.0's DefaultRecordBatchBuilder: producer 5, epoch 3, sequence 7, transactional.
WRITTEN_BY_A_CLIENT = bytes.fromhex(
    "0000000000000000000000580000000002c428e1fc00100000000200000000000003e800000000000003e900000000000000"
    "050003000000070000000330000000066b65790a76616c75650402680278086e756c6c010c0013020101000c000204000000"
)
ITS_RECORDS = [
    Record(b"value", b"key", 1000, (("h", b"x"), ("null", None))),
    Record(None, None, 990),
    Record(b"", b"", 1001),
]


def test_a_batch_is_built_as_clients_build_it() -> None:
    built = build(
        ITS_RECORDS,
        leader_epoch=0,
        producer_id=5,
        producer_epoch=3,
        base_sequence=7,
        is_transactional=True,
    )
    assert built == WRITTEN_BY_A_CLIENT


def test_the_records_of_a_client_are_read() -> None:
    assert [record._replace(offset=-1) for record in records(WRITTEN_BY_A_CLIENT)] == ITS_RECORDS
    assert [record.offset for record in records(WRITTEN_BY_A_CLIENT)] == [0, 1, 2]


def test_a_stored_batch_has_new_offsets_and_its_old_checksum() -> None:
    header = read_header(WRITTEN_BY_A_CLIENT)
    stored = b"".join(stored_as(header, memoryview(WRITTEN_BY_A_CLIENT), base_offset=1 << 40, leader_epoch=9))
    [(patched, batch)] = batches(stored)
    check(patched, batch)
    assert patched == header._replace(base_offset=1 << 40, partition_leader_epoch=9)
    assert [record.offset for record in records(batch)] == [(1 << 40) + n for n in range(3)]


def test_every_damaged_byte_behind_the_checksum_is_found() -> None:
    for position in range(17, len(WRITTEN_BY_A_CLIENT)):
        damaged = bytearray(WRITTEN_BY_A_CLIENT)
        damaged[position] ^= 0x10
        with pytest.raises(CorruptBatchError, match="CRC-32C"):
            check(read_header(damaged), damaged)


def test_a_partial_batch_at_the_end_is_left_out() -> None:
    two = WRITTEN_BY_A_CLIENT * 2
    for end in range(len(two) + 1):
        assert len(list(batches(two[:end]))) == end // len(WRITTEN_BY_A_CLIENT)


@pytest.mark.parametrize(("at", "written"), [(16, b"\x01"), (8, b"\x00\x00\x00\x30"), (8, b"\xff\xff\xff\xff")])
def test_bytes_that_are_no_batch_are_rejected(at: int, written: bytes) -> None:
    damaged = bytearray(WRITTEN_BY_A_CLIENT)
    damaged[at : at + len(written)] = written
    with pytest.raises(CorruptBatchError):
        list(batches(damaged))


def xerial(plain: bytes) -> bytes:
    """Compress as snappy-java's SnappyOutputStream does: a header, then length-prefixed blocks."""
    blocks = [bytes(cramjam.snappy.compress_raw(plain[at : at + 50])) for at in range(0, len(plain), 50)]
    return b"\x82SNAPPY\x00" + struct.pack(">ii", 1, 1) + b"".join(struct.pack(">i", len(b)) + b for b in blocks)


@pytest.mark.parametrize(
    ("compression", "compress"),
    [
        (Compression.GZIP, gzip.compress),
        (Compression.SNAPPY, lambda plain: bytes(cramjam.snappy.compress_raw(plain))),
        (Compression.SNAPPY, xerial),
        (Compression.LZ4, lambda plain: bytes(cramjam.lz4.compress(plain))),
        (Compression.ZSTD, lambda plain: bytes(cramjam.zstd.compress(plain))),
    ],
)
def test_compressed_records_are_read(compression: Compression, compress: Callable[[bytes], bytes]) -> None:
    given_records = [Record(b"v" * n, timestamp_ms=n) for n in range(50)]
    plain = build(given_records)
    body = compress(plain[HEADER_BYTES:])
    batch = bytearray(plain[:HEADER_BYTES] + body)
    struct.pack_into(">i", batch, 8, len(batch) - 12)
    struct.pack_into(">h", batch, 21, compression)
    assert [record._replace(offset=-1) for record in records(batch)] == given_records
    batch[HEADER_BYTES:] = b"\x07" * len(body)
    with pytest.raises(CorruptBatchError):
        list(records(batch))


contents = st.none() | st.binary(max_size=300)
any_record = st.builds(
    Record,
    value=contents,
    key=contents,
    timestamp_ms=st.integers(-1, 1 << 50),
    headers=st.lists(st.tuples(st.text(max_size=5), contents), max_size=3).map(tuple),
)


@examples(30)
@given(st.lists(any_record, min_size=1, max_size=20), st.integers(0, 1 << 60))
def test_records_survive_a_round_trip(given_records: list[Record], base_offset: int) -> None:
    batch = build(given_records, base_offset=base_offset)
    assert list(records(batch)) == [r._replace(offset=base_offset + n) for n, r in enumerate(given_records)]


@examples(30)
@given(st.binary(max_size=200))
def test_malformed_records_raise_and_do_not_hang(body: bytes) -> None:
    batch = bytearray(build([Record(b"")])[:HEADER_BYTES] + body)
    struct.pack_into(">i", batch, 8, len(batch) - 12)
    struct.pack_into(">i", batch, 57, 1000)
    with pytest.raises(CorruptBatchError):
        list(records(batch))
