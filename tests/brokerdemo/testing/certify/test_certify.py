"""End-to-end tests of `brokerdemo certify` with the example in docs/services.md, and with planted bugs."""

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest

from bench import verdicts
from brokerdemo.testing.certify.faults import TITLES

# This test also runs beside the manual of the latest release, which has the example in another page.
DOCS = Path(__file__).parents[4] / "docs"
PAGES = [*DOCS.glob("certify-requests.md"), *DOCS.glob("services.md")]


@pytest.fixture
def careful(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "home"))
    manual = "".join(page.read_text() for page in PAGES)
    found = re.search(r"```python\n(# (?:billing|consumer)\.py\n.*?)```", manual, re.DOTALL)
    assert found is not None
    program = tmp_path / "billing.py"
    program.write_text(found[1])
    return program


def run_in_subprocess(*words: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "brokerdemo", *words]
    return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=110, check=False)


def certify(program: Path, *options: str, run=run_in_subprocess) -> tuple[int, dict[str, Any]]:
    command = f"{sys.executable} {program} {{bootstrap}}"
    done = run("certify", command, "--json", "--topic", "orders:2", "--feed", "100/s", *options)
    assert done.stdout, done.stderr
    return done.returncode, json.loads(done.stdout)


@pytest.mark.long
def test_a_careful_program_survives(careful: Path) -> None:
    careful.write_text(careful.read_text() + 'print("billing ended")\n')
    code, found = certify(careful, "--fault=stop_program", "--fault=kill_leader", "--fault=second_instance")
    assert code == 0, found
    assert found["survived"] is True, found
    stopped, killed, _joined = found["faults"]
    assert found["warnings"] == [], "the example must work on Apache Kafka"
    assert killed["read"] > 0
    assert killed["longest_wait_ms"] > 0
    assert stopped["exit_code"] == 0
    # It also received SIGTERM at the end of the certification.
    assert (Path(found["directory"]) / "output.txt").read_text().count("billing ended") == 2
    assert "billing ended" in (Path(found["directory"]) / "output-second-instance.txt").read_text()


@pytest.mark.long
@pytest.mark.usefixtures("careful")
def test_acks_1_is_caught_in_a_service_that_reads_and_writes() -> None:
    (service,) = (service for service in verdicts.CORPUS if str(service) == "aiokafka/acks_1")
    run = verdicts.certify(service, ["kill_leader_ahead"])
    assert verdicts.is_right(run), run["table"]


@pytest.mark.long
def test_a_static_member_that_seeks_to_the_end_and_quits_on_errors_fails_for_both(careful: Path) -> None:
    # A static member takes over at once after the kill, without waiting for a session timeout.
    text = careful.read_text().replace('"group.id"', '"group.instance.id": "only", "error_cb": stop, "group.id"')
    seek = "lambda _, assigned: consumer.assign([type(p)(p.topic, p.partition, -1) for p in assigned])"
    careful.write_text(text.replace('["orders"])', f'["orders"], on_assign={seek})'))
    code, found = certify(careful, "--fault=kill_program", "--fault=second_instance", "--fault=kill_two_brokers")
    killed, quit_ = found["faults"]
    assert code == 10, found
    assert killed["survived"] is False, found
    assert quit_["survived"] is False, found
    assert quit_["exit_code"] == 0, found
    assert "do not seek to the end" in killed["advice"][0]["why"]
    assert "group.instance.id=only" in found["skipped_faults"][0]["why"]
    assert "a service must keep running" in quit_["notes"][0]


@pytest.mark.processes
def test_a_crash_is_reported_with_its_output_and_no_loss(careful: Path, run_command) -> None:
    careful.write_text(careful.read_text().replace("print(message.value())", "sys.exit('not JSON')"))
    code, found = certify(careful, "--topic", "invoices", "--expect", "invoices=orders", run=run_command)
    (crashed,) = found["faults"]
    assert code == 10
    assert crashed["gone"] is None, "no fault was tried"
    assert crashed["advice"] == []
    assert crashed["notes"][0].startswith("it crashed")
    assert "not JSON" in "".join(crashed["notes"])


@pytest.mark.processes
@pytest.mark.parametrize(
    ("check", "code"), [pytest.param("true", 0, marks=pytest.mark.long), ("echo 'a row is missing'; false", 10)]
)
def test_the_check_decides_the_verdict_and_the_junit_file(careful, tmp_path, run_command, check, code) -> None:
    options = ["--fault=stop_program", "--check", check, "--junit", str(tmp_path / "junit.xml")]
    result = certify(careful, *options, run=run_command)
    assert result[0] == code
    assert result[1]["verdict"] == ("failed" if code else "passed")
    failures = [failure.get("message") for failure in ElementTree.parse(tmp_path / "junit.xml").iter("failure")]
    assert failures == ["the check failed: a row is missing"] * bool(code)


