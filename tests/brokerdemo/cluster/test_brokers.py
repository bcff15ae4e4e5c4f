"""Tests for adding brokers to a running cluster and removing them."""

import json
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from kazoo.client import KazooClient

from brokerdemo.broker.znodes import Topic, TopicRequest
from brokerdemo.cluster import health
from brokerdemo.cluster.control_socket import verbs
from brokerdemo.cluster.up_options import TopicSpec
from brokerdemo.common.errors import ClusterError, Code
from tests.brokerdemo.cluster.conftest import Cluster, Up

pytestmark = pytest.mark.processes


def test_add_then_drain_the_first_ones(up: Up) -> None:
    cluster = up(brokers=2, session_timeout_ms=20_000)
    (added,) = cluster.call("add")["added"]
    assert added["broker"] == 3
    assert added["pid"] in {pid for pid, _ in cluster.processes().values()}
    assert [b["state"] for b in cluster.call("status")["brokers"]] == ["live"] * 3

    cluster.call(verbs.fault("slow", targets=1, peers=2, delay_ms=1))
    gone = cluster.processes()["broker 1"]
    assert cluster.call("remove", targets=1, drain=True)["removed"] == [1]
    assert gone not in cluster.processes().values()
    status = cluster.call("status")
    assert status["faults"] == []
    assert [(b["id"], b["state"]) for b in status["brokers"]] == [(2, "live"), (3, "live")]
    partitions = status["topics"][0]["partitions"]
    assert [sorted(p["replicas"]) for p in partitions] == [[2, 3]] * len(partitions)
    assert all(p["leader"] in (2, 3) for p in partitions)
    assert not any(e["event"] == "partition_offline" for e in _events(cluster))

    with pytest.raises(ClusterError, match="has 2 replicas, and only 1 live brokers would be left") as caught:
        cluster.call("remove", targets=2, drain=True)
    assert caught.value.code == Code.CONFLICT
    with pytest.raises(ClusterError, match="the last broker of this host cannot be removed"):
        cluster.call("remove", targets="all")
    assert [b["state"] for b in cluster.call("status")["brokers"]] == ["live"] * 2

    client = KazooClient(cluster.result["connect"])
    client.start()
    master = json.loads(client.get("/master")[0])
    client.stop()
    client.close()
    port = next(b["port"] for b in status["brokers"] if b["id"] == master["broker"])
    assert (master["host"], master["port"]) == ("127.0.0.1", port)


def status_once(cluster: Cluster, event: str, since: int, **fields: object) -> Any:
    """Wait for an event after the `seq` `since`, and return the status."""
    cluster.call("await", event={"event": event, **fields}, since=since, within_ms=20_000)
    return cluster.call("status")


@pytest.mark.long
def test_a_waiting_drain_is_shown_and_does_not_block_the_restart_that_ends_it(up: Up) -> None:
    cluster = up(topics=(TopicSpec(name="single", partitions=3, rf=1),))
    cluster.call("kill", targets=1, wait=False)
    since = status_once(cluster, "partition_offline", 0)["last_seq"]

    with pytest.raises(ClusterError, match="1 partition still has replicas"):
        cluster.call("remove", targets=1, drain=True, within_ms=300)
    assert not any(broker["draining"] for broker in status_once(cluster, "assignment_written", since)["brokers"])
    cluster.call("topics_create", name="with-1", partitions=1, rf=3)
    cluster.call("topics_delete", name="with-1")

    with ThreadPoolExecutor() as pool:
        is_moving = threading.Event()
        drain = pool.submit(cluster.client.call, "remove", lambda _step: is_moving.set(), targets=1, drain=True)
        assert is_moving.wait(20)
        status = cluster.call("status")
        assert [broker["draining"] for broker in status["brokers"]] == [True, False, False]
        (stall,) = status["stalls"]
        assert stall.endswith("makes no progress: there is no leader to copy from")
        with pytest.raises(ClusterError, match="cannot be created"):
            cluster.call("topics_create", name="with-1", partitions=1, rf=3)
        cluster.call("restart", targets=1, within_ms=20_000)
        assert drain.result(20)["removed"] == [1]


@pytest.mark.long
def test_a_restart_that_waits_for_another_broker_does_not_block_restart_all(up: Up) -> None:
    cluster = up(topics=(TopicSpec(name="t", partitions=1, rf=3),))
    cluster.call("kill", targets=1)
    cluster.call("kill", targets="2,3", wait=False)
    since = cluster.call("status")["last_seq"]
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(cluster.call, "restart", targets=1, within_ms=60_000)
        status_once(cluster, "broker_registered", since, broker=1)
        cluster.call("restart", targets="all", within_ms=20_000)
        assert waiting.result(20)["restarted"][0]["in_sync_ms"]


@pytest.mark.long
def test_status_shows_a_topic_without_partitions(up: Up) -> None:
    cluster = up(brokers=1)
    client = KazooClient(cluster.result["connect"])
    client.start()
    client.create("/topics/wide", Topic("id", request=TopicRequest(1, 2)).encode())
    client.stop()
    client.close()
    (problem,) = health.problems(cluster.call("status"))
    assert problem == "topic wide has no partitions: it needs 2 brokers, and 1 can take replicas"


@pytest.mark.parametrize("coordination", [1, pytest.param(3, marks=pytest.mark.long)])
def test_a_cluster_starts_on_the_ipv6_loopback_address(up: Up, coordination: int) -> None:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6")
    cluster = up(brokers=1, host="::1", coordination_host="::1", coordination=coordination)
    assert cluster.result["connect"].count("[::1]:") == coordination
    assert [broker["state"] for broker in cluster.call("status")["brokers"]] == ["live"]


def _events(cluster: object) -> list[dict[str, object]]:
    found: list[dict[str, object]] = []
    cluster.client.call("events", lambda line: found.append(line["event"]), since=0)  # type: ignore[attr-defined]
    return found


def test_the_topic_of_the_prober_does_not_prevent_a_drain(up: Up) -> None:
    cluster = up(topics=(TopicSpec(name="t", partitions=2, rf=2),), session_timeout_ms=20_000)
    cluster.call("load", rate_per_s=50)
    assert cluster.call("remove", targets=1, drain=True)["removed"] == [1]
    (probed,) = cluster.call("status")["internal_topics"]
    assert [sorted(partition["replicas"]) for partition in probed["partitions"]] == [[2, 3]] * 3
    assert cluster.call("check")["lost"] == 0
    with pytest.raises(ClusterError, match=r"t/\d has 2 replicas"):
        cluster.call("remove", targets=2, drain=True)


@pytest.mark.long
def test_a_dead_replica_of_the_prober_does_not_prevent_a_drain(up: Up) -> None:
    cluster = up(brokers=4, topics=(), session_timeout_ms=20_000)
    cluster.call("load", rate_per_s=50)
    cluster.call("kill", targets=4)
    assert cluster.call("remove", targets=1, drain=True, within_ms=40_000)["removed"] == [1]
