"""Errors of the storage. Their messages say what happened, and what an operator can do."""

import shlex
from pathlib import Path


class StorageError(Exception):
    """The durable state cannot be read or written."""


class LogWriteError(StorageError):
    """A write or a sync of the log failed, and the log rejects every later write.

    The server must stop acknowledging writes.

    `errno` is the error number of the operating system.
    """

    def __init__(self, message: str, errno: int | None) -> None:
        super().__init__(message)
        self.errno = errno


class LogDamagedError(StorageError):
    """A log file is damaged in the middle: after the damage are records that may have been acknowledged.

    `path` and `offset` are the place of the damage. `zxid_before` is the last good txn before it, and `zxid_after` the
    first good one after it; 0 if there is none.
    """

    def __init__(self, message: str, path: Path, offset: int, zxid_before: int, zxid_after: int) -> None:
        super().__init__(message)
        self.path = path
        self.offset = offset
        self.zxid_before = zxid_before
        self.zxid_after = zxid_after


class SnapshotDamagedError(StorageError):
    """A snapshot file is incomplete, or its checksum does not match. An older snapshot may still be good."""

    def __init__(self, message: str, path: Path) -> None:
        super().__init__(message)
        self.path = path


class NewerFormatError(StorageError):
    """A later release has written this file, in a format that this one does not know."""

    def __init__(self, path: Path | str, found: int, known: int) -> None:
        super().__init__(
            f"{path} has the format version {found}, and this release reads up to version {known}. "
            "Nothing was changed. Start the release that has written it, or a later one."
        )


def check_version(path: Path | str, found: int, known: int) -> None:
    """Raise NewerFormatError for a version above `known`."""
    if found > known:
        raise NewerFormatError(path, found, known)


class DirectoryLockedError(StorageError):
    """Another process uses this directory. `pid` is None if it is unknown."""

    def __init__(self, message: str, pid: int | None) -> None:
        super().__init__(message)
        self.pid = pid


def repair_command(after_zxid: int, data_dir: Path, log_dir: Path) -> str:
    """Return the command that removes all txns after a zxid."""
    apart = f"--log-dir {shlex.quote(str(log_dir))} " if log_dir.absolute() != data_dir.absolute() else ""
    return f"coordination log truncate --after 0x{after_zxid:x} {apart}{shlex.quote(str(data_dir))}"
