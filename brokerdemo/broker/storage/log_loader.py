"""Loads a log from disk, and recovers it if the previous process was killed.

The log's summary tells which offsets it must have (`checksums.py`). What the segments lack of them becomes a hole, so a
damaged log keeps its start and its end. Only what follows the known end can be a torn write, and is removed. Apart from
the batches after the last producer snapshot, a log is read only if its summary cannot vouch for its other files.

Kafka counterpart: LogLoader.
"""

import os
from typing import NamedTuple

from brokerdemo.broker.core.replication.leader_epochs import LeaderEpochs
from brokerdemo.broker.storage.checksums import LogSummary
from brokerdemo.broker.storage.log_directory import (
    LogDirectory,
    is_log_file,
    read_offset,
    read_topic_id,
    stored_offset,
    topic_id_text,
    write_offset,
)
from brokerdemo.broker.storage.producer_snapshots import StoredProducers, checksum_of
from brokerdemo.broker.storage.segment import CLEANED, REPAIRED, STRAY, SWAP, LogFacts, Segment
from brokerdemo.broker.storage.segments import Segments, finish_replacement
from brokerdemo.kafka.errors import ErrorCode, KafkaError


class LoadedLog(NamedTuple):
    """The result of loading a log.

    Attributes:
        start_offset: The stored log start offset.
        deleted: The segments before that offset whose files still exist.
        was_compacted: Whether compaction may have removed records.
        cut_bytes: The size of the torn tail that was removed.
        unsaved_batches: The number of batches after the last producer snapshot.
        is_verified: False if the epochs or the aborted transactions had to be rebuilt from a log with holes.
    """

    segments: Segments
    producers: StoredProducers
    start_offset: int
    deleted: list[Segment]
    was_compacted: bool
    cut_bytes: int
    unsaved_batches: int
    is_verified: bool


def load(files: LogDirectory, facts: LogFacts) -> LoadedLog | None:
    """Load the log in a directory, and its leader epochs into `facts`. Return None if it has no segments.

    Raise `KafkaError` with INCONSISTENT_TOPIC_ID if it belongs to a different topic id, and `OSError` on disk errors.
    """
    try:
        sizes, snapshots = _finished_files(files.path)
    except FileNotFoundError:
        files.delete_summary()
        return None
    summary = _own_summary(files)
    if summary is not None:
        _set_strays_aside(files, summary, sizes, facts)
    if not sizes and not (summary and summary.end_offset):
        files.delete_orphaned_files()
        return None
    start_offset = _add_missing_start(files, summary, sizes)
    was_compacted = os.path.exists(files.clean_path) or (summary is not None and summary.was_compacted)
    facts.may_have_gaps |= was_compacted
    if epochs := summary and files.read_epochs(summary.epochs_checksum):
        facts.leader_epochs, files.written_epochs = LeaderEpochs(epochs), epochs
    segments = Segments([Segment(files.path, offset, size, facts) for offset, size in sorted(sizes.items())])
    deleted = segments.remove_before(start_offset)
    cut_bytes = _recover_end(segments, summary, read_offset(files.recovery_point_path))

    producers = StoredProducers(files.path, snapshots)
    producers.aborted.read([segment.base_offset for segment, _ in segments])
    producers.drop_behind(segments.end_offset)
    unsaved_batches = producers.replay(segments)
    is_verified = True
    if summary is None or not (_has_epochs(facts, segments) and _has_aborted(producers, summary)):
        is_verified = rebuild_from_batches(segments, producers, facts)
    if summary is None:
        facts.rebuilt.clear()  # after a power cut or an upgrade, they were not damaged
    facts.leader_epochs.truncate_to(segments.end_offset)
    facts.leader_epochs.advance_start_to(segments.start_offset)
    return LoadedLog(segments, producers, start_offset, deleted, was_compacted, cut_bytes, unsaved_batches, is_verified)


def _has_epochs(facts: LogFacts, segments: Segments) -> bool:
    return bool(facts.leader_epochs.entries) or segments.start_offset == segments.end_offset


def _has_aborted(producers: StoredProducers, summary: LogSummary) -> bool:
    known = (entry for entry in producers.aborted.entries if entry.last_offset < summary.end_offset)
    return checksum_of(known) == summary.aborted_checksum


