"""The indexes of a segment: from offsets to file positions (.index), and from timestamps to offsets (.timeindex).

Both are sparse, and both are caches of what the .log file says. They live in memory and are written to their files now
and then, so that an append costs no second write. What a kill leaves unwritten is read from the .log file again.

    .index      int32 offset of a batch's last record, less the segment's base | int32 position of the batch
    .timeindex  int64 highest timestamp so far, in ms | int32 offset of the batch's last record, less the segment's base

Kafka counterpart: OffsetIndex, TimeIndex.
"""

import os
import struct
from array import array
from bisect import bisect_left, bisect_right
from typing import ClassVar

from coordination.faults import disk

NO_LIMIT = 2**31


class _Index:
    """Entries of (key, value), both rising. Kafka counterpart: AbstractIndex."""

    _entry: ClassVar[struct.Struct]
    _key_type: ClassVar[str]

    def __init__(self, path: str) -> None:
        self.path = path
        self.clear()

    def clear(self) -> None:
        """Forget everything; the file stays as it is."""
        self._keys, self._values = array(self._key_type), array("i")
        self._written = 0

    @property
    def last(self) -> tuple[int, int]:
        """The last entry, or (-1, 0)."""
        return (self._keys[-1], self._values[-1]) if self._keys else (-1, 0)

    def read(self, limit: int = NO_LIMIT) -> None:
        """Take the entries of the file whose values lie below `limit`.

        A broker of Apache Kafka that was killed leaves zeros after the last entry; they go as well.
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
        """Forget the entries with this value or a higher one."""
        keep = bisect_left(self._values, value)
        del self._keys[keep:], self._values[keep:]
        self._written = min(self._written, keep)

    def write(self) -> None:
        """Bring the file up to date."""
        new = zip(self._keys[self._written :], self._values[self._written :], strict=True)
        _write_end(self.path, self._written * self._entry.size, b"".join(self._entry.pack(*entry) for entry in new))
        self._written = len(self._keys)


class OffsetIndex(_Index):
    """Entries of (relative offset, position)."""

    _entry, _key_type = struct.Struct(">ii"), "i"

    def position_before(self, offset: int) -> int:
        """Where to look for the batch that holds `offset`: the position of that batch, or of one before it."""
        place = bisect_right(self._keys, offset)
        return self._values[place - 1] if place else 0

    def last_position(self, limit: int) -> int:
        """The last position up to `limit`; 0, where the first batch begins, if there is none."""
        place = bisect_right(self._values, limit)
        return self._values[place - 1] if place else 0


class TimeIndex(_Index):
    """Entries of (highest timestamp so far, relative offset)."""

    _entry, _key_type = struct.Struct(">qi"), "q"

    def last_written_ms(self) -> int:
        """The highest timestamp in the file, or -1, without reading the rest of it."""
        try:
            with open(self.path, "rb") as file:
                entries = file.seek(0, os.SEEK_END) // self._entry.size
                file.seek(max(0, entries - 1) * self._entry.size)
                return int(self._entry.unpack(file.read(self._entry.size))[0]) if entries else -1
        except FileNotFoundError:
            return -1

    def add(self, key: int, value: int) -> None:
        """A timestamp that is not higher than the last one adds nothing."""
        if key > self.last[0]:
            super().add(key, value)

    def offset_before(self, timestamp_ms: int) -> int:
        """A relative offset before which every timestamp is lower than `timestamp_ms`."""
        place = bisect_left(self._keys, timestamp_ms)
        return self._values[place - 1] if place else 0

    def entry_before(self, offset: int) -> tuple[int, int]:
        """(timestamp, relative offset) of the last entry before the relative `offset`, or (-1, 0)."""
        place = bisect_left(self._values, offset)
        return (self._keys[place - 1], self._values[place - 1]) if place else (-1, 0)


def _read_whole(path: str, entry_bytes: int) -> bytes:
    """Every whole entry of the file; none where there is no file."""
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
    """Make `data` the end of the file, from `position` on."""
    fd = os.open(path, os.O_WRONLY | os.O_CREAT, 0o644)
    try:
        disk.before_write()
        if os.pwrite(fd, data, position) < len(data):
            raise OSError(f"{path}: the disk took a part of the entries only")
        os.ftruncate(fd, position + len(data))
    finally:
        os.close(fd)
