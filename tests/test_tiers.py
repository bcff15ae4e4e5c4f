"""The plugin of `make unit` skips the tests that start a process, and hides no other failure."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.processes

TESTS = """
import os, subprocess, pytest

@pytest.fixture(scope="module")
def server():
    try:
        subprocess.run(["touch", "started"])
    finally:
        raise ValueError("the cleanup fails")

def test_first_user_of_the_fixture(server): pass
def test_second_user_of_the_fixture(server): pass
def test_spawn(): os.waitpid(os.posix_spawnp("touch", ["touch", "started"], os.environ), 0)
def test_failure(): raise ValueError
def test_success(): pass
"""


def test_only_tests_that_start_a_process_are_skipped(tmp_path: Path) -> None:
    (tmp_path / "test_sample.py").write_text(TESTS)
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(Path(__file__).parents[1])}
    command = [sys.executable, "-m", "pytest", "-q", "-p", "tests.no_processes"]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert done.stdout.startswith("sssF. "), done.stdout
    assert not (tmp_path / "started").exists()
