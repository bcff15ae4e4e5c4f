"""Which cluster each front end opens, and the minimum of its timeouts. Each row is released behaviour.

The front ends run in this process, and end at their first request, because no supervisor is started.
"""

import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from brokerdemo.cluster.control_socket.client import ControlClient
from brokerdemo.cluster.external import supervisor
from brokerdemo.cluster.processes import launcher
from brokerdemo.testing.certify import certification
from brokerdemo.testing.explore.zookeeper.server import Server
from brokerdemo.testing.harness.observation.observer import ClusterObserver, DefaultTimeout
from tests.brokerdemo.cli.conftest import STATUS, Cli, Fake


class Behaviour(NamedTuple):
    like_kafka: bool
    session_timeout_ms: int
    certificates: bool
    kafka_version: int


OURS, KAFKAS = Behaviour(False, 1500, True, 3), Behaviour(True, 9000, False, 4)
NOT_STARTED = None
EXTERNAL_MS = 180_000
SWITCH, SLOW_SESSION = "like-kafka = true", 'session-timeout = "20s"'
BOOTSTRAP = "127.0.0.1:1"  # nothing connects to it


class Row(NamedTuple):
    """A command line, with the cluster that it starts and the minimum timeout of its waits."""

    line: str
    cluster: Behaviour | None
    min_timeout_ms: int
    declared: str = ""
    """The arguments of `@scenario` in mine.py, and of the `brokers` marker in test_mine.py."""
    file: str = ""
    """The content of brokerdemo.toml."""
    variable: str = ""
    """An environment variable, as NAME=VALUE."""


def session(cluster: Behaviour, seconds: float) -> Behaviour:
    return cluster._replace(session_timeout_ms=round(seconds * 1000))


