"""Persists a log's producer state: snapshots (.snapshot) and aborted transactions (.txnindex).

A snapshot holds the producer state at an offset, so that startup need not replay every batch. It uses Kafka's format: a
version, a CRC-32C of the rest, the entry count, and the entries. Kafka writes only the last batch of each producer.
Here each cached batch has an entry, oldest first; Kafka keeps a producer's last entry, so it reads the same state as
from its own files. Earlier releases also wrote an entry for producer id -1.
"""

import os
import struct
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from contextlib import suppress

from crc32c import crc32c

from brokerdemo.broker.core.replication.producer_state_manager import (
    SEQUENCES,
    AbortedTransaction,
    Producer,
    ProducerStateManager,
    StoredBatch,
)
from brokerdemo.broker.storage.checksums import read_file
from brokerdemo.broker.storage.segments import Segments
from brokerdemo.kafka.record_batch import NO_PRODUCER_ID, NO_SEQUENCE, BatchHeader, TxnMarker
from coordination.durable_file import replace_file
from coordination.faults import disk

_SNAPSHOT_HEADER = struct.Struct(">hIi")
_SNAPSHOT_VERSION = 1
_COUNT_AT = 6
# producer id, epoch, last sequence, last offset, records - 1, timestamp, coordinator epoch, offset of the transaction
_BATCH = struct.Struct(">qhiqiqiq")
# A truncation usually removes only a few batches, so one of the last two snapshots precedes it.
_KEPT = 2

_ABORTED = struct.Struct(">hqqqq")
_INDEX_VERSION = 0
_NO_END = 1 << 63


class StoredProducers:
    """A log's producer state together with its snapshot files.

    Truncation replaces `state`. `offsets` lists the offsets of the snapshots on disk, in ascending order.

    If the replay has met a hole, the state lacks its batches. It is then not saved, and `undecided_offset` is the start
    of the first transaction whose marker may be in a hole.

    A snapshot has no trace of a transaction that has ended, even if its marker was not committed yet. So the state
    knows nothing of the markers before `resumed_offset`, the offset of the snapshot that it was loaded from.
    """

    def __init__(self, directory: str, offsets: Iterable[int] = ()) -> None:
        self.state = ProducerStateManager()
        self.aborted = TransactionIndex(directory)
        self.offsets = sorted(offsets)
        self.is_complete = True
        self.undecided_offset = _NO_END
        self.resumed_offset = 0
        self._directory = directory

    def assert_invariants(self, log_end_offset: int) -> None:
        """Assert that no snapshot, aborted transaction or producer describes records that the log does not have."""
        assert self.offsets == sorted(set(self.offsets)), "the snapshots are in ascending order"
        assert max(self.offsets, default=0) <= log_end_offset, "no snapshot is ahead of the log"
        if self.aborted.entries:
            assert self.aborted.entries[-1].last_offset < log_end_offset, "every abort marker is in the log"
        self.state.assert_invariants(log_end_offset)

    def note(self, header: BatchHeader, marker: TxnMarker | None) -> None:
        """Update the state for the next batch in the log. `marker` is the content of a control batch."""
        aborted = self.state.update(header, marker)
        if aborted is not None:
            self.aborted.add(aborted)

    def resume_at(self, offset: int) -> bool:
        """Load the snapshot taken at `offset`. Return False if it is corrupt."""
        state = self._read(offset)
        if state is None:
            return False
        self.state, self.resumed_offset = state, offset
        return True

    def replay(self, segments: Segments) -> int:
        """Rebuild the producer state from the newest usable snapshot and the batches after it. Return their number.

        A snapshot from before the first segment is unusable: the deleted batches after it may have included the marker
        of a transaction that the snapshot shows as open.
        """
        begin = segments.start_offset
        self.state, self.is_complete, self.undecided_offset = ProducerStateManager(), True, _NO_END
        self.resumed_offset = 0
        for offset in reversed(self.offsets):
            if segments.start_offset <= offset <= segments.end_offset and self.resume_at(offset):
                begin = offset
                break
        self.aborted.truncate_to(begin)
        count = 0
        for part in segments.replayed(begin):
            if isinstance(part, range):
                begun = (producer.transaction_offset for producer in self.state.with_open_transaction().values())
                self.is_complete, self.undecided_offset = False, min([self.undecided_offset, *begun])
            else:
                self.note(*part)
                count += 1
        return count

    def save(self, segments: Segments) -> None:
        """Write the transaction indexes and a new snapshot, and delete old snapshots. May raise `OSError`."""
        self.aborted.write(segments.ends)
        if not self.is_complete:
            return
        offset = segments.end_offset
        disk.before_write()
        with disk.writing, open(self._path(offset), "wb") as file:
            if offset not in self.offsets:
                self.offsets.append(offset)
            file.write(encode_snapshot(self.state))
        while len(self.offsets) > _KEPT:
            self._delete(self.offsets[0])

    def drop_behind(self, offset: int) -> None:
        """Delete the snapshots after `offset`, to which the log has been truncated."""
        while self.offsets and self.offsets[-1] > offset:
            self._delete(self.offsets[-1])

    def _delete(self, offset: int) -> None:
        """Delete a snapshot. After an `OSError` it stays in `offsets`, so that a truncation still finds it."""
        with suppress(FileNotFoundError):
            os.unlink(self._path(offset))
        self.offsets.remove(offset)

    def _read(self, offset: int) -> ProducerStateManager | None:
        with suppress(ValueError):
            return decode_snapshot(read_file(self._path(offset)))
        return None

    def _path(self, offset: int) -> str:
        return f"{self._directory}/{offset:020d}.snapshot"


