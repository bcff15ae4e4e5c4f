"""Loads a log from disk, and recovers it if the previous process was killed.

Every complete batch is kept. Indexes and snapshots are used as far as they are consistent with the .log files, and the
rest is rebuilt from the batches. Kafka counterpart: LogLoader.
"""

import os
from contextlib import suppress
from typing import NamedTuple

from brokerdemo.broker.core.replication.leader_epochs import LeaderEpochs
from brokerdemo.broker.storage.log_directory import (
    LogDirectory,
    is_log_file,
    read_epochs,
    read_offset,
    read_topic_id,
    topic_id_text,
    write_offset,
    write_topic_id,
)
from brokerdemo.broker.storage.power_cuts import sync_files
from brokerdemo.broker.storage.producer_snapshots import StoredProducers
from brokerdemo.broker.storage.segment import CLEANED, SWAP, Segment
from brokerdemo.broker.storage.segments import Segments, finish_replacement
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from brokerdemo.kafka.record_batch import CorruptBatchError


class LoadedLog(NamedTuple):
    """The result of loading a log.

    `start_offset` is the stored log start offset, and `deleted` has the segments before it whose files still exist.
    `cut_bytes` is the size of the torn tail that was removed. `unsaved_batches` counts the batches after the last
    producer snapshot.
    """

    segments: Segments
    producers: StoredProducers
    start_offset: int
    deleted: list[Segment]
    cut_bytes: int
    unsaved_batches: int


def load(files: LogDirectory) -> LoadedLog | None:
    """Load the log in a directory. Return None if it has no segments.

    Raise `KafkaError` with INCONSISTENT_TOPIC_ID if it belongs to a different topic id, and `OSError` on disk errors.
    """
    directory = files.path
    try:
        sizes, snapshots = _finished_files(directory)
    except FileNotFoundError:
        return None
    _check_topic_id(directory, files.topic_id)
    if not sizes:
        files.delete_orphaned_files()
        return None
    segments = Segments([Segment(directory, offset, size_bytes) for offset, size_bytes in sorted(sizes.items())])
    start_offset = _read_start_offset(files, segments)
    deleted = segments.remove_before(start_offset)
    _restore_transaction_indexes(directory, segments, max(snapshots, default=0))
    producers = StoredProducers(directory, snapshots)
    producers.aborted.read([segment.base_offset for segment, _ in segments])
    last = segments.last
    _resume(segments, producers)
    unsaved_batches = 0
    for header, marker in last.recover():
        producers.note(header, marker)
        unsaved_batches += 1
    cut_bytes = last.cut_behind_end()
    segments.end_offset = last.end_offset
    producers.drop_behind(last.end_offset)
    return LoadedLog(segments, producers, start_offset, deleted, cut_bytes, unsaved_batches)


def _read_start_offset(files: LogDirectory, segments: Segments) -> int:
    """Return the stored log start offset, or reset it if the log ends before it.

    Series 0.2 kept that offset when a log lost its end, and so hid the records that were appended afterwards. Nothing
    tells them from the deleted ones, so all become readable.
    """
    offset = read_offset(files.start_path)
    if offset > segments.last.base_offset and offset > segments.last.stored_end_offset():
        write_offset(files.start_path, 0)
        sync_files([files.start_path])
        return 0
    return offset


def _finished_files(directory: str) -> tuple[dict[int, int], list[int]]:
    """Finish any interrupted compaction. Return the segment sizes by base offset, and the snapshot offsets."""
    sizes: dict[int, int] = {}
    snapshots: list[int] = []
    unfinished: list[str] = []
    with os.scandir(directory) as entries:
        for entry in entries:
            if not is_log_file(entry.name):
                continue
            stem, _, kind = entry.name.partition(".")
            if kind == "log" and stem.isdigit():
                sizes[int(stem)] = entry.stat().st_size
            elif kind == "snapshot" and stem.isdigit():
                snapshots.append(int(stem))
            elif entry.name.endswith((CLEANED, SWAP)):
                unfinished.append(entry.name)
    if not unfinished:
        return sizes, snapshots
    for name in unfinished:
        finish_replacement(directory, name)
    return _finished_files(directory)


def _check_topic_id(directory: str, topic_id: bytes) -> None:
    metadata = f"{directory}/partition.metadata"
    found = read_topic_id(metadata)
    if found is None:
        write_topic_id(metadata, topic_id)  # the process died just after creating the directory
    elif found != topic_id:
        raise KafkaError(
            ErrorCode.INCONSISTENT_TOPIC_ID,
            f"{directory} holds the records of an earlier topic of this name, with the id {topic_id_text(found)}",
        )


def _restore_transaction_indexes(directory: str, segments: Segments, snapshot_offset: int) -> None:
    """Rebuild the transaction indexes before `snapshot_offset` if the index files were deleted, as by `rm *index`.

    A segment without aborted transactions has no transaction index, so only its missing offset index reveals that.
    """
    covered = [segment for segment, _ in segments if segment.size_bytes and segment.base_offset < snapshot_offset]
    if all(os.path.exists(segment.index_paths[0]) for segment in covered):
        return
    replayed = StoredProducers(directory)
    for segment in covered:
        known = len(replayed.aborted.entries)
        with suppress(CorruptBatchError):  # the caller removes a torn tail
            for position, header in segment.headers(0, segment.size_bytes):
                if header.base_offset < snapshot_offset and position + header.size_bytes <= segment.size_bytes:
                    replayed.note(header, segment.marker_at(position, header))
        if len(replayed.aborted.entries) > known and not os.path.exists(segment.index_paths[2]):
            replayed.aborted.write_one(segment.base_offset, snapshot_offset)


def _resume(segments: Segments, producers: StoredProducers) -> None:
    """Resume from the newest snapshot that is consistent with the last segment. The caller replays the rest."""
    last = segments.last
    file_bytes = last.size_bytes
    for offset in reversed(producers.offsets):
        if offset >= last.base_offset and last.resume_at(offset):
            if producers.resume_at(offset):
                return
            last.size_bytes = file_bytes
    last.resume_at(last.base_offset)
    segments.end_offset = last.base_offset
    producers.replay(segments)


def load_epochs(path: str, segments: Segments) -> tuple[list[tuple[int, int]], LeaderEpochs]:
    """Return the entries of the checkpoint at `path`, and the log's epochs: from that file, or else from the
    batches.
    """
    written: list[tuple[int, int]] = []
    try:
        written = read_epochs(path)
        epochs = LeaderEpochs(written)
    except FileNotFoundError, ValueError:
        epochs = LeaderEpochs()
        offset = segments.start_offset
        for header, _ in segments.headers(offset, segments.end_offset):
            epochs.assign(header.partition_leader_epoch, offset)
            offset = header.last_offset + 1
    epochs.truncate_to(segments.end_offset)
    epochs.advance_start_to(segments.start_offset)
    return written, epochs
