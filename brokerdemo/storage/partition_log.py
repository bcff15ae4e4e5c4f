"""The log of one replica: segments of record batches, leader epochs and producers, in Kafka's files.

    <data directory>/<topic>-<partition>/
        00000000000000000000.log        record batches, one after the other
        00000000000000000000.index      offset -> position        \\  caches: what is missing there
        00000000000000000000.timeindex  timestamp -> offset        |  is read from the .log files
        00000000000000000000.snapshot   producers before an offset |
        00000000000000000000.txnindex   aborted transactions       /
        leader-epoch-checkpoint         written before the first record of an epoch
        log-start-offset-checkpoint     where a client asked to delete the records before an offset
        cleaner-offset-checkpoint       up to where the log is compacted
        recovery-point-offset-checkpoint  up to where the log is synced to the disk
        partition.metadata              the topic id

The directory appears with the first record. What was appended survives `kill -9`, because the page cache belongs to
the kernel. A power cut may take the records from `flushed_offset` on (`power_cuts.py`). All calls block, on the page
cache as a rule; the caller syncs in a thread, between `begin_flush` and `finish_flush`. One task owns a log.

Errors are `KafkaError`s whose code a client understands. A disk that is full or fails gives KAFKA_STORAGE_ERROR, and
the log holds what it held before the call.

Kafka counterpart: UnifiedLog, LocalLog.
"""

import os
from contextlib import suppress
from typing import NamedTuple

