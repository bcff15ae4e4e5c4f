"""The current version reads all data that each release has stored, after a clean stop and after a crash."""

import json
import lzma
import re
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from .stored_data import STORED, Run, addresses_of, found

ARCHIVES = sorted(path.name.partition(".")[0] for path in STORED.glob("*.tar.xz"))
# CI opens the oldest znodes, the last broker directory that needs a migration, and the newest data.
QUICK = ("41f4bd1-kill", "d5367be-kill", "09a49fc8-kill")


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


@pytest.mark.processes
@pytest.mark.parametrize(
    "stored", [pytest.param(name, marks=() if name in QUICK else pytest.mark.long) for name in ARCHIVES]
)
def test_all_stored_data_is_readable(stored: str, run: Run, tmp_path: Path) -> None:
    with tarfile.open(STORED / f"{stored}.tar.xz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # Python 3.11.4 and later
        archive.extractall(tmp_path)
    data = str(tmp_path / "data")
    before = json.loads((STORED / f"{stored}.json").read_text())
    run("up", "-n", "2", "-d", "--base-port", "auto", "--data", data, "--topic", "none", "--load", "0")
    assert found(addresses_of(run, records="read_committed" in before)) == before
    # Force a controller election: a controller that cannot parse the stored state would crash.
    run("kill", "controller")
    assert json.loads(run("status", "--json"))["controller"]


@pytest.mark.parametrize("stored", sorted(path.name for path in STORED.glob("*-recording.json.xz")))
def test_a_recording_keeps_its_times_and_samples(stored: str, run: Run, tmp_path: Path) -> None:
    recording = json.loads(lzma.decompress((STORED / stored).read_bytes()))
    cluster = tmp_path / "home" / "clusters" / "default"
    cluster.mkdir(parents=True)
    (cluster / "events.ndjson").write_text(recording["events"])
    assert len(run("events").splitlines()) == len(recording["events"].splitlines())
    assert "WRITABLE" in run("timeline", "f1").upper()

    report, released = json.loads(run("timeline", "f1", "--json")), recording["report"]
    assert report.keys() >= released.keys()
    assert report["stages_ms"] == released["stages_ms"]
    for moment in ("writable_ms", "replicated_ms"):
        assert report["moments"][moment] == released["moments"][moment]

    page = json.loads(re.search(r'id="recording">(.*?)</script>', run("timeline", "--html", "-"))[1])
    shown = page["replays"]["f1"]["before"]
    assert [log[:3] for key, log in shown.items() if key.startswith("log orders/0 ")] == [[0, 30, 30]] * 2
    assert shown["group shop"]["offsets"] == {"orders/0": 20}
