"""What a stop does with the data."""

import threading

import pytest

from brokerdemo.cluster import data_directories, state_dir
from brokerdemo.cluster.data_directories import DataDirectories
from brokerdemo.cluster.up_options import UpOptions


@pytest.mark.parametrize("is_slow", [False, True])
async def test_only_a_slow_deletion_is_reported(is_slow, tmp_path, monkeypatch):
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path))
    monkeypatch.setattr(data_directories, "SLOW_DELETION_S", 0 if is_slow else 100)
    place, reported, remove_data = state_dir.layout(), threading.Event(), state_dir.StateDir.remove_data

    def remove_after_report(self):
        assert reported.wait(60)
        remove_data(self)

    if is_slow:
        monkeypatch.setattr(state_dir.StateDir, "remove_data", remove_after_report)
    data = DataDirectories(UpOptions(), place)
    data.is_started = True
    (logs := place.state_dir / "brokers/1/data").mkdir(parents=True)
    await data.release(keep=False, on_slow_deletion=reported.set)
    assert (reported.is_set(), logs.exists()) == (is_slow, False)