@pytest.mark.long
def test_a_finite_producer_may_exit_with_0(careful: Path) -> None:
    careful.write_text(FINITE_PRODUCER)
    code, found = certify(careful, "--fault=kill_leader", "--fault=kill_two_brokers", "--fault=rolling_restart")
    assert code == 0, found


@pytest.mark.long
def test_a_script_that_has_finished_just_before_a_fault_gets_it_again(careful: Path) -> None:
    careful.write_text(FINISHES_EARLY_ONCE + FINITE_PRODUCER)
    code, found = certify(careful, "--fault=kill_leader")
    assert code == 0, found
    assert careful.with_suffix(".ran").exists()


FINISHES_EARLY_ONCE = """
import pathlib, socket, sys
from confluent_kafka import Producer

if not (ran := pathlib.Path(__file__).with_suffix(".ran")).exists():
    ran.touch()
    producer = Producer({"bootstrap.servers": sys.argv[1], "log_level": 0})
    for number in range(5):
        producer.produce("exports", b"early", partition=0)
        producer.flush(60)
    metadata = producer.list_topics("exports")
    leader = metadata.brokers[metadata.topics["exports"].partitions[0].leader]
    socket.create_connection((leader.host, leader.port)).recv(1)  # until the leader is killed
    sys.exit(0)
"""


FINITE_PRODUCER = """
import sys, time
from confluent_kafka import Producer

producer = Producer({"bootstrap.servers": sys.argv[1], "enable.idempotence": True})
for number in range(100):
    producer.produce("exports", b"%d" % number)
    time.sleep(0.05)
sys.exit(producer.flush(60))
"""


IMPATIENT_PRODUCER = """
import itertools, sys, time
from confluent_kafka import KafkaException, Producer

# librdkafka expires no record during a reconnect backoff.
timeouts = {"delivery.timeout.ms": 1500, "reconnect.backoff.max.ms": 500}
producer, errors = Producer({"bootstrap.servers": sys.argv[1], "log_level": 0, **timeouts}), []
for number in itertools.count():
    producer.produce("orders", b"%d" % number, on_delivery=lambda error, _: error and errors.append(error))
    producer.flush()
    if errors and sys.argv[2] == "exits":
        raise KafkaException(errors[0])
    time.sleep(0.05)
"""


@pytest.mark.processes
@pytest.mark.parametrize(
    ("style", "options", "code", "line"),
    [
        ("exits", [], 10, "verdict  FAILED: it did not run or end properly in output_outage"),
        pytest.param("exits", ["--accept=crashed"], 0, "verdict  passed; accepted: crashed", marks=pytest.mark.long),
        pytest.param("ignores", [], 10, "given up by the producer", marks=pytest.mark.long),
    ],
)
def test_an_exit_or_a_loss_in_an_outage_is_a_failure(careful, monkeypatch, run_command, style, options, code, line):
    monkeypatch.setattr("brokerdemo.testing.certify.faults.OUTAGE_MS", 4000)
    careful.write_text(IMPATIENT_PRODUCER)
    command = f"{sys.executable} {careful} {{bootstrap}} {style}"
    done = run_command("certify", command, "--topic", "orders:1", "--fault=output_outage", *options)
    assert done.returncode == code, done.stdout + done.stderr
    assert line in done.stdout
    assert "delivery.timeout.ms" in done.stdout
    assert ("raise KafkaException(errors[0])" in done.stdout) is (style == "exits")


@pytest.mark.long
def test_a_full_buffer_is_not_blamed_on_a_timeout(careful: Path) -> None:
    impatient = IMPATIENT_PRODUCER.replace('"delivery.timeout.ms": 1500', '"queue.buffering.max.messages": 20')
    careful.write_text(impatient.replace("producer.flush()", "producer.poll(0)"))
    code, found = certify(careful, "--fault=pause_leader")
    settings = [advice["setting"] for advice in found["faults"][0]["advice"]]
    assert code == 10
    assert settings[0] == "queue.buffering.max.messages"
    assert "delivery.timeout.ms" not in settings


def test_the_page_describes_every_fault() -> None:
    assert [name for name, title in TITLES.items() if f"| `{name}` | {title} |" not in PAGES[-1].read_text()] == []


@pytest.mark.long
def test_a_program_that_does_nothing_is_told_so(careful: Path) -> None:
    careful.write_text("print('no broker for me')\n")
    code, found = certify(careful, "--within", "10m")  # which it does not wait for
    assert code == 11
    assert "ended with exit code 0" in found["error"]["what"]
    assert found["error"]["why"] == "no broker for me"
