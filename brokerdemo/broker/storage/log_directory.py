"""A log's checkpoint and metadata files, the deletion of its directory, and the handling of disk errors.

    <topic>-<n>/partition.metadata            version and topic id
    <topic>-<n>/leader-epoch-checkpoint       "0", the number of lines, then "<epoch> <start offset>" each
    <topic>-<n>/log-start-offset-checkpoint   "0", "1", the offset
    <topic>-<n>/cleaner-offset-checkpoint     "0", "1", the offset
    <topic>-<n>/recovery-point-offset-checkpoint   "0", "1", the offset
    replication-offset-checkpoint             "0", the number of lines, then one for each partition:
                                              "<topic> <partition> <high watermark> <topic id>"

The directory is created with the log's first record. Files are changed atomically, so a crash leaves either the old or
the new version. A topic may be deleted and recreated while a broker is down, so all data about a log is either in its
directory or tagged with the topic id. A file with a newer format version raises `NewerFormatError`, and disk errors
become `KafkaError`s with KAFKA_STORAGE_ERROR.

A user may keep other files in a data directory, or in a log's directory. Only files with the names that a broker gives
them are changed or deleted.

Kafka counterparts: CheckpointFile, PartitionMetadataFile.
"""

import base64
import os
import re
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import lru_cache
from pathlib import Path

from brokerdemo.broker.core.replication.leader_epochs import EpochStart
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from coordination.durable_file import replace_file, sync_directory, write_at
from coordination.faults import disk
from coordination.storage.errors import check_version

HIGH_WATERMARKS = "replication-offset-checkpoint"

_VERSION = 0
_SUFFIX = "-delete"
# Leaves room for the id and the suffix within the 255 bytes of a file name.
_NAME_KEPT = 200
_DISCARDED = re.compile(rf".+\.[0-9a-f]{{32}}{_SUFFIX}")
_SEGMENT_FILE = r"\d{20}\.(log|index|timeindex|txnindex|snapshot)(\.cleaned|(\.\d+)?\.swap)?"
_CHECKPOINT_FILE = r"(leader-epoch|(log-start|cleaner|recovery-point)-offset)-checkpoint"
_LOG_FILE = re.compile(rf"\.?({_SEGMENT_FILE}|{_CHECKPOINT_FILE}|partition\.metadata)(\.tmp)?")


class LogDirectory:
    """The paths and the error state of one log's directory.

    Once `rejection` is set, it is the reason why the log accepts no more records. `disk_failed` is called with a
    message for each disk error.
    """

    def __init__(self, path: str, topic_id: bytes) -> None:
        self.path = path
        self.epochs_path = f"{self.path}/leader-epoch-checkpoint"
        self.start_path = f"{self.path}/log-start-offset-checkpoint"
        self.clean_path = f"{self.path}/cleaner-offset-checkpoint"
        self.recovery_point_path = f"{self.path}/recovery-point-offset-checkpoint"
        self.metadata_path = f"{self.path}/partition.metadata"
        self.topic_id = topic_id
        self.written_epochs: list[tuple[int, int]] = []
        self.rejection = ""
        self.disk_failed: Callable[[str], None] = lambda reason: None

    def make(self) -> None:
        os.makedirs(self.path, mode=0o700, exist_ok=True)
        write_topic_id(self.metadata_path, self.topic_id)

    def write_epochs(self, entries: list[EpochStart]) -> None:
        """Write the leader epoch checkpoint if it has changed. Create the directory first if it is incomplete."""
        if entries == self.written_epochs:
            return
        if not os.path.exists(self.metadata_path):
            self.make()
        write_epochs(self.epochs_path, entries)
        self.written_epochs = list(entries)

    def delete_orphaned_files(self) -> None:
        """Delete the offsets, indexes and snapshots of a log whose segments are gone. They would apply to new ones."""
        names = log_files(self.path)
        if orphans := [name for name in names if name.endswith(("-offset-checkpoint", "index", ".snapshot"))]:
            for name in orphans:
                os.unlink(f"{self.path}/{name}")
            sync_directory(Path(self.path))

    def discard(self) -> None:
        """Rename the directory for later deletion, and put a user's files back. Existing log slices stay readable."""
        with suppress(FileNotFoundError):
            foreign = [name for name in os.listdir(self.path) if not is_log_file(name)]
            discarded = discard(self.path)
            for name in foreign:
                os.makedirs(self.path, mode=0o700, exist_ok=True)
                os.rename(f"{discarded}/{name}", f"{self.path}/{name}")

    def failure(self, error: OSError) -> KafkaError:
        """Report a disk error through `disk_failed`, and return the `KafkaError` for the client."""
        reason = f"the log {self.path} failed: {error}"
        self.disk_failed(reason)
        return KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, reason)

    @contextmanager
    def storage_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise self.failure(error) from error

    @contextmanager
    def no_way_back(self) -> Iterator[None]:
        """Guard a change to several files: after a disk error, the log rejects appends until it is reopened."""
        try:
            yield
        except OSError as error:
            failure = self.failure(error)
            self.rejection = str(failure)
            raise failure from error


def is_log_file(name: str) -> bool:
    """Return True if a broker gives this name to a file in a log's directory."""
    return _LOG_FILE.fullmatch(name) is not None


def log_files(directory: str | Path) -> list[str]:
    """Return the sorted names of the files that a broker has written in a log's directory."""
    return sorted(filter(is_log_file, os.listdir(directory)))


def is_log_directory(path: Path) -> bool:
    """Return True if the path is a log's directory, and not a discarded one or a user's, such as `photos-2024`."""
    try:
        return path.name.rpartition("-")[2].isdecimal() and any(map(is_log_file, os.listdir(path)))
    except FileNotFoundError, NotADirectoryError:
        return False


