"""A command keeps its exit code if nobody reads its output."""

import os
import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.parametrize(
    ("line", "code"),
    [
        ("serve --check zoo.cfg", 0),
        ("snapshot verify snapshot.1", 6),
        ("cli -c {connect} --json get /missing", 3),
    ],
)
def test_the_exit_code_survives_a_closed_pipe(line: str, code: int, zk, tmp_path: Path) -> None:
    (tmp_path / "zoo.cfg").write_text(f"dataDir={tmp_path}\nclientPort=2181\n")
    (tmp_path / "snapshot.1").write_text("damaged")
    read_end, write_end = os.pipe()
    os.close(read_end)
    with open(write_end, "wb") as pipe:
        command = [sys.executable, "-m", "coordination", *line.format(connect=f"127.0.0.1:{zk.port}").split()]
        assert subprocess.run(command, stdout=pipe, stderr=pipe, cwd=tmp_path, check=False).returncode == code
