"""Tests for adding brokers to a running cluster and removing them."""

import json
import socket

import pytest
from kazoo.client import KazooClient

from brokerdemo.errors import ClusterError, Code
from tests.brokerdemo.cluster.conftest import Up


def test_add_then_drain_the_first_ones(up: Up) -> None:
    cluster = up(brokers=2)
    (added,) = cluster.call("add")["added"]
    assert added["broker"] == 3
    assert added["pid"] in {pid for pid, _ in cluster.processes().values()}
    assert [b["state"] for b in cluster.call("status")["brokers"]] == ["live"] * 3

    cluster.call("slow", targets=1, peers=2, delay_ms=1)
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


@pytest.mark.parametrize("coordination", [1, pytest.param(3, marks=pytest.mark.long)])
def test_a_cluster_starts_on_the_ipv6_loopback_address(up: Up, coordination: int) -> None:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this machine has no IPv6")
    cluster = up(brokers=1, host="::1", coordination=coordination)
    assert cluster.result["connect"].count("[::1]:") == coordination
    assert [broker["state"] for broker in cluster.call("status")["brokers"]] == ["live"]


def _events(cluster: object) -> list[dict[str, object]]:
    found: list[dict[str, object]] = []
    cluster.client.call("events", lambda line: found.append(line["event"]), since=0)  # type: ignore[attr-defined]
    return found
