"""Tests of a cluster in a simulated macOS (tests/macos), with 256 open files and one loopback address."""

import os
import signal
import socket
import struct
from collections.abc import Iterator
from pathlib import Path

import pytest

from brokerdemo.cluster.control_socket import verbs
from brokerdemo.common.errors import ClusterError
from tests.brokerdemo.cluster.conftest import Cluster, Up, cluster_in, wait_gone

pytestmark = pytest.mark.processes

SIMULATION = Path(__file__).parents[2] / "macos"
RESET = struct.pack("ii", 1, 0)


@pytest.fixture(scope="module", autouse=True)
def macos() -> Iterator[None]:
    """Make every process that this module starts run in the macOS simulation."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(SIMULATION))
        yield


@pytest.fixture(scope="module")
def mac(macos: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with cluster_in(tmp_path_factory.mktemp("home"), brokers=5, session_timeout_ms=4_000) as cluster:
        yield cluster


def test_a_killed_controller_is_replaced(mac: Cluster) -> None:
    (fault,) = mac.call("kill", targets="controller")["faults"]
    assert fault["detected_by"] == "certificate"
    mac.call("restart", targets=fault["target"])


def test_a_network_cut_works_with_one_loopback_address(mac: Cluster) -> None:
    since = mac.call("events")["last_seq"]
    mac.call(verbs.fault("cut", targets=1, peers="coordination"))
    lost = mac.call("await", event={"event": "broker_lost"}, since=since, within_ms=30_000)
    assert lost["event"]["broker"] == 1
    mac.call("heal")
    mac.call("await", event={"event": "broker_registered", "broker": 1}, since=since, within_ms=30_000)


def test_immediate_connection_resets_are_harmless(mac: Cluster) -> None:
    before = mac.processes()
    ports = [mac.call("status")["brokers"][0]["port"], int(mac.result["connect"].rpartition(":")[2])]
    for port in ports * 50:
        with socket.create_connection(("127.0.0.1", port)) as client:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
    assert [broker["state"] for broker in mac.call("status")["brokers"]] == ["live"] * 5
    assert mac.processes() == before


def test_topics_whose_names_differ_in_case_cannot_share_a_directory(mac: Cluster) -> None:
    mac.call("topics_create", name="orders", partitions=1, rf=1)
    with pytest.raises(ClusterError, match="Orders cannot be stored beside orders: this file system ignores case"):
        mac.call("topics_create", name="Orders", partitions=1, rf=1)


def test_no_process_outlives_the_zygote(up: Up) -> None:
    cluster = up(brokers=2, topics=())
    cluster.call("pause", targets=[1, "coordination"], wait=False)
    processes = cluster.processes()
    os.kill(processes["zygote"][0], signal.SIGKILL)
    assert wait_gone(processes) == {}
