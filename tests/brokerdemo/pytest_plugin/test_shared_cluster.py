"""On an external cluster, the fixture says what it deletes, and spares other people's changes unless it is told."""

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


@pytest.mark.brokers(isolate=True, session_timeout="1s")
def test_dedicated(brokers):
    act_as_a_colleague(brokers, "stray", "retention.bytes")


@pytest.mark.brokers(sasl="me:hunter2")
def test_a_login(brokers):
    pass


@pytest.mark.brokers(racks="a,b")
def test_racks(brokers):
    pass


def test_a_new_broker(brokers):
    brokers.add_broker()
"""


@pytest.mark.long
@pytest.mark.brokers(n=3, session_timeout="8s", topics={"payments": (1, 3)}, settings={"message.max.bytes": "50000"})
def test_only_a_dedicated_cluster_loses_the_changes_of_other_clients(brokers, project):
    (project / "pyproject.toml").write_text("[tool.pytest.ini_options]\nbrokers_isolate = false\n")
    (project / "test_shop.py").write_text(TESTS)
    code, out = run(project, *PLAIN, "-rs", "--brokers-dedicated", f"--brokers-bootstrap={brokers.bootstrap}")
    assert (code, "2 passed, 3 skipped" in out) == (0, True), out
    assert {topic["name"] for topic in brokers.view().status["topics"]} == {"payments", "refunds"}
    assert [line.partition(": ")[2] for line in out.splitlines() if line.startswith("external cluster: ")] == [
        "deleted the topic demo",
        "deleted the topic mine",
        "restored max.message.bytes of topic:payments",
        "deleted the topic stray",
        "restored retention.bytes of topic:payments",
    ]
    assert "has other topics (payments, refunds)" in out
    assert "session_timeout='1s' cannot be applied" in out
    assert ("this test needs sasl" in out, "hunter2" in out) == (True, False)
    assert "this test needs racks='a,b'" in out
    assert trio.run(brokers.aio.config.get, "topic:payments") == {"retention.ms": "9000000"}


BY_DEFAULT = (
    TESTS.partition("def test_shared")[0]
    + """
@pytest.fixture(scope="session")
def ledger(session_brokers):
    return session_brokers.topic("ledger", exact=True)


def retention(brokers, topic):
    admin, resource = AdminClient({"bootstrap.servers": brokers.bootstrap}), ConfigResource("topic", topic)
    return admin.describe_configs([resource])[resource].result(20)["retention.ms"].value


@pytest.mark.brokers(settings={"log.retention.ms": "1234567"})
def test_first(session_brokers, request):
    request.getfixturevalue("ledger")
    assert [retention(session_brokers, topic) == "1234567" for topic in ("demo", "ledger", "payments")] == [1, 1, 0]
    session_brokers.topic("mine", exact=True)
    act_as_a_colleague(session_brokers, "refunds", "retention.bytes")


def test_second(session_brokers, ledger):
    assert retention(session_brokers, ledger) != "1234567"


def test_a_colleagues_topic(session_brokers):
    session_brokers.configure("topic:payments", {"retention.ms": "1"})
"""
)


@pytest.mark.long
@pytest.mark.brokers(n=3, session_timeout="8s", topics={"payments": (1, 3)}, settings={"message.max.bytes": "50000"})
def test_by_default_only_the_tests_own_changes_are_made_and_undone(brokers, project):
    (project / "pyproject.toml").write_text("")
    (project / "test_shop.py").write_text(BY_DEFAULT)
    code, out = run(project, *PLAIN, f"--brokers-bootstrap={brokers.bootstrap}")
    assert (code, "2 passed, 1 skipped" in out) == (0, True), out
    assert "retention.ms of topic:payments would reach other people" in out
    assert "restored log.retention.ms of the tests' own topics" in out
    assert {topic["name"] for topic in brokers.view().status["topics"]} == {"payments", "refunds"}
    assert trio.run(brokers.aio.config.get, "topic:payments") == {"retention.bytes": "9000000"}


CERTIFIES = """
import pytest

def test_certify(certify):
    with pytest.raises(pytest.fail.Exception, match="code 1"):
        certify("false", reads="orders", writes="invoices", faults="rolling_restart")
"""


@pytest.mark.processes
@pytest.mark.brokers(n=3, session_timeout="8s", topics={})
def test_the_fixture_certify_starts_its_program_there(brokers, project):
    (project / "pyproject.toml").write_text("")
    (project / "test_shop.py").write_text(CERTIFIES)
    commands = [f"--brokers-{name}=true {{broker}}" for name in ("kill", "stop", "restart")]
    code, out = run(project, *PLAIN, "-rs", f"--brokers-bootstrap={brokers.bootstrap}", *commands)
    assert (code, "1 passed" in out) == (0, True), out
