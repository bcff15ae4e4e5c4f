"""Every command ends while the coordination service is silent, and none gives up on a silence that ends by itself."""

import json
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from brokerdemo.cli import COMMANDS
from tests.brokerdemo.cli.conftest import Cli, environ_of, stop_all_clusters

PLAN = json.dumps({"version": 1, "partitions": [{"topic": "demo", "partition": 0, "replicas": [1, 2, 3]}]})
ENDS_WITHIN_S = 45

READING = {
    "status": 0,
    "status --check": 6,
    "ps": 0,
    "events": 0,
    "timeline": 0,
    "logs": 0,
    "version": 0,
    "doctor": 0,
    "zk ls /": 5,
    "config get": 6,
    "topics list": 6,
    "topics describe demo": 6,
    "groups list": 3,
    "groups describe g": 3,
    "reassign plan": 3,
    "reassign status": 3,
    "consume demo --exit": 3,
}
REFUSED = {
    "config set cluster log.level=debug --within 2s": 6,
    "config unset cluster log.level": 6,
    "topics create x": 6,
    "topics alter demo -p 9 --within 2s": 5,
    "topics delete demo -y": 6,
    "topics rebalance": 6,
    "add": 6,
    "remove 3 --drain": 6,
    "reassign apply - --within 1s": 5,
    "reassign cancel --within 1s": 5,
    "elect --within 2s": 5,
    "groups reset-offsets g --to end": 3,
    "produce demo": 3,
}
IN_ORDER = {
    "cut 1 2": 0,
    "slow 1 10ms": 0,
    "disk 2 slow 10ms": 0,
    "on Produce#3:after:drop": 0,
    "heal": 0,
    "pause 3": 5,
    "resume 3": 5,
    "kill 3": 5,
    "restart 3": 5,
    "reset -y": 0,
    "down": 0,
}
"""These change the processes, so they run one at a time. Like the tables above, it maps a command to its exit code."""
OTHERS = {"up", "run", "scenario", "explore", "certify", "exercise", "dashboard", "watch"}
"""The commands that start a cluster of their own, or run until they are stopped."""


@pytest.fixture(autouse=True)
def no_cluster_is_left(home: Path) -> Iterator[None]:
    yield
    stop_all_clusters()


def test_every_command_is_in_a_table() -> None:
    assert {line.split()[0] for line in READING | REFUSED | IN_ORDER} | OTHERS == COMMANDS.keys()


@pytest.mark.long
@pytest.mark.timeout(400)
@pytest.mark.parametrize(("servers", "paused"), [(1, "coordination"), (3, "coordination:1,coordination:2")])
def test_every_command_ends(servers: int, paused: str, cli: Cli, home: Path) -> None:
    def exit_code(line: str) -> int:
        words = [sys.executable, "-m", "brokerdemo", *line.split()]
        return subprocess.run(
            words, input=PLAN.encode(), capture_output=True, env=environ_of(home), timeout=ENDS_WITHIN_S, check=False
        ).returncode

    assert cli(f"up -d -n 3 --load 0 --base-port auto --coordination {servers}").code == 0
    assert cli(f"pause {paused} --no-wait").code == 0
    while not all(broker.get("fenced") for broker in cli("status --json").json["brokers"]):
        pass  # each `status` waits a second for the service
    with ThreadPoolExecutor(4) as pool:
        codes = dict(zip(READING | REFUSED, pool.map(exit_code, READING | REFUSED), strict=True))
    assert codes | {line: exit_code(line) for line in IN_ORDER} == READING | REFUSED | IN_ORDER


@pytest.mark.long
@pytest.mark.processes
def test_a_command_waits_for_a_pause_only_if_it_has_a_timer(cli: Cli) -> None:
    assert cli("up -d -n 1 --load 0 --base-port auto --session-timeout 20s").code == 0
    assert cli("pause coordination --for 2s --no-wait").code == 0
    assert cli("topics create orders -r 1").code == 0
    assert cli("pause coordination --no-wait").code == 0
    refused = cli("config get")
    assert (refused.code, "brokerdemo resume coordination" in refused.err) == (6, True)


@pytest.mark.long
def test_a_broker_that_is_removed_during_the_silence_is_not_shown_as_live(cli: Cli) -> None:
    assert cli("up -d -n 2 --load 0 --base-port auto --session-timeout 20s").code == 0
    assert [cli(line).code for line in ("status", "pause coordination --no-wait", "remove 2")] == [0, 0, 6]
    assert cli("remove 2 --lose-data").code == 0
    status = cli("status --json").json
    assert [broker["id"] for broker in status["brokers"]] == [1]
    assert 2 not in [partition["leader"] for partition in status["topics"][0]["partitions"]]


@pytest.mark.processes
def test_pause_coordination_says_that_no_partition_takes_writes(cli: Cli) -> None:
    assert cli("up -d -n 1 --load 0 --base-port auto --topic demo:2:1").code == 0
    paused = cli("pause coordination")
    assert paused.code == 5
    assert "no partition of yours takes writes" in paused.out
    assert "DETECTED" not in paused.err


@pytest.mark.long
def test_a_reassignment_waits_for_a_broker_whose_pause_has_a_timer(cli: Cli, tmp_path: Path) -> None:
    assert cli("up -d -n 3 --load 0 --base-port auto --topic demo:1:2").code == 0
    (spare,) = {1, 2, 3} - set(cli("status --json").json["topics"][0]["partitions"][0]["replicas"])
    (tmp_path / "plan.json").write_text(PLAN)
    assert cli(f"pause {spare} --for 7s").code == 0
    assert cli(f"reassign apply {tmp_path / 'plan.json'}").code == 0


@pytest.mark.long
def test_a_restart_waits_for_the_successor_of_a_leader_that_is_cut_off(cli: Cli) -> None:
    assert cli("up -d -n 3 --load 0 --base-port auto --session-timeout 6s").code == 0
    assert [cli(line).code for line in ("kill 3", "cut 1", "restart 3")] == [0, 0, 0]
