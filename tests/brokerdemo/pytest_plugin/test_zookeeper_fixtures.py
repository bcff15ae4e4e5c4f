"""The report of a failed `zookeeper` test, clients that drop the chroot, and `session_zookeeper`."""

import re

import pytest

from tests.brokerdemo.scenario.pytest_in_project import PLAIN, run

pytestmark = pytest.mark.processes

TESTS = """
import pytest
from kazoo.client import KazooClient


def connect(request, hosts):
    client = KazooClient(hosts)
    client.start()
    request.addfinalizer(client.close)
    request.addfinalizer(client.stop)
    return client


@pytest.mark.parametrize("path", ["/jobs/1", "/jobs/2"])
def test_without_the_chroot(zookeeper, request, path):
    connect(request, zookeeper.hosts.partition("/")[0]).ensure_path(path)


def test_with_the_chroot(zookeeper, request):
    connect(request, zookeeper.hosts).create("/mine")


@pytest.mark.brokers(coordination=1)
def test_fails(zookeeper, request):
    client = connect(request, zookeeper.hosts)
    client.create("/lock", b"s3cr" + b"et", ephemeral=True)
    assert client.exists("/other") is None
    assert client.set_async("/lock", bytes(1_200_000)).wait(10)
    client.retry(client.exists, "/lock")
    zookeeper.kill(1)
    assert 1 + 1 == 3


@pytest.fixture(scope="session")
def service(session_zookeeper, request):
    assert "/" not in session_zookeeper.hosts
    return connect(request, session_zookeeper.hosts)


def test_the_service_is_cut_off(service, session_zookeeper):
    service.create("/kept")
    session_zookeeper.cut(service).__enter__()


def test_the_service_is_healed_and_keeps_its_znodes(service):
    assert service.exists_async("/kept").get(timeout=5)
"""


OVERRIDES = """
import pytest
from kazoo.client import KazooClient
from kazoo.security import make_digest_acl


class TestReplaced:
    @pytest.fixture
    def brokers(self):
        return "mine"

    @pytest.fixture
    def session_brokers(self):
        return "mine"

    @pytest.fixture
    def session_zookeeper(self):
        return "mine"

    def test_it(self, brokers, session_brokers, session_zookeeper):
        assert brokers == session_brokers == session_zookeeper == "mine"


@pytest.mark.parametrize("brokers, session_brokers, session_zookeeper", [(1, 2, 3)])
def test_parameters(brokers, session_brokers, session_zookeeper):
    pass


class TestExtended:
    @pytest.fixture
    def session_zookeeper(self, session_zookeeper):
        return session_zookeeper.hosts

    def test_it(self, session_zookeeper):
        assert ":" in session_zookeeper


class TestOwnServer:
    @pytest.fixture(scope="class")
    @staticmethod
    def session_zookeeper():
        from brokerdemo.testing.harness.zookeeper.fixture import zookeeper_server

        with zookeeper_server() as server, server.behind_proxy() as proxied:
            yield proxied

    @pytest.mark.parametrize("again", range(2))
    def test_it_is_healed(self, session_zookeeper, again):
        client = KazooClient(session_zookeeper.hosts)
        client.start()
        client.stop()
        client.close()
        session_zookeeper.cut().__enter__()


@pytest.mark.brokers(accept="outside-chroot")
def test_a_secret_outside_the_chroot(zookeeper):
    client = KazooClient(zookeeper.hosts.partition("/")[0])
    client.start()
    client.create("/secret", acl=[make_digest_acl("user", "password", all=True)])
    client.stop()
    client.close()
"""


@pytest.mark.long
def test_neither_a_suites_own_fixtures_nor_the_check_of_the_chroot_fail_a_test(project):
    (project / "pyproject.toml").write_text("")
    (project / "test_it.py").write_text(OVERRIDES)
    code, out = run(project, *PLAIN, "--brokers-explore")
    assert (code, "6 passed" in out) == (0, True), out


def test_the_fixtures_in_a_users_suite(project):
    (project / "pyproject.toml").write_text("")
    (project / "test_it.py").write_text(TESTS)
    _, out = run(project, *PLAIN)
    assert "1 failed, 5 passed, 2 errors" in out
    assert re.findall(r"\na client has dropped the chroot .* its znodes: (\S+);", out) == ["/jobs", "/jobs/2"]
    section = out.partition("- zookeeper -")[2]
    assert re.search(r"The faults:\n +[\d.]+ s  kill member 1\n", section)
    assert "member 1: dead" in section
    assert re.search(r"session \d \(0x\w+\): timeout \d+ ms, no connection", section)
    assert "create /lock (ephemeral) -> ok" in section
    assert "exists /other -> NoNode" in section
    assert re.search(r"closed connections:\n +member-\d: .* a frame of 1200\d+ bytes.*jute.maxbuffer", section), section
    assert re.search(r"sends 1200\d+ bytes", section)
    assert "/mine" not in section, "that was an earlier test"
    assert "s3cret" not in out
    folder = project / "brokers-report" / "test_it.py-test_fails"
    assert (folder / "member-1.log").stat().st_size > 0
    assert "kill member 1" in (folder / "zookeeper.html").read_text()
    assert "assert (1 + 1) == 3" in (folder / "test.txt").read_text()