from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.record_batch import (
    HEADER_BYTES,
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
from brokerdemo.replication.leader_epochs import LeaderEpochs
from brokerdemo.replication.producer_state_manager import AbortedTransaction, ProducerStateManager
from brokerdemo.storage.log_directory import LogDirectory, read_offset, write_offset
from brokerdemo.storage.log_loader import load, load_epochs
from brokerdemo.storage.log_validator import LogSettings, as_configured, check_produced
from brokerdemo.storage.power_cuts import sync_files
from brokerdemo.storage.producer_snapshots import StoredProducers
from brokerdemo.storage.segment import RELATIVE_OFFSET_MAX, LogSlice, Segment, UnfinishedWriteError
from brokerdemo.storage.segments import Segments, TimestampOffset

# A kill makes the next start read what was appended since the indexes and the producers were last written. With more
# producers than this, a snapshot follows as many batches as it has producers, so that appends do not pay for them.
_UNSAVED_BATCHES_MAX = 200
_UNSAVED_BYTES_MAX = 16 << 20
# Kafka's default of producer.id.expiration.ms.
PRODUCER_ID_EXPIRATION_MS = 24 * 3600 * 1000


class Appended(NamedTuple):
    """Where a batch lies. `duplicate`: the log had it already, and nothing was written."""

    first_offset: int
    last_offset: int
    duplicate: bool
    max_timestamp_ms: int


class Flush(NamedTuple):
    """A sync in progress: once `paths` are synced, the records before `end_offset` are on the disk."""

    paths: list[str]
    end_offset: int
    last_segment: Segment
    truncations: int


class PartitionLog:
    """Made by `open`. `leader_epochs` and `producers` are replaced when the log is cut: take them from here each time.

    `cut_bytes` is what `open` removed after the last whole batch; the broker logs it.
    """

    def __init__(self, directory: str, topic: str, partition: int, topic_id: bytes, settings: LogSettings) -> None:
        self.name = f"{topic}-{partition}"
        self.files = LogDirectory(f"{directory}/{self.name}", topic_id)
        self.directory = self.files.path
        self.settings = settings
        self.cut_bytes = 0
        self._truncations = 0
        self._begin_at(0)

    def _begin_at(self, offset: int) -> None:
        self.leader_epochs = LeaderEpochs()
        self._segments = Segments([Segment(self.directory, offset)])
        self._producers = StoredProducers(self.directory)
        self._deleted_before = 0
        self.clean_offset = 0
        """Up to where the log is compacted."""
        self.flushed_offset = 0
        """The recovery point: the records before it are on the disk."""
        self._named_segment: Segment | None = None  # the last one whose directory entry is known to be on the disk
        self.files.written_epochs = []
        self._unsaved_batches = 0
        self._unsaved_from = 0  # position in the last segment

    @property
    def producers(self) -> ProducerStateManager:
        return self._producers.state

    @property
    def first_offset(self) -> int:
        """The first offset that the files hold. A follower that starts over copies from here."""
        return self._segments.start_offset

    @property
    def log_start_offset(self) -> int:
        """The first offset that consumers may read: above `first_offset` where records were deleted on request."""
        return max(self.first_offset, min(self._deleted_before, self.log_end_offset))

    @property
    def log_end_offset(self) -> int:
        """The offset that the next record gets."""
        return self._segments.end_offset

    @property
    def size_bytes(self) -> int:
        return self._segments.size_bytes

    # --- opening

    @classmethod
    def open(
        cls, directory: str | os.PathLike[str], topic: str, partition: int, topic_id: bytes, settings: LogSettings
    ) -> "PartitionLog":
        """The log below the data directory `directory`, or an empty one.

        Raises `KafkaError`: INCONSISTENT_TOPIC_ID where the files belong to an earlier topic of this name,
        KAFKA_STORAGE_ERROR where they cannot be read.
        """
        log = cls(os.fspath(directory), topic, partition, topic_id, settings)
        with log.files.storage_errors():
            if (loaded := load(log.directory, topic_id)) is not None:
                log._segments, log._producers, log.cut_bytes, log._unsaved_batches = loaded
                log._deleted_before = read_offset(log.files.start_path)
                log.clean_offset = read_offset(log.files.clean_path)
                log.flushed_offset = read_offset(log.files.recovery_point_path)
                log._lower_recovery_point()
                log.files.written_epochs, log.leader_epochs = load_epochs(log.files.epochs_path, log._segments)
        return log

    # --- appending

    def append_as_leader(self, batch: memoryview, leader_epoch: int, now_ms: int = NO_TIMESTAMP_MS) -> Appended:
        """Give the one batch of a produce request its offsets, and write it. `now_ms` is for topics with append times.

        Raises `KafkaError` with the code for the client; then nothing was written.
        """
        header = check_produced(batch, self.settings)
        duplicate = self.producers.check(header)
        if duplicate is not None:
            return Appended(duplicate.first_offset, duplicate.last_offset, True, duplicate.max_timestamp_ms)
        configured = as_configured(header, batch, self.settings, now_ms)
        return self._append(header if configured is batch else read_header(configured), configured, leader_epoch)

    def append_as_coordinator(self, batch: memoryview, leader_epoch: int) -> Appended:
        """Write a batch of the broker itself. In a producer's transaction it has no sequence number.

        Raises `KafkaError` INVALID_PRODUCER_EPOCH for a producer that was replaced by a newer one.
        """
        header = read_header(batch)
        self.producers.check(header)
        return self._append(header, batch, leader_epoch)

    def append_marker(
        self, producer_id: int, producer_epoch: int, marker: TxnMarker, now_ms: int, leader_epoch: int
    ) -> Appended:
        """End the producer's transaction in this log.

        Raises `KafkaError`: INVALID_PRODUCER_EPOCH and TRANSACTION_COORDINATOR_FENCED where this comes too late.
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
        return Appended(first_offset, stored.last_offset, False, stored.max_timestamp_ms)

    def append_as_follower(self, fetched: memoryview) -> None:
        """Write the batches of a fetch response as they are. A partial batch at the end is left out.

        Raises `KafkaError`: CORRUPT_MESSAGE for a batch that is damaged or does not continue this log. The log may have
        taken the batches before it.

        A leader that compacts its log sends no batch for some offsets. An epoch that begins after such a gap is noted
        with the gap: too early, a follower of this log copies a few records again; too late, it would keep some that
        its leader does not have.
        """
        offset, epoch = self._segments.end_offset, self.leader_epochs.latest
        headers: list[tuple[BatchHeader, TxnMarker | None]] = []
        begin = end = 0  # the bytes that go into one segment
        for header, batch in batches(fetched):
            check(header, batch)
            if header.base_offset < offset or header.partition_leader_epoch < epoch or header.last_offset_delta < 0:
                raise CorruptBatchError(
                    f"{self.name} ends at offset {offset} in leader epoch {epoch}, and the leader sent a batch "
                    f"at offset {header.base_offset} of epoch {header.partition_leader_epoch}"
                )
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
        try:
            self.files.write_epochs(self.leader_epochs.entries)
            if segment.size_bytes and self._must_roll(segment, size, headers[-1][0]):
                segment = self._roll()
            segment.write(parts, size)
        except OSError as error:
            failure = self.files.failure(error)
            if isinstance(error, UnfinishedWriteError):
                self.files.rejection = str(failure)
            raise failure from error
        for header, marker in headers:
            segment.note(header)
            self._producers.note(header, marker)
        self._segments.end_offset = segment.end_offset
        self._unsaved_batches += len(headers)
        unsaved_bytes = segment.size_bytes - self._unsaved_from
        much = self._unsaved_batches >= _UNSAVED_BATCHES_MAX or unsaved_bytes >= _UNSAVED_BYTES_MAX
        if much and self._unsaved_batches >= len(self.producers.producers):
            self._save()

    def _must_roll(self, segment: Segment, added_bytes: int, last: BatchHeader) -> bool:
        """Time is that of the records, so that replicas roll alike and an old log is not cut in pieces when copied."""
        return (
            segment.size_bytes + added_bytes > self.settings.segment_bytes
            or last.max_timestamp_ms - segment.first_timestamp_ms > self.settings.segment_ms
            or last.last_offset - segment.base_offset > RELATIVE_OFFSET_MAX
        )

    def _roll(self) -> Segment:
        self._save()
        segment = Segment(self.directory, self.log_end_offset)
        self._segments.append(segment)
        self._unsaved_from = 0
        return segment

    def _save(self) -> None:
        """Write the caches: the indexes of the last segment, aborted transactions, and a snapshot of the producers.

        A full disk is no reason to reject records that are written already: the next start reads more of the log.
        """
        self._unsaved_batches = 0
        self._unsaved_from = self._segments.last.size_bytes
        with suppress(OSError):
            self._segments.last.write_indexes()
            self._producers.save(self._segments)

    # --- syncing

    @property
    def is_flush_due(self) -> bool:
        """Whether `flush.messages` records or more are not synced."""
        return self._segments.end_offset - self.flushed_offset >= self.settings.flush_messages

    def begin_flush(self) -> Flush:
        """Return what has to be synced so that all present records survive a power cut."""
        last = self._segments.last
        paths = [segment.path for segment, end_offset in self._segments if end_offset >= self.flushed_offset]
        if last is not self._named_segment:
            paths += [self.files.metadata_path, self.directory, os.path.dirname(self.directory)]
        return Flush(paths, self.log_end_offset, last, self._truncations)

    def finish_flush(self, flush: Flush) -> None:
        """Move the recovery point, unless the log was truncated or deleted during the sync. Raises `OSError`."""
        if (
            flush.truncations == self._truncations
            and flush.end_offset > self.flushed_offset
            and not self.files.rejection
        ):
            self.files.write_recovery_point(flush.end_offset)
            self.flushed_offset = flush.end_offset
            # An empty segment may have no file yet.
            self._named_segment = flush.last_segment if flush.end_offset > flush.last_segment.base_offset else None

    def _lower_recovery_point(self) -> None:
        if self.flushed_offset > self.log_end_offset:
            self.flushed_offset = self.log_end_offset
            self.files.write_recovery_point(self.flushed_offset)
            sync_files([self.files.recovery_point_path])  # a repair would trust the records before the old value

    # --- reading

    def read(self, offset: int, max_bytes: int, up_to_offset: int, at_least_one: bool = True) -> LogSlice | None:
        """The batches from the one that holds `offset` on, as far as one segment, `up_to_offset` and `max_bytes` allow.

        None if there are none. With `at_least_one` the first batch may exceed `max_bytes`. Raises
        `KafkaError` OFFSET_OUT_OF_RANGE for an offset before the log's first or after its last.
        """
        log_end_offset = self._segments.end_offset
        if not self.first_offset <= offset <= log_end_offset:
            raise KafkaError(
                ErrorCode.OFFSET_OUT_OF_RANGE,
                f"{self.name} holds the offsets from {self.first_offset} to {log_end_offset}, not {offset}",
            )
        if offset >= up_to_offset or offset == log_end_offset:
            return None
        try:
            length = 0
            while length <= 0 and offset < up_to_offset and offset < log_end_offset:
                segment, segment_end = self._segments.holding(offset)
                begin = segment.position_of(offset)
                end = segment.size_bytes if up_to_offset >= segment_end else segment.position_of(up_to_offset)
                length = end - begin
                offset = segment_end  # compaction may have removed all that a segment held from `offset` on
            file = segment.open()
            if length > max_bytes:
                # Kafka also sends a part of the next batch, which every client throws away.
                length = segment.end_of_batches(begin, begin + max_bytes) - begin
                if not length and at_least_one:
                    length = read_header(file.read(HEADER_BYTES, begin)).size_bytes
            return LogSlice(file, begin, length) if length > 0 else None
        except OSError as error:
            raise self.files.failure(error) from error

    def last_stable_offset(self, high_watermark: int) -> int:
        """The offset before which every transaction has ended, at most the high watermark."""
        first_unstable = self.producers.first_unstable_offset(high_watermark)
        return high_watermark if first_unstable is None else max(self.log_start_offset, first_unstable)

    def aborted_transactions(self, begin: int, end: int) -> list[AbortedTransaction]:
        """The aborted transactions that may have records from the offset `begin` up to `end`."""
        return self._producers.aborted.overlapping(begin, end)

    def offset_for_timestamp(self, timestamp_ms: int, up_to_offset: int) -> TimestampOffset | None:
        """The first record before `up_to_offset` whose timestamp is `timestamp_ms` or later."""
        with self.files.storage_errors():
            return self._segments.first_since(timestamp_ms, self.log_start_offset, up_to_offset)

    def latest_timestamp(self, up_to_offset: int) -> TimestampOffset | None:
        """The first record with the highest timestamp before `up_to_offset`."""
        with self.files.storage_errors():
            return self._segments.latest(self.log_start_offset, up_to_offset)

    # --- removing records

    def truncate_to(self, offset: int) -> None:
        """Remove the records at `offset` and after it: a leader has others there, or none.

        A batch that holds `offset` goes as a whole, so the log may end before it. The next append goes to a new file: a
        slice that was handed out before never reads other records than it was made for.
        """
        if offset >= self.log_end_offset:
            return
        self._truncations += 1
        if offset < self.clean_offset:
            self.note_cleaned(offset)
        if offset <= self.first_offset:
            self.restart_at(offset)
            return
        with self.files.no_way_back():
            segment, _ = self._segments.holding(offset)
            position = segment.position_of(offset)
            if position == 0 and segment.base_offset == self.first_offset:
                self.restart_at(segment.base_offset)
                return
            self._producers.drop_behind(segment.offset_at(position) if position < segment.size_bytes else offset)
            self._segments.truncate(segment, position)
            self._segments.append(Segment(self.directory, self.log_end_offset))
            self._unsaved_batches = self._unsaved_from = 0
            self.leader_epochs.truncate_to(self.log_end_offset)
            self._producers.replay(self._segments)
            self._lower_recovery_point()

    def restart_at(self, offset: int) -> None:
        """Remove all records; the next one gets `offset`. For a follower whose leader has deleted what comes next."""
        self._truncations += 1
        with self.files.no_way_back():
            self._discard()
            self._begin_at(offset)
            if offset > 0:
                self.files.make()
                self._segments.last.create()  # its name keeps the offset

    def delete_old_segments(self, now_ms: int, high_watermark: int) -> int:
        """Apply `retention.ms` and `retention.bytes`, and forget producers that are long gone.

        Only whole segments go, and only committed records. Returns the number of segments; `remove_discarded` frees
        their space.
        """
        settings = self.settings
        self.producers.expire(now_ms - PRODUCER_ID_EXPIRATION_MS)
        self.producers.first_unstable_offset(high_watermark)  # forgets transactions that have ended
        excess_bytes = self.size_bytes - settings.retention_bytes if settings.retention_bytes >= 0 else -1
        old = 0
        with self.files.storage_errors():
            for segment, end_offset in self._segments:
                if end_offset > high_watermark or (segment is self._segments.last and not segment.size_bytes):
                    break
                excess_bytes -= segment.size_bytes
                expired = settings.retention_ms >= 0 and now_ms - segment.last_timestamp_ms() > settings.retention_ms
                if not expired and excess_bytes < 0:
                    break
                old += 1
                if segment is self._segments.last:
                    self._roll().create()  # its name keeps the log end offset
                    break
        self._discard_first(old)
        return old

    def delete_before(self, offset: int) -> None:
        """Delete the segments whose records all lie before `offset`, which must be committed."""
        older = (end_offset for segment, end_offset in self._segments if segment is not self._segments.last)
        self._discard_first(sum(end_offset <= offset for end_offset in older))

    def delete_records(self, offset: int) -> None:
        """Delete the records before `offset`, which must be committed: at once for readers, in the files as a whole."""
        if offset > self.log_start_offset:
            self.delete_before(offset)
            with self.files.storage_errors():
                write_offset(self.files.start_path, offset)
            self._deleted_before = offset

    def _discard_first(self, count: int) -> None:
        if count:
            with self.files.storage_errors():
                self._segments.discard_first(count)
            self.leader_epochs.advance_start_to(self.first_offset)
            self._producers.aborted.advance_start_to(self.first_offset)

    # --- compaction

    def cleanable_segments(self, up_to_offset: int, now_ms: int) -> list[tuple[Segment, int]]:
        """The segments that compaction may write again, each with the offset after its last record.

        They lie before `up_to_offset`, and `min.compaction.lag.ms` is over for their records. The last segment with
        records never changes, so the log always ends with the record that came last.
        """
        with self.files.storage_errors():
            return self._segments.cleanable(up_to_offset, now_ms, self.settings.min_compaction_lag_ms)

    def replace_segments(self, old: list[Segment], new: Segment) -> bool:
        """Put `new`, which holds what compaction leaves of `old`, in their place.

        False if the log has lost them meanwhile. Slices that were handed out stay readable.
        """
        if self.files.rejection:
            return False
        with self.files.no_way_back():
            if len(old) > 1:
                self._producers.aborted.write_one(old[0].base_offset, self._segments.holding(old[-1].base_offset)[1])
            return self._segments.replace(old, new)

    def note_cleaned(self, offset: int) -> None:
        """Remember up to where the log is compacted. A log that is deleted takes this with it."""
        if not self.files.rejection:
            with self.files.storage_errors():
                write_offset(self.files.clean_path, offset)
            self.clean_offset = offset

    def delete(self) -> None:
        """Remove the log from the data directory. Slices that were handed out stay readable."""
        with self.files.no_way_back():
            self._discard()
        self.files.rejection = f"the log {self.directory} was deleted"

    def close(self) -> None:
        """Write the caches, so that the next start reads no records. The log takes no more records."""
        if self._unsaved_batches:
            self._save()
        self._segments.last.close()
        self.files.rejection = f"the log {self.directory} is closed"

    def _discard(self) -> None:
        self._segments.last.release()
        self.files.discard()
