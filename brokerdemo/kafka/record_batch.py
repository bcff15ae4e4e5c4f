"""Record batches of version 2, the format in which records are produced, stored and fetched.

A broker reads the 61-byte header, checks the CRC-32C, and appends the batch with a new base offset and partition leader
epoch. The CRC does not cover these two fields, so it stays valid and the records are stored as they arrived.

    base_offset int64 | batch_length int32 | partition_leader_epoch int32 | magic int8 | crc uint32 |
    attributes int16 | last_offset_delta int32 | base_timestamp int64 | max_timestamp int64 | producer_id int64 |
    producer_epoch int16 | base_sequence int32 | record_count int32 | records (compressed as a whole, or plain)

Kafka counterpart: DefaultRecordBatch, DefaultRecord.
"""

import struct
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from crc32c import crc32c

from brokerdemo.kafka.compression import compress, decompress
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.frames import put_varint, read_varint
from brokerdemo.kafka.schema import INT64_MAX

type Buffer = bytes | bytearray | memoryview

MAGIC = 2
NO_PRODUCER_ID = -1
NO_PRODUCER_EPOCH = -1
NO_SEQUENCE = -1
NO_TIMESTAMP_MS = -1
NO_LEADER_EPOCH = -1

_HEADER = struct.Struct(">qiibIhiqqqhii")
_PREFIX = struct.Struct(">qii")
HEADER_BYTES = _HEADER.size
# `batch_length` counts the bytes after itself.
LENGTH_OVERHEAD_BYTES = 12
MAGIC_AT = 16
_CRC_AT = 17
CRC_COVERS_FROM = 21
_ATTRIBUTES_AT = 22  # the lower byte

COMPRESSION_MASK = 0b111
LOG_APPEND_TIME = 1 << 3
_TRANSACTIONAL = 1 << 4
_CONTROL = 1 << 5
_DELETE_HORIZON = 1 << 6


class CorruptBatchError(KafkaError):
    """A record batch has an invalid length, magic byte or checksum."""

    def __init__(self, message: str) -> None:
        super().__init__(ErrorCode.CORRUPT_MESSAGE, message)


class BatchHeader(NamedTuple):
    """The header of one batch, field by field as it is stored."""

    base_offset: int
    batch_length: int
    partition_leader_epoch: int
    magic: int
    crc: int
    attributes: int
    last_offset_delta: int
    base_timestamp_ms: int
    max_timestamp_ms: int
    producer_id: int
    producer_epoch: int
    base_sequence: int
    record_count: int

    @property
    def last_offset(self) -> int:
        return self.base_offset + self.last_offset_delta

    @property
    def size_bytes(self) -> int:
        """Size of the whole batch, header included."""
        return self.batch_length + LENGTH_OVERHEAD_BYTES

    @property
    def compression(self) -> int:
        """The batch's compression codec: a `Compression` value, or an invalid number from 5 to 7."""
        return self.attributes & COMPRESSION_MASK

    @property
    def is_transactional(self) -> bool:
        return bool(self.attributes & _TRANSACTIONAL)

    @property
    def is_control(self) -> bool:
        """True for a batch that a broker wrote to end a transaction. Consumers skip it."""
        return bool(self.attributes & _CONTROL)

    @property
    def has_log_append_time(self) -> bool:
        return bool(self.attributes & LOG_APPEND_TIME)

    @property
    def delete_horizon_ms(self) -> int | None:
        """When compaction may remove the batch's tombstones (KIP-534), or None if that has not been set.

        The horizon is stored in place of the base timestamp, so the records' timestamp deltas are relative to it.
        """
        return self.base_timestamp_ms if self.attributes & _DELETE_HORIZON else None

    def timestamp_of(self, delta_ms: int) -> int:
        """Return the timestamp that consumers see for a record with this timestamp delta."""
        if self.attributes & LOG_APPEND_TIME:
            return self.max_timestamp_ms
        return _as_int64(self.base_timestamp_ms + delta_ms)


class Record(NamedTuple):
    """A decoded record. `build` assigns offsets itself and ignores `offset`."""

    value: bytes | None
    key: bytes | None = None
    timestamp_ms: int = NO_TIMESTAMP_MS
    headers: Sequence[tuple[str, bytes | None]] = ()
    offset: int = -1


