"""Fixtures that capture the arguments that a command passes on."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from brokerdemo.cluster.processes import launcher
from brokerdemo.common.errors import ClusterError, Code
from brokerdemo.scenario import experiment
from brokerdemo.testing.certify import certification
from brokerdemo.testing.explore import exploration
from brokerdemo.testing.harness.control import fresh_cluster
from brokerdemo.testing.harness.fixtures.shell_fixture import ShellFixture
from tests.brokerdemo.cli.conftest import Cli

Passed = Callable[[str], tuple[Any, ...]]


@pytest.fixture(autouse=True)
def _project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(launcher, "spawn_early", lambda: None)
    monkeypatch.chdir(tmp_path)
    Path("orders.txt").write_text("k:v\n")


@pytest.fixture
def passed(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> Passed:
    """A function that runs a command up to the call that would do its work, and returns the arguments of that call."""
    calls = []

    def stop(*arguments: Any) -> None:
        calls.append(arguments)
        raise ClusterError(Code.CONFLICT, "stopped by the test")

    for owner, name in [
        (launcher, "start"),
        (fresh_cluster, "fresh_cluster"),
        (exploration, "explore"),
        (certification, "certify"),
        (experiment, "Runner"),
        (ShellFixture, "begin_watch"),
        (ShellFixture, "end_watch"),
    ]:
        monkeypatch.setattr(owner, name, stop)

    def run(line: str) -> tuple[Any, ...]:
        ran = cli(line)
        assert "stopped by the test" in ran.err, ran.err
        return calls.pop()

    return run
