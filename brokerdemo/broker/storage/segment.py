"""One segment of a log: a .log file of record batches, and its indexes.

A segment is named after its base offset. Only the last (active) segment grows, and only its file stays open. Older
segments are opened for each read, so a thousand logs need at most a thousand file descriptors.

No decision rests on bytes that have not been verified (`batch_scan.py`, `checksums.py`). A read that meets something
unexpected raises `DamagedLogError`, and leaves the segment *suspect*. `inspect` then reads the whole file, rebuilds the
indexes, and finds the *holes*: the offsets whose batches are damaged or missing. The .log file is not changed, and the
batches around the holes stay readable until `log_repair.py` replaces it.

Kafka counterpart: LogSegment.
"""

import os
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import takewhile

from brokerdemo.broker.core.replication.leader_epochs import LeaderEpochs
from brokerdemo.broker.storage.batch_scan import Expected, Hole, Place, Run, runs, runs_and_holes
from brokerdemo.broker.storage.checksums import UNKNOWN_CHECKSUM
from brokerdemo.broker.storage.log_file import LogFile, LogSlice
from brokerdemo.broker.storage.segment_indexes import SegmentIndexes
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.record_batch import (
    HEADER_BYTES,
    LENGTH_OVERHEAD_BYTES,
    NO_TIMESTAMP_MS,
    BatchHeader,
    Buffer,
    CorruptBatchError,
    batches,
    check,
    read_header,
)
from brokerdemo.kafka.schema import INT64_MAX
from coordination.faults import disk

# As Kafka's index.interval.bytes.
INDEX_INTERVAL_BYTES = 4096
# How many batch positions are cached, since readers usually want the latest batch or the one after their last read.
_RECENT_BATCHES = 64
_COPY_BYTES = 1 << 20
# A read rebuilds the indexes of a smaller segment by itself. That of a larger one would block the event loop.
_REBUILT_AT_ONCE_BYTES = 1 << 20
# An index has 32 bits for an offset.
RELATIVE_OFFSET_MAX = 2**31 - 1

# Kafka's suffixes for a segment that compaction is still writing, and for a finished one that is replacing others.
CLEANED, SWAP = ".cleaned", ".swap"
# The suffix of a segment that a repair is still writing.
REPAIRED = ".repaired"
# The suffix of a segment's file that does not belong to its log. It is left to the user.
STRAY = ".stray"


class UnfinishedWriteError(OSError):
    """A write failed, and the partial batch that it left in the file could not be removed."""


class DamagedLogError(KafkaError):
    """The batches at an offset are damaged or missing, or may be."""

    def __init__(self, path: str, offset: int) -> None:
        super().__init__(ErrorCode.KAFKA_STORAGE_ERROR, f"{path} is damaged at offset {offset}")
        self.offset = offset


@dataclass(slots=True)
class LogFacts:
    """What a log and its segments share: what the batches must match, and what has been found wrong.

    Attributes:
        log_id: A checksum of the topic id and the partition, which is part of each segment's fingerprint.
        leader_epochs: Empty while they are unknown.
        may_have_gaps: Whether a segment that has lost its gap index may lack offsets without being damaged.
        was_damaged: False as long as no segment has ever been suspect, which saves looking at each.
        rebuilt: The names of the damaged files that were written again, until the broker has reported them.
        notify: Called when a segment becomes suspect, or a file was rebuilt.
    """

    log_id: int = 0
    leader_epochs: LeaderEpochs = field(default_factory=LeaderEpochs)
    may_have_gaps: bool = True
    was_damaged: bool = False
    rebuilt: list[str] = field(default_factory=list)
    notify: Callable[[], None] = lambda: None

    def note_rebuilt(self, path: str) -> None:
        self.rebuilt.append(os.path.basename(path))
        self.notify()


@dataclass(slots=True)
class SegmentSlice(LogSlice):
    """A slice whose batches should continue the log at `offset`. They have not been read yet."""

    segment: Segment
    offset: int
    end_offset: int = -1
    """The offset after the last batch, once the slice has been verified."""

    def verify(self) -> None:
        """Read the batches, and end the slice before the first that is not intact. May raise `OSError`."""
        self.length, self.end_offset = self.segment.intact_start(self)


