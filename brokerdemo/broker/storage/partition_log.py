"""The log of one replica: its record batches, leader epochs and producer state, stored in Kafka's file formats.

    <data directory>/<topic>-<partition>/
        00000000000000000000.log          record batches
        00000000000000000000.index        offset -> position
        00000000000000000000.timeindex    timestamp -> offset
        00000000000000000000.gapindex     the offsets that compaction has left without a batch
        00000000000000000000.summary      the segment's size and end offset, and the checksums of its indexes
        00000000000000000000.snapshot     the producer state at an offset
        00000000000000000000.txnindex     aborted transactions
        leader-epoch-checkpoint           written before the first record of an epoch
        log-start-offset-checkpoint       the offset set by DeleteRecords or by retention
        cleaner-offset-checkpoint         how far the log is compacted; 0 in a fresh copy of a compacted log
        recovery-point-offset-checkpoint  how far the log is synced to disk
        partition.metadata                the topic id
    <data directory>/log-summaries/
        <topic>-<partition>               the log's offsets, and the checksums of its epochs and aborted transactions

The batches are the truth. Any other file is verified before it is used, and is rebuilt if it is damaged. Damaged
batches make a read raise `DamagedLogError`, and the log keeps its offsets around them (`segment.py`).

The directory is created with the first record. Appended records survive `kill -9`, because they are in the kernel's
page cache. A power cut may lose the records from `flushed_offset` on (`power_cuts.py`). All calls block, normally only
on the page cache; the caller runs fsync in a thread, between `begin_flush` and `finish_flush`. One task owns a log.

Errors are raised as `KafkaError`s with a code for the client. A full or failing disk gives KAFKA_STORAGE_ERROR and
leaves the log as it was before the call.

Kafka counterpart: UnifiedLog, LocalLog.
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import NamedTuple

from crc32c import crc32c

from brokerdemo.broker.core.replication.leader_epochs import NO_OFFSET, LeaderEpochs
from brokerdemo.broker.core.replication.producer_state_manager import AbortedTransaction, ProducerStateManager
from brokerdemo.broker.storage.checksums import UNKNOWN_CHECKSUM, LogSummary
from brokerdemo.broker.storage.log_directory import (
    LogDirectory,
    read_offset,
    write_offset,
)
from brokerdemo.broker.storage.log_loader import load, rebuild_from_batches
from brokerdemo.broker.storage.log_start import LogStart, PendingDeletion
from brokerdemo.broker.storage.log_validator import LogSettings, as_configured, check_produced
from brokerdemo.broker.storage.power_cuts import sync_files
from brokerdemo.broker.storage.producer_snapshots import StoredProducers
from brokerdemo.broker.storage.segment import (
    RELATIVE_OFFSET_MAX,
    DamagedLogError,
    LogFacts,
    Segment,
    SegmentSlice,
    UnfinishedWriteError,
)
from brokerdemo.broker.storage.segments import Segments, TimestampOffset
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.record_batch import (
    NO_TIMESTAMP_MS,
    BatchHeader,
    CorruptBatchError,
    TxnMarker,
    batches,
    build_marker,
    check,
    read_header,
    read_marker,
    stored_as,
)

# After a crash, everything appended since the indexes and producer snapshot were last saved must be replayed. With more
# producers than this, the snapshot interval grows to one batch per producer, to keep the cost per append constant.
_UNSAVED_BATCHES_MAX = 200
_UNSAVED_BYTES_MAX = 16 << 20
# How many batch headers `has_every_offset` reads, since it blocks the event loop.
_SCANNED_BATCHES_MAX = 10_000
# Kafka's default of producer.id.expiration.ms.
PRODUCER_ID_EXPIRATION_MS = 24 * 3600 * 1000


class Appended(NamedTuple):
    """The result of an append.

    If `duplicate` is set, nothing was written and the offsets are those of the first copy.
    """

    first_offset: int
    last_offset: int
    duplicate: bool
    max_timestamp_ms: int
    size_bytes: int


class Flush(NamedTuple):
    """A sync in progress: once `paths` are synced, the records before `end_offset` are on the disk.

    So is the log start offset, which `deletion` has waited for.
    """

    paths: list[str]
    end_offset: int
    last_segment: Segment
    truncations: int
    deletion: PendingDeletion


class PartitionLog:
    """The on-disk log of one replica. Create it with `open`.

    Truncation replaces `leader_epochs` and `producers`, so do not keep references to them. `cut_bytes` is the size of
    the torn tail that `open` removed.
    """

    def __init__(self, directory: str, topic: str, partition: int, topic_id: bytes, settings: LogSettings) -> None:
        self.name = f"{topic}-{partition}"
        self.files = LogDirectory(f"{directory}/{self.name}", topic_id)
        self.directory = self.files.path
        self.settings = settings
        self.cut_bytes = 0
        self.truncations = 0
        """How often the log has been truncated, restarted or repaired. Work that began before is then obsolete."""
        self.facts = LogFacts(crc32c(topic_id + b"%d" % partition), may_have_gaps=settings.compact)
        self._begin_at(0)

    def _begin_at(self, offset: int) -> None:
        self.facts.leader_epochs = LeaderEpochs()
        self._segments = Segments([Segment(self.directory, offset, facts=self.facts)])
        self.is_verified = True
        """False if the leader epochs or the aborted transactions had to be rebuilt from a log with holes."""
        self._producers = StoredProducers(self.directory)
        self._start = LogStart(self.files.start_path, self._segments)
        self.clean_offset = 0
        """The offset up to which the log has been compacted."""
        self.was_compacted = False
        """True if compaction may have removed records, here or in a log that this one was copied from."""
        self.flushed_offset = 0
        """The recovery point: the records before this offset are synced to disk."""
        self._named_segment: Segment | None = None  # the last segment whose directory entry has been synced
        self.files.written_epochs, self.files.epochs_checksum = [], 0
        self._unsaved_batches = 0
        self._unsaved_from = 0  # position in the last segment
        self._has_unsaved_gap = False

    @property
    def leader_epochs(self) -> LeaderEpochs:
        return self.facts.leader_epochs

    @property
    def producers(self) -> ProducerStateManager:
        return self._producers.state

    @property
    def first_offset(self) -> int:
        """The first offset in the segment files. A follower that discards its log replicates from here."""
        return self._segments.start_offset

    @property
    def log_start_offset(self) -> int:
        """The first offset that consumers may read. After DeleteRecords it can be above `first_offset`."""
        return self._start.offset

    @property
    def log_end_offset(self) -> int:
        """The offset that the next record gets."""
        return self._segments.end_offset

    @property
    def size_bytes(self) -> int:
        return self._segments.size_bytes

    @property
    def is_compacted(self) -> bool:
        """True if compaction is enabled, or may have removed records while it was."""
        return self.settings.compact or self.was_compacted

    def _assert_invariants(self) -> None:
        """Assert that all parts of the log agree on where it starts and ends. Call it after either has jumped."""
        start_offset, end_offset = self.first_offset, self.log_end_offset
        assert start_offset <= self.log_start_offset <= end_offset, "the log start offset lies within the log"
        assert self._segments.last.end_offset == end_offset, "the active segment ends where the log ends"
        assert self.flushed_offset <= end_offset, "the next record does not count as synced"
        assert self.clean_offset <= end_offset, "the next record does not count as compacted"
        if epochs := self.leader_epochs.entries:
            assert start_offset <= epochs[0].start_offset, "no leader epoch starts before the first segment"
            assert epochs[-1].start_offset <= end_offset, "no leader epoch starts after the end of the log"
        self._producers.assert_invariants(end_offset)

    # --- opening

    @classmethod
    def open(
        cls, directory: str | os.PathLike[str], topic: str, partition: int, topic_id: bytes, settings: LogSettings
    ) -> PartitionLog:
        """Open a partition's log in the data directory `directory`, or return an empty log if it has no files.

        Raise `KafkaError` with INCONSISTENT_TOPIC_ID if the files belong to an earlier topic of the same name, and with
        KAFKA_STORAGE_ERROR if they cannot be read.
        """
        log = cls(os.fspath(directory), topic, partition, topic_id, settings)
        with log.files.storage_errors():
            if (loaded := load(log.files, log.facts)) is not None:
                log._segments, log._producers = loaded.segments, loaded.producers
                log._start = LogStart(log.files.start_path, loaded.segments, loaded.start_offset, loaded.deleted)
                log.cut_bytes, log._unsaved_batches = loaded.cut_bytes, loaded.unsaved_batches
                log.clean_offset = read_offset(log.files.clean_path)
                log.was_compacted, log.is_verified = loaded.was_compacted, loaded.is_verified
                log.flushed_offset = read_offset(log.files.recovery_point_path)
                log._lower_checkpoints(log.log_end_offset)
                log.producers.forget_transactions_before(log.log_start_offset)
                log.restore_small_files(is_expected=os.path.exists(log.files.summary_path))
        log._assert_invariants()
        return log

    # --- appending

    def append_as_leader(self, batch: memoryview, leader_epoch: int, now_ms: int = NO_TIMESTAMP_MS) -> Appended:
        """Validate a producer's batch, assign its offsets and append it. `now_ms` is used for LogAppendTime.

        If this raises `KafkaError`, nothing was written.
        """
        header = check_produced(batch, self.settings)
        duplicate = self.producers.check(header)
        if duplicate is not None:
            return Appended(duplicate.first_offset, duplicate.last_offset, True, duplicate.max_timestamp_ms, len(batch))
        configured = as_configured(header, batch, self.settings, now_ms)
        return self._append(header if configured is batch else read_header(configured), configured, leader_epoch)

    def append_as_coordinator(self, batch: memoryview, leader_epoch: int) -> Appended:
        """Append a batch built by a coordinator. It has no sequence number, even within a producer's transaction.

        Raise `KafkaError` with INVALID_PRODUCER_EPOCH if that producer has been fenced.
        """
        header = read_header(batch)
        self.producers.check(header)
        return self._append(header, batch, leader_epoch)

    def append_marker(
        self, producer_id: int, producer_epoch: int, marker: TxnMarker, now_ms: int, leader_epoch: int
    ) -> Appended:
        """Append a commit or abort marker, which ends the producer's transaction in this log.

        Raise `KafkaError` with INVALID_PRODUCER_EPOCH or TRANSACTION_COORDINATOR_FENCED if the marker is stale.
        """
        batch = memoryview(build_marker(marker, producer_id, producer_epoch, now_ms))
        header = read_header(batch)
        self.producers.check_marker(header, marker)
        return self._append(header, batch, leader_epoch, marker)

    def _append(
        self, header: BatchHeader, batch: memoryview, leader_epoch: int, marker: TxnMarker | None = None
    ) -> Appended:
        first_offset = self._segments.end_offset
        self.leader_epochs.assign(leader_epoch, first_offset)
        stored = BatchHeader._make((first_offset, header.batch_length, leader_epoch, *header[3:]))
        self._write(stored_as(header, batch, first_offset, leader_epoch), len(batch), [(stored, marker)])
        return Appended(first_offset, stored.last_offset, False, stored.max_timestamp_ms, len(batch))

    def append_as_follower(self, fetched: memoryview) -> None:
        """Append the batches of a fetch response unchanged, ignoring a trailing partial batch.

        Raise `KafkaError` with CORRUPT_MESSAGE for a batch that is corrupt or does not continue this log. The batches
        before it may have been appended.

        Compaction leaves no gap where the epoch changes, but series 0.2 did. An epoch that begins after a gap is
        therefore recorded as starting at the start of the gap. If that is too early, a follower of this log merely
        refetches a few records; if it were too late, the follower would keep records that its leader does not have.
        """
        offset, epoch = self._segments.end_offset, self.leader_epochs.latest
        headers: list[tuple[BatchHeader, TxnMarker | None]] = []
        begin = end = 0  # the byte range that goes into one segment
        for header, batch in batches(fetched):
            check(header, batch)
            if header.base_offset < offset or header.partition_leader_epoch < epoch or header.last_offset_delta < 0:
                raise CorruptBatchError(
                    f"{self.name} ends at offset {offset} in leader epoch {epoch}, and the leader sent a batch "
                    f"at offset {header.base_offset} of epoch {header.partition_leader_epoch}"
                )
            if not self.was_compacted and header.record_count <= header.last_offset - offset:
                with self.files.storage_errors():
                    self.mark_compacted()
            new_epoch = header.partition_leader_epoch > epoch
            if new_epoch or self._segments.last.size_bytes + end - begin + len(batch) > self.settings.segment_bytes:
                self._write([fetched[begin:end]], end - begin, headers)
                headers, begin = [], end
                epoch = header.partition_leader_epoch
                self.leader_epochs.assign(epoch, offset)
            headers.append((header, read_marker(batch) if header.is_control else None))
            end += len(batch)
            offset = header.last_offset + 1
        self._write([fetched[begin:end]], end - begin, headers)

    def mark_compacted(self) -> None:
        """Create the cleaner's checkpoint, whose existence shows that offsets may be missing from this log.

        Raise `OSError` without failing the log: the cleaner can try again when the disk has space.
        """
        if not self.files.rejection:
            if not os.path.exists(self.files.metadata_path):
                self.files.make()
            write_offset(self.files.clean_path, self.clean_offset)
            self.was_compacted = self.facts.may_have_gaps = True
            self._named_segment = None  # the next sync includes the directory, and so the file's name

    def _write(
        self,
        parts: list[memoryview] | tuple[bytes, memoryview],
        size: int,
        headers: list[tuple[BatchHeader, TxnMarker | None]],
    ) -> None:
        """Write `parts`, which hold the batches of `headers`, to the last segment or a new one."""
        if not headers:
            return
        if self.files.rejection:
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, self.files.rejection)
        segment = self._segments.last
        assert headers[0][0].base_offset >= segment.end_offset, "an append never reuses an offset"
        try:
            if segment.is_open and not segment.accepts_appends():
                segment = self._roll_damaged()
            if self.files.write_epochs(self.leader_epochs.entries):
                self._write_summary()
            if segment.size_bytes and self._must_roll(segment, size, headers[-1][0]):
                self._sync_first_name()
                segment = self._roll()
            segment.write(parts, size)
        except OSError as error:
            failure = self.files.failure(error)
            if isinstance(error, UnfinishedWriteError):
                self.files.rejection = str(failure)
            raise failure from error
        file_bytes, gaps = segment.size_bytes + size, len(segment.indexes.gaps)
        for header, marker in headers:
            segment.note(header)
            self._producers.note(header, marker)
        assert segment.size_bytes == file_bytes, "the indexes cover exactly the bytes that were written"
        self._segments.end_offset = segment.end_offset
        self._unsaved_batches += len(headers)
        unsaved_bytes = segment.size_bytes - self._unsaved_from
        much = self._unsaved_batches >= _UNSAVED_BATCHES_MAX or unsaved_bytes >= _UNSAVED_BYTES_MAX
        self._has_unsaved_gap |= len(segment.indexes.gaps) > gaps
        if self._has_unsaved_gap or (much and self._unsaved_batches >= len(self.producers.producers)):
            self._save()
        self._write_summary()

    def _must_roll(self, segment: Segment, added_bytes: int, last: BatchHeader) -> bool:
        """Return True if the batch needs a new segment.

        Age is measured by record timestamps, so that all replicas roll alike, however late they copy the log. For
        the same reason, the jitter is a hash.
        """
        age_ms, jitter_ms = last.max_timestamp_ms - segment.first_timestamp_ms, self.settings.segment_jitter_ms
        if jitter_ms:
            age_ms += crc32c(b"%d" % segment.first_timestamp_ms) % min(jitter_ms, self.settings.segment_ms)
        return (
            segment.size_bytes + added_bytes > self.settings.segment_bytes
            or age_ms > self.settings.segment_ms
            or last.last_offset - segment.base_offset > RELATIVE_OFFSET_MAX
        )

    def _sync_first_name(self) -> None:
        """Make the name of the first segment durable before there is a second, which would pass for the whole log."""
        if not self.flushed_offset and self._segments.last.base_offset == self.first_offset:
            sync_files([self.directory])

    def _roll(self) -> Segment:
        """Begin a new segment. This requires a producer snapshot, which outlives the batches of the old segments."""
        if self.files.rejection:
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, self.files.rejection)
        self._segments.last.write_indexes()
        self._producers.save(self._segments)
        segment = Segment(self.directory, self.log_end_offset, facts=self.facts)
        self._segments.append(segment)
        self._unsaved_batches = self._unsaved_from = 0
        self._assert_invariants()
        return segment

    def _summary(self) -> LogSummary:
        checksums = self.files.epochs_checksum, self._producers.aborted.checksum
        offsets = self._segments.start_offset, self._start.offset, self._segments.end_offset
        epochs, aborted = checksums if self.is_verified else (UNKNOWN_CHECKSUM, UNKNOWN_CHECKSUM)
        active = self._segments.last.base_offset, self._segments.last.fingerprint
        return LogSummary(self.files.topic_id, *offsets, self.was_compacted, epochs, aborted, *active)

    def _write_summary(self) -> None:
        """Store the summary after a change. If that fails, the older one only makes the next start read more."""
        if not self._has_unsaved_gap:  # it would pass for a hole
            with suppress(OSError):
                self.files.write_summary(self._summary())

    def _save(self) -> None:
        """Write the active segment's indexes, the aborted transactions and a producer snapshot.

        Disk errors are ignored, since the records are already written. The next start just replays more of the log.
        A log that rejects appends saves nothing: after a failed truncation, its producer state is ahead of its records.
        """
        if self.files.rejection:
            return
        self._unsaved_batches = 0
        self._unsaved_from = self._segments.last.size_bytes
        with suppress(OSError):
            self._segments.last.write_indexes()
            self._has_unsaved_gap = False
            self._producers.save(self._segments)

    # --- syncing

    @property
    def is_flush_due(self) -> bool:
        """True if at least `flush.messages` records are not synced."""
        return self._segments.end_offset - self.flushed_offset >= self.settings.flush_messages

    @property
    def has_deferred_deletion(self) -> bool:
        """True if a deletion waits for the next sync."""
        return self._start.waits_for_sync

    def begin_flush(self) -> Flush:
        """Return the files that must be synced for all current records to survive a power cut."""
        last, deletion = self._segments.last, self._start.begin_sync()
        paths = [segment.path for segment, end_offset in self._segments if end_offset >= self.flushed_offset]
        if deletion.dropped_segments:
            paths.append(self.files.start_path)
        if deletion.dropped_segments or last is not self._named_segment:
            paths += [self.files.metadata_path, self.directory, os.path.dirname(self.directory)]
        return Flush(paths, self.log_end_offset, last, self.truncations, deletion)

    def finish_flush(self, flush: Flush) -> None:
        """Move the recovery point and finish the deletions that waited for the sync. May raise `OSError`.

        Do nothing if the log was truncated or deleted during the sync.
        """
        if flush.truncations != self.truncations or self.files.rejection:
            return
        assert flush.end_offset <= self.log_end_offset, "only a truncation lowers the log end offset"
        if flush.end_offset > self.flushed_offset:
            # This file need not be synced: an older value only makes the repair after a power cut read more.
            write_offset(self.files.recovery_point_path, flush.end_offset)
            self.flushed_offset = flush.end_offset
            # An empty segment may have no file yet.
            self._named_segment = flush.last_segment if flush.end_offset > flush.last_segment.base_offset else None
        if (offset := self._start.finish_sync(flush.deletion)) is not None:
            self._advance_start(offset)

    def _lower_checkpoints(self, end_offset: int) -> None:
        """Durably lower the checkpoints that lie beyond `end_offset`. They must not apply to the next records there."""
        files = self.files
        offsets = {
            files.recovery_point_path: self.flushed_offset,
            files.clean_path: self.clean_offset,
            files.start_path: self._start.checkpoint,
        }
        if paths := [path for path, offset in offsets.items() if offset > end_offset]:
            for path in paths:
                write_offset(path, end_offset)
            sync_files(paths)
            self.flushed_offset, self.clean_offset, self._start.checkpoint = (
                min(offset, end_offset) for offset in offsets.values()
            )

    # --- reading

    def read(self, offset: int, max_bytes: int, up_to_offset: int, at_least_one: bool = True) -> SegmentSlice | None:
        """Return the intact beginning of the result of `find`. Raise `DamagedLogError` if it has none."""
        found = self.find(offset, max_bytes, up_to_offset, at_least_one)
        if found is not None:
            with self.files.storage_errors():
                found.verify()
            if not found.length:
                raise DamagedLogError(found.segment.path, offset)
        return found

    def find(self, offset: int, max_bytes: int, up_to_offset: int, at_least_one: bool = True) -> SegmentSlice | None:
        """Return an unverified slice of one segment, starting with the batch that contains `offset`; or None.

        The slice ends before `up_to_offset` and is at most `max_bytes` long, except that with `at_least_one` the first
        batch may be larger. Raise `KafkaError` with OFFSET_OUT_OF_RANGE if `offset` is outside the log, and
        `DamagedLogError` if it is known or suspected to be in a hole.
        """
        log_end_offset = self._segments.end_offset
        if not self._segments.start_offset <= offset <= log_end_offset:
            raise KafkaError(
                ErrorCode.OFFSET_OUT_OF_RANGE,
                f"{self.name} holds the offsets from {self.first_offset} to {log_end_offset}, not {offset}",
            )
        if offset >= up_to_offset or offset == log_end_offset:
            return None
        try:
            return self._segments.find(offset, max_bytes, up_to_offset, at_least_one)
        except OSError as error:
            raise self.files.failure(error) from error

    def last_stable_offset(self, high_watermark: int) -> int:
        """Return the offset before which all transactions have ended, capped at the high watermark."""
        first_unstable = self._producers.state.first_unstable_offset(high_watermark)
        if (undecided := self._producers.undecided_offset) < high_watermark:
            first_unstable = undecided if first_unstable is None else min(first_unstable, undecided)
        if first_unstable is None:
            return high_watermark
        return min(high_watermark, max(self.log_start_offset, first_unstable))

    def may_hide_uncommitted_marker(self, high_watermark: int) -> bool:
        """Return True if `last_stable_offset` may pass a transaction whose marker was uncommitted before a restart."""
        return high_watermark < self._producers.resumed_offset

    def aborted_transactions(self, begin: int, end: int) -> list[AbortedTransaction]:
        """Return the aborted transactions that may have records between the offsets `begin` and `end`."""
        return self._producers.aborted.overlapping(begin, end)

    def end_offset_for_consumer(self, leader_epoch: int) -> tuple[int, int]:
        """Return the largest known epoch up to `leader_epoch`, and the offset of the first batch after it.

        A copy of a log that series 0.2 compacted does not know where in a gap an epoch began, and assumes the earliest
        offset. That is safe for followers, but a consumer whose position is in the gap would take it for a truncation.
        """
        epoch, end_offset = self.leader_epochs.end_offset_for(leader_epoch, self.log_end_offset)
        if end_offset == NO_OFFSET:
            return epoch, end_offset
        with self.files.storage_errors(), suppress(DamagedLogError):
            later = (header.base_offset for header in self._segments.headers(end_offset, self.log_end_offset))
            end_offset = max(end_offset, next(later, end_offset))
        return epoch, end_offset

    def offset_for_timestamp(self, timestamp_ms: int, up_to_offset: int) -> TimestampOffset | None:
        """Return the first record before `up_to_offset` whose timestamp is `timestamp_ms` or later, or None."""
        with self.files.storage_errors():
            return self._segments.first_since(timestamp_ms, self.log_start_offset, up_to_offset)

    def latest_timestamp(self, up_to_offset: int) -> TimestampOffset | None:
        """Return the first record with the highest timestamp before `up_to_offset`, or None."""
        with self.files.storage_errors():
            return self._segments.latest(self.log_start_offset, up_to_offset)

    # --- removing records

    def truncate_to(self, offset: int) -> None:
        """Remove the records from `offset` on, where this log diverges from the leader's.

        A batch that contains `offset` is removed entirely, so the log may end before it. The next append starts a new
        file, so that an existing slice never reads different records than it was created for. The directory is synced,
        because a power cut could otherwise bring back removed segments behind the new ones.

        A failed truncation leaves the segments in memory inconsistent, so a retry fails until the log is reopened.
        """
        if self.files.rejection:
            raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, self.files.rejection)
        if offset >= self.log_end_offset:
            self.leader_epochs.truncate_to(self.log_end_offset)  # retention may have left an epoch without records
            return
        if offset < self.first_offset:
            self.restart_at(offset)
            return
        segment, _ = self._segments.holding(offset)
        with self.files.storage_errors():
            place = segment.truncation_place(offset)
        self.truncations += 1
        self._start.cancel_deferred()
        with self.files.no_way_back():
            self._sync_first_name()
            shortened = self._summary()._replace(end_offset=place.offset, active_fingerprint=UNKNOWN_CHECKSUM)
            self.files.write_summary(shortened)
            self._lower_checkpoints(place.offset)
            self._producers.drop_behind(place.offset)
            self._segments.truncate(segment, place)
            sync_files([self.directory])
            self.leader_epochs.truncate_to(self.log_end_offset)
            self._producers.replay(self._segments)
        self.producers.forget_transactions_before(self.log_start_offset)
        self._save()
        self._write_summary()
        self._assert_invariants()

    def restart_at(self, offset: int) -> None:
        """Remove all records and continue at `offset`, as a follower must when it is behind the leader's log start."""
        self.truncations += 1
        with self.files.no_way_back():
            if 0 < offset == self.log_end_offset:
                self._delete_all_in_place()
                return
            self._discard()
            if self.size_bytes:
                sync_files([os.path.dirname(self.directory)])  # an election would trust records that came back
            self._begin_at(offset)
            if offset > 0:
                self.files.make()
                self._segments.last.create()  # the file name preserves the offset
                self._advance_start(offset)

    def _delete_all_in_place(self) -> None:
        """Delete all records and the producer state, such that no crash lowers the end offset of an in-sync replica."""
        self._producers.drop_behind(NO_OFFSET)
        if self._segments.last.base_offset < self.log_end_offset:
            self._segments.append(Segment(self.directory, self.log_end_offset, facts=self.facts))
        self._advance_start(self.log_end_offset)
        sync_files([self.files.start_path, self.directory])  # the next records may not follow from the deleted ones
        self.facts.leader_epochs, self._producers = LeaderEpochs(), StoredProducers(self.directory)
        self._unsaved_batches = self._unsaved_from = 0

    def delete_old_segments(self, now_ms: int, high_watermark: int) -> int:
        """Apply `retention.ms` and `retention.bytes`, expire idle producers, and return the number of deleted segments.

        Only whole segments of committed records are deleted, and none while the log is damaged.
        """
        settings = self.settings
        self.producers.expire(now_ms - PRODUCER_ID_EXPIRATION_MS, now_ms)
        self.producers.first_unstable_offset(high_watermark)  # forgets transactions that have ended
        if self.damaged_segments:
            return 0
        with self.files.storage_errors():
            expired = self._segments.expired(high_watermark, now_ms, settings.retention_ms, settings.retention_bytes)
            if expired:
                segment, end_offset = expired[-1]
                if segment is self._segments.last:
                    self._roll()
                self._advance_start(end_offset)
        return len(expired)

    def delete_after_sync(self, offset: int) -> None:
        """Delete the segments that end by the committed `offset`, once everything now in the log has been synced.

        This is for records that have been copied to the end of the log. A power cut must not lose both versions.
        """
        self._start.defer(offset)

    def cancel_deferred_deletion(self) -> None:
        """Undo `delete_after_sync`, even if the sync has begun."""
        self._start.cancel_deferred()

    def size_bytes_from(self, offset: int) -> int:
        """Return the size of the segments that end after `offset`."""
        return sum(segment.size_bytes for segment, end_offset in self._segments if end_offset > offset)

    def delete_records(self, offset: int) -> None:
        """Advance the log start offset to the committed `offset`, and delete the segments that lie wholly before it."""
        if offset > self.log_start_offset:
            with self.files.storage_errors():
                self._advance_start(offset)

    def _advance_start(self, offset: int) -> None:
        """Advance the log start offset, and forget the epochs and transactions of the records before it."""
        self._start.advance(offset)
        self.leader_epochs.advance_start_to(self.first_offset)
        self._producers.aborted.advance_start_to(self.first_offset)
        self.producers.forget_transactions_before(self._start.checkpoint)
        self.files.write_summary(self._summary())
        self._assert_invariants()

    # --- compaction

    def cleanable_segments(self, up_to_offset: int, now_ms: int) -> list[tuple[Segment, int]]:
        """Return the segments that compaction may rewrite, each with its end offset.

        They end at or before `up_to_offset` and are older than `min.compaction.lag.ms`. The last non-empty segment is
        never included, so the log always ends with the most recent record.
        """
        if self.damaged_segments:
            return []
        with self.files.storage_errors():
            return self._segments.cleanable(up_to_offset, now_ms, self.settings.min_compaction_lag_ms)

    def has_every_offset(self, begin: int, end: int) -> bool:
        """Return True if compaction has removed no record between the batch boundaries `begin` and `end`.

        Unlike `clean_offset`, this covers records that were removed before this log was copied from another replica.
        Return False if the range has too many batches to check.
        """
        with self.files.storage_errors():
            headers = islice(self._segments.headers(begin, end), _SCANNED_BATCHES_MAX)
            return begin >= end or sum(header.record_count for header in headers) >= end - begin

    def replace_segments(self, old: list[Segment], new: Segment) -> None:
        """Replace the segments `old` with their compacted version `new`. Existing slices stay readable."""
        with self.files.no_way_back():
            if len(old) > 1:
                self._producers.aborted.write_one(old[0].base_offset, self._segments.holding(old[-1].base_offset)[1])
            self._segments.replace(old, new)

    def note_cleaned(self, offset: int) -> None:
        """Persist the offset up to which the log has been compacted, unless the log is closed or deleted."""
        if not self.files.rejection:
            assert offset <= self.log_end_offset, "the cleaner starts again after a truncation"
            with self.files.storage_errors():
                write_offset(self.files.clean_path, offset)
            self.clean_offset, self.was_compacted = offset, True

    # --- damage

    @property
    def damaged_segments(self) -> list[Segment]:
        """The segments that are suspect or have holes."""
        return [segment for segment, _ in self._segments if segment.is_damaged] if self.facts.was_damaged else []

    @property
    def missing_offsets(self) -> list[range]:
        """The offsets in the known holes, as far as consumers may read them."""
        holes = (hole.offsets for segment in self.damaged_segments for hole in segment.holes)
        readable = (range(max(offsets.start, self.log_start_offset), offsets.stop) for offsets in holes)
        return list(filter(None, readable))

    def hole_end(self, offset: int) -> int | None:
        """Return the offset after the known hole that contains `offset`, or None if it is in none."""
        holes = (segment.hole_at(offset) for segment in self.damaged_segments)
        return next((hole.end.offset for hole in holes if hole is not None), None)

    def verify(self) -> Iterator[None]:
        """Read all files step by step: restore the small ones, and leave the damaged segments suspect.

        The caller must stop after a truncation. May raise `OSError`.
        """
        if not self.log_end_offset:
            return
        self.restore_small_files()
        yield
        offset = 0
        while offset < self.log_end_offset:
            segment, end_offset = self._segments.holding(max(offset, self.first_offset))
            if self._producers.aborted.restore_one(segment.base_offset, end_offset):
                self.facts.note_rebuilt(segment.transaction_index_path)
            yield from segment.verify()
            yield
            if segment is self._segments.last:
                return
            offset = end_offset

    def restore_small_files(self, *, is_expected: bool = True) -> None:
        """Write the checkpoints, the topic id and the summary again where they differ from what is in memory.

        With `is_expected`, such a file counts as damaged. May raise `OSError`.
        """
        files = self.files
        offsets = {files.start_path: self._start.offset, files.recovery_point_path: self.flushed_offset}
        if self.was_compacted:
            offsets[files.clean_path] = self.clean_offset
        rebuilt = files.restore(self.leader_epochs.entries if self.size_bytes else [], offsets)
        if (summary := LogSummary.read(files.summary_path)) is None:
            rebuilt.append(files.summary_path)
        if summary != self._summary():
            self._write_summary()
        for path in rebuilt if is_expected else ():
            self.facts.note_rebuilt(path)

    def inspect(self) -> Iterator[None]:
        """Find the holes of the suspect segments, step by step. The caller must stop after a truncation."""
        if self._segments.last.is_damaged:
            self._roll_damaged()
        for segment in self.inactive_segments:
            steps = segment.inspect() if segment.suspect_offsets else iter(())
            # Retention or compaction may remove the segment meanwhile, and its indexes must not be written again.
            while self._segments.has(segment) and next(steps, True) is None:
                yield

    def _roll_damaged(self) -> Segment:
        """Return an empty segment to append to, so that the damaged one no longer changes. May raise `OSError`."""
        self.restore_small_files()
        self._segments.last.restore_file()
        return self.roll()

    def roll(self) -> Segment:
        """Make all records part of inactive segments, and return the empty active one. May raise `OSError`."""
        if self._segments.last.base_offset < self.log_end_offset:
            self._sync_first_name()
            self._roll().create()
        return self._segments.last

    @property
    def inactive_segments(self) -> list[Segment]:
        return [segment for segment, _ in self._segments][:-1]

    def replace_damaged(self, replacements: list[tuple[Segment, list[Segment]]]) -> None:
        """Replace each of some segments with the synced segments that a repair has written."""
        self.truncations += 1
        with self.files.no_way_back():
            for old, parts in replacements:
                for part in reversed(parts[1:]):
                    self._segments.split(old, part)
                self._segments.replace([old], parts[0])
                for part in parts if len(parts) > 1 else ():
                    self._producers.aborted.write_one(part.base_offset, part.end_offset)
            sync_files([self.directory])
            if not self.is_verified:
                without_records = [entry for entry in self.leader_epochs.entries if entry[1] == self.log_end_offset]
                self.facts.leader_epochs = LeaderEpochs()
                self.is_verified = rebuild_from_batches(self._segments, self._producers, self.facts)
                for entry in without_records:
                    self.leader_epochs.assign(*entry)
                self.files.replace_epochs(self.leader_epochs.entries)
            if not self._producers.is_complete:
                self._producers.replay(self._segments)
                self.producers.forget_transactions_before(self.log_start_offset)
        self._save()
        self._write_summary()
        self._assert_invariants()

    # --- the end of the log's life

    def delete(self) -> None:
        """Delete the log's directory. Existing slices stay readable."""
        with self.files.no_way_back():
            self._discard()
        self.files.rejection = f"the log {self.directory} was deleted"

    def close(self) -> None:
        """Save the indexes and the producer snapshot, so that the next start replays nothing, and reject appends."""
        if self._unsaved_batches:
            self._save()
        with suppress(OSError):
            self._segments.last.close()
        self.files.rejection = f"the log {self.directory} is closed"

    def _discard(self) -> None:
        self._segments.last.release()
        self.files.discard()
