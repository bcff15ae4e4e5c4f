"""Tests for a cluster's paths, for its lock, and for choosing the cluster that a command applies to."""

import fcntl
import os
import stat
from pathlib import Path

import pytest

from brokerdemo.cluster import state_dir
from brokerdemo.common.errors import ClusterError, Code


@pytest.fixture(autouse=True)
def environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path))


def hold(place: state_dir.StateDir) -> int:
    place.prepare()
    fd = os.open(place.lock, os.O_RDWR | os.O_CREAT)
    fcntl.flock(fd, fcntl.LOCK_EX)
    return fd


def test_default_paths(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    place = state_dir.layout("blue")
    assert place.state_dir == tmp_path / "clusters" / "blue"
    assert place.socket_path.name.startswith("blue-")
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "other"))
    assert state_dir.layout("blue").socket_path != place.socket_path
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / ("d" * 100)))
    assert len(os.fsencode(state_dir.layout("n" * 41).socket_path)) <= state_dir.SOCKET_PATH_MAX_BYTES
    monkeypatch.delenv("BROKERDEMO_HOME")
    monkeypatch.setenv("HOME", "/h")
    assert state_dir.layout("x").state_dir == Path("/h/.local/state/brokerdemo/clusters/x")
    monkeypatch.setenv("XDG_STATE_HOME", "/s")
    assert state_dir.layout("x").state_dir == Path("/s/brokerdemo/clusters/x")


def test_every_terminal_finds_the_same_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "link").symlink_to(tmp_path)
    plain = state_dir.layout("x").socket_path
    for name, value in {"XDG_RUNTIME_DIR": "/run/u", "TMPDIR": "/t", "BROKERDEMO_HOME": f"{tmp_path}/link"}.items():
        monkeypatch.setenv(name, value)
        assert state_dir.layout("x").socket_path == plain


def test_a_cluster_of_another_release_is_selected_only_to_stop_it() -> None:
    place = state_dir.layout("old")
    lock = hold(place)
    place.cluster_json.write_text('{"version": "0.8.20270105062539+d5f138fa"}')
    for name in (None, "old"):
        with pytest.raises(ClusterError, match=r"0\.8\.20270105062539") as refused:
            state_dir.select(name)
        assert (refused.value.code, "brokerdemo down --keep-data" in refused.value.do) == (Code.CONFLICT, True)
        assert state_dir.select_of_any_release(name) == place
    os.close(lock)


@pytest.mark.parametrize("name", ["", "../x", "a/b", ".hidden", "a" * 42, "a b", "a\n"])
def test_invalid_names_are_rejected(name: str) -> None:
    with pytest.raises(ClusterError) as caught:
        state_dir.layout(name)
    assert caught.value.code == Code.USAGE


def test_prepare_makes_private_directories_and_tightens_loose_ones() -> None:
    place = state_dir.layout("p")
    place.state_dir.mkdir(parents=True, mode=0o755)
    place.prepare()
    for directory in (place.state_dir, place.socket_path.parent):
        assert stat.S_IMODE(directory.stat().st_mode) == 0o700


def test_a_directory_of_somebody_else_is_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    uid = os.getuid()
    monkeypatch.setattr(os, "getuid", lambda: uid + 1)
    with pytest.raises(ClusterError) as caught:
        state_dir.check_private(tmp_path)
    assert caught.value.code == Code.ENVIRONMENT


def test_a_symlink_is_not_followed(tmp_path: Path) -> None:
    (tmp_path / "real").mkdir()
    (tmp_path / "link").symlink_to(tmp_path / "real")
    with pytest.raises(ClusterError):
        state_dir.check_private(tmp_path / "link")


def test_selection(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(ClusterError, match="no running cluster") as caught:
        state_dir.select()
    assert caught.value.code == Code.NOT_FOUND
    one, two = (state_dir.layout(name) for name in ("one", "two"))
    first = hold(one)
    assert state_dir.running() == ["one"]
    assert state_dir.select() == one
    second = hold(two)
    with pytest.raises(ClusterError, match="2 clusters are running: one, two"):
        state_dir.select()
    assert state_dir.select("two") == two
    monkeypatch.setenv("BROKERDEMO_CLUSTER", "one")
    assert (state_dir.select(), state_dir.select("two")) == (one, two)
    monkeypatch.delenv("BROKERDEMO_CLUSTER")
    default = state_dir.layout(state_dir.DEFAULT_NAME)
    third = hold(default)
    assert state_dir.select() == default
    for held in (first, second, third):
        os.close(held)
    assert state_dir.running() == []


def test_the_error_distinguishes_a_crash_from_a_clean_stop() -> None:
    place = state_dir.layout("gone")
    place.prepare()
    assert "was stopped" in state_dir.not_running(place).why
    place.cluster_json.write_text("{}")
    assert "was killed" in state_dir.not_running(place).why


def test_a_corrupt_cluster_json_is_ignored() -> None:
    place = state_dir.layout("bad")
    place.prepare()
    for text in ("", "{", "[1]", "\x00"):
        place.cluster_json.write_text(text)
        assert state_dir.read_cluster_json(place) == {}