# --- a broker's view: headers


def read_header(buffer: Buffer, position: int = 0) -> BatchHeader:
    """Decode the batch header at `position`. The buffer must hold all 61 bytes.

    Raise `CorruptBatchError` for a wrong magic byte or an impossible length, so the caller can trust `size_bytes`.
    """
    header = BatchHeader._make(_HEADER.unpack_from(buffer, position))
    if header.magic != MAGIC:
        raise CorruptBatchError(f"record batch of magic {header.magic}; only version {MAGIC} is stored")
    if header.batch_length < HEADER_BYTES - LENGTH_OVERHEAD_BYTES:
        raise CorruptBatchError(f"record batch at offset {header.base_offset} has length {header.batch_length}")
    return header


def is_transactional(batch: Buffer) -> bool:
    """Return True if the batch has the transactional flag. The batch need not have been validated."""
    return len(batch) >= HEADER_BYTES and bool(batch[_ATTRIBUTES_AT] & _TRANSACTIONAL)


def batches(buffer: Buffer) -> Iterator[tuple[BatchHeader, memoryview]]:
    """Yield the header and a view of each complete batch in `buffer`.

    A trailing partial batch, as a fetch's byte limit can produce, is skipped. Checksums are not verified; use `check`
    for that. Raise `CorruptBatchError` for an invalid header.
    """
    view = memoryview(buffer)
    position, end = 0, len(view)
    while end - position >= HEADER_BYTES:
        header = read_header(view, position)
        batch_end = position + header.size_bytes
        if batch_end > end:
            return
        yield header, view[position:batch_end]
        position = batch_end


def check(header: BatchHeader, batch: Buffer) -> None:
    """Raise `CorruptBatchError` if the batch's CRC-32C does not match the one in its header."""
    crc = crc32c(memoryview(batch)[CRC_COVERS_FROM:])
    if crc != header.crc:
        raise CorruptBatchError(
            f"record batch at offset {header.base_offset}: CRC-32C is {crc:08x}, its header says {header.crc:08x}"
        )


def stored_as(header: BatchHeader, batch: memoryview, base_offset: int, leader_epoch: int) -> tuple[bytes, memoryview]:
    """Return the batch with a new base offset and leader epoch, as a 16-byte prefix and a view for `writev`."""
    prefix = _PREFIX.pack(base_offset, header.batch_length, leader_epoch)
    return prefix, batch[MAGIC_AT:]


def with_append_time(header: BatchHeader, batch: memoryview, now_ms: int) -> bytes:
    """Return the batch with `now_ms` as the timestamp of all records, for `message.timestamp.type=LogAppendTime`."""
    attributes = header.attributes | LOG_APPEND_TIME
    return _sealed(header._replace(attributes=attributes, max_timestamp_ms=now_ms), batch[HEADER_BYTES:])


def with_compression(header: BatchHeader, batch: memoryview, compression: int, level: int | None) -> bytes:
    """Return the batch recompressed with a different codec, for a topic that sets `compression.type`."""
    attributes = header.attributes & ~COMPRESSION_MASK | compression
    return _sealed(header._replace(attributes=attributes), compress(compression, body_of(header, batch), level))


def _sealed(header: BatchHeader, body: Buffer) -> bytes:
    """Serialize a header and body as a batch, filling in the length and the checksum."""
    batch = bytearray(HEADER_BYTES)
    batch += body
    _HEADER.pack_into(batch, 0, *header._replace(batch_length=len(batch) - LENGTH_OVERHEAD_BYTES))
    struct.pack_into(">I", batch, _CRC_AT, crc32c(memoryview(batch)[CRC_COVERS_FROM:]))
    return bytes(batch)


# --- a client's view: records


