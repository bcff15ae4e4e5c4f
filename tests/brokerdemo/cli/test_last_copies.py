"""`remove`, `restart dead`, `broker` and the suggested commands delete nothing that the user has not named."""

import json
import shlex
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.control_socket.client import ControlClient
from brokerdemo.common.errors import ClusterError
from tests.brokerdemo.cli.conftest import Cli, Ran, stop_all_clusters

pytestmark = pytest.mark.processes

UP = "up -d --base-port auto --load 0 --session-timeout 20s"
# Below the minimum, a new leader cannot advance its high watermark to the records that it has.
COMMIT_ALONE = "config set cluster min.insync.replicas=1"
Shell = Callable[..., Ran]


@pytest.fixture
def shell(home: Path, cli: Cli) -> Iterator[Shell]:
    """Run a command line and check its exit code."""

    def run(line: str, stdin: str = "", code: int = 0) -> Ran:
        ran = cli(shlex.split(line), stdin.encode(), COLUMNS="200")
        assert ran.code == code, ran.err
        return ran

    yield run
    stop_all_clusters()


def replicas(shell: Shell, topic: str) -> list[int]:
    return shell(f"topics describe {topic} --json").json["partitions"][0]["replicas"]


def test_remove_moves_the_last_copies_of_several_brokers_and_warns_of_blocked_writes(shell: Shell) -> None:
    shell(f"{UP} -n 3 --topic solo:3:1 --topic pair:3:2 --topic wide:1:3")
    for topic, partition in [(topic, partition) for topic in ("solo", "pair") for partition in range(3)]:
        shell(f"produce {topic} -p {partition}", f"{partition}\n")
    warning = shell("remove 1,2").err
    assert "removing brokers 1,2 will block writes with acks=all to" in warning
    assert "wide/0" in warning
    shell(COMMIT_ALONE)
    for topic in ("solo", "pair"):
        assert sorted(shell(f"consume {topic} --exit").out.split()) == ["0", "1", "2"]


@pytest.mark.parametrize(
    ("fault", "repair"), [("kill", "restart"), pytest.param("pause", "resume", marks=pytest.mark.long)]
)
def test_remove_refuses_a_last_copy_that_cannot_be_read(fault: str, repair: str, shell: Shell) -> None:
    shell(f"{UP} -n 3 --topic solo:1:1")
    shell("produce solo", "paid\n")
    (holder,) = replicas(shell, "solo")
    shell(f"{fault} {holder} --no-wait")
    assert f"brokerdemo {repair} {holder}" in shell(f"remove {holder}", code=4).err
    shell(f"{repair} {holder}")
    assert shell("consume solo --exit").out == "paid\n"
    assert "solo/0 offsets 0 to 0" in shell(f"remove {holder} --lose-data").err


@pytest.mark.long
def test_two_removals_at_once_leave_one_copy(shell: Shell) -> None:
    shell(f"{UP} -n 3 --topic pair:1:2")
    shell("produce pair", "paid\n")
    client = ControlClient.find("default")
    with ThreadPoolExecutor() as pool:
        removals = [pool.submit(client.call, verbs.remove(targets=broker)) for broker in replicas(shell, "pair")]
    assert all(isinstance(removal.exception(), ClusterError | None) for removal in removals)
    shell("restart dead")
    shell(COMMIT_ALONE)
    assert shell("consume pair --exit").out == "paid\n"


@pytest.mark.long
@pytest.mark.parametrize(("line", "code"), [("restart dead --clean", 0), ("remove dead", 4)])
def test_the_target_dead_spares_a_broker_that_another_command_starts(line: str, code: int, shell: Shell) -> None:
    shell(f"{UP} -n 2 --topic t:1:2")
    client, is_stopped = ControlClient.find("default"), threading.Event()
    with ThreadPoolExecutor() as pool:
        first = pool.submit(client.call, verbs.restart(targets=2, down_for_ms=3000), lambda _step: is_stopped.set())
        assert is_stopped.wait(20)
        shell(line, code=code)
    assert shell("status --json").json["brokers"][1]["pid"] == first.result()["restarted"][0]["pid"]


