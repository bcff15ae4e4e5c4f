"""One segment of a log: a .log file of record batches, and its indexes.

A segment is named after its base offset. Only the last (active) segment grows, and only its file stays open. Older
segments are opened for each read, so a thousand logs need at most a thousand file descriptors.

Bytes in a .log file are never overwritten while the process runs: a file is only appended to, truncated, removed, or
replaced by renaming. A `LogSlice` may therefore be cut short, but it never reads different records.

Kafka counterpart: LogSegment, FileRecords.
"""

import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass

from brokerdemo.broker.storage.index import OffsetIndex, TimeIndex
from brokerdemo.kafka.record_batch import (
    HEADER_BYTES,
    LENGTH_OVERHEAD_BYTES,
    MAGIC,
    MAGIC_AT,
    NO_TIMESTAMP_MS,
    BatchHeader,
    CorruptBatchError,
    TxnMarker,
    batches,
    check,
    read_header,
    read_marker,
)
from coordination.faults import disk
from coordination.storage.errors import check_version

# As Kafka's index.interval.bytes.
INDEX_INTERVAL_BYTES = 4096
# How many batch positions are cached, since readers usually want the latest batch or the one after their last read.
_RECENT_BATCHES = 64
_HEADERS_WINDOW_BYTES = 2 * INDEX_INTERVAL_BYTES
_BATCHES_WINDOW_BYTES = 1 << 20
# An index has 32 bits for an offset.
RELATIVE_OFFSET_MAX = 2**31 - 1

# Kafka's suffixes for a segment that compaction is still writing, and for a finished one that is replacing others.
CLEANED, SWAP = ".cleaned", ".swap"


class UnfinishedWriteError(OSError):
    """A write failed, and the partial batch that it left in the file could not be removed."""


class LogFile:
    """An open .log file. The descriptor is closed when neither the segment nor any slice refers to it."""

    __slots__ = ("fd",)

    def __init__(self, fd: int) -> None:
        self.fd = fd

    def __del__(self) -> None:
        os.close(self.fd)

    def read(self, length: int, position: int) -> bytes:
        return os.pread(self.fd, length, position)


@dataclass(slots=True)
class LogSlice:
    """A byte range of record batches in a file, for `sendfile`.

    The slice keeps the file open even if the log is deleted. After a truncation, fewer than `length` bytes may be left;
    a server that has already announced `length` to its peer must then close the connection.
    """

    file: LogFile
    position: int
    length: int

    def __len__(self) -> int:
        return self.length

    @property
    def fd(self) -> int:
        return self.file.fd

    def read_bytes(self) -> bytes:
        return self.file.read(self.length, self.position)


