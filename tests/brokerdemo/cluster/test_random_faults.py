"""The scenario `random_faults` with many seeds: on real processes, no record is lost and every cluster converges."""

import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]


@pytest.mark.long
@pytest.mark.usefixtures("home")
@pytest.mark.parametrize("seed", range(60), ids=lambda seed: f"nightly-{seed}" if seed % 7 else str(seed))
def test_the_cluster_converges_after_random_faults(seed: int) -> None:
    command = [sys.executable, "-m", "brokerdemo", "scenario", "run", "random_faults", "--seed", str(seed)]
    assert subprocess.run(command, cwd=ROOT, check=False).returncode == 0