@pytest.mark.parametrize("is_back", [False, pytest.param(True, marks=pytest.mark.long)])
def test_no_hint_elects_a_last_leader_without_its_disk(is_back: bool, shell: Shell, cli: Cli) -> None:
    shell("up -d --base-port auto --load 0 -n 2 --like-kafka --certificates --topic t:1:2 --set min.insync.replicas=2")
    shell("produce t", "paid\n")
    leader, follower = replicas(shell, "t")
    shell(f"kill {follower}")
    said = [
        shell(f"kill {leader} --lose-disk", code=5),
        shell("heal"),
        shell("timeline"),
        shell(f"kill {leader}", code=4),
    ]
    if is_back:
        assert "elect --unclean" not in shell(f"restart {leader}").err
    status = shell("status")
    hints = "\n".join(ran.out + ran.err for ran in [*said, status])
    assert not any(f"restart {target}" in hints for target in (leader, "1,2", "2,1", "dead")), hints

    (line,) = (line for line in status.lines if line.startswith("  next: "))
    for command in line.split("brokerdemo ")[1:]:
        cli(command.strip())
    shell("elect --unclean t")
    shell(f"restart {leader}")
    assert shell("consume t --exit").out == "paid\n"


@contextmanager
def broker_by_itself(connect: str) -> Iterator[None]:
    """Run `brokerdemo broker` with the id 7, and stop it with SIGTERM."""
    command = [sys.executable, "-m", "brokerdemo", "broker", "--id", "7", "--connect", connect]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert any("registered" in line for line in process.stderr)
            yield
        finally:
            process.terminate()
            process.communicate()


@pytest.mark.long
def test_a_broker_that_runs_by_itself_keeps_its_records(shell: Shell) -> None:
    connect = json.loads(shell(f"{UP} -n 1 --topic none --json").lines[-1])["connect"]
    with broker_by_itself(connect):
        shell("topics create solo --partitions 2 --rf 1")
        partition = 0 if replicas(shell, "solo") == [7] else 1
        shell(f"produce solo -p {partition}", "paid\n")
    with broker_by_itself(connect):
        assert shell("consume solo --exit").out == "paid\n"


@pytest.mark.long_except(1)
@pytest.mark.parametrize("line", ["remove 2", "restart 2 --clean", "kill 2 --lose-disk"])
def test_deleting_a_brokers_data_leaves_a_users_files(line: str, shell: Shell, tmp_path: Path) -> None:
    shell(f"{UP} -n 2 --topic t:1:2 --data {tmp_path}/d")
    shell("produce t", "paid\n")
    data = tmp_path / "d/brokers/2/data"
    notes = {data / "notes.txt", data / "t-0/notes.txt"}
    for note in notes:
        note.write_text("mine")
    shell(line)
    files = {path for path in data.rglob("*") if path.is_file()}
    assert notes <= files if "restart" in line else notes == files
    shell("down")
    assert "broker 2" not in shell(f"up -d --reopen --data {tmp_path}/d").err.partition("warning")[2]


def test_the_hint_for_kept_data_starts_it_with_its_login(shell: Shell) -> None:
    shell(f"{UP} -n 1 --topic t:1:1 --sasl ann:swordfish")
    shell("down --keep-data")
    hint = shell("status", code=3).err.partition("try: brokerdemo ")[2]
    assert "SASL_PLAINTEXT" in shell(hint).err


def test_a_report_does_not_replace_the_scenario_that_follows_its_option(shell: Shell, tmp_path: Path) -> None:
    (tmp_path / "mine.py").write_text("import trio\n")
    assert "is not a report" in shell(f"scenario run --junit {tmp_path}/mine.py kill_master", code=2).err
    assert (tmp_path / "mine.py").read_text() == "import trio\n"


@pytest.mark.long
def test_a_scenario_may_destroy_the_records_of_its_own_earlier_run(shell: Shell, tmp_path: Path) -> None:
    shell(f"{UP} -n 3 --topic demo:1:3")
    (tmp_path / "mine.py").write_text(
        "from brokerdemo.scenario import scenario\n"
        "@scenario(brokers=3, load='20/s', repeat=2)\n"
        "async def mine(cluster):\n"
        "    await cluster.restart(2, clean=True)\n"
    )
    shell(f"scenario run {tmp_path}/mine.py --on default --out {tmp_path}/out")
