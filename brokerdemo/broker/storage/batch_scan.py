"""Verifies the batches in a segment's file, and finds where they continue after damage.

A batch's CRC covers neither its offset nor its leader epoch. So a batch is *intact* only if it also begins at the
offset where the previous one ends, or after a known gap, and has the epoch that the log has at that offset.
"""

import re
import struct
from bisect import bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from crc32c import crc32c

from brokerdemo.broker.core.replication.leader_epochs import EpochStart
from brokerdemo.kafka.record_batch import CRC_COVERS_FROM, HEADER_BYTES, LENGTH_OVERHEAD_BYTES, MAGIC, MAGIC_AT, Buffer
from brokerdemo.kafka.schema import INT64_MAX

# A scan reads little at first, since many callers need only one batch. It then doubles the size up to the maximum.
_WINDOW_BYTES_FIRST = 8 << 10
_WINDOW_BYTES_MAX = 256 << 10
# base offset, length, leader epoch, magic, CRC, last offset delta
_FIELDS = struct.Struct(">qiibI2xi")
# The magic byte of a batch whose offset is below 2**48.
_POSSIBLE_BATCH = re.compile(rb"\x02(?<=\x00\x00.{14}\x02)", re.DOTALL)

type Read = Callable[[int, int], bytes]
"""Returns up to so many bytes of a file, from a position."""


class Place(NamedTuple):
    """A position between two batches of a file, and the offset after the last record before it."""

    position: int
    offset: int


class Hole(NamedTuple):
    """A damaged part of a segment. It has no bytes if the file was cut, and no offsets if garbage was added."""

    begin: Place
    end: Place

    @property
    def offsets(self) -> range:
        return range(self.begin.offset, self.end.offset)


class Run(NamedTuple):
    """Consecutive intact batches, and the place after them."""

    data: memoryview
    end: Place


@dataclass(slots=True)
class Expected:
    """What the batches of a segment must match.

    Attributes:
        epochs: The log's leader epochs, or none if they are unknown.
        gaps: For each offset at which compaction has left a gap, the offset after the gap.
        end_offset: No record has this offset or a later one.
        unknown_gaps_from: From this offset on, `gaps` may be incomplete, and so any gap is accepted.
    """

    epochs: Sequence[EpochStart]
    gaps: Mapping[int, int]
    end_offset: int
    unknown_gaps_from: int = INT64_MAX

    def intact_start(self, data: Buffer, offset: int) -> Place:
        """Return the place in `data` after its leading intact batches, which continue the log at `offset`."""
        view, size, position = memoryview(data), len(data), 0
        # This loop runs for every batch that a client fetches, so it avoids attributes and named tuples.
        unpack, after_gap, end_offset = _FIELDS.unpack_from, self.gaps.get, self.end_offset
        expected_epoch, epoch_end = None, -1
        while position + HEADER_BYTES <= size:
            base, length, epoch, magic, crc, last_delta = unpack(view, position)
            end = position + LENGTH_OVERHEAD_BYTES + length
            if base != after_gap(offset, offset) and not self.unknown_gaps_from <= offset <= base:
                break
            if magic != MAGIC or not position + HEADER_BYTES <= end <= size or base + last_delta >= end_offset:
                break
            if base >= epoch_end:
                expected_epoch, epoch_end = self._epoch_at(base)
            if epoch != expected_epoch and expected_epoch is not None:
                break
            if crc32c(view[position + CRC_COVERS_FROM : end]) != crc:
                break
            position, offset = end, base + last_delta + 1
        return Place(position, offset)

    def _epoch_at(self, offset: int) -> tuple[int | None, int]:
        """Return the leader epoch of an offset, or None if it is unknown, and the offset at which the next begins."""
        epochs = self.epochs
        later = bisect_right(epochs, offset, key=lambda entry: entry.start_offset)
        epoch_end = epochs[later].start_offset if later < len(epochs) else INT64_MAX
        return epochs[later - 1].epoch if later else None, epoch_end

    def is_complete_at(self, offset: int) -> bool:
        """Return True if no batch is expected after the one that ends at `offset`."""
        return self.gaps.get(offset, offset) >= self.end_offset or offset >= self.unknown_gaps_from


def runs(read: Read, place: Place, size_bytes: int, expected: Expected) -> Iterator[Run]:
    """Yield the intact batches from `place` on, up to the position `size_bytes` or the first that is not intact."""
    window_bytes = _WINDOW_BYTES_FIRST
    while (left_bytes := size_bytes - place.position) > 0:
        window = read(min(window_bytes, left_bytes), place.position)
        if len(window) < (batch_bytes := _size_of_batch(window)) <= left_bytes:
            window = read(batch_bytes, place.position)
        intact = expected.intact_start(window, place.offset)
        if not intact.position:
            return
        place = Place(place.position + intact.position, intact.offset)
        yield Run(memoryview(window)[: intact.position], place)
        # A window that ends just after the next header shows a large batch without reading a part of it twice.
        window_bytes = HEADER_BYTES if batch_bytes > _WINDOW_BYTES_MAX else min(2 * window_bytes, _WINDOW_BYTES_MAX)


def runs_and_holes(read: Read, place: Place, size_bytes: int, expected: Expected) -> Iterator[Run | Hole | None]:
    """Yield the intact batches of a whole file, and the holes between them. None is a step of a long search."""
    end = Place(size_bytes, expected.end_offset)
    while True:
        for run in runs(read, place, size_bytes, expected):
            place = run.end
            yield run
        if place.position >= size_bytes and expected.is_complete_at(place.offset):
            return
        resumed = end
        for position in _possible_batches(read, place.position, size_bytes):
            if position is None:
                yield None
            elif found := _confirmed(read, position, size_bytes, place.offset, expected):
                resumed = found
                break
        yield Hole(place, resumed)
        place = resumed


def _possible_batches(read: Read, position: int, size_bytes: int) -> Iterator[int | None]:
    """Yield the positions from `position` on at which a batch may begin, and None after each window."""
    for begin in range(position, size_bytes, _WINDOW_BYTES_MAX):
        for match in _POSSIBLE_BATCH.finditer(read(_WINDOW_BYTES_MAX + MAGIC_AT, begin)):
            yield begin + match.start() - MAGIC_AT
        yield None


def _confirmed(read: Read, position: int, size_bytes: int, offset: int, expected: Expected) -> Place | None:
    """Return the place of an intact batch at `position`, if it is not before `offset` and what follows continues it.

    The second condition rules out a batch whose offset is damaged, and one that a record has as its value.
    """
    header = read(HEADER_BYTES, position)
    base_offset, batch_bytes = int.from_bytes(header[:8]), _size_of_batch(header)
    if not (offset <= base_offset < expected.end_offset and HEADER_BYTES <= batch_bytes <= size_bytes - position):
        return None
    intact = expected.intact_start(read(batch_bytes, position), base_offset)
    next_offset = expected.gaps.get(intact.offset, intact.offset)
    is_continued = read(8, position + batch_bytes) == next_offset.to_bytes(8)
    if intact.position and (is_continued or expected.is_complete_at(intact.offset)):
        return Place(position, base_offset)
    return None


def _size_of_batch(window: bytes) -> int:
    """Return the size that the first header in `window` claims, or 0 if there is none."""
    return LENGTH_OVERHEAD_BYTES + _FIELDS.unpack_from(window)[1] if len(window) >= HEADER_BYTES else 0