KILL = "true,{broker}"
"""Stands for the commands without which `certify` could try no fault on an external cluster. It is never run."""
SCENARIO, CERTIFY, SHORT_FORM = "scenario run scenarios/mine.py", "certify true", "certify true --reads in --writes out"
EXPLORED = session(OURS, 10)
ROWS = [
    # A scenario: the command line, then its declaration, then the environment and the file.
    Row(SCENARIO, OURS, 0),
    Row(f"{SCENARIO} --like-kafka", KAFKAS, 63_000),
    Row(SCENARIO, KAFKAS, 63_000, file=SWITCH),
    Row(SCENARIO, KAFKAS, 63_000, variable="BROKERDEMO_LIKE_KAFKA=true"),
    Row(SCENARIO, OURS, 0, file=SWITCH, variable="BROKERDEMO_LIKE_KAFKA=false"),
    Row(SCENARIO, OURS, 0, declared="like_kafka=False", file=f"{SWITCH}\n{SLOW_SESSION}"),
    Row(f"{SCENARIO} --like-kafka", KAFKAS, 63_000, declared="like_kafka=False"),
    Row(f"{SCENARIO} --no-like-kafka", OURS, 0, declared="like_kafka=True"),
    Row(SCENARIO, OURS, 0, file=SLOW_SESSION),
    Row(SCENARIO, KAFKAS, 63_000, declared="like_kafka=True", file=SLOW_SESSION),
    Row(f"{SCENARIO} --like-kafka", session(KAFKAS, 20), 140_000, file=SLOW_SESSION),
    Row(f"{SCENARIO} --like-kafka", session(KAFKAS, 2), 14_000, declared="session_timeout='2s'", file=SLOW_SESSION),
    Row(SCENARIO, Behaviour(False, 9000, False, 3), 27_000, declared="session_timeout='9s', certificates=False"),
    Row(SCENARIO, OURS._replace(kafka_version=4), 0, file="kafka-version = 4"),
    Row(SCENARIO, OURS, 0, declared="kafka_version=3", file="kafka-version = 4"),
    Row(f"{SCENARIO} --kafka-version 3", KAFKAS._replace(kafka_version=3), 63_000, declared="like_kafka=True"),
    Row(f"{SCENARIO} --on ours", NOT_STARTED, 0, declared="like_kafka=True"),
    Row(f"{SCENARIO} --on kafkas", NOT_STARTED, 63_000),
    Row(f"{SCENARIO} --bootstrap {BOOTSTRAP}", NOT_STARTED, EXTERNAL_MS),
    # Pytest: the declaration, then the suite's choice. It reads neither the environment nor the file.
    Row("pytest scenarios", OURS, 0, file=SWITCH, variable="BROKERDEMO_LIKE_KAFKA=true"),
    Row("pytest scenarios --brokers-like-kafka", KAFKAS, 63_000),
    Row("pytest scenarios --brokers-like-kafka", OURS, 0, declared="like_kafka=False"),
    Row("pytest scenarios -o brokers_like_kafka=false", KAFKAS, 63_000, declared="like_kafka=True"),
    Row(f"pytest scenarios --brokers-bootstrap {BOOTSTRAP}", NOT_STARTED, EXTERNAL_MS),
    Row("pytest -k plain", OURS, 0, file=SWITCH, variable="BROKERDEMO_LIKE_KAFKA=true"),
    Row("pytest -k plain -o brokers_like_kafka=true", KAFKAS, 63_000),
    Row("pytest -k plain -o brokers_like_kafka=false --brokers-like-kafka", KAFKAS, 63_000),
    Row("pytest -k plain --brokers-like-kafka", OURS, 0, declared="like_kafka=False"),
    Row("pytest -k plain --brokers-like-kafka", OURS, 0, declared="like_kafka=None"),
    Row("pytest -k plain --brokers-like-kafka", session(KAFKAS, 2), 14_000, declared="session_timeout='2s'"),
    Row("pytest -k plain", Behaviour(False, 9000, False, 3), 0, declared="session_timeout='9s', certificates=False"),
    Row(f"pytest -k plain --brokers-bootstrap {BOOTSTRAP}", NOT_STARTED, EXTERNAL_MS, declared="like_kafka=True"),
    Row("pytest -k explored", OURS, 0),
    Row("pytest -k explored --brokers-like-kafka", KAFKAS, 63_000),
    # The fixture `certify`: its argument, then the marker, then Kafka's timing. It ignores the suite's choice.
    Row("pytest -k certified -o brokers_like_kafka=false", KAFKAS, 63_000),
    Row("pytest -k certified --brokers-like-kafka", OURS, 0, declared="like_kafka=False"),
    Row("pytest -k certified", session(KAFKAS, 2), 14_000, declared="session_timeout='2s'"),
    Row("pytest -k quickly", OURS, 0, declared="like_kafka=True"),
    Row(
        f"pytest -k certified --brokers-bootstrap {BOOTSTRAP} --brokers-kill {KILL} --brokers-restart {KILL}",
        NOT_STARTED,
        EXTERNAL_MS,
    ),
    # The command `certify` always has a minimum. Only its short form has Kafka's timing by default.
    Row(CERTIFY, OURS, 10_500, file=SLOW_SESSION),
    Row(f"{CERTIFY} --session-timeout 2s", session(OURS, 2), 14_000),
    Row(CERTIFY, session(KAFKAS, 20), 140_000, file=f"{SWITCH}\n{SLOW_SESSION}"),
    Row(f"{CERTIFY} --no-like-kafka", OURS, 10_500, variable="BROKERDEMO_LIKE_KAFKA=true"),
    Row(SHORT_FORM, KAFKAS, 63_000, file=SLOW_SESSION),
    Row(SHORT_FORM, OURS, 10_500, file="like-kafka = false"),
    Row(SHORT_FORM, KAFKAS._replace(kafka_version=3), 63_000, variable="BROKERDEMO_KAFKA_VERSION=3"),
    Row(f"{SHORT_FORM} --certificates", KAFKAS._replace(certificates=True), 63_000),
    Row(
        f"{SHORT_FORM} --bootstrap {BOOTSTRAP} --kill {KILL} --restart {KILL}",
        NOT_STARTED,
        EXTERNAL_MS,
        file="like-kafka = false",
    ),
    # The command `explore` has its own session timeout, and no minimum.
    Row("explore true", EXPLORED, 0, file=SLOW_SESSION),
    Row("explore true --no-certificates", EXPLORED._replace(certificates=False), 0),
    Row("explore true --session-timeout 2s", session(OURS, 2), 0),
    Row("explore true --like-kafka", KAFKAS, 0),
    Row("explore true", session(KAFKAS, 20), 0, file=SLOW_SESSION, variable="BROKERDEMO_LIKE_KAFKA=true"),
    Row("explore true --no-like-kafka", EXPLORED, 0, file=SWITCH),
    # `run` reads every source, as `up` does. Neither it nor `reset` and `watch` have a minimum.
    Row("run -- true", OURS, 0),
    Row("run -- true", session(OURS, 20), 0, file=SLOW_SESSION),
    Row("run --like-kafka -- true", session(KAFKAS, 3), 0, file=SLOW_SESSION, variable="BROKERDEMO_SESSION_TIMEOUT=3s"),
    Row("run --no-like-kafka -- true", OURS, 0, file=SWITCH),
    Row("reset --heal-only --cluster kafkas", NOT_STARTED, 0),
    Row("watch begin --cluster kafkas", NOT_STARTED, 0),
    # An exercise has only what its check declares.
    Row("exercise test 2 --seeds 1", session(OURS, 6), 0, file=SWITCH),
]

