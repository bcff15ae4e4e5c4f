"""End-to-end tests of `brokerdemo explore` and of the `explore` pytest marker."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

from brokerdemo.common.errors import Code
from tests.brokerdemo.scenario.pytest_in_project import PLAIN, run
from tests.brokerdemo.testing.explore.billing import BILLING, FIXED

COMMAND = [
    sys.executable,
    "-m",
    "brokerdemo",
    "explore",
    f"{sys.executable} billing.py {{bootstrap}}",
    "--topic",
    "orders:2",
    "--topic",
    "invoices:2",
    "--feed",
    "12",
    "--jobs",
    "1",
    "--within",
    "10s",
    "--junit",
    "new/junit.xml",
]
# The long delay lets the commit overtake the held request on a busy machine, too.
POINT = "Produce#1:before:kill_client=2s"

pytestmark = [pytest.mark.processes, pytest.mark.timeout(300)]


@pytest.fixture(autouse=True)
def _project(tmp_path, monkeypatch):
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)


def test_the_bug_of_the_manual_is_found_and_drawn(monkeypatch):
    monkeypatch.setenv("COLUMNS", "100")  # at 80, the fault's line wraps if the diagram has all three brokers
    Path("billing.py").write_text(f"print(open('greeting').read(), flush=True)\n{BILLING}")
    Path("greeting.txt").write_text("billing has started")
    check = "test -e billing.py; # PGPASSWORD=a1 --token b2 pg://me:c3@db:5432"
    options = ["--at", POINT, "--setup", "mv greeting.txt greeting", "--check", check, "--json"]
    completed = subprocess.run([*COMMAND, *options], capture_output=True, text=True, check=False)
    result = json.loads(completed.stdout)
    (point,) = result["points"]
    assert Path("greeting.txt").exists()
    assert completed.returncode == Code.THRESHOLD
    assert result["survived"] is False
    assert point["exit_codes"][0] == -signal.SIGKILL
    assert point["lost"] == len(point["records"]["lost"]) > 0
    assert "FAULT: the request is held" in completed.stderr
    assert ElementTree.parse("new/junit.xml").find("*/testcase/failure").get("message").endswith("lost")
    page = Path(result["directory"], "report.html").read_text()
    assert "data:image/svg+xml" in page
    assert "<pre>billing has started" in page
    assert result["inputs"] == 12
    assert result["inputs_with_output"] == 12
    assert point["records"]["lost"][0]["value"][:4] == "1000"
    assert "explore empties the group" in completed.stderr
    assert "by their absolute paths: test [hidden]" in completed.stderr
    assert result["command"].endswith(" [hidden]")
    assert Path(result["directory"]).stat().st_mode & 0o777 == 0o700


@pytest.mark.long
def test_the_fix_of_the_manual_survives_and_ctrl_c_saves_the_result_and_leaves_nothing_running():
    Path("billing.py").write_text(f"import os\nprint(os.getpid(), file=open({os.getcwd() + '/pids'!r}, 'a'))\n{FIXED}")
    with subprocess.Popen(COMMAND, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as process:
        row = next(line for line in process.stdout if "kill_client" in line)
        process.send_signal(signal.SIGINT)
        assert "not judged: not all points were tried" in process.stdout.read()
    assert row.split()[0] in [case.get("name") for case in ElementTree.parse("new/junit.xml").iter("testcase")]
    assert row.split()[-1] == "survived"
    assert process.returncode == Code.INTERRUPTED
    assert list(Path("home/clusters").iterdir()) == []
    for pid in Path("pids").read_text().split():
        with pytest.raises(ProcessLookupError):
            os.kill(int(pid), 0)


@pytest.mark.long
def test_a_clean_run_that_fails_is_an_error_in_the_junit_file():
    Path("billing.py").write_text("raise SystemExit('no \\x1b settings')")
    assert subprocess.run(COMMAND, capture_output=True, check=False).returncode == Code.SCENARIO_BROKEN
    assert "no \\u001b settings" in ElementTree.parse("new/junit.xml").find("*/testcase/error").text


TEST = """
import contextlib
import pytest
from confluent_kafka import Producer

