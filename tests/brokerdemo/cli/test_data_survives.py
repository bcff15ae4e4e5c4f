"""Stored records survive failed starts and crashes, and error messages suggest the command that reopens the data."""

import json
import os
import shlex
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from brokerdemo.cluster import state_dir
from brokerdemo.testing.harness.zookeeper.fixture import zookeeper_server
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

    def run(line: str, stdin: str = "", code: int = 0, **variables: str) -> Ran:
        ran = cli(shlex.split(line), stdin.encode(), **variables)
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
    assert "the data has broker 2" in shell(f"{UP} -n 1 --topic t:2:1", code=2).err
    assert "the topic exists as t:2:1" in shell(f"{UP} --topic t:2:2", code=2).err
    shell("up -d")
    assert shell("consume t -e").out == "paid\n"
    shell("down --delete-data")
    assert not state_dir.layout().coordination_dir.exists()


@pytest.mark.long
def test_data_of_a_crashed_cluster_can_be_reopened_also_after_another_start(shell: Shell) -> None:
    place = state_dir.layout()
    shell(f"{UP} -n 1")
    shell("produce demo", "paid\n")
    os.kill(state_dir.read_cluster_json(place)["pid"], signal.SIGKILL)
    state_dir.wait_released(place)
    advice = suggested(shell("status", code=3))
    assert shlex.split(advice) == ["up", "-d", "--reopen", "--data", str(place.state_dir)]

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


def crash() -> None:
    place = state_dir.layout()
    os.kill(state_dir.read_cluster_json(place)["pid"], signal.SIGKILL)
    state_dir.wait_released(place)


def interrupt_foreground_up(number: signal.Signals) -> None:
    words = [sys.executable, "-m", "brokerdemo", *UP.replace(" -d", "").split(), "-n", "1", "--json"]
    with subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as up:
        assert any("data_reused" in line for line in up.stdout)
        up.send_signal(number)
        up.communicate()


def test_kept_data_survives_every_stop_until_it_is_deleted(shell: Shell) -> None:
    place = state_dir.layout()
    shell(f"{UP} -n 1")
    shell("produce demo", "paid\n")
    shell("down --keep-data")
    interrupt_foreground_up(signal.SIGINT)
    shell("up -d --reopen")
    crash()
    shell(f"{UP} -n 1")
    os.kill(state_dir.read_cluster_json(place)["pid"], signal.SIGTERM)
    state_dir.wait_released(place)
    shell(f"{UP} -n 1")
    assert "down --delete-data" in shell("down").err
    shell(f"{UP} -n 1")
    assert shell("consume demo -e").out == "paid\n"
    shell("down --force")

    shell("down --keep-data --delete-data", code=2)
    shell(f"{UP} -n 1 --name other")
    assert "has left data" in shell("down --delete-data", code=2).err
    shell("down")
    shell("down --delete-data")
    shell(f"{UP} -n 1")
    assert shell("consume demo -e").out == ""
    shell("down")
    assert [*place.state_dir.parent.glob("*/brokers/*/data"), *place.state_dir.glob("*options*")] == []


def test_the_directory_of_the_data_option_is_never_deleted_and_new_ones_are_private(shell: Shell, tmp_path) -> None:
    data = tmp_path / "data"
    data.mkdir()
    data.chmod(0o755)
    shell(f"{UP} -n 1 --data {data}")
    shell("produce demo", "paid\n")
    shell("down --delete-data", code=2)
    shell("down --all --delete-data -y")
    assert any(b"paid" in log.read_bytes() for log in data.rglob("*.log"))
    made = [data / "brokers", *(path for path in (data / "brokers").rglob("*") if path.is_dir())]
    assert ({path.stat().st_mode & 0o777 for path in made}, data.stat().st_mode & 0o777) == ({0o700}, 0o755)


def test_a_crashed_cluster_is_reopened_as_it_was(shell: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    def shape() -> object:
        status = shell("status --json").json
        racks = {broker["id"]: broker["rack"] for broker in status["brokers"]}
        topics = [topic["name"] for topic in status["topics"]]
        return racks, topics, status["session_timeout_ms"], shell("config get --json").json["settings"]

    place = state_dir.layout()
    shell(f"{UP} -n 3 --racks a,b,c --tls --sasl me:hunter2 --kafka-version 4 --topic t:1:3 --set num.partitions=2")
    shell("config set cluster num.partitions=5")
    shell("remove 2")
    before = shape()
    crash()
    assert (place.state_dir / state_dir.OPTIONS_FILE).stat().st_mode & 0o777 == 0o600
    hints = [shell("status", code=3), shell(f"{UP} -n 1")]
    crash()
    hints += [
        shell(f"{UP} -n 1"),
        shell("up --reopen --print-config --data " + shlex.quote(f"{place.state_dir}/previous-1")),
    ]
    assert not any("hunter2" in hint.out + hint.err for hint in hints)
    shell("down")

    monkeypatch.setenv("BROKERDEMO_SASL", "other:password")
    shell(suggested(hints[1]))
    assert shape() == before
    client = (place.security_dir / "client.properties").read_text()
    assert "security.protocol=SASL_SSL" in client
    assert "sasl.password=hunter2" in client


@pytest.mark.long
def test_a_plain_start_and_a_reset_keep_the_options_of_kept_data(shell: Shell) -> None:
    shell(f"{UP} -n 1 --sasl me:hunter2 --topic t:1 --set num.partitions=2")
    shell("down --keep-data")
    file = state_dir.layout().state_dir / state_dir.OPTIONS_FILE
    stored = file.read_text()
    assert "without its --sasl" in shell("up -d", code=2, BROKERDEMO_SASL="").err
    assert "the topic exists as t:1:1" in shell("up -d --topic t:2", code=2).err
    again = shell("up -d")
    assert ("SASL_PLAINTEXT" in again.err, "hunter2" in again.out + again.err) == (True, False)
    shell("reset --yes")
    assert json.loads(shell("zk get /config/cluster").out)["config"] == {"num.partitions": "2"}
    assert file.read_text() == stored


@pytest.mark.long
def test_the_default_topic_is_replicated_to_a_host_that_joins(shell: Shell) -> None:
    def replicas() -> set[int]:
        shell("reset --heal-only --cluster one")  # waits for the steady state
        return {len(row["isr"]) for row in shell("topics describe demo --cluster one --json").json["partitions"]}

    with zookeeper_server() as server:
        shell(f"{UP} --name one --connect {server.hosts} --broker-ids 1")
        shell(f"{UP} --name two --connect {server.hosts} --broker-ids 2")
        assert replicas() == {2}
        shell("reset --yes --cluster one")
        assert replicas() == {2}
        shell("down --all -y --force")


@pytest.mark.parametrize(("content", "code"), [(None, 3), ("{", 2), ('{"tls": 1}', 2), ('{"future": "x"}', 2)])
def test_reopen_starts_nothing_without_valid_options(content: str | None, code: int, shell: Shell, tmp_path) -> None:
    if content is not None:
        (tmp_path / state_dir.OPTIONS_FILE).write_text(content)
    assert state_dir.OPTIONS_FILE in shell(f"up -d --reopen --data {tmp_path}", code=code).err
    assert state_dir.running() == []
