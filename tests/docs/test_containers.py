"""Run the examples of containers.md, with free ports in place of the fixed ones."""

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from coordination.testing.apache import free_ports
from tests.brokerdemo.scenario.pytest_in_project import PLAIN, run
from tests.docs.pages import blocks

pytestmark = pytest.mark.long

CHECK_BROKER = """
from confluent_kafka import Producer
metadata = Producer({{"bootstrap.servers": "localhost:{port}"}}).list_topics(timeout=20)
assert [broker.port for broker in metadata.brokers.values()] == [{port}]
assert not metadata.topics
print(*metadata.brokers)
"""
CHECK_ZOOKEEPER = """
from kazoo.client import KazooClient
(client := KazooClient("localhost:{port}")).start()
print(*client.get_children("/"))
"""
OLD_TEST = """
from confluent_kafka import Producer

def test_unchanged(kafka_container):
    producer = Producer({"bootstrap.servers": kafka_container.get_bootstrap_server()})
    producer.produce("new", b"paid")
    assert producer.flush(20) == 0
    assert len(producer.list_topics("new", timeout=20).topics["new"].partitions) == 3
"""


@pytest.mark.parametrize(
    ("number", "check", "output"), [(0, CHECK_BROKER, "1"), (1, CHECK_BROKER, "0"), (2, CHECK_ZOOKEEPER, "zookeeper")]
)
def test_the_commands(number, check, output, tmp_path):
    (port,) = free_ports(1)
    line = blocks("containers.md", "sh")[number].replace("9092", str(port)).replace("2181", str(port))
    command = [sys.executable, "-m", *shlex.split(line)[:-1], sys.executable, "-c", check.format(port=port)]
    environ = os.environ | {"BROKERDEMO_HOME": str(tmp_path)}
    done = subprocess.run(command, env=environ, stdout=subprocess.PIPE, text=True, check=True)
    assert done.stdout.strip() == output


def test_the_fixture_that_replaces_a_container(tmp_path: Path, monkeypatch):
    (tmp_path / "pytest.ini").write_text("")
    examples = [code for code in blocks("containers.md") if "DockerContainer" not in code]  # tests/deploy runs that
    (tmp_path / "test_it.py").write_text("\n".join([*examples, OLD_TEST]))
    monkeypatch.setenv("BROKERDEMO_HOME", str(tmp_path / "home"))
    _, out = run(tmp_path, *PLAIN)
    assert "1 passed" in out
