"""Tests the copy of the working directory in which a control runs."""

import fcntl
import os
import subprocess
import sys
from pathlib import Path

import pytest

from brokerdemo.testing.certify.initial_state import InitialState

pytestmark = pytest.mark.processes


@pytest.fixture
def scratch(tmp_path, monkeypatch):
    for name in ("scratch", "project/data", "project/.venv", "project/state/home", "lib"):
        (tmp_path / name).mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "project")
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "project/state/home"))
    return tmp_path / "scratch"


def test_the_data_is_copied_as_it_was_and_the_rest_is_linked(scratch):
    Path("data/ids").write_text("initial")
    os.mkfifo("orders")
    state = InitialState(scratch)
    Path("data/ids").write_text("changed")
    Path("new.db").touch()
    copy = state.workspace("control").directory
    assert (copy / "data/ids").read_text() == "initial"
    assert {entry.name: entry.is_symlink() for entry in copy.iterdir()} == {
        "data": False,
        ".venv": True,
        "state": True,
        "orders": True,
    }
    assert (copy / "../lib").is_dir()


def test_the_locks_of_this_process_outlast_the_copy(scratch):
    with Path("data/shop.db").open("w") as database:
        fcntl.lockf(database, fcntl.LOCK_EX)
        InitialState(scratch).workspace("control")
        take_lock = "import fcntl; fcntl.lockf(open('data/shop.db', 'a'), fcntl.LOCK_EX | fcntl.LOCK_NB)"
        assert b"BlockingIOError" in subprocess.run([sys.executable, "-c", take_lock], capture_output=True).stderr
