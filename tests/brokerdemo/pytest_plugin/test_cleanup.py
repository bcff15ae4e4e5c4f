"""The cleanup after a test undoes each kind of change, and the plugin's clusters are stopped or kept as promised.

The tests drive `Clusters` and `Lifecycle` as the fixtures do, which saves the start of a pytest for each.
"""

import gc
import json
import socket
import weakref
from contextlib import ExitStack

import pytest
import trio
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

import coordination
from brokerdemo.broker import znodes
from brokerdemo.cluster import state_dir
from brokerdemo.cluster.control_socket.client import ControlClient
from brokerdemo.common.errors import ClusterError
from brokerdemo.pytest_plugin.clusters import Clusters
from brokerdemo.testing.harness.fixtures.shell_fixture import ShellFixture
from tests.brokerdemo.scenario.pytest_in_project import run
from tests.kafka_clients import transient_errors

pytestmark = pytest.mark.processes

SHAPE = {"n": 2, "session_timeout": "6s", "topics": {"orders": (2, 2)}}


@pytest.fixture
def clusters(request):
    return request.getfixturevalue("_broker_clusters")


@pytest.fixture
def lifecycle(clusters):
    """The lifecycle of a cluster on which a test has begun, and which no fixture cleans up."""
    lifecycle = clusters.get(**SHAPE)
    lifecycle.begin_test()
    return lifecycle


@pytest.fixture
def cluster(lifecycle):
    return lifecycle.brokers


def produce(brokers, client_id="shop"):
    producer = Producer({"bootstrap.servers": brokers.bootstrap, "client.id": client_id})
    producer.produce("orders", b"order", partition=0)
    assert producer.flush(20) == 0


def commit(brokers):
    consumer = Consumer({"bootstrap.servers": brokers.bootstrap, "group.id": "shop"})
    consumer.commit(offsets=[TopicPartition("orders", 0, 1)], asynchronous=False)
    consumer.close()


def ask(brokers, verb, /, **arguments):
    return ControlClient(brokers.socket_path).call(verb, **arguments)


async def broker_config_znodes(hosts):
    async with coordination.connect(hosts) as zk:
        return await zk.children(znodes.CONFIG_BROKERS) if await zk.exists(znodes.CONFIG_BROKERS) else []


def state_of(brokers):
    view, admin = brokers.view(), AdminClient({"bootstrap.servers": brokers.bootstrap})
    consumer = Consumer({"bootstrap.servers": brokers.bootstrap, "group.id": "none"})
    offsets = transient_errors.ask(lambda: consumer.get_watermark_offsets(TopicPartition("orders", 0), timeout=20))
    consumer.close()
    return {
        "problems": view.not_steady() + [fault["kind"] for fault in view.status["faults"]],
        "brokers": view.brokers,
        "partitions": [name for name, _ in view.partitions()],
        "offsets": offsets,
        "groups": transient_errors.ask(lambda: admin.list_consumer_groups().result()).valid,
        "settings": [trio.run(brokers.aio.config.get, scope) for scope in ("cluster", "topic:orders")],
        "broker_settings": trio.run(broker_config_znodes, brokers.zookeeper),
        "load": view.status["prober"],
    }


CLEAN = {
    "problems": [],
    "brokers": (1, 2),
    "partitions": ["orders/0", "orders/1"],
    "offsets": (0, 0),
    "groups": [],
    "settings": [{}, {}],
    "broker_settings": [],
    "load": None,
}


def write_and_commit(brokers):
    brokers.topic("invoices", exact=True)
    produce(brokers)
    commit(brokers)
    brokers.load("20/s")


def delete_the_topic(brokers):
    brokers.delete_topic("orders")
    brokers.configure("cluster", {"log.level": "error"})


def leave_faults(brokers):
    brokers.configure("topic:orders", {"max.message.bytes": "2000"})
    brokers.begin("cut", 1, peers=2)
    brokers.pause(2)
    brokers.pause("coordination")


def make_the_brokers_unreachable(brokers):
    for broker in (1, 2):
        brokers.configure(f"broker:{broker}", {"advertised.listeners": f"PLAINTEXT://{closed_address()}"})


