"""A failed test gets cluster diagnostics in pytest's report and in a report directory."""

import re
from pathlib import Path

import pytest

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket.client import ControlClient
from tests.brokerdemo.scenario.pytest_in_project import PLAIN, run

pytestmark = pytest.mark.processes

FAILS = """
import pytest
from confluent_kafka import Consumer, Producer

pytestmark = pytest.mark.brokers(
    n=3, session_timeout="8s", topics={"orders": (1, 3)}, settings={"min.insync.replicas": "2"}
)


def test_before(brokers):
    brokers.kill(1)


def test_paid(brokers):
    errors = []
    brokers.kill("follower:orders/0")
    dead = brokers.kill("leader:orders/0").target
    producer = Producer({"bootstrap.servers": brokers.bootstrap, "delivery.timeout.ms": 4000, "client.id": "shop"})
    leader = lambda: producer.list_topics("orders").topics["orders"].partitions[0].leader
    brokers.until(lambda: leader() not in (dead, -1), "the producer to know the new leader", within="60s")
    producer.produce("orders", b"paid", on_delivery=lambda error, _: errors.append(error))
    producer.flush(10)
    assert errors == [None]


def test_reads(brokers):
    settings = {"bootstrap.servers": brokers.bootstrap, "client.id": "billing"}
    producer = Producer(settings)
    producer.produce("orders", b"paid")
    producer.flush(10)
    brokers.restart(3)
    with brokers.cut("client:billing"):
        pass
    consumer = Consumer({**settings, "group.id": "billing"})
    consumer.subscribe(["orders"])
    brokers.until(lambda: consumer.poll(0.1) or consumer.assignment(), "the assignment")
    with brokers.watch() as seen:
        consumer.consume(1, 3)
    assert seen.lost == 0


def test_after(brokers):
    assert brokers.view().not_steady() == []
"""


def test_a_failed_test_explains_itself(project: Path) -> None:
    (project / "pyproject.toml").write_text("")
    (project / "test_shop.py").write_text(FAILS)
    code, out = run(project, *PLAIN, "-p", "no:randomly", "--brokers-keep")
    names = state_dir.running()
    try:
        assert code == 1, out
        assert "2 failed, 2 passed" in out
        assert "client billing wrote 1 record to orders" in out
        assert "client billing read no records of orders, and started after 1 record (auto.offset.reset)" in out
        assert out.count("SIGKILL ->") == 2  # the previous test's fault is not shown
        assert re.search(r"orders/0 took no writes with acks=all: .* is 2, in sync was only broker \d", out)
        assert re.search(r"client shop was rejected \d+ times: Produce of orders/0 got NOT_ENOUGH_REPLICAS", out)
        assert "delivery.timeout.ms: 1 record was given up" in out
        assert re.search(r"What watch\(\) found:\n  not judged\n    no client wrote or read a record", out)
        assert out.count("cut -> client:billing (its links to brokers 1-3)") == out.count("cut ->") == 1
        assert re.search(r"(?s)restart -> broker 3 .* down at +back at +in sync at .*cut ->.*  f\d+ is healed", out)
        assert "next:" not in out
        folder = project / "brokers-report" / "test_shop.py-test_paid"
        assert {"report.html", "brokers.txt", "events.ndjson", "brokers"} <= {path.name for path in folder.iterdir()}
        # The failed test's cluster was left untouched, and the next test got a new one.
        assert len(names) == 2
        states = []
        for name in names:
            assert f"brokerdemo status --cluster {name}" in out
            states.append(sorted(row["state"] for row in ControlClient.find(name).call("status")["brokers"]))
        assert sorted(states) == [["dead", "dead", "live"], ["live", "live", "live"]]
    finally:
        for name in names:
            ControlClient.find(name).call("down", force=True)
            state_dir.wait_released(state_dir.layout(name))


CRASHES = """
import os, signal, sys
import pytest
from brokerdemo.cluster import state_dir

CRASH = [sys.executable, "-c", "import os; print('no such', 'setting', flush=True); os._exit(3)"]


@pytest.fixture(scope="session")
def brokers_arguments():
    return {"n": 1}


def crash(brokers):
    service = brokers.service(CRASH)
    brokers.until(lambda: service.exit_code is not None, within="60s")


@pytest.fixture
def shop(brokers):
    crash(brokers)
    raise TimeoutError("the shop is not ready")


@pytest.fixture(scope="session")
def session_shop(session_brokers):
    crash(session_brokers)
    raise TimeoutError("the shop is not ready")


def test_in_a_fixture(shop):
    pass


def test_in_a_session_fixture(session_shop):
    pass


@pytest.mark.brokers(seed=1)
def test_without_a_supervisor(brokers):
    crash(brokers)
    os.kill(state_dir.read_cluster_json(state_dir.layout(brokers.name))["pid"], signal.SIGKILL)
    assert False
"""


@pytest.mark.long
def test_the_report_shows_a_crashed_service_whatever_else_has_failed(project: Path) -> None:
    (project / "pyproject.toml").write_text("")
    (project / "test_shop.py").write_text(CRASHES)
    _, out = run(project, *PLAIN, "-p", "no:randomly")
    for test in ("in_a_fixture", "in_a_session_fixture", "without_a_supervisor"):
        folder = project / "brokers-report" / f"test_shop.py-test_{test}"
        assert (folder / "service-1.log").read_text() == "no such setting\n", out
        assert "| no such setting" in (folder / "report.html").read_text()
        report = (folder / "brokers.txt").read_text()
        assert "had ended with exit code 3\n  | no such setting" in report
        assert report.strip() in out
        is_complete = test != "without_a_supervisor"
        assert ("the cluster was healthy" in report, "Missing from" not in report) == (is_complete, is_complete)


SECRETS = """
import sys

import pytest

pytestmark = pytest.mark.brokers(n=1, sasl="ann:p4x")
PRINTS = 'import os, sys, time; print(sys.argv, *map(os.getenv, ["PW", "KAFKA_SASL_PASSWORD"]), "ready", flush=True)'


def test_service(brokers):
    command = [sys.executable, "-c", f"{PRINTS}; time.sleep(60)", "--password", "x7Kq2"]
    shop = brokers.service(command, env={"PW": "zQ9"})
    brokers.until(lambda: "ready" in shop.output)
    pytest.fail(shop.output)


def test_certify(certify):
    certify([sys.executable, "-c", f"{PRINTS}; sys.exit(3)", "--password", "x7Kq2"], reads="in", writes="out")
"""


@pytest.mark.parametrize("test", ["service", pytest.param("certify", marks=pytest.mark.long)])
def test_no_file_in_the_folder_of_reports_has_a_secret(project: Path, test: str) -> None:
    (project / "pyproject.toml").write_text("")
    (project / "test_shop.py").write_text(SECRETS)
    _, out = run(project, *PLAIN, f"test_shop.py::test_{test}")
    files = {path: path.read_text() for path in (project / "brokers-report").rglob("*") if path.is_file()}
    (output,) = (text for path, text in files.items() if path.name in ("service-1.log", "output.txt"))
    assert "'--password', '[hidden]']" in output, out
    assert [path for path, text in files.items() if re.search(r"\b(x7Kq2|zQ9|p4x)\b", text)] == []
