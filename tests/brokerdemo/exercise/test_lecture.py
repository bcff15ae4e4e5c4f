"""Runs the commands of the 90-minute lecture plan in docs/teaching.md, in order and exactly as written."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

PAGE = Path(__file__).parents[3] / "docs" / "teaching.md"


@pytest.mark.timeout(300)
def test_the_plan_runs_as_written(tmp_path):
    plan = PAGE.read_text().partition("\n## A 90-minute class\n")[2].partition("\n## ")[0]
    (tmp_path / "brokerdemo.toml").write_text('[up]\nbase-port = "auto"\nbrokers = 3\n')
    environment = {name: value for name, value in os.environ.items() if "DISPLAY" not in name}  # no browser opens
    environment |= {
        "BROKERDEMO_HOME": f"{tmp_path}/home",
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
    }

    def run(command):
        options = {"cwd": tmp_path, "env": environment, "stdin": subprocess.DEVNULL, "text": True}
        return subprocess.run(["sh", "-c", command], capture_output=True, **options)

    printed = ""
    try:
        for command in re.findall(r"^    (\S.*)", plan, re.MULTILINE):
            done = run(command)
            assert done.returncode == (10 if "# fails" in command else 0), (command, done.stdout, done.stderr)
            printed += done.stdout
    finally:
        run("brokerdemo down --force")
    lost = dict(re.findall(r"acks=(\w+): (\d+) of [1-9]\d* acknowledged records are lost", printed))
    assert (int(lost["1"]) > 0, lost["all"]) == (True, "0")
    assert re.findall(r"<h2>(\d+)", (tmp_path / "questions.html").read_text()) == ["1", "2", "7"]
