"""Power cut handling for logs: syncing to prevent data loss, repair afterwards, and simulation of a cut.

Each log has a recovery point, the offset before which its records are synced. Beyond it, a power cut may keep any part
of any file: a segment can be torn although the next one is complete, and an index or snapshot can be older or newer
than the log. Except for `sync_files`, these functions must not be used on an open log.

Kafka counterpart: LogManager.flushDirtyLogs and LogLoader.recoverLog.
"""

import os
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from brokerdemo.broker.storage.batch_scan import Expected, Place, runs
from brokerdemo.broker.storage.log_directory import (
    SUMMARIES,
    LogDirectory,
    holds_only_log_files,
    is_log_directory,
    is_log_file,
    log_files,
    read_offset,
    write_offset,
)
from brokerdemo.broker.storage.log_file import LogFile
from brokerdemo.broker.storage.segment import CLEANED, RELATIVE_OFFSET_MAX, REPAIRED, SWAP, Segment
from brokerdemo.broker.storage.segments import finish_replacement
from brokerdemo.kafka.record_batch import CorruptBatchError
from coordination import durable_file
from coordination.faults import disk

_REBUILT = (".index", ".timeindex", ".txnindex", ".snapshot")
_REWRITE_BYTES = 1 << 20


class SyncError(OSError):
    """An fsync has failed. The kernel may have dropped the pages that it could not write, and reports that once."""


def sync_files(paths: Iterable[str]) -> None:
    """Fsync files and directories, skipping those that were deleted. This blocks, and may raise `OSError`."""
    disk.before_write()
    last: LogFile | None = None
    for path in dict.fromkeys(paths):
        with suppress(FileNotFoundError):
            previous, last = last, LogFile(os.open(path, os.O_RDONLY | os.O_CLOEXEC))
            if previous is not None:
                _sync(os.fsync, previous)
    if last is not None:
        _sync(durable_file.fsync, last)  # on macOS this also empties the drive's cache, once for all files


def _sync(fsync: Callable[[int], None], file: LogFile) -> None:
    try:
        with disk.writing:
            fsync(file.fd)
    except OSError as error:
        raise SyncError(*error.args) from error


def log_directories(data_dir: Path) -> list[Path]:
    """Return the directories of all logs. A data directory that does not exist has none."""
    return [data_dir / name for name in _names_in(data_dir) if is_log_directory(data_dir / name)]


def summary_paths(data_dir: Path) -> list[Path]:
    """Return the summaries of all logs, even of those whose directories are gone. A user's files are left out."""
    names = (name for name in _names_in(data_dir / SUMMARIES) if re.fullmatch(r".+-\d+", name))
    return [path for name in names if (path := data_dir / SUMMARIES / name).is_file()]


def _names_in(directory: Path) -> list[str]:
    """List a directory that need not exist. Unlike `Path.glob`, this does not take a disk error for an empty one."""
    try:
        return sorted(os.listdir(directory))
    except FileNotFoundError, NotADirectoryError:
        return []


def stored_offsets(directory: Path) -> range:
    """Return the offsets from a log's first segment to its last complete batch. The files are not changed."""
    segments = _segments(directory)
    return range(segments[0].base_offset, segments[-1].stored_end_offset()) if segments else range(0)


def stored_end_offset(directory: Path) -> int:
    """Return the offset after a log's last complete batch, or 0 if there is no log."""
    return stored_offsets(directory).stop


def sync_logs(data_dir: Path) -> None:
    """Sync every log with its indexes and snapshots, and move its recovery point to its end."""
    directories = log_directories(data_dir)
    paths = [*(*_files(log), log) for log in directories]
    sync_files(map(str, [*paths, *summary_paths(data_dir), data_dir / SUMMARIES, data_dir]))
    for directory in directories:
        write_offset(LogDirectory(str(directory), b"").recovery_point_path, stored_end_offset(directory))


def rewrite_unsynced(directory: Path) -> None:
    """Write a log's start offset and the bytes after its recovery point again, so that the next sync covers them.

    After a failed fsync, Linux may keep the unwritten pages in its cache and mark them clean. They then look intact,
    but no later sync writes them, and a power cut leaves a hole before records that were synced.
    """
    files = LogDirectory(str(directory), b"")
    recovery_point = read_offset(files.recovery_point_path)
    with suppress(FileNotFoundError):
        _rewrite(files.start_path, 0)
    for segment, later in _with_later(_segments(directory)):
        if _ends_by(recovery_point, later):
            continue
        synced_bytes = 0
        with suppress(CorruptBatchError):
            for position, header in segment.open().headers(0, segment.size_bytes):
                if not segment.base_offset <= header.last_offset < recovery_point:
                    break
                synced_bytes = position + header.size_bytes
        _rewrite(segment.path, synced_bytes)


def _rewrite(path: str, position: int) -> None:
    """Overwrite a file with its own content, from `position` to its end."""
    file = LogFile(os.open(path, os.O_RDWR | os.O_CLOEXEC))
    while data := file.read(_REWRITE_BYTES, position):
        durable_file.write_at(file.fd, data, position)
        position += len(data)


