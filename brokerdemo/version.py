"""Computes the package version. It increases with every commit, so `pip install -U` always replaces an older one.

The version is the release series, the UTC time of the commit and, after a plus sign, the commit hash. Package builds
run this module too (`tool.hatch.version` in pyproject.toml).
"""

import functools
from pathlib import Path
lazy import importlib.metadata
lazy import subprocess
lazy from datetime import UTC, datetime

SERIES = "0.10"
"""Each release has a series of its own."""
_FORMAT = "%ct %h"
_ARCHIVED = "$Format:%ct %h$"  # `git archive` puts the values here


@functools.cache
def version() -> str:
    """Return the version, from git, the source archive or the installed package. Fall back to `SERIES`.0."""
    checkout = Path(__file__).resolve().parent.parent
    stamp = "" if _ARCHIVED.startswith("$") else _ARCHIVED
    if (checkout / ".git").exists():
        command = ["git", "-C", str(checkout), "log", "-1", f"--format={_FORMAT}"]
        try:
            stamp = subprocess.run(command, capture_output=True, text=True, check=True).stdout
        except OSError, subprocess.CalledProcessError:
            pass  # no git, or it does not trust the owner of the directory
    if not stamp:
        try:
            return importlib.metadata.version("brokerdemo")
        except importlib.metadata.PackageNotFoundError:
            return f"{SERIES}.0"
    seconds, commit = stamp.split()
    return f"{SERIES}.{datetime.fromtimestamp(int(seconds), UTC):%Y%m%d%H%M%S}+{commit}"
