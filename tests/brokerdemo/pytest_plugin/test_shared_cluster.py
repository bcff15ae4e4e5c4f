"""On an external cluster, the fixture says what it deletes, and with `isolate=False` spares other people's changes."""

import pytest
import trio

from tests.brokerdemo.scenario.pytest_in_project import PLAIN, run

TESTS = """
import pytest
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic


def act_as_a_colleague(brokers, topic, setting):
    admin = AdminClient({"bootstrap.servers": brokers.bootstrap})
    admin.create_topics([NewTopic(topic, 1, 1)])[topic].result(20)
    entry = ConfigEntry(setting, "9000000", incremental_operation=AlterConfigOpType.SET)
    payments = ConfigResource("topic", "payments", incremental_configs=[entry])
    admin.incremental_alter_configs([payments])[payments].result(20)


def test_shared(brokers):
    brokers.topic("mine", exact=True)
    brokers.configure("topic:payments", {"max.message.bytes": "2000"})
    act_as_a_colleague(brokers, "refunds", "retention.ms")


@pytest.mark.brokers(isolate=True, session_timeout="1s", sasl="me:hunter2")
def test_dedicated(brokers):
    act_as_a_colleague(brokers, "stray", "retention.bytes")


@pytest.mark.brokers(racks="a,b")
def test_racks(brokers):
    pass


def test_a_new_broker(brokers):
    brokers.add_broker()
"""


@pytest.mark.brokers(n=3, session_timeout="8s", topics={"payments": (1, 3)}, settings={"message.max.bytes": "50000"})
def test_only_a_dedicated_cluster_loses_the_changes_of_other_clients(brokers, project):
    (project / "pyproject.toml").write_text("[tool.pytest.ini_options]\nbrokers_isolate = false\n")
    (project / "test_shop.py").write_text(TESTS)
    code, out = run(project, *PLAIN, "-rs", f"--brokers-bootstrap={brokers.bootstrap}")
    assert (code, "2 passed, 2 skipped" in out) == (0, True), out
    assert {topic["name"] for topic in brokers.view().status["topics"]} == {"payments", "refunds"}
    assert [line.partition(": ")[2] for line in out.splitlines() if line.startswith("external cluster: ")] == [
        "deleted the topic demo",
        "deleted the topic mine",
        "restored max.message.bytes of topic:payments",
        "deleted the topic stray",
        "restored retention.bytes of topic:payments",
    ]
    assert "has other topics (payments, refunds)" in out
    assert "session_timeout='1s', sasl=... cannot be applied" in out
    assert "this test needs racks='a,b'" in out
    assert trio.run(brokers.aio.config.get, "topic:payments") == {"retention.ms": "9000000"}
