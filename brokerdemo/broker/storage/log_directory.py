"""A log's checkpoint and metadata files, the deletion of its directory, and the handling of disk errors.

    <topic>-<n>/partition.metadata            version and topic id
    <topic>-<n>/leader-epoch-checkpoint       "0", the number of lines, then "<epoch> <start offset>" each
    <topic>-<n>/log-start-offset-checkpoint   "0", "1", the offset, a checksum
    <topic>-<n>/cleaner-offset-checkpoint     "0", "1", the offset, a checksum
    <topic>-<n>/recovery-point-offset-checkpoint   "0", "1", the offset, a checksum
    replication-offset-checkpoint             "0", the number of lines, then one for each partition:
                                              "<topic> <partition> <high watermark> <topic id>"; a checksum

The first two are in Kafka's format, and the log's summary vouches for them (`checksums.py`). A file that fails its
check counts as missing. A newer format is recognised by the version of the data directory (`migrations.py`).

The directory is created with the log's first record. Files are changed atomically, so a crash leaves either the old or
the new version. A topic may be deleted and recreated while a broker is down, so all data about a log is either in its
directory or tagged with the topic id. Disk errors become `KafkaError`s with KAFKA_STORAGE_ERROR.

A user may keep other files in a data directory, or in a log's directory. Only files with the names that a broker gives
them are changed or deleted.

Kafka counterparts: CheckpointFile, PartitionMetadataFile.
"""

import base64
import os
import re
import uuid
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import lru_cache
from pathlib import Path

from crc32c import crc32c

from brokerdemo.broker.core.replication.leader_epochs import EpochStart
from brokerdemo.broker.storage.checksums import LogSummary, overwrite, read_file, read_start, verified, with_checksum
from brokerdemo.kafka.errors import ErrorCode, KafkaError
from coordination.durable_file import replace_file, sync_directory
from coordination.faults import disk

HIGH_WATERMARKS = "replication-offset-checkpoint"
SUMMARIES = "log-summaries"

_VERSION = 0
OFFSET_FILE = b"0\n1\n%020d\n"
_SUFFIX = "-delete"
# Leaves room for the id and the suffix within the 255 bytes of a file name.
_NAME_KEPT = 200
_DISCARDED = re.compile(rf".+\.[0-9a-f]{{32}}{_SUFFIX}")
_SEGMENT_FILE = r"\d{20}\.(log|summary|(|time|gap|txn)index|snapshot)(\.cleaned|\.repaired|(\.\d+)?\.swap)?"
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
        self.summary_path = os.path.join(os.path.dirname(path), SUMMARIES, os.path.basename(path))
        self.topic_id = topic_id
        self.written_epochs: list[EpochStart] = []
        self.epochs_checksum = 0
        """The CRC-32C of the leader epoch checkpoint."""
        self.rejection = ""
        self.disk_failed: Callable[[str], None] = lambda reason: None

    def make(self) -> None:
        os.makedirs(self.path, mode=0o700, exist_ok=True)
        write_topic_id(self.metadata_path, self.topic_id)

    def write_summary(self, summary: LogSummary) -> None:
        try:
            summary.write(self.summary_path)
        except FileNotFoundError:
            os.makedirs(os.path.dirname(self.summary_path), mode=0o700, exist_ok=True)
            summary.write(self.summary_path)

    def delete_summary(self) -> None:
        Path(self.summary_path).unlink(missing_ok=True)

    def write_epochs(self, entries: list[EpochStart]) -> bool:
        """Write the leader epoch checkpoint and return True, if it has changed. Complete the directory first."""
        if entries == self.written_epochs:
            return False
        if not os.path.exists(self.metadata_path):
            self.make()
        self.replace_epochs(entries)
        return True

    def replace_epochs(self, entries: list[EpochStart]) -> None:
        content = _encode_lines([f"{epoch} {start_offset}" for epoch, start_offset in entries])
        replace_file(self.epochs_path, content, sync=False)
        self.written_epochs, self.epochs_checksum = list(entries), crc32c(content)

    def read_epochs(self, checksum: int) -> list[EpochStart] | None:
        """Read the leader epoch checkpoint. Return None unless it has this checksum."""
        content = read_file(self.epochs_path)
        if crc32c(content) != checksum:
            return None
        self.epochs_checksum = checksum
        return [EpochStart(int(epoch), int(start_offset)) for epoch, start_offset in _decode_lines(content)]

    def restore(self, epochs: list[EpochStart], offsets: Mapping[str, int]) -> list[str]:
        """Write the topic id, the epochs and the checkpoints of `offsets` where they are damaged, and return the paths.

        `epochs` are used only if the checkpoint's content is unknown. A missing checkpoint stands for the offset 0.
        """
        rebuilt = []
        if read_topic_id(self.metadata_path) != self.topic_id:
            self.make()
            rebuilt.append(self.metadata_path)
        if (epochs and not self.written_epochs) or self.read_epochs(self.epochs_checksum) is None:
            self.replace_epochs(self.written_epochs or epochs)
            rebuilt.append(self.epochs_path)
        for path, offset in offsets.items():
            if stored_offset(path) is None and (offset or path == self.clean_path or os.path.exists(path)):
                write_offset(path, offset)
                rebuilt.append(path)
        return rebuilt

    def stored_topic_id(self) -> bytes | None:
        """Return the id of the topic that the files belong to, or None if none of them has it."""
        summary = LogSummary.read(self.summary_path)
        return read_topic_id(self.metadata_path) if summary is None else summary.topic_id

    def delete_orphaned_files(self) -> None:
        """Delete the offsets, indexes and snapshots of a log whose segments are gone. They would apply to new ones."""
        endings = ("-offset-checkpoint", "index", ".snapshot", ".summary")
        self.delete_summary()
        if orphans := [name for name in log_files(self.path) if name.endswith(endings)]:
            for name in orphans:
                os.unlink(f"{self.path}/{name}")
            sync_directory(Path(self.path))

    def discard(self) -> None:
        """Rename the directory for later deletion, and put a user's files back. Existing log slices stay readable."""
        self.delete_summary()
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


