"""Well-known ZooKeeper incidents, staged with the `zookeeper` fixture and noticed by kazoo."""

import inspect

import pytest
from kazoo.client import KazooClient

import coordination
from brokerdemo.common.errors import ClusterError
from brokerdemo.pytest_plugin import fixtures
from brokerdemo.scenario import NotInTime

pytestmark = pytest.mark.brokers(coordination=3)


@pytest.fixture(scope="module")
def _zookeeper_ensembles():
    """The plugin's fixture, but stopped after this module, because an idle ensemble keeps using CPU time."""
    yield from inspect.unwrap(fixtures._zookeeper_ensembles)()


@pytest.fixture
def connect(zookeeper):
    """A function that starts a client. The client's `states` are the changes of its state."""
    clients = []

    def connect(timeout=10, **options):
        retry = {"max_tries": -1, "max_delay": 0.2}
        client = KazooClient(zookeeper.hosts, timeout, connection_retry=retry, command_retry=retry, **options)
        clients.append(client)
        client.start()
        client.states = []
        client.add_listener(client.states.append)
        return client

    yield connect
    for client in clients:
        client.stop()
        client.close()


def test_a_session_survives_the_loss_of_the_quorum(zookeeper, connect):
    client, leader = connect(), zookeeper.leader()
    client.create("/mine", ephemeral=True)
    dead = zookeeper.kill_together("follower", "follower")
    assert {leader, *dead} == {1, 2, 3}
    with pytest.raises(NotInTime, match=f"waited 50ms for a leader.*member {dead[0]}: dead"):
        zookeeper.leader(within="50ms")
    with pytest.raises(ValueError, match="no leader without a quorum"):
        zookeeper.kill("leader")
    with pytest.raises(ValueError, match="without a quorum"):
        zookeeper.expire(client)
    zookeeper.until(lambda: client.states)
    zookeeper.restart(dead[0])
    assert client.retry(client.exists, "/mine")
    assert zookeeper.members()[dead[1]] == "dead"
    zookeeper.restart("dead")
    assert zookeeper.members()[dead[1]] == "follower"


def test_a_client_leaves_its_paused_member(zookeeper, connect):
    client = connect(timeout=3)
    with zookeeper.paused(client) as member:
        zookeeper.until(lambda: client.states)
        zookeeper.until(lambda: zookeeper.member_of(client) != member)
        assert client.states[0] == "SUSPENDED"
        assert zookeeper.leader() != member
    assert zookeeper.members()[member] == "follower"


def test_a_holder_that_is_cut_off_loses_its_lock(zookeeper, connect):
    holder, rival = connect(timeout=2), connect()
    holder.Lock("/lock").acquire()
    with zookeeper.cut(holder):
        assert rival.Lock("/lock").acquire(timeout=20)
        assert "LOST" not in holder.states, "kazoo learns of an expiry only from a server"
    zookeeper.until(lambda: "LOST" in holder.states)
    assert rival.states == []


def test_a_short_cut_only_delays_a_request(zookeeper, connect):
    client = connect()
    with zookeeper.cut():
        creation = client.create_async("/late")
        assert not creation.wait(0.2)
    assert creation.get(timeout=10) == "/late"
    assert client.states == []


def test_all_faults_are_undone_after_a_test(zookeeper, connect):
    with zookeeper.for_test() as inner:
        inner.pause("follower")
        inner.kill("leader")
        inner.cut().__enter__()
    assert sorted(zookeeper.members().values()) == ["follower", "follower", "leader"]
    assert connect().get_children("/") == []


@pytest.mark.parametrize("target", [0, 4, "leder", "observer", "all", None])
def test_an_invalid_target_is_named(zookeeper, target):
    with pytest.raises(ValueError, match=str(target)):
        zookeeper.kill(target)


@pytest.mark.brokers
def test_a_fault_of_a_member_needs_the_marker(zookeeper):
    with pytest.raises(ClusterError, match="coordination=3"):
        zookeeper.kill("leader")


@pytest.mark.long
async def test_our_own_client_is_a_target(zookeeper):
    async with coordination.connect(zookeeper.hosts) as client:
        member = zookeeper.member_of(client)
        assert zookeeper.kill(client) == member


@pytest.mark.long
def test_a_session_expires_while_a_member_is_paused(zookeeper, connect):
    client = connect(timeout=6)
    zookeeper.pause(1)
    zookeeper.expire(client)
    zookeeper.until(lambda: "LOST" in client.states, within="20s")


@pytest.mark.long
@pytest.mark.parametrize(
    "roles",
    [
        pytest.param(["standalone"], marks=pytest.mark.brokers(coordination=1)),
        pytest.param(
            ["follower", "follower", "leader", "observer"], marks=pytest.mark.brokers(coordination=3, observers=1)
        ),
    ],
)
def test_a_session_survives_restarts(zookeeper, connect, roles):
    client = connect(timeout=30)
    client.create("/mine", ephemeral=True)
    for target in (*zookeeper.members(), "all"):
        zookeeper.restart(target)
        assert client.retry(client.exists, "/mine")
    assert sorted(zookeeper.members().values()) == roles
    assert "SUSPENDED" in client.states


@pytest.mark.long
def test_a_new_client_can_read_without_a_quorum(zookeeper, connect):
    zookeeper.kill_together("follower", "follower")
    zookeeper.until(lambda: "read-only" in zookeeper.members().values())
    client = connect(read_only=True)
    assert client.get_children("/") == []
    assert client.client_state == "CONNECTED_RO"


@pytest.mark.parametrize(
    ("method", "arguments", "message"),
    [("cut", ["leader"], "only a client"), ("until", [True], "lambda"), ("kill_together", [], "needs targets")],
)
def test_a_wrong_call_says_what_to_write(zookeeper, method, arguments, message):
    with pytest.raises((TypeError, ValueError), match=message):
        getattr(zookeeper, method)(*arguments)


@pytest.mark.long
def test_the_ensemble_comes_back_empty(zookeeper, connect):
    old = connect()
    for _ in range(20):
        old.create("/job-", sequence=True)
    zookeeper.restart("follower", clean=True)
    assert len(connect().get_children("/")) == 20, "one member gets its data back from the leader"
    zookeeper.restart("all", clean=True)
    assert connect().get_children("/") == []
    assert not old.connected, "it has seen a later zxid than the members"
