"""Programs, tests and scripts that were written for each earlier release still work.

`programs/COMMIT/` holds the programs for one release. Never adapt one to a change of the product. To check that a new
program works with its own release, run this file with ON_ITS_RELEASE=1.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.brokerdemo.scenario.pytest_in_project import PLAIN

from .stored_data import STORED, check_out

PROGRAMS = Path(__file__).with_name("programs")
RUNNERS = {
    "commands.sh": ["sh", "-eux"],
    "client.py": [sys.executable],
    "fixture_tests.py": [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *PLAIN],
}


def test_every_release_has_programs() -> None:
    releases = {path.name.partition("-")[0] for path in STORED.iterdir()}
    assert {path.name for path in PROGRAMS.iterdir()} == releases


@pytest.mark.long
@pytest.mark.parametrize(
    "program",
    sorted(path for name in RUNNERS for path in PROGRAMS.glob(f"*/{name}")),
    ids=lambda path: "/".join(path.parts[-2:]),
)
def test_program_works(program: Path, tmp_path: Path) -> None:
    project = shutil.copytree(program.parent, tmp_path / "project")
    environment = os.environ | {
        "BROKERDEMO_HOME": str(tmp_path / "home"),
        "PATH": os.pathsep.join([str(Path(sys.executable).parent), *os.get_exec_path()]),
    }
    command = [*RUNNERS[program.name], program.name]
    if "ON_ITS_RELEASE" in os.environ:
        check_out(program.parent.name, tmp_path / "release")
        environment |= {
            "PYTHONPATH": str(tmp_path / "release"),
            "PYTEST_ADDOPTS": "-W ignore::pytest.PytestConfigWarning",
        }
    try:
        done = subprocess.run(
            command, cwd=project, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=110
        )
    finally:
        if program.suffix == ".sh":
            subprocess.run(["brokerdemo", "down", "--all", "--force"], env=environment, capture_output=True)
    assert done.returncode == 0, done.stdout + done.stderr
