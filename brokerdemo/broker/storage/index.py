"""The indexes of a segment: from offsets to file positions (.index), and from timestamps to offsets (.timeindex).

Both are sparse and can be rebuilt from the .log file. They are kept in memory and written out periodically, so that an
append costs only one write. Entries lost in a crash are rebuilt from the .log file.

    .index      int32 relative offset of a batch's last record | int32 position of the batch
    .timeindex  int64 highest timestamp so far, in ms | int32 relative offset of the batch's last record

A relative offset is counted from the segment's base offset. Kafka counterpart: OffsetIndex, TimeIndex.
"""

import os
import struct
from array import array
from bisect import bisect_left, bisect_right
from typing import ClassVar

from coordination.durable_file import write_at
from coordination.faults import disk

NO_LIMIT = 2**31


class _Index:
    """A file-backed list of (key, value) entries, increasing in both. Kafka counterpart: AbstractIndex."""

    _entry: ClassVar[struct.Struct]
    _key_type: ClassVar[str]

    def __init__(self, path: str) -> None:
        self.path = path
        self.clear()

    def clear(self) -> None:
        """Drop all entries from memory, without changing the file."""
        self._keys, self._values = array(self._key_type), array("i")
        self._written = 0

    @property
    def last(self) -> tuple[int, int]:
        """The last entry, or (-1, 0)."""
        return (self._keys[-1], self._values[-1]) if self._keys else (-1, 0)

    def read(self, limit: int = NO_LIMIT) -> None:
        """Load the file's entries whose values are below `limit`.

        Trailing zeros, which a killed Apache Kafka broker leaves in its indexes, are dropped too.
        """
        entries = list(self._entry.iter_unpack(_read_whole(self.path, self._entry.size)))
        while entries and not (entries[-1][0] > 0 and entries[-1][1] < limit):
            entries.pop()
        self._keys = array(self._key_type, [key for key, _ in entries])
        self._values = array("i", [value for _, value in entries])
        self._written = len(entries)

    def add(self, key: int, value: int) -> None:
        self._keys.append(key)
        self._values.append(value)

    def truncate(self, value: int) -> None:
        """Remove the entries whose value is `value` or higher."""
        keep = bisect_left(self._values, value)
        del self._keys[keep:], self._values[keep:]
        self._written = min(self._written, keep)

    def write(self) -> None:
        """Write the new entries to the file, and truncate it after the last one."""
        new = zip(self._keys[self._written :], self._values[self._written :], strict=True)
        _write_end(self.path, self._written * self._entry.size, b"".join(self._entry.pack(*entry) for entry in new))
        self._written = len(self._keys)


class OffsetIndex(_Index):
    """A sparse index from relative offsets to file positions."""

    _entry, _key_type = struct.Struct(">ii"), "i"

    def read(self, limit: int = NO_LIMIT) -> None:
        """Load the file's entries, or none if they do not increase. The segment then rebuilds the damaged index."""
        super().read(limit)
        if any(column.tolist() != sorted(column) for column in (self._keys, self._values)):
            self.clear()

    def add(self, key: int, value: int) -> None:
        assert value > self.last[1], "positions increase"
        super().add(key, value)

    def position_before(self, offset: int) -> int:
        """Return the position from which to scan for `offset`: that of its batch or of an earlier one."""
        place = bisect_right(self._keys, offset)
        return self._values[place - 1] if place else 0

    def last_position(self, limit: int) -> int:
        """Return the last indexed position up to `limit`, or 0 if there is none."""
        place = bisect_right(self._values, limit)
        return self._values[place - 1] if place else 0


class TimeIndex(_Index):
    """A sparse index from the highest timestamp so far to relative offsets."""

    _entry, _key_type = struct.Struct(">qi"), "q"

    def last_written_ms(self) -> int:
        """Return the highest timestamp in the index file, or -1. Only the last entry is read."""
        try:
            with open(self.path, "rb") as file:
                entries = file.seek(0, os.SEEK_END) // self._entry.size
                file.seek(max(0, entries - 1) * self._entry.size)
                return int(self._entry.unpack(file.read(self._entry.size))[0]) if entries else -1
        except FileNotFoundError:
            return -1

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


def _read_whole(path: str, entry_bytes: int) -> bytes:
    """Return the file's contents without any trailing partial entry, or b"" if it does not exist."""
    try:
        fd = os.open(path, os.O_RDONLY)
    except FileNotFoundError:
        return b""
    try:
        data = os.read(fd, os.fstat(fd).st_size)
    finally:
        os.close(fd)
    return data[: len(data) - len(data) % entry_bytes]


def _write_end(path: str, position: int, data: bytes) -> None:
    """Write `data` at `position` and truncate the file after it."""
    fd = os.open(path, os.O_WRONLY | os.O_CREAT, 0o644)
    try:
        disk.before_write()
        try:
            write_at(fd, data, position)
        except OSError:
            os.ftruncate(fd, position)  # retention would take the last timestamp that fitted for the highest
            raise
        os.ftruncate(fd, position + len(data))
    finally:
        os.close(fd)
