"""Verifies the batches that a reader is about to fetch, while it is still busy with the previous ones.

A reader that catches up has one fetch in flight, so the time to verify a response would add to each round trip.
"""

import os
from contextlib import suppress
from typing import NamedTuple

from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.broker.storage.segment import Segment, SegmentSlice
from brokerdemo.kafka.errors import KafkaError

# Smaller slices are verified too quickly to matter.
SLICE_BYTES_MIN = 32 << 10
# How long a verification counts. A disk can damage a file without changing its modification time.
VALID_S = 0.5
READERS_MAX = 16


class _Verified(NamedTuple):
    length: int
    end_offset: int
    until_s: float
    file_bytes: int
    modified_ns: int


class ReadAhead:
    """The slices of one log that were verified in advance, by their segment and position."""

    def __init__(self) -> None:
        self._verified: dict[tuple[Segment, int], _Verified] = {}

    def verify(self, found: SegmentSlice, now_s: float) -> None:
        """End a slice before its first damaged batch, unless it has just been verified. May raise `OSError`."""
        known = self._verified.pop((found.segment, found.position), None)
        if known is not None and found.length == known.length and now_s < known.until_s:
            was_appended_to = found.segment.size_bytes > known.file_bytes
            if was_appended_to or os.fstat(found.fd).st_mtime_ns == known.modified_ns:
                found.end_offset = known.end_offset
                return
        found.verify()

    def prepare_next(self, log: PartitionLog, sent: SegmentSlice, max_bytes: int, end: int, now_s: float) -> None:
        """Verify what the reader of `sent` will get next. Its next fetch reports any error."""
        if sent.length < SLICE_BYTES_MIN:
            return
        with suppress(KafkaError, OSError):
            found = log.find(sent.end_offset, max_bytes, end)
            if found is not None:
                modified_ns = os.fstat(found.fd).st_mtime_ns
                found.verify()
                file_bytes = found.segment.size_bytes
                verified = _Verified(found.length, found.end_offset, now_s + VALID_S, file_bytes, modified_ns)
                self._verified[found.segment, found.position] = verified
        if len(self._verified) > READERS_MAX:
            del self._verified[next(iter(self._verified))]
