"""The fixtures, the failure report and the `explore` marker work with the oldest pytest that runs on our Python."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.brokerdemo.scenario.pytest_in_project import run

pytestmark = pytest.mark.long

TESTS = """
import pytest
from confluent_kafka import Producer
from kazoo.client import KazooClient

pytestmark = pytest.mark.brokers(n=1)
POINT = "Produce#1:after:drop"
events = []


@pytest.fixture(scope="class")
def of_class():
    events.append("set up")
    yield
    events.append("torn down")


def copies(brokers):
    producer, offsets = Producer({"bootstrap.servers": brokers.bootstrap, "log_level": 0}), []
    topic = brokers.topic("paid", partitions=1)
    producer.produce(topic, b"x", on_delivery=lambda _, sent: offsets.append(sent.offset()))
    assert producer.flush(30) == 0
    return offsets[0] + 1


class TestExplored:
    @pytest.mark.explore(at=POINT)
    def test_survives(self, brokers, of_class):
        assert copies(brokers) >= 1


@pytest.mark.explore(at=POINT)
def test_fails_at_the_point(brokers):
    assert copies(brokers) == 1


def test_an_ordinary_test_follows(zookeeper):
    assert events == ["set up", "torn down"]
    client = KazooClient(zookeeper.hosts)
    client.start()
    with zookeeper.on("exists").drop_reply():
        client.retry(client.exists, "/")
    client.stop()
"""
SUBTESTS = """
@pytest.mark.explore(at=POINT, accept=POINT)
def test_a_subtest_fails_at_an_accepted_point(brokers, subtests):
    with subtests.test():
        assert copies(brokers) == 1


@pytest.mark.explore(at=POINT)
def test_a_subtest_fails_at_the_point(brokers, subtests):
    with subtests.test():
        assert copies(brokers) == 1
"""


@pytest.mark.parametrize(
    "requirements",
    ["pytest==7.3.2 pluggy==1.2.0", "pytest==8.0.0 pytest-subtests==0.14.1 attrs", "pytest==9.0.0", ""],
    ids=["oldest", "8", "9", "installed"],
)
def test_the_plugin_works(project: Path, requirements: str) -> None:
    packages = project / "packages"
    if requirements:
        install = [sys.executable, "-m", "pip", "install", "--no-deps", "--target", packages, *requirements.split()]
        if subprocess.run(install, capture_output=True).returncode:
            pytest.skip(f"needs a package index that has {requirements}")
    has_subtests = "pytest==7" not in requirements
    (project / "pyproject.toml").write_text("")
    (project / "test_shop.py").write_text(TESTS + SUBTESTS * has_subtests)
    plugins = [
        "-p",
        "brokerdemo.pytest_plugin.plugin",
        *["-p", "pytest_subtests.plugin"] * ("subtests" in requirements),
    ]
    code, out = run(
        project, *plugins, "-vv", "-rf", "test_shop.py", PYTHONPATH=str(packages), PYTEST_DISABLE_PLUGIN_AUTOLOAD="1"
    )
    assert code == pytest.ExitCode.TESTS_FAILED, out
    assert requirements.partition(" ")[0].replace("==", "-") in out
    failures = 1 + has_subtests
    assert f"{failures} failed, {failures + 1} passed" in out, out
    assert out.count("\nthe test fails at Produce#1:after:drop") == failures
    assert out.count("report.html, events and logs:") == failures
