"""Exports the packages of an earlier commit, so that a benchmark can run them beside this checkout."""

import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PACKAGES = ("brokerdemo", "coordination")


@contextmanager
def exported(commit: str) -> Iterator[Path]:
    """Yield a temporary directory with the packages of a commit. Compile them, and those of this checkout."""
    with tempfile.TemporaryDirectory() as earlier:
        archive = subprocess.run(["git", "archive", commit, *PACKAGES], cwd=ROOT, capture_output=True, check=True)
        subprocess.run(["tar", "-x", "-C", earlier], input=archive.stdout, check=True)
        for checkout in (Path(earlier), ROOT):
            subprocess.run([sys.executable, "-m", "compileall", "-q", *PACKAGES], cwd=checkout, check=True)
        yield Path(earlier)
