"""Faults of the `zookeeper` fixture, as kazoo and our own client see them."""

import copy
import dataclasses
import json
import pickle
import queue
import signal
import socket
import subprocess
import sys
import time
from functools import partial

import pytest
import trio
from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss

import coordination
from brokerdemo.scenario import NotStruck
from brokerdemo.testing.harness.zookeeper.fixture import ZooKeeper
from brokerdemo.testing.harness.zookeeper.history import History
from brokerdemo.testing.harness.zookeeper.points import parse_point
from brokerdemo.testing.harness.zookeeper.proxy import Proxy
from coordination.recipes import Counter
from coordination.testing.raw_client import RawClient, create
from coordination.wire import opcodes, replies, requests
from coordination.wire.jute import INT_INT, pack_int


@pytest.fixture
def connect(zookeeper):
    def connect(hosts=zookeeper.hosts, retry_delay_s=0.01):
        client = KazooClient(hosts, connection_retry={"max_tries": -1, "delay": retry_delay_s})
        clients.append(client)
        client.start()
        client.states = queue.Queue()
        client.add_listener(client.states.put)
        return client

    clients = []
    yield connect
    for client in clients:
        client.stop()
        client.close()


def states_until_connected(client):
    return list(iter(lambda: client.states.get(timeout=30), "CONNECTED"))


@pytest.mark.parametrize(
    ("fault", "arguments", "takes_effect", "states"),
    [
        ("drop_request", {}, False, ["SUSPENDED"]),
        ("drop_reply", {}, True, ["SUSPENDED"]),
        ("expire", {}, False, ["SUSPENDED", "LOST"]),
        ("expire", {"after": True}, True, ["SUSPENDED", "LOST"]),
    ],
)
def test_a_fault_is_injected_at_the_nth_matching_request(zookeeper, connect, fault, arguments, takes_effect, states):
    client = connect()
    with getattr(zookeeper.on("create", path="/locks/*", nth=2), fault)(**arguments) as armed:
        client.create("/locks")
        client.create("/alive", ephemeral=True)
        client.create("/locks/first")
        with pytest.raises(ConnectionLoss):
            client.create("/locks/second")
        assert states_until_connected(client) == states
        client.create("/locks/third")
    assert armed.struck == 1
    assert armed.seen == {"create": 5}
    assert bool(client.exists("/locks/second")) == takes_effect
    assert bool(client.exists("/alive")) == ("LOST" not in states)


def test_kazoos_counter_repeats_a_change_and_ours_does_not(zookeeper, connect):
    async def add():
        async with coordination.connect(zookeeper.hosts) as zk:
            counter = Counter(zk, "/ours")
            await counter.add(1)
            async with zookeeper.on("setData", path="/ours").drop_reply():
                await counter.add(1)
            return await counter.get()

    counter = connect().Counter("/kazoo")
    with zookeeper.on("set", times=2).drop_reply():
        counter += 1
    assert counter.value == 3
    assert trio.run(add) == 2


def test_a_fault_that_is_never_triggered_lists_the_requests(zookeeper, connect):
    client = connect()
    client.create("/master")
    with pytest.raises(NotStruck) as miss, zookeeper.on("create", path="/master").drop_reply():  # noqa: PT012
        client.get_children("/")
        client.create_async("/master").wait()
    assert str(miss.value).splitlines()[1:] == [
        "     1  create /master (not counted: it failed with NodeExists)",
        "     1  getChildren /",
    ]


def test_of_two_faults_at_one_request_the_newer_takes_the_next(zookeeper, connect):
    client = connect()
    with zookeeper.on("create").drop_reply() as older, zookeeper.on("create").expire() as newer:
        for name, states in [("/first", ["SUSPENDED"]), ("/second", ["SUSPENDED", "LOST"])]:
            with pytest.raises(ConnectionLoss):
                client.create(name)
            assert states_until_connected(client) == states
    assert older.struck == 1
    assert newer.struck == 1
    assert client.get_children("/") == ["first"]
    with pytest.raises(NotStruck, match="An older fault took"):  # noqa: SIM117
        with zookeeper.on("exists").delay("1ms"), zookeeper.on("exists").drop_reply():
            client.exists("/")


def test_the_requests_of_a_client_without_the_chroot_are_listed(zookeeper, connect):
    hosts, _, chroot = zookeeper.hosts.partition("/")
    with pytest.raises(NotStruck) as miss, zookeeper.on("exists").drop_reply():
        connect(hosts).exists("/master")
    assert str(miss.value).splitlines()[1:] == [
        "     1  exists /master (not counted: it is outside the test's chroot)",
        f"A client without chroot support must begin its paths with /{chroot}.",
    ]


def test_a_client_that_is_reconnecting_still_has_its_session(zookeeper, connect):
    client, observer = connect(retry_delay_s=600), connect(zookeeper.direct_hosts)
    client.create("/alive", ephemeral=True)
    zookeeper.disconnect(client)
    assert client.states.get(timeout=30) == "SUSPENDED"
    with pytest.raises(NotStruck, match="1 session had no connection"), zookeeper.on("exists").drop_reply():
        client.exists_async("/")
    zookeeper.expire(client)
    assert not observer.exists("/alive")
    with pytest.raises(ValueError, match="has no session any more"):
        zookeeper.expire(client)
    with pytest.raises(ValueError, match="connect to that address first"):
        zookeeper.expire(observer)


def test_the_fixture_is_plain_data(zookeeper):
    assert copy.deepcopy(zookeeper) == zookeeper
    assert zookeeper.hosts in json.dumps(dataclasses.asdict(zookeeper))
    code = "import pickle, sys; zookeeper = pickle.load(sys.stdin.buffer); print(zookeeper.hosts); zookeeper.expire()"
    worker = subprocess.run([sys.executable, "-c", code], input=pickle.dumps(zookeeper), capture_output=True)
    assert worker.stdout.decode().strip() == zookeeper.hosts
    assert b"in the test's own process" in worker.stderr