SCENARIO_FILE = """
from brokerdemo.scenario import scenario

@scenario(topics={{}}, {})
async def mine(cluster): ...
"""
TEST_FILE = """
import pytest

pytestmark = pytest.mark.brokers({})

def test_plain(brokers): ...

@pytest.mark.explore
def test_explored(brokers): ...

def test_certified(certify):
    certify("true", reads="in", writes="out")

def test_quickly(certify):
    certify("true", reads="in", writes="out", like_kafka=False)
"""


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> list[Behaviour]:
    """The clusters that a front end has asked for. No process is started."""
    clusters = []

    def start(options: Any, *_: object) -> list[object]:
        clusters.append(Behaviour(*(getattr(options, name) for name in Behaviour._fields)))
        return []

    async def no_address(_: Server) -> None: ...

    monkeypatch.setattr(launcher, "start", start)
    monkeypatch.setattr(launcher, "spawn_early", lambda: None)
    monkeypatch.setattr(Server, "address", no_address)
    monkeypatch.setattr(certification, "Controls", lambda *_: None)  # it asks git for the files of the project
    monkeypatch.setattr(supervisor, "_start", lambda *_: None)
    monkeypatch.setattr(supervisor, "_finish", lambda *_, **__: None)
    return clusters


@pytest.fixture
def handles(monkeypatch: pytest.MonkeyPatch) -> list[ClusterObserver]:
    """The objects through which a front end uses its cluster."""
    created, create = [], ClusterObserver.__init__

    def create_and_note(self: ClusterObserver, *arguments: Any, **named: Any) -> None:
        create(self, *arguments, **named)
        created.append(self)

    monkeypatch.setattr(ClusterObserver, "__init__", create_and_note)
    return created


def write_project(row: Row, monkeypatch: pytest.MonkeyPatch) -> None:
    Path("scenarios").mkdir()
    Path("scenarios/mine.py").write_text(SCENARIO_FILE.format(row.declared))
    Path("test_mine.py").write_text(TEST_FILE.format(row.declared))
    Path("pytest.ini").write_text("")
    Path("brokerdemo.toml").write_text(row.file)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(Path.cwd()))
    if row.variable:
        monkeypatch.setenv(*row.variable.split("="))


def run_pytest(words: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    plugins = ["-p", "brokerdemo.pytest_plugin.plugin", "-p", "no:cacheprovider", "-p", "no:unraisableexception"]
    pytest.main([*words, *plugins, "--import-mode=importlib", "--assert=plain", "--tb=line", "--capture=no"])
    sys.modules.pop("test_mine", None)


@pytest.mark.parametrize("row", ROWS, ids=lambda row: " | ".join(filter(None, (row.line, *row[3:]))))
def test_a_front_end_opens_the_cluster_that_its_sources_describe(
    row: Row,
    cli: Cli,
    start_fake: Callable[[str], Fake],
    started: list[Behaviour],
    handles: list[ClusterObserver],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.chdir(tmp_path)
    write_project(row, monkeypatch)
    for name, cluster in (("ours", OURS), ("kafkas", KAFKAS)):
        if name in row.line:
            start_fake(name).answers["status"] = lambda _, cluster=cluster: STATUS | cluster._asdict()
    if BOOTSTRAP in row.line:
        status = STATUS | {"internal_topics": [], "session_timeout_ms": None, "warnings": [], "harm": []}
        monkeypatch.setattr(ControlClient, "call", lambda *_: status)

    if row.line.startswith("pytest"):
        run_pytest(row.line.split()[1:], monkeypatch)
    else:
        cli(row.line)

    assert set(started) == {row.cluster} - {NOT_STARTED}
    assert {handle._timeout_ms(DefaultTimeout("0s")) for handle in handles} == {row.min_timeout_ms}
    assert {handle._timeout_ms("2s") for handle in handles} == {2000}, "a written timeout is never raised"
