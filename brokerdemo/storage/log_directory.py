"""What a log has in its directory beside the segments, and what becomes of the log when the disk fails.

    <topic>-<n>/partition.metadata            version and topic id
    <topic>-<n>/leader-epoch-checkpoint       "0", the number of lines, then "<epoch> <start offset>" each
    <topic>-<n>/log-start-offset-checkpoint   "0", "1", the offset
    <topic>-<n>/cleaner-offset-checkpoint     "0", "1", the offset
    <topic>-<n>/recovery-point-offset-checkpoint   "0", "1", the offset
    replication-offset-checkpoint             "0", the number of lines, then one for each partition:
                                              "<topic> <partition> <high watermark> <topic id>"

The directory appears with the log's first record. A file is replaced as a whole, so a kill leaves the old one or the
new one. A topic may be deleted and made again under its name while a broker is away, so what is said of a log lies in
the log's directory or carries the topic id. A file of a later version is rejected with `NewerFormatError`, and errors
of the disk become `KafkaError`s with KAFKA_STORAGE_ERROR.

Kafka counterparts: CheckpointFile, PartitionMetadataFile.
"""

import base64
import os
import shutil
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

from brokerdemo.kafka.errors import ErrorCode, KafkaError
from coordination.durable_file import replace_file
from coordination.storage.errors import check_version

HIGH_WATERMARKS = "replication-offset-checkpoint"

_VERSION = 0
_SUFFIX = "-delete"
# With the id and the suffix, within the 255 bytes that a file name may have.
_NAME_KEPT = 200


class LogDirectory:
    """`rejection` says why the log takes no more records. `disk_failed` is told of each failure of the disk."""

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
        os.makedirs(self.path, exist_ok=True)
        write_topic_id(self.metadata_path, self.topic_id)

    def write_epochs(self, entries: list[tuple[int, int]]) -> None:
        """Write them if they have changed. The first call makes the directory: an epoch comes before its records."""
        if entries == self.written_epochs:
            return
        try:
            write_epochs(self.epochs_path, entries)
        except FileNotFoundError:
            self.make()
            write_epochs(self.epochs_path, entries)
        self.written_epochs = list(entries)

    def write_recovery_point(self, offset: int) -> None:
        """Note that the records before `offset` are on the disk.

        This follows every sync, so the file has a fixed length and is overwritten in place. It need not be synced
        itself: an older value only makes the repair after a power cut read more.
        """
        fd = os.open(self.recovery_point_path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o644)
        try:
            os.pwrite(fd, b"%d\n1\n%020d\n" % (_VERSION, offset), 0)
        finally:
            os.close(fd)

    def discard(self) -> None:
        """Remove it from the data directory. Slices that were handed out stay readable."""
        with suppress(FileNotFoundError):
            discard(self.path)

    def failure(self, error: OSError) -> KafkaError:
        """The error for the client."""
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
        """Around a change of several files. After an error in the middle the log takes no record until it is opened."""
        try:
            yield
        except OSError as error:
            failure = self.failure(error)
            self.rejection = str(failure)
            raise failure from error


def is_log_directory(path: Path) -> bool:
    """Return whether a path is the directory of a log, and not a discarded one or another file."""
    return path.name.rpartition("-")[2].isdigit() and path.is_dir()


def discard(path: str, label: str = "") -> None:
    """Rename a log's directory, or a file in it, to its path or `label` with a suffix. A slice that reads it goes on.

    To unlink a gigabyte takes a tenth of a second, in which a broker would serve no client. The broker therefore calls
    `remove_discarded` in a thread, and once at its start. Kafka uses the same suffix.
    """
    data_directory, name = os.path.split(label or path)
    os.rename(path, f"{data_directory}/{name[:_NAME_KEPT]}.{uuid.uuid4().hex}{_SUFFIX}")


def remove_discarded(data_directory: str | os.PathLike[str]) -> int:
    """Unlink everything that was discarded. Returns how many files and directories there were."""
    removed = 0
    with os.scandir(data_directory) as entries:
        for entry in entries:
            if not entry.name.endswith(_SUFFIX):
                continue
            if entry.is_dir(follow_symlinks=False):
                shutil.rmtree(entry.path, ignore_errors=True)
            else:
                os.unlink(entry.path)
            removed += 1
    return removed


# --- the text files


def _write_lines(path: str, lines: Iterable[str]) -> None:
    lines = list(lines)
    replace_file(path, "\n".join([str(_VERSION), str(len(lines)), *lines, ""]), sync=False)


def _read_lines(path: str, *columns: int) -> list[list[str]]:
    """The fields of each line, which may have these numbers of them.

    Raises `ValueError` naming the file where it is not a checkpoint file.
    """
    with open(path, encoding="utf-8") as file:
        version, count, *lines = file.read().split("\n")[:-1] or ["", ""]
    rows = [line.split(" ") for line in lines]
    if version.isdecimal():
        check_version(path, int(version), _VERSION)
    if version != str(_VERSION) or count != str(len(rows)) or any(len(row) not in columns for row in rows):
        raise ValueError(f"{path} is not a whole checkpoint file of version {_VERSION}")
    return rows


def write_offsets(path: str, offsets: Mapping[tuple[str, int, bytes], int]) -> None:
    """One offset for each (topic, partition, topic id)."""
    lines = ((topic, partition, offset, topic_id_text(of)) for (topic, partition, of), offset in offsets.items())
    _write_lines(path, (" ".join(map(str, line)) for line in lines))


def read_offsets(path: str) -> dict[tuple[str, int, bytes], int]:
    """Empty where there is no file. Earlier releases wrote no topic id; it is b"" then.

    Raises `ValueError` for a damaged file.
    """
    try:
        rows = _read_lines(path, 3, 4)
    except FileNotFoundError:
        return {}
    return {(topic, int(partition), _topic_id("".join(of))): int(offset) for topic, partition, offset, *of in rows}


def write_epochs(path: str, entries: Iterable[tuple[int, int]]) -> None:
    """(leader epoch, start offset) pairs."""
    _write_lines(path, (f"{epoch} {start_offset}" for epoch, start_offset in entries))


def read_epochs(path: str) -> list[tuple[int, int]]:
    """Raises `FileNotFoundError`, or `ValueError` for a damaged file."""
    return [(int(epoch), int(start_offset)) for epoch, start_offset in _read_lines(path, 2)]


def write_offset(path: str, offset: int) -> None:
    """A file that holds one offset."""
    _write_lines(path, [str(offset)])


def read_offset(path: str) -> int:
    """0 where there is no file, or a damaged one."""
    try:
        ((offset,),) = _read_lines(path, 1)
        return int(offset)
    except (FileNotFoundError, ValueError):
        return 0


def write_topic_id(path: str, topic_id: bytes) -> None:
    """The 16 bytes of a topic id, as Kafka's clients and tools print it."""
    replace_file(path, f"version: 0\ntopic_id: {topic_id_text(topic_id)}\n", sync=False)


def read_topic_id(path: str) -> bytes | None:
    """None where the file does not exist or names no topic id."""
    try:
        with open(path, encoding="utf-8") as file:
            fields = dict(line.split(": ", 1) for line in file.read().splitlines() if ": " in line)
        check_version(path, int(fields["version"]), _VERSION)
        return _topic_id(fields["topic_id"])
    except (FileNotFoundError, KeyError, ValueError):
        return None


def _topic_id(text: str) -> bytes:
    return base64.urlsafe_b64decode(text + "==")


def topic_id_text(topic_id: bytes) -> str:
    return base64.urlsafe_b64encode(topic_id).rstrip(b"=").decode()
