"""Runs the Testcontainers example of docs/containers.md, with an image that is built from this checkout."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.docs.pages import ROOT, blocks


@pytest.mark.peers
@pytest.mark.timeout(900)
def test_the_example_passes(tmp_path: Path) -> None:
    pytest.importorskip("testcontainers")
    if not shutil.which("docker") or subprocess.run(["docker", "version"], capture_output=True).returncode:
        pytest.skip("needs a Docker Engine")
    subprocess.run(["docker", "build", "--quiet", "--tag", "brokerdemo", ROOT], check=True)
    (example,) = (code for code in blocks("containers.md") if "DockerContainer" in code)
    (tmp_path / "test_example.py").write_text(example)
    done = subprocess.run([sys.executable, "-m", "pytest", "-q"], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
