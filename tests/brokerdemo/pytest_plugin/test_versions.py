"""The fixtures, the failure report and the `explore` marker work with the oldest pytest that the plugin accepts."""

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


@pytest.mark.explore(at=POINT, accept=POINT)
def test_a_subtest_fails_at_an_accepted_point(brokers, subtests):
    with subtests.test():
        assert copies(brokers) == 1


@pytest.mark.explore(at=POINT)
def test_a_subtest_fails_at_the_point(brokers, subtests):
    with subtests.test():
        assert copies(brokers) == 1
"""


def run_with(project: Path, version: str, tests: str) -> tuple[int, str]:
    """Run tests with a release of pytest, or with the installed one."""
    packages = project / "packages"
    if version:
        install = [sys.executable, "-m", "pip", "install", "--no-deps", "--target", packages, f"pytest=={version}"]
        if subprocess.run(install, capture_output=True).returncode:
            pytest.skip(f"needs a package index that has pytest {version}")
    (project / "pyproject.toml").write_text("")
    (project / "test_shop.py").write_text(tests)
    arguments = ["-p", "brokerdemo.pytest_plugin.plugin", "-vv", "-rf", "test_shop.py"]
    code, out = run(project, *arguments, PYTHONPATH=str(packages), PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    assert f"pytest-{version}" in out
    return code, out


@pytest.mark.parametrize("version", ["9.0.0", ""], ids=["oldest", "installed"])
def test_the_plugin_works(project: Path, version: str) -> None:
    code, out = run_with(project, version, TESTS)
    assert code == pytest.ExitCode.TESTS_FAILED, out
    assert "2 failed, 3 passed" in out, out
    assert out.count("\nthe test fails at Produce#1:after:drop") == 2
    assert out.count("report.html, events and logs:") == 2


def test_an_older_pytest_fails_only_the_tests_that_use_a_fixture(project: Path) -> None:
    _, out = run_with(project, "8.0.0", "def test_cluster(brokers): ...\ndef test_other(): ...\n")
    assert ("1 passed, 1 error" in out, "need pytest 9" in out) == (True, True), out
