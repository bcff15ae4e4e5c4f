"""The directory in which the report and logs of a failed test are saved."""

import hashlib
import os
import re
import shutil
from contextlib import suppress
from pathlib import Path

from brokerdemo.cluster.state_dir import StateDir

NAME_BYTES_MAX = 150  # file systems allow 255
OWNER_FILE = "test.txt"
LOG_BYTES_MAX = 16 << 20


def folder_for(test: str, reports: Path) -> Path:
    """Create and return a subdirectory of `reports` that is named after the test and unique to it.

    Names can collide, because punctuation is dropped, long names are truncated, and some file systems ignore case. Each
    directory therefore records its test id, and a test whose directory name is taken appends a hash.
    """
    test_id = test.encode(errors="backslashreplace")
    name = re.sub(r"[^\w.-]+", "-", test).strip("-").encode()[-NAME_BYTES_MAX:].decode(errors="ignore")
    folder = reports / (name if name.strip(".") else "test")
    folder.mkdir(parents=True, exist_ok=True)
    try:
        with (folder / OWNER_FILE).open("xb") as owner:
            owner.write(test_id)
    except FileExistsError:
        if (folder / OWNER_FILE).read_bytes() != test_id:
            folder = folder.with_name(f"{folder.name}-{hashlib.sha256(test_id).hexdigest()[:8]}")
            folder.mkdir(exist_ok=True)
            (folder / OWNER_FILE).write_bytes(test_id)
    return folder


def keep_end(log: Path, to: Path) -> None:
    """Copy a log, or its last `LOG_BYTES_MAX` bytes."""
    with log.open("rb") as file:
        file.seek(max(0, file.seek(0, os.SEEK_END) - LOG_BYTES_MAX))
        to.write_bytes(file.read(LOG_BYTES_MAX))


def keep_logs(place: StateDir, to: Path) -> None:
    """Copy the logs of all processes before the state directory is removed."""
    with suppress(OSError):
        for path in place.state_dir.rglob("*"):
            if path.is_file() and path.suffix in (".log", ".ndjson") and path.stat().st_size < LOG_BYTES_MAX:
                target = to / path.relative_to(place.state_dir)
                target.parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(path, target)
