"""The fixtures in suites that change their environment, and in environments where the fixtures cannot work."""

import os
import threading
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import KazooException
from kazoo.security import make_digest_acl

from brokerdemo.cluster import state_dir
from brokerdemo.common.errors import ClusterError
from brokerdemo.testing.harness.zookeeper.fixture import ZooKeeper, zookeeper_server
from tests.brokerdemo.scenario.pytest_in_project import PLAIN, run

CHANGES_EVERYTHING = """
import os, subprocess, sys, time
import pytest
from brokerdemo.scenario import NotInTime

pytestmark = pytest.mark.brokers(n=1, session_timeout="8s")


@pytest.fixture(autouse=True)
def own_world(monkeypatch, tmp_path):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    for name in ("monotonic", "monotonic_ns", "perf_counter"):
        monkeypatch.setattr(time, name, lambda now=getattr(time, name)(): now)


@pytest.mark.parametrize("never", [lambda: False, lambda view: False])
def test_timeouts_expire(brokers, never):
    with pytest.raises(NotInTime):
        brokers.until(never, within="100ms")


def test_the_cluster_is_found(brokers, monkeypatch):
    subprocess.run([sys.executable, "-m", "brokerdemo", "--cluster", brokers.name, "status"], check=True)
    monkeypatch.setenv("BROKERDEMO_HOME", "elsewhere")
    assert brokers.isr(brokers.topic("one-replica"), 0) == (1,)
"""


@pytest.mark.long
def test_a_suite_may_change_home_and_freeze_the_clock(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("BROKERDEMO_HOME")
    monkeypatch.delenv("XDG_STATE_HOME", raising=False)
    monkeypatch.setenv("HOME", str(project))
    (project / "pyproject.toml").write_text("")
    (project / "test_it.py").write_text(CHANGES_EVERYTHING)
    code, out = run(project, *PLAIN, f"--basetemp={project / 'tmp'}")
    assert code == 0, out
    assert list((project / ".local/state/brokerdemo/clusters").iterdir()) == []


# Plugins that imitate what matters of each environment.
OLD_PYTEST = """
import pytest
pytest.version_tuple = (8, 4, 2)
"""
GEVENT = """
import select, sys, types
sys.modules["gevent.monkey"] = types.SimpleNamespace(is_module_patched=lambda name: True)
vars(select).pop("epoll", None)
"""
PYTEST_SOCKET = """
import socket, sys, types
class Blocked(RuntimeError): ...
def connect(*_): raise Blocked
sys.modules["pytest_socket"] = types.SimpleNamespace(SocketBlockedError=Blocked, SocketConnectBlockedError=Blocked)
socket.socket.connect = connect
"""


@pytest.mark.processes
@pytest.mark.parametrize(
    ("plugin", "advice"),
    [(OLD_PYTEST, "pip install -U pytest"), (GEVENT, "brokerdemo run --"), (PYTEST_SOCKET, "--allow-hosts")],
    ids=["old pytest", "gevent", "pytest-socket"],
)
def test_only_tests_that_use_a_fixture_fail_and_get_advice(plugin: str, advice: str, project: Path) -> None:
    (project / "pyproject.toml").write_text("")
    (project / "surroundings.py").write_text(plugin)
    (project / "test_it.py").write_text("def test_cluster(brokers): ...\ndef test_other(): ...\n")
    _code, out = run(project, *PLAIN, "-p", "surroundings")
    assert ("1 passed, 1 error" in out, advice in out) == (True, True), out


def test_the_control_socket_is_in_the_home_if_tmp_is_read_only(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "access", lambda *_: False)
    monkeypatch.setenv("BROKERDEMO_HOME", "/state")
    assert state_dir.layout().socket_path.parent == Path("/state/sockets")
    monkeypatch.setenv("BROKERDEMO_HOME", "/state" * 20)
    with pytest.raises(ClusterError, match="/tmp cannot be written"):
        state_dir.layout()


@pytest.mark.processes
def test_the_zookeeper_fixture_survives_acls_writers_and_leaked_clients() -> None:
    def connect(zookeeper: ZooKeeper, **options: object) -> KazooClient:
        client = KazooClient(zookeeper.hosts, **options)
        leaked.callback(client.close)
        leaked.callback(client.stop)
        client.start()
        return client

    def write(client: KazooClient) -> None:
        with suppress(KazooException):
            while True:
                client.create("/queue/item-", sequence=True, makepath=True)
                has_written.set()

    has_written = threading.Event()
    with zookeeper_server() as server, ExitStack() as leaked:
        with server.for_test() as own:
            acl = [make_digest_acl("app", "word", all=True)]
            connect(own, auth_data=[("digest", "app:word")], default_acl=acl).create("/secret/key", makepath=True)
            connect(own).create("/plain/child", makepath=True)
            threading.Thread(target=write, args=[connect(own)], daemon=True).start()
            assert has_written.wait(60)
            for _ in range(60):
                connect(own)
        assert "plain" not in connect(own).get_children("/")
        with server.for_test() as following:
            assert connect(following).get_children("/") == []
