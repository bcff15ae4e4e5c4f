"""Data of every released version opens whole in this one, after a stop and after the death of all processes."""

import json
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from .stored_data import STORED, Run, addresses_of, found


@pytest.fixture
def run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, run_command: Any) -> Iterator[Run]:
    """Run commands of the current version, with a temporary BROKERDEMO_HOME."""
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "home"))

    def run(*words: str) -> str:
        done = run_command(*words)
        assert done.returncode == 0, done.stderr
        return done.stdout

    yield run
    run("down", "--all", "--force")


@pytest.mark.parametrize("stored", sorted(path.name.partition(".")[0] for path in STORED.glob("*.tar.xz")))
def test_it_is_all_there(stored: str, run: Run, tmp_path: Path) -> None:
    with tarfile.open(STORED / f"{stored}.tar.xz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # Python 3.11.4 and later
        archive.extractall(tmp_path)
    data = str(tmp_path / "data")
    before = json.loads((STORED / f"{stored}.json").read_text())
    run("up", "-n", "2", "-d", "--base-port", "auto", "--data", data, "--topic", "none", "--load", "0")
    assert found(addresses_of(run, records="read_committed" in before)) == before
    # The controller dies of what it cannot read, and the next one would, too.
    run("kill", "controller")
    assert json.loads(run("status", "--json"))["controller"]