def repair_log(directory: Path) -> None:
    """Truncate a log at the first damage after its recovery point. Delete the files that loading rebuilds.

    Damage before the recovery point is not from the power cut, and stays for a repair from other replicas.

    A log that then ends before its log start offset continues at that offset, as in Kafka. Consumers have passed the
    offsets before it, and would miss new records there.
    """
    files = LogDirectory(str(directory), b"")
    files.delete_summary()  # it may even be that of an earlier topic of the same name
    if files.stored_topic_id() is None and not read_offset(files.recovery_point_path):
        # Nothing of it was ever synced, and it may belong to an earlier topic of the same name.
        if holds_only_log_files(directory):
            files.discard()
        return
    for path in _files(directory):
        if path.name.endswith((CLEANED, REPAIRED, SWAP)):
            finish_replacement(str(directory), path.name)
    for path in (Path(files.epochs_path), *(path for path in _files(directory) if path.name.endswith(_REBUILT))):
        path.unlink(missing_ok=True)
    start_offset = read_offset(files.start_path)
    _delete([segment for segment, later in _with_later(_segments(directory)) if _ends_by(start_offset, later)])
    # Compaction leaves gaps between segments, but only in records that it has synced.
    trusted_offset = max(read_offset(files.recovery_point_path), read_offset(files.clean_path))
    _truncate_at_damage(files, trusted_offset)
    _delete_outdated_summaries(directory, trusted_offset)
    if stored_end_offset(directory) < start_offset:
        lost = _segments(directory)
        Segment(files.path, start_offset).create()
        _delete(lost)


def _delete_outdated_summaries(directory: Path, trusted_offset: int) -> None:
    """Keep only the summaries that are true of inactive segments. They tell a gap from records that are missing.

    No power cut shortens a synced segment, so one that is shorter than its summary is damaged.
    """
    summaries = {directory / name for name in log_files(directory) if name.endswith((".summary", ".gapindex"))}
    for segment, later in _with_later(_segments(directory)):
        if not later or (summary := segment.indexes.stored_summary()) is None:
            continue
        is_damaged = _ends_by(trusted_offset, later) and segment.size_bytes < summary.size_bytes
        if is_damaged or summary.size_bytes == segment.size_bytes:
            summaries.difference_update(map(Path, segment.indexes.paths))
    for path in sorted(summaries):
        path.unlink()


def _ends_by(offset: int, later: list[Segment]) -> bool:
    """Return True if the segment before the segments `later` ends by `offset`."""
    return bool(later) and later[0].base_offset <= offset


def _truncate_at_damage(files: LogDirectory, trusted_offset: int) -> None:
    for segment, later in _with_later(_segments(Path(files.path))):
        # The power cut may have undone the truncation of a segment at the start of the next one.
        end = _intact_end(segment, later[0].base_offset if later else segment.base_offset + RELATIVE_OFFSET_MAX + 1)
        if later and end.offset == later[0].base_offset:
            os.truncate(segment.path, end.position)
        elif not _ends_by(trusted_offset, later):
            _delete(later)
            if end.offset < trusted_offset:
                Segment(files.path, trusted_offset).create()
            else:
                os.truncate(segment.path, end.position)
            return


def _intact_end(segment: Segment, end_offset: int) -> Place:
    """Return where the leading intact batches before `end_offset` end. Their gaps and epochs are no longer known."""
    end = Place(0, segment.base_offset)
    for run in runs(segment.open().read, end, segment.size_bytes, Expected((), {}, end_offset, unknown_gaps_from=0)):
        end = run.end
    return end


def discard_unsynced(directory: Path) -> None:
    """Simulate the worst power cut: keep the records before the recovery point, and half of the next batch."""
    recovery_point = read_offset(LogDirectory(str(directory), b"").recovery_point_path)
    for segment, later in _with_later(_segments(directory)):
        with suppress(CorruptBatchError):
            for position, header in segment.open().headers(0, segment.size_bytes):
                if header.last_offset >= recovery_point:
                    _delete(later)
                    os.truncate(segment.path, min(position + header.size_bytes // 2, segment.size_bytes))
                    return


def _files(directory: Path) -> list[Path]:
    return [directory / name for name in log_files(directory)]


def _segments(directory: Path) -> list[Segment]:
    paths = [directory / name for name in _names_in(directory) if name.endswith(".log") and is_log_file(name)]
    return [Segment(str(directory), int(path.stem), path.stat().st_size) for path in paths]


def _with_later(segments: list[Segment]) -> Iterator[tuple[Segment, list[Segment]]]:
    return ((segment, segments[number:]) for number, segment in enumerate(segments, 1))


def _delete(segments: list[Segment]) -> None:
    """Delete segments from last to first, so that an interruption leaves no gap."""
    for segment in reversed(segments):
        for path in (*segment.indexes.paths, segment.transaction_index_path, segment.path):
            Path(path).unlink(missing_ok=True)
