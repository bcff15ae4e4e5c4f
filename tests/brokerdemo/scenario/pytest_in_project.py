"""Runs pytest as a subprocess in a temporary project."""

import os
import subprocess
import sys
from pathlib import Path

# Disabling these plugins halves pytest's start-up time, mostly because pytest-trio imports hypothesis.
PLAIN = [word for name in ("trio", "hypothesispytest", "xdist", "timeout", "anyio") for word in ("-p", f"no:{name}")]


def run(project: Path, *words: str, timeout: float = 110, **variables: str) -> tuple[int, str]:
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "-q", *words],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
        timeout=timeout,
        cwd=project,
        env={**os.environ, "COLUMNS": "120", **variables},
    )
    return done.returncode, done.stdout
