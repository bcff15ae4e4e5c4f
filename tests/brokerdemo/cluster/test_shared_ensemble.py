"""Tests for `up --connect`: an external coordination service, and two supervisors that share one like two hosts."""

import os
import re
import signal
import socket
import time
from collections import Counter
from collections.abc import Iterator
from itertools import chain
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
import trio

import coordination
from brokerdemo.__main__ import main
from brokerdemo.broker import znodes
from brokerdemo.cluster import cluster_state, state_dir
from brokerdemo.cluster.operations import topics
from brokerdemo.cluster.up_options import TopicSpec
from brokerdemo.common.errors import ClusterError, Code
from coordination.testing.server import Server, serve
from tests.brokerdemo.cluster.conftest import Up

pytestmark = pytest.mark.processes

LONG_TIMEOUT_MS = 20_000


@pytest.fixture
def service() -> Iterator[str]:
    """Yield the connect string of a coordination server that belongs to no cluster."""
    with serve() as server:
        yield server.connect


def test_two_hosts_one_cluster(up: Up, service: str, capsys, monkeypatch) -> None:
    topic = (TopicSpec(name="demo", partitions=4, rf=2),)
    here = up(name="here", connect=service, broker_ids=(1, 2), topics=topic, session_timeout_ms=LONG_TIMEOUT_MS)
    there = up(name="there", connect=service, broker_ids=(3, 4), topics=topic, session_timeout_ms=LONG_TIMEOUT_MS)
    assert there.result["topics"][0]["existed"] is True
    assert state_dir.running() == ["here", "there"]
    assert there.call("status")["cluster"] == "there"
    with pytest.raises(ClusterError, match="broker 1 ended while starting") as caught:
        up(name="third", connect=service, broker_ids=(1,), topics=(), session_timeout_ms=500)  # the id is taken
    assert caught.value.code == Code.CONFLICT
    status = there.call("status")
    assert [(b["id"], b["state"], b["local"]) for b in status["brokers"]] == [
        (1, "live", False),
        (2, "live", False),
        (3, "live", True),
        (4, "live", True),
    ]
    assert status["coordination"]["mode"] == "external"
    assert status["controller"]["id"] in (1, 2)
    with pytest.raises(ClusterError, match="runs on another host") as caught:
        there.call("kill", targets="controller")
    assert caught.value.code == Code.NOT_FOUND
    with pytest.raises(ClusterError, match="external"):
        here.call("kill", targets="coordination")

    wide = there.call("topics_create", name="wide", partitions=8, rf=2)
    assert {p["leader"] for p in wide["partitions"]} == {1, 2, 3, 4}

    # Kill a broker whose controller runs on the other host.
    (worker,) = there.call("kill", targets=3, within_ms=15_000)["faults"]
    assert worker["detected_by"] == "certificate"
    assert worker["recovered"] is True
    # Kill both brokers of the controller's host. The other host takes over.
    for fault in here.call("kill", targets="all", within_ms=15_000)["faults"]:
        assert fault["detected_by"] == "certificate"
        assert fault["new_controller"]["id"] == 4
        offline = set(fault["offline"])  # demo's replicas were both here
        assert {name for name in fault["led"] if name.startswith("demo/")} >= {
            n for n in offline if n.startswith("demo/")
        }
    restarted = here.call("restart", targets="all")["restarted"]
    assert {restart["broker"] for restart in restarted} == {1, 2}
    assert {b["id"]: b["state"] for b in here.call("status")["brokers"]} == {
        1: "live",
        2: "live",
        3: "dead",  # on the other host, where it was not restarted
        4: "live",
    }
    with pytest.raises(ClusterError, match="broker 3 runs on another host") as caught:
        here.call("restart", targets=3)
    assert "controller" not in caught.value.why, "it is not a valid target here"
    for host, remote in (("here", "3, 4"), ("there", "1, 2")):
        monkeypatch.setenv("BROKERDEMO_CLUSTER", host)
        assert main(["status"]) == 0
        printed = capsys.readouterr().out
        assert f"on another host: brokers {remote}" in printed
        assert ("restart 3" in printed) == (host == "there")


@pytest.fixture
def durable(tmp_path: Path) -> Iterator[Server]:
    """Yield a coordination server with a data directory, so that it can be killed and restarted."""
    with serve(tmp_path / "service") as server:
        yield server


