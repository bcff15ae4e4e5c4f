"""Which batches a leader accepts from a producer. Apache Kafka 3.9.2 accepts and rejects the same ones.

Kafka's error for records that it cannot decompress is UNKNOWN_SERVER_ERROR.
"""

import struct
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest
from crc32c import crc32c
from hypothesis import given
from hypothesis import strategies as st

from brokerdemo.broker.storage.log_validator import RECORDS_MAX, LogSettings, as_configured, check_produced
from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.kafka.compression import Compression, compress
from brokerdemo.kafka.errors import ErrorCode, InvalidRecordsError, KafkaError
from brokerdemo.kafka.record_batch import HEADER_BYTES, Record, build, read_header, records

RECORDS = [Record(b"one", b"a", 1000), Record(b"two", b"b", 2000), Record(b"x" * 100, b"c", 3000, [("h", b"v")])]


def made(body: Callable[[bytes], bytes] = bytes, given: list[Record] = RECORDS, **header: int) -> memoryview:
    """Return a valid producer batch, with its body transformed by `body` and the given header fields overridden."""
    batch = build(given)
    changed = body(batch[HEADER_BYTES:])
    fields = read_header(batch)._replace(**{"batch_length": HEADER_BYTES - 12 + len(changed), **header})
    sent = bytearray(struct.pack(">qiibIhiqqqhii", *fields) + changed)
    struct.pack_into(">I", sent, 17, crc32c(bytes(sent[21:])))
    return memoryview(bytes(sent))


def packed(codec: Compression, cut: int = 0, **header: int) -> memoryview:
    return made(lambda body: compress(codec, body)[: -cut or None], attributes=codec, **header)


CODECS = [codec for codec in Compression if codec]
LONG = [Record(b"%d" % n) for n in range(RECORDS_MAX + 1)]
TAKEN = {
    "plain": made(),
    **{codec.name: packed(codec) for codec in CODECS},
    "no key": made(given=[Record(b"v")]),
    "no value": made(given=[Record(None, b"k")]),
    "long": made(given=LONG),
    "a producer": made(producer_id=5, producer_epoch=0, base_sequence=0),
    "a sequence number without a producer": made(base_sequence=0),
    "times that are not those of the records": made(max_timestamp_ms=-1),
    "an unknown attribute": made(attributes=128),
    "bytes behind a gzip stream": made(lambda body: compress(1, body) + b"xx", attributes=1),
}
REJECTED = {
    "more records than there are": made(record_count=5, last_offset_delta=4),
    "fewer records than there are": made(record_count=2, last_offset_delta=1),
    "no records": made(lambda _: b"", record_count=0, last_offset_delta=-1),
    "another number of offsets": made(record_count=2),
    **{f"plain bytes marked {codec.name}": made(attributes=codec) for codec in CODECS},
    **{f"50 kB marked {codec.name}": made(given=[Record(bytes(50))] * 1000, attributes=codec) for codec in CODECS},
    **{f"half of {codec.name}": packed(codec, cut=8) for codec in CODECS},
    **{f"too few in {codec.name}": packed(codec, record_count=5, last_offset_delta=4) for codec in CODECS},
    "an unknown compression": made(attributes=5),
    "gzip marked plain": made(lambda body: compress(1, body)),
    "a byte too many": made(lambda body: body + b"\0"),
    "a byte too few": made(lambda body: body[:-1]),
    "a key that is longer than its record": made(lambda body: body[:4] + b"\x7e" + body[5:]),
    "headers that are not there": made(lambda body: body[:-1] + b"\x0a", given=RECORDS[:1]),
    "a first offset": made(base_offset=7),
    "a first offset, compressed": packed(Compression.GZIP, base_offset=7),
    "offsets with a gap, compressed": made(lambda body: compress(1, body[:3] + b"\x08" + body[4:]), attributes=1),
    "a producer without a sequence number": made(producer_id=5, producer_epoch=0),
    "the end of a transaction": made(attributes=32),
    "an old version": made(magic=1),
    "two batches": memoryview(bytes(made()) * 2),
    "nothing": memoryview(b""),
}


@pytest.mark.parametrize("name", TAKEN)
def test_accepted(name: str) -> None:
    header = check_produced(TAKEN[name], LogSettings())
    assert header == read_header(TAKEN[name])


@pytest.mark.parametrize("name", REJECTED)
def test_rejected(name: str) -> None:
    with pytest.raises(KafkaError) as rejected:
        check_produced(REJECTED[name], LogSettings())
    assert rejected.value.code is ErrorCode.INVALID_RECORD