GET_ROOT = requests.encode(requests.GetAcl(1, "/"))


@pytest.mark.parametrize(
    ("data", "half_close"),
    [
        (replies.frame(INT_INT.pack(1, opcodes.CREATE) + b"\0") + GET_ROOT, True),
        ((GET_ROOT + requests.encode(requests.Ping(opcodes.XID_PING))) * 50, True),
        (GET_ROOT + pack_int(10 << 20), False),
        (GET_ROOT + pack_int(-1), False),
    ],
    ids=["malformed request", "pings keep their place", "length above the limit", "negative length"],
)
def test_the_proxy_is_invisible(zookeeper, data, half_close):
    def replies_at(hosts):
        with RawClient(int(hosts.partition("/")[0].rpartition(":")[2])) as client:
            client.sock.sendall(data)
            if half_close:
                client.sock.shutdown(socket.SHUT_WR)
            return [frame[:4] + frame[12:] for frame in iter(client.frame, None)]  # without the zxids

    assert replies_at(zookeeper.hosts) == replies_at(zookeeper.direct_hosts)


def test_a_write_takes_effect_although_its_client_does_not_wait(zookeeper, connect):
    address, _, chroot = zookeeper.hosts.partition("/")
    events = queue.Queue()
    connect(zookeeper.direct_hosts).exists("/last", watch=events.put)
    with RawClient(int(address.rpartition(":")[2])) as client:
        client.sock.sendall(b"".join(requests.encode(create(f"/{chroot}/{name}")) for name in [*range(50), "last"]))
    assert events.get(timeout=30).type == "CREATED"


def test_a_reply_is_delayed(zookeeper, connect):
    client, began_s = connect(), time.monotonic()
    with zookeeper.on("getChildren", path="/").delay("100ms"):
        assert client.get_children("/") == []
    assert time.monotonic() - began_s >= 0.1


def test_a_client_is_killed_and_its_session_is_expired(zookeeper, connect):
    code = "import kazoo.client as k, sys; zk = k.KazooClient(sys.argv[1]); zk.start(); input(); "
    command = [sys.executable, "-c", code + "zk.create('/master', ephemeral=True)", zookeeper.hosts]
    observer = connect(zookeeper.direct_hosts)
    process = subprocess.Popen(command, stdin=subprocess.PIPE)
    with zookeeper.on("create").kill_client(process, delay="1ms"):
        process.communicate(b"\n")
    assert process.returncode == -signal.SIGKILL
    assert observer.exists("/master")
    zookeeper.expire()
    assert not observer.exists("/master")


def test_one_session_is_disconnected_and_expired(zookeeper, connect):
    with pytest.raises(ValueError, match="no client has a session"):
        zookeeper.expire()
    client, other = connect(), connect()
    zookeeper.disconnect(client)
    assert states_until_connected(client) == ["SUSPENDED"]
    zookeeper.expire(client)
    assert states_until_connected(client) == ["SUSPENDED", "LOST"]
    assert other.states.empty()


def test_the_proxy_mirrors_each_member_and_forwards_four_letter_words(zookeeper, connect, unused_address):
    with ZooKeeper(f"{zookeeper.direct_hosts.replace('/', f',{unused_address}/', 1)}").behind_proxy() as ensemble:
        with ensemble.for_test() as own, own.on("exists", path="/a").drop_request():
            client = connect(own.hosts)
            assert client.retry(client.exists, "/a") is None
        assert ensemble.hosts.count(",") == 1
        assert "Mode: " in client.command(b"srvr")
        client.stop()


@pytest.fixture
def unused_address():
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{bound.getsockname()[1]}"


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("crate:after:drop@/a", "use create, delete"),
        ("create#0:after:drop", "counted from 1"),
        ("create:after:NOT_COORDINATOR", "not a fault of ZooKeeper requests"),
        ("create:after:delay", "needs a duration"),
        ("create:after:drop=3s", "cannot last"),
        ("create:after:drop@master", "does not begin with a slash"),
    ],
)
def test_an_invalid_point_is_explained(text, error):
    with pytest.raises(ValueError, match=error):
        parse_point(text)


async def test_a_session_ends_although_its_connection_is_cut_while_it_closes(zookeeper, connect, nursery):
    def cut_once_closing():
        if history.steps and history.steps[-1].text == "close the session":
            proxy.disconnect(session_id)

    history, observer = History(), connect(zookeeper.direct_hosts)
    hosts, slash, chroot = zookeeper.direct_hosts.partition("/")
    proxy, add = Proxy(hosts, history, nursery), history.add
    history.add = lambda *step: (add(*step), cut_once_closing())
    client = await trio.to_thread.run_sync(connect, proxy.address_for("client") + slash + chroot)
    session_id, deleted = client.client_id[0], queue.Queue()
    await trio.to_thread.run_sync(partial(client.create, "/master", ephemeral=True))
    observer.exists("/master", watch=deleted.put)
    await trio.to_thread.run_sync(client.stop)
    assert deleted.get(timeout=5).type == "DELETED"


def test_an_ensemble_on_another_host_keeps_its_address():
    with ZooKeeper("zookeeper.invalid:2181/app", external=True).behind_proxy() as remote:
        assert remote.hosts == remote.direct_hosts == "zookeeper.invalid:2181/app"
        assert remote.proxy_hosts.startswith("127.0.0.1:")
        assert remote.proxy_hosts.endswith("/app")
