"""A client id cannot send control sequences to the terminal, or forge a line, through the report of a failed test."""

import pytest

from tests.brokerdemo.scenario.pytest_in_project import PLAIN, run

pytestmark = pytest.mark.processes

TESTS = r"""
import pytest
from confluent_kafka import Producer

from brokerdemo.pytest_plugin import summary

NAME = "shop\x1b(0\x07\nforged"


@pytest.mark.brokers(n=1, session_timeout="8s")
def test_it(brokers, request):
    summary.warn_now(request.config, NAME.split()[0])
    producer = Producer({"bootstrap.servers": brokers.bootstrap, "client.id": NAME, "acks": 1, "log_level": 0})
    with brokers.watch() as seen, brokers.slow(f"client:{NAME}", None, "1ms"):
        producer.produce("demo", b"x")
        producer.flush(20)
    print(seen, *seen.lines())
    with brokers.on("Produce", client="another").drop_request():
        producer.produce("demo", b"x")
        producer.flush(20)
"""


def test_a_client_id_is_escaped_in_the_output_and_in_the_saved_reports(project):
    (project / "pyproject.toml").write_text("")
    (project / "test_it.py").write_text(TESTS)
    _, out = run(project, *PLAIN)
    assert "NotStruck" in out, out
    (folder,) = project.glob("brokers-report/test*")
    for text in (out, (folder / "brokers.txt").read_text(), (folder / "report.html").read_text()):
        assert r"shop\u001b(0\u0007\nforged" in text
        assert [line for line in text.splitlines() if "\x1b" in line or line.lstrip("E ").startswith("forged")] == []
