"""The folder in which a failed test keeps its report and logs."""

import hashlib
import re
import shutil
from contextlib import suppress
from pathlib import Path

from brokerdemo.cluster.state_dir import StateDir

NAME_BYTES_MAX = 150  # file systems allow 255
OWNER_FILE = "test.txt"


def folder_for(test: str, reports: Path) -> Path:
    """Create a folder in `reports` that is named after a test and belongs to it alone, and return it.

    The name loses punctuation and may be shortened, and some file systems ignore case. So each folder records its test,
    and a test that finds its name taken adds a hash.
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


def keep_logs(place: StateDir, to: Path) -> None:
    """Copy the logs of all processes before the state directory is removed."""
    with suppress(OSError):
        for path in place.state_dir.rglob("*"):
            if path.is_file() and path.suffix in (".log", ".ndjson") and path.stat().st_size < 16 << 20:
                target = to / path.relative_to(place.state_dir)
                target.parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(path, target)