def holds_only_log_files(path: Path) -> bool:
    """Return True if a directory exists and has no file that a broker did not write, such as a user's notes."""
    return path.is_dir() and all(map(is_log_file, os.listdir(path)))


def discard(path: str, label: str = "") -> str:
    """Rename a log's directory or file to `label` (by default its own path) with a unique `-delete` suffix.

    Unlinking a gigabyte takes a tenth of a second, during which the broker could not serve clients. It therefore calls
    `remove_discarded` later, in a thread. Existing log slices stay readable. Kafka uses the same suffix.

    Return the new path.
    """
    data_directory, name = os.path.split(label or path)
    discarded = f"{data_directory}/{name[:_NAME_KEPT]}.{uuid.uuid4().hex}{_SUFFIX}"
    os.rename(path, discarded)
    return discarded


def remove_discarded(data_directory: str | os.PathLike[str]) -> int:
    """Delete all discarded files and directories, and return how many there were."""
    with os.scandir(data_directory) as entries:
        discarded = [entry for entry in entries if _DISCARDED.fullmatch(entry.name)]
    if discarded:
        # Otherwise a power cut could undo the renaming of a directory, but not the deletion of some of its segments.
        sync_directory(Path(data_directory))
    for entry in discarded:
        if entry.is_dir(follow_symlinks=False):
            _remove_log_directory(entry.path)
        else:
            os.unlink(entry.path)
    return len(discarded)


def _remove_log_directory(path: str) -> None:
    """Delete a log's files, and its directory unless it still has a user's files, as it can after a crash."""
    with suppress(OSError):
        for name in log_files(path):
            os.unlink(f"{path}/{name}")
        os.rmdir(path)


# --- the text files


def _write_lines(path: str, lines: Iterable[str]) -> None:
    lines = list(lines)
    replace_file(path, "\n".join([str(_VERSION), str(len(lines)), *lines, ""]), sync=False)


def _read_lines(path: str, *columns: int) -> list[list[str]]:
    """Read a checkpoint file and return the fields of each line. `columns` lists the allowed field counts.

    Raise `ValueError` if the file is malformed.
    """
    with open(path, encoding="utf-8") as file:
        version, count, *lines = file.read().split("\n")[:-1] or ["", ""]
    rows = [line.split(" ") for line in lines]
    if version.isdecimal():
        check_version(path, int(version), _VERSION)
    if version != str(_VERSION) or count != str(len(rows)) or any(len(row) not in columns for row in rows):
        raise ValueError(f"{path} is not a complete checkpoint file of version {_VERSION}")
    return rows


def write_offsets(path: str, offsets: Mapping[tuple[str, int, bytes], int]) -> None:
    """Write a checkpoint file with one offset for each (topic, partition, topic id)."""
    lines = (f"{topic} {partition} {offset} {topic_id_text(of)}" for (topic, partition, of), offset in offsets.items())
    _write_lines(path, lines)


def read_offsets(path: str) -> dict[tuple[str, int, bytes], int]:
    """Read a checkpoint file of offsets by (topic, partition, topic id). Return {} if it does not exist.

    The topic id is b"" in files from earlier releases. Raise `ValueError` if the file is malformed.
    """
    try:
        rows = _read_lines(path, 3, 4)
    except FileNotFoundError:
        return {}
    return {(topic, int(partition), _topic_id("".join(of))): int(offset) for topic, partition, offset, *of in rows}


def write_epochs(path: str, entries: Iterable[tuple[int, int]]) -> None:
    """Write a leader epoch checkpoint file from (epoch, start offset) pairs."""
    _write_lines(path, (f"{epoch} {start_offset}" for epoch, start_offset in entries))


def read_epochs(path: str) -> list[tuple[int, int]]:
    """Read a leader epoch checkpoint file. Raise `FileNotFoundError`, or `ValueError` if it is malformed."""
    return [(int(epoch), int(start_offset)) for epoch, start_offset in _read_lines(path, 2)]


def write_offset(path: str, offset: int) -> None:
    """Write a checkpoint file that holds a single offset, without syncing it.

    The file has a fixed length and is overwritten in place. That is fast enough to follow every sync, and a power cut
    leaves the old offset or the new one. Replacing the file could leave it empty.
    """
    disk.before_write()
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o644)
    try:
        write_at(fd, b"%d\n1\n%020d\n" % (_VERSION, offset), 0)
    finally:
        os.close(fd)


def read_offset(path: str) -> int:
    """Read a single-offset checkpoint file. Return 0 if it is missing or malformed."""
    try:
        ((offset,),) = _read_lines(path, 1)
        return int(offset)
    except FileNotFoundError, ValueError:
        return 0


def write_topic_id(path: str, topic_id: bytes) -> None:
    """Write a partition.metadata file, with the topic id in Kafka's base64 notation."""
    replace_file(path, f"version: 0\ntopic_id: {topic_id_text(topic_id)}\n", sync=False)


def read_topic_id(path: str) -> bytes | None:
    """Return the topic id in a partition.metadata file, or None if the file is missing or has none."""
    try:
        with open(path, encoding="utf-8") as file:
            fields = dict(line.split(": ", 1) for line in file.read().splitlines() if ": " in line)
        check_version(path, int(fields["version"]), _VERSION)
        return _topic_id(fields["topic_id"])
    except FileNotFoundError, KeyError, ValueError:
        return None


def _topic_id(text: str) -> bytes:
    return base64.urlsafe_b64decode(text + "==")


@lru_cache(256)
def topic_id_text(topic_id: bytes) -> str:
    return base64.urlsafe_b64encode(topic_id).rstrip(b"=").decode()
