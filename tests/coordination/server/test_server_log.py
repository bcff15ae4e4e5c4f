"""The server log: formats, levels, rotation, log injection, full disks and masking of secrets."""

import io
import json
import os
import resource
import select
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest

from coordination.properties import ConfigError
from coordination.secret import Secret
from coordination.server.admin_config import LogSettings
from coordination.server.log_file import LogFile
from coordination.server.server_log import ServerLog, open_server_log

HOSTILE = 'a\tb\nc\x1b[2Jd\r\x9b"e\u2028{"event":"forged"}'


def lines(path: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in path.read_text().splitlines()]


def test_a_hostile_name_stays_in_its_field(tmp_path: Path) -> None:
    stream = io.StringIO()
    ServerLog(stream=stream).write("auth_failed", reason=HOSTILE)
    file = tmp_path / "log"
    open_server_log(LogSettings(file=file, console_level="off")).write("auth_failed", reason=HOSTILE)
    for text in (stream.getvalue(), file.read_text()):
        assert text.count("\n") == 1
        assert text[:-1].isprintable()
        assert text.isascii()
        assert json.loads(text)["reason"] == HOSTILE


def test_a_terminal_gets_pairs_without_escape_sequences(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    open_server_log(LogSettings()).write("session_expired", session_id=16, reason=HOSTILE)
    said = capsys.readouterr().err
    assert "level='info' event='session_expired' session_id='0x10'" in said
    assert said[:-1].isprintable()
    assert said.startswith("time='20")


def test_levels_of_console_and_file(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "log"
    server_log = open_server_log(LogSettings(level="debug", file=file))
    server_log.write("session_closing")
    server_log.write("snapshot_failed")
    assert [line["event"] for line in lines(file)] == ["session_closing", "snapshot_failed"]
    said = capsys.readouterr().err.splitlines()
    # with a log file, the console gets only errors
    assert [json.loads(line)["event"] for line in said] == ["snapshot_failed"]


def test_ids_are_written_as_java_writes_them() -> None:
    stream = io.StringIO()
    ServerLog(stream=stream).write("session_expired", session_id=-(200 << 48), zxid=1 << 32)
    line = json.loads(stream.getvalue())
    assert (line["session_id"], line["zxid"]) == ("0xff38000000000000", "0x100000000")


def test_fields_with_secret_names_are_masked() -> None:
    stream = io.StringIO()
    ServerLog(stream=stream).write("x", password="planted", token="planted", what=Secret(b"planted"))
    assert "planted" not in stream.getvalue()


def test_files_rotate_by_size_and_count(tmp_path: Path) -> None:
    file = LogFile(tmp_path / "log", 100, 2)
    for number in range(10):
        file.write(f"{number:029}\n")
    assert sorted(os.listdir(tmp_path)) == ["log", "log.1", "log.2"]
    numbers = [int(line) for name in ("log.2", "log.1", "log") for line in (tmp_path / name).read_text().split()]
    assert numbers == [3, 4, 5, 6, 7, 8, 9]
    assert all((tmp_path / name).stat().st_size <= 100 for name in os.listdir(tmp_path))
    assert not any(path.stat().st_mode & 0o007 for path in tmp_path.iterdir())


def test_a_restart_appends_and_no_older_file_is_kept_with_count_0(tmp_path: Path) -> None:
    LogFile(tmp_path / "log", 100, 0).write("a\n")
    file = LogFile(tmp_path / "log", 100, 0)
    file.write("b\n")
    assert (tmp_path / "log").read_text() == "a\nb\n"
    file.write("c" * 98 + "\n")
    assert os.listdir(tmp_path) == ["log"]
    assert (tmp_path / "log").stat().st_size == 99


def test_lines_lost_on_a_full_disk_are_counted(tmp_path: Path) -> None:
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    server_log = open_server_log(LogSettings(file=tmp_path / "log", console_level="off"))
    resource.setrlimit(resource.RLIMIT_FSIZE, (100, limits[1]))
    try:
        for _ in range(5):
            server_log.write("session_expired", session_id=1)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    server_log.write("session_expired", session_id=2)
    found = lines(tmp_path / "log")
    assert [line["event"] for line in found] == [
        "session_expired",
        "session_expired",
        "log_lines_lost",
        "session_expired",
    ]
    assert found[2]["count"] == 3


def test_a_file_that_cannot_be_opened_is_named(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"cannot be opened.*log\.file"):
        open_server_log(LogSettings(file=tmp_path))


def test_the_pipe_sink_drops_lines_instead_of_blocking() -> None:
    reader, writer = os.pipe()
    server_log = open_server_log(LogSettings(console_level="off"), fd=writer)
    server_log.write("looking", reason="x" * select.PIPE_BUF)  # too long for an atomic pipe write
    server_log.write("leading", epoch=2)
    line = json.loads(os.read(reader, 4096))
    assert (line["event"], line["epoch"], line["t_ns"] <= time.monotonic_ns()) == ("leading", 2, True)
    for _ in range(2000):  # more than a pipe holds
        server_log.write("leading", reason="x" * 100)
    os.close(reader)
    os.close(writer)


@pytest.mark.processes
def test_a_server_without_a_file_does_not_import_structlog() -> None:
    code = """
import sys
from coordination import __main__
__main__.preload()
from coordination.server.server_log import open_server_log
from coordination.server.server_config import LogSettings
open_server_log(LogSettings())
heavy = {"structlog", "logging.handlers", "starlette", "hypercorn", "prometheus_client", "anyio"}
print(sorted(heavy & set(sys.modules)))
"""
    ran = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert ran.stdout == "[]\n"