def build(
    records: Iterable[Record],
    *,
    base_offset: int = 0,
    leader_epoch: int = NO_LEADER_EPOCH,
    producer_id: int = NO_PRODUCER_ID,
    producer_epoch: int = NO_PRODUCER_EPOCH,
    base_sequence: int = NO_SEQUENCE,
    is_transactional: bool = False,
    is_control: bool = False,
) -> bytes:
    """Encode one or more records as an uncompressed batch, with consecutive offsets from `base_offset`."""
    records = list(records)
    if not records:
        raise ValueError("a record batch holds at least one record")
    base_timestamp_ms = records[0].timestamp_ms
    body = bytearray()
    for delta, record in enumerate(records):
        encoded = bytearray(b"\x00")  # attributes, which no record uses
        put_varint(encoded, _as_int64(record.timestamp_ms - base_timestamp_ms))
        put_varint(encoded, delta)
        _put_bytes(encoded, record.key)
        _put_bytes(encoded, record.value)
        put_varint(encoded, len(record.headers))
        for name, value in record.headers:
            _put_bytes(encoded, name.encode())
            _put_bytes(encoded, value)
        put_varint(body, len(encoded))
        body += encoded
    header = BatchHeader(
        base_offset,
        0,
        leader_epoch,
        MAGIC,
        0,
        (_TRANSACTIONAL if is_transactional else 0) | (_CONTROL if is_control else 0),
        len(records) - 1,
        base_timestamp_ms,
        max(record.timestamp_ms for record in records),
        producer_id,
        producer_epoch,
        base_sequence,
        len(records),
    )
    return _sealed(header, body)


def records(batch: Buffer) -> Iterator[Record]:
    """Yield the records of a batch, decompressing it if necessary. Raise `CorruptBatchError` if they are malformed."""
    view = memoryview(batch)
    header = read_header(view)
    body = body_of(header, view)
    at = 0
    try:
        for _ in range(header.record_count):
            size, at = read_varint(body, at)
            end = at + size
            if size < 0 or end > len(body):
                raise CorruptBatchError(f"record batch at offset {header.base_offset} ends within a record")
            timestamp_delta, at = read_varint(body, at + 1)
            offset_delta, at = read_varint(body, at)
            key, at = _bytes(body, at)
            value, at = _bytes(body, at)
            header_count, at = read_varint(body, at)
            headers = []
            for _ in range(header_count):
                name, at = _bytes(body, at)
                content, at = _bytes(body, at)
                headers.append(((name or b"").decode(errors="replace"), content))
            timestamp_ms = header.timestamp_of(timestamp_delta)
            yield Record(value, key, timestamp_ms, tuple(headers), header.base_offset + offset_delta)
            at = end
    except IndexError:
        raise CorruptBatchError(f"record batch at offset {header.base_offset} ends within a record") from None


def timestamps(header: BatchHeader, batch: Buffer) -> Iterator[int]:
    """Yield the timestamp of each record, several times as fast as `records`. May raise `CorruptBatchError`."""
    body, at = body_of(header, batch), 0
    try:
        for _ in range(header.record_count):
            size, at = read_varint(body, at)
            if size < 0:
                raise IndexError
            delta_ms, _ = read_varint(body, at + 1)
            yield header.timestamp_of(delta_ms)
            at += size
    except IndexError:
        raise CorruptBatchError(f"record batch at offset {header.base_offset} ends within a record") from None


def body_of(header: BatchHeader, batch: Buffer) -> bytes:
    """Return the decompressed bytes of a batch's records. Raise `CorruptBatchError` if that fails."""
    try:
        return decompress(header.compression, memoryview(batch)[HEADER_BYTES : header.size_bytes])
    except ValueError as error:
        raise CorruptBatchError(f"record batch at offset {header.base_offset}: {error}") from None


# --- a log cleaner's view: keys


class KeyedRecord(NamedTuple):
    """The fields of a record that compaction needs, and its byte positions in the batch's body."""

    offset: int
    timestamp_ms: int
    key: bytes | None
    is_tombstone: bool
    begin: int
    after_timestamp: int
    end: int


def keyed_records(header: BatchHeader, body: bytes) -> Iterator[KeyedRecord]:
    """Yield the records in a decompressed body, without copying their values. May raise `CorruptBatchError`."""
    at = 0
    try:
        for _ in range(header.record_count):
            begin = at
            size, at = read_varint(body, at)
            end = at + size
            if size < 0 or end > len(body):
                raise IndexError
            timestamp_delta, after_timestamp = read_varint(body, at + 1)
            offset_delta, at = read_varint(body, after_timestamp)
            key, at = _bytes(body, at)
            value_size, at = read_varint(body, at)
            yield KeyedRecord(
                header.base_offset + offset_delta,
                _as_int64(header.base_timestamp_ms + timestamp_delta),
                key,
                value_size < 0,
                begin,
                after_timestamp,
                end,
            )
            at = end
    except IndexError:
        raise CorruptBatchError(f"record batch at offset {header.base_offset} ends within a record") from None


