"""The `brokers` fixture gives each test a clean cluster, and no cluster outlives its pytest process."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from brokerdemo.cluster import state_dir
from brokerdemo.cluster.up_options import UpOptions
from brokerdemo.common.errors import ClusterError
from brokerdemo.testing.harness.control.fresh_cluster import fresh_cluster
from tests.brokerdemo.scenario.pytest_in_project import PLAIN, run

# Each test changes the cluster. Before it, the fixture `fresh` checks that the previous test's changes were undone.
DAMAGE = """
import json

import pytest
from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic
from kazoo.client import KazooClient

pytestmark = pytest.mark.brokers(n=3, session_timeout="800ms", topics={"orders": (2, 3)})


@pytest.fixture(autouse=True)
def fresh(brokers):
    admin = AdminClient({"bootstrap.servers": brokers.bootstrap})
    assert set(admin.list_topics(timeout=10).topics) == {"orders"}
    assert len(admin.list_topics(timeout=10).topics["orders"].partitions) == 2
    assert admin.list_consumer_groups().result().valid == []
    zk = KazooClient(brokers.zookeeper)
    zk.start()
    assert json.loads(zk.get("/config/cluster")[0])["config"] == {}
    for kind in ("brokers", "topics"):
        assert not zk.exists(f"/config/{kind}") or zk.get_children(f"/config/{kind}") == []
    zk.stop()
    zk.close()
    consumer = Consumer({"bootstrap.servers": brokers.bootstrap, "group.id": "none"})
    from confluent_kafka import TopicPartition
    assert [consumer.get_watermark_offsets(TopicPartition("orders", n), timeout=10) for n in (0, 1)] == [(0, 0)] * 2
    consumer.close()


def produce(brokers, topic, **settings):
    errors = []
    producer = Producer({"bootstrap.servers": brokers.bootstrap, **settings})
    for number in range(10):
        producer.produce(topic, b"%d" % number, b"key", on_delivery=lambda error, _: errors.append(error))
    producer.flush(10)
    assert errors == [None] * 10


def test_settings(brokers):
    brokers.configure("cluster", {"min.insync.replicas": "3"})
    brokers.configure("broker:2", {"log.level": "debug"})
    brokers.configure("topic:orders", {"max.message.bytes": "2000"})


def test_a_setting_that_no_broker_can_read(brokers):
    zk = KazooClient(brokers.zookeeper)
    zk.start()
    zk.set("/config/cluster", b"{")
    zk.stop()
    zk.close()


def test_topics_with_the_names_of_the_service(brokers):
    admin = AdminClient({"bootstrap.servers": brokers.bootstrap})
    for done in admin.create_topics([NewTopic("invoices", 1, 3, config={"cleanup.policy": "compact"})]).values():
        done.result(10)
    produce(brokers, "invoices", **{"enable.idempotence": True})
    produce(brokers, "orders")


def test_a_group_whose_member_stays(brokers):
    global consumer
    produce(brokers, "orders")
    consumer = Consumer(
        {"bootstrap.servers": brokers.bootstrap, "group.id": "shop", "auto.offset.reset": "earliest"}
    )
    consumer.subscribe(["orders"])
    assert len(consumer.consume(10, 20)) == 10
    consumer.commit(asynchronous=False)
    consumer.unsubscribe()


def test_a_topic_is_deleted(brokers):
    admin = AdminClient({"bootstrap.servers": brokers.bootstrap})
    admin.delete_topics(["orders"])["orders"].result(10)


def test_a_load_and_a_fault(brokers):
    brokers.load()
    fault = brokers.kill("random")
    assert brokers.recovered(fault).acked_lost == 0
    brokers.heal()
    brokers.check()


def test_the_coordination_service_stays_paused(brokers):
    brokers.pause("coordination")


def test_nothing_is_left_of_the_last_test():
    pass
"""


@pytest.mark.long
def test_each_test_finds_a_fresh_cluster(project: Path) -> None:
    (project / "pyproject.toml").write_text("")
    (project / "test_damage.py").write_text(DAMAGE)
    code, out = run(project, *PLAIN, "-p", "no:randomly")
    assert code == 0, out


SERVICE = """
import functools

import pytest
from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient


@pytest.fixture(scope="session")
def brokers_arguments():
    return {"n": 1, "session_timeout": "8s", "topics": {"orders": (1, 1)}}


