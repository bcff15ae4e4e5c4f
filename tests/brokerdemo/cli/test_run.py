"""`run`, `reset` and `watch`, used as a test suite in another language would use them."""

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer

from brokerdemo.cluster import state_dir
from coordination.testing.apache import free_ports
from tests.brokerdemo.cli.conftest import Cli, Ran, environ_of, stop_all_clusters
from tests.brokerdemo.cli.terminal import Terminal

RUN = [sys.executable, "-m", "brokerdemo", "run", "--session-timeout", "8s"]

SUITE = """
brokerdemo status > /dev/null
echo "$BROKERDEMO_CLUSTER $KAFKA_BOOTSTRAP_SERVERS $ZOOKEEPER_CONNECT"
read code
exit $code
"""
"""A placeholder test suite: prints its environment, then waits for the test to send it an exit code on stdin."""


@pytest.fixture(autouse=True)
def project(home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", os.defpath)  # as if the virtual environment were not activated
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def other_address() -> Iterator[str]:
    """An address that stands for another cluster. It refuses connections."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{bound.getsockname()[1]}"


def start_suite(*options: str, script: str = SUITE) -> subprocess.Popen[str]:
    pipe = subprocess.PIPE
    return subprocess.Popen([*RUN, *options, "sh", "-ec", script], stdin=pipe, stdout=pipe, stderr=pipe, text=True)


def write_order(bootstrap: str) -> None:
    producer = Producer({"bootstrap.servers": bootstrap, "log_level": 0})
    producer.produce("orders", b"order-1")
    assert producer.flush(60) == 0


def commit_order(bootstrap: str) -> None:
    settings = {"group.id": "shop", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    consumer = Consumer({"bootstrap.servers": bootstrap, "log_level": 0, **settings})
    consumer.subscribe(["orders"])
    assert consumer.poll(60).value() == b"order-1"
    consumer.commit(asynchronous=False)
    consumer.close()


@pytest.mark.processes
def test_a_suite_gets_verdicts_isolation_and_a_report(cli: Cli, other_address: str) -> None:
    def brokerdemo(line: str, code: int = 0) -> Ran:
        ran = cli(line, BROKERDEMO_CLUSTER=name)
        assert ran.code == code, ran.err
        return ran

    for_up_only = f'name = "shared"\nbase-port = 1\ndata = "shared-data"\nconnect = "{other_address}"\n'
    Path("brokerdemo.toml").write_text(for_up_only)
    with start_suite("-n", "3", "--topic", "orders:1:3", "--") as suite:
        name, bootstrap, zookeeper = suite.stdout.readline().split()

        brokerdemo("watch begin")
        brokerdemo("kill leader:orders/0")
        write_order(bootstrap)
        passed = brokerdemo("watch end --json").json
        assert (passed["verdict"], passed["lost"]) == ("passed", 0)
        brokerdemo("watch end", 3)

        brokerdemo("topics create extra --rf 2")
        brokerdemo("config set cluster reassign.delay.ms=600000")
        brokerdemo("watch begin --expect extra=orders")
        write_order(bootstrap)
        commit_order(bootstrap)
        failed = brokerdemo("watch end --json", 10).json
        assert (failed["verdict"], failed["lost"]) == ("failed", 1)

        brokerdemo("reset")
        status = brokerdemo("status --check --json").json
        assert (status["bootstrap"], status["coordination"]["connect"]) == (bootstrap, zookeeper)
        assert [topic["name"] for topic in status["topics"] + status["internal_topics"]] == ["orders"]
        assert brokerdemo("consume orders --exit").out == ""
        assert brokerdemo("config get cluster --json").json["config"] == {}
        brokerdemo("watch begin")
        brokerdemo("watch end", 11)

        _, err = suite.communicate("42\n")
    assert suite.returncode == 42, err

    (report,) = Path("brokers-report").glob("*/brokers.txt")
    for text in (err.partition("sh ended with exit code 42")[2], report.read_text()):
        assert "SIGKILL -> broker" in text
        assert "failed: 1 written" in text
    assert report.with_name("report.html").exists()
    assert (state_dir.known(), Path("shared-data").exists()) == ([], False)


@pytest.mark.long
@pytest.mark.parametrize(
    ("victim", "number", "code"),
    [("run", signal.SIGTERM, 7), ("run", signal.SIGKILL, -9), ("runner", signal.SIGKILL, 128 + 9)],
)
def test_no_process_is_left_after_a_signal(victim: str, number: int, code: int) -> None:
    script = "trap 'exit 7' TERM; sleep 600 & brokerdemo ps > /dev/null; echo $$ $BROKERDEMO_CLUSTER; wait"
    with subprocess.Popen(
        [*RUN, "-n", "1", "--topic", "none", "--", "sh", "-c", script], stdout=subprocess.PIPE, text=True
    ) as run:
        runner, name = run.stdout.readline().split()
        place = state_dir.layout(name)
        assert state_dir.is_running(place)
        os.kill(run.pid if victim == "run" else int(runner), number)
        assert run.stdout.read() == ""  # EOF comes only when all writers have exited, including `sleep`
    assert run.returncode == code
    state_dir.wait_released(place)
    assert not place.state_dir.exists()


@pytest.mark.long
def test_a_successful_run_leaves_nothing_and_reset_spares_kept_data(cli: Cli) -> None:
    with start_suite(
        "-n", "1", "--data", "data", "--set", "KAFKA_NUM_PARTITIONS=3,TZ=UTC", script=f"sleep 600 & {SUITE}"
    ) as suite:
        assert suite.stdout.readline()
        assert cli("produce demo", b"order\n").code == 0
        refused = cli("reset")
        assert (refused.code, "reset would delete data" in refused.err) == (4, True)
        assert cli("reset --heal-only").code == 0
        assert cli("consume demo --exit").out == "order\n"
        assert cli("config get cluster num.partitions").out == "3\n"
        assert cli("config set cluster num.partitions=4").code == 0
        assert cli("reset --yes").code == 0
        assert cli("config get cluster num.partitions").out == "3\n", "`reset` restores the settings of --set"
        _, err = suite.communicate("0\n")  # returns only if `sleep` is killed, because it holds the pipes open
    assert suite.returncode == 0, err
    assert not Path("brokers-report").exists()


@pytest.mark.processes
def test_mistakes_are_reported_before_a_cluster_starts(cli: Cli) -> None:
    assert cli("run -- no-such-runner").code == 127
    kept = state_dir.layout("kept").broker_dir(1) / "data"
    kept.mkdir(parents=True)
    ran = cli("run --name kept -- true")
    assert (ran.code, kept.exists()) == (4, True), ran.err


@pytest.mark.long
def test_reset_spares_a_cluster_that_the_tests_do_not_use(cli: Cli, home: Path, other_address: str) -> None:
    def records() -> str:
        return cli("consume demo --exit").out

    try:
        assert cli("up -d -n 1 --base-port auto --load 0 --session-timeout 8s").code == 0
        port = cli("status --json").json["brokers"][0]["port"]
        assert cli("produce demo", b"mine\n").code == 0
        refused = cli("reset --yes", KAFKA_BOOTSTRAP_SERVERS=other_address)
        assert (refused.code, "does not name the cluster" in refused.err) == (4, True), refused.err
        assert cli("reset --heal-only", KAFKA_BOOTSTRAP_SERVERS=other_address).code == 0
        assert cli("reset --heal-only --cluster default", KAFKA_BOOTSTRAP_SERVERS=other_address).code == 0

        by_hand = Terminal(["reset"], environ_of(home))
        by_hand.until('of the cluster "default"? [y/N]')
        by_hand.type(b"\n")
        assert (by_hand.exit_code(), records()) == (130, "mine\n")

        with pytest.MonkeyPatch.context() as patch:  # as in the script that started the cluster, run on a terminal
            patch.setattr("brokerdemo.cli.shared_options.confirm", lambda *_: pytest.fail("reset asked"))
            assert (cli("reset").code, records()) == (0, "")
        assert cli("reset --yes", KAFKA_BOOTSTRAP_SERVERS=f"PLAINTEXT://localhost:{port}").code == 0
        assert cli("reset --yes --cluster default", KAFKA_BOOTSTRAP_SERVERS=other_address).code == 0
    finally:
        stop_all_clusters()


ASK_FOR_MODE = """
import os, socket, sys
addresses = os.environ["ZOOKEEPER_CONNECT"].split(",")
with socket.create_connection(("127.0.0.1", addresses[0].rpartition(":")[2])) as server:
    server.sendall(b"srvr")
    print(addresses, server.makefile().read(), "KAFKA_BOOTSTRAP_SERVERS" in os.environ)
sys.exit(7)
"""


@pytest.mark.processes
@pytest.mark.parametrize("servers", [1, pytest.param(3, marks=pytest.mark.long)])
def test_the_coordination_service_runs_without_brokers(servers: int) -> None:
    Path("ask.py").write_text(ASK_FOR_MODE)
    (port,) = free_ports(1)
    options = ["--base-port", str(port)] if servers == 1 else ["--coordination", str(servers)]
    done = subprocess.run([*RUN[:4], "-n", "0", *options, sys.executable, "ask.py"], capture_output=True, text=True)
    assert done.returncode == 7, done.stderr
    assert done.stdout.partition("]")[0].count("127.0.0.1:") == servers
    assert (f"127.0.0.1:{port}" in done.stdout) == (servers == 1)
    assert ("Mode: standalone" in done.stdout) == (servers == 1)
    assert done.stdout.endswith("False\n")


@pytest.mark.long
@pytest.mark.processes
def test_the_command_coordination_finds_the_server_of_a_run() -> None:
    done = subprocess.run([*RUN[:4], "-n", "0", "coordination", "4lw", "ruok"], capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (0, "imok\n"), done.stderr


@pytest.mark.processes
@pytest.mark.parametrize("options", ["--topic orders", "--like-kafka", "--base-port 2181 --coordination 3"])
def test_an_option_that_needs_brokers_is_rejected_without_them(options: str, cli: Cli) -> None:
    ran = cli(f"run -n 0 {options} -- true")
    assert ran.code == 2
    assert options.split()[0] in ran.err


def test_the_help_shows_the_defaults_of_run(cli: Cli) -> None:
    text = " ".join(cli("run --help").out.split())
    assert "free ports (default: auto)" in text
    assert "0 disables them (default: 0)" in text
    assert "(default: default)" not in text


SHARE_CONSUMER = """
import contextlib, os, sys
from confluent_kafka import KafkaException, ShareConsumer

consumer = ShareConsumer({"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"], "group.id": "workers"})
consumer.subscribe(["jobs"])
with contextlib.suppress(KafkaException):
    consumer.poll(60)
os._exit(int(sys.argv[1]))
"""


@pytest.mark.processes
@pytest.mark.parametrize(
    ("code", "options", "expected"),
    [
        (0, [], 10),
        pytest.param(1, [], 1, marks=pytest.mark.long),
        pytest.param(0, ["--accept", "rejected"], 0, marks=pytest.mark.long),
    ],
)
def test_run_fails_a_share_consumer_that_has_ignored_its_error(code: int, options: list[str], expected: int) -> None:
    command = [*RUN, "-n", "1", *options, "--", sys.executable, "-c", SHARE_CONSUMER, str(code)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100)
    assert done.returncode == expected
    text = " ".join((done.stdout + done.stderr).split())
    assert text.count("share group workers, but share groups are not supported") == (1 if expected else 0)
