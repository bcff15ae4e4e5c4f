"""A coordination server's disk, whose calls take time, and on which the checks can look up what is durable."""

import os
from pathlib import Path

from coordination.storage.snapshot import snapshot_files
from coordination.storage.txn_log import VERSION_DIRECTORY
from tests.simulation.system.disk import Disk
from tests.simulation.system.file_seams import unobserved
from tests.simulation.system.kernel import kernel

DATA = "data"
"""The name of dataDir. zoo.cfg is beside it."""


class ServerDisk(Disk):
    """A disk on which a sync takes `sync_s` on average, and none completes before `hangs_until_s`."""

    def __init__(self, path: Path, sync_s: float) -> None:
        super().__init__(path)
        self.sync_s = sync_s
        self.hangs_until_s = 0.0
        self._lost_files: dict[str, bytes] = {}

    def before_change(self, call: str, path: str = "") -> None:
        if call == "sync" or kernel.random.random() < 0.1:  # other threads may run between any two calls
            kernel.current.block(kernel.random.expovariate(1 / self.sync_s))
        while call == "sync" and kernel.now < self.hangs_until_s:
            kernel.current.block(self.hangs_until_s - kernel.now)
        super().before_change(call, path and os.path.relpath(path))

    def install(self, name: str, content: bytes) -> None:
        """Write a file durably, as an operator does while the server is down."""
        path = self.path / name
        for each in (path.parent, path):
            is_new = not each.exists()
            each.write_bytes(content) if each is path else each.mkdir(exist_ok=True)
            if is_new:
                self.created(str(each))
        for each in (path, path.parent, self.path):
            fd = os.open(each, os.O_RDONLY)
            self.sync(fd)
            os.close(fd)

    def wipe(self) -> None:
        self._lost_files = self._durable_files()
        super().wipe()

    def has_synced_txn(self, zxid: int, payload: bytes) -> bool:
        """Return True if a txn is durable in a log or a snapshot, or was so until the disk was wiped."""
        return any(
            content and int(name.split(".")[1], 16) >= zxid if name.startswith("snapshot.") else payload in content
            for name, content in reversed((*self._lost_files.items(), *self._durable_files().items()))
        )

    def newest_snapshot_zxid(self) -> int:
        """Return the zxid of the newest snapshot that a restarted server would find, or 0."""
        with unobserved():
            return max((zxid for zxid, _ in snapshot_files(self.path / DATA / VERSION_DIRECTORY)), default=0)

    def synced_logs(self) -> bytes:
        """Return the durable content of all log files."""
        return b"".join(content for name, content in self._durable_files().items() if name.startswith("log."))

    def has_synced_epoch(self, name: str, epoch: int) -> bool:
        """Return True if an epoch file durably holds at least `epoch`, or did so until the disk was wiped."""
        return any(int(files.get(name) or 0) >= epoch for files in (self._durable_files(), self._lost_files))

    def _durable_files(self) -> dict[str, bytes]:
        directory = self._root
        for name in (DATA, VERSION_DIRECTORY):
            if (directory := directory.synced.get(name)) is None:
                return {}
        return {name: file.synced for name, file in directory.synced.items()}
