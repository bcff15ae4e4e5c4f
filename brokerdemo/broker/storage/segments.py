"""The ordered list of a log's segments, with lookups by offset, by timestamp and by age.

Kafka counterpart: LogSegments, and the lookups of UnifiedLog.
"""

import os
from bisect import bisect_right
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from brokerdemo.broker.storage.batch_scan import Place
from brokerdemo.broker.storage.log_directory import discard, log_files
from brokerdemo.broker.storage.segment import SWAP, DamagedLogError, Segment, SegmentSlice, finish
from brokerdemo.kafka.record_batch import BatchHeader, CorruptBatchError, TxnMarker, read_marker, records
from coordination.durable_file import replace_file, sync_directory


class TimestampOffset(NamedTuple):
    """A record that was looked up by its timestamp."""

    timestamp_ms: int
    offset: int
    leader_epoch: int


class Segments:
    """A log's segments, in order. There is at least one, and the last is active. `end_offset` is the log end offset."""

    def __init__(self, segments: list[Segment]) -> None:
        for segment, following in pairwise(segments):
            segment.end_at_next(following.base_offset)
        self._segments = segments
        self.last = segments[-1]
        self.start_offset = segments[0].base_offset
        self.end_offset = self.last.end_offset

    @property
    def size_bytes(self) -> int:
        return sum(segment.size_bytes for segment in self._segments)

    def __iter__(self) -> Iterator[tuple[Segment, int]]:
        """Iterate over the segments, each with its end offset."""
        ends = [segment.base_offset for segment in self._segments[1:]]
        return zip(self._segments, [*ends, self.end_offset], strict=True)

    @property
    def ends(self) -> list[tuple[int, int]]:
        """The (base offset, end offset) of each segment."""
        return [(segment.base_offset, end_offset) for segment, end_offset in self]

    def cleanable(self, up_to_offset: int, now_ms: int, lag_ms: int) -> list[tuple[Segment, int]]:
        """Return the leading segments that end by `up_to_offset` and are at least `lag_ms` old, with their end offsets.

        The last non-empty segment is never included.
        """
        segments = list(self)
        while segments:
            last, _ = segments.pop()
            if last.size_bytes:
                break
        for count, (segment, end_offset) in enumerate(segments):
            if end_offset > up_to_offset or (lag_ms and now_ms - segment.last_timestamp_ms() < lag_ms):
                return segments[:count]
        return segments

    def expired(
        self, up_to_offset: int, now_ms: int, retention_ms: int, retention_bytes: int
    ) -> list[tuple[Segment, int]]:
        """Return the leading segments that end by `up_to_offset` and exceed a retention limit, with their end offsets.

        A limit of -1 does not apply. Raise `DamagedLogError` if a segment does not have the size that it should.
        """
        for segment in self._segments if retention_bytes >= 0 else ():
            segment.confirm()
        excess_bytes = self.size_bytes - retention_bytes if retention_bytes >= 0 else -1
        expired = []
        for segment, end_offset in self:
            if end_offset > up_to_offset or (segment is self.last and not segment.size_bytes):
                break
            segment.confirm()
            excess_bytes -= segment.size_bytes
            is_empty = not segment.size_bytes  # after compaction
            is_old = retention_ms >= 0 and (is_empty or segment.is_older_than(now_ms - retention_ms))
            if not is_old and excess_bytes < 0:
                break
            expired.append((segment, end_offset))
        return expired

    def has(self, segment: Segment) -> bool:
        return segment.base_offset >= self.start_offset and self.holding(segment.base_offset)[0] is segment

    def holding(self, offset: int) -> tuple[Segment, int]:
        """Return the segment that contains `offset`, and its end offset."""
        if offset >= self.last.base_offset:
            return self.last, self.end_offset
        place = bisect_right(self._segments, offset, key=lambda segment: segment.base_offset)
        return self._segments[place - 1], self._segments[place].base_offset

    def find(self, offset: int, max_bytes: int, up_to_offset: int, at_least_one: bool) -> SegmentSlice | None:
        """Do the work of `PartitionLog.find`."""
        while offset < up_to_offset and offset < self.end_offset:
            segment, segment_end = self.holding(offset)
            if (found := segment.slice(offset, up_to_offset, max_bytes, at_least_one)) is not None:
                return found if found.length else None
            offset = segment_end  # compaction may have emptied the rest of this segment
        return None

    def headers(self, begin_offset: int, end_offset: int) -> Iterator[BatchHeader]:
        """Yield the header of each batch from `begin_offset` to `end_offset`. May raise `DamagedLogError`."""
        for segment, segment_end in self:
            if segment_end <= begin_offset:
                continue
            for _, header in segment.headers(max(begin_offset, segment.base_offset)):
                if header.base_offset >= end_offset:
                    return
                if header.last_offset >= begin_offset:
                    yield header

    def replayed(self, offset: int) -> Iterator[tuple[BatchHeader, TxnMarker | None] | range]:
        """Yield the header and marker of each intact batch from `offset` on, and the offsets of each hole."""
        for segment, segment_end in self:
            offset = max(offset, segment.base_offset)
            while offset < segment_end:
                try:
                    for header, batch in segment.batches(offset):
                        yield header, read_marker(batch) if header.is_control else None
                        offset = header.last_offset + 1
                    offset = segment_end
                except DamagedLogError:
                    if segment.suspect_offsets:
                        finish(segment.inspect())
                    elif (hole := segment.hole_at(offset)) is not None:
                        yield hole.offsets
                        offset = hole.end.offset

    # --- changes

    def append(self, segment: Segment) -> None:
        """Close the active segment and make `segment` the active one."""
        assert segment.base_offset == self.end_offset, "a new segment starts at the log end offset"
        assert segment.base_offset > self.last.base_offset, "no two segments have the same file name"
        self.last.close()
        self._segments.append(segment)
        self.last = segment

    def remove_before(self, offset: int) -> list[Segment]:
        """Remove and return the inactive segments that end by `offset`. Their files stay on the disk."""
        count = max(0, bisect_right(self._segments, offset, key=lambda segment: segment.base_offset) - 1)
        removed, self._segments = self._segments[:count], self._segments[count:]
        self.start_offset = self._segments[0].base_offset
        return removed

    def truncate(self, segment: Segment, place: Place) -> None:
        """Remove all batches from a segment's `truncation_place` on, and begin a new, empty segment."""
        while self._segments[-1] is not segment:
            delete_segment(self._segments.pop())
        is_emptied = place.offset == segment.base_offset
        if is_emptied:
            # The file is replaced in one step, because its name may be all that preserves the log end offset.
            segment.release()
            _unlink([*segment.indexes.paths, segment.transaction_index_path])
            replace_file(segment.path, b"", sync=False)
        else:
            segment.truncate(place)
            segment.close()
        self.end_offset = place.offset
        self.last = Segment(os.path.dirname(segment.path), self.end_offset, facts=segment.facts)
        self.last.create()
        if is_emptied:
            self._segments.pop()  # not earlier, because a disk error must leave at least one segment
        self._segments.append(self.last)

    def split(self, old: Segment, new: Segment) -> None:
        """Let the synced segment `new` take the place of the end of `old`, which is about to be replaced."""
        assert old.base_offset < new.base_offset < new.end_offset == old.end_offset, "it has the end of the segment"
        _unlink(new.indexes.paths)
        new.rename(os.path.splitext(new.path)[0])
        old.end_offset = new.base_offset
        self._segments.insert(self._segments.index(old) + 1, new)
        new.close()

    def replace(self, old: list[Segment], new: Segment) -> None:
        """Replace the segments `old` with their compacted or repaired version `new`.

        A crash before the first rename changes nothing. A later crash leaves a complete .swap file, from which
        `finish_replacement` continues. Its name has the base offsets of the first and the last old segment. The
        directory is synced after each stage, because a power cut may otherwise keep a later change and undo an earlier
        one.
        """
        at = self._segments.index(old[0])
        assert self._segments[at : at + len(old)] == old, "only adjacent segments are merged"
        assert old[-1] is not self.last, "the active segment is never compacted"
        assert new.base_offset == old[0].base_offset, "compaction does not move the start of a segment"
        path = old[0].path
        new.skip_to(old[-1].end_offset)
        new.rename(f"{path}.{old[-1].base_offset}{SWAP}")
        sync_directory(Path(path).parent)
        _complete_swap(new, old[0], old[1:])
        self._segments[at : at + len(old)] = [new]
        new.close()

    # --- timestamps

    def first_since(self, timestamp_ms: int, from_offset: int, up_to_offset: int) -> TimestampOffset | None:
        """Return the first record in the offset range whose timestamp is `timestamp_ms` or later, or None."""
        for segment in self._segments:
            segment.confirm()
            is_empty = not segment.size_bytes and not segment.holes
            if is_empty or segment.end_offset <= from_offset or segment.last_timestamp_ms() < timestamp_ms:
                continue
            for header, batch in segment.batches(max(from_offset, segment.offset_before_timestamp(timestamp_ms))):
                if header.base_offset >= up_to_offset:
                    return None
                if header.max_timestamp_ms >= timestamp_ms:
                    record = _first_record_since(timestamp_ms, from_offset, header, batch)
                    if record is not None:
                        return record if record.offset < up_to_offset else None
        return None

    def latest(self, from_offset: int, up_to_offset: int) -> TimestampOffset | None:
        """Return the first record with the highest timestamp in the offset range, or None."""
        older = (segment for segment in self._segments if segment.base_offset < up_to_offset)
        highest_ms = max((segment.max_timestamp_before(up_to_offset) for segment in older), default=-1)
        return self.first_since(highest_ms, from_offset, up_to_offset) if highest_ms >= 0 else None