class Segment:
    """A .log file and its indexes.

    `size_bytes` is the file's length, and `end_offset` is the base offset of the next segment or the log end offset.
    """

    def __init__(self, directory: str, base_offset: int, size_bytes: int = 0, facts: LogFacts | None = None) -> None:
        stem = f"{directory}/{base_offset:020d}"
        self.path = f"{stem}.log"
        self.transaction_index_path = f"{stem}.txnindex"
        self.facts = facts or LogFacts()
        self.base_offset = base_offset
        self.end_offset = base_offset
        self.size_bytes = size_bytes
        self.first_timestamp_ms = -1
        self.max_timestamp_ms = -1
        self.fingerprint = UNKNOWN_CHECKSUM
        self.holes: list[Hole] = []
        self.suspect_offsets: set[int] = set()
        """Where reads have met something unexpected since the last `inspect`."""
        self._max_timestamp_offset = -1
        self.indexes = SegmentIndexes(stem, base_offset, is_loaded=size_bytes == 0)
        self._indexed_to = 0  # the position of the last batch that has an index entry
        self._recent: dict[int, int] = {}  # the offset at which a batch continues the log -> its position
        self._file: LogFile | None = None

    def rewritten(self, suffix: str, base_offset: int | None = None) -> Segment:
        """Create an empty segment for compaction or a repair to fill; see `Segments.replace`."""
        base_offset = self.base_offset if base_offset is None else base_offset
        segment = Segment(os.path.dirname(self.path), base_offset, facts=self.facts)
        segment.path += suffix
        with suppress(FileNotFoundError):
            os.unlink(segment.path)
        segment.create()
        return segment

    def rename(self, path: str) -> None:
        os.rename(self.path, path)
        self.path = path

    @property
    def is_damaged(self) -> bool:
        return bool(self.holes or self.suspect_offsets)

    # --- appending

    def create(self) -> LogFile:
        """Open the file for appending, creating it if necessary, and keep it open."""
        self._file = LogFile(os.open(self.path, os.O_RDWR | os.O_APPEND | os.O_CREAT, 0o644))
        return self._file

    @property
    def is_open(self) -> bool:
        return self._file is not None

    def accepts_appends(self) -> bool:
        """Return False if the segment is damaged, or something else has deleted its file or changed its length."""
        status = os.fstat(self.open().fd)
        if status.st_size != self.size_bytes or not status.st_nlink:
            self.suspect(self.end_offset)
        return not self.is_damaged

    def write(self, parts: Sequence[Buffer], size: int) -> None:
        """Append `parts`, which total `size` bytes. If this raises `OSError`, the partial write is rolled back."""
        fd = (self._file or self.create()).fd
        try:
            disk.before_write()
            with disk.writing:
                written = os.writev(fd, parts)
            while written < size:
                # A full disk first causes a short write, and reports the error on the next one.
                written += os.write(fd, b"".join(parts)[written:])
        except OSError:
            try:
                os.ftruncate(fd, self.size_bytes)
            except OSError as error:
                raise UnfinishedWriteError(error.errno, f"{self.path}: cannot remove a part of a batch") from error
            raise

    def note(self, header: BatchHeader) -> None:
        """Index the batch that has just been written at `size_bytes`, and advance the segment's end past it."""
        position = self.size_bytes
        self._remember(Place(position, self.end_offset))
        if header.base_offset > self.end_offset:
            self.skip_to(header.base_offset)
        last = header.base_offset + header.last_offset_delta
        if header.max_timestamp_ms > self.max_timestamp_ms:
            self.max_timestamp_ms = header.max_timestamp_ms
            self._max_timestamp_offset = last
        if position == 0:
            self.first_timestamp_ms, self.fingerprint = header.max_timestamp_ms, header.crc ^ self.facts.log_id
        elif position - self._indexed_to > INDEX_INTERVAL_BYTES:
            self.indexes.offsets.add(last - self.base_offset, position)
            self._add_time_entry()
            self._indexed_to = position
        self.size_bytes = position + header.batch_length + LENGTH_OVERHEAD_BYTES
        self.end_offset = last + 1

    def skip_to(self, offset: int) -> None:
        """Record that no batch has the offsets from the segment's end to `offset`."""
        if offset > self.end_offset:
            self.indexes.add_gap(self.end_offset, offset)
            self.end_offset = offset

    def _remember(self, place: Place) -> None:
        self._recent[place.offset] = place.position
        if len(self._recent) > _RECENT_BATCHES:
            del self._recent[next(iter(self._recent))]

    def _add_time_entry(self) -> None:
        if self.max_timestamp_ms >= 0:
            self.indexes.times.add(self.max_timestamp_ms, self._max_timestamp_offset - self.base_offset)

    def write_indexes(self) -> None:
        """Write the new index entries and then the summary. After an `OSError`, the next call writes them.

        A segment with holes keeps the files that describe it as it should be.
        """
        if not self.holes:
            self._add_time_entry()
            self.indexes.write(self.size_bytes, self.end_offset, self.max_timestamp_ms, self.fingerprint)

    def close(self) -> None:
        """Finish appending: write the indexes and drop them from memory. They are loaded again on demand.

        After an `OSError`, no later segment may be created: this one would then not match its summary.
        """
        self.release()
        if self.end_offset > self.base_offset:
            self.write_indexes()
            if not self.is_damaged:
                self.end_at_next(self.end_offset)

    def end_at_next(self, base_offset: int) -> None:
        """Make this an inactive segment, which the one at `base_offset` follows and which is loaded on demand."""
        self.indexes.unload()
        self.end_offset = base_offset

    def release(self) -> None:
        """Drop the reference to the open file, which is closed once no slice uses it."""
        self._file = None
        self._recent.clear()

    # --- the end of the file: recovery and truncation

    def recover(self, known_end_offset: int, *, has_recorded_gaps: bool) -> None:
        """Restore the active segment's state from its summary, and index the intact batches that follow.

        The log is known to reach `known_end_offset`. If the intact batches end earlier, the segment still ends there,
        and has holes. With `has_recorded_gaps`, any gap before that offset was written to the gap index.
        """
        indexes, file_bytes = self.indexes, self.size_bytes
        summary = indexes.stored_summary()
        known_end_offset = max(known_end_offset, summary.end_offset if summary else 0)
        expected = self._expected_of_stored(self.base_offset + RELATIVE_OFFSET_MAX + 1)
        has_no_gaps = has_recorded_gaps and not os.path.exists(indexes.gap_index.path)
        if has_no_gaps or expected.unknown_gaps_from > known_end_offset:
            expected.unknown_gaps_from = known_end_offset
        file, damaged = self.create(), indexes.damaged_paths() if summary else []
        self._learn_fingerprint()
        if self._is_foreign(file):
            file_bytes = 0
        self.size_bytes, indexes.is_loaded = 0, True
        if summary is not None and summary.size_bytes <= file_bytes and indexes.load(summary):
            self._resume_at(Place(summary.size_bytes, summary.end_offset), file)
        stored_gaps = len(indexes.gaps)
        for run in runs(file.read, Place(self.size_bytes, self.end_offset), file_bytes, expected):
            for header, _ in batches(run.data):
                self.note(header)
        if self.end_offset < known_end_offset:
            self.end_offset, indexes.gaps = known_end_offset, {**expected.gaps, **indexes.gaps}
            finish(self.inspect())
        elif damaged or len(indexes.gaps) > stored_gaps:
            self.write_indexes()
            for path in damaged:
                self.facts.note_rebuilt(path)

    def _resume_at(self, end: Place, file: LogFile) -> None:
        self.size_bytes, self.end_offset = end
        self._continue_indexes()
        with suppress(CorruptBatchError):  # this timestamp only decides when the segment is rolled
            for _, header in file.headers(0, min(HEADER_BYTES, self.size_bytes)):
                self.first_timestamp_ms = header.max_timestamp_ms

    def _continue_indexes(self) -> None:
        """Prepare to note the batches that follow the last entries of the indexes."""
        self.max_timestamp_ms, relative = self.indexes.times.last
        self._max_timestamp_offset = self.base_offset + relative
        _, self._indexed_to = self.indexes.offsets.last

    def stored_end_offset(self) -> int:
        """Return the offset after the last complete batch in the file, without modifying or verifying it."""
        summary = self.indexes.stored_summary()
        begin, end_offset = 0, self.base_offset
        if summary is not None and summary.size_bytes <= self.size_bytes:
            begin, end_offset = summary.size_bytes, summary.end_offset
        with suppress(CorruptBatchError):
            for position, header in self.open().headers(begin, self.size_bytes):
                if position + header.size_bytes <= self.size_bytes:
                    end_offset = header.last_offset + 1
                else:
                    end_offset = max(end_offset, header.base_offset)
        return end_offset

    def cut_behind_end(self) -> int:
        """Truncate the file to `size_bytes`, and return the number of bytes removed."""
        file = self._file or self.create()
        if cut_bytes := file.size_bytes - self.size_bytes:
            os.ftruncate(file.fd, self.size_bytes)
        return cut_bytes

    def truncation_place(self, offset: int) -> Place:
        """Return where the segment ends without the batch that contains `offset`. May raise `DamagedLogError`."""
        if offset <= self.base_offset:
            return Place(0, self.base_offset)
        if (hole := self.hole_at(offset)) is not None:
            return Place(hole.begin.position, offset)
        place = self._place_before(offset)
        for header, batch in self._batches_from(place):
            if header.last_offset >= offset:
                break
            place = Place(place.position + len(batch), header.last_offset + 1)
        return place

    def truncate(self, place: Place) -> None:
        """End the segment at the result of `truncation_place`. A damaged file stays as it is, until it is repaired."""
        if self.is_damaged:
            self.end_offset = place.offset
            finish(self.inspect())
            return
        begin = self._place_before(place.offset)
        kept = [header for header, _ in self._batches_from(begin, place.position)]
        with suppress(FileNotFoundError):
            os.unlink(self.indexes.summary_path)
        self.indexes.truncate(*begin)
        self._continue_indexes()
        self.size_bytes, self.end_offset = begin
        for header in kept:
            self.note(header)
        self.cut_behind_end()

    # --- reading

    def open(self) -> LogFile:
        """Return the .log file, opened for reading. Raise `DamagedLogError` if it is missing."""
        try:
            return self._file or LogFile(os.open(self.path, os.O_RDONLY))
        except FileNotFoundError:
            raise self.suspect(self.base_offset) from None

    def slice(self, offset: int, up_to_offset: int, max_bytes: int, at_least_one: bool) -> SegmentSlice | None:
        """Do the work of `PartitionLog.find` in this segment. Return None if it has no such batch, or none fits."""
        begin = self.locate(offset)
        if begin.offset in self.suspect_offsets:
            raise DamagedLogError(self.path, offset)
        limit = next((hole.begin for hole in self.holes if hole.begin.offset > offset), None)
        limit = limit or Place(self.size_bytes, self.end_offset)
        end = limit.position if up_to_offset >= limit.offset else self.locate(up_to_offset).position
        if end <= begin.position:
            return None
        file, length = self.open(), end - begin.position
        if length > max_bytes:
            # Kafka would also send part of the next batch, which clients discard.
            length = min(length, self._whole_batches(file, begin, max_bytes, at_least_one))
        return SegmentSlice(file, begin.position, length, self, begin.offset)

    def _whole_batches(self, file: LogFile, begin: Place, max_bytes: int, at_least_one: bool) -> int:
        """Return the length of the batches from `begin` on that fit into `max_bytes`."""
        limit = begin.position + max_bytes
        end = max(begin.position, self.indexes.offsets.last_position(limit))
        try:
            for position, header in file.headers(end, self.size_bytes):
                if position + header.size_bytes > limit and not (at_least_one and position == begin.position):
                    break
                end = position + header.size_bytes
        except CorruptBatchError:
            if end == begin.position:
                raise self.suspect(begin.offset) from None
        return end - begin.position

    def intact_start(self, found: SegmentSlice) -> Place:
        """Return the place in one of this segment's slices after its leading intact batches."""
        data = b"" if self._is_foreign(found.file) else found.read_bytes()
        intact = self._expected().intact_start(data, found.offset)
        if intact.position < found.length:
            self.suspect(intact.offset)
        elif found.position + found.length < self.size_bytes and not self.holes:
            self._remember(Place(found.position + found.length, intact.offset))
        return intact

    def locate(self, offset: int) -> Place:
        """Return the place of the batch that contains `offset`, or of the next one, or the segment's end."""
        position = self._recent.get(offset)
        if position is not None:
            return Place(position, offset)
        later = (place for place, header in self.headers(offset) if header.last_offset >= offset)
        return next(later, Place(self.size_bytes, self.end_offset))

    def headers(self, offset: int) -> Iterator[tuple[Place, BatchHeader]]:
        """Yield the place and header of each batch, starting at or shortly before the one that contains `offset`.

        Only the offsets are verified. Raise `DamagedLogError` at the first that is wrong.
        """
        place = self._place_before(offset)
        with suppress(CorruptBatchError):
            for position, header in self.open().headers(place.position, self.size_bytes) if self.size_bytes else ():
                base_offset = self.indexes.gaps.get(place.offset, place.offset)
                if header.base_offset != base_offset or self.hole_at(place.offset):
                    break
                yield place, header
                place = Place(position + header.size_bytes, header.last_offset + 1)
        self._check_end(place)

    def batches(self, begin_offset: int = 0) -> Iterator[tuple[BatchHeader, memoryview]]:
        """Yield the header and bytes of each batch, starting with the one that contains `begin_offset`.

        Raise `DamagedLogError` at the first batch that is not intact.
        """
        place = self._place_before(max(begin_offset, self.base_offset))
        return (each for each in self._batches_from(place) if each[0].last_offset >= begin_offset)

    def batches_between(self, begin_offset: int, end_offset: int) -> Iterator[tuple[BatchHeader, memoryview]]:
        """Yield the batches from the start of the segment or the end of a hole, to the next hole or the end."""
        if begin_offset < end_offset:
            end = next((hole.begin.position for hole in self.holes if hole.begin.offset == end_offset), None)
            yield from self._batches_from(self._place_before(begin_offset), end)

    def _batches_from(self, place: Place, end: int | None = None) -> Iterator[tuple[BatchHeader, memoryview]]:
        holes = (hole.begin.position for hole in self.holes if hole.begin >= place and hole.end != place)
        limit = next(holes, self.size_bytes) if end is None else end
        if place.position < limit and not self._is_foreign(file := self.open()):
            for run in runs(file.read, place, limit, self._expected()):
                yield from batches(run.data)
                place = run.end
        if place.position != end:
            self._check_end(place)

    def _check_end(self, place: Place) -> None:
        """Raise `DamagedLogError` unless a scan that has stopped at `place` has seen all batches."""
        if place.position != self.size_bytes or not self._expected().is_complete_at(place.offset):
            is_known = any(hole.begin == place for hole in self.holes)
            raise DamagedLogError(self.path, place.offset) if is_known else self.suspect(place.offset)

    def _place_before(self, offset: int) -> Place:
        """Return a place from which a scan soon reaches `offset`. Raise `DamagedLogError` if that is in a hole."""
        self._load_indexes()
        if self.hole_at(offset):
            raise DamagedLogError(self.path, offset)
        after_holes = max((hole.end for hole in self.holes if hole.end.offset <= offset), default=None)
        place = after_holes or Place(0, self.base_offset)
        relative, position = self.indexes.offsets.entry_before(offset - self.base_offset)
        if relative < 0 or position < place.position:
            return place
        with suppress(CorruptBatchError):
            for _, header in self.open().headers(position, self.size_bytes):
                return Place(position + header.size_bytes, self.base_offset + relative + 1)
        raise self.suspect(self.base_offset + relative)

    def _expected(self) -> Expected:
        return Expected(self.facts.leader_epochs.entries, self.indexes.gaps, self.end_offset)

    # --- timestamps

    def offset_before_timestamp(self, timestamp_ms: int) -> int:
        """Return an offset before which every record is older than `timestamp_ms`."""
        self._load_indexes()
        return self.base_offset + self.indexes.times.offset_before(timestamp_ms)

    def max_timestamp_before(self, offset: int) -> int:
        """Return the highest timestamp of the records before `offset`, or -1."""
        if offset >= self.end_offset:
            self.confirm()
            return self.max_timestamp_ms
        self._load_indexes()
        highest_ms, _ = self.indexes.times.entry_before(offset - self.base_offset)
        # The time index has the highest timestamp up to each entry of the offset index.
        indexed, _ = self.indexes.offsets.entry_before(offset - self.base_offset)
        headers = (header for header, _ in self.batches(self.base_offset + indexed + 1))
        earlier = takewhile(lambda header: header.base_offset < offset, headers)
        return max([highest_ms, *(header.max_timestamp_ms for header in earlier)])

    def last_timestamp_ms(self) -> int:
        """Return the segment's highest timestamp, or the file's modification time if no record has one."""
        self.confirm()
        return self.max_timestamp_ms if self.max_timestamp_ms >= 0 else self._modified_ms()

    def is_older_than(self, timestamp_ms: int) -> bool:
        """Return True if all records are older than `timestamp_ms`.

        Producers before Kafka 0.10 send no timestamps. If the last batch has none, the file must be that old too.
        """
        if self.last_timestamp_ms() >= timestamp_ms:
            return False
        if self._modified_ms() < timestamp_ms:
            return True
        self._load_indexes()
        tail = deque(self.batches(self.base_offset + self.indexes.offsets.last[0]), maxlen=1)
        return all(header.max_timestamp_ms != NO_TIMESTAMP_MS for header, _ in tail)

    def _modified_ms(self) -> int:
        file = self.open()
        return int(os.fstat(file.fd).st_mtime * 1000)

    # --- the summary and the indexes of an inactive segment

    def confirm(self) -> None:
        """Raise `DamagedLogError` unless the segment has the size and the end offset that its summary has."""
        indexes = self.indexes
        if indexes.is_loaded:
            return
        indexes.summary = summary = indexes.summary or indexes.stored_summary()
        if summary is None:
            self._rebuild_indexes()
        elif (summary.size_bytes, summary.end_offset) != (self.size_bytes, self.end_offset):
            raise self.suspect(self.base_offset)
        else:
            self.max_timestamp_ms = summary.max_timestamp_ms
            self._learn_fingerprint()

    def _load_indexes(self) -> None:
        """Load the indexes of an inactive segment. May raise `DamagedLogError`."""
        self.confirm()
        if not self.indexes.is_loaded and not (self.indexes.summary and self.indexes.load(self.indexes.summary)):
            self._rebuild_indexes()

    def _rebuild_indexes(self) -> None:
        if self.size_bytes > _REBUILT_AT_ONCE_BYTES:
            raise self.suspect(self.base_offset)
        finish(self.inspect())

    # --- damage

    def _learn_fingerprint(self) -> None:
        if self.fingerprint == UNKNOWN_CHECKSUM and (summary := self.indexes.summary or self.indexes.stored_summary()):
            self.fingerprint = summary.fingerprint

    def _is_foreign(self, file: LogFile) -> bool:
        """Return True if a file begins with an intact batch that is not the segment's first."""
        first = file.read(HEADER_BYTES, 0) if self.fingerprint != UNKNOWN_CHECKSUM else b""
        with suppress(CorruptBatchError):
            if (
                len(first) == HEADER_BYTES
                and (header := read_header(first)).crc ^ self.facts.log_id != self.fingerprint
            ):
                check(header, file.read(min(header.size_bytes, file.size_bytes), 0))
                return True
        return False

    def has_own_summary(self) -> bool:
        """Return True if the segment has a summary that this log has written for its file."""
        self._learn_fingerprint()
        return self.fingerprint != UNKNOWN_CHECKSUM and not self._is_foreign(self.open())

    def hole_at(self, offset: int) -> Hole | None:
        return next((hole for hole in self.holes if offset in hole.offsets), None) if self.holes else None

    def suspect(self, offset: int) -> DamagedLogError:
        """Ask for an inspection, and return the error for the read that has failed at `offset`."""
        self.suspect_offsets.add(offset)
        self.facts.was_damaged = True
        self.facts.notify()
        return DamagedLogError(self.path, offset)

    def restore_file(self) -> None:
        """Write the file again if it was deleted while it was open. An empty segment gets an empty file."""
        deleted, size_bytes = self._file, self.size_bytes
        if not size_bytes and self.end_offset == self.base_offset:
            os.ftruncate(self.create().fd, 0)
            self.suspect_offsets.clear()
        elif deleted is not None and not os.path.exists(self.path):
            with open(self.path, "wb") as file:
                file.writelines(deleted.read(_COPY_BYTES, position) for position in range(0, size_bytes, _COPY_BYTES))
        else:
            return
        self.facts.note_rebuilt(self.path)

    def verify(self) -> Iterator[None]:
        """Read all files step by step. Leave the segment suspect if they are not what they are known to be."""
        if self.indexes.damaged_paths() and not self.holes:
            self.suspect(self.base_offset)
            return
        holes = []
        for part in self._scan():
            if isinstance(part, Hole):
                holes.append(part)
            yield
        if holes != self.holes:
            self.suspect(self.base_offset)

    def inspect(self) -> Iterator[None]:
        """Find the holes and rebuild the indexes, step by step. Nothing may be appended meanwhile."""
        found = Segment(os.path.dirname(self.path), self.base_offset, facts=self.facts)
        for part in self._scan():
            if isinstance(part, Run):
                for header, _ in batches(part.data):
                    found.note(header)
            elif isinstance(part, Hole):
                found.holes.append(part)
                found.size_bytes, found.end_offset = part.end
            yield
        found.skip_to(self.end_offset)
        found.release()
        if found.holes:
            found.fingerprint = self.fingerprint
            found.max_timestamp_ms = max(found.max_timestamp_ms, self.max_timestamp_ms)
            found.indexes.gaps = {**self._expected_of_stored(self.end_offset).gaps, **found.indexes.gaps}
            self.facts.was_damaged = True
        else:
            for path in self.indexes.damaged_paths():
                self.facts.note_rebuilt(path)
            found.create()  # a segment that compaction has emptied may have lost its file
            found.release()
            found.write_indexes()
        vars(self).update(vars(found))
        if self.holes:
            self.facts.notify()  # last, because the listener looks at the segment

    def _scan(self) -> Iterator[Run | Hole | None]:
        """Scan the file that now has the segment's name, as far as it now goes."""
        expected, begin = self._expected_of_stored(self.end_offset), Place(0, self.base_offset)
        self._learn_fingerprint()
        with suppress(FileNotFoundError):
            if not self._is_foreign(file := LogFile(os.open(self.path, os.O_RDONLY))):
                return runs_and_holes(file.read, begin, file.size_bytes, expected)
        expected.unknown_gaps_from = INT64_MAX
        return runs_and_holes(lambda _length, _position: b"", begin, 0, expected)

    def _expected_of_stored(self, end_offset: int) -> Expected:
        """Return what the batches must match, even if some indexes are damaged."""
        gaps = self.indexes.known_gaps()
        unknown_from = self.base_offset if gaps is None and self.facts.may_have_gaps else INT64_MAX
        return Expected(self.facts.leader_epochs.entries, gaps or {}, end_offset, unknown_from)


def finish(steps: Iterator[None]) -> None:
    """Run all steps of an inspection at once."""
    deque(steps, maxlen=0)