@pytest.mark.brokers(n=1, session_timeout="8s", topics={})
@pytest.mark.explore(first=True)
def test_once(brokers, subtests):
    topic, offsets = brokers.topic("payments", partitions=1, rf=1), []
    producer = Producer({"bootstrap.servers": brokers.bootstrap, "log_level": 0})
    producer.produce(topic, b"paid", on_delivery=lambda _, record: offsets.append(record.offset()))
    producer.flush()
    with CONTEXT:
        assert offsets == [0]
"""


@pytest.mark.parametrize(
    "context", ["contextlib.nullcontext()", pytest.param("subtests.test()", marks=pytest.mark.long)]
)
def test_an_explored_test_fails_once_and_names_the_point(tmp_path, context):
    Path("pytest.ini").write_text("")
    Path("test_shop.py").write_text(TEST.replace("CONTEXT", context))
    code, out = run(tmp_path, *PLAIN)
    assert code == pytest.ExitCode.TESTS_FAILED, out
    assert "\n1 failed" in out
    assert "the test fails at Produce#1:after:drop" in out
    assert 'in a test: with brokers.on("Produce").drop_reply():' in out
    assert "FAULT: it takes effect, and the response is lost" in out
    (page,) = tmp_path.glob("brokers-report/*drop*/report.html")
    assert "data:image/svg+xml" in page.read_text()
    assert "assert [1] == [0]" in page.read_text()


SKIPS = """
import pytest

pytestmark = pytest.mark.brokers(n=1, session_timeout="8s", topics={})

@pytest.mark.skipif(True, reason="no database")
@pytest.mark.explore(setup="touch witness")
def test_skipped(brokers):
    pass
"""


@pytest.mark.long
def test_a_skipped_test_has_no_setup(tmp_path):
    Path("test_shop.py").write_text(SKIPS)
    code, out = run(tmp_path, *PLAIN)
    assert (code, "1 skipped" in out) == (pytest.ExitCode.OK, True), out
    assert not Path("witness").exists()


PROCESS_POINTS = [
    "Produce:before:stop_client@invoices",
    "Produce:before:stop_client@orders",
    "OffsetCommit:after:kill_client",
    "Fetch#2:before:kill_client",
]
SERVICE_TEST = """
import sys
import pytest
from confluent_kafka import Consumer, Producer

@pytest.mark.brokers(n=1, session_timeout="8s", topics={"orders": (1, 1), "invoices": (1, 1)})
@pytest.mark.explore(POINTS)
def test_billed(brokers):
    cluster = {"bootstrap.servers": brokers.bootstrap, "log_level": 0}
    producer = Producer(cluster)
    producer.produce("orders", b"100001")
    producer.flush()
    brokers.service([sys.executable, "billing.py", "{bootstrap}"])
    reader = Consumer({**cluster, "group.id": "test", "auto.offset.reset": "earliest"})
    reader.subscribe(["invoices"])
    invoice = reader.poll(15)
    reader.close()
    assert invoice is not None
"""


@pytest.mark.long
@pytest.mark.parametrize(
    ("is_fixed", "points", "text"),
    [
        (True, "at='Produce:before:kill_client@invoices'", "1 of 1 points survived"),
        (True, f"at={PROCESS_POINTS}", "4 of 4 points survived"),
        (False, "first=True", "[hidden] was running"),
    ],
)
def test_the_marker_kills_a_service_and_starts_it_again(tmp_path, is_fixed, points, text):
    Path("pytest.ini").write_text("")
    Path("billing.py").write_text(FIXED if is_fixed else BILLING)
    Path("test_shop.py").write_text(SERVICE_TEST.replace("POINTS", points))
    code, out = run(tmp_path, *PLAIN)
    assert code == (pytest.ExitCode.OK if is_fixed else pytest.ExitCode.TESTS_FAILED), out
    assert text in out


@pytest.mark.long
def test_runs_with_a_check_take_turns(tmp_path):
    Path("billing.py").write_text(f"open('state', 'w').close()\n{FIXED}")
    command = [word for word in COMMAND if word not in ("--jobs", "1")]
    check = f"echo $KAFKA_BOOTSTRAP_SERVERS >> {tmp_path}/clusters && test -e state"
    options = ["--check", check, "--at", "Produce:after:drop", "--at", "OffsetCommit:after:drop"]
    assert subprocess.run([*command, *options], capture_output=True, check=False).returncode == Code.OK
    assert len(set(Path("clusters").read_text().split())) == 1


JOB = """
import sys
from confluent_kafka import Consumer, Producer