@given(
    body=st.binary(max_size=200), codec=st.sampled_from(Compression), count=st.integers(1, 300), compact=st.booleans()
)
def test_any_bytes(body: bytes, codec: Compression, count: int, compact: bool) -> None:
    header = {"attributes": codec, "record_count": count, "last_offset_delta": count - 1}
    for damaged in (body, compress(codec, body), compress(codec, made()[HEADER_BYTES:].tobytes() + body)):
        with suppress(KafkaError):
            check_produced(made(lambda _, changed=damaged: changed, **header), LogSettings(compact=compact))


def test_a_compacted_topic_names_the_records_without_a_key() -> None:
    batch = made(given=[Record(b"v", b"k"), Record(b"v"), Record(b"v", b"k"), Record(b"v")])
    with pytest.raises(InvalidRecordsError) as rejected:
        check_produced(batch, LogSettings(compact=True))
    assert list(rejected.value.reasons) == [1, 3]


@pytest.mark.parametrize("wanted", Compression)
@pytest.mark.parametrize("sent", Compression)
def test_records_get_the_compression_of_their_topic(sent: Compression, wanted: Compression) -> None:
    batch = packed(sent)
    header = read_header(batch)
    for level in (None, 9):
        settings = LogSettings(compression=wanted, compression_level=level)
        stored = as_configured(header, batch, settings, now_ms=7)
        assert check_produced(stored, settings).compression == wanted
        assert list(records(stored)) == list(records(made()))
        assert (stored is batch) == (sent == wanted)


def test_a_topic_may_limit_timestamps() -> None:
    """The records have the timestamps 1000, 2000 and 3000 ms. A record without a timestamp is always accepted."""
    batch = made()
    assert as_configured(read_header(batch), batch, LogSettings(timestamp_before_max_ms=3000), 4000) is batch
    for now_ms, limits, wrong in [
        (4001, {"timestamp_before_max_ms": 3000}, [0]),
        (1500, {"timestamp_after_max_ms": 500}, [2]),
        (2000, {"timestamp_before_max_ms": 0, "timestamp_after_max_ms": 0}, [0, 2]),
    ]:
        with pytest.raises(InvalidRecordsError) as rejected:
            as_configured(read_header(batch), batch, LogSettings(**limits), now_ms)
        assert (rejected.value.code, list(rejected.value.reasons)) == (ErrorCode.INVALID_TIMESTAMP, wrong)
    without = made(given=[Record(b"v")])
    assert as_configured(read_header(without), without, LogSettings(timestamp_before_max_ms=0), 4000) is without


def test_records_that_grow_too_large_for_their_topic_are_rejected() -> None:
    batch = packed(Compression.GZIP, cut=0)
    settings = LogSettings(compression=Compression.NONE, max_message_bytes=len(batch))
    check_produced(batch, settings)
    with pytest.raises(KafkaError) as rejected:
        as_configured(read_header(batch), batch, settings, now_ms=7)
    assert rejected.value.code is ErrorCode.MESSAGE_TOO_LARGE


@pytest.mark.parametrize("codec", Compression)
def test_a_missing_max_timestamp_is_taken_from_the_records(codec: Compression) -> None:
    sent = packed(codec, max_timestamp_ms=-1) if codec else made(max_timestamp_ms=-1)
    stored = as_configured(read_header(sent), sent, LogSettings(), 5000)
    header = check_produced(stored, LogSettings())
    assert (header.max_timestamp_ms, header.compression) == (3000, codec)
    assert list(records(stored)) == list(records(sent))


def test_a_batch_without_a_max_timestamp_is_retained_and_deduplicated(tmp_path: Path) -> None:
    """The batch shares its segment with an expired one, which alone would decide the segment's age."""
    log, now_ms = PartitionLog.open(tmp_path, "t", 0, b"x" * 16, LogSettings()), 10**12
    log.append_as_leader(made(), 0)
    producer = {"producer_id": 5, "producer_epoch": 0, "base_sequence": 0}
    recent = made(given=[Record(b"recent", None, now_ms)], max_timestamp_ms=-1, **producer)
    offset = log.append_as_leader(recent, 0).first_offset
    log.delete_old_segments(now_ms, log.log_end_offset)
    assert (log.log_start_offset, log.append_as_leader(recent, 0).duplicate) == (offset, True)
