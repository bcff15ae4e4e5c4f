"""Storage errors. Each message says what happened and what the operator can do about it."""

import shlex
from pathlib import Path


class StorageError(Exception):
    """The durable state cannot be read or written."""


class LogWriteError(StorageError):
    """A write or sync of the txn log failed. The log rejects all later writes, and the server must stop.

    `errno` is the operating system's error number.
    """

    def __init__(self, message: str, errno: int | None) -> None:
        super().__init__(message)
        self.errno = errno


class DataDamagedError(StorageError):
    """The stored files are corrupt or contradict each other. Unlike a failing disk, that does not pass by itself."""


class LogDamagedError(DataDamagedError):
    """A log file is corrupt in the middle, so the records after the damage may have been acknowledged.

    `path` and `offset` locate the damage. `zxid_before` is the last valid txn before it, and `zxid_after` is the first
    valid txn after it. Either is 0 if there is no such txn.
    """

    def __init__(self, message: str, path: Path, offset: int, zxid_before: int, zxid_after: int) -> None:
        super().__init__(message)
        self.path = path
        self.offset = offset
        self.zxid_before = zxid_before
        self.zxid_after = zxid_after


class SnapshotDamagedError(DataDamagedError):
    """A snapshot file is incomplete or fails its checksum. An older snapshot may still be usable."""

    def __init__(self, message: str, path: Path) -> None:
        super().__init__(message)
        self.path = path


class NewerFormatError(StorageError):
    """The file was written by a later release, in a format that this release cannot read."""

    def __init__(self, path: Path | str, found: int, known: int) -> None:
        super().__init__(
            f"{path} has the format version {found}, and this release reads up to version {known}. "
            "Nothing was changed. Start the release that has written it, or a later one."
        )


def check_version(path: Path | str, found: int, known: int) -> None:
    """Raise `NewerFormatError` if the format version `found` is higher than `known`."""
    if found > known:
        raise NewerFormatError(path, found, known)


class DirectoryLockedError(StorageError):
    """Another process holds the lock on the data directory. `pid` is its process id, or None if unknown."""

    def __init__(self, message: str, pid: int | None) -> None:
        super().__init__(message)
        self.pid = pid


def repair_command(after_zxid: int, data_dir: Path, log_dir: Path) -> str:
    """Return the shell command that truncates the txn log after `after_zxid`, for use in error messages."""
    log_dir_option = f"--log-dir {shlex.quote(str(log_dir))} " if log_dir.absolute() != data_dir.absolute() else ""
    return f"coordination log truncate --after 0x{after_zxid:x} {log_dir_option}{shlex.quote(str(data_dir))}"