def with_timestamp_delta(record: KeyedRecord, body: bytes, delta_ms: int) -> bytes:
    """Return the encoded record with its timestamp delta replaced by `delta_ms`."""
    encoded = bytearray(b"\x00")
    put_varint(encoded, _as_int64(delta_ms))
    encoded += body[record.after_timestamp : record.end]
    size = bytearray()
    put_varint(size, len(encoded))
    return bytes(size + encoded)


def with_records(
    header: BatchHeader, plain: bytes, kept: Sequence[KeyedRecord], delete_horizon_ms: int | None = None
) -> bytes:
    """Rebuild a batch with only the `kept` records, encoded in `plain`. Offsets, sequences and codec are unchanged.

    If `delete_horizon_ms` is given, the timestamp deltas in `plain` must be relative to it. The batch may be empty, in
    which case it only preserves its producer's sequence numbers.
    """
    base_timestamp_ms = header.base_timestamp_ms if delete_horizon_ms is None else delete_horizon_ms
    # With LogAppendTime, max_timestamp is the timestamp of every record and must not change.
    own_times = kept and not header.has_log_append_time
    packed = compress(header.compression, plain) if kept else b""
    attributes = header.attributes if kept else header.attributes & ~COMPRESSION_MASK
    if delete_horizon_ms is not None:
        attributes |= _DELETE_HORIZON
    highest_ms = max(record.timestamp_ms for record in kept) if own_times else header.max_timestamp_ms
    changed = header._replace(
        attributes=attributes, base_timestamp_ms=base_timestamp_ms, max_timestamp_ms=highest_ms, record_count=len(kept)
    )
    return _sealed(changed, packed)


def _as_int64(number: int) -> int:
    """Wrap around as a client's arithmetic does. The delta between two valid timestamps can overflow."""
    return number if -INT64_MAX <= number <= INT64_MAX else (number + 2**63) % 2**64 - 2**63


# --- bytes of variable length


def _put_bytes(out: bytearray, content: bytes | None) -> None:
    put_varint(out, -1 if content is None else len(content))
    out += content or b""


def _bytes(body: bytes, at: int) -> tuple[bytes | None, int]:
    """Read a length-prefixed field. Return its bytes (None for null) and the position after it."""
    size, at = read_varint(body, at)
    if size < 0:
        return None, at
    end = at + size
    if end > len(body):
        raise IndexError
    return body[at:end], end


# --- transaction markers: control batches of one record

_MARKER_KEY = struct.Struct(">hh")  # version, and 0 for an abort or 1 for a commit
_MARKER_VALUE = struct.Struct(">hi")  # version, and the epoch of the transaction coordinator that decided


class TxnMarker(NamedTuple):
    """The content of a control batch: whether the transaction committed, and the epoch of its coordinator.

    Kafka counterpart: EndTransactionMarker.
    """

    committed: bool
    coordinator_epoch: int


def build_marker(marker: TxnMarker, producer_id: int, producer_epoch: int, timestamp_ms: int) -> bytes:
    """Encode a transaction marker as a control batch."""
    value = _MARKER_VALUE.pack(0, marker.coordinator_epoch)
    return build(
        [Record(value, _MARKER_KEY.pack(0, marker.committed), timestamp_ms)],
        producer_id=producer_id,
        producer_epoch=producer_epoch,
        is_transactional=True,
        is_control=True,
    )


def read_marker(batch: Buffer) -> TxnMarker:
    """Decode the transaction marker in a control batch. Raise `CorruptBatchError` if it has none."""
    record = next(records(batch), Record(None))
    try:
        _, committed = _MARKER_KEY.unpack_from(record.key or b"")
        _, coordinator_epoch = _MARKER_VALUE.unpack_from(record.value or b"")
    except struct.error:
        raise CorruptBatchError("a control batch that does not end a transaction") from None
    return TxnMarker(committed == 1, coordinator_epoch)
