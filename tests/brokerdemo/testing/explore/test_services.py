"""End-to-end explorations of a database sink, an HTTP service, a source and a program that is fed through Kafka."""

import json
import os
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from bench import postgres
from brokerdemo.common.errors import Code
from tests.brokerdemo.scenario.pytest_in_project import PLAIN, run
from tests.brokerdemo.testing.explore.billing import BILLING, FIXED

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]
PYTHON = shlex.quote(sys.executable)
EXPLORE = [sys.executable, "-m", "brokerdemo", "explore"]
ARCHIVE = (postgres.EXAMPLE / "archive.py").read_text()
COMMITS_FIRST = ARCHIVE.replace("store(orders)\n        commit()", "commit()\n        store(orders)")


@pytest.fixture(autouse=True)
def _project(tmp_path, monkeypatch):
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def database(monkeypatch):
    if (binaries := postgres.programs()) is None:
        pytest.skip(postgres.MISSING)
    with postgres.server(binaries) as (address, variables):
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        yield address


def explore(source, arguments, *options):
    """Explore a Python program, and return the exit code, the JSON result and the printed text."""
    Path("program.py").write_text(source)
    command = [*EXPLORE, f"{PYTHON} program.py {arguments}", *options, "--json"]
    completed = subprocess.run(command, capture_output=True, text=True, check=False)
    return completed.returncode, json.loads(completed.stdout), completed.stderr


def test_the_postgresql_example_survives_every_point(database):
    options = [*postgres.example_options(database), "--jobs", "3"]
    code, result, text = explore(ARCHIVE, "{bootstrap} {destination} $BROKERDEMO_RUN", *options)
    statuses = {point["at"]: point["status"] for point in result["points"] if point["at"].startswith("Destination")}
    assert code == Code.OK, text
    assert list(statuses.values()) == ["survived"] * 10
    assert "take turns" not in text
    assert {"Destination#6:after:drop", "Destination#9:after:drop"} <= statuses.keys(), "no fault hit a batch"


def test_a_postgresql_sink_that_commits_first_loses_what_was_held(database):
    options = [*postgres.example_options(database), "--first", "--jobs", "1"]
    code, result, text = explore(COMMITS_FIRST, "{bootstrap} {destination} $BROKERDEMO_RUN", *options)
    (point,) = result["points"]
    assert code == Code.THRESHOLD, text
    assert [record["value"] for record in point["committed_in_outage"]] == ["100007"]


MARKED_SINK = """
import os, sys, time
import psycopg, pytest
from confluent_kafka import Producer

@pytest.mark.brokers(n=1, session_timeout="8s", topics={"orders": (1, 1)})
@pytest.mark.explore(setup=SETUP, destination=ADDRESS, at=POINTS)
def test_archived(brokers):
    producer, schema = Producer({"bootstrap.servers": brokers.bootstrap}), os.environ["BROKERDEMO_RUN"]
    producer.produce("orders", b"100001")
    producer.flush()
    brokers.service([sys.executable, "program.py", "{bootstrap}", os.environ["BROKERDEMO_DESTINATION"], schema])
    with psycopg.connect("postgresql://" + ADDRESS, autocommit=True) as database:
        deadline_s = time.monotonic() + 15
        while not database.execute(f"SELECT FROM {schema}.orders").rowcount:
            assert time.monotonic() < deadline_s
            time.sleep(0.1)
"""


@pytest.mark.parametrize(("source", "text"), [(ARCHIVE, "3 of 3 points survived"), (COMMITS_FIRST, "fails at Dest")])
def test_the_marker_has_a_setup_and_a_destination(tmp_path, database, monkeypatch, source, text):
    for name in ("PGSSLMODE", "PGGSSENCMODE"):
        monkeypatch.setenv(name, "disable")  # the login is then the first request, and BEGIN the second
    points = [
        "Destination#2:before:kill_client",
        "Destination#2:after:drop",
        "Destination#2:before:CONNECTION_REFUSED=2s",
    ]
    test = MARKED_SINK.replace("SETUP", repr(str(postgres.EXAMPLE / "setup.sh"))).replace("ADDRESS", repr(database))
    Path("test_archive.py").write_text(test.replace("POINTS", repr(points if source is ARCHIVE else points[:1])))
    Path("program.py").write_text(source)
    Path("pytest.ini").write_text("")
    code, out = run(tmp_path, *PLAIN)
    assert code == (pytest.ExitCode.OK if source is ARCHIVE else pytest.ExitCode.TESTS_FAILED), out
    assert text in out


API = """
import os, sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from confluent_kafka import Producer

producer = Producer({"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"], "enable.idempotence": True})

class Orders(BaseHTTPRequestHandler):
    def do_POST(self):
        producer.produce("orders", self.rfile.read(int(self.headers["Content-Length"])))
        producer.flush(float(sys.argv[1]))
        self.send_response(202)
        self.end_headers()

HTTPServer(("127.0.0.1", int(os.environ["BROKERDEMO_PORT"])), Orders).serve_forever()
"""
POST = """
import http.client, os, sys

api = http.client.HTTPConnection("127.0.0.1", int(os.environ["BROKERDEMO_PORT"]))
api.request("POST", "/", sys.stdin.read())
sys.exit(api.getresponse().status != 202)
"""


