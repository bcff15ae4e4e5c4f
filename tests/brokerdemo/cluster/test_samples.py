"""The supervisor samples the brokers' logs and clients, and runs the dashboard's demo clients."""

import json
import signal
import subprocess
import sys
import time

import pytest

from brokerdemo.cluster.processes.host import start_time
from brokerdemo.cluster.up_options import TopicSpec
from brokerdemo.common.errors import ClusterError, Code
from tests.brokerdemo.cluster.conftest import children_of, wait_gone

pytestmark = pytest.mark.processes

DEMO = (TopicSpec(name="demo", partitions=2, rf=3),)


def sample_when(cluster, holds):
    """Poll, as the dashboard does, until a sample has something."""
    deadline = time.monotonic() + 40
    while not holds(sample := cluster.call("sample")):
        assert time.monotonic() < deadline, sample
        time.sleep(0.05)
    return sample


def events(cluster):
    with cluster.client.request("events", since=0) as lines:
        return [line["event"] for line in lines]


def owners(sample):
    members = sample["groups"].get("demo-group", {}).get("members", ())
    return {member["client_id"]: len(member["partitions"]) for member in members}


def test_the_demo_clients_appear_in_samples_and_in_the_record_of_a_fault(up):
    cluster = up(topics=DEMO, session_timeout_ms=20_000)
    cluster.call("on", at="Produce#1:before:NOT_ENOUGH_REPLICAS", client="demo-producer")
    cluster.call("traffic", action="start", target="all")
    sample = sample_when(cluster, lambda sample: owners(sample) == {"demo-consumer-1": 1, "demo-consumer-2": 1})
    assert sample["producers"]["demo-producer"]["errors"] == {"NOT_ENOUGH_REPLICAS": 1}

    command = [sys.executable, "-m", "brokerdemo", "groups", "describe", "demo-group", "--watch", "--json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as watch:
        first, second = (json.loads(watch.stdout.readline())["partitions"] for _ in range(2))
        watch.send_signal(signal.SIGINT)
    assert (first != second, watch.returncode) == (True, 130)

    (fault,) = cluster.call("kill", targets="leader:demo/0", damage="lose-disk")["faults"]
    before = [e for e in events(cluster) if e["event"] == "brokers_sampled" and e["t_ns"] < fault["t_ns"]][-1]
    assert [logs["partitions"]["demo/0"][1] > 0 for logs in before["logs"]] == [True] * 3
    sample = sample_when(cluster, lambda sample: sample["producers"]["demo-producer"]["longest_gap"])
    assert {logs["broker"] for logs in sample["logs"]} == {1, 2, 3} - {fault["target"]}


@pytest.mark.long
def test_a_cluster_without_faults_records_no_sample_and_ends_its_demo_clients(up):
    cluster = up(topics=DEMO)
    cluster.call("traffic", action="start", target="1")
    sample_when(cluster, owners)
    cluster.call("traffic", action="pause", target="demo-consumer-1")
    assert [event for event in events(cluster) if event["event"] == "brokers_sampled"] == []
    children = children_of(cluster.processes()["zygote"][0])
    assert len(children) == 1 + 1 + 3 + 3  # the supervisor, the coordination server, the brokers and the clients
    identities = {pid: (pid, start_time(pid)) for pid in children}
    cluster.call("down")
    assert wait_gone(identities) == {}


@pytest.mark.long
@pytest.mark.parametrize(
    ("action", "target", "code"),
    [("start", "all", Code.NOT_FOUND), ("kill", "broker 1", Code.NOT_FOUND), ("explode", "", Code.USAGE)],
)
def test_traffic_rejects_what_it_cannot_do(action, target, code, up):
    with pytest.raises(ClusterError) as caught:
        up(brokers=1, topics=()).call("traffic", action=action, target=target)
    assert caught.value.code == code
