"""The tour: one path through each part of the product, with real processes. Begin with test_demo.py."""

import os
import shlex
import sys

import pytest

from brokerdemo.common.errors import Code
from tests.brokerdemo.cli.conftest import cli, home, stop_all_clusters  # noqa: F401 (fixtures)


@pytest.fixture
def brokerdemo(cli, tmp_path, monkeypatch):  # noqa: F811
    """Yield a function that runs a command, checks its exit code, and returns its output."""

    def run(line, *, stdin="", exit_code=Code.OK):
        ran = cli(shlex.split(line), stdin.encode())
        assert ran.code == exit_code, f"brokerdemo {line}\n{ran.out}{ran.err}"
        return ran

    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", os.path.dirname(sys.executable), prepend=os.pathsep)
    monkeypatch.setenv("BROKERDEMO_BASE_PORT", "auto")  # `make up` may be using the default ports
    yield run
    stop_all_clusters()


@pytest.fixture
def up(brokerdemo):
    """Return a function that starts a cluster whose sessions outlast the stalls of a busy machine."""
    return lambda options: brokerdemo(f"up -d --session-timeout 20s {options}")