def closed_address():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return f"127.0.0.1:{server.getsockname()[1]}"


def change_the_partitions(brokers):
    brokers.delete_topic("orders")
    brokers.create_topic("orders", partitions=3)


def add_a_broker(brokers):
    ask(brokers, "add", brokers=1)
    brokers.topic("wide", rf=3)


@pytest.mark.parametrize(
    "test",
    [
        write_and_commit,
        delete_the_topic,
        change_the_partitions,
        leave_faults,
        make_the_brokers_unreachable,
        add_a_broker,
    ],
)
def test_the_cleanup_undoes_a_test(test, cluster, lifecycle, clusters):
    test(cluster)
    assert clusters.clean_up(lifecycle) == ""
    assert (clusters.get(**SHAPE), state_of(cluster)) == (lifecycle, CLEAN)


def test_the_cleanup_gives_brokers_the_ports_back_that_they_had_before_the_test(cluster, lifecycle):
    cluster.restart(1, new_port=True)  # as a session's fixture may
    lifecycle.begin_test()
    bootstrap = cluster.bootstrap
    cluster.restart("all", new_port=True)
    cluster.restart(2, new_port=True)
    cluster.kill(2)
    assert (lifecycle.clean_up(), cluster.bootstrap, state_of(cluster)) == ("", bootstrap, CLEAN)


@pytest.mark.long
def test_a_broker_keeps_its_new_port_while_another_program_has_the_old_one(cluster, lifecycle):
    bootstrap, old_port = cluster.bootstrap, cluster.view().status["brokers"][0]["port"]
    cluster.restart(1, new_port=True)
    with socket.create_server(("127.0.0.1", old_port)), pytest.warns(match="broker 1 keeps its new ports"):
        assert (lifecycle.clean_up(), state_of(cluster)) == ("", CLEAN)
    assert (lifecycle.clean_up(), cluster.bootstrap) == ("", bootstrap)


@pytest.fixture
def kept(clusters):
    """The cluster of a session, on which a test has begun."""
    lifecycle, stack = clusters.start(**SHAPE)
    with stack:
        lifecycle.keep()
        lifecycle.begin_test()
        yield lifecycle


def change_a_setting_and_undo_it(brokers):
    brokers.configure("cluster", {"offsets.topic.num.partitions": "1"})
    commit(brokers)
    brokers.configure("cluster", {"offsets.topic.num.partitions": None})


def add_a_broker_and_remove_it(brokers):
    brokers.remove_broker(brokers.add_broker(), drain=False)
    commit(brokers)


def create_the_offsets_topic(brokers):
    brokers.create_topic("__consumer_offsets", partitions=2)


@pytest.mark.parametrize(
    "test",
    [
        change_a_setting_and_undo_it,
        pytest.param(add_a_broker_and_remove_it, marks=pytest.mark.long),
        pytest.param(create_the_offsets_topic, marks=pytest.mark.long),
    ],
)
def test_an_offsets_topic_that_a_test_has_shaped_ends_with_it(test, kept):
    test(kept.brokers)
    assert (kept.clean_up(), kept.brokers.view().status["internal_topics"]) == ("", [])


def test_an_offsets_topic_that_replaces_an_inherited_one_ends_with_its_test(kept):
    commit(kept.brokers)
    assert kept.clean_up() == ""
    kept.begin_test()
    assert len(kept.brokers.view().topic("__consumer_offsets")) == 8
    create_the_offsets_topic(kept.brokers)
    assert (kept.clean_up(), kept.brokers.view().status["internal_topics"]) == ("", [])


def test_the_changes_of_a_sessions_fixture_that_starts_during_a_test_are_kept(kept):
    with kept.outliving_test():
        kept.brokers.configure("cluster", {"offsets.topic.num.partitions": "2"})
        kept.brokers.create_topic("__consumer_offsets", partitions=2)
        kept.brokers.restart(1, new_port=True)
    bootstrap = kept.brokers.bootstrap
    assert (kept.clean_up(), kept.brokers.bootstrap, len(kept.brokers.view().topic("__consumer_offsets"))) == (
        "",
        bootstrap,
        2,
    )


