"""The checksums of the small files beside a log's batches, and the two summaries that describe all other files.

A small file ends with a line that has the CRC-32C of everything before it. The files in Kafka's formats have no room
for one, so the summaries hold their checksums:

    log-summaries/<topic>-<n>                 `LogSummary`, overwritten after each change of the log
    <topic>-<n>/00000000000000000000.summary  `SegmentSummary`, overwritten whenever the indexes are written

A summary is never ahead of the files that it describes, so whatever they lack of it is damage. A power cut breaks that
order, and `power_cuts.py` then deletes those that may be outdated. Without one, the batches are read again.

A log's summary is outside its directory, so that it outlives a deletion and tells an older backup from the log.

The batches of another log can have the same offsets and epochs. A segment's *fingerprint* tells them apart: it is the
CRC of its first batch, combined with the topic id and the partition.
"""

import os
import struct
from itertools import batched
from typing import NamedTuple

from crc32c import crc32c

from coordination.durable_file import write_at

_CHECKSUM_BYTES = 9
_LOG_SUMMARY = struct.Struct(">16sqqq?qqqq")
_SEGMENT_SUMMARY = struct.Struct(">qqqq6I")

UNKNOWN_CHECKSUM = -1


def with_checksum(content: bytes) -> bytes:
    return b"%b%08x\n" % (content, crc32c(content))


def verified(data: bytes) -> bytes | None:
    """Return the content that `with_checksum` was given, or None if the checksum is wrong or missing."""
    content = data[:-_CHECKSUM_BYTES]
    return content if with_checksum(content) == data else None


def read_file(path: str) -> bytes:
    """Return a file's bytes, or b"" if it does not exist."""
    try:
        with open(path, "rb", buffering=0) as file:
            return file.readall()
    except FileNotFoundError:
        return b""


def overwrite(path: str, content: bytes) -> None:
    """Write a short file of fixed length in place, with its checksum and without syncing it.

    That is fast enough to follow every append, and a power cut leaves the old content or the new one. Replacing the
    file could leave it empty.
    """
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o644)
    try:
        write_at(fd, with_checksum(content), 0)
    finally:
        os.close(fd)


def read_start(path: str, size_bytes: int) -> bytes | None:
    """Return the content of `size_bytes` that `overwrite` has stored, or None if it is damaged or missing."""
    content = verified(read_file(path)[: size_bytes + _CHECKSUM_BYTES])
    return content if content is not None and len(content) == size_bytes else None


class LogSummary(NamedTuple):
    """Which offsets a log has, the checksums of its epochs and aborted transactions, and its active segment."""

    topic_id: bytes
    first_offset: int
    start_offset: int
    end_offset: int
    was_compacted: bool
    epochs_checksum: int
    aborted_checksum: int
    active_offset: int
    active_fingerprint: int

    @classmethod
    def read(cls, path: str) -> LogSummary | None:
        content = read_start(path, _LOG_SUMMARY.size)
        return None if content is None else cls._make(_LOG_SUMMARY.unpack(content))

    def write(self, path: str) -> None:
        overwrite(path, _LOG_SUMMARY.pack(*self))


class IndexChecksum(NamedTuple):
    """The length of an index file's verified part, and the CRC-32C of that part."""

    size_bytes: int = 0
    crc: int = 0


class SegmentSummary(NamedTuple):
    """A segment's size, end offset and highest timestamp when its indexes were written, and their checksums."""

    size_bytes: int
    end_offset: int
    max_timestamp_ms: int
    fingerprint: int
    indexes: tuple[IndexChecksum, ...]

    @classmethod
    def read(cls, path: str) -> SegmentSummary | None:
        if (content := read_start(path, _SEGMENT_SUMMARY.size)) is None:
            return None
        size_bytes, end_offset, max_timestamp_ms, fingerprint, *numbers = _SEGMENT_SUMMARY.unpack(content)
        indexes = tuple(map(IndexChecksum._make, batched(numbers, 2, strict=True)))
        return cls(size_bytes, end_offset, max_timestamp_ms, fingerprint, indexes)

    def write(self, path: str) -> None:
        overwrite(path, _SEGMENT_SUMMARY.pack(*self[:-1], *[*index for index in self.indexes]))
