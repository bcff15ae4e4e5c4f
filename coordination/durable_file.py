"""Helpers for syncing, renaming and atomically replacing files so that the result survives a crash."""

import errno
import fcntl
import os
from contextlib import suppress
from pathlib import Path

from coordination.faults import disk

_FULL_SYNC = getattr(fcntl, "F_FULLFSYNC", None)


def fsync(fd: int) -> None:
    """Flush a file to stable storage.

    On macOS, `os.fsync` leaves the data in the drive's cache, where a power failure loses it, so this uses F_FULLFSYNC.
    That takes a few milliseconds, and is also what Java does for Apache ZooKeeper there.
    """
    if _FULL_SYNC is not None:
        try:
            fcntl.fcntl(fd, _FULL_SYNC)
            return
        except OSError as error:
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):  # unsupported, as on a network drive
                raise
    os.fsync(fd)


datasync = getattr(os, "fdatasync", fsync)
"""Like `fsync`, but may skip metadata such as timestamps. The file's length is still flushed."""


def write_at(fd: int, data: bytes, position: int) -> None:
    """Write all of `data` at `position`. A full disk first causes a short write, and the error only on the next one."""
    with disk.writing:
        written = os.pwrite(fd, data, position)
        while written < len(data):
            written += os.pwrite(fd, data[written:], position + written)


def sync_directory(directory: Path) -> None:
    """Fsync a directory. Creating, renaming or deleting a file is durable only after this."""
    fd = os.open(directory, os.O_RDONLY | os.O_CLOEXEC)
    try:
        with disk.writing:
            fsync(fd)
    finally:
        os.close(fd)


def make_directory(directory: Path) -> None:
    """Create a directory and its missing parents, durably, for this user only. Do nothing if it exists."""
    if not directory.is_dir():
        make_directory(directory.parent)
        directory.mkdir(mode=0o700, exist_ok=True)
        with suppress(PermissionError):  # the parent may be writable but not readable
            sync_directory(directory.parent)


def rename(source: Path, target: Path) -> None:
    """Rename a file within its directory, replacing `target` if it exists, and fsync the directory."""
    source.replace(target)
    sync_directory(target.parent)


def replace_file(
    path: str | Path, content: str | bytes, *, sync: bool = True, mode: int = 0o666, like: os.stat_result | None = None
) -> None:
    """Replace a file atomically, so that a reader sees either the old content or the new content.

    Args:
        path: The file to create or replace.
        content: The new content.
        sync: Also make the new content survive a power failure. Without it the call takes microseconds, and protects
            against a crash of the process but not of the machine.
        mode: The new file's permissions, subject to the umask.
        like: Copy the exact permissions from this stat result instead, and the owner if this process is allowed to.
    """
    path = Path(path)
    unfinished = path.with_name(f".{path.name}.tmp")
    mode = mode if like is None else 0o600
    try:
        with (
            disk.writing,
            open(os.open(unfinished, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, mode), "wb") as file,
        ):
            if like is not None:
                with suppress(OSError):
                    os.fchown(file.fileno(), -1, like.st_gid)
                    os.fchown(file.fileno(), like.st_uid, -1)
                with suppress(PermissionError):  # a file system without modes
                    os.fchmod(file.fileno(), like.st_mode & 0o777)
            disk.before_write()
            file.write(content.encode() if isinstance(content, str) else content)
            if sync:
                file.flush()
                fsync(file.fileno())
        unfinished.replace(path)
    except BaseException:
        unfinished.unlink(missing_ok=True)
        raise
    if sync:
        sync_directory(path.parent)