def test_what_a_leftover_client_creates_between_tests_is_deleted(cluster, lifecycle):
    cluster.topic("late", exact=True)
    lifecycle.begin_test()
    assert state_of(cluster) == CLEAN


def test_a_client_that_only_a_reference_cycle_keeps_alive_is_finalized(cluster, lifecycle):
    class Client:
        pass

    client = Client()
    client.itself, reference = client, weakref.ref(client)
    gc.collect()  # moves it to the oldest generation, which is rarely collected
    del client
    assert (lifecycle.clean_up(), reference()) == ("", None)


def test_a_service_ends_with_its_test_or_with_the_session_that_started_it(cluster, lifecycle):
    of_session = cluster.service("sleep 600")
    lifecycle.begin_test()
    of_test = cluster.service("sleep 600")
    assert (lifecycle.clean_up(), of_session.exit_code, of_test.exit_code) == ("", None, -15)
    session = Clusters()
    session._by_shape["any"] = (lifecycle, ExitStack())
    session.close()
    assert of_session.exit_code == -15


def test_a_report_has_the_requests_and_the_watches_of_the_failed_test_only(cluster, lifecycle, tmp_path):
    with cluster.watch():
        produce(cluster, "earlier")
    lifecycle.clean_up()
    lifecycle.begin_test()
    produce(cluster, "failed")
    assert "What watch() found" not in lifecycle.explain("test_shop", tmp_path)
    requests = "".join(log.read_text() for log in tmp_path.rglob("requests.ndjson"))
    assert ('"failed"' in requests, '"earlier"' in requests, lifecycle.failed) == (True, False, True)
    lifecycle.clean_up()


def test_reset_closes_an_open_watch_and_restores_the_settings_first(cluster):
    shell = ShellFixture(state_dir.layout(cluster.name))
    shell.begin_watch({})
    cluster.restart(2, new_port=True)
    bootstrap = cluster.bootstrap
    make_the_brokers_unreachable(cluster)
    shell.reset([("orders", 2, 2)])
    assert state_of(cluster) == CLEAN
    assert cluster.bootstrap == bootstrap, "a script has read the new ports, and keeps using them"
    with pytest.raises(ClusterError, match="no watch is open"):
        shell.end_watch({})


def test_a_cluster_that_has_lost_a_broker_is_replaced(cluster, lifecycle, clusters):
    ask(cluster, "remove", targets=[2])
    assert clusters.clean_up(lifecycle) == ""
    assert cluster.name not in state_dir.known()


@pytest.mark.long
def test_the_cluster_of_a_session_gets_a_new_broker_for_a_lost_one(cluster, lifecycle, clusters):
    lifecycle.keep()
    ask(cluster, "remove", targets=[1])
    assert (clusters.clean_up(lifecycle), cluster.brokers, cluster.view().not_steady()) == ("", (2, 3), [])
    clusters.close()


KEPT = """
import pytest

pytestmark = pytest.mark.brokers(n=1, session_timeout="8s", topics={})

def test_fails(brokers):
    brokers.topic("evidence", partitions=1, exact=True)
    assert False

def test_gets_another_cluster(brokers):
    assert brokers.view().status["topics"] == []
"""


@pytest.mark.long
def test_brokers_keep_leaves_the_failed_cluster_as_it_is_and_names_all_under_xdist(project, run_command):
    (project / "pyproject.toml").write_text("")
    (project / "test_shop.py").write_text(KEPT)
    try:
        _, out = run(project, "-p", "no:trio", "-p", "no:hypothesispytest", "-p", "no:anyio", "-n1", "--brokers-keep")
        names = sorted(state_dir.running())
        topics = [json.loads(run_command("status", "--cluster", name, "--json").stdout)["topics"] for name in names]
    finally:
        run_command("down", "--all", "-y", "--force")
    assert ("1 failed, 1 passed" in out, [len(cluster_topics) for cluster_topics in topics]) == (True, [1, 0]), out
    assert all(f"brokerdemo down --cluster {name}" in out for name in names), out
