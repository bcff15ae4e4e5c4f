"""Log compaction for topics with `cleanup.policy=compact`: one log at a time, the dirtiest first.

Each replica compacts its own log. The work runs on the event loop in slices of one millisecond, and uses at most a
third of the CPU time. Kafka counterpart: LogCleaner, LogCleanerManager.
"""

import time
from collections.abc import Generator, Iterator, Mapping
from contextlib import closing
from hashlib import blake2b
from pathlib import Path

import trio

import coordination
from brokerdemo.broker.core.replication.fetch_session import Key
from brokerdemo.broker.event_channel import Channel
from brokerdemo.broker.membership.data_directory import syncing
from brokerdemo.broker.metadata.metadata_cache import read_state
from brokerdemo.broker.replication.replica import Replica
from brokerdemo.broker.storage.partition_log import PartitionLog
from brokerdemo.broker.storage.power_cuts import sync_files
from brokerdemo.broker.storage.segment import CLEANED, RELATIVE_OFFSET_MAX, DamagedLogError, Segment
from brokerdemo.broker.timers import wall_ms
from brokerdemo.kafka.errors import KafkaError
from brokerdemo.kafka.record_batch import (
    NO_SEQUENCE,
    BatchHeader,
    Buffer,
    KeyedRecord,
    body_of,
    keyed_records,
    read_header,
    with_records,
    with_timestamp_delta,
)
from brokerdemo.kafka.schema import INT64_MAX

INTERVAL_S = 0.5
STEPS_S = 0.001
PAUSE_S = 0.002
# How long to wait before retrying a log whose compaction failed because of malformed records or a disk error.
RETRY_S = 60.0
# About 60 MB of memory. If a log has more keys, the next pass continues with the rest.
KEYS_MAX = 500_000
_KEY_BYTES = 16
_RECORDS_PER_STEP = 100


class LogCleaner:
    """The broker's background task that compacts logs. `replicas` is the replica manager's live mapping.

    `session` is the session of the broker's current registration.
    """

    def __init__(self, replicas: Mapping[tuple[str, int], Replica], channel: Channel) -> None:
        self.session: coordination.Client | None = None
        self._replicas = replicas
        self._channel = channel
        self._retry_s: dict[Key, float] = {}
        self._woken = trio.Event()

    def wake(self) -> None:
        """Resume the checks, which pause while no log is compacted. Call it when a log gets that cleanup policy."""
        self._woken.set()

    async def run(self) -> None:
        """Compact logs until cancelled."""
        while True:
            if not any(replica.log.settings.compact for replica in self._replicas.values()):
                self._woken = trio.Event()
                await self._woken.wait()
            await trio.sleep(INTERVAL_S)
            dirtiest = self._dirtiest()
            if dirtiest is not None:
                await self._clean(*dirtiest)

    def _dirtiest(self) -> tuple[Replica, Cleaner] | None:
        dirtiest: tuple[Replica, Cleaner] | None = None
        highest = 0.0
        now_ms = wall_ms()
        for replica in self._replicas.values():
            settings = replica.log.settings
            if not settings.compact or trio.current_time() < self._retry_s.get(replica.key, 0):
                continue
            if replica.log.may_hide_uncommitted_marker(replica.partition.high_watermark):
                continue  # a truncation could still undo that transaction, so its records must replace no others
            stable = replica.log.last_stable_offset(replica.partition.high_watermark)
            try:
                cleaner = Cleaner(replica.log, stable, now_ms)
                ratio = cleaner.dirty_ratio
                is_due = ratio >= settings.min_cleanable_dirty_ratio or cleaner.is_overdue
            except (KafkaError, OSError) as error:
                self._failed(replica, error)
                continue
            if is_due and ratio > highest:
                dirtiest, highest = (replica, cleaner), ratio
        return dirtiest

    async def _clean(self, replica: Replica, cleaner: Cleaner) -> None:
        cleaner.may_remove_tombstones = await self._is_fully_replicated(replica)
        before_bytes = replica.log.size_bytes
        try:
            began_s = time.perf_counter()
            for paths in cleaner.run():
                if paths is not None:
                    with replica.log.files.no_way_back(), syncing(Path(replica.log.directory).parent):
                        await trio.to_thread.run_sync(sync_files, paths)
                    began_s = time.perf_counter()
                elif time.perf_counter() - began_s > STEPS_S:
                    await trio.sleep(PAUSE_S)
                    began_s = time.perf_counter()
            if self._is_gone(replica):
                return
        except (KafkaError, OSError) as error:
            if not self._is_gone(replica):
                self._failed(replica, error)
            return
        self._channel.log(
            "info",
            "log_compacted",
            topic=replica.topic,
            partition=replica.number,
            removed_records=cleaner.removed_records,
            removed_bytes=before_bytes - replica.log.size_bytes,
        )

    async def _is_fully_replicated(self, replica: Replica) -> bool:
        """Return True if all replicas are in sync, and so have every record that was committed before this call."""
        state = await read_state(self.session, replica.topic, replica.number)
        return state is not None and set(replica.partition.assignment.replicas) <= set(state.isr)

    def _is_gone(self, replica: Replica) -> bool:
        """Return True if the replica was deleted while its log was being compacted."""
        return self._replicas.get(replica.where) is not replica

    def _failed(self, replica: Replica, error: Exception) -> None:
        if isinstance(error, DamagedLogError):
            return  # the log is repaired first
        self._retry_s[replica.key] = trio.current_time() + RETRY_S
        self._channel.log(
            "error", "compaction_failed", topic=replica.topic, partition=replica.number, reason=str(error)
        )


