"""The first commands of a user whose machine is unlike the developers'."""

import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.brokerdemo.cli.conftest import Ran, in_a_process

Limited = Callable[[str, str], Ran]


@pytest.fixture
def limited(home: Path) -> Iterator[Limited]:
    """Run a command in a shell with this limit of open files, as `-Sn 256`. Its cluster is stopped afterwards."""

    def run(limit: str, line: str) -> Ran:
        script = f'ulimit {limit}; exec "$0" -m brokerdemo {line}'
        return in_a_process(home, ["/bin/sh", "-c", script, sys.executable])

    yield run
    run("-n 256", "down --all --force -y")


@pytest.mark.parametrize("limit", ["-Sn 256", "-n 256"])
def test_five_brokers_with_256_open_files(limited: Limited, limit: str) -> None:
    started = limited(limit, "up -n 5 -d --base-port auto")
    assert started.code == 0, started.err
    assert limited(limit, "kill controller").code == 0
    restarted = limited(limit, "restart all")
    assert restarted.code == 0, restarted.err


def test_a_limit_that_is_too_low_is_named_at_once(limited: Limited) -> None:
    rejected = limited("-n 100", "up -n 5 -d --base-port auto")
    assert rejected.code == 7
    assert "only 100 files" in rejected.err
    assert "ulimit -n 168" in rejected.err
    checked = limited("-n 100", "doctor")
    assert checked.code == 7
    assert "[FAIL] open files" in checked.out
    assert "ulimit -n 168" in checked.out


@pytest.mark.parametrize("module", ["brokerdemo", "coordination"])
def test_windows_gets_one_sentence(module: str) -> None:
    """Before any module is imported that Windows lacks."""
    windows = "import os, sys; del os.fork; sys.modules.update(fcntl=None, resource=None, termios=None, pwd=None)"
    start = f"import runpy; runpy.run_module('{module}', run_name='__main__', alter_sys=True)"
    done = subprocess.run([sys.executable, "-c", f"{windows}; {start}"], capture_output=True, text=True, check=False)
    assert done.returncode == 7
    assert done.stderr.count("\n") == 1
    assert "wsl --install" in done.stderr
