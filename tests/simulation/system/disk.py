"""A broker's disk: a real directory, of which the simulation knows what has been synced. No fsync is executed."""

import errno
import os
import shutil
from pathlib import Path

from .kernel import kernel

INJECTED = "an injected disk error"


class Disk:
    """The data directory of one broker, across its restarts.

    Attributes:
        boot: How often the machine has lost power.
        failing_call: The name of a call, "open", "read" or "write", that is going to fail once; or "".
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.boot = 0
        self.failing_call = ""
        self._synced_bytes: dict[int, int] = {}  # by inode

    def before(self, call: str) -> None:
        """Raise the injected error if it is due."""
        if call == self.failing_call and kernel.random.random() < 0.5:
            self.failing_call = ""
            kernel.current.had_disk_error = True
            kernel.note(kernel.current.name, f"gets EIO from {call}")
            raise OSError(errno.EIO, INJECTED)

    def sync(self, fd: int) -> None:
        stat = os.fstat(fd)
        if stat.st_ino not in self._synced_bytes:
            os.dup(fd)  # never closed, so that no later file gets this inode
        self._synced_bytes[stat.st_ino] = stat.st_size

    def lose_power(self) -> None:
        """Cut each log at a random position in its unsynced part."""
        self.boot += 1
        torn_logs = set()
        for segment in sorted(self.path.glob("*/*.log")):
            stat = segment.stat()
            synced_bytes = self._synced_bytes.get(stat.st_ino, 0)
            if segment.parent in torn_logs:
                segment.unlink()
            elif synced_bytes < stat.st_size:
                torn_logs.add(segment.parent)
                kept_bytes = kernel.random.choice((synced_bytes, kernel.random.randint(synced_bytes, stat.st_size)))
                os.truncate(segment, kept_bytes)

    def wipe(self) -> None:
        shutil.rmtree(self.path, ignore_errors=True)  # the broker may not have created it yet