cluster = {"bootstrap.servers": sys.argv[1]}
consumer = Consumer({**cluster, "group.id": "job", "auto.offset.reset": "earliest", "enable.auto.commit": False})
producer, timeout_s = Producer(cluster), 60
consumer.subscribe(["orders"])
while order := consumer.poll(timeout_s):
    producer.produce("invoices", order.value())
    producer.flush()
    try:
        consumer.commit(order, asynchronous=False)
    except Exception:
        break
    timeout_s = TIMEOUT_S
consumer.close()
"""


@pytest.mark.long
@pytest.mark.parametrize(
    ("timeout_s", "point", "code"),
    [(3, "Fetch#2:after:delay=6s", Code.OK), (600, "OffsetCommit#2:before:expel", Code.THRESHOLD)],
)
def test_an_exit_with_0_is_a_crash_unless_the_program_also_exits_when_it_is_idle(timeout_s, point, code):
    Path("billing.py").write_text(JOB.replace("TIMEOUT_S", str(timeout_s)))
    completed = subprocess.run([*COMMAND, "--at", point], capture_output=True, text=True, check=False)
    assert completed.returncode == code, completed.stdout
    assert ("crashed" in completed.stdout) is (code is Code.THRESHOLD)


WATCHED = """
import sys

import pytest
from confluent_kafka import Producer

SERVICE = '''
import sys
from confluent_kafka import Consumer, Producer
cluster = {"bootstrap.servers": sys.argv[1], "client.id": "shop", "log_level": 0}
producer = Producer({**cluster, "retries": 0})
consumer = Consumer({**cluster, "group.id": "shop", "auto.offset.reset": "earliest"})
consumer.subscribe(["orders"])
order, errors = consumer.poll(60), []
producer.produce("invoices", order.value(), on_delivery=lambda error, _: error and errors.append(error))
producer.flush()
consumer.commit(asynchronous=False)
consumer.close()
sys.exit(3 if errors and sys.argv[2] == "exits" else 0)
'''

def bill(brokers, style):
    producer = Producer({"bootstrap.servers": brokers.bootstrap})
    producer.produce("orders", b"100001")
    producer.flush()
    service = brokers.service([sys.executable, "-c", SERVICE, "{bootstrap}", style])
    brokers.until(lambda: service.exit_code is not None, within="60s")

AT = {"client": "shop", "at": "Produce:before:NOT_ENOUGH_REPLICAS", "strict": True}
pytestmark = pytest.mark.brokers(n=1, session_timeout="8s", topics={"orders": (1, 1), "invoices": (1, 1)})

@pytest.mark.explore(**AT, reads="orders", writes="invoices")
def test_loses(brokers):
    bill(brokers, "ignores")

@pytest.mark.explore(**AT, reads="orders", writes="invoices", accept="lost")
def test_accepts(brokers):
    bill(brokers, "ignores")

@pytest.mark.explore(**AT)
def test_exits(brokers):
    bill(brokers, "exits")
"""


@pytest.mark.long
@pytest.mark.timeout(600)
def test_the_marker_fails_a_loss_and_an_exit_that_the_assertions_miss(tmp_path):
    Path("test_shop.py").write_text(WATCHED)
    _, out = run(tmp_path, *PLAIN)
    assert "2 failed, 1 passed" in out, out
    assert "committed with no output in invoices" in out
    assert "test_accepts: 0 of 1 points survived; accepted: lost" in out
    assert "a service crashed" in out