def delete_segment(segment: Segment) -> None:
    """Delete a segment's files. The indexes go first, so that a crash leaves none for a later segment of this name."""
    segment.release()
    _unlink([*segment.indexes.paths, segment.transaction_index_path])
    with suppress(FileNotFoundError):  # a segment in which nothing was written may have no file
        discard(segment.path, f"{os.path.dirname(segment.path)}.{segment.base_offset}")


def _unlink(paths: Iterable[str]) -> None:
    for path in paths:
        with suppress(FileNotFoundError):
            os.unlink(path)


def finish_replacement(directory: str, name: str) -> None:
    """Recover from a crash in a compaction or a repair: complete the replacement by a .swap file, or delete another."""
    path = f"{directory}/{name}"
    if not name.endswith(SWAP):
        os.unlink(path)
        return
    base_offset, *last_base = (int(part) for part in name.split(".") if part.isdecimal())
    new = Segment(directory, base_offset, os.path.getsize(path))
    new.path = path
    # Series 0.2 did not name the last old segment.
    last_offset = last_base[0] if last_base else new.stored_end_offset() - 1
    stems = sorted(other.removesuffix(".log") for other in log_files(directory) if other.endswith(".log"))
    merged = [Segment(directory, int(stem)) for stem in stems if base_offset < int(stem) <= last_offset]
    sync_directory(Path(directory))
    _complete_swap(new, Segment(directory, base_offset), merged)


def _complete_swap(new: Segment, first: Segment, merged: list[Segment]) -> None:
    """Let the durable .swap segment `new` replace the segment `first`, and the later segments `merged`."""
    _unlink(first.indexes.paths)
    for segment in merged:
        delete_segment(segment)
    sync_directory(Path(first.path).parent)
    new.rename(first.path)


def _first_record_since(
    timestamp_ms: int, from_offset: int, header: BatchHeader, batch: memoryview
) -> TimestampOffset | None:
    try:
        for record in records(batch):
            if record.timestamp_ms >= timestamp_ms and record.offset >= from_offset:
                return TimestampOffset(record.timestamp_ms, record.offset, header.partition_leader_epoch)
    except CorruptBatchError:
        # A client that starts at the batch's first record misses nothing.
        offset = max(header.base_offset, from_offset)
        return TimestampOffset(header.base_timestamp_ms, offset, header.partition_leader_epoch)
    return None
