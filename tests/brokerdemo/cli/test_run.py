"""`run`, `reset` and `watch`, driven by shell scripts as a test runner in another language would drive them."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from brokerdemo.cluster import state_dir

RUN = [sys.executable, "-m", "brokerdemo", "run", "--session-timeout", "8s"]

WRITE = """
import os, sys
from confluent_kafka import Consumer, Producer

settings = {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"], "log_level": 0}
producer = Producer(settings)
producer.produce("orders", b"order-1")
assert producer.flush(60) == 0
if "commit" in sys.argv:
    consumer = Consumer({**settings, "group.id": "shop", "auto.offset.reset": "earliest", "enable.auto.commit": False})
    consumer.subscribe(["orders"])
    assert consumer.poll(60).value() == b"order-1"
    consumer.commit(asynchronous=False)
    consumer.close()
"""

SUITE = """
exits() { expected=$1; shift; code=0; "$@" || code=$?; test $code = $expected; }
echo "stdin: $(cat)"

brokerdemo watch begin
brokerdemo kill leader:orders/0
"$PYTHON" write.py
brokerdemo watch end --json > passed.json
exits 3 brokerdemo watch end

brokerdemo topics create extra --rf 2
brokerdemo config set cluster reassign.delay.ms=600000
brokerdemo watch begin --expect extra=orders
"$PYTHON" write.py commit
exits 10 brokerdemo watch end --json > failed.json

brokerdemo reset
brokerdemo status --check --json > status.json
test -z "$(brokerdemo consume orders --exit)"
brokerdemo config get cluster --json > config.json
brokerdemo watch begin
exits 11 brokerdemo watch end
echo "$KAFKA_BOOTSTRAP_SERVERS $ZOOKEEPER_CONNECT" > addresses
exit 42
"""


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "home"))
    monkeypatch.setenv("PATH", os.defpath)  # as if the virtual environment were not activated
    monkeypatch.setenv("PYTHON", sys.executable)
    monkeypatch.chdir(tmp_path)


def read(name: str):
    return json.loads(Path(name).read_text())


def test_a_suite_gets_verdicts_isolation_and_a_report() -> None:
    Path("write.py").write_text(WRITE)
    Path("brokerdemo.toml").write_text('name = "shared"\nbase-port = 1\ndata = "shared-data"\n')  # for `up` only
    command = [*RUN, "-n", "3", "--topic", "orders:1:3", "--", "sh", "-euxc", SUITE]
    done = subprocess.run(command, input="typed", capture_output=True, text=True)
    assert done.returncode == 42, done.stderr
    assert done.stdout.startswith("stdin: typed\n")

    assert [(one["verdict"], one["lost"]) for one in map(read, ("passed.json", "failed.json"))] == [
        ("passed", 0),
        ("failed", 1),
    ]
    status = read("status.json")
    assert Path("addresses").read_text().split() == [status["bootstrap"], status["coordination"]["connect"]]
    assert [topic["name"] for topic in status["topics"] + status["internal_topics"]] == ["orders"]
    assert read("config.json")["config"] == {}

    (report,) = Path("brokers-report").glob("*/brokers.txt")
    for text in (done.stderr.partition("sh ended with exit code 42")[2], report.read_text()):
        assert "SIGKILL -> broker" in text
        assert "failed: 1 written" in text
    assert report.with_name("report.html").exists()
    assert (state_dir.known(), Path("shared-data").exists()) == ([], False)


@pytest.mark.parametrize(
    ("victim", "number", "code"),
    [("run", signal.SIGTERM, 7), ("run", signal.SIGKILL, -9), ("runner", signal.SIGKILL, 128 + 9)],
)
def test_no_process_is_left_after_a_signal(victim: str, number: int, code: int) -> None:
    script = "trap 'exit 7' TERM; sleep 600 & brokerdemo ps > /dev/null; echo $$ $BROKERDEMO_CLUSTER; wait"
    with subprocess.Popen([*RUN, "-n", "1", "--", "sh", "-c", script], stdout=subprocess.PIPE, text=True) as run:
        runner, name = run.stdout.readline().split()
        place = state_dir.layout(name)
        assert state_dir.is_running(place)
        os.kill(run.pid if victim == "run" else int(runner), number)
        assert run.stdout.read() == ""  # the pipe ends with its last writer, which includes `sleep`
    assert run.returncode == code
    state_dir.wait_released(place)
    assert not place.state_dir.exists()


def test_a_successful_run_leaves_nothing_and_reset_spares_kept_data() -> None:
    script = """
        sleep 600 &
        echo order | brokerdemo produce demo
        brokerdemo reset && exit 1
        brokerdemo reset --heal-only
        brokerdemo consume demo --exit
    """
    done = subprocess.run([*RUN, "-n", "1", "--data", "data", "sh", "-ec", script], capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (0, "order\n"), done.stderr
    assert "reset would delete data" in done.stderr
    assert not Path("brokers-report").exists()


def test_mistakes_are_reported_before_a_cluster_starts() -> None:
    assert subprocess.run([*RUN, "--", "no-such-runner"], capture_output=True).returncode == 127
    kept = state_dir.layout("kept").broker_dir(1) / "data"
    kept.mkdir(parents=True)
    done = subprocess.run([*RUN, "--name", "kept", "--", "true"], capture_output=True, text=True)
    assert (done.returncode, kept.exists()) == (4, True), done.stderr
