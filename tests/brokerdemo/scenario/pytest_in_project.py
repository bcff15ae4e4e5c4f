"""Runs pytest as a user does, in a project of its own."""

import os
import subprocess
import sys
from pathlib import Path

# A pytest without these starts in half the time: pytest-trio brings hypothesis with it, which is most of the imports.
PLAIN = [word for name in ("trio", "hypothesispytest", "xdist", "timeout", "anyio") for word in ("-p", f"no:{name}")]


def run(project: Path, *words: str) -> tuple[int, str]:
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "-q", *words],
        stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=110, check=False,
        cwd=project, env={**os.environ, "COLUMNS": "120"},
    )  # fmt: skip
    return done.returncode, done.stdout
