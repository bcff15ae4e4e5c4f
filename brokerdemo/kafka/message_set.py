"""Legacy message sets: the record format of clients before Kafka 0.11, in Produce 0 to 2 and Fetch 0 to 3.

    offset int64 | size int32 | crc uint32 | magic int8 (0 or 1) | attributes int8 | timestamp int64 (magic 1) |
    key bytes | value bytes

A compressed message has a whole message set as its value. Logs hold only record batches, so messages are up-converted
when produced and down-converted when fetched. Kafka counterpart: AbstractLegacyRecordBatch, RecordsUtil.
"""

import struct
import zlib
from collections.abc import Iterator

from brokerdemo.kafka.compression import Compression, decompress
from brokerdemo.kafka.record_batch import (
    COMPRESSION_MASK,
    LOG_APPEND_TIME,
    NO_TIMESTAMP_MS,
    CorruptBatchError,
    Record,
    batches,
    build,
    read_header,
    records,
    with_compression,
)

# A lower limit than for batches, because each decompressed message becomes a Python object.
UNPACKED_BYTES_MAX = 16 << 20

# Before magic 1, LZ4 frames have a wrong checksum in their header (KAFKA-3160). This header fits all of them: their
# blocks are independent, have at most 4 MiB and no checksums.
_LZ4_HEADER = bytes.fromhex("04224d18607073")

_ENTRY = struct.Struct(">qi")
_HEAD = struct.Struct(">Ibb")
_TIMESTAMP = struct.Struct(">q")
_LENGTH = struct.Struct(">i")


def to_batch(message_set: memoryview) -> memoryview:
    """Convert a message set to one record batch with the same compression. May raise `CorruptBatchError`."""
    try:
        codec = Compression.NONE
        converted = []
        for attributes, record in _messages(message_set):
            codec = Compression(attributes & COMPRESSION_MASK)
            converted += (
                [record] if codec is Compression.NONE else [inner for _, inner in _messages(_unpacked(codec, record))]
            )
        batch = memoryview(build(converted))
    except (ValueError, struct.error) as error:
        raise CorruptBatchError(f"a message set that cannot be read: {error}") from None
    return batch if codec is Compression.NONE else memoryview(with_compression(read_header(batch), batch, codec, None))


def _unpacked(codec: Compression, message: Record) -> memoryview:
    packed = message.value or b""
    if codec is Compression.LZ4 and packed.startswith(_LZ4_HEADER[:5]):
        packed = _LZ4_HEADER + packed[len(_LZ4_HEADER) :]
    return memoryview(decompress(codec, memoryview(packed), UNPACKED_BYTES_MAX))


def _messages(message_set: memoryview) -> Iterator[tuple[int, Record]]:
    """Yield the attributes and the record of each message in a message set."""
    at = 0
    while at < len(message_set):
        _, size = _ENTRY.unpack_from(message_set, at)
        at += _ENTRY.size
        message = message_set[at : at + size]
        if len(message) < size:
            raise ValueError("a message is cut short")
        at += size
        crc, magic, attributes = _HEAD.unpack_from(message)
        if magic not in (0, 1):
            raise ValueError(f"a message of magic {magic}")
        if zlib.crc32(message[4:]) != crc:
            raise ValueError("a message has a wrong checksum")
        rest = message[_HEAD.size :]
        timestamp_ms = NO_TIMESTAMP_MS
        if magic == 1:
            (timestamp_ms,) = _TIMESTAMP.unpack_from(rest)
            rest = rest[_TIMESTAMP.size :]
        key, rest = _bytes(rest)
        value, rest = _bytes(rest)
        yield attributes, Record(value, key, timestamp_ms)


def _bytes(data: memoryview) -> tuple[bytes | None, memoryview]:
    (size,) = _LENGTH.unpack_from(data)
    end = _LENGTH.size + max(size, 0)
    if end > len(data):
        raise ValueError("a message is cut short")
    return None if size < 0 else bytes(data[_LENGTH.size : end]), data[end:]


def from_batches(stored: bytes, magic: int, from_offset: int) -> bytes:
    """Convert record batches to an uncompressed message set that starts at `from_offset`. Headers are dropped.

    Clients skip earlier offsets only inside a compressed message, so the records before `from_offset` must be left out.
    """
    message_set = bytearray()
    for header, batch in batches(stored):
        if header.is_control:
            continue
        attributes = LOG_APPEND_TIME if magic and header.has_log_append_time else 0
        for record in records(batch):
            if record.offset < from_offset:
                continue
            message = bytearray(struct.pack(">bb", magic, attributes))
            if magic:
                message += _TIMESTAMP.pack(record.timestamp_ms)
            for content in (record.key, record.value):
                message += _LENGTH.pack(-1 if content is None else len(content)) + (content or b"")
            message_set += _ENTRY.pack(record.offset, len(message) + 4)
            message_set += struct.pack(">I", zlib.crc32(message)) + message
    return bytes(message_set)