def encode_snapshot(state: ProducerStateManager) -> bytes:
    entries = []
    for producer_id, producer in state.producers.items():
        last_ms, transaction = producer.last_timestamp_ms, (producer.coordinator_epoch, producer.transaction_offset)
        batches = [
            (batch.last_sequence, batch.last_offset, batch.last_offset - batch.first_offset, batch.max_timestamp_ms)
            for batch in producer.batches
        ]
        entries += [
            _BATCH.pack(producer_id, producer.epoch, *batch, *transaction)
            for batch in batches or [(NO_SEQUENCE, -1, 0, last_ms)]
        ]
    body = struct.pack(">i", len(entries)) + b"".join(entries)
    return struct.pack(">hI", _SNAPSHOT_VERSION, crc32c(body)) + body


def decode_snapshot(data: bytes) -> ProducerStateManager:
    """Parse a producer snapshot. Raise `ValueError` if it is truncated or corrupt."""
    if len(data) < _SNAPSHOT_HEADER.size:
        raise ValueError("the producer snapshot is truncated")
    version, crc, count = _SNAPSHOT_HEADER.unpack_from(data)
    if version != _SNAPSHOT_VERSION or crc != crc32c(memoryview(data)[_COUNT_AT:]):
        raise ValueError(f"the producer snapshot (version {version}) is damaged")
    if len(data) != _SNAPSHOT_HEADER.size + count * _BATCH.size:
        raise ValueError("the length of the producer snapshot does not match its entry count")
    producers: dict[int, Producer] = {}
    for entry in _BATCH.iter_unpack(memoryview(data)[_SNAPSHOT_HEADER.size :]):
        producer_id, epoch, last, last_offset, offset_delta, timestamp_ms, coordinator_epoch, transaction = entry
        if producer_id == NO_PRODUCER_ID:
            continue
        producer = producers.setdefault(
            producer_id, Producer(epoch, transaction_offset=transaction, coordinator_epoch=coordinator_epoch)
        )
        producer.last_timestamp_ms = timestamp_ms
        if last != NO_SEQUENCE:
            first = (last - offset_delta) % SEQUENCES
            producer.batches.append(StoredBatch(first, last, last_offset - offset_delta, last_offset, timestamp_ms))
    return ProducerStateManager(producers)


