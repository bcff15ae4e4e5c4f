"""Validates and transforms a producer's batch before the leader appends it. Kafka counterpart: LogValidator.

Kafka parses every record. Here a small batch is checked completely, but a large one only at its beginning, which keeps
validation much cheaper than building the batch. A client that encodes batches wrongly does so for small ones too.
"""

from dataclasses import dataclass

from brokerdemo.kafka.compression import Compression, TooLargeError, decompress, has_magic
from brokerdemo.kafka.errors import ErrorCode, InvalidRecordsError, KafkaError
from brokerdemo.kafka.frames import read_varint
from brokerdemo.kafka.record_batch import (
    HEADER_BYTES,
    MAGIC,
    MAGIC_AT,
    NO_PRODUCER_ID,
    NO_TIMESTAMP_MS,
    BatchHeader,
    Buffer,
    CorruptBatchError,
    body_of,
    check,
    keyed_records,
    read_header,
    timestamps,
    with_append_time,
    with_compression,
    with_records,
)
from brokerdemo.kafka.schema import INT64_MAX

# Limits of validation: how many records have their length checked, how many have all fields checked, and up to which
# compressed and uncompressed sizes a batch is decompressed.
RECORDS_MAX = 200
RECORDS_IN_FULL = 3
PACKED_BYTES_MAX = 32 * 1024
PLAIN_BYTES_MAX = 64 * 1024

NO_LIMIT_MS = INT64_MAX


@dataclass(frozen=True, slots=True)
class LogSettings:
    """The topic settings that apply to a log, with Kafka's names and defaults. -1 means no limit."""

    segment_bytes: int = 1 << 30
    segment_ms: int = 7 * 24 * 3600 * 1000
    segment_jitter_ms: int = 0
    retention_ms: int = 7 * 24 * 3600 * 1000
    retention_bytes: int = -1
    max_message_bytes: int = (1 << 20) + 12
    compact: bool = False
    """True if `cleanup.policy` includes `compact`."""
    delete_retention_ms: int = 24 * 3600 * 1000
    min_cleanable_dirty_ratio: float = 0.5
    min_compaction_lag_ms: int = 0
    max_compaction_lag_ms: int = NO_LIMIT_MS
    log_append_time: bool = False
    timestamp_before_max_ms: int = NO_LIMIT_MS
    timestamp_after_max_ms: int = NO_LIMIT_MS
    compression: int | None = None
    """The codec to store batches with, or None to keep the producer's."""
    compression_level: int | None = None
    flush_messages: int = INT64_MAX
    flush_ms: int = NO_LIMIT_MS


def check_produced(batch: memoryview, settings: LogSettings) -> BatchHeader:
    """Validate the batch that a Produce request has for one partition, and return its header.

    May raise `KafkaError`.
    """
    if len(batch) < HEADER_BYTES or batch[MAGIC_AT] != MAGIC:
        raise _invalid(f"a produce request must contain one record batch of version {MAGIC} per partition")
    header = read_header(batch)
    size_bytes = header.size_bytes
    _check_size(size_bytes, settings)
    if size_bytes > settings.segment_bytes:
        raise KafkaError(
            ErrorCode.RECORD_LIST_TOO_LARGE,
            f"a record batch of {size_bytes} bytes is larger than segment.bytes of the topic, {settings.segment_bytes}",
        )
    if size_bytes != len(batch):
        raise _invalid(
            f"a produce request must contain one complete record batch per partition; "
            f"this one has {size_bytes} bytes, and {len(batch)} were sent"
        )
    check(header, batch)
    if header.record_count < 1 or header.last_offset_delta != header.record_count - 1:
        raise _invalid(f"a record batch with {header.record_count} records and {header.last_offset_delta + 1} offsets")
    if header.base_offset != 0:
        raise _invalid(f"a producer's record batch must begin at offset 0, not {header.base_offset}")
    if header.is_control:
        raise _invalid("only brokers write control batches")
    if header.producer_id != NO_PRODUCER_ID and header.base_sequence < 0:
        raise _invalid(f"producer {header.producer_id} sent a record batch without a sequence number")
    _check_records(header, batch)
    if settings.compact:
        _check_keys(header, batch)
    return header


def as_configured(header: BatchHeader, batch: memoryview, settings: LogSettings, now_ms: int) -> memoryview:
    """Return the batch with the topic's compression and timestamp type applied, and with a maximum timestamp.

    Raise `KafkaError` if the result is too large, or if a timestamp is outside the topic's limits.
    """
    if header.max_timestamp_ms < header.base_timestamp_ms and not settings.log_append_time:
        batch = _with_max_timestamp(header, batch)
        header = read_header(batch)
    if settings.compression not in (None, header.compression):
        batch = memoryview(with_compression(header, batch, settings.compression, settings.compression_level))
        header = read_header(batch)
        _check_size(header.size_bytes, settings)
    if settings.log_append_time:
        return memoryview(with_append_time(header, batch, now_ms))
    if min(settings.timestamp_before_max_ms, settings.timestamp_after_max_ms) < NO_LIMIT_MS:
        _check_timestamps(header, batch, settings, now_ms)
    return batch