def read(brokers, group, count):
    consumer = Consumer(
        {"bootstrap.servers": brokers.bootstrap, "group.id": group, "auto.offset.reset": "earliest"}
    )
    consumer.subscribe(["orders"])
    found = [message.value() for message in consumer.consume(count, 20)]
    consumer.commit(asynchronous=False)
    consumer.close()
    return found


@pytest.fixture(scope="session")
def service(session_brokers):
    \"\"\"It has a topic and a group, and lives as long as the session.\"\"\"
    session_brokers.topic("of-the-service", partitions=1, rf=1)
    producer = Producer({"bootstrap.servers": session_brokers.bootstrap})
    producer.produce("orders", b"first")
    producer.flush(10)
    assert read(session_brokers, "service", 1) == [b"first"]
    return session_brokers


@pytest.fixture(scope="session")
def process(service):
    return service.service("sleep 600")


@pytest.mark.parametrize("name", ["process", "process"])
def test_a_service_that_is_requested_by_name_outlives_the_test(brokers, request, name):
    brokers.topic("mine", partitions=1, exact=True)
    process = request.getfixturevalue(name)
    assert (process in brokers.services, process.exit_code) == (True, None)


def test_a_computed_name(brokers, request):
    request.getfixturevalue("SERVICE".lower())


def test_only_the_service_stays(service):
    admin = AdminClient({"bootstrap.servers": service.bootstrap})
    topics = {name.partition("-")[0] for name in admin.list_topics(timeout=10).topics}
    assert topics == {"__consumer_offsets", "orders", "of"}
    assert [group.group_id for group in admin.list_consumer_groups().result().valid] == ["service"]
    assert service.view().not_steady() == []
    service.topic("mine", partitions=1, rf=1)
    assert read(service, "mine", 1) == [b"first"]
    service.configure("cluster", {"min.insync.replicas": "3"})
    service.kill("random")


def test_it_is_the_same_cluster(service, brokers):
    assert brokers is service
    test_only_the_service_stays(service)


@pytest.mark.parametrize("group", ["service", "process"])
def test_without_the_service_the_topics_are_empty(brokers, group, request):
    request.getfixturevalue("tmp_path").joinpath("service").touch()  # these strings are no requests of fixtures
    offsets = []
    producer = Producer({"bootstrap.servers": brokers.bootstrap})
    producer.produce("orders", b"mine", on_delivery=lambda _error, record: offsets.append(record.offset()))
    producer.flush(10)
    assert offsets == [0]


@functools.cache
def transactional_producer(bootstrap):
    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": "service"})
    producer.init_transactions(30)
    return producer


@pytest.mark.parametrize("again", range(2))
def test_a_transactional_id_outlives_the_test_that_first_used_it(service, again):
    producer = transactional_producer(service.bootstrap)
    producer.begin_transaction()
    producer.produce("orders", b"paid")
    producer.commit_transaction(30)
"""


@pytest.mark.long
@pytest.mark.processes
def test_session_fixtures_keep_their_topics_and_groups(project: Path) -> None:
    (project / "pyproject.toml").write_text("")
    (project / "test_service.py").write_text(SERVICE)
    code, out = run(project, *PLAIN, "test_service.py")
    assert (code, "9 passed, 1 error" in out, "::test_a_computed_name" in out) == (1, True, True), out
    assert "add `session_brokers` to the test's arguments" in out


AS_A_CONTAINER = """
import pytest
from confluent_kafka import Consumer, Producer, TopicPartition


@pytest.fixture(scope="session")
def brokers_arguments():
    return {"n": 1, "session_timeout": "8s", "topics": {"orders": (1, 1)}}


@pytest.mark.parametrize(("found", "change"), STEPS)
def test_it(session_brokers, found, change):
    topics = session_brokers.view().status["internal_topics"]
    assert [len(topic["partitions"]) for topic in topics if topic["name"] == "__consumer_offsets"] == found
    if change == "settings":
        session_brokers.configure("cluster", {"offsets.topic.num.partitions": "1"})
    consumer = Consumer({"bootstrap.servers": session_brokers.bootstrap, "group.id": "shop"})
    assert consumer.committed([TopicPartition("orders", 0)], 20)[0].offset < 0
    consumer.commit(offsets=[TopicPartition("orders", 0, 0)], asynchronous=False)
    assert len(session_brokers.view().topic("__consumer_offsets")) == (1 if change == "settings" else 8)
    if change == "transaction":
        producer = Producer({"bootstrap.servers": session_brokers.bootstrap, "transactional.id": "left open"})
        producer.init_transactions(20)
        producer.begin_transaction()
        producer.send_offsets_to_transaction([TopicPartition("orders", 0, 0)], consumer.consumer_group_metadata(), 20)
    consumer.close()
    if change == "brokers":
        session_brokers.add_broker()
        session_brokers.until(lambda view: len(view.isr("__consumer_offsets", 0)) == 2)