def _add_missing_start(files: LogDirectory, summary: LogSummary | None, sizes: dict[int, int]) -> int:
    """Return the log start offset. If no segment reaches back to it, add an empty one to `sizes`, which is a hole."""
    start_offset = stored = stored_offset(files.start_path)
    if start_offset is None:
        start_offset = min(sizes) if summary is None else summary.start_offset
    elif summary is not None:
        # The checkpoint may be from a backup or from another log, so two of the three sources must support an offset.
        _, start_offset, _ = sorted((start_offset, summary.start_offset, min(sizes, default=summary.start_offset)))
        if start_offset != stored:
            write_offset(files.start_path, start_offset)
    if not sizes or min(sizes) > start_offset:
        sizes[start_offset if summary is None else min(summary.first_offset, start_offset)] = 0
    return start_offset


def _recover_end(segments: Segments, summary: LogSummary | None, recovery_point: int) -> int:
    """Find the end of the log, and return the size of the torn tail that was removed."""
    last = segments.last
    if summary is not None and summary.active_offset == last.base_offset:
        last.fingerprint = summary.active_fingerprint
    last.recover(summary.end_offset if summary else recovery_point, has_recorded_gaps=summary is not None)
    segments.end_offset = last.end_offset
    if not last.holes:
        return last.cut_behind_end()
    segments.append(Segment(os.path.dirname(last.path), last.end_offset, facts=last.facts))
    segments.last.create()
    return 0


def rebuild_from_batches(segments: Segments, producers: StoredProducers, facts: LogFacts) -> bool:
    """Read the whole log to find its aborted transactions, and its leader epochs unless `facts` has them.

    Return False if the log has holes, so that either may be incomplete.
    """
    epochs, replayed, offset, is_whole = LeaderEpochs(), StoredProducers(""), segments.start_offset, True
    for part in segments.replayed(offset):
        if isinstance(part, range):
            is_whole = False
            continue
        header, marker = part
        epochs.assign(max(header.partition_leader_epoch, epochs.latest), offset)
        replayed.note(header, marker)
        offset = header.last_offset + 1
    if not facts.leader_epochs.entries:
        facts.leader_epochs = epochs
    producers.aborted.replace(replayed.aborted.entries)
    for segment, end_offset in segments:
        if producers.aborted.restore_one(segment.base_offset, end_offset):
            facts.note_rebuilt(segment.transaction_index_path)
    return is_whole


def _finished_files(directory: str) -> tuple[dict[int, int], list[int]]:
    """Finish an interrupted compaction or repair. Return the segment sizes by base offset, and the snapshots."""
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
            elif entry.name.endswith((CLEANED, REPAIRED, SWAP)):
                unfinished.append(entry.name)
    if not unfinished:
        return sizes, snapshots
    for name in unfinished:
        finish_replacement(directory, name)
    return _finished_files(directory)


def _set_strays_aside(files: LogDirectory, summary: LogSummary, sizes: dict[int, int], facts: LogFacts) -> None:
    """Rename the .log files that begin inside another segment or after the log's end, and are not this log's."""
    covered_to = 0
    for offset, size in sorted(sizes.items()):
        segment, is_active = Segment(files.path, offset, size, facts), offset == summary.active_offset
        is_misplaced = offset < covered_to or offset > max(covered_to, summary.end_offset, summary.active_offset)
        if is_misplaced and not is_active and not segment.has_own_summary():
            os.rename(segment.path, segment.path + STRAY)
            facts.note_rebuilt(segment.path)
            del sizes[offset]
        else:
            stored = segment.indexes.stored_summary()
            covered_to = max(stored.end_offset if stored else 0, summary.end_offset if is_active else 0)


def _own_summary(files: LogDirectory) -> LogSummary | None:
    """Return the log's summary. Raise if the files are another topic's.

    They have no topic id if the process died after creating the directory.
    """
    summary = LogSummary.read(files.summary_path)
    if summary is not None and summary.topic_id == files.topic_id:
        return summary
    if read_topic_id(files.metadata_path) != files.topic_id and (found := files.stored_topic_id()) is not None:
        raise KafkaError(
            ErrorCode.INCONSISTENT_TOPIC_ID,
            f"{files.path} holds the records of an earlier topic of this name, with the id {topic_id_text(found)}",
        )
    return None
