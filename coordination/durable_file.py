"""Files that are replaced as a whole, and whose names survive a crash."""

import errno
import fcntl
import os
from contextlib import suppress
from pathlib import Path

from coordination.faults import disk

_FULL_SYNC = getattr(fcntl, "F_FULLFSYNC", None)


def fsync(fd: int) -> None:
    """Make a file durable, given its descriptor.

    On macOS `os.fsync` leaves the data in the drive's own cache, which a power failure empties. F_FULLFSYNC empties it
    in time. It takes some milliseconds, and is what Apache ZooKeeper gets from Java there.
    """
    if _FULL_SYNC is not None:
        try:
            fcntl.fcntl(fd, _FULL_SYNC)
            return
        except OSError as error:
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):  # a network drive
                raise
    os.fsync(fd)


datasync = getattr(os, "fdatasync", fsync)
"""The same without the time stamps. The length is included."""


def sync_directory(directory: Path) -> None:
    """Make the names in a directory durable. A new, renamed or removed file survives a crash only after this."""
    fd = os.open(directory, os.O_RDONLY | os.O_CLOEXEC)
    try:
        fsync(fd)
    finally:
        os.close(fd)


def rename(source: Path, target: Path) -> None:
    """Rename a file within its directory, durably. `target` is replaced if it exists."""
    source.replace(target)
    sync_directory(target.parent)


def replace_file(
    path: str | Path, content: str | bytes, *, sync: bool = True, mode: int = 0o666, like: os.stat_result | None = None
) -> None:
    """Write a whole file, so that a reader finds the old content or the new content and nothing in between.

    With `sync` the new content also survives a power failure when the call returns. Without it the call takes
    microseconds, and the guarantee covers the end of the process but not of the machine. `mode` is subject to the
    umask. With `like` the file gets exactly that file's mode instead, and its owner as far as this process may.
    """
    path = Path(path)
    unfinished = path.with_name(f".{path.name}.tmp")
    mode = mode if like is None else 0o600
    try:
        with open(os.open(unfinished, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, mode), "wb") as file:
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
