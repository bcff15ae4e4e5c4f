"""A lock that prevents two servers from using the same data directory.

It uses flock instead of a pid file, so the kernel releases it however the process exits. ZooKeeper has no such lock:
two ZooKeeper servers on one directory overwrite each other's logs.
"""

import errno
import fcntl
import os
from contextlib import suppress
from pathlib import Path

from coordination.durable_file import make_directory
from coordination.storage.errors import DirectoryLockedError, StorageError

LOCK_FILE = "coordination.lock"


class DirectoryLock:
    """An exclusive lock on a directory, held until `release` is called or the process exits.

    The constructor raises `DirectoryLockedError` if the lock is already held, even within this process, and
    `StorageError` if the directory cannot be used.
    """

    def __init__(self, directory: Path, name: str = LOCK_FILE) -> None:
        self.path = directory / name
        try:
            make_directory(directory)
            self._fd = os.open(self.path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o644)
        except OSError as error:
            raise StorageError(
                f"cannot use the data directory {directory}: {error.strerror}. "
                "Give a directory this user can write to with --data (dataDir in zoo.cfg)."
            ) from error
        try:
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            holder = _pid_in(self._fd)
            os.close(self._fd)
            if error.errno not in (errno.EWOULDBLOCK, errno.EACCES):
                raise StorageError(
                    f"cannot lock {self.path}: {error.strerror}. Does the file system support locks?"
                ) from error
            who = f"process {holder}" if holder else "another process"
            raise DirectoryLockedError(
                f"the data directory {directory} is in use by {who}. Two servers on one directory would destroy it: "
                f"stop {who} first, or give this one its own directory with --data.",
                holder,
            ) from error
        with suppress(OSError):  # on a full disk the lock still works, but the file lacks the pid
            os.ftruncate(self._fd, 0)
            os.pwrite(self._fd, f"{os.getpid()}\n".encode(), 0)

    def release(self) -> None:
        """Release the lock.

        The lock file is not deleted, because two processes could then lock different files of the same name.
        """
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1


def _pid_in(fd: int) -> int | None:
    text = os.pread(fd, 32, 0).strip()
    return int(text) if text.isdigit() else None