def _with_max_timestamp(header: BatchHeader, batch: memoryview) -> memoryview:
    """Return the batch with the highest timestamp of its records in its header, or unchanged if they are malformed.

    Some clients, such as older versions of sarama, leave that field at -1, because Kafka always computes it. Retention,
    the expiration of producer ids and lookups by timestamp all depend on it.
    """
    try:
        body = body_of(header, batch)
        return memoryview(with_records(header, body, list(keyed_records(header, body))))
    except CorruptBatchError:
        return batch


def _check_size(size_bytes: int, settings: LogSettings) -> None:
    if size_bytes > settings.max_message_bytes:
        raise KafkaError(
            ErrorCode.MESSAGE_TOO_LARGE,
            f"a record batch of {size_bytes} bytes is larger than max.message.bytes of the topic, "
            f"{settings.max_message_bytes}",
        )


def _check_records(header: BatchHeader, batch: memoryview) -> None:
    """Raise `KafkaError` unless the record lengths and the record count are consistent with the batch."""
    packed = batch[HEADER_BYTES:]
    body: Buffer = packed
    if header.compression != Compression.NONE:
        if len(packed) > PACKED_BYTES_MAX and has_magic(header.compression, packed):
            return
        try:
            body = decompress(header.compression, packed, PLAIN_BYTES_MAX)
        except TooLargeError:
            return
        except ValueError as error:
            raise _invalid(f"the records cannot be decompressed: {error}") from None
    at = 0
    try:
        for number in range(min(header.record_count, RECORDS_MAX)):
            low = body[at]
            if low < 0x80:  # inline varint decoding for short records
                begin = at + 1
                at = begin + (low >> 1)
            elif (high := body[at + 1]) < 0x80:
                begin = at + 2
                at = begin + (high << 6 | (low & 0x7F) >> 1)
            else:
                size, begin = read_varint(body, at)
                at = begin + size
            if number < RECORDS_IN_FULL:
                _check_fields(body, begin, at, number if header.compression else None)
        if at > len(body) or (at < len(body) and header.record_count <= RECORDS_MAX):
            raise IndexError
    except IndexError:
        raise _invalid(f"the record batch does not consist of {header.record_count} complete records") from None


def _check_fields(body: Buffer, at: int, end: int, offset_delta: int | None) -> None:
    """Raise `IndexError` if a record's fields do not fill it exactly, or its offset delta is not `offset_delta`.

    Pass None to skip the offset check. Like Kafka, the caller checks the offsets of compressed records only.
    """
    _, at = read_varint(body, at + 1)  # timestamp
    found, at = read_varint(body, at)
    for _ in range(2):  # key and value
        size, at = read_varint(body, at)
        at += max(size, 0)
    header_count, at = read_varint(body, at)
    for _ in range(2 * header_count):
        size, at = read_varint(body, at)
        at += max(size, 0)
    if at != end or header_count < 0 or offset_delta not in (None, found):
        raise IndexError


def _check_keys(header: BatchHeader, batch: memoryview) -> None:
    """Raise `InvalidRecordsError` for records without a key, which a compacted topic cannot store."""
    found = enumerate(keyed_records(header, body_of(header, batch)))
    keyless = [number for number, record in found if record.key is None]
    if keyless:
        reason = "a compacted topic does not accept a record without a key"
        raise InvalidRecordsError(ErrorCode.INVALID_RECORD, dict.fromkeys(keyless, reason))


def _check_timestamps(header: BatchHeader, batch: memoryview, settings: LogSettings, now_ms: int) -> None:
    earliest, latest = now_ms - settings.timestamp_before_max_ms, now_ms + settings.timestamp_after_max_ms
    wrong = {
        number: f"timestamp {timestamp_ms} is outside the allowed range, {earliest} to {latest}"
        for number, timestamp_ms in enumerate(timestamps(header, batch))
        if timestamp_ms != NO_TIMESTAMP_MS and not earliest <= timestamp_ms <= latest
    }
    if wrong:
        raise InvalidRecordsError(ErrorCode.INVALID_TIMESTAMP, wrong)


def _invalid(reason: str) -> KafkaError:
    return KafkaError(ErrorCode.INVALID_RECORD, reason)