class Segment:
    """A .log file and its indexes.

    `size_bytes` is the file's length. `end_offset`, the offset after the last record, is valid only for the active
    segment.
    """

    def __init__(self, directory: str, base_offset: int, size_bytes: int = 0) -> None:
        stem = f"{directory}/{base_offset:020d}"
        self.path = f"{stem}.log"
        self.base_offset = base_offset
        self.end_offset = base_offset
        self.size_bytes = size_bytes
        self.first_timestamp_ms = -1
        self.max_timestamp_ms = -1
        self._max_timestamp_offset = -1
        self._offset_index = OffsetIndex(f"{stem}.index")
        self._time_index = TimeIndex(f"{stem}.timeindex")
        self._indexes_loaded = size_bytes == 0
        self._indexed_to = 0  # the position of the last batch that has an index entry
        self._recent: dict[int, int] = {}  # base offset of a batch -> its position
        self._file: LogFile | None = None

    @classmethod
    def cleaned(cls, directory: str, base_offset: int) -> Segment:
        """Create an empty .cleaned segment for compaction to fill; see `Segments.replace`."""
        segment = cls(directory, base_offset)
        segment.path += CLEANED
        with suppress(FileNotFoundError):
            os.unlink(segment.path)
        segment.create()
        return segment

    def rename(self, path: str) -> None:
        os.rename(self.path, path)
        self.path = path

    # --- appending

    def create(self) -> LogFile:
        """Open the file for appending, creating it if necessary, and keep it open."""
        self._file = LogFile(os.open(self.path, os.O_RDWR | os.O_APPEND | os.O_CREAT, 0o644))
        return self._file

    def write(self, parts: Sequence[bytes | memoryview], size: int) -> None:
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
        last = header.base_offset + header.last_offset_delta
        if header.max_timestamp_ms > self.max_timestamp_ms:
            self.max_timestamp_ms = header.max_timestamp_ms
            self._max_timestamp_offset = last
        if position == 0:
            self.first_timestamp_ms = header.max_timestamp_ms
        elif position - self._indexed_to > INDEX_INTERVAL_BYTES:
            self._offset_index.add(last - self.base_offset, position)
            self._add_time_entry()
            self._indexed_to = position
        self._remember(header, position)
        self.size_bytes = position + header.batch_length + LENGTH_OVERHEAD_BYTES
        self.end_offset = last + 1

    def _remember(self, header: BatchHeader, position: int) -> None:
        self._recent[header.base_offset] = position
        if len(self._recent) > _RECENT_BATCHES:
            del self._recent[next(iter(self._recent))]

    def _add_time_entry(self) -> None:
        if self.max_timestamp_ms >= 0:
            self._time_index.add(self.max_timestamp_ms, self._max_timestamp_offset - self.base_offset)

    def write_indexes(self) -> None:
        """Write the new index entries to disk. After an `OSError`, the next call writes them."""
        self._add_time_entry()
        (_, last_position), (last_timestamp_ms, _) = self._offset_index.last, self._time_index.last
        assert last_position <= self.size_bytes, "the offset index points into the file"
        if self.max_timestamp_ms >= 0:
            assert last_timestamp_ms == self.max_timestamp_ms, "retention reads the highest timestamp from the index"
        self._offset_index.write()
        self._time_index.write()

    def close(self) -> None:
        """Finish appending: write the indexes and drop them from memory. They are loaded again on demand.

        After an `OSError`, no later segment may be created. Retention would trust the outdated time index of this one.
        """
        self.release()
        if self.size_bytes:
            self.write_indexes()
        self._offset_index.clear()
        self._time_index.clear()
        self._indexes_loaded = self.size_bytes == 0

    def release(self) -> None:
        """Drop the reference to the open file, which is closed once no slice uses it."""
        self._file = None
        self._recent.clear()

    @property
    def index_paths(self) -> tuple[str, ...]:
        transaction_index = self.path.removesuffix(".log") + ".txnindex"
        return self._offset_index.path, self._time_index.path, transaction_index

    # --- the end of the file: recovery and truncation

    def resume_at(self, offset: int) -> bool:
        """Restore the active segment's state up to `offset` from its indexes. `recover` then reads the rest.

        Return False if the indexes do not lead to a batch boundary at `offset`.
        """
        self._indexes_loaded = True
        if offset == self.base_offset:
            self._end_at(0)
            return True
        self._offset_index.read(self.size_bytes)
        self._time_index.read()
        begin = self._offset_index.position_before(offset - self.base_offset)
        try:
            for position, header in self.headers(begin, self.size_bytes):
                if position - begin > INDEX_INTERVAL_BYTES:
                    break  # entries are missing
                if header.last_offset + 1 == offset:
                    end = position + header.size_bytes
                    if end <= self.size_bytes:
                        self._end_at(end)
                        return True
                    break
        except CorruptBatchError:
            pass
        return False

    def _end_at(self, position: int) -> None:
        """Reset the indexes and the fields to their state when the file ended at `position`."""
        self._offset_index.truncate(position)
        last, begin = self._offset_index.last
        self._time_index.truncate(last + 1)
        self.max_timestamp_ms, relative = self._time_index.last
        self._max_timestamp_offset = self.base_offset + relative
        if begin:
            self.first_timestamp_ms = next(self.headers(0, position))[1].max_timestamp_ms
        self._recent.clear()
        self._indexed_to = self.size_bytes = begin
        self.end_offset = self.base_offset
        for _, header in self.headers(begin, position):
            self.note(header)

    def recover(self) -> Iterator[tuple[BatchHeader, TxnMarker | None]]:
        """Validate, index and yield each batch after the current end, stopping at the first torn or corrupt one."""
        file = self.create()
        wanted = _BATCHES_WINDOW_BYTES
        while True:
            begin = self.size_bytes
            window = file.read(wanted, begin)
            try:
                for header, batch in batches(window):
                    check(header, batch)
                    if header.base_offset < self.end_offset:
                        return  # left over from a truncation; a forward gap is valid and comes from compaction
                    if header.last_offset - self.base_offset > RELATIVE_OFFSET_MAX:
                        return  # garbage in the offset, which the checksum does not cover
                    self.note(header)
                    yield header, read_marker(batch) if header.is_control else None
                if self.size_bytes == begin:
                    # Nothing more, or a batch that is larger than the window.
                    larger = read_header(window).size_bytes if len(window) >= HEADER_BYTES else 0
                    if larger <= wanted or begin + larger > os.fstat(file.fd).st_size:
                        return
                    wanted = larger
            except CorruptBatchError:
                return

    def stored_end_offset(self) -> int:
        """Return the offset after the last complete batch in the file, without modifying it."""
        self._offset_index.read(self.size_bytes)
        _, begin = self._offset_index.last
        end_offset = self.base_offset
        with suppress(CorruptBatchError):
            for position, header in self.headers(begin, self.size_bytes):
                if position + header.size_bytes <= self.size_bytes:
                    end_offset = header.last_offset + 1
                else:
                    end_offset = max(end_offset, header.base_offset)
        return end_offset

    def rebuild_indexes(self) -> None:
        """Rebuild and write the indexes of an inactive segment from its batch headers.

        If a read fails, the segment keeps its size, so that no reader skips the batches that were not indexed.
        """
        size_bytes = self.size_bytes
        self._indexes_loaded = True
        self._offset_index.clear()
        try:
            self._end_at(size_bytes)
        except OSError:
            self.size_bytes, self.max_timestamp_ms, self._indexes_loaded = size_bytes, -1, False
            raise
        self.write_indexes()

    def cut_behind_end(self) -> int:
        """Truncate the file to `size_bytes`, and return the number of bytes removed."""
        fd = (self._file or self.create()).fd
        cut_bytes = os.fstat(fd).st_size - self.size_bytes
        if cut_bytes > MAGIC_AT:
            # A crash leaves the beginning of a batch, or zeros.
            check_version(self.path, os.pread(fd, 1, self.size_bytes + MAGIC_AT)[0], MAGIC)
        if cut_bytes:
            os.ftruncate(fd, self.size_bytes)
        return cut_bytes

    def truncate(self, position: int) -> None:
        """Truncate the segment at `position`, which must be the start of a batch."""
        self._load_indexes()
        self._end_at(position)
        self.cut_behind_end()

    # --- reading

    def open(self) -> LogFile:
        """Return the .log file, opened for reading."""
        return self._file or LogFile(os.open(self.path, os.O_RDONLY))

    def headers(self, position: int, end: int) -> Iterator[tuple[int, BatchHeader]]:
        """Yield (position, header) for each batch from `position` to `end`, without reading the records."""
        file = self.open()
        window, window_begin = b"", position
        while position + HEADER_BYTES <= end:
            if position + HEADER_BYTES > window_begin + len(window):
                window, window_begin = file.read(_HEADERS_WINDOW_BYTES, position), position
            header = read_header(window, position - window_begin)
            yield position, header
            position += header.size_bytes

    def marker_at(self, position: int, header: BatchHeader) -> TxnMarker | None:
        """Return the transaction marker in the batch at `position`, or None if it is a batch of records."""
        return read_marker(self.open().read(header.size_bytes, position)) if header.is_control else None

    def batches(self, begin_offset: int = 0) -> Iterator[tuple[BatchHeader, bytes]]:
        """Yield the header and bytes of each batch, starting with the one that contains `begin_offset`."""
        begin = self.position_of(begin_offset) if begin_offset > self.base_offset else 0
        for position, header in self.headers(begin, self.size_bytes):
            yield header, self.open().read(header.size_bytes, position)

    def position_of(self, offset: int) -> int:
        """Return the position of the batch that contains `offset`, or the file size if it is after all records."""
        position = self._recent.get(offset)
        if position is not None:
            return position
        self._load_indexes()
        for position, header in self.headers(
            self._offset_index.position_before(offset - self.base_offset), self.size_bytes
        ):
            if header.last_offset >= offset:
                return position
        return self.size_bytes

    def end_of_batches(self, begin: int, limit: int) -> int:
        """Return the end position of the last complete batch between the batch boundary `begin` and `limit`.

        The position is cached, so a reader that continues there needs no index lookup.
        """
        end = max(begin, self._offset_index.last_position(limit))
        for position, header in self.headers(end, self.size_bytes):
            end = position
            if position + header.size_bytes > limit:
                self._remember(header, position)
                break
        return end

    def position_before_timestamp(self, timestamp_ms: int) -> int:
        """Return a position before which every record is older than `timestamp_ms`."""
        self._load_indexes()
        return self._offset_index.position_before(self._time_index.offset_before(timestamp_ms))

    def max_timestamp_before(self, offset: int) -> int:
        """Return the highest timestamp of the records before `offset`, or -1."""
        self._load_indexes()
        highest_ms, relative = self._time_index.entry_before(offset - self.base_offset)
        for _, header in self.headers(self._offset_index.position_before(relative), self.size_bytes):
            if header.base_offset >= offset:
                break
            highest_ms = max(highest_ms, header.max_timestamp_ms)
        return highest_ms

    def last_timestamp_ms(self) -> int:
        """Return the segment's highest timestamp, or the file's modification time if no record has one."""
        if self.max_timestamp_ms < 0:
            self.max_timestamp_ms = self._time_index.last_written_ms()
        if self.max_timestamp_ms < 0:
            return self._modified_ms()
        return self.max_timestamp_ms

    def is_older_than(self, timestamp_ms: int) -> bool:
        """Return True if all records are older than `timestamp_ms`.

        Producers before Kafka 0.10 send no timestamps. If the last batch has none, the file must be that old too.
        """
        if self.last_timestamp_ms() >= timestamp_ms:
            return False
        if self._modified_ms() < timestamp_ms:
            return True
        with suppress(CorruptBatchError):  # a damaged segment must still expire
            self._load_indexes()
            tail = [header for _, header in self.headers(self._offset_index.last[1], self.size_bytes)]
            return not tail or tail[-1].max_timestamp_ms != NO_TIMESTAMP_MS
        return True

    def _modified_ms(self) -> int:
        return int(os.stat(self.path).st_mtime * 1000)

    def _load_indexes(self) -> None:
        """Load the indexes of an inactive segment, rebuilding them if they are missing or inconsistent."""
        if self._indexes_loaded:
            return
        self._offset_index.read(self.size_bytes)
        self._time_index.read()
        if not self._index_is_whole():
            self.rebuild_indexes()
        self._indexes_loaded = True

    def _index_is_whole(self) -> bool:
        """Return True if the offset index's last entry points to its batch and no later entry is missing."""
        last, begin = self._offset_index.last
        try:
            for position, header in self.headers(begin, self.size_bytes):
                if begin > 0 and position == begin and header.last_offset != self.base_offset + last:
                    return False
                if position - begin > INDEX_INTERVAL_BYTES:
                    return False
        except CorruptBatchError:
            return False
        return True