class Cleaner:
    """One compaction pass over `log`, from the end of the previous pass to the committed offset `up_to_offset`.

    The pass first scans the dirty part of the log and records the newest offset of each key. It then rewrites the
    segments from the start of the log, dropping superseded records. It never touches the last non-empty segment or
    anything past the last stable offset, because a record whose transaction may still abort supersedes nothing.

    A tombstone (a record without a value) deletes its key. Consumers need time to read it, so the first pass that sees
    it stores a delete horizon in its batch (KIP-534), and a later pass removes it. Unlike in Kafka, a
    tombstone also stays while a replica is out of sync, which would otherwise keep the key for ever. The caller then
    clears `may_remove_tombstones`.

    Transaction markers are kept. So are some other batches, empty if necessary, for the sake of their headers:

    * The last batches of each producer, whose sequence numbers a new leader needs to detect retries. Its last committed
      batch stays too, because the later ones may be truncated.
    * The two batches around each change of the leader epoch, which tell a new replica exactly where it is.

    `run` is a generator, so that the broker can serve clients between steps. Kafka counterpart: Cleaner.
    """

    def __init__(self, log: PartitionLog, up_to_offset: int, now_ms: int) -> None:
        self._clean_offset = max(log.clean_offset, log.first_offset)
        self.removed_records = 0
        self.may_remove_tombstones = True
        self._log_version = log.truncations, log.first_offset
        self._log = log
        self._now_ms = now_ms
        self._segments = log.cleanable_segments(up_to_offset, now_ms)
        self._newest: dict[bytes, int] = {}
        self._kept_batches: set[int] = set()  # by base offset

    @property
    def dirty_ratio(self) -> float:
        """The fraction of the cleanable bytes that has not been compacted yet."""
        dirty = sum(segment.size_bytes for segment, end_offset in self._segments if end_offset > self._clean_offset)
        return dirty / max(1, sum(segment.size_bytes for segment, _ in self._segments))

    @property
    def is_overdue(self) -> bool:
        """True if an uncompacted record is older than `max.compaction.lag.ms`."""
        since_ms = self._now_ms - self._log.settings.max_compaction_lag_ms
        if since_ms < 0:
            return False
        dirty = (segment for segment, end_offset in self._segments if end_offset > self._clean_offset)
        headers = (header for segment in dirty for header, _ in segment.batches())
        first = next(headers, None)
        return first is not None and first.max_timestamp_ms < since_ms

    def run(self) -> Iterator[list[str] | None]:
        """Run the pass step by step. When a step yields paths, the caller must sync those files before resuming.

        A power cut must not lose the new segments after the old ones are deleted, and recovery must not mistake their
        offset gaps for data loss. The log's recovery point is therefore moved past them first. The clean offset and
        the log start offset are synced too, because what the pass removes depends on them.

        The pass ends early if the log is truncated or loses segments meanwhile. Raise `KafkaError` for a corrupt log,
        and `OSError` if the disk fails. The log is consistent after every step.
        """
        with closing(self._steps()) as steps:
            while not self._is_obsolete:
                try:
                    step = next(steps)
                except StopIteration:
                    return
                yield step

    @property
    def _is_obsolete(self) -> bool:
        log = self._log
        has_changed = (log.truncations, log.first_offset) != self._log_version
        return has_changed or bool(log.files.rejection or log.damaged_segments)

    def _steps(self) -> Generator[list[str] | None]:
        if not self._segments:
            return
        end_offset = yield from self._note_keys()
        yield from self._note_kept_batches()
        if not self._log.was_compacted:
            self._log.mark_compacted()  # before any record is removed, because a crash may interrupt the pass
        flush = self._log.begin_flush()
        yield flush.paths
        self._log.finish_flush(flush)
        for old in _groups(self._segments, self._log.settings.segment_bytes):
            if old[0].base_offset >= end_offset:
                break
            new = old[0].rewritten(CLEANED)
            try:
                for segment in old:
                    yield from self._copy(segment, new, end_offset)
                files = self._log.files
                yield [new.path, files.recovery_point_path, files.clean_path, files.start_path]
                self._log.replace_segments(old, new)
            finally:
                if new.path.endswith(CLEANED):
                    Path(new.path).unlink(missing_ok=True)
        self._log.note_cleaned(end_offset)

    def _note_kept_batches(self) -> Iterator[None]:
        """Find the batches that stay even if they become empty."""
        log = self._log
        # The log may be truncated to the end of these segments. If it ended in a gap, no follower could catch up.
        boundaries = {self._segments[-1][1], *(entry.start_offset for entry in log.leader_epochs.entries)}
        last_of_producer: dict[int, int] = {}
        for segment, _ in self._segments:
            for _, header in segment.headers(segment.base_offset):
                if header.base_offset in boundaries or header.last_offset + 1 in boundaries:
                    self._kept_batches.add(header.base_offset)
                if header.base_sequence != NO_SEQUENCE and header.producer_id in log.producers.producers:
                    last_of_producer[header.producer_id] = header.base_offset
                yield
        recent = (batch.first_offset for producer in log.producers.producers.values() for batch in producer.batches)
        self._kept_batches |= {*last_of_producer.values(), *recent}

    def _note_keys(self) -> Generator[None, None, int]:
        """Record the newest offset of each key in the dirty segments. Return the offset where the scan stopped."""
        for segment, end_offset in self._segments:
            if end_offset <= self._clean_offset:
                continue
            for header, batch in segment.batches(self._clean_offset):
                if header.is_control or self._is_aborted(header):
                    continue
                for number, record in enumerate(keyed_records(header, body_of(header, batch))):
                    if record.key is not None:
                        self._newest[_short(record.key)] = record.offset
                    if number % _RECORDS_PER_STEP == 0:
                        yield
                if len(self._newest) >= KEYS_MAX:
                    return header.last_offset + 1
        return self._segments[-1][1]

    def _is_aborted(self, header: BatchHeader) -> bool:
        if not header.is_transactional:
            return False
        return any(
            aborted.producer_id == header.producer_id and aborted.first_offset <= header.base_offset
            for aborted in self._log.aborted_transactions(header.base_offset, header.last_offset + 1)
        )

    def _copy(self, segment: Segment, new: Segment, end_offset: int) -> Iterator[None]:
        """Append the records of `segment` that survive compaction to the segment `new`."""
        batch: Buffer
        for header, batch in segment.batches():
            if not header.is_control and header.last_offset < end_offset:
                kept: list[KeyedRecord] = []
                body = b"" if self._is_aborted(header) else body_of(header, batch)
                for number, record in enumerate(keyed_records(header, body) if body else ()):
                    if self._stays(record, header):
                        kept.append(record)
                    if number % _RECORDS_PER_STEP == 0:
                        yield
                self.removed_records += header.record_count - len(kept)
                batch = yield from self._batch_of(header, batch, body, kept)
            if batch:
                new.write([batch], len(batch))
                new.note(read_header(batch))
            yield

    def _stays(self, record: KeyedRecord, header: BatchHeader) -> bool:
        """Return True if the record survives compaction. As in Kafka, records without a key are dropped."""
        if record.key is None or self._newest.get(_short(record.key), -1) > record.offset:
            return False
        has_expired = header.delete_horizon_ms is not None and header.delete_horizon_ms <= self._now_ms
        # A horizon may have been copied from another replica, while this log still has the key's older values.
        was_cleaned = record.offset < self._clean_offset
        return not (record.is_tombstone and has_expired and was_cleaned and self.may_remove_tombstones)

    def _batch_of(
        self, header: BatchHeader, batch: Buffer, body: bytes, kept: list[KeyedRecord]
    ) -> Generator[None, None, Buffer]:
        """Return the batch rewritten with only the `kept` records, or b"" if it can be dropped."""
        if not kept:
            return with_records(header, b"", kept) if header.base_offset in self._kept_batches else b""
        if header.delete_horizon_ms is None and any(record.is_tombstone for record in kept):
            horizon_ms = min(self._now_ms + self._log.settings.delete_retention_ms, INT64_MAX)
            plain = bytearray()
            for number, record in enumerate(kept):
                plain += with_timestamp_delta(record, body, record.timestamp_ms - horizon_ms)
                if number % _RECORDS_PER_STEP == 0:
                    yield
            return with_records(header, bytes(plain), kept, horizon_ms)
        if len(kept) == header.record_count:
            return batch
        return with_records(header, b"".join([body[record.begin : record.end] for record in kept]), kept)


def _groups(segments: list[tuple[Segment, int]], segment_bytes: int) -> Iterator[list[Segment]]:
    """Group adjacent segments that fit into one, so that compaction does not accumulate small files."""
    group: list[Segment] = []
    size_bytes = 0
    for segment, end_offset in segments:
        size_bytes += segment.size_bytes
        if group and (size_bytes > segment_bytes or end_offset - group[0].base_offset > RELATIVE_OFFSET_MAX):
            yield group
            group, size_bytes = [], segment.size_bytes
        group.append(segment)
    yield group


def _short(key: bytes) -> bytes:
    return key if len(key) < _KEY_BYTES else blake2b(key, digest_size=_KEY_BYTES).digest()