class TransactionIndex:
    """The aborted transactions of a log, which read_committed fetches need. `entries` is sorted by marker offset.

    Aborts are rare, so all entries are kept in memory. A segment that contains abort markers has a .txnindex file with
    their entries. The files are written before each producer snapshot, so any missing entry comes after that snapshot
    and is recovered by replaying the log. An entry is:

        int16 version | int64 producer id | int64 first offset | int64 offset of the marker | int64 last stable offset

    `checksum` is the sum of the entries' CRCs, which the log's summary stores to verify the files.

    Kafka counterpart: TransactionIndex, AbortedTxn.
    """

    def __init__(self, directory: str) -> None:
        self.entries: list[AbortedTransaction] = []
        self.checksum = 0
        self._directory = directory
        self._changed_from: int | None = None

    def read(self, base_offsets: Sequence[int]) -> None:
        """Load the index files of the segments with these base offsets.

        Entries beyond a segment's end, which a crash after a truncation can leave, are skipped.
        """
        for base_offset, end_offset in zip(base_offsets, [*base_offsets[1:], _NO_END], strict=True):
            data = read_file(self._path(base_offset))
            whole = data[: len(data) - len(data) % _ABORTED.size]
            entries = [AbortedTransaction._make(entry) for _, *entry in _ABORTED.iter_unpack(whole)]
            self.entries += [entry for entry in entries if entry.last_offset < end_offset]
        self.checksum = checksum_of(self.entries)

    def replace(self, entries: list[AbortedTransaction]) -> None:
        """Take the entries that a scan of the whole log has found. The caller restores each segment's file."""
        self.entries, self.checksum, self._changed_from = entries, checksum_of(entries), None

    def add(self, entry: AbortedTransaction) -> None:
        """Append an entry, unless it is already present because its marker is being replayed."""
        assert entry.last_stable_offset <= entry.last_offset + 1, "the last stable offset is not beyond the log"
        if not self.entries or entry.last_offset > self.entries[-1].last_offset:
            self.entries.append(entry)
            self.checksum += checksum_of([entry])
            self._note_change(entry.last_offset)

    def truncate_to(self, end_offset: int) -> None:
        """Remove the entries whose marker is at or after `end_offset`."""
        keep = self._behind(end_offset)
        if keep < len(self.entries):
            self.checksum -= checksum_of(self.entries[keep:])
            del self.entries[keep:]
            self._note_change(end_offset)

    def _note_change(self, offset: int) -> None:
        self._changed_from = offset if self._changed_from is None else min(offset, self._changed_from)

    def advance_start_to(self, log_start_offset: int) -> None:
        """Remove the entries whose marker is before the new `log_start_offset`."""
        deleted = self._behind(log_start_offset)
        self.checksum -= checksum_of(self.entries[:deleted])
        del self.entries[:deleted]

    def write(self, segments: Iterable[tuple[int, int]]) -> None:
        """Rewrite the index files that have changed. `segments` gives each segment's base offset and end offset."""
        if self._changed_from is None:
            return
        for base_offset, end_offset in segments:
            if end_offset >= self._changed_from:
                self.write_one(base_offset, end_offset)
        self._changed_from = None

    def write_one(self, base_offset: int, end_offset: int) -> None:
        """Write the index file of the segment from `base_offset` to `end_offset`."""
        replace_file(self._path(base_offset), self._encoded(base_offset, end_offset), sync=False)

    def restore_one(self, base_offset: int, end_offset: int) -> bool:
        """Write a segment's index file again if it lacks the saved entries or has others. Return True if so."""
        is_saved = self._changed_from is None or end_offset < self._changed_from
        if is_damaged := is_saved and read_file(self._path(base_offset)) != self._encoded(base_offset, end_offset):
            self.write_one(base_offset, end_offset)
        return is_damaged

    def _encoded(self, base_offset: int, end_offset: int) -> bytes:
        entries = self.entries[self._behind(base_offset) : self._behind(end_offset)]
        return b"".join(_ABORTED.pack(_INDEX_VERSION, *entry) for entry in entries)

    def overlapping(self, begin: int, end: int) -> list[AbortedTransaction]:
        """Return the aborted transactions that may have records between the offsets `begin` and `end`."""
        overlapping = []
        for entry in self.entries[self._behind(begin) :]:
            if entry.first_offset < end:
                overlapping.append(entry)
            if entry.last_stable_offset >= end:
                break
        return overlapping

    def _behind(self, offset: int) -> int:
        """Return the number of entries whose marker is before `offset`."""
        return bisect_left(self.entries, offset, key=lambda entry: entry.last_offset)

    def _path(self, base_offset: int) -> str:
        return f"{self._directory}/{base_offset:020d}.txnindex"


def checksum_of(entries: Iterable[AbortedTransaction]) -> int:
    return sum(crc32c(_ABORTED.pack(_INDEX_VERSION, *entry)) for entry in entries)
