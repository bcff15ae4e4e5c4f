"""The indexes of a segment: from offsets to file positions, from timestamps to offsets, and of its offset gaps.

They are kept in memory and written out periodically, so that an append costs only one write. An index is used only if
it matches the checksum in the segment's summary (`checksums.py`). Otherwise it is rebuilt from the .log file.

    .index      int32 relative offset of a batch's last record | int32 position of the batch
    .timeindex  int64 highest timestamp so far, in ms | int32 relative offset of the batch's last record
    .gapindex   uint32 relative offset at which a gap begins | uint32 relative offset at which it ends

A relative offset is counted from the segment's base offset. The first two are sparse. The third tells the gaps of
compaction from lost batches, and Kafka does not have it. Kafka counterpart: OffsetIndex, TimeIndex.
"""

import os
import struct
from array import array
from bisect import bisect_left, bisect_right
from typing import ClassVar

from crc32c import crc32c

from brokerdemo.broker.storage.checksums import IndexChecksum, read_file
from coordination.durable_file import write_at
from coordination.faults import disk


class _Index:
    """A file-backed list of (key, value) entries, increasing in both. Kafka counterpart: AbstractIndex.

    `checksum` is that of the entries that are in the file.
    """

    _entry: ClassVar[struct.Struct]

    def __init__(self, path: str) -> None:
        self.path = path
        self.clear()

    def clear(self) -> None:
        """Drop all entries from memory, without changing the file."""
        self._keys: array[int] = array(self._entry.format[1])
        self._values: array[int] = array(self._entry.format[2])
        self.checksum = IndexChecksum()

    @property
    def last(self) -> tuple[int, int]:
        """The last entry, or (-1, 0)."""
        return (self._keys[-1], self._values[-1]) if self._keys else (-1, 0)

    def stored(self, checksum: IndexChecksum) -> bytes | None:
        """Return the part of the file that a checksum covers, or None if it does not match."""
        data = read_file(self.path)[: checksum.size_bytes] if checksum.size_bytes else b""
        return data if (len(data), crc32c(data)) == checksum else None

    def read(self, checksum: IndexChecksum) -> bool:
        """Load the entries that a checksum covers. Return False, with no entries, if the file does not match it."""
        self.clear()
        if (data := self.stored(checksum)) is None:
            return False
        entries = list(self._entry.iter_unpack(data))
        self._keys.extend([key for key, _ in entries])
        self._values.extend([value for _, value in entries])
        self.checksum = checksum
        return True

    def add(self, key: int, value: int) -> None:
        self._keys.append(key)
        self._values.append(value)

    def truncate(self, value: int) -> None:
        """Remove the entries whose value is `value` or higher."""
        keep = bisect_left(self._values, value)
        del self._keys[keep:], self._values[keep:]
        if keep * self._entry.size < self.checksum.size_bytes:
            kept = self._encoded(0)
            self.checksum = IndexChecksum(len(kept), crc32c(kept))

    def write(self) -> None:
        """Write the new entries to the file, and truncate it after the last one."""
        position, crc = self.checksum
        new = self._encoded(position // self._entry.size)
        fd = os.open(self.path, os.O_WRONLY | os.O_CREAT, 0o644)
        try:
            disk.before_write()
            write_at(fd, new, position)
            os.ftruncate(fd, position + len(new))
        finally:
            os.close(fd)
        self.checksum = IndexChecksum(position + len(new), crc32c(new, crc))

    def _encoded(self, first: int) -> bytes:
        return b"".join(map(self._entry.pack, self._keys[first:], self._values[first:], strict=True))


class OffsetIndex(_Index):
    """A sparse index from relative offsets to file positions."""

    _entry = struct.Struct(">ii")

    def add(self, key: int, value: int) -> None:
        assert value > self.last[1], "positions increase"
        super().add(key, value)

    def entry_before(self, offset: int) -> tuple[int, int]:
        """Return the last entry whose batch ends before the relative `offset`, or (-1, 0)."""
        place = bisect_left(self._keys, offset)
        return (self._keys[place - 1], self._values[place - 1]) if place else (-1, 0)

    def last_position(self, limit: int) -> int:
        """Return the last indexed position up to `limit`, or 0 if there is none."""
        place = bisect_right(self._values, limit)
        return self._values[place - 1] if place else 0


class TimeIndex(_Index):
    """A sparse index from the highest timestamp so far to relative offsets."""

    _entry = struct.Struct(">qi")

    def add(self, key: int, value: int) -> None:
        """Add an entry, unless its timestamp is not higher than the last one."""
        if key > self.last[0]:
            super().add(key, value)

    def offset_before(self, timestamp_ms: int) -> int:
        """Return a relative offset before which every timestamp is lower than `timestamp_ms`."""
        place = bisect_left(self._keys, timestamp_ms)
        return self._values[place - 1] if place else 0

    def entry_before(self, offset: int) -> tuple[int, int]:
        """Return the last (timestamp, relative offset) entry before the relative `offset`, or (-1, 0)."""
        place = bisect_left(self._values, offset)
        return (self._keys[place - 1], self._values[place - 1]) if place else (-1, 0)


class GapIndex(_Index):
    """The ranges of relative offsets that no batch covers. Only a segment with gaps has the file."""

    _entry = struct.Struct(">II")

    def write(self) -> None:
        if self._keys:
            super().write()

    def absolute(self, base_offset: int) -> dict[int, int]:
        """Return the end of each gap by its beginning, as offsets of the log."""
        return {base_offset + begin: base_offset + end for begin, end in zip(self._keys, self._values, strict=True)}
