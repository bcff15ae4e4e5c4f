"""Where a log starts, and the steps in which a deletion of its oldest records becomes durable.

    dropped segments     segments of the log
    [ 0 .. 99 ]          [ 100 .. 199 ]  [ 200 .. 299 ]  [ 300 ..
                           ^      ^        ^
                first offset   offset    deferred offset

`advance` writes the new log start offset to its checkpoint, and drops the segments that lie wholly before it. Their
files are removed only after the next sync. A power cut may bring back any subset of removed files, and only the
checkpoint then keeps the log from starting again with a hole.

`defer` begins one sync earlier. It is for records that have been copied to the end of the log, because a power cut
must not lose both versions.
"""

from collections.abc import Iterable
from typing import NamedTuple

from brokerdemo.broker.storage.log_directory import write_offset
from brokerdemo.broker.storage.segment import Segment
from brokerdemo.broker.storage.segments import Segments, delete_segment


class PendingDeletion(NamedTuple):
    """The steps that waited when a sync began, and that can be taken once it has finished."""

    dropped_segments: list[Segment]
    deferred_offset: int


class LogStart:
    """The start of the log that consists of `segments`. `checkpoint` is the offset in the file at `path`."""

    def __init__(self, path: str, segments: Segments, checkpoint: int = 0, dropped: Iterable[Segment] = ()) -> None:
        self._path = path
        self._segments = segments
        self.checkpoint = checkpoint
        self._dropped_segments = list(dropped)
        self._deferred_offset = 0

    @property
    def offset(self) -> int:
        """The log start offset. After DeleteRecords, it can lie inside the first segment."""
        return max(self._segments.start_offset, self.checkpoint)

    @property
    def waits_for_sync(self) -> bool:
        return bool(self._dropped_segments) or self._deferred_offset > self.offset

    def advance(self, offset: int) -> None:
        """Store a higher log start offset, and drop the segments before it. May raise `OSError`."""
        assert offset <= self._segments.end_offset, "the log start offset never passes the log end offset"
        if not self._segments.last.size_bytes:
            self._segments.last.create()  # its name may be all that preserves the log end offset
        offset = max(offset, self.checkpoint)
        write_offset(self._path, offset)
        self.checkpoint = offset
        self._dropped_segments += self._segments.remove_before(offset)

    def defer(self, offset: int) -> None:
        """Plan to advance to the start of the segment that contains `offset`, once the log has been synced."""
        if offset > self._segments.start_offset:
            self._deferred_offset = self._segments.holding(offset)[0].base_offset

    def cancel_deferred(self) -> None:
        """Undo `defer`, even if the sync has begun."""
        self._deferred_offset = 0

    def begin_sync(self) -> PendingDeletion:
        return PendingDeletion(list(self._dropped_segments), self._deferred_offset)

    def finish_sync(self, pending: PendingDeletion) -> int | None:
        """Remove the files of the dropped segments. Return the deferred offset if the log may now advance to it."""
        for segment in pending.dropped_segments:
            assert segment.base_offset < self._segments.start_offset, "no segment of the log is deleted"
            delete_segment(segment)
        removed = set(pending.dropped_segments)
        self._dropped_segments = [segment for segment in self._dropped_segments if segment not in removed]
        return pending.deferred_offset if self.offset < pending.deferred_offset <= self._deferred_offset else None
