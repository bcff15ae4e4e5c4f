"""What the options of the commands do to a real cluster: to its records, offsets, replicas and data directories."""

import json
import shlex
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.testing.harness.control.fresh_cluster import fresh_cluster
from tests.brokerdemo.cli.conftest import Cli, Ran, stop_all_clusters

pytestmark = pytest.mark.processes

Shell = Callable[..., Ran]


@pytest.fixture(scope="module")
def home(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    home = tmp_path_factory.mktemp("home")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("BROKERDEMO_HOME", str(home))
        yield home
        stop_all_clusters()


@pytest.fixture(scope="module")
def shared(home: Path) -> Iterator[str]:
    """The name of a cluster with the brokers 1 and 2. Each test has its own topics."""
    with fresh_cluster(UpOptions(name="shared", brokers=2, topics=(), base_port=0, session_timeout_ms=20_000)) as name:
        yield name


def shell_of(cli: Cli, cluster: str) -> Shell:
    def run(line: str, stdin: str = "", code: int = 0) -> Ran:
        ran = cli(shlex.split(line), stdin.encode(), BROKERDEMO_CLUSTER=cluster)
        assert ran.code == code, ran.err
        return ran

    return run


@pytest.fixture
def shell(cli: Cli, shared: str) -> Shell:
    """A function that runs a command line on the shared cluster, and checks its exit code."""
    return shell_of(cli, shared)


def partitions(shell: Shell, topic: str) -> list[dict[str, Any]]:
    return shell(f"topics describe {topic} --json").json["partitions"]


def move(shell: Shell, directory: Path, topic: str, *replicas: list[int]) -> None:
    plan = [{"topic": topic, "partition": number, "replicas": brokers} for number, brokers in enumerate(replicas)]
    (directory / "plan.json").write_text(json.dumps({"partitions": plan}))
    shell(f"reassign apply {directory}/plan.json")


# --- records and offsets


def test_produce_spreads_a_long_input_and_keeps_a_short_one_in_order(shell: Shell) -> None:
    shell("topics create spread -p 3 -r 1")
    shell("produce spread", "x\n" * 600)
    assert Counter(shell("consume spread -e -f %p").out) == {"0": 200, "1": 200, "2": 200}
    shell("produce spread", "a\nb\nc\nd\n")
    assert "abcd" in shell("consume spread -e -f %s").out


def test_produce_names_an_oversized_line_and_the_limit_and_writes_the_earlier_lines(shell: Shell) -> None:
    shell("topics create small -p 3 -r 1 -c max.message.bytes=500")
    ran = shell("produce small", "x\n" * 249 + "y" * 600 + "\nz\n", code=2)
    assert "stdin:250: " in ran.err
    assert "max.message.bytes of the topic, 500" in ran.err
    assert shell("consume small -e -f %s").out == "x" * 249


def test_surprising_topics_and_bytes_are_reported_once(shell: Shell, cli: Cli, shared: str) -> None:
    assert "topic dmeo did not exist, and was created" in shell("produce dmeo", "a\n").err
    assert shell("produce dmeo --json", "a\r\n").err == ""
    assert "only LF ends a record" in shell("produce dmeo", "a\rb\r").err
    assert shell("consume dmeo -e --json").err == ""
    assert cli("produce dmeo", b"\x80\n\x81\n", BROKERDEMO_CLUSTER=shared).code == 0
    assert shell("consume dmeo -e --json").err.count("not UTF-8") == 1


def test_produce_and_consume_options(shell: Shell) -> None:
    shell("topics create lines -p 3 -r 1")
    for partition, values in enumerate(["a\nb\nc\nd\n", "e\n", "f\n"]):
        shell(f"produce lines --partition {partition}", values)
    for options, values in {
        "--partition 1": "e",
        "--partition 2": "f",
        "-p 0": "abcd",
        "-p 0 --count 2": "ab",
        "-p 0 --from 1": "bcd",
        "-p 0 --from -1": "d",
        "-p 0 --from 1h": "abcd",
        "--from end": "",
        "--from 2100-01-01T00:00": "",
    }.items():
        assert shell(f"consume lines --exit --format %s {options}").out == values, options

    shell("produce lines -p 1 --key k --header h=1 --header i=2", "g\n")
    shell("produce lines -p 1 --key-delimiter : --null", "k:\n")
    shell("produce lines -p 1 --key-delimiter :", "k:\n")
    assert shell("consume lines -e -p 1 --from 1 -f '%k %S %h;'").out == "k 1 h=1,i=2;k -1 ;k 0 ;"


def test_reset_offsets_moves_only_the_chosen_topic_and_describe_shows_the_lag(shell: Shell) -> None:
    def offsets_and_lags() -> list[tuple[int, int]]:
        return [
            (partition["offset"], partition["lag"])
            for partition in shell("groups describe shop --json").json["partitions"]
        ]

    for topic in ("orders", "payments"):
        shell(f"topics create {topic} -p 1 -r 1")
        shell(f"produce {topic}", "a\nb\nc\n")
        shell(f"groups reset-offsets shop --to end --topic {topic}")
    for options, expected in {
        "--to 1 --topic orders": [(1, 2), (3, 0)],
        "--to beginning": [(0, 3), (0, 3)],
        "--to 99": [(3, 0), (3, 0)],
        "--to 1h --topic payments": [(3, 0), (0, 3)],
        "--to -1": [(2, 1), (2, 1)],
    }.items():
        shell(f"groups reset-offsets shop {options}")
        assert offsets_and_lags() == expected, options
    assert shell("consume orders --group shop --exit").out == "c\n"
    assert offsets_and_lags() == [(3, 0), (2, 1)]


# --- replicas


def test_elect_and_rebalance_move_leaders_and_replicas(shell: Shell, tmp_path: Path) -> None:
    shell("config set cluster auto.leader.rebalance.enable=false")  # or it would elect once the brokers are 10 s old
    shell("topics create mirrored -p 2 -r 2")
    leaders = [partition["leader"] for partition in partitions(shell, "mirrored")]
    move(shell, tmp_path, "mirrored", *([3 - leader, leader] for leader in leaders))
    assert shell("elect mirrored/0 --json").json["partitions"] == ["mirrored/0"]
    assert partitions(shell, "mirrored")[0]["leader"] == 3 - leaders[0]
    shell("config unset cluster auto.leader.rebalance.enable")

    shell("topics create lopsided -p 8 -r 1")
    move(shell, tmp_path, "lopsided", *[[1]] * 8)
    shell("topics rebalance")
    assert {partition["leader"] for partition in partitions(shell, "lopsided")} == {1, 2}


# --- data


def test_data_is_deleted_only_on_request(home: Path, cli: Cli) -> None:
    up = "up -d -n 2 --name own --topic t:1:2 --base-port auto --load 0 --session-timeout 20s"
    shell, place = shell_of(cli, "own"), state_dir.layout("own")
    owner = place.broker_dir(2) / "data" / "owner"  # a new data directory gets a new id
    shell(up)
    shell("produce t", "paid\n")
    shell("kill 1")
    shell("reset --heal-only")
    shell("status --check")
    for line, is_kept in {
        "kill 2": True,
        "restart 2": True,
        "restart 2 --clean": False,
        "kill 2 --lose-disk": False,
    }.items():
        earlier = owner.read_text()
        shell(line)
        shell("restart dead")
        assert (owner.read_text() == earlier) == is_kept, line

    shell("down --keep-data")
    shell(up)
    assert shell("consume t --exit").out == "paid\n"
    shell("remove 2")
    assert not owner.parent.exists()
    shell("down --delete-data")
    assert [*place.state_dir.glob("coordination"), *place.state_dir.glob("brokers/*/data")] == []


def test_down_keeps_the_directory_of_the_data_option(home: Path, cli: Cli, tmp_path: Path) -> None:
    shell = shell_of(cli, "kept")
    shell(f"up -d -n 1 --name kept --topic t:1:1 --base-port auto --load 0 --data {tmp_path}")
    shell("produce t", "paid\n")
    shell("reset", code=4)
    shell("down")
    assert any(b"paid" in segment.read_bytes() for segment in tmp_path.glob("brokers/1/data/t-0/*.log"))
    assert list(tmp_path.glob("coordination/**/log.*"))


def test_a_last_leader_without_its_disk_is_announced_and_its_restart_reports_the_loss(cli: Cli) -> None:
    options = UpOptions(name="kafkas", brokers=3, topics=(), base_port=0, like_kafka=True, certificates=True)
    with fresh_cluster(options) as name:
        shell = shell_of(cli, name)
        shell("topics create orders -p 1 -r 2")
        shell("produce orders", "a\nb\nc\n")
        leader, follower = partitions(shell, "orders")[0]["replicas"]
        shell(f"kill {follower}")
        shell(f"kill {leader} --lose-disk --no-wait")
        assert f"broker {leader} has lost its disk" in shell(f"restart {follower}", code=5).err
        warning = f"the unclean election of broker {leader} gave up records: orders/0 offsets 0 to 2"
        assert warning in shell(f"restart {leader}").err
