"""Tests that a file is either replaced completely or left unchanged."""

import os
from pathlib import Path

import pytest

from coordination.durable_file import rename, replace_file


@pytest.mark.parametrize("sync", [True, False])
def test_a_file_is_created_and_replaced(tmp_path: Path, sync: bool) -> None:
    path = tmp_path / "file"
    replace_file(path, "é\n", sync=sync, mode=0o600)
    assert path.read_bytes() == b"\xc3\xa9\n"
    assert path.stat().st_mode & 0o777 == 0o600
    replace_file(str(path), b"\x00", sync=sync)
    assert path.read_bytes() == b"\x00"
    assert os.listdir(tmp_path) == ["file"]


@pytest.mark.parametrize("fails", ["fsync", "write"])
def test_a_failure_leaves_the_old_content_and_nothing_else(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fails: str
) -> None:
    path = tmp_path / "file"
    replace_file(path, "old")

    def full(_: int) -> None:
        raise OSError(28, "No space left on device")

    if fails == "fsync":
        monkeypatch.setattr(os, "fsync", full)
    content = "new" if fails == "fsync" else "\ud800"  # a lone surrogate cannot be encoded
    with pytest.raises((OSError, UnicodeEncodeError)):
        replace_file(path, content)
    assert path.read_text() == "old"
    assert os.listdir(tmp_path) == ["file"]


def test_a_rename_replaces_its_target(tmp_path: Path) -> None:
    (tmp_path / "new").write_text("new")
    (tmp_path / "old").write_text("old")
    rename(tmp_path / "new", tmp_path / "old")
    assert [path.read_text() for path in tmp_path.iterdir()] == ["new"]
