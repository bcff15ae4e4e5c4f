"""Stored records survive failed starts and crashes, and error messages suggest the command that reopens the data."""

import json
import os
import shlex
import signal
import socket
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from brokerdemo.cluster import state_dir
from tests.brokerdemo.cli.conftest import Cli, Ran, stop_all_clusters

pytestmark = pytest.mark.processes

UP = "up -d --base-port auto --load 0 --session-timeout 3s"
Shell = Callable[..., Ran]


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A BROKERDEMO_HOME whose path needs shell quoting."""
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "anna's home"))
    return tmp_path / "anna's home"


@pytest.fixture
def shell(home: Path, cli: Cli) -> Iterator[Shell]:
    """Run a command line and check its exit code."""

    def run(line: str, stdin: str = "", code: int = 0) -> Ran:
        ran = cli(shlex.split(line), stdin.encode())
        assert ran.code == code, ran.err
        return ran

    yield run
    stop_all_clusters()


def suggested(ran: Ran) -> str:
    (line,) = [line for line in ran.err.splitlines() if "brokerdemo up" in line and "--data" in line]
    return line.partition("brokerdemo ")[2]


@pytest.mark.long
def test_failed_starts_leave_kept_data_and_events(shell: Shell) -> None:
    shell(f"{UP} -n 2 --topic t:2:1")
    shell("produce t -p 1", "paid\n")
    shell("down --keep-data")
    events = state_dir.layout().events.read_text()
    with socket.create_server(("127.0.0.1", 0)) as other:
        shell(f"up -d -n 1 --base-port {other.getsockname()[1]}", code=4)
    assert state_dir.layout().events.read_text() == events
    shell(f"{UP} -n 2 --wait 1ms", code=5)
    too_few = shell(f"{UP} -n 1 --topic t:2:1", code=4)
    assert "broker 2 is not started" in too_few.err
    assert "try: brokerdemo up -d -n 2" in too_few.err
    shell(f"{UP} -n 2 --topic t:2:1")
    assert shell("consume t -e").out == "paid\n"
    shell("down")
    assert not state_dir.layout().coordination_dir.exists()


def test_data_of_a_crashed_cluster_can_be_reopened_also_after_another_start(shell: Shell) -> None:
    place = state_dir.layout()
    shell(f"{UP} -n 1")
    shell("produce demo", "paid\n")
    os.kill(state_dir.read_cluster_json(place)["pid"], signal.SIGKILL)
    state_dir.wait_released(place)
    advice = suggested(shell("status", code=3))
    assert shlex.split(advice) == ["up", "-d", "-n", "1", "--base-port", "auto", "--data", str(place.state_dir)]

    shell(f"{UP} -n 1 --wait 20ms", code=5)
    assert suggested(shell("status", code=3)) == advice
    assert list(place.state_dir.glob("previous-*")) == []

    reopen = suggested(shell(f"{UP} -n 1 -q"))
    assert shell("consume demo -e").out == ""
    shell("down")
    shell(reopen)
    assert shell("consume demo -e").out == "paid\n"

    in_use = shell(f"{reopen} --name second --json", code=4)
    assert f"{place.state_dir}/previous-1 is in use by pid" in json.loads(in_use.out)["error"]["what"]


@pytest.mark.long
def test_a_failed_first_start_leaves_no_data(shell: Shell, tmp_path: Path) -> None:
    """Partial data would prevent the next start from using different options."""
    shell(f"{UP} -n 1 --data {tmp_path}/data --topic a.b:1:1 --topic a_b:1:1", code=2)
    assert [*tmp_path.glob("data/coordination"), *tmp_path.glob("data/brokers/*/data")] == []