def _encode_lines(lines: list[str]) -> bytes:
    return "\n".join([str(_VERSION), str(len(lines)), *lines, ""]).encode()


def _decode_lines(content: bytes) -> list[list[str]]:
    """Return the fields of each entry in a verified checkpoint file."""
    return [line.split(" ") for line in content.decode().splitlines()[2:]]


def write_offsets(path: str, offsets: Mapping[tuple[str, int, bytes], int]) -> None:
    """Write a checkpoint file with one offset for each (topic, partition, topic id)."""
    lines = [f"{topic} {partition} {offset} {topic_id_text(of)}" for (topic, partition, of), offset in offsets.items()]
    replace_file(path, with_checksum(_encode_lines(lines)), sync=False)


def read_offsets(path: str) -> dict[tuple[str, int, bytes], int]:
    """Read a checkpoint file of offsets by (topic, partition, topic id). Return {} if it does not exist.

    The topic id is b"" in files from earlier releases. Raise `ValueError` if the file is damaged.
    """
    if not os.path.exists(path):
        return {}
    if (content := verified(read_file(path))) is None:
        raise ValueError(f"{path} does not match its checksum")
    rows = _decode_lines(content)
    return {(topic, int(partition), _topic_id("".join(of))): int(offset) for topic, partition, offset, *of in rows}


def write_offset(path: str, offset: int) -> None:
    """Overwrite a checkpoint file that holds a single offset, without syncing it."""
    disk.before_write()
    overwrite(path, OFFSET_FILE % offset)


def stored_offset(path: str) -> int | None:
    """Read a single-offset checkpoint file. Return None if it is missing or damaged."""
    content = read_start(path, len(OFFSET_FILE % 0))
    return None if content is None else int(content.split()[-1])


def read_offset(path: str) -> int:
    """Read a single-offset checkpoint file. Return 0 if it is missing or damaged."""
    return stored_offset(path) or 0


def write_topic_id(path: str, topic_id: bytes) -> None:
    """Write a partition.metadata file, with the topic id in Kafka's base64 notation."""
    replace_file(path, f"version: 0\ntopic_id: {topic_id_text(topic_id)}\n", sync=False)


def read_topic_id(path: str) -> bytes | None:
    """Return the topic id in a partition.metadata file, or None if the file is missing or has none."""
    found = re.fullmatch(rb"version: 0\ntopic_id: ([\w-]{22})\n?", read_file(path))
    return None if found is None else _topic_id(found[1].decode())


def _topic_id(text: str) -> bytes:
    return base64.urlsafe_b64decode(text + "==")


@lru_cache(256)
def topic_id_text(topic_id: bytes) -> str:
    return base64.urlsafe_b64encode(topic_id).rstrip(b"=").decode()