@pytest.mark.parametrize(("flush_s", "code"), [(60, Code.OK), (0, Code.THRESHOLD)])
def test_an_http_service_must_not_lose_what_it_has_accepted(flush_s, code):
    Path("post.py").write_text(POST)
    options = ["--topic", "orders:2", "--feed-command", f"{PYTHON} post.py", "--at", "Produce:before:kill_client=2s"]
    exit_code, result, text = explore(API, flush_s, *options)
    assert exit_code == code, text
    assert bool(result["points"][0]["lost"]) is (code is Code.THRESHOLD)


PRODUCE = """
import os, sys
from confluent_kafka import Producer

producer = Producer({"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"]})
producer.produce(sys.argv[1], sys.stdin.read().strip(), on_delivery=lambda error, _: error and sys.exit(1))
producer.flush()
"""


@pytest.mark.parametrize("produce", ["produce.py", "-m brokerdemo produce"])
def test_faults_miss_the_requests_of_the_setup_and_of_the_feed_command(produce):
    Path("produce.py").write_text(PRODUCE)
    options = [
        "--topic",
        "invoices",
        "--topic",
        "orders",
        "--topic",
        "prices",
        "--setup",
        f"{PYTHON} produce.py prices",
    ]
    options += ["--feed-command", f"{PYTHON} {produce} orders", "--jobs", "1"]
    options += ["--at", "Produce:before:kill_client=2s", "--at", "Produce#1:after:drop@orders"]
    code, result, text = explore(BILLING, "{bootstrap}", *options)
    crash, at_feed = result["points"]
    assert code == Code.THRESHOLD, text
    assert list(result["compared"]) == ["invoices"]
    assert at_feed["status"] == "not reached"
    assert crash["records"]["lost"][0]["topic"] == "orders"


SHIPPER = """
import os, sys, time
from confluent_kafka import Producer

producer = Producer({"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"]})
if os.path.exists("queue"):
    for line in open("queue").readlines():
        producer.produce("lines", line)
    producer.flush(float(sys.argv[1]))
    os.remove("queue")
time.sleep(600)
"""


@pytest.mark.parametrize(("flush_s", "code"), [(60, Code.OK), (0, Code.THRESHOLD)])
def test_a_source_is_compared_with_its_clean_runs(flush_s, code):
    options = ["--topic", "lines", "--setup", "seq 100001 100012 > queue", "--at", "Produce:before:kill_client=2s"]
    exit_code, result, text = explore(SHIPPER, flush_s, *options)
    assert exit_code == code, text
    assert bool(result["points"][0]["lost"]) is (code is Code.THRESHOLD)


def test_listed_points_are_tried_and_an_interrupted_exploration_continues():
    Path("billing.py").write_text(FIXED)
    command = [*EXPLORE, f"{PYTHON} billing.py {{bootstrap}}", "--topic", "orders:2", "--feed", "12", "--jobs", "1"]
    listed = subprocess.run([*command, "--list"], capture_output=True, text=True, check=True).stdout.splitlines()
    points = [point for point in listed if ":after:drop" in point][:3]
    command += [word for point in points for word in ("--at", point)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        progress = next(line for line in process.stdout if line.startswith("progress"))
        process.send_signal(signal.SIGINT)
        resume = shlex.split(process.stdout.read().rpartition("To continue: ")[2])
    assert progress.startswith("progress: 1 of 3 points, 0 failed, about")
    completed = subprocess.run([*EXPLORE, *resume[2:], "--json"], capture_output=True, text=True, check=False)
    assert completed.returncode == Code.OK, completed.stderr
    assert "of which 2 are left" in completed.stderr
    assert [point["at"] for point in json.loads(completed.stdout)["points"]] == points


INTERRUPTED_TEST = """
import itertools
import pytest
from confluent_kafka import Producer

RUNS = itertools.count()

@pytest.mark.brokers(n=1, session_timeout="8s", topics={"payments": (1, 1)})
@pytest.mark.explore
def test_paid(brokers):
    if next(RUNS) == 2:
        raise KeyboardInterrupt
    producer = Producer({"bootstrap.servers": brokers.bootstrap, "log_level": 0})
    producer.produce("payments", b"paid")
    producer.flush()
"""


def test_the_marker_shows_its_progress_and_keeps_its_finished_points_at_ctrl_c(tmp_path):
    Path("pytest.ini").write_text("")
    Path("test_shop.py").write_text(INTERRUPTED_TEST)
    code, out = run(tmp_path, *PLAIN, "--junit-xml", "junit.xml")
    assert code == pytest.ExitCode.INTERRUPTED, out
    for text in ("points to try", "0 failed, about", "not judged: not all points were tried", "survived"):
        assert text in out
    assert "survived" in Path("junit.xml").read_text()


def test_a_program_that_uses_only_zookeeper_starts_no_brokers_after_its_clean_runs():
    source = (postgres.EXAMPLE.parent / "master.py").read_text()
    note = f"import os; print(os.environ['KAFKA_BOOTSTRAP_SERVERS'], file=open({os.getcwd() + '/clusters'!r}, 'a'))"
    code, result, text = explore(f"{note}\n{source}", "{zookeeper}", "--jobs", "4", "--accept", "*")
    assert code == Code.OK, text
    assert result["runs"] > 8
    assert len(set(Path("clusters").read_text().split())) == 2
