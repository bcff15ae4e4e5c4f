"""The scenario `random_faults` with many seeds: on real processes, no record is lost and every cluster converges."""

import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.usefixtures("home")
@pytest.mark.parametrize("first_seed", range(100, 600, 100))
def test_three_minutes_of_random_faults(first_seed: int) -> None:
    command = [sys.executable, "-m", "bench.random_faults", "--minutes", "3", "--seed", str(first_seed)]
    assert subprocess.run(command, cwd=ROOT, check=False).returncode == 0