@pytest.mark.long
def test_a_death_certificate_is_retried_after_an_outage_of_the_service(up: Up, durable: Server) -> None:
    cluster = up(brokers=2, controller=1, connect=durable.connect, session_timeout_ms=LONG_TIMEOUT_MS)
    durable.kill()
    cluster.call("await", event={"event": "coordination_suspended"}, since=0, within_ms=10_000)
    before = cluster.call("events")["last_seq"]
    cluster.call("kill", targets=2, wait=False)
    cluster.call("await", event={"event": "process_exited", "broker": 2}, since=before, within_ms=10_000)
    durable.serve()
    lost = cluster.call("await", event={"event": "broker_lost", "broker": 2}, since=before, within_ms=15_000)
    assert lost["event"]["by"] == "certificate"
    closed = cluster.call("await", event={"event": "session_closed", "broker": 2}, since=before, within_ms=10_000)
    assert closed["event"]["outcome"] == "closed"


def sessions(port: int) -> int:
    """Return the number of sessions on the coordination server at this port."""
    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.sendall(b"mntr")
        answer = connection.makefile().read()
    return int(re.search(r"zk_global_sessions\s+(\d+)", answer)[1])  # type: ignore[index]


@pytest.mark.long
def test_the_supervisor_reports_the_granted_timeout_and_survives_the_expiry_of_its_session(up: Up) -> None:
    """The supervisor is paused until its session has expired, as would happen in a network partition."""
    with serve(options=["--4lw", "mntr", "--min-session-timeout", "1s", "--max-session-timeout", "1s"]) as server:
        cluster = up(brokers=1, connect=server.connect, topics=(), session_timeout_ms=500)
        assert cluster.result["session_timeout_ms"] == cluster.call("status")["session_timeout_ms"] == 1_000
        since = cluster.call("events")["last_seq"]
        supervisor, _ = cluster.processes()["supervisor"]
        os.kill(supervisor, signal.SIGSTOP)
        before = sessions(server.port)
        while sessions(server.port) == before:
            time.sleep(0.05)  # poll, because the server reports no event when a session expires
        os.kill(supervisor, signal.SIGCONT)
        cluster.call("await", event={"event": "coordination_resumed"}, since=since)
        cluster.call("topics_create", name="after", partitions=1, rf=1)
        assert [broker["state"] for broker in cluster.call("status")["brokers"]] == ["live"]
        cluster.call("down")


@pytest.mark.long
def test_a_broker_that_joins_while_a_topic_is_created_gets_its_share(up: Up, service: str, tmp_path: Path) -> None:
    async def read() -> cluster_state.ClusterState:
        async with coordination.connect(service) as zk:
            return await cluster_state.read(zk)

    async def create_after(stale: cluster_state.ClusterState) -> None:
        """Create the topic as a supervisor does that has read the brokers before the third one joined."""
        context = Mock(embedded=False)
        context.brokers.by_id = {1: Mock(data_dir=tmp_path), 2: Mock(data_dir=tmp_path)}
        context.coordination.read = AsyncMock(return_value=stale)
        context.coordination.client = lambda _purpose: coordination.connect(service)
        with trio.fail_after(30):
            async with coordination.connect(service) as zk, zk.watch_data(znodes.BALANCED_BROKERS) as changes:
                async for znode in changes:
                    if znode is not None and 3 in znodes.BalancedBrokers.decode(znode[0]).broker_epochs:
                        break
        await topics.create(context, "orders", 6, 2)

    shared = {"connect": service, "topics": (), "session_timeout_ms": LONG_TIMEOUT_MS}
    here = up(name="here", broker_ids=(1, 2), **shared)
    stale = trio.run(read)
    up(name="there", broker_ids=(3,), **shared)
    trio.run(create_after, stale)
    here.call("topics_create", name="later", partitions=1, rf=1)  # the controller handles the topics in order

    placed = [partition.replicas for (topic, _), partition in trio.run(read).partitions.items() if topic == "orders"]
    assert Counter(chain.from_iterable(placed)) == {1: 4, 2: 4, 3: 4}


@pytest.mark.long
def test_a_broker_that_another_host_has_removed_cannot_take_a_replica(up: Up, service: str) -> None:
    shared = {"connect": service, "topics": (), "session_timeout_ms": LONG_TIMEOUT_MS}
    here = up(name="here", broker_ids=(1,), **shared)
    up(name="there", broker_ids=(2, 3), **shared).call("remove", targets=3, drain=True)
    with pytest.raises(ClusterError, match="topic orders cannot be created"):
        here.call("topics_create", name="orders", partitions=1, rf=3, within_ms=2_000)
