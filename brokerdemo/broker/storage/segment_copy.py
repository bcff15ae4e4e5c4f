"""The files that replace a segment when a log is repaired. They get their final names only once they are complete."""

import os
from collections.abc import Iterable
from contextlib import suppress

from brokerdemo.broker.storage.segment import RELATIVE_OFFSET_MAX, REPAIRED, Segment
from brokerdemo.kafka.record_batch import BatchHeader, Buffer, Record, build, read_header, with_records

type Batch = tuple[BatchHeader, Buffer]


class SegmentCopy:
    """A new version of the segment `old`, written from its first offset to its last. Methods may raise `OSError`.

    It has several `parts` if the batches exceed `segment_bytes`, as when `old` was followed by a deleted segment.
    """

    def __init__(self, old: Segment, segment_bytes: int) -> None:
        self.old = old
        self.parts = [old.rewritten(REPAIRED)]
        self.lacks_records = False
        """True if an offset has no record, as after compaction."""
        self._part_bytes = max(segment_bytes, old.size_bytes)

    def append(self, batches: Iterable[Batch]) -> None:
        for header, batch in batches:
            part = self.parts[-1]
            is_too_far = header.last_offset - part.base_offset > RELATIVE_OFFSET_MAX
            if part.size_bytes and (part.size_bytes + len(batch) > self._part_bytes or is_too_far):
                part = self.old.rewritten(REPAIRED, part.end_offset)
                self.parts.append(part)
            self.lacks_records |= header.record_count <= header.last_offset - part.end_offset
            part.write([batch], len(batch))
            part.note(header)

    def skip_to(self, offset: int) -> None:
        self.lacks_records |= offset > self.parts[-1].end_offset
        self.parts[-1].skip_to(offset)

    def give_up(self, offsets: range) -> None:
        """Leave a gap in place of lost records, with an empty batch at the end of each leader epoch.

        Those batches let consumers and followers pass the gap, even at the end of the log.
        """
        epochs = self.old.facts.leader_epochs
        starts = [entry.start_offset for entry in epochs.entries if offsets.start < entry.start_offset < offsets.stop]
        for end_offset in (*starts, offsets.stop):
            epoch = max(0, epochs.epoch_at(end_offset - 1))
            header = read_header(build([Record(None)], base_offset=end_offset - 1, leader_epoch=epoch))
            empty = with_records(header, b"", [])
            self.append([(read_header(empty), empty)])

    def discard(self) -> None:
        """Delete the parts that have not replaced anything."""
        for part in self.parts:
            if part.path.endswith(REPAIRED):
                with suppress(OSError):
                    os.unlink(part.path)