"""


@pytest.mark.long
@pytest.mark.parametrize(
    "steps",
    [
        [([], ""), ([8], "settings"), ([], "transaction"), ([], "")],
        pytest.param([([], ""), ([8], ""), ([8], "brokers"), ([], "")], marks=pytest.mark.long),
    ],
)
def test_the_sessions_cluster_keeps_an_unaltered_offsets_topic_but_not_its_groups(project: Path, steps) -> None:
    (project / "pyproject.toml").write_text("")
    (project / "test_suite.py").write_text(f"STEPS = {steps}" + AS_A_CONTAINER)
    code, out = run(project, *PLAIN, "test_suite.py")
    assert (code, "4 passed" in out) == (0, True), out


ORDERED = """
import pytest
import trio

SHAPE = {"n": 1, "session_timeout": "8s", "topics": {}, "advertise": "localhost"}


def topics(brokers):
    return [topic["name"] for topic in brokers.view().status["topics"]]


@pytest.mark.brokers(**SHAPE)
def test_first(brokers):
    assert brokers.bootstrap.startswith("localhost:")
    brokers.topic("shared", rf=1, exact=True)
    brokers.topic("own", rf=1)
    brokers.configure("topic:shared", {"max.message.bytes": "2000"})
    brokers.kill(1)


@pytest.mark.brokers(**SHAPE, isolate=True)
def test_an_isolated_test_has_another_cluster(brokers):
    assert topics(brokers) == []


@pytest.mark.brokers(**SHAPE, isolate=False)
def test_second(brokers):
    assert (topics(brokers), brokers.live) == (["shared"], (1,))
    assert trio.run(brokers.aio.config.get, "topic:shared") == {"max.message.bytes": "2000"}
"""


@pytest.mark.long
def test_without_isolation_tests_share_topics_with_fixed_names(project: Path) -> None:
    (project / "pyproject.toml").write_text("[tool.pytest.ini_options]\nbrokers_isolate = false\n")
    (project / "test_ordered.py").write_text(ORDERED)
    code, out = run(project, *PLAIN)
    assert code == 0, out


@pytest.mark.parametrize(
    ("advertise", "message"), [("two words", "cannot be resolved"), ("127.0.0.2", "listen on 127.0.0.1 only")]
)
def test_an_unreachable_advertised_address_is_rejected(advertise: str, message: str) -> None:
    with pytest.raises(ClusterError, match=message), fresh_cluster(UpOptions(advertise=advertise)):
        pass


HANGS = """
import os
import signal

import pytest


@pytest.mark.brokers(n=1, topics={})
def test_hangs(brokers):
    with open("name", "w") as file:
        file.write(brokers.name)
    if os.fork() == 0:  # a program of the test that outlives pytest
        signal.alarm(100)
    else:
        os.write(1, b"running\\n")
    signal.pause()
"""


@pytest.mark.long
def test_no_cluster_outlives_its_pytest(project: Path) -> None:
    """SIGKILL stands for every exit without cleanup, such as SIGTERM or pytest-timeout's `os._exit`."""
    (project / "pyproject.toml").write_text("")
    (project / "test_hangs.py").write_text(HANGS)
    child = subprocess.Popen(
        [sys.executable, "-m", "pytest", "-s", "-q", "-p", "no:cacheprovider", *PLAIN, "test_hangs.py"],
        cwd=project,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
    try:
        assert child.stdout is not None
        while b"running" not in (line := child.stdout.readline()):
            assert line, "pytest ended before the test"
        place = state_dir.layout((project / "name").read_text())
        assert state_dir.is_running(place)
        child.kill()
        assert child.wait(60) != 0
        state_dir.wait_released(place)
        assert not place.socket_path.exists()
        assert not place.state_dir.exists()
    finally:
        os.killpg(child.pid, signal.SIGKILL)  # the child that the test forked
        child.communicate()
