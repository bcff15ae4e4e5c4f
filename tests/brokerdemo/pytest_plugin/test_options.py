"""The arguments of the markers and the options of the plugin take effect, and its failures fail a test."""

import json
import re
import socket
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from brokerdemo.cluster.up_options import TopicSpec, UpOptions
from brokerdemo.common.events import NO_FENCE
from brokerdemo.pytest_plugin.clusters import Clusters
from brokerdemo.testing.harness.control import fresh_cluster
from brokerdemo.testing.harness.zookeeper.fixture import zookeeper_server
from tests.brokerdemo.scenario.pytest_in_project import PLAIN, run


@pytest.mark.usefixtures("project")
@pytest.mark.parametrize(
    ("argument", "value", "option", "expected"),
    [
        ("n", 2, "brokers", 2),
        ("session_timeout", "7s", "session_timeout_ms", 7000),
        ("topics", {"t": (2, 1)}, "topics", (TopicSpec(name="t", partitions=2, rf=1),)),
        ("certificates", False, "certificates", False),
        ("certificates", None, "certificates", False),
        ("seed", 7, "seed", 7),
        ("tls", True, "tls", True),
        ("sasl", "me:secret", "sasl", "me:secret"),
        ("kafka_version", 4, "kafka_version", 4),
        ("like_kafka", True, "session_timeout_ms", 9000),
        ("like_kafka", True, "certificates", False),
        ("like_kafka", True, "kafka_version", 4),
        ("host", "127.0.0.2", "host", "127.0.0.2"),
        ("advertise", "localhost", "advertise", "localhost"),
        ("coordination", 3, "coordination", 3),
        ("racks", ["a", "b"], "racks", ("a", "b")),
        ("broker_ids", range(7, 9), "ids", (7, 8)),
        ("unsafe", NO_FENCE, "unsafe", NO_FENCE),
    ],
)
def test_a_marker_argument_configures_the_cluster(
    argument: str, value: Any, option: str, expected: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert getattr(options_for({argument: value}, monkeypatch), option) == expected


@pytest.mark.usefixtures("project")
def test_without_arguments_a_cluster_has_the_defaults_of_up(monkeypatch: pytest.MonkeyPatch) -> None:
    options = options_for({}, monkeypatch)
    assert options == UpOptions(name=options.name, base_port=0, seed=42, load_per_s=0, logs_requests=True)


def options_for(arguments: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> UpOptions:
    """Return the cluster options that `@pytest.mark.brokers(**arguments)` results in, without starting a cluster."""

    def stop(options: UpOptions) -> None:
        raise InterruptedError(options)

    monkeypatch.setattr(fresh_cluster, "fresh_cluster", stop)
    with pytest.raises(InterruptedError) as stopped:
        Clusters().get(**arguments)
    return stopped.value.args[0]


@pytest.fixture
def unstarted(monkeypatch: pytest.MonkeyPatch) -> Clusters:
    """`Clusters` in which each cluster is only the dict of its arguments."""
    monkeypatch.setattr(Clusters, "start", lambda _, **shape: (shape, ExitStack()))
    return Clusters()


def test_only_tests_with_equal_values_share_a_cluster(unstarted: Clusters) -> None:
    for shape in (
        {},
        {"n": 5},
        {"n": 3},
        {"n": 3, "isolate": False},
        {"topics": {"a": (1, 1)}},
        {"topics": {"a": (2, 1)}},
    ):
        assert unstarted.get(**shape) == {"isolate": True, **shape}
        assert unstarted.get(**shape) is unstarted.get(**dict(reversed(shape.items())))


@pytest.mark.parametrize(
    ("advertise", "is_shared"),
    [(None, False), ("DOCKER://localhost", False), ("DOCKER://localhost:29092", True), ("localhost:29092", True)],
)
def test_a_session_with_a_fixed_port_has_one_cluster(unstarted: Clusters, advertise: str, is_shared: bool) -> None:
    shape = unstarted.session_shape = {"advertise": advertise}
    assert (unstarted.for_session(**shape) is unstarted.get(**shape)) == is_shared


def test_a_marker_overrides_the_choice_of_the_suite(unstarted: Clusters) -> None:
    clusters = Clusters(like_kafka=True)
    assert clusters.get()["like_kafka"] is True
    assert clusters.get(like_kafka=False)["like_kafka"] is False


KILLS = """
def test_kill(brokers):
    print("like Kafka:", brokers.like_kafka)
    brokers.kill(1{})
"""


@pytest.mark.long
@pytest.mark.parametrize(
    ("options", "signal", "is_like_kafka"),
    [
        (["--brokers-like-kafka"], "", True),
        pytest.param(["-o", "brokers_like_kafka=true"], "", True, marks=pytest.mark.long),
        pytest.param(["-o", "brokers_like_kafka=false"], "", False, marks=pytest.mark.long),
        pytest.param([], ", signal='TERM'", False, marks=pytest.mark.long),
    ],
)
def test_no_reminder_if_the_suite_has_chosen_or_has_only_shut_brokers_down(
    project: Path, options: list[str], signal: str, is_like_kafka: bool
) -> None:
    marker = "import pytest\npytestmark = pytest.mark.brokers(n=1, topics={})\n"
    (project / "pyproject.toml").write_text("")
    (project / "test_shop.py").write_text(marker + KILLS.format(signal))
    code, out = run(project, *PLAIN, "-s", *options)
    assert code == 0, out
    assert f"like Kafka: {is_like_kafka}" in out
    assert "--brokers-like-kafka" not in out


SCENARIOS = '''
from brokerdemo.scenario import scenario

@scenario(brokers=1, topics={}, metrics={"mine_ms": "ms"}, thresholds={"mine_ms": "max<1"})
async def too_slow(cluster):
    """Miss the threshold."""
    cluster.metric("mine_ms", 2)
'''

TESTS = """
import pytest

pytestmark = pytest.mark.brokers(n=1, session_timeout="8s", topics={})

def test_unable_to_recover(brokers):
    def heal():
        raise AssertionError("broker 1 stays dead")

    brokers.topic("kept", partitions=1, exact=True)
    brokers.heal = heal

def test_a_new_cluster_follows(brokers):
    assert brokers.view().status["topics"] == []
    brokers.topic("fixed", partitions=1, exact=True)
    brokers.topic("unique", partitions=1)

def test_only_generated_names_are_deleted_without_isolation(brokers):
    assert [topic["name"] for topic in brokers.view().status["topics"]] == ["fixed"]

def test_reported(brokers):
    assert False
"""


@pytest.mark.long
@pytest.mark.processes
def test_a_failed_scenario_and_a_failed_cleanup_fail_their_tests(project: Path) -> None:
    (project / "pyproject.toml").write_text("[tool.pytest.ini_options]\nbrokers_isolate = false\n")
    (project / "scenarios").mkdir()
    (project / "scenarios" / "too_slow.py").write_text(SCENARIOS)
    (project / "test_shop.py").write_text(TESTS)
    code, out = run(project, *PLAIN, "--scenario-repeat=2", "--scenario-seed=7", "--brokers-report=evidence")
    assert (code, "2 failed, 3 passed, 1 error" in out) == (1, True), out
    assert "FAILED scenarios/too_slow.py::too_slow" in out
    assert "the test left the cluster unable to recover:\nbroker 1 stays dead" in out
    assert (project / "evidence/test_shop.py-test_reported/report.html").exists()
    (result,) = (json.loads(path.read_text()) for path in project.glob("home/runs/*/result.json"))
    assert (result["seed"], len(result["runs"])) == (7, 2)


EXTERNAL_CONFTEST = """
from dataclasses import astuple
import pytest
from brokerdemo.cluster.external import supervisor
from brokerdemo.scenario import experiment

def stop(user, options):
    pytest.fail(f"{user} got {astuple(options)}", pytrace=False)

supervisor.supervised = lambda options, *_: stop("the fixture", options)
experiment.run_variant = lambda _, __, options: stop("the scenario", options.external)
"""


@pytest.mark.processes
@pytest.mark.parametrize(
    ("in_ini", "on_command_line", "is_shared"),
    [
        ("", [], True),
        ("--brokers-shared", ["--brokers-dedicated"], False),
        ("--brokers-dedicated", ["--brokers-shared"], True),
    ],
)
def test_the_options_for_an_external_cluster_reach_the_fixture_and_the_scenarios(
    project: Path, in_ini: str, on_command_line: list[str], is_shared: bool
) -> None:
    """The project's conftest.py replaces the code that would connect to the cluster."""
    (project / "pyproject.toml").write_text(f"[tool.pytest.ini_options]\naddopts = {in_ini!r}\n")
    (project / "conftest.py").write_text(EXTERNAL_CONFTEST)
    (project / "client.properties").write_text("security.protocol=PLAINTEXT")
    (project / "scenarios").mkdir()
    (project / "scenarios" / "too_slow.py").write_text(SCENARIOS)
    (project / "test_shop.py").write_text("def test_shop(brokers): pass")
    words, expected = ["--brokers-client-config=client.properties", *on_command_line], []
    for prefix, user, address in (
        ("brokers", "the fixture", "127.0.0.1:1"),
        ("scenario", "the scenario", "127.0.0.1:2"),
    ):
        commands = {verb: f"{prefix}-{verb} {{broker}}" for verb in ("kill", "restart", "pause", "resume", "stop")}
        words += [f"--{prefix}-{name}={value}" for name, value in {"bootstrap": address, **commands}.items()]
        *released, stop = commands.values()
        expected.append(f"{user} got {(address, *released, 'client.properties', stop, is_shared)}")
    _, out = run(project, *PLAIN, *words)
    assert [line for line in expected if line not in out] == [], out


EXPLORE_CONFTEST = """
import pytest
from brokerdemo.pytest_plugin import exploration

exploration._explore = lambda item, marker: pytest.exit(f"{item.name} is explored")
"""


@pytest.mark.processes
def test_brokers_explore_explores_each_test_that_uses_a_cluster(project: Path) -> None:
    (project / "pyproject.toml").write_text("")
    (project / "conftest.py").write_text(EXPLORE_CONFTEST)
    (project / "test_shop.py").write_text("def test_plain(): pass\ndef test_shop(brokers): pass")
    _, out = run(project, *PLAIN, "--brokers-explore")
    assert ("1 passed" in out, "test_shop is explored" in out) == (True, True), out


@pytest.mark.processes
def test_the_zookeeper_option_selects_the_server_of_the_fixture(project: Path) -> None:
    (project / "pyproject.toml").write_text("")
    with zookeeper_server() as server:
        test = f"def test_shop(zookeeper): assert zookeeper.direct_hosts.startswith('{server.hosts}/')"
        (project / "test_shop.py").write_text(f"{test}\ndef test_failover(zookeeper): zookeeper.kill('leader')")
        code, out = run(project, *PLAIN, f"--zookeeper={server.hosts}")
    assert (code, "1 passed, 1 skipped" in out) == (0, True), out


@pytest.mark.processes
def test_a_test_is_skipped_if_it_would_be_explored_on_an_external_cluster(project: Path) -> None:
    (project / "pyproject.toml").write_text("")
    (project / "test_shop.py").write_text("import pytest\n@pytest.mark.explore\ndef test_shop(brokers): pass")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        code, out = run(project, *PLAIN, "-rs", f"--brokers-bootstrap=127.0.0.1:{silent.getsockname()[1]}")
    assert (code, "1 skipped" in out, "an external cluster cannot be explored" in out) == (0, True, True), out


EXPLORED = """
import os
import pytest
from confluent_kafka import Producer

pytestmark = pytest.mark.brokers(n=1, session_timeout="8s", topics={})

def write_once(brokers):
    topic, offsets = brokers.topic("payments", partitions=1), []
    producer = Producer({"bootstrap.servers": brokers.bootstrap, "log_level": 0})
    producer.produce(topic, b"paid", on_delivery=lambda _, record: offsets.append(record.offset()))
    producer.flush()
    assert offsets == [0]

def test_without_a_marker(brokers):
    write_once(brokers)

@pytest.mark.explore(accept="Produce#1:after:drop", setup="touch prepared-$BROKERDEMO_RUN")
def test_accepted(brokers):
    os.remove("prepared-" + os.environ["BROKERDEMO_RUN"])
    write_once(brokers)

@pytest.mark.explore(setup="echo no database; false")
def test_setup_fails(brokers):
    pass
"""


@pytest.mark.long
@pytest.mark.processes
def test_any_test_can_be_explored_and_the_marker_has_a_setup_and_accepted_points(project: Path) -> None:
    (project / "pyproject.toml").write_text("")
    (project / "test_shop.py").write_text(EXPLORED)
    code, out = run(project, *PLAIN, "--brokers-explore-at=Produce#1:after:drop")
    assert (code, "1 failed, 1 passed, 1 error" in out) == (1, True), out
    assert "FAILED test_shop.py::test_without_a_marker" in out
    assert "the test fails at Produce#1:after:drop" in out
    assert "the setup failed\nno database" in out


EXPLORE_ARGUMENTS = """
import collections, os, socket
import pytest
from confluent_kafka import Producer

pytestmark = pytest.mark.brokers(n=1, session_timeout="8s", topics={"payments": (1, 1)})
runs = collections.Counter()

def write(brokers, client="shop"):
    offsets = []
    producer = Producer({"bootstrap.servers": brokers.bootstrap, "client.id": client, "log_level": 0})
    producer.produce("payments", b"paid", on_delivery=lambda _, record: offsets.append(record.offset()))
    producer.flush()
    return offsets[0]

@pytest.mark.explore(at=["Produce#1:after:kill_client", "Produce#1:before:stop_client"])
def test_a_killed_or_stopped_service_is_restarted(brokers):
    runs["service"] += 1
    service = brokers.service(["sh", "-c", "echo started; exec sleep 600"])
    brokers.until(lambda: service.output)
    write(brokers)
    brokers.until(lambda: service.output.count("started") == min(2, runs["service"]))

@pytest.mark.explore(at="Produce#1:after:drop", client="shop")
def test_other_clients_get_no_fault(brokers):
    assert write(brokers, "other") == 0
    write(brokers)

@pytest.mark.explore(at=["Produce#1:after:drop", "Produce#1:before:drop"], first=True, strict=True)
def test_fails(brokers):
    runs["failing"] += 1
    assert write(brokers) == 0

database = socket.create_server(("127.0.0.1", 0))
ADDRESS = f"127.0.0.1:{database.getsockname()[1]}"

@pytest.mark.explore(at="Produce#1:before:drop", destination=ADDRESS)
def test_the_destination_is_behind_a_proxy(brokers):
    assert os.environ["BROKERDEMO_DESTINATION"] != ADDRESS
    with socket.create_connection(os.environ["BROKERDEMO_DESTINATION"].split(":")) as connection:
        connection.sendall(b"INSERT")
        with database.accept()[0] as accepted:
            assert accepted.recv(6) == b"INSERT"
    write(brokers)

def test_the_first_failure_ends_the_exploration_and_is_not_repeated():
    assert runs["failing"] == 2
"""

WITHOUT_EVIDENCE = """
import pytest

pytestmark = pytest.mark.brokers(n=1, session_timeout="8s", topics={})

@pytest.mark.explore(client="shop")
def test_no_requests(brokers):
    pass

@pytest.mark.explore(at="EndTxn#1:after:drop")
def test_not_reached(brokers):
    pass

@pytest.mark.explore(at="Produce#1:after:kill_client")
def test_no_service(brokers):
    pass

@pytest.mark.explore(every="point")
def test_wrong_argument(brokers):
    pass

@pytest.mark.explore(at="Metadata#1:before:drop", accept="EndTxn:*")
def test_no_such_point(brokers):
    pass

@pytest.mark.explore
def test_no_cluster():
    pass
"""


@pytest.mark.long
def test_the_arguments_of_the_explore_marker_take_effect_and_a_test_fails_without_evidence(project: Path) -> None:
    (project / "pyproject.toml").write_text("")
    (project / "test_arguments.py").write_text(EXPLORE_ARGUMENTS)
    (project / "test_evidence.py").write_text(WITHOUT_EVIDENCE)
    code, out = run(project, *PLAIN)
    assert code == 1, out
    assert "6 failed, 4 passed, 1 error" in out
    assert re.findall(r"^FAILED (\S+)", out, re.MULTILINE) == [
        "test_arguments.py::test_fails",
        "test_evidence.py::test_no_requests",
        "test_evidence.py::test_not_reached",
        "test_evidence.py::test_no_service",
        "test_evidence.py::test_wrong_argument",
        "test_evidence.py::test_no_such_point",
    ]
    without_evidence = out[out.index("_ test_no_requests _") :]
    assert "nothing to explore" in without_evidence
    assert "EndTxn:* is accepted, but the program has no such point" in without_evidence
    assert "ERROR test_evidence.py::test_no_cluster" in out
    assert "not judged: " in without_evidence
