"""The times in the supervisor's replies agree with the events and with the caller's clock."""

import time

import pytest

from brokerdemo.cluster.control_socket import verbs
from tests.brokerdemo.cluster.conftest import cluster_in

pytestmark = pytest.mark.processes

LONG_MS = 600_000


def now_ms():
    return time.monotonic() * 1000


@pytest.fixture(scope="module")
def started(tmp_path_factory):
    """A cluster, and the time just before its start."""
    began_ms = now_ms()
    with cluster_in(tmp_path_factory.mktemp("home"), brokers=4) as cluster:
        cluster.call("config_set", scope="cluster", settings={"reassign.delay.ms": str(LONG_MS)})
        yield cluster, began_ms


@pytest.fixture
def cluster(started):
    return started[0]


def timed(cluster, verb, **fields):
    """Send a request. Return the time before it, its reply, and the time after it."""
    return now_ms(), cluster.call(verb, **fields), now_ms()


def last_ms(cluster, name, **fields):
    """Return the time of the last event with this name and these fields."""
    with cluster.client.request("events", since=0) as lines:
        events = [line["event"] for line in lines]
    return [event["t_ns"] / 1e6 for event in events if ({"event": name} | fields).items() <= event.items()][-1]


def test_uptimes_count_from_the_start(started):
    cluster, began_ms = started
    asked_ms, status, replied_ms = timed(cluster, "status")
    starting_ms = last_ms(cluster, "cluster_starting")
    assert asked_ms - starting_ms - 1 < status["uptime_ms"] < replied_ms - began_ms
    for broker in status["brokers"]:
        registered_ms = last_ms(cluster, "broker_registered", broker=broker["id"])
        assert asked_ms - registered_ms < broker["uptime_ms"] < replied_ms - starting_ms


def test_an_added_broker_is_timed_until_it_has_registered(cluster):
    asked_ms, reply, _ = timed(cluster, "add", brokers=1)
    (added,) = reply["added"]
    began_ms = last_ms(cluster, "broker_registered", broker=added["broker"]) - added["registered_ms"]
    assert asked_ms < began_ms < last_ms(cluster, "process_started", broker=added["broker"])


def test_a_pause_counts_down_and_its_end_is_timed_until_the_broker_has_registered(cluster):
    cluster.call("pause", targets=2, for_ms=LONG_MS, wait=True)
    resumes_ms = last_ms(cluster, "fault_injected") + LONG_MS
    scheduled = cluster.call("await", event={"event": "replica_moves_scheduled", "broker": 2}, since=0)["event"]
    moves_ms = scheduled["t_ns"] / 1e6 + scheduled["in_ms"]
    asked_ms, status, replied_ms = timed(cluster, "status")
    assert resumes_ms - replied_ms - 1 < status["brokers"][1]["resumes_in_ms"] < resumes_ms - asked_ms
    (due,) = (move for move in status["replica_moves_due"] if move["broker"] == 2)
    assert moves_ms - replied_ms - 1 < due["in_ms"] < moves_ms - asked_ms

    asked_ms, reply, _ = timed(cluster, "resume", targets=2)
    began_ms = last_ms(cluster, "broker_registered", broker=2) - reply["fenced"]["2"]["registered_ms"]
    assert asked_ms < began_ms < last_ms(cluster, "broker_fenced", broker=2)


def test_a_link_fault_counts_down(cluster):
    cluster.call(verbs.fault("cut", targets=1, peers="clients", for_ms=LONG_MS))
    ends_ms = last_ms(cluster, "fault_injected") + LONG_MS
    asked_ms, status, replied_ms = timed(cluster, "status")
    cluster.call("heal")
    assert ends_ms - replied_ms - 1 < status["faults"][0]["left_ms"] < ends_ms - asked_ms


def test_a_restarted_coordination_server_is_timed_from_the_signal_until_it_serves(cluster):
    _, reply, replied_ms = timed(cluster, "restart", targets="coordination")
    ready_ms = last_ms(cluster, "fault_injected") + reply["restarted"][0]["ready_ms"]
    assert last_ms(cluster, "coordination_started") - 0.01 < ready_ms < replied_ms
