"""The compression codecs of record batches: gzip, snappy, lz4 and zstd."""

import struct
import zlib
from enum import IntEnum

import cramjam

# A batch of one megabyte can decompress to gigabytes. The limit makes that fail instead of exhausting memory.
MAX_DECOMPRESSED_BYTES = 256 << 20

_GZIP = 31  # zlib's `wbits` for the largest window with a gzip header
_LENGTH = struct.Struct(">i")
_XERIAL_MAGIC = b"\x82SNAPPY\x00"
_XERIAL_VERSIONS = struct.pack(">ii", 1, 1)
_SNAPPY_BLOCK_BYTES = 32 * 1024
# An LZ4 frame with independent blocks of at most 64 KiB and no checksums; the last byte is the header's own checksum.
# Java's clients read no frames with linked blocks, which is all that `cramjam` writes.
_LZ4_HEADER = bytes.fromhex("04224d18604082")
_LZ4_BLOCK_BYTES = 64 * 1024
_LZ4_PLAIN = 1 << 31


class Compression(IntEnum):
    """How the records of a batch are compressed: the lowest three bits of its attributes."""

    NONE = 0
    GZIP = 1
    SNAPPY = 2
    LZ4 = 3
    ZSTD = 4


_MAGIC: dict[int, bytes] = {
    Compression.GZIP: b"\x1f\x8b\x08",
    Compression.SNAPPY: _XERIAL_MAGIC,
    Compression.LZ4: _LZ4_HEADER[:4],
    Compression.ZSTD: bytes.fromhex("28b52ffd"),
}


class TooLargeError(ValueError):
    """The data decompresses to more bytes than the caller allows."""


def decompress(compression: int, body: memoryview, bytes_max: int = MAX_DECOMPRESSED_BYTES) -> bytes:
    """Decompress a batch's records. Raise `ValueError` if they are corrupt, or `TooLargeError` beyond `bytes_max`."""
    try:
        match compression:
            case Compression.NONE:
                return bytes(body)
            case Compression.GZIP:
                return _gunzip(body, bytes_max)
            case Compression.SNAPPY:
                return _unsnappy(bytes(body), bytes_max)
            case Compression.LZ4:
                return bytes(cramjam.lz4.decompress(body, max_output_size=bytes_max))
            case Compression.ZSTD:
                return bytes(cramjam.zstd.decompress(body, max_output_size=bytes_max))
    except cramjam.OutputLimitExceededError as error:
        raise TooLargeError(str(error)) from None
    except (cramjam.DecompressionError, zlib.error) as error:
        raise ValueError(f"{Compression(compression).name.lower()} cannot read it: {error}") from None
    raise ValueError(f"the compression type {compression} is unknown")


def has_magic(compression: int, body: memoryview) -> bool:
    """Return True if `body` starts with the codec's magic bytes. librdkafka's snappy has none."""
    magic = _MAGIC.get(compression)
    return magic is not None and body[: len(magic)] == magic


def compress(compression: int, plain: bytes, level: int | None = None) -> bytes:
    """Compress records in a format that every Kafka client can read.

    Without a `level` the fastest one is used, because the log cleaner shares the event loop with client requests.
    """
    match compression:
        case Compression.NONE:
            return plain
        case Compression.GZIP:
            packer = zlib.compressobj(level=1 if level is None else level, wbits=_GZIP)
            return packer.compress(plain) + packer.flush()
        case Compression.SNAPPY:
            return _snappy(plain)
        case Compression.LZ4:
            return _lz4(plain, level)
        case Compression.ZSTD:
            return bytes(cramjam.zstd.compress(plain, level=1 if level is None else level))
    raise ValueError(f"the compression type {compression} is unknown")


def _gunzip(body: memoryview, bytes_max: int) -> bytes:
    reader = zlib.decompressobj(wbits=_GZIP)
    plain = reader.decompress(body, bytes_max)
    if not reader.eof:
        raise (
            TooLargeError("too much gzip data")
            if len(plain) == bytes_max
            else ValueError("gzip cannot read it: cut off")
        )
    return plain


def _unsnappy(body: bytes, bytes_max: int) -> bytes:
    """Decompress snappy data, either in the xerial block format of Java clients or raw, as librdkafka sends it."""
    if not body.startswith(_XERIAL_MAGIC):
        return bytes(cramjam.snappy.decompress_raw(body, max_output_size=bytes_max))
    plain = bytearray()
    at = len(_XERIAL_MAGIC) + len(_XERIAL_VERSIONS)
    while at + _LENGTH.size <= len(body):
        (size,) = _LENGTH.unpack_from(body, at)
        at += _LENGTH.size
        plain += bytes(
            cramjam.snappy.decompress_raw(body[at : at + max(size, 0)], max_output_size=bytes_max - len(plain))
        )
        at += max(size, 0)
    return bytes(plain)


def _snappy(plain: bytes) -> bytes:
    packed = bytearray(_XERIAL_MAGIC + _XERIAL_VERSIONS)
    for at in range(0, len(plain), _SNAPPY_BLOCK_BYTES):
        block = bytes(cramjam.snappy.compress_raw(plain[at : at + _SNAPPY_BLOCK_BYTES]))
        packed += _LENGTH.pack(len(block)) + block
    return bytes(packed)


def _lz4(plain: bytes, level: int | None) -> bytes:
    packed = bytearray(_LZ4_HEADER)
    for at in range(0, len(plain), _LZ4_BLOCK_BYTES):
        piece = plain[at : at + _LZ4_BLOCK_BYTES]
        block = bytes(
            cramjam.lz4.compress_block(piece, store_size=False)
            if level is None
            else cramjam.lz4.compress_block(piece, mode="high_compression", compression=level, store_size=False)
        )
        if len(block) < len(piece):
            packed += struct.pack("<I", len(block)) + block
        else:
            packed += struct.pack("<I", len(piece) | _LZ4_PLAIN) + piece
    return bytes(packed + bytes(4))
