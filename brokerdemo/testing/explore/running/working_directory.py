"""Notices changes in the working directory of a run, and files that a program writes outside it."""

import os
import re
import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from brokerdemo.cluster.processes.host import files_written, group_members

IDLE_PER_SCAN = 10
"""After a scan of the working directory, we wait this many times as long, so that scans take a tenth of a core."""
_NOT_STATE = re.compile(r"^/(dev|proc|sys)/|/hsperfdata_|\.log$| \(deleted\)$")
"""Matches the files that a later run does not read: devices, a JVM's counters, logs, and deleted temporary files."""


class FileVersion(NamedTuple):
    modified_ns: int
    size: int


def file_versions(directory: Path) -> dict[str, FileVersion]:
    """Return the version of everything below a directory, by path."""
    versions = {}
    for parent, directories, files in os.walk(directory):
        for name in (*directories, *files):
            with suppress(OSError):  # it has just been removed
                status = os.lstat(path := os.path.join(parent, name))
                versions[path] = FileVersion(status.st_mtime_ns, status.st_size)
    return versions


class FileWatcher:
    """Notices changes in a directory by scanning it. A scan blocks, so it belongs in a thread."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._versions: dict[str, FileVersion] = {}
        self._due_s = 0.0

    @property
    def is_due(self) -> bool:
        return time.monotonic() >= self._due_s

    def has_changed(self) -> bool:
        """Return whether a file has been created, written or removed since the last call."""
        began_s, before = time.monotonic(), self._versions
        self._versions = file_versions(self._directory)
        self._due_s = time.monotonic() + IDLE_PER_SCAN * (time.monotonic() - began_s)
        return self._versions != before


def files_open_outside(process_group: int, directory: Path) -> list[str]:
    """Return the files outside `directory` that a process group has open for writing (Linux only)."""
    files = {file for pid in group_members(process_group) for file in files_written(pid)}
    return sorted(
        file for file in files if not Path(file).is_relative_to(directory.resolve()) and not _NOT_STATE.search(file)
    )
